//! Stores the event history: the events that each applied log entry produced, as one *row* per log index.
//!
//! The history is a *journal*: a sequence of numbered records, each with a batch of rows, in append-only *segment*
//! files. It is synced lazily: every 256 KiB, before the log is purged, and before a snapshot is registered. The
//! store's metadata records how much of it has been synced. Recovery discards the rest, and the node regenerates
//! identical events by replaying the Raft log, so a crash loses no history.
//!
//! Installing a snapshot leaves a gap in the journal. *Patches*, which are files with rows from a peer, fill such gaps
//! later. The *coverage* tracks which log indexes the journal and the patches hold.

mod api;
pub(crate) mod coverage;
pub(crate) mod patch;
pub(crate) mod reclaim;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use keyrum_types::LogIndex;

use self::coverage::Coverage;
use crate::StoreError;
use crate::budget::{Budget, Retention, first_index_to_keep};
use crate::disk::{DiskFile, StoreDir};
use crate::error::IoContext;
use crate::journal::record::{Metadata, NewRecord};
use crate::journal::{HISTORY, Journal};
use crate::log::sync_dir;
use crate::row::LogRow;

/// Buffered rows are written once they reach this size.
const BUFFER_BYTES_MAX: usize = 16 << 10;
/// Buffered rows are also written once there are this many.
const BUFFER_ROWS_MAX: usize = 256;
/// The amount of unsynced history at which a sync is requested. This matters when no log appends wake the writer.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// The writable state of the event history.
pub(crate) struct History {
    /// The rows that have not been written yet.
    pub(crate) pending: Vec<LogRow>,
    pending_bytes: usize,
    /// The log index of the last written row.
    pub(crate) last_written_index: Option<LogIndex>,
    pub(crate) journal: Journal,
    pub(crate) coverage: Coverage,
    /// The segments that have unsynced records.
    unsynced_segments: Vec<Arc<dyn DiskFile>>,
    pub(crate) unsynced_bytes: u64,
    /// Whether a segment was created since the directory was last synced.
    needs_dir_sync: bool,
    /// The size at which a new segment is started.
    file_bytes_max: u64,
}

/// The history writes that must be synced before the store's metadata may refer to them.
pub(crate) struct UnsyncedWrites {
    files: Vec<Arc<dyn DiskFile>>,
    needs_dir_sync: bool,
    next_record: u64,
}

impl History {
    pub(crate) fn new(
        journal: Journal,
        coverage: Coverage,
        last_written_index: Option<LogIndex>,
        file_bytes_max: u64,
    ) -> Self {
        Self {
            pending: Vec::new(),
            pending_bytes: 0,
            last_written_index,
            journal,
            coverage,
            unsynced_segments: Vec::new(),
            unsynced_bytes: 0,
            needs_dir_sync: false,
            file_bytes_max,
        }
    }

    /// Returns the log index of the last row, which may still be buffered.
    pub(crate) fn last(&self) -> Option<LogIndex> {
        self.pending.last().map(|row| row.index).or(self.last_written_index)
    }

    /// Adds rows, and returns whether the caller should request a flush. Skips rows at or before the last stored index,
    /// because a replay produces identical events.
    pub(crate) fn put(
        &mut self,
        dir: &dyn StoreDir,
        rows: impl IntoIterator<Item = LogRow>,
    ) -> Result<bool, StoreError> {
        let unsynced_bytes_before = self.unsynced_bytes;
        let mut last = self.last();
        for row in rows {
            if Some(row.index) > last {
                last = Some(row.index);
                self.pending_bytes += row.bytes.len();
                self.pending.push(row);
            }
        }
        if self.pending_bytes >= BUFFER_BYTES_MAX || self.pending.len() >= BUFFER_ROWS_MAX {
            self.write(dir)?;
        }
        // Request a flush only once, when the limit is crossed.
        Ok(unsynced_bytes_before < UNSYNCED_BYTES_MAX && self.unsynced_bytes >= UNSYNCED_BYTES_MAX)
    }

    /// Replaces all rows. The earlier segments become obsolete at the next flush.
    pub(crate) fn replace(&mut self, dir: &dyn StoreDir, rows: &[LogRow]) -> Result<(), StoreError> {
        self.journal.locator.clear();
        self.pending.clear();
        (self.pending_bytes, self.last_written_index) = (0, None);
        if self.journal.bytes() > 0 {
            self.start_segment(dir)?;
        }
        for row in rows {
            self.put(dir, [row.clone()])?;
        }
        Ok(())
    }

    /// Starts an empty segment, whose first record is also the next one to write.
    fn start_segment(&mut self, dir: &dyn StoreDir) -> Result<(), StoreError> {
        let (locator, next_record) = (self.journal.locator.clone(), self.journal.next);
        self.journal = Journal::create_segment(dir, locator, next_record, next_record, &[])?;
        self.journal.publish(dir)?;
        self.unsynced_segments.push(self.journal.file.clone());
        self.needs_dir_sync = true;
        Ok(())
    }

    /// Writes the buffered rows as one record, without syncing.
    fn write(&mut self, dir: &dyn StoreDir) -> Result<(), StoreError> {
        let Some(last) = self.pending.last().map(|row| row.index) else {
            return Ok(());
        };
        if self.journal.bytes() > self.file_bytes_max {
            self.start_segment(dir)?;
        } else if self.unsynced_segments.is_empty() {
            self.unsynced_segments.push(self.journal.file.clone());
        }
        let bytes_before = self.journal.bytes();
        self.journal.write(&NewRecord { rows: &self.pending, ..NewRecord::default() })?;
        self.unsynced_bytes += self.journal.bytes() - bytes_before;
        self.last_written_index = Some(last);
        self.pending.clear();
        self.pending_bytes = 0;
        Ok(())
    }

    /// Writes the buffered rows, and returns everything that must be synced to make the history durable.
    pub(crate) fn flush(&mut self, dir: &dyn StoreDir) -> Result<UnsyncedWrites, StoreError> {
        self.write(dir)?;
        self.unsynced_bytes = 0;
        Ok(UnsyncedWrites {
            files: std::mem::take(&mut self.unsynced_segments),
            needs_dir_sync: std::mem::take(&mut self.needs_dir_sync),
            next_record: self.journal.next,
        })
    }

    /// Trims the oldest rows if the history and its search index together exceed the budget's limit. The limit takes
    /// the free disk space into account only if the measurement is up to date (`is_space_current`).
    pub(crate) fn trim_to(&mut self, budget: &Budget, search_index_bytes: u64, is_space_current: bool) {
        let patches = self.coverage.patches().iter().map(|patch| (patch.from, patch.bytes));
        // The locator knows the position and size of each run of rows in the journal.
        let locator = &self.journal.locator;
        let journal_bytes = locator.bytes_from(0);
        let patch_bytes: u64 = patches.clone().map(|(_, bytes)| bytes).sum();
        let used = search_index_bytes + journal_bytes + patch_bytes;
        if let Some(limit) = budget.history_bytes_max(is_space_current.then_some(used)).filter(|limit| used > *limit) {
            // A limit that differs from the configured one was lowered for lack of space.
            budget.has_trimmed_early.fetch_or(budget.retention != Retention::Bytes(limit), Ordering::Relaxed);
            // However large the search index is, the rows keep at least half of the limit.
            let row_bytes_max = limit - search_index_bytes.min(limit / 2);
            let parts = patches.chain(locator.sizes(LogIndex::MAX)).collect();
            self.coverage.trim_before(first_index_to_keep(parts, row_bytes_max).unwrap_or(0));
        }
    }

    /// Writes the coverage and the first segment that is still needed to the metadata.
    pub(crate) fn update_metadata(&self, metadata: &mut Metadata) {
        let first_kept_index = self.coverage.floor();
        let oldest_needed_segment = self.journal.locator.trim_before(first_kept_index);
        // A segment is identified by its first record number. The metadata must not refer to a segment that was started
        // after the last sync.
        metadata.history_first_record =
            oldest_needed_segment.unwrap_or(self.journal.first).min(metadata.history_next_record);
        self.coverage.save(metadata);
    }
}

impl UnsyncedWrites {
    /// Syncs the writes, and then records the history's new end in `metadata`.
    pub(crate) fn sync(self, dir: &dyn StoreDir, metadata: &mut Metadata) -> Result<(), StoreError> {
        for file in &self.files {
            let name = format_args!("{}/{HISTORY}", dir.display_path());
            file.sync().io_context(name, "syncing")?;
        }
        if self.needs_dir_sync {
            sync_dir(dir, HISTORY)?;
        }
        metadata.history_next_record = self.next_record;
        Ok(())
    }
}
