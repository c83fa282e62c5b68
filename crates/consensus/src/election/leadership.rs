//! What a node knows of its group's leader, and of its own role in elections.

use std::sync::atomic::{AtomicU64, Ordering};

use keyrum_types::NodeId;
use tokio::sync::watch;

use crate::election::leader_contact::LeaderContact;
use crate::election::vote_tracker::VoteTracker;

/// One node's view of the leadership. Lease reads depend on the orderings of its atomic operations.
#[derive(Default)]
pub(crate) struct Leadership {
    leader: watch::Sender<Option<NodeId>>,
    /// How many times this node has learned of a new leader.
    leader_changes: AtomicU64,
    contact: LeaderContact,
    votes: VoteTracker,
    /// The last term whose leadership this node has begun to transfer, or 0.
    transferred_term: AtomicU64,
}

impl Leadership {
    pub(crate) fn new(votes: VoteTracker) -> Self {
        Self { votes, ..Self::default() }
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

    /// Returns the tracker of this node's contact with leaders.
    pub(crate) fn contact(&self) -> &LeaderContact {
        &self.contact
    }

    /// Returns the tracker of the node that this node votes for or follows.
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
}
