//! The snapshots that callers have requested from a node, and those that it has begun to receive.

use std::sync::atomic::{AtomicU64, Ordering};

use keyrum_types::LogIndex;
use tokio::sync::watch;

/// A node's requested and incoming snapshots.
#[derive(Default)]
pub(crate) struct Snapshots {
    requested: watch::Sender<LogIndex>,
    transfers_begun: AtomicU64,
}

impl Snapshots {
    /// Requests a snapshot that includes the entry at `index`.
    pub(crate) fn request(&self, index: LogIndex) {
        self.requested.send_modify(|requested| *requested = index.max(*requested));
    }

    /// Returns the highest log index for which a caller has requested a snapshot.
    pub(crate) fn requested(&self) -> LogIndex {
        *self.requested.borrow()
    }

    pub(crate) fn watch_requests(&self) -> watch::Receiver<LogIndex> {
        self.requested.subscribe()
    }

    pub(crate) fn begin_transfer(&self) {
        self.transfers_begun.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn transfers_begun(&self) -> u64 {
        self.transfers_begun.load(Ordering::Relaxed)
    }
}
