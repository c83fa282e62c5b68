//! Tracks the vote that a node has saved or is saving, and pauses elections while a slow disk saves it.
//!
//! An election saves a vote four times in sequence: on the candidate, on a voter, and on each again once the candidate
//! has won. Each save takes two syncs. With slow disks, election timers expire meanwhile, and each new election would
//! cancel the previous one. A node therefore neither requests nor grants pre-votes while it saves a vote. Unless it has
//! learned the winner, it then waits for twice as long as the save took, which on a fast disk is a few milliseconds.
//! The pause exceeds 5 seconds only if a further sync shows that the disk is still slow, and has not merely hung once.
//!
//! Only liveness depends on this pause. A node with a hung disk blocks no election, because a quorum of other nodes
//! does not need its pre-vote.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_runtime::lock;
use keyrum_types::NodeId;
use openraft::RaftMetrics;
use tokio::time::Instant;

use crate::raft::types::{LeaderId, TypeConfig, Vote};

/// Limits the pause after a disk that hung has recovered.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The number of syncs that the pause lasts: twice those of a save.
const PAUSE_SYNCS: u32 = 4;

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
    is_saving: bool,
    paused_until: Option<Instant>,
    /// Whether [`PAUSE_MAX`] has limited that pause.
    is_pause_cut_short: bool,
    /// Until when this node starts no election, because its last leader has given way to others. It still votes.
    abstains_until: Option<Instant>,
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

    /// Records a new vote, and then runs `save`, which writes it to the disk.
    pub(crate) async fn record_and_save<T>(&self, vote: &Vote, save: impl Future<Output = T>) -> T {
        let new_vote = Some((vote.leader_id.term, vote.leader_id.node_id));
        {
            let mut state = lock(&self.0);
            assert!(new_vote >= state.vote, "the vote went back from {:?} to {new_vote:?}", state.vote);
            *state = VoteState { vote: new_vote, had_won: false, is_saving: true, paused_until: None, ..*state };
            state.abstains_until.take_if(|_| vote.committed);
        }

        let started = Instant::now();
        let saved = save.await;

        let mut state = lock(&self.0);
        state.is_saving = false;
        // In openraft, a vote is `committed` once its candidate has won.
        if !vote.committed {
            // Nodes with a similar disk finish the election during this pause. If a quorum has faster disks, it can
            // hold another election without this node.
            let pause = 2 * started.elapsed();
            state.paused_until = Some(Instant::now() + pause.min(PAUSE_MAX));
            state.is_pause_cut_short = pause > PAUSE_MAX;
        }
        saved
    }

    /// If the last save took longer than its pause allows for, returns a function to call after one more sync. It extends
    /// the pause to fit that sync.
    pub(crate) fn pause_extension(&self) -> Option<impl FnOnce() + Send + use<>> {
        let (tracker, started) = (self.clone(), Instant::now());
        let paused_until = {
            let state = lock(&self.0);
            state.paused_until.filter(|_| state.is_pause_cut_short)?
        };

        Some(move || {
            let sync = started.elapsed();
            let mut state = lock(&tracker.0);
            // The pause may have ended, or have been replaced by that of another vote.
            if state.paused_until == Some(paused_until) && sync < PAUSE_MAX {
                state.paused_until = Some(paused_until.max(started + sync * PAUSE_SYNCS));
            }
        })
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

    /// If this node is in `term`, keeps it from starting an election for some time, or until another node has won one.
    pub(crate) fn abstain(&self, term: u64, length: Duration) {
        let mut state = lock(&self.0);
        if state.vote.is_some_and(|(own_term, _)| own_term == term) {
            state.abstains_until = Instant::now().checked_add(length);
        }
    }

    /// Fails while this node must start no election.
    pub(crate) fn check_may_campaign(&self) -> Result<(), String> {
        if lock(&self.0).abstains_until > Some(Instant::now()) {
            return Err("other nodes would make better leaders".to_owned());
        }
        self.check_no_election()
    }

    /// Fails while a new election would interrupt one that is waiting for disks.
    pub(crate) fn check_no_election(&self) -> Result<(), String> {
        let state = lock(&self.0);
        if state.is_saving || state.paused_until > Some(Instant::now()) {
            Err("an election is in progress".to_owned())
        } else {
            Ok(())
        }
    }
}
