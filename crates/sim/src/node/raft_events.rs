//! Detects the moments in Raft that a simulated fault can wait for, as in "crash the next node that wins an election".
//! Such a moment is an *event* here, which is not the glossary's change to the state.
//!
//! Production code reports no events, so they are inferred from two consecutive polls. For example, a node that leads
//! now, and did not lead at the previous poll, has won a vote. A *ballot* is a node's vote: a term and a candidate.

use keyrum_consensus::{Ballot, Group};
use keyrum_lab::scenario::Event;
use keyrum_lab::state_checks::due_work;
use keyrum_types::NodeId;

/// Detects the Raft events of one running node, by comparing its state with the state at the previous poll, which this
/// struct holds.
#[derive(Default)]
pub(crate) struct RaftEvents {
    /// Whether the node has restarted and was not polled since.
    is_restart: bool,
    /// `None` before the first poll, so a vote that the node has loaded from its disk is no event.
    ballot: Option<Ballot>,
    is_leader: bool,
    /// Whether the node leads, and scheduled work is due.
    has_due_work: bool,
    is_giving_way: bool,
    /// The number of snapshots that the node has begun to receive.
    snapshots_begun: u64,
    /// The Raft group's nodes. `None` unless this node is the leader and a membership change is in progress.
    members: Option<Members>,
}

struct Members {
    voters: Vec<NodeId>,
    learners: Vec<NodeId>,
}

impl RaftEvents {
    /// Returns the detector for a node that has just started. `boot` is 1 for its first start, and more for a restart.
    pub(crate) fn new(boot: u64) -> Self {
        Self { is_restart: boot > 1, ..Self::default() }
    }

    /// Returns the events since the last call. `is_changing_membership` says whether the run has a pending membership
    /// change in the node's Region. A change of members is detected only between two polls for which it is true.
    pub(crate) fn poll(&mut self, group: &Group, is_changing_membership: bool) -> Vec<Event> {
        // Read the node's current state.
        let is_leader = group.is_leader();
        let status_during_change = (is_leader && is_changing_membership).then(|| group.status());
        let ballot = group.ballot();
        let now = Self {
            is_restart: false,
            ballot: Some(ballot),
            is_leader,
            has_due_work: is_leader && due_work::is_due(&group.state()),
            is_giving_way: is_leader && group.is_giving_way(),
            snapshots_begun: group.snapshots_begun(),
            members: status_during_change.map(|status| Members { voters: status.voters, learners: status.learners }),
        };

        // Compare it with `self`, the state at the previous poll.
        let mut events = Vec::new();
        if self.is_restart {
            events.push(Event::NodeRestarted);
        }
        // Accepting a new leader counts as a cast vote, but a candidate's vote for itself does not.
        let has_new_ballot = self.ballot.is_some_and(|old| old < ballot);
        if has_new_ballot && ballot.candidate != group.node() {
            events.push(Event::VoteCast);
        }
        if now.is_leader && !self.is_leader {
            events.push(Event::VoteWon);
        }
        if now.has_due_work && !self.has_due_work {
            events.push(Event::WorkDue);
        }
        if now.is_giving_way && !self.is_giving_way {
            events.push(Event::LeaderGivesWay);
        }
        if now.snapshots_begun > self.snapshots_begun {
            events.push(Event::SnapshotInstall);
        }
        if let (Some(old), Some(new)) = (&self.members, &now.members) {
            // A removed learner is no event.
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
