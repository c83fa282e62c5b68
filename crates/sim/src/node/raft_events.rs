//! Detects the Raft events that can trigger a fault. `run/triggers.rs` polls each running node after a step.
//!
//! Production code reports no events, so they are inferred from two consecutive polls. For example, a node that leads
//! now, and did not lead at the previous poll, has won a vote. A *ballot* is a node's vote: a term and a candidate.

use keyrum_consensus::{Ballot, Group};
use keyrum_lab::scenario::Event;
use keyrum_types::NodeId;

/// Detects the Raft events of one running node, by comparing its state with the state at the previous poll, which this
/// struct holds.
#[derive(Default)]
pub(crate) struct RaftEvents {
    /// Whether the node has restarted and was not polled since.
    is_restart: bool,
    /// `None` before the first poll.
    ballot: Option<Ballot>,
    is_leader: bool,
    /// The number of snapshots that the node has begun to receive.
    snapshots: u64,
    /// The members, while the node leads a membership change.
    members: Option<Members>,
}

struct Members {
    voters: Vec<NodeId>,
    learners: Vec<NodeId>,
}

impl RaftEvents {
    /// Returns the detector for a node's start with this number, counted from 1.
    pub(crate) fn new(boot: u64) -> Self {
        Self { is_restart: boot > 1, ..Self::default() }
    }

    /// Returns the events since the last call.
    pub(crate) fn poll(&mut self, group: &Group, is_changing_membership: bool) -> Vec<Event> {
        let is_leader = group.is_leader();
        let status = (is_leader && is_changing_membership).then(|| group.status());
        let ballot = group.ballot();
        let now = Self {
            is_restart: false,
            ballot: Some(ballot),
            is_leader,
            snapshots: group.snapshots_begun(),
            members: status.map(|status| Members { voters: status.voters, learners: status.learners }),
        };

        let mut events = Vec::new();
        if self.is_restart {
            events.push(Event::NodeRestarted);
        }
        let has_new_ballot = self.ballot.is_some_and(|old| old < ballot);
        if has_new_ballot && ballot.candidate != group.node() {
            events.push(Event::VoteCast);
        }
        if now.is_leader && !self.is_leader {
            events.push(Event::VoteWon);
        }
        if now.snapshots > self.snapshots {
            events.push(Event::SnapshotInstall);
        }
        if let (Some(old), Some(new)) = (&self.members, &now.members) {
            if new.voters != old.voters {
                events.push(Event::MembershipChange);
            } else if new.learners.len() > old.learners.len() {
                events.push(Event::LearnerAdded);
            }
        }

        *self = now;
        events
    }
}
