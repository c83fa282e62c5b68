//! Queries each new leader for the length of its vote hold, which the `gate` module enforces.

use std::sync::Arc;

use keyrum_peers::RpcKind;
use keyrum_runtime::spawn;

use crate::election::timing::{QUERY_TIMEOUT, VOTE_HOLD_MAX};
use crate::group::Inner;
use crate::raft::types::LeaderId;
use crate::rpc::query::{Query, QueryResponse};

impl Inner {
    /// Restarts the vote hold for a message from `leader`, and queries a new leader in the background for the length
    /// that it requires. Must be called before openraft sees the message.
    pub(crate) fn hold_vote_for(&self, leader: LeaderId) {
        // There is nothing to query if openraft's own timeout covers the maximum hold, if the message is from an
        // outdated leader, or if this leader was already queried.
        if self.config.timing.vote_hold() == VOTE_HOLD_MAX
            || self.leadership.votes().current_vote() > Some((leader.term, leader.node_id))
            || !self.directory.gate.renew_hold(leader)
        {
            return;
        }

        // One response per leader suffices: a node that restarts with other settings has lost its lease, and leads
        // again only in a new term.
        let directory = Arc::clone(&self.directory);
        spawn(async move {
            let peer = directory.request_client(leader.node_id);
            let length = match peer.call_with_slack(RpcKind::ReadIndex, &Query::VoteHold, QUERY_TIMEOUT).await {
                Ok(QueryResponse::VoteHold(length)) => Some(length),
                Ok(_) | Err(_) => None,
            };
            directory.gate.end_hold_query(leader, length);
        });
    }
}
