//! Keeps a leader's lease safe on a follower whose election timeout is shorter than the leader's.
//!
//! openraft withholds votes for the follower's own election timeout. Where that is below [`VOTE_HOLD_MAX`], the
//! follower also withholds them, its vote for itself included, for as long as its leader requires.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_peers::{CallError, Kind};
use keyrum_runtime::{lock, spawn};
use tokio::time::Instant;

use crate::group::Inner;
use crate::reads::{ReadAnswer, ReadQuestion};
use crate::timing::VOTE_HOLD_MAX;
use crate::types::LeaderId;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The last message from the most recent leader.
struct Contact {
    leader: LeaderId,
    at: Instant,
    hold: Duration,
    queried: bool,
}

#[derive(Default)]
pub(crate) struct VoteHold(Mutex<Option<Contact>>);

impl VoteHold {
    /// Fails while a leader may rely on this node not voting.
    pub(crate) fn check(&self) -> Result<(), String> {
        match &*lock(&self.0) {
            Some(contact) if contact.at.elapsed() < contact.hold => {
                Err("the leader's lease has not expired".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Records a leader's message, and returns whether to query that leader for the hold it requires.
    fn renew(&self, leader: LeaderId) -> bool {
        let (mut contact, at) = (lock(&self.0), Instant::now());
        contact.take_if(|contact| contact.leader < leader);
        let contact = contact.get_or_insert(Contact {
            leader,
            at,
            hold: VOTE_HOLD_MAX,
            queried: false,
        });
        contact.at = at;
        contact.leader == leader && !std::mem::replace(&mut contact.queried, true)
    }
}

impl Inner {
    /// Extends the hold. Must be called before openraft sees a leader's message.
    pub(crate) fn hold_vote_for(&self, leader: LeaderId) {
        if self.config.timing.vote_hold() == VOTE_HOLD_MAX
            || self.promise.get() > Some((leader.term, leader.node_id))
            || !self.directory.vote_hold.renew(leader)
        {
            return;
        }
        let directory = Arc::clone(&self.directory);
        // A node that restarts with other settings has lost its lease, and leads again only in a new term.
        spawn(async move {
            let peer = directory.requests(leader.node_id);
            let response = peer
                .call(Kind::ReadIndex, &ReadQuestion::VoteHold, QUERY_TIMEOUT)
                .await;
            let mut contact = lock(&directory.vote_hold.0);
            let Some(contact) = contact.as_mut().filter(|contact| contact.leader == leader) else {
                return;
            };
            match response {
                Ok(ReadAnswer::VoteHold(hold)) => contact.hold = hold,
                // Older versions reject the query, and require the maximum.
                Ok(_) | Err(CallError::Failed { .. }) => {}
                Err(_) => contact.queried = false,
            }
        });
    }
}
