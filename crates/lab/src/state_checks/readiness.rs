//! The `ready` check: a node's readiness tells the truth. A node must stop being ready if its disk hangs or it reaches
//! no other node, and must be ready while it belongs to a healthy quorum.

use keyrum_consensus::NodeStatus;
use keyrum_consensus::readiness::Cause;
use keyrum_types::LogIndex;

use super::Finding;

/// How long readiness may lag behind the truth. A node reports a hung disk after 10 s, and everything else sooner.
pub const LIMIT_MS: u64 = 10_500;

/// What the lab knows about a node from its faults.
#[derive(Debug, Clone, Copy)]
pub struct Truth {
    /// How long a sync takes.
    pub disk_ms: u64,
    /// Whether the node has peers, and can reach none of them.
    pub is_alone: bool,
    /// Whether the node has been part of a healthy quorum with one leader for the time limit.
    pub is_in_stable_quorum: bool,
}

/// Tracks one running node.
#[derive(Debug, Default)]
pub struct ReadinessCheck {
    alone_since_ms: Option<u64>,
    disk_ms: u64,
    /// The node's last log entry when its disk got that latency.
    last_log: Option<LogIndex>,
    /// When the node appended the next entry.
    appended_at_ms: Option<u64>,
}

impl ReadinessCheck {
    /// Returns for how long a log entry has certainly been waiting for the disk.
    pub fn hung_for_ms(&self, now_ms: u64) -> u64 {
        let waited_ms = self.appended_at_ms.map(|at_ms| now_ms - at_ms);
        // The append may have been noticed late, so it may end a little earlier than expected.
        waited_ms.filter(|waited_ms| waited_ms + 100 < self.disk_ms).unwrap_or(0)
    }

    /// Fails if the node's readiness contradicts the truth. `allowance_ms` is extra time for a long election timeout.
    pub fn observe(
        &mut self,
        now_ms: u64,
        allowance_ms: u64,
        status: &NodeStatus,
        truth: Truth,
    ) -> Result<(), Finding> {
        if truth.disk_ms != self.disk_ms {
            self.disk_ms = truth.disk_ms;
            self.last_log = status.last_log;
            self.appended_at_ms = None;
        } else if status.last_log > self.last_log {
            self.appended_at_ms.get_or_insert(now_ms);
        }
        self.alone_since_ms = truth.is_alone.then(|| self.alone_since_ms.unwrap_or(now_ms));

        let alone_ms = now_ms - self.alone_since_ms.unwrap_or(now_ms);
        let hung_ms = self.hung_for_ms(now_ms);
        let limit_ms = LIMIT_MS + allowance_ms;
        let problem = match &status.not_ready {
            None if hung_ms > LIMIT_MS => {
                format!("is ready, although its disk has hung for {hung_ms} ms; the limit is {LIMIT_MS} ms")
            }
            None if alone_ms > limit_ms => {
                format!("is ready, although it has reached no other node for {alone_ms} ms; the limit is {limit_ms} ms")
            }
            Some(why) if truth.is_in_stable_quorum && matches!(why.cause, Cause::Quorum | Cause::Disk | Cause::Lag) => {
                format!("is not ready after {limit_ms} ms in a healthy quorum: {}", why.reason)
            }
            None | Some(_) => return Ok(()),
        };
        Err(Finding::new("ready", format_args!("node {} {problem}", status.node)))
    }
}
