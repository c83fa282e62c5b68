//! Queries each new leader for its *vote hold*: how long after the leader's last message this follower must not vote,
//! so that the leader's read lease stays safe.

use std::sync::Arc;
use std::time::Duration;

use keyrum_peers::RpcKind;
use keyrum_runtime::{lock, spawn};

use crate::election::timing::VOTE_HOLD_MAX;
use crate::group::Inner;
use crate::raft::types::LeaderId;
use crate::rpc::query::{Query, QueryResponse};

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

impl Inner {
    /// Restarts the vote hold for a message from `leader`, and queries a new leader in the background for the length
    /// that it requires. Must be called before openraft sees the message.
    pub(crate) fn hold_vote_for(&self, leader: LeaderId) {
        // There is nothing to query if openraft's own timeout covers the maximum hold, if the message is from an
        // outdated leader, or if this leader was already queried.
        if self.config.timing.vote_hold() == VOTE_HOLD_MAX
            || self.leadership.votes().current_vote() > Some((leader.term, leader.node_id))
            || !self.directory.vote_hold.renew(leader)
        {
            return;
        }

        // One response per leader suffices: a node that restarts with other settings has lost its lease, and leads
        // again only in a new term.
        let directory = Arc::clone(&self.directory);
        spawn(async move {
            let peer = directory.request_client(leader.node_id);
            let response = peer.call_with_slack(RpcKind::ReadIndex, &Query::VoteHold, QUERY_TIMEOUT).await;

            let mut contact = lock(&directory.vote_hold.0);
            let Some(contact) = contact.as_mut().filter(|contact| contact.leader == leader) else {
                return;
            };
            match response {
                Ok(QueryResponse::VoteHold(hold)) => contact.hold = hold,
                // The maximum stays in effect, and the leader's next message repeats the query.
                Ok(_) | Err(_) => contact.is_hold_queried = false,
            }
        });
    }
}
