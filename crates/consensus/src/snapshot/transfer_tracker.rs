//! Counts the snapshot transfers that a leader has in progress. It sends nothing itself: the `transfer` module sends
//! snapshots, and registers each transfer here.
//!
//! The `compaction` module postpones snapshots and purges during a transfer and shortly after it. If the leader compacted
//! its log during a slow transfer, the follower would need another snapshot after each one.

use std::sync::Mutex;
use std::time::Duration;

use keyrum_runtime::lock;
use tokio::time::Instant;

/// Records whether this node is sending a snapshot to any follower, or has just finished.
#[derive(Default)]
pub(crate) struct SnapshotTransferTracker(Mutex<Transfers>);

#[derive(Default)]
struct Transfers {
    running: usize,
    last_finished: Option<Instant>,
}

/// Counts as a running transfer until it is dropped.
pub(crate) struct TransferGuard<'c>(&'c SnapshotTransferTracker);

impl SnapshotTransferTracker {
    /// Registers a transfer, which lasts until the returned guard is dropped.
    pub(crate) fn register_transfer(&self) -> TransferGuard<'_> {
        lock(&self.0).running += 1;
        TransferGuard(self)
    }

    /// Returns whether a transfer is running, or has succeeded within the last `period`.
    pub(crate) fn has_run_within(&self, period: Duration) -> bool {
        let transfers = lock(&self.0);
        transfers.running > 0 || transfers.last_finished.is_some_and(|at| at.elapsed() < period)
    }
}

impl TransferGuard<'_> {
    /// Ends a transfer that has succeeded.
    pub(crate) fn finish(self) {
        lock(&self.0.0).last_finished = Some(Instant::now());
    }
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        lock(&self.0.0).running -= 1;
    }
}
