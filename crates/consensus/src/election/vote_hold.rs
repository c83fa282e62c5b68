//! Keeps a leader's lease safe on a follower whose election timeout is shorter than the leader's.
//!
//! A read lease is safe only if followers do not vote for a certain time after the leader's last message. That time is
//! the *vote hold*, and no leader needs more than [`VOTE_HOLD_MAX`]. openraft withholds votes only for the follower's
//! own election timeout. If that is shorter than the maximum, this module withholds them for longer, including the
//! follower's vote for itself. It uses the maximum until the leader has reported the hold that it needs.
//!
//! Trade-off: raising the election timeout above the maximum does not lengthen the lease.

mod query;

use std::sync::Mutex;
use std::time::Duration;

use keyrum_runtime::lock;
use tokio::time::Instant;

use crate::election::timing::VOTE_HOLD_MAX;
use crate::raft::types::LeaderId;

/// The most recent leader, when its last message arrived, and the hold that it requires.
struct Contact {
    leader: LeaderId,
    last_message_at: Instant,
    hold: Duration,
    is_hold_queried: bool,
}

/// Tracks until when this node must withhold its vote.
#[derive(Default)]
pub(crate) struct VoteHold(Mutex<Option<Contact>>);

impl VoteHold {
    /// Fails while a leader may rely on this node not voting.
    pub(crate) fn check(&self) -> Result<(), String> {
        match &*lock(&self.0) {
            Some(contact) if contact.last_message_at.elapsed() < contact.hold => {
                Err("the leader's lease has not expired".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Records a leader's message, and returns whether to query that leader for the hold it requires.
    fn renew(&self, leader: LeaderId) -> bool {
        let mut contact = lock(&self.0);
        let now = Instant::now();

        // A newer leader replaces the record, and gets the maximum hold until it has responded to the query.
        contact.take_if(|contact| contact.leader < leader);
        let contact = contact.get_or_insert(Contact {
            leader,
            last_message_at: now,
            hold: VOTE_HOLD_MAX,
            is_hold_queried: false,
        });
        contact.last_message_at = now;

        // Query only the most recent leader, and only once.
        contact.leader == leader && !std::mem::replace(&mut contact.is_hold_queried, true)
    }
}
