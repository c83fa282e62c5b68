//! Counts the snapshot transfers that a leader has in progress. It sends nothing itself: the `transfer` module sends
//! snapshots, and registers each transfer here.
//!
//! The `compaction` module postpones the next snapshot during a transfer and shortly after it. If the leader compacted
//! its log during a slow transfer, the follower would need another snapshot after each one.

use std::sync::Mutex;
use std::time::Duration;

use keyrum_runtime::lock;
use tokio::time::Instant;

/// How long the log is kept after a snapshot transfer ends. By then, openraft's replication protects those entries.
const CATCH_UP_GRACE: Duration = Duration::from_secs(3);

/// Records whether this node is sending a snapshot to any follower, or has just finished.
#[derive(Default)]
pub(crate) struct SnapshotTransferTracker(Mutex<Transfers>);

#[derive(Default)]
struct Transfers {
    running: usize,
    last_ended: Option<Instant>,
}

/// Counts as a running transfer until it is dropped.
pub(crate) struct TransferGuard<'c>(&'c SnapshotTransferTracker);

impl SnapshotTransferTracker {
    /// Registers a transfer, which lasts until the returned guard is dropped.
    pub(crate) fn register_transfer(&self) -> TransferGuard<'_> {
        lock(&self.0).running += 1;
        TransferGuard(self)
    }

    pub(crate) fn is_running(&self) -> bool {
        lock(&self.0).running > 0
    }

    /// Returns whether a follower may be about to need the log after the snapshot that it has received.
    pub(crate) fn has_just_ended(&self) -> bool {
        lock(&self.0).last_ended.is_some_and(|at| at.elapsed() < CATCH_UP_GRACE)
    }
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        let mut transfers = lock(&self.0.0);
        transfers.running -= 1;
        transfers.last_ended = Some(Instant::now());
    }
}
