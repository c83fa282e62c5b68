//! A node's record of its group's leader, and of its own part in elections.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keyrum_types::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::election::leader_contact::LeaderContact;
use crate::election::vote_tracker::VoteTracker;

/// One node's view of the leadership. Lease reads depend on the orderings of its atomic operations.
pub(crate) struct Leadership {
    leader: watch::Sender<Option<NodeId>>,
    /// How many times this node has learned of a new leader.
    leader_changes: AtomicU64,
    contact: LeaderContact,
    votes: VoteTracker,
    /// The last term whose leadership this node has begun to transfer, or 0.
    transferred_term: AtomicU64,
    heartbeats_paused: AtomicBool,
    /// When this node started, if it had voted in an earlier run.
    restarted_at: Option<Instant>,
    /// How long this node withholds its vote after a restart.
    restart_hold: Duration,
    is_full_restart: AtomicBool,
}

impl Leadership {
    /// Creates the view of a node that starts now. `has_voted` is whether it voted in an earlier run.
    pub(crate) fn new(votes: VoteTracker, has_voted: bool, restart_hold: Duration) -> Self {
        Self {
            leader: watch::Sender::new(None),
            leader_changes: AtomicU64::new(0),
            contact: LeaderContact::default(),
            votes,
            transferred_term: AtomicU64::new(0),
            heartbeats_paused: AtomicBool::new(false),
            restarted_at: has_voted.then(Instant::now),
            restart_hold,
            is_full_restart: AtomicBool::new(false),
        }
    }

    /// Returns the leader that this node knows of.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        *self.leader.borrow()
    }

    pub(crate) fn watch_leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.leader.subscribe()
    }

    pub(crate) fn set_leader(&self, leader: Option<NodeId>) {
        self.leader.send_if_modified(|known| {
            let changed = *known != leader;
            *known = leader;
            if changed && leader.is_some() {
                self.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
            changed
        });
    }

    pub(crate) fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Returns the record of this node's contact with leaders.
    pub(crate) fn contact(&self) -> &LeaderContact {
        &self.contact
    }

    /// Returns the record of the node that this node votes for or follows.
    pub(crate) fn votes(&self) -> &VoteTracker {
        &self.votes
    }

    /// Records that this node has started to transfer its leadership, which ends its leases in that term.
    pub(crate) fn begin_transfer(&self, term: u64) {
        self.transferred_term.fetch_max(term, Ordering::Release);
    }

    pub(crate) fn is_transferring(&self, term: u64) -> bool {
        self.transferred_term.load(Ordering::Acquire) >= term
    }

    /// Returns whether this leader has lost its quorum and pauses its heartbeats. See the `heartbeat` module.
    pub(crate) fn heartbeats_paused(&self) -> bool {
        self.heartbeats_paused.load(Ordering::Acquire)
    }

    pub(crate) fn set_heartbeats_paused(&self, is_paused: bool) {
        self.heartbeats_paused.store(is_paused, Ordering::Release);
    }

    /// Returns whether this node voted in an earlier run.
    pub(crate) fn has_restarted(&self) -> bool {
        self.restarted_at.is_some()
    }

    pub(crate) fn restart_hold(&self) -> Duration {
        self.restart_hold
    }

    /// Records that all nodes of the group were down when this node started, so that no earlier lease can still exist.
    pub(crate) fn record_full_restart(&self) {
        self.is_full_restart.store(true, Ordering::Release);
    }

    /// Returns whether a leader's lease may depend on a promise that this node made before its restart.
    pub(crate) fn may_owe_earlier_lease(&self) -> bool {
        !self.is_full_restart.load(Ordering::Acquire)
            && self.restarted_at.is_some_and(|restarted| restarted.elapsed() < self.restart_hold)
    }
}
