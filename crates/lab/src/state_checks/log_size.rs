//! The `log-size` check: every running node keeps taking snapshots and purging the log entries that they cover, so its
//! Raft log stays bounded.

use std::collections::BTreeMap;

use keyrum_types::{LogIndex, NodeId};

use super::Finding;

pub(super) const CHECK: &str = "log-size";

/// The maximum number of entries that a node keeps behind its snapshot.
const KEPT_ENTRIES_MAX: u64 = 1_000;

/// A node with a large state takes snapshots less often: after one log entry for every this many keys.
const KEYS_PER_ENTRY: u64 = 4;

/// How long a node may take to purge excess entries. It includes the 3 s for which a leader postpones its compaction
/// after it has sent a snapshot to a follower.
pub(super) const PURGE_MS_MAX: u64 = 8_000;

/// The number of disk latencies that are added to `PURGE_MS_MAX`, to allow for a slow disk.
pub(super) const DISK_WAITS: u64 = 10;

/// How long an RPC to an unreachable follower can keep a leader from compacting its log: the longest RPC timeout.
pub(super) const RPC_MS_MAX: u64 = 25_000;

/// The state of a leader's slowest follower, which can justify late log compaction. The variants are ordered by the
/// delay that they justify. A node that is not the leader always has `CaughtUp`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FollowerState {
    /// No follower needs old entries.
    #[default]
    CaughtUp,
    /// A follower is down or partitioned, which the leader notices when an RPC times out.
    Unreachable,
    /// A follower is catching up, and the leader keeps the entries that it needs.
    CatchingUp,
}

/// The status of the Raft log of a running node with a working disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogStatus {
    /// The last applied entry.
    pub applied: LogIndex,
    /// The last purged entry.
    pub purged: LogIndex,
    /// The number of keys in the node's state.
    pub keys: u64,
    /// The latency of the node's disk, in milliseconds.
    pub disk_ms: u64,
    /// The state of the node's slowest follower.
    pub followers: FollowerState,
}

/// Records that a node's log was too long at `since_ms`, when the node had applied entries through `applied`. Those
/// excess entries must be purged by `deadline_ms`.
#[derive(Debug)]
struct Excess {
    applied: LogIndex,
    since_ms: u64,
    deadline_ms: u64,
}

/// Checks the logs of one Region.
#[derive(Debug)]
pub struct LogSizeCheck {
    snapshot_every: u64,
    excess: BTreeMap<NodeId, Excess>,
}

impl LogSizeCheck {
    /// Creates the check for nodes that take a snapshot after `snapshot_every` entries.
    pub fn new(snapshot_every: u64) -> Self {
        Self { snapshot_every, excess: BTreeMap::new() }
    }

    /// Returns how many entries a node keeps behind its snapshot, for followers that lag.
    pub fn kept_entries(&self) -> u64 {
        self.snapshot_every.min(KEPT_ENTRIES_MAX)
    }

    /// Checks the nodes' logs at `now_ms`. If a node is missing from `logs`, its deadline is reset.
    pub fn observe(&mut self, now_ms: u64, logs: &BTreeMap<NodeId, LogStatus>) -> Result<(), Finding> {
        let mut previous_excess = std::mem::take(&mut self.excess);
        for (&node, log) in logs {
            let interval = self.snapshot_every.max(log.keys / KEYS_PER_ENTRY);
            let bound = interval.saturating_add(self.kept_entries());
            let exceeds = |applied: LogIndex| applied.saturating_sub(log.purged) > bound;
            if !exceeds(log.applied) || log.followers == FollowerState::CatchingUp {
                continue;
            }

            // Under load a log may always be too long, so only the entries that were in excess earlier must be gone.
            let earlier = previous_excess.remove(&node).filter(|excess| exceeds(excess.applied));
            // The deadline of a new excess is computed below.
            let mut excess = earlier.unwrap_or(Excess { applied: log.applied, since_ms: now_ms, deadline_ms: 0 });
            // An unreachable follower can block the purge until the RPC to it times out.
            let can_purge_from_ms = match log.followers {
                FollowerState::Unreachable => now_ms.min(excess.since_ms + RPC_MS_MAX),
                _ => excess.since_ms,
            };
            let deadline_ms = can_purge_from_ms + PURGE_MS_MAX + DISK_WAITS * log.disk_ms;
            excess.deadline_ms = excess.deadline_ms.max(deadline_ms);

            if now_ms > excess.deadline_ms {
                let message = format!(
                    "node {node} has {} applied entries in its Raft log, and has exceeded the limit of {bound} for \
                     {} ms: it has purged the log only through index {}",
                    log.applied - log.purged,
                    now_ms - excess.since_ms,
                    log.purged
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

    /// Returns the second at which the check first fails, for a node that takes a snapshot every 50 entries and may
    /// therefore have 100 entries in its log. `log_at` returns the node's log at a given second.
    fn fails_at(log_at: impl Fn(u64) -> LogStatus) -> Option<u64> {
        let mut check = LogSizeCheck::new(50);
        (0..100).find(|second| {
            let logs = BTreeMap::from([(1, log_at(*second))]);
            check.observe(second * 1_000, &logs).is_err()
        })
    }

    fn log(applied: LogIndex, purged: LogIndex) -> LogStatus {
        LogStatus { applied, purged, ..LogStatus::default() }
    }

    /// Catches a check that overlooks a log that is not purged or purged ever later, and one that rejects a busy node
    /// or the longer snapshot interval of a large state.
    #[test]
    fn excess_entries_must_be_purged_in_time() {
        assert_eq!(fails_at(|_| log(100, 0)), None);
        // One entry too many fails as soon as the 8 s for the purge have passed.
        assert_eq!(fails_at(|_| log(101, 0)), Some(9));
        // A busy node may stay over the limit if it keeps up with purging, but not if it purges at half the rate.
        assert_eq!(fails_at(|s| log(s * 500 + 500, s * 500)), None);
        assert!(fails_at(|s| log(s * 500, s * 250)).is_some());
        // 4,000 keys raise the snapshot interval to 1,000 entries, and so the limit to 1,050.
        let large = |applied| LogStatus { keys: 4_000, ..log(applied, 0) };
        assert_eq!(fails_at(|_| large(1_050)), None);
        assert_eq!(fails_at(|_| large(1_051)), Some(9));
    }

    /// Catches a limit that ignores active faults, and a dead follower that excuses its leader forever.
    #[test]
    fn faults_extend_the_limit() {
        let overlong_log = |disk_ms, followers| LogStatus { disk_ms, followers, ..log(101, 0) };
        // The 8 s grow by 10 x 400 ms for a slow disk, and by the RPC timeout of 25 s for an unreachable follower.
        assert_eq!(fails_at(|_| overlong_log(400, FollowerState::CaughtUp)), Some(13));
        assert_eq!(fails_at(|_| overlong_log(0, FollowerState::Unreachable)), Some(34));
        assert_eq!(fails_at(|_| overlong_log(0, FollowerState::CatchingUp)), None);
    }
}
