//! Holds the results of a node's background probes, from which its readiness follows.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use keyrum_runtime::lock;
use keyrum_types::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Cause, NotReady};

/// With less free space than this, the next extension of the log or the history may fail.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// The age at which a measurement of the free space expires. The node measures it every 2 s.
const FREE_SPACE_AGE_MAX: Duration = Duration::from_secs(12);

/// How long a peer's queries must have failed. It covers another round, so that one late response changes nothing.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The latest probe results of one node.
pub(crate) struct ReadinessMonitor {
    /// The debounced result of the quorum contact probe.
    pub(super) contact: watch::Sender<Result<(), NotReady>>,
    /// When that probe last finished.
    pub(super) contact_probed_at: Mutex<Instant>,
    pub(super) last_leader_message_at: Mutex<Option<Instant>>,
    pub(super) silences: Silences,
    pub(super) clock_skew_ms: AtomicI64,
    pub(super) write_probe: SharedWriteProbe,
    /// The latest measurement, or `None` before the first.
    free_space: Mutex<Option<FreeSpace>>,
    /// The causes that the service has reported.
    pub(super) reported: ArcSwap<Vec<NotReady>>,
}

/// A measurement of the free space on a node's disk.
#[derive(Clone, Copy)]
struct FreeSpace {
    /// `None` if the file system does not report it.
    bytes: Option<u64>,
    measured_at: Instant,
}

impl Default for ReadinessMonitor {
    fn default() -> Self {
        Self {
            contact: watch::Sender::new(Err(NotReady::no_leader())),
            contact_probed_at: Mutex::new(Instant::now()),
            last_leader_message_at: Mutex::default(),
            silences: Silences::default(),
            clock_skew_ms: AtomicI64::new(0),
            write_probe: SharedWriteProbe::default(),
            free_space: Mutex::default(),
            reported: ArcSwap::default(),
        }
    }
}

impl ReadinessMonitor {
    /// Records that a heartbeat, log entries or part of a snapshot arrived.
    pub(crate) fn record_leader_message(&self) {
        *lock(&self.last_leader_message_at) = Some(Instant::now());
    }

    /// Returns how far this node's clock is ahead of the majority's; negative if it is behind.
    pub(crate) fn clock_skew_ms(&self) -> i64 {
        self.clock_skew_ms.load(Ordering::Relaxed)
    }

    /// Returns whether a peer has stopped responding to this node in time for an election.
    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        self.silences.is_unreachable(node)
    }

    /// Records a measurement of the free space.
    pub(super) fn record_free_space(&self, bytes: Option<u64>) {
        *lock(&self.free_space) = Some(FreeSpace { bytes, measured_at: Instant::now() });
    }

    /// Returns the reason if the disk is full, or has stopped reporting its free space.
    pub(super) fn free_space_reason(&self) -> Option<NotReady> {
        let FreeSpace { bytes, measured_at } = (*lock(&self.free_space))?;
        if measured_at.elapsed() > FREE_SPACE_AGE_MAX {
            return Some(Cause::Disk.because(format!(
                "its disk has not reported its free space for more than {} s; check the disk, and do not stop the \
                 Region's other nodes",
                FREE_SPACE_AGE_MAX.as_secs()
            )));
        }

        let reason = "its disk is full; free some space in the data directory's file system";
        (bytes? < FREE_BYTES_MIN).then(|| Cause::Disk.because(reason))
    }
}

/// The peers whose latest clock queries have all failed, each with the time of the first of those failures.
#[derive(Default)]
pub(super) struct Silences(Mutex<BTreeMap<NodeId, Instant>>);

impl Silences {
    /// Records whether a peer has just responded in time.
    pub(super) fn record(&self, node: NodeId, has_responded: bool) {
        let mut silences = lock(&self.0);
        if has_responded {
            silences.remove(&node);
        } else {
            silences.entry(node).or_insert_with(Instant::now);
        }
    }

    /// Returns whether a peer has been silent for long enough to count as unreachable.
    pub(super) fn is_unreachable(&self, node: NodeId) -> bool {
        lock(&self.0).get(&node).is_some_and(|since| since.elapsed() >= SILENCE_MAX)
    }
}

/// Lets concurrent probes share their writes. They would otherwise wait for each other's, and take that for a slow disk.
#[derive(Default)]
pub(super) struct SharedWriteProbe(tokio::sync::Mutex<Option<(Instant, WriteLatency)>>);

/// How long a write to the log takes, or why the disk is unusable.
type WriteLatency = Result<Duration, NotReady>;

impl SharedWriteProbe {
    /// Returns the result of the probe that is running, or else runs `probe`.
    pub(super) async fn join_or_run(&self, probe: impl Future<Output = WriteLatency>) -> WriteLatency {
        let asked_at = Instant::now();
        let mut latest = self.0.lock().await;
        if let Some((ended_at, result)) = &*latest
            && *ended_at > asked_at
        {
            return result.clone();
        }

        let result = probe.await;
        *latest = Some((Instant::now(), result.clone()));
        result
    }
}
