//! Stores the event history: the events that each applied log entry produced, as one *row* per log index.
//!
//! The history is a *journal*: a sequence of numbered frames, each with a batch of rows, in append-only *segment*
//! files. It is synced lazily: every 256 KiB, before the log is purged, and before a snapshot is registered. The
//! store's metadata records how much of it has been synced. Recovery discards the rest, and the node regenerates
//! identical events by replaying the Raft log, so a crash loses no history.
//!
//! The state machine adds rows to the [`RecentHistory`], whose lock is never held during I/O. Only the store's
//! writer, which log appends wake anyway, moves them to the `HistoryFiles`. Trade-off: while the disk hangs, the rows
//! accumulate in memory, as the log's rows do.
//!
//! Installing a snapshot leaves a gap in the journal. *Patches*, which are files with rows from a peer, fill such gaps
//! later. The *coverage* tracks which log indexes the journal and the patches hold.

mod api;
pub(crate) mod coverage;
mod damage;
pub(crate) mod files;
pub(crate) mod patch;
pub(crate) mod reclaim;
pub(crate) mod recovery;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use keyrum_types::LogIndex;

use self::coverage::Coverage;
use crate::budget::{Budget, Retention, first_index_to_keep};
use crate::journal::frame::Metadata;
use crate::journal::locator::RowLocator;
use crate::row::LogRow;

/// The size of the buffered rows at which they are worth a frame of their own.
const FRAME_BYTES: usize = 16 << 10;
/// The size of the buffered rows at which the writer is woken. This matters only when no log appends wake it.
const WAKE_BYTES: usize = 256 << 10;

/// The part of the event history that is in memory.
pub(crate) struct RecentHistory {
    /// The rows that have not been written yet. They stay readable here while they are being written.
    pub(crate) pending: Vec<LogRow>,
    /// The size of the pending rows that the writer has not begun to write.
    unclaimed_bytes: usize,
    /// The log index of the last written row.
    pub(crate) last_written_index: Option<LogIndex>,
    /// Locates the written rows.
    pub(crate) locator: Arc<RowLocator>,
    pub(crate) coverage: Coverage,
}

impl RecentHistory {
    pub(crate) fn new(locator: Arc<RowLocator>, coverage: Coverage, last_written_index: Option<LogIndex>) -> Self {
        Self { pending: Vec::new(), unclaimed_bytes: 0, last_written_index, locator, coverage }
    }

    /// Returns the log index of the last row, which may still be buffered.
    pub(crate) fn last(&self) -> Option<LogIndex> {
        self.pending.last().map(|row| row.index).or(self.last_written_index)
    }

    /// Buffers rows, and returns whether the caller should wake the writer. Skips rows at or before the last stored
    /// index, because a replay produces identical events.
    pub(crate) fn put(&mut self, rows: impl IntoIterator<Item = LogRow>) -> bool {
        let bytes_before = self.unclaimed_bytes;
        for row in rows {
            if Some(row.index) > self.last() {
                self.unclaimed_bytes += row.bytes.len();
                self.pending.push(row);
            }
        }
        // Wake the writer only once, when the limit is crossed.
        bytes_before < WAKE_BYTES && self.unclaimed_bytes >= WAKE_BYTES
    }

    /// Forgets all rows.
    pub(crate) fn clear(&mut self) {
        self.locator.clear();
        self.pending.clear();
        (self.unclaimed_bytes, self.last_written_index) = (0, None);
    }

    /// Returns whether enough rows are buffered to write them without a flush.
    pub(crate) fn is_write_due(&self) -> bool {
        self.unclaimed_bytes >= FRAME_BYTES
    }

    /// Returns a copy of the buffered rows, which the caller must write.
    fn claim_pending(&mut self) -> Vec<LogRow> {
        self.unclaimed_bytes = 0;
        self.pending.clone()
    }

    /// Removes the oldest `count` rows from the buffer, because they can now be read from the journal.
    fn mark_written(&mut self, count: usize) {
        let last = self.pending.drain(..count).next_back();
        self.last_written_index = last.map(|row| row.index).or(self.last_written_index);
    }

    /// Trims the oldest rows if the history and its search index together exceed the budget's limit. The limit takes
    /// the free disk space into account only if the measurement is up to date (`is_space_current`).
    pub(crate) fn trim_to(&mut self, budget: &Budget, search_index_bytes: u64, is_space_current: bool) {
        let patches = self.coverage.patches().iter().map(|patch| (patch.from, patch.bytes));
        // The locator knows the position and size of each run of rows in the journal.
        let locator = &self.locator;
        let journal_bytes = locator.bytes_from(0);
        let patch_bytes: u64 = patches.clone().map(|(_, bytes)| bytes).sum();
        let used = search_index_bytes + journal_bytes + patch_bytes;
        if let Some(limit) = budget.history_bytes_max(is_space_current.then_some(used)).filter(|limit| used > *limit) {
            // A limit that differs from the configured one was lowered for lack of space.
            budget.has_trimmed_early.fetch_or(budget.retention != Retention::Bytes(limit), Ordering::Relaxed);
            // However large the search index is, the rows keep at least half of the limit.
            let row_bytes_max = limit - search_index_bytes.min(limit / 2);
            let runs = patches.chain(locator.sizes(LogIndex::MAX)).collect();
            self.coverage.trim_before(first_index_to_keep(runs, row_bytes_max).unwrap_or(0));
        }
    }

    /// Writes the coverage and the first segment that is still needed to the metadata. `newest_segment` is the segment
    /// that is being written.
    pub(crate) fn update_metadata(&self, metadata: &mut Metadata, newest_segment: u64) {
        let first_kept_index = self.coverage.floor();
        let oldest_needed_segment = self.locator.trim_before(first_kept_index);
        // A segment is identified by its first frame number. The metadata must not refer to a segment that was started
        // after the last sync.
        metadata.history_first_frame = oldest_needed_segment.unwrap_or(newest_segment).min(metadata.history_next_frame);
        self.coverage.save(metadata);
    }
}
