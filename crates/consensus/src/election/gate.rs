//! Decides whether a node may vote, grant a pre-vote or start an election.
//!
//! | Reason | Vote | Pre-vote | Campaign | Needed for |
//! |---|---|---|---|---|
//! | A vote hold, after a leader's message or a restart | No | No | No | Safety |
//! | An election that waits for this node's disk | Yes | No | No | Liveness |
//! | An abstention, while a leader gives way | Yes | Yes | No | Liveness |
//!
//! **The vote hold.** A read lease is safe only if followers do not vote for a certain time after the leader's last
//! message, and no leader needs more than [`VOTE_HOLD_MAX`]. openraft withholds votes only for the follower's own election
//! timeout, and forgets them in a restart. The gate covers both gaps, including the node's vote for itself. It uses the
//! maximum until the leader has reported the hold that it needs. Trade-off: raising the election timeout above the
//! maximum does not lengthen the lease.
//!
//! **The pause.** An election saves a vote four times in sequence: on the candidate, on a voter, and on each again once
//! the candidate has won. With slow disks, election timers expire meanwhile, and each new election would cancel the
//! previous one. A node therefore pauses while it saves a vote. Unless it has learned the winner, it then waits for twice
//! as long as the save took. That exceeds [`PAUSE_MAX`] only if a further sync shows that the disk is still slow, and has
//! not merely hung once. A node with a hung disk blocks no election, because a quorum of others does not need it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_runtime::lock;
use tokio::time::Instant;

use crate::election::timing::{PAUSE_MAX, TWO_SAVES_SYNCS, VOTE_HOLD_MAX};
use crate::raft::types::{LeaderId, Vote};

/// The reasons for which a node stays out of elections. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct ElectionGate(Arc<Mutex<Reasons>>);

#[derive(Default)]
struct Reasons {
    /// When this node started, if it had voted in an earlier run, and how long it then withholds its vote.
    restart: Option<(Instant, Duration)>,
    hold: Option<VoteHold>,
    is_saving_vote: bool,
    paused_until: Option<Instant>,
    /// Whether [`PAUSE_MAX`] has limited that pause.
    is_pause_cut_short: bool,
    abstains_until: Option<Instant>,
}

/// The most recent leader, and when its last message arrived.
struct VoteHold {
    leader: LeaderId,
    last_message_at: Instant,
    /// The hold that the leader has reported.
    length: Option<Duration>,
    is_query_running: bool,
}

impl ElectionGate {
    /// Fails while a leader's lease may depend on this node not voting.
    pub(crate) fn may_vote(&self) -> Result<(), &'static str> {
        if self.may_owe_earlier_lease() {
            return Err("this node has just restarted and does not grant votes yet");
        }

        let is_held = |hold: &VoteHold| hold.last_message_at.elapsed() < hold.length.unwrap_or(VOTE_HOLD_MAX);
        if lock(&self.0).hold.as_ref().is_some_and(is_held) {
            Err("the leader's lease has not expired")
        } else {
            Ok(())
        }
    }

    /// Also fails while a new election would interrupt one that is waiting for disks.
    pub(crate) fn may_pre_vote(&self) -> Result<(), &'static str> {
        self.may_vote()?;

        let reasons = lock(&self.0);
        let is_paused = reasons.is_saving_vote || reasons.paused_until > Some(Instant::now());
        if is_paused { Err("an election is in progress") } else { Ok(()) }
    }

    /// Also fails while this node abstains.
    pub(crate) fn may_campaign(&self) -> Result<(), &'static str> {
        if self.is_abstaining() { Err("other nodes would make better leaders") } else { self.may_pre_vote() }
    }

    /// Withholds the vote of a node that has just restarted.
    pub(crate) fn hold_after_restart(&self, length: Duration) {
        lock(&self.0).restart = Some((Instant::now(), length));
    }

    /// Ends that hold, because all nodes were down together and no lease can remain. Returns whether there was one.
    pub(crate) fn record_full_restart(&self) -> bool {
        lock(&self.0).restart.take().is_some()
    }

    /// Returns whether a leader's lease may depend on a promise that this node made before its restart.
    pub(crate) fn may_owe_earlier_lease(&self) -> bool {
        lock(&self.0).restart.is_some_and(|(restarted_at, length)| restarted_at.elapsed() < length)
    }

    /// Restarts the vote hold for a leader's message. Returns whether to query that leader for the hold's length.
    pub(super) fn renew_hold(&self, leader: LeaderId) -> bool {
        let (mut reasons, now) = (lock(&self.0), Instant::now());
        reasons.hold.take_if(|hold| hold.leader < leader);
        let new_hold = VoteHold { leader, last_message_at: now, length: None, is_query_running: false };
        let hold = reasons.hold.get_or_insert(new_hold);
        hold.last_message_at = now;

        hold.leader == leader && hold.length.is_none() && !std::mem::replace(&mut hold.is_query_running, true)
    }

    /// Records the result of that query. Without a length, the leader's next message repeats the query.
    pub(super) fn end_hold_query(&self, leader: LeaderId, length: Option<Duration>) {
        if let Some(hold) = lock(&self.0).hold.as_mut().filter(|hold| hold.leader == leader) {
            (hold.length, hold.is_query_running) = (length, false);
        }
    }

    /// Runs `save`, which writes a vote to the disk, and pauses elections during and after it.
    pub(crate) async fn pause_for_save<T>(&self, vote: &Vote, save: impl Future<Output = T>) -> T {
        // In openraft, a vote is `committed` once its candidate has won.
        {
            let mut reasons = lock(&self.0);
            (reasons.is_saving_vote, reasons.paused_until) = (true, None);
            if vote.committed {
                reasons.abstains_until = None;
            }
        }

        let started = Instant::now();
        let saved = save.await;

        let mut reasons = lock(&self.0);
        reasons.is_saving_vote = false;
        if !vote.committed {
            // Nodes with a similar disk finish the election during this pause. If a quorum has faster disks, it can
            // hold another election without this node.
            let pause = 2 * started.elapsed();
            reasons.paused_until = Some(Instant::now() + pause.min(PAUSE_MAX));
            reasons.is_pause_cut_short = pause > PAUSE_MAX;
        }
        saved
    }

    /// If the last save took longer than its pause allows for, returns a function to call after one more sync. It extends
    /// the pause to fit that sync.
    pub(crate) fn pause_extension(&self) -> Option<impl FnOnce() + Send + use<>> {
        let (gate, started) = (self.clone(), Instant::now());
        let paused_until = {
            let reasons = lock(&self.0);
            if !reasons.is_pause_cut_short {
                return None;
            }
            reasons.paused_until?
        };

        Some(move || {
            let sync = started.elapsed();
            let mut reasons = lock(&gate.0);
            // The pause may have ended, or have been replaced by that of another vote.
            if reasons.paused_until == Some(paused_until) && sync < PAUSE_MAX {
                reasons.paused_until = Some(paused_until.max(started + sync * TWO_SAVES_SYNCS));
            }
        })
    }

    /// Keeps this node from starting an election for `length` from now, or until another node has won one.
    pub(super) fn abstain(&self, length: Duration) {
        lock(&self.0).abstains_until = Instant::now().checked_add(length);
    }

    pub(super) fn is_abstaining(&self) -> bool {
        lock(&self.0).abstains_until > Some(Instant::now())
    }
}
