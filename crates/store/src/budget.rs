//! Derives the size limits of the event history and the Raft log from the configured retention and the free disk space.
//!
//! The store checks the history's limit whenever it syncs the history, and *trims* the history by deleting its oldest
//! events. docs/guides/history.md describes these limits for operators.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use keyrum_types::LogIndex;

use crate::disk::real::FREE_BYTES_MIN;
use crate::disk::{Disk, DiskSpace};
use crate::mutex::lock;

/// On a disk with plenty of space, a snapshot is due once the log has grown by this much since the last one.
pub(crate) const LOG_BYTES_MAX: u64 = 64 << 20;
/// On a nearly full disk, a snapshot is due once the log has grown by this much since the last one.
const LOG_BYTES_MIN: u64 = 4 << 20;
/// A snapshot can be postponed until the log has grown by this many times its greatest limit since the last one.
const POSTPONED_LOG_FACTOR: u64 = 16;
/// Lack of space never trims the history below this size or 1/32 of the file system, whichever is smaller.
const HISTORY_BYTES_MIN: u64 = 64 << 20;

/// How much event history a store keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// Everything, even if that fills the disk.
    All,
    /// The events of this many log entries before the latest snapshot, and all later ones.
    Entries(u64),
    /// At most this many bytes, including the index, and no more than the free space that remains on the disk.
    Bytes(u64),
}

/// How urgently the size of the log requires a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogPressure {
    /// No snapshot is needed.
    Low,
    /// A snapshot is due.
    High,
    /// A snapshot is due, and postponing it could fill the disk.
    Critical,
}

/// Derives a store's limits from its settings and the last measurement of its disk.
pub(crate) struct Budget {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    pub(crate) retention: Retention,
    /// The log's limit on a disk with plenty of space.
    log_bytes_max: u64,
    measured: Mutex<Measurement>,
    /// Whether the history was trimmed for lack of space, or at startup.
    pub(crate) has_trimmed_early: AtomicBool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Measurement {
    /// `None` if the file system does not report it.
    space: Option<DiskSpace>,
    snapshot_bytes: u64,
}

impl Budget {
    pub(crate) fn new(disk: Arc<dyn Disk>, path: PathBuf, retention: Retention, log_bytes_max: u64) -> Self {
        Self {
            disk,
            path,
            retention,
            log_bytes_max,
            measured: Mutex::default(),
            has_trimmed_early: AtomicBool::new(false),
        }
    }

    /// Measures the free space, and records the size of the latest snapshot if that is given.
    pub(crate) fn refresh(&self, snapshot_bytes: Option<u64>) {
        let space = self.disk.space(&self.path);
        let mut measured = lock(&self.measured);
        measured.space = space;
        measured.snapshot_bytes = snapshot_bytes.unwrap_or(measured.snapshot_bytes);
    }

    pub(crate) fn snapshot_bytes(&self) -> u64 {
        lock(&self.measured).snapshot_bytes
    }

    /// Returns the space that will be free once the next snapshot has been written next to the latest one.
    pub(crate) fn spare_bytes(&self) -> u64 {
        let Measurement { space, snapshot_bytes } = *lock(&self.measured);
        space.map_or(u64::MAX, |space| space.free_bytes.saturating_sub(snapshot_bytes))
    }

    /// Returns the size limit for a history that currently occupies `used` bytes, or `None` if the retention is not a
    /// size.
    ///
    /// The limit is at most half of the space that the history could grow into, so stores that share a file system
    /// never fill it together. If `used` is `None`, returns the configured limit.
    pub(crate) fn history_bytes_max(&self, used: Option<u64>) -> Option<u64> {
        let Retention::Bytes(limit) = self.retention else {
            return None;
        };
        let Measurement { space, snapshot_bytes } = *lock(&self.measured);
        Some(space.zip(used).map_or(limit, |(space, used)| {
            // Take the space that is free or already used by the history, reserve the next snapshot and the free space
            // that a store needs to run, and halve the rest.
            let share = (space.free_bytes + used).saturating_sub(snapshot_bytes + FREE_BYTES_MIN) / 2;
            let lower_bound = HISTORY_BYTES_MIN.min(space.total_bytes / 32);
            limit.min(share.max(lower_bound))
        }))
    }

    /// Returns the size limit for the log after the latest snapshot: an eighth of the spare space, within fixed bounds.
    /// The store also keeps log entries from before that snapshot, up to half of this limit.
    pub(crate) fn log_bytes_max(&self) -> u64 {
        (self.spare_bytes() / 8).max(LOG_BYTES_MIN).min(self.log_bytes_max)
    }

    /// Returns the size from which a part of the log is worth replacing with a snapshot. A snapshot that is larger than
    /// the log would use more space than it frees.
    pub(crate) fn snapshot_due_bytes(&self) -> u64 {
        self.log_bytes_max().max(self.snapshot_bytes())
    }

    /// Returns how urgently a log of `log_bytes` after the latest snapshot requires another snapshot.
    pub(crate) fn log_pressure(&self, log_bytes: u64) -> LogPressure {
        if log_bytes < self.snapshot_due_bytes() {
            LogPressure::Low
        } else if log_bytes < self.spare_bytes().min(POSTPONED_LOG_FACTOR * self.log_bytes_max) {
            LogPressure::High
        } else {
            LogPressure::Critical
        }
    }
}

/// Returns the first log index to keep so that `runs` fit in `bytes_max`, or `None` if they already fit. Each run of
/// consecutive entries is given as its first index and its size in bytes. The newest run is always kept.
pub(crate) fn first_index_to_keep(mut runs: Vec<(LogIndex, u64)>, bytes_max: u64) -> Option<LogIndex> {
    runs.sort();
    // Add up the sizes from the newest run backwards, and find the first run that no longer fits.
    let mut bytes = 0;
    let newest_dropped = runs.iter().rposition(|&(_, run_bytes)| {
        bytes += run_bytes;
        bytes > bytes_max
    })?;
    let oldest_kept = (newest_dropped + 1).min(runs.len() - 1);
    let (first_index, _) = runs[oldest_kept];
    Some(first_index)
}
