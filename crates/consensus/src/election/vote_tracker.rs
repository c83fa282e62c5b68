//! Tracks the vote that a node has saved or is saving.

use std::sync::{Arc, Mutex};

use keyrum_runtime::lock;
use keyrum_types::NodeId;
use openraft::RaftMetrics;

use crate::raft::types::{LeaderId, TypeConfig, Vote};

/// An in-memory copy of a node's vote, from which it confirms its leader without waiting for the disk. Clones share
/// their state.
#[derive(Debug, Clone, Default)]
pub(crate) struct VoteTracker(Arc<Mutex<VoteState>>);

#[derive(Debug, Default)]
struct VoteState {
    /// The term, and the node that this node votes for or follows.
    vote: Option<(u64, NodeId)>,
    /// Whether the vote is from before a restart, and its candidate had won.
    had_won: bool,
    /// A term in which this node stood for election according to a peer, but not according to its own disk.
    lost_term: Option<u64>,
}

impl VoteTracker {
    /// Returns the term and the node that this node votes for or follows. It changes before the vote is saved, and
    /// therefore before any other node can count that vote.
    pub(crate) fn current_vote(&self) -> Option<(u64, NodeId)> {
        lock(&self.0).vote
    }

    /// Returns the leader that this node knows of, where openraft's metrics alone would be wrong in two cases.
    pub(crate) fn leader(&self, metrics: &RaftMetrics<TypeConfig>) -> Option<NodeId> {
        let LeaderId { term, node_id } = metrics.vote.leader_id;
        let state = lock(&self.0);

        // openraft publishes no metrics while it saves a later vote, which on a hung disk is forever.
        if state.vote > Some((term, node_id)) {
            return None;
        }

        // `read_vote` hides a restarted follower's leader from openraft.
        let is_restored = state.had_won && state.vote == Some((term, node_id)) && node_id != metrics.id;
        metrics.current_leader.or(is_restored.then_some(node_id))
    }

    /// Records the vote that was read from the disk at startup.
    pub(crate) fn restore(&self, vote: &Vote) {
        let mut state = lock(&self.0);
        state.vote = Some((vote.leader_id.term, vote.leader_id.node_id));
        state.had_won = vote.committed;
    }

    /// Records a new vote, before it is saved.
    pub(crate) fn record(&self, vote: &Vote) {
        let new_vote = Some((vote.leader_id.term, vote.leader_id.node_id));
        let mut state = lock(&self.0);
        assert!(new_vote >= state.vote, "the vote went back from {:?} to {new_vote:?}", state.vote);
        (state.vote, state.had_won) = (new_vote, false);
    }

    /// Fails, and records the loss, if a peer's vote is for this node but later than this node's own. A candidate saves
    /// its vote before it requests any other.
    ///
    /// A leader must not pass such a vote to openraft, which would resume that term without the term's entries.
    pub(crate) fn check_not_lost(&self, me: NodeId, peer_vote: &Vote) -> Result<(), String> {
        let LeaderId { term, node_id } = peer_vote.leader_id;
        let mut state = lock(&self.0);
        if node_id != me || Some((term, node_id)) <= state.vote {
            return Ok(());
        }

        state.lost_term = Some(term);
        Err(format!("this node has lost its vote of term {term}"))
    }

    /// Returns the term of a vote that [`Self::check_not_lost`] has found since the last call.
    pub(crate) fn take_lost_term(&self) -> Option<u64> {
        lock(&self.0).lost_term.take()
    }
}
