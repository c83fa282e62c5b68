//! The rule of a liveness phase that the `log-size` check reports: a node's log files stay bounded, whatever its followers
//! do.

use std::collections::BTreeMap;

use keyrum_types::NodeId;

use super::Finding;
use super::log_size::{CHECK, DISK_WAITS, PURGE_MS_MAX, RPC_MS_MAX};

/// How many times its limit a log may have while a follower catches up from a snapshot. With less, a slow follower would
/// need one snapshot after the other.
const TRANSFER_FACTOR: u64 = 32;

/// How long a log may exceed its bound on a fast disk.
pub const LIMIT_MS: u64 = PURGE_MS_MAX + RPC_MS_MAX;

/// The files of a running node with a working disk.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogFiles {
    /// The size of the log's frames.
    pub log_bytes: u64,
    /// The size of the latest snapshot.
    pub snapshot_bytes: u64,
    /// The latency of the node's disk, in milliseconds.
    pub disk_ms: u64,
    /// Whether the node leads, and has purged entries that a running follower lacks.
    pub must_send_snapshot: bool,
}

/// A log that has exceeded its usual bound ever since some time.
#[derive(Debug, Default)]
struct Excess {
    has_sent_snapshot: bool,
    /// Its size at the previous check.
    log_bytes: u64,
    /// When it must be back within the bound that applies to it, if it exceeds that too.
    deadline_ms: Option<u64>,
}

/// Checks the log files of one Region.
#[derive(Debug)]
pub struct LogBytesCheck {
    limit_bytes: u64,
    segment_bytes: u64,
    excess: BTreeMap<NodeId, Excess>,
}

impl LogBytesCheck {
    /// Creates the check for nodes that take a snapshot after `limit_bytes`, and delete their logs in whole segments.
    pub fn new(limit_bytes: u64, segment_bytes: u64) -> Self {
        Self { limit_bytes, segment_bytes, excess: BTreeMap::new() }
    }

    /// Checks the nodes' files at `now_ms`. If a node is missing from `logs`, its deadline is reset.
    pub fn observe(&mut self, now_ms: u64, logs: &BTreeMap<NodeId, LogFiles>) -> Result<(), Finding> {
        let mut earlier = std::mem::take(&mut self.excess);
        for (&node, files) in logs {
            // A node also keeps up to half of its limit from before the snapshot.
            let bound_for = |factor: u64| {
                (factor * self.limit_bytes).max(files.snapshot_bytes) + self.limit_bytes + 2 * self.segment_bytes
            };
            let mut excess = earlier.remove(&node).unwrap_or_default();
            if files.log_bytes <= bound_for(1) && !files.must_send_snapshot {
                continue;
            }

            // A follower that passes each purge in time may keep a larger backlog.
            let has_shrunk = files.log_bytes < std::mem::replace(&mut excess.log_bytes, files.log_bytes);
            if has_shrunk && files.log_bytes <= bound_for(TRANSFER_FACTOR) {
                excess.deadline_ms = None;
            }

            excess.has_sent_snapshot |= files.must_send_snapshot;
            let bound = bound_for(if excess.has_sent_snapshot { TRANSFER_FACTOR } else { 1 });
            let first_deadline_ms = now_ms + LIMIT_MS + DISK_WAITS * files.disk_ms;
            excess.deadline_ms = (files.log_bytes > bound).then(|| excess.deadline_ms.unwrap_or(first_deadline_ms));

            if excess.deadline_ms.is_some_and(|deadline_ms| now_ms > deadline_ms) {
                let message = format!(
                    "node {node} has a Raft log of {} bytes, and has exceeded the limit of {bound} for over {LIMIT_MS} ms",
                    files.log_bytes
                );
                return Err(Finding::new(CHECK, message));
            }
            self.excess.insert(node, excess);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which the check first fails, for a limit of 100 bytes and segments of 10.
    fn fails_at(files_at: impl Fn(u64) -> LogFiles) -> Option<u64> {
        let mut check = LogBytesCheck::new(100, 10);
        (0..100).find(|second| check.observe(second * 1_000, &[(1, files_at(*second))].into()).is_err())
    }

    /// Catches a log that may stay too long, a transfer that excuses any size, and blame for a log that shrinks in time.
    #[test]
    fn a_log_returns_to_its_bound() {
        let files = |log_bytes, must_send_snapshot| LogFiles { log_bytes, must_send_snapshot, ..LogFiles::default() };
        assert_eq!(fails_at(|_| files(220, false)), None);
        assert_eq!(fails_at(|_| files(221, false)), Some(34));
        assert_eq!(fails_at(|second| files(second % 30 * 100, false)), None);
        assert_eq!(fails_at(|second| files(1_000 + second % 10, false)), None);
        assert_eq!(fails_at(|second| files(3_321 + second % 10, false)), Some(34));

        assert_eq!(fails_at(|second| files(3_320, second == 5)), None);
        assert_eq!(fails_at(|_| files(3_321, true)), Some(34));
    }
}
