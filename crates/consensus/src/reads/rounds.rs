//! The state that a node's reads share, above all the queue of reads that wait for the next *round*. A round is one
//! request for a read index, which concurrent reads share. The `reads` module defines the read index and the leadership
//! check.
//!
//! Rounds avoid handoffs between async tasks, because the receiving task may have to wait for a CPU. A round runs in
//! the task of the first waiting read, and a new task completes it if that read finishes early or is canceled.
//! Likewise, a follower responds to the leadership check in the task that reads the connection. Trade-off: one
//! request's task does work for other requests.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use keyrum_runtime::lock;
use keyrum_types::{LogIndex, NodeId};
use tokio::sync::oneshot;

use super::leadership_check::FastestQuorum;

/// The most leadership checks that may be in flight to one follower. It exceeds what the reads of all nodes need at
/// once, and bounds the backlog for a paused follower.
const PENDING_CHECKS_MAX: u32 = 16;

/// The waiting reads of a node, and what it needs as leader to confirm them.
#[derive(Default)]
pub(crate) struct Reads {
    linearizable_rounds: Arc<ReadRounds>,
    lease_rounds: Arc<ReadRounds>,
    lease_term: AtomicU64,
    /// How many leadership checks to each peer are still waiting for a response.
    pending_checks: Arc<Mutex<BTreeMap<NodeId, u32>>>,
    pub(super) fastest_quorum: Mutex<FastestQuorum>,
}

impl Reads {
    /// Returns the queue of the lease reads, or of the linearizable reads.
    pub(crate) fn rounds(&self, use_lease: bool) -> &Arc<ReadRounds> {
        if use_lease { &self.lease_rounds } else { &self.linearizable_rounds }
    }

    /// Returns the latest term in which this node, as leader, has applied the term's first entry; 0 if there is none.
    pub(crate) fn lease_term(&self) -> u64 {
        self.lease_term.load(Ordering::Acquire)
    }

    pub(crate) fn set_lease_term(&self, term: u64) {
        self.lease_term.store(term, Ordering::Release);
    }

    /// Counts a leadership check to `node`, and returns the function that ends it. Returns `None` if that node already
    /// has too many checks in flight.
    pub(crate) fn begin_check(&self, node: NodeId) -> Option<impl FnOnce() + use<>> {
        let mut pending_checks = lock(&self.pending_checks);
        let in_flight = pending_checks.entry(node).or_default();
        if *in_flight >= PENDING_CHECKS_MAX {
            return None;
        }
        *in_flight += 1;

        let pending_checks = self.pending_checks.clone();
        Some(move || {
            if let Some(in_flight) = lock(&pending_checks).get_mut(&node) {
                *in_flight -= 1;
            }
        })
    }
}

/// The reads that wait for a read index. Reads that arrive during a round all share the next round.
#[derive(Default)]
pub(crate) struct ReadRounds(pub(crate) Mutex<WaitingReads>);

/// The reads that wait for the next round, and whether a task is currently running rounds.
#[derive(Default)]
pub(crate) struct WaitingReads {
    pub(crate) readers: Vec<oneshot::Sender<LogIndex>>,
    pub(crate) running: bool,
}
