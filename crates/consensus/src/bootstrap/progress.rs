//! A node's progress in joining its group.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use keyrum_runtime::lock;
use keyrum_types::NodeId;

/// Whether a node may participate in Raft, and which runs of its peers it has seen.
pub(crate) struct Bootstrap {
    is_newcomer: AtomicBool,
    /// The highest start number, which increases with each start of a node, that each peer has reported.
    peer_start_numbers: Mutex<BTreeMap<NodeId, u64>>,
}

impl Bootstrap {
    pub(crate) fn new(is_newcomer: bool) -> Self {
        Self { is_newcomer: AtomicBool::new(is_newcomer), peer_start_numbers: Mutex::default() }
    }

    /// Returns whether this node is a *newcomer*: it has no data, and its peers have yet to confirm that it never had
    /// any. See the `data_loss` module.
    pub(crate) fn is_newcomer(&self) -> bool {
        self.is_newcomer.load(Ordering::Acquire)
    }

    /// Lets this node participate in Raft.
    pub(crate) fn admit(&self) {
        self.is_newcomer.store(false, Ordering::Release);
    }

    /// Records the start number that a peer has reported, if any, and returns the highest one so far.
    pub(crate) fn record_start(&self, peer: NodeId, reported: Option<u64>) -> Option<u64> {
        let mut starts = lock(&self.peer_start_numbers);
        let newest = starts.get(&peer).copied().max(reported)?;
        starts.insert(peer, newest);
        Some(newest)
    }
}
