//! Indexes the event history in the embedded database sled. The index is derived data, which can be deleted and
//! rebuilt.
//!
//! The history has one *row* of events per log index, and its oldest rows are *trimmed* (deleted). The index maps
//! *terms* to log indexes. A term, unrelated to Raft's terms, is a field number and the CRC32C of a value, and the
//! caller's `Schema` determines the terms of each row. Searches return candidates, and the caller checks each one.
//!
//! Only searches open and extend the index, so commits never wait for it, and a store that is never searched has none.
//! Trade-off: a search after many writes first has to index them. The index is rebuilt once most of its entries have
//! been trimmed.
//!
//! A search runs in *steps*, one per call. Each step either indexes a batch of up to 65,536 rows of the range, or
//! returns some rows together with the range that remains. If fewer than 256 rows are unindexed, they are scanned.
//!
//! A search scans its whole range instead if the disk is simulated, if it has less than 32 MiB of spare space, or after
//! three errors in sled.
//!
//! sled holds only data that can be rebuilt. sled 0.34 writes all data twice and does not sync automatically. After a
//! power loss, it silently drops everything from the first unreadable item onwards. With about 500 KB written between
//! two syncs, one torn write could destroy the whole database, including synced data.

mod files;
mod postings;

use std::io;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use keyrum_types::LogIndex;

use self::files::{Manifest, OpenIndex};
use self::postings::Batch;
use crate::StoreError;
use crate::mutex::lock;
use crate::ranges::{IndexRange, Ranges};
use crate::row::LogRow;
use crate::store::shared::Shared;

/// The maximum number of rows that one call indexes.
const BATCH_ROWS: usize = 1 << 16;
/// The maximum total size of the rows that one call indexes.
const BATCH_BYTES: usize = 32 << 20;
/// With less spare space than this, the index is deleted, because sled does not handle a full disk.
const SPARE_BYTES_MIN: u64 = 32 << 20;
/// After this many failures, searches scan until the store is opened again, instead of rebuilding at every step.
const FAILURES_MAX: u64 = 3;
/// The index is rebuilt once it covers more trimmed entries than this, and more than retained ones.
const TRIMMED_ENTRIES_MAX: u64 = 10_000;
/// The maximum total size of the rows that one call returns, unless a single group of nearby rows is larger.
const RESULT_BYTES_MAX: usize = 4 << 20;
/// The number of consecutive log indexes whose rows are read together. Fewer unindexed rows than this are scanned.
const WINDOW_ROWS: u64 = 256;

/// A value of a field, by which rows can be found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term {
    field: u8,
    hash: u32,
}

impl Term {
    /// Returns the term for a value. Different values may share a term.
    pub fn new(field: u8, value: &[u8]) -> Self {
        Self { field, hash: crc32c::crc32c(value) }
    }
}

/// Defines how the index extracts terms and times from rows.
pub struct Schema {
    /// An index that was built with another version is rebuilt.
    pub version: u32,
    /// Appends a row's terms and returns its time. Times must not decrease as log indexes increase.
    pub describe: fn(&LogRow, &mut Vec<Term>) -> io::Result<u64>,
}

/// A search of the history.
#[derive(Debug, Clone)]
pub struct Search {
    /// The terms that a row must all have.
    pub terms: Vec<Term>,
    /// The earliest and the latest time, inclusive.
    pub times: (u64, u64),
    /// The log indexes to search. The history must have received every row through the last one.
    pub range: IndexRange,
    /// Whether to start at the end of the range.
    pub newest_first: bool,
    /// How many rows the caller wants, at least 1. It may get fewer or a few hundred more.
    pub limit: usize,
}

/// The result of one step of a search.
#[derive(Debug)]
pub enum SearchResult {
    /// The candidates from the range that this step searched, in the order of the search. They include every matching
    /// row outside `rest`, and the caller must drop those that do not match.
    Rows {
        /// The candidate rows.
        rows: Vec<LogRow>,
        /// The part of the range that is still to be searched.
        rest: Option<IndexRange>,
    },
    /// The index was extended, but does not cover the range yet. Repeat the search.
    Indexing {
        /// How many log entries of the range are indexed.
        done: u64,
        /// How many log entries the range has.
        total: u64,
    },
}

/// A handle to a store's search index, which is opened by the first search that needs it.
pub(crate) struct Index {
    /// `None` on a simulated disk.
    directory: Option<PathBuf>,
    open_index: Mutex<Option<OpenIndex>>,
    bytes: AtomicU64,
    /// How often sled has failed since the store was opened.
    failures: AtomicU64,
}

enum IndexError {
    /// The history cannot be read.
    History(StoreError),
    /// There is too little free space for the index, or it has failed too often.
    Unavailable,
    /// sled or the index's files have failed.
    Failed,
}

impl From<io::Error> for IndexError {
    fn from(_: io::Error) -> Self {
        Self::Failed
    }
}

/// How one step of a search finds its rows.
enum SearchPlan {
    Indexing {
        done: u64,
        total: u64,
    },
    /// Any row in these ranges may match.
    Scan(Ranges),
    /// The rows at these indexes may match, and the range remains to be searched.
    Candidates(Vec<LogIndex>, Option<IndexRange>),
}

impl Index {
    /// Creates a handle for the index in `directory`, without opening it. Deletes an index that was not closed cleanly.
    pub(crate) fn new(directory: Option<PathBuf>) -> Self {
        let bytes = directory.as_deref().map_or(0, |directory| {
            files::delete_unclosed(directory);
            files::size(directory)
        });
        Self { directory, open_index: Mutex::new(None), bytes: AtomicU64::new(bytes), failures: AtomicU64::new(0) }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Closes the index, and records the checksums that allow opening it again.
    pub(crate) fn close(&self) {
        let mut open_index = lock(&self.open_index);
        if let Some(index) = open_index.take()
            && index.close().is_err()
        {
            self.delete(&mut open_index);
        }
    }

    /// Deletes the index if the disk is nearly full, unless a search is using it.
    pub(crate) fn delete_if_low_on_space(&self, spare_bytes: u64) {
        if spare_bytes < SPARE_BYTES_MIN
            && self.bytes() > 0
            && let Ok(mut open_index) = self.open_index.try_lock()
        {
            self.delete(&mut open_index);
        }
    }

    /// Deletes the index, because the rows that it refers to are being replaced.
    pub(crate) fn clear(&self) {
        self.delete(&mut lock(&self.open_index));
    }

    fn delete(&self, open_index: &mut Option<OpenIndex>) {
        *open_index = None;
        if let Some(directory) = &self.directory {
            files::delete(directory);
            self.bytes.store(files::size(directory), Ordering::Relaxed);
        }
    }

    /// Runs one step of a search. If the index is unavailable or fails, deletes it and scans the rows instead.
    pub(crate) fn search(&self, shared: &Shared, schema: &Schema, search: &Search) -> Result<SearchResult, StoreError> {
        let (from, through) = search.range;
        let damage_count = shared.history_damage_count();
        let covered = lock(&shared.history_ranges).within(from, through);
        let is_filtered = !search.terms.is_empty() || search.times != (0, u64::MAX);

        // Scan, unless the index can narrow the search. `later_range` is the range that the plan leaves for later
        // steps.
        let mut plan = SearchPlan::Scan(covered.clone());
        let mut later_range = None;
        if is_filtered && covered.count() > 0 {
            let mut open_index = lock(&self.open_index);
            // Check under the lock, so that the index of a closed store is not reopened.
            shared.check()?;
            match self.plan(&mut open_index, shared, schema, search, &covered) {
                // The index may claim the rows of a new gap, and would never get them once that gap is filled.
                Ok(_) if shared.history_damage_count() != damage_count => self.delete(&mut open_index),
                Ok(indexed) => (plan, later_range) = indexed,
                Err(IndexError::History(error)) => return Err(error),
                Err(IndexError::Unavailable) => self.delete(&mut open_index),
                Err(IndexError::Failed) => {
                    self.failures.fetch_add(1, Ordering::Relaxed);
                    self.delete(&mut open_index);
                }
            }
        }

        let (rows, rest) = match plan {
            SearchPlan::Indexing { done, total } => {
                return Ok(SearchResult::Indexing { done, total });
            }
            SearchPlan::Scan(ranges) => scan(shared, &ranges, search.newest_first)?,
            SearchPlan::Candidates(indexes, rest) => fetch(shared, search, &indexes, rest)?,
        };

        // Join the unsearched rest of the plan's range with the range that was left for later.
        let rest = rest.into_iter().chain(later_range).reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)));
        Ok(SearchResult::Rows { rows, rest })
    }

    /// Plans one step of a search, after opening and extending the index if necessary. `covered` holds the log indexes
    /// of the search's range that the history has.
    ///
    /// A step searches only the indexed range that contains the search's starting point. Also returns the range
    /// beyond it, which is left for later steps.
    fn plan(
        &self,
        open_index: &mut Option<OpenIndex>,
        shared: &Shared,
        schema: &Schema,
        search: &Search,
        covered: &Ranges,
    ) -> Result<(SearchPlan, Option<IndexRange>), IndexError> {
        shared.budget.refresh(None);
        let has_space = shared.budget.spare_bytes() >= SPARE_BYTES_MIN;
        if !has_space || self.failures.load(Ordering::Relaxed) >= FAILURES_MAX {
            return Err(IndexError::Unavailable);
        }
        let directory = self.directory.as_ref().ok_or(IndexError::Unavailable)?;
        // Open the index. Start an empty one if its files were modified, or most of its rows are below `floor` and so
        // have been trimmed.
        let floor = lock(&shared.history).coverage.floor();
        if open_index.as_mut().is_some_and(|index| !index.is_untouched() || is_mostly_trimmed(&index.manifest, floor)) {
            self.delete(open_index);
        }
        let index = match open_index {
            Some(index) => index,
            None => open_index.insert(OpenIndex::open(directory, schema.version, |manifest| {
                !is_mostly_trimmed(manifest, floor) && matches_history(manifest, shared)
            })?),
        };
        // Index one more batch. If only a few rows are missing, scan them instead, because small batches would bloat
        // the index.
        let unindexed = covered.without(&index.manifest.indexed);
        let is_worthwhile = unindexed.count() >= WINDOW_ROWS || index.manifest.indexed.count() == 0;
        if is_worthwhile && let Some(range) = unindexed.first() {
            extend(index, shared, schema, range)?;
            self.bytes.store(files::size(directory), Ordering::Relaxed);
        }
        let unindexed_count = covered.without(&index.manifest.indexed).count();
        let total = covered.count();
        if unindexed_count >= WINDOW_ROWS {
            return Ok((SearchPlan::Indexing { done: total - unindexed_count, total }, None));
        }
        // Find the part in which the search starts.
        let from = covered.first().map_or(0, |(from, _)| from);
        let through = covered.last().map_or(0, |(_, through)| through);
        let start = if search.newest_first { through } else { from };
        let Some((indexed_from, indexed_through)) = index.manifest.indexed.range_containing(start) else {
            return Ok((SearchPlan::Scan(covered.clone()), None));
        };
        let beyond = Ranges::of(from, through).without(&Ranges::of(indexed_from, indexed_through));

        // Narrow the range to the search's times, and then look up the terms.
        let (earliest, latest) = postings::range_of_times(&index.database, search.times)?;
        let covered = covered.within(indexed_from.max(earliest), indexed_through.min(latest));
        let plan = match covered.first().zip(covered.last()) {
            Some(((from, _), (_, through))) if !search.terms.is_empty() => {
                let (indexes, rest) = postings::find(&index.database, search, (from, through))?;
                SearchPlan::Candidates(indexes, rest)
            }
            _ => SearchPlan::Scan(covered),
        };
        Ok((plan, beyond.first()))
    }
}

/// Returns whether the index covers so many trimmed entries, those below `floor`, that it should be rebuilt.
fn is_mostly_trimmed(manifest: &Manifest, floor: LogIndex) -> bool {
    let retained = manifest.indexed.within(floor, LogIndex::MAX).count();
    manifest.indexed.count() - retained > retained.max(TRIMMED_ENTRIES_MAX)
}

/// Returns whether the history has the newest row that the index has seen. It may not, if files were restored from a
/// backup.
fn matches_history(manifest: &Manifest, shared: &Shared) -> bool {
    let (log_index, checksum) = manifest.newest_row;
    let mut is_same = false;
    let read = shared.visit_history((log_index, log_index), &mut |row| {
        is_same = crc32c::crc32c(&row.bytes) == checksum;
        false
    });
    read.is_ok() && is_same
}

/// Indexes one batch from the start of a range.
fn extend(
    index: &mut OpenIndex,
    shared: &Shared,
    schema: &Schema,
    (from, through): IndexRange,
) -> Result<(), IndexError> {
    let mut batch = Batch::default();
    let mut terms = Vec::new();
    let mut row_count = 0;
    let mut bytes = 0;
    let mut batch_end = through;
    let mut last_row = None;
    let mut failure = None;

    let read = shared.visit_history((from, through), &mut |row| {
        terms.clear();
        match (schema.describe)(&row, &mut terms) {
            Ok(time) => batch.add(row.index, time, &terms),
            Err(error) => {
                let row = format!("history row {}", row.index);
                failure = Some(StoreError::corrupt(&shared.name, row, error.to_string()));
            }
        }

        row_count += 1;
        bytes += row.bytes.len();
        let is_full = row_count >= BATCH_ROWS || bytes >= BATCH_BYTES;
        if is_full {
            batch_end = row.index;
        }
        last_row = Some(row);
        !is_full && failure.is_none()
    });
    read.and(failure.map_or(Ok(()), Err)).map_err(IndexError::History)?;

    // Store the batch, and then record it in the manifest.
    batch.write(&index.database)?;
    index.flush()?;
    let manifest = &mut index.manifest;
    manifest.indexed.insert((from, batch_end));
    if let Some(row) = last_row {
        manifest.newest_row = manifest.newest_row.max((row.index, crc32c::crc32c(&row.bytes)));
    }
    Ok(())
}

/// Rows, and the range that remains to be searched.
type SearchStep = (Vec<LogRow>, Option<IndexRange>);

/// Reads one window of rows from the start of `ranges`, or from their end if `newest_first` is set.
fn scan(shared: &Shared, ranges: &Ranges, newest_first: bool) -> Result<SearchStep, StoreError> {
    let mut rows = Vec::new();
    let Some(((from, first_range_end), (last_range_start, through))) = ranges.first().zip(ranges.last()) else {
        return Ok((rows, None));
    };
    let window = if newest_first {
        (last_range_start.max(through.saturating_sub(WINDOW_ROWS - 1)), through)
    } else {
        (from, first_range_end.min(from.saturating_add(WINDOW_ROWS - 1)))
    };
    shared.visit_history(window, &mut |row| {
        rows.push(row);
        true
    })?;
    if newest_first {
        rows.reverse();
    }
    let rest = Ranges::of(from, through).without(&Ranges::of(window.0, window.1));
    Ok((rows, rest.first()))
}

/// Reads the rows at these log indexes, which are in the order of the search, one window at a time. If the result grows
/// too large, stops early and widens `rest`, the range that remains to be searched.
fn fetch(
    shared: &Shared,
    search: &Search,
    indexes: &[LogIndex],
    mut rest: Option<IndexRange>,
) -> Result<SearchStep, StoreError> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for group in indexes.chunk_by(|one, next| one / WINDOW_ROWS == next / WINDOW_ROWS) {
        let (first, last) = (group[0], group[group.len() - 1]);
        if bytes >= RESULT_BYTES_MAX {
            rest = Some(if search.newest_first { (search.range.0, first) } else { (first, search.range.1) });
            break;
        }

        let start = rows.len();
        shared.visit_history((first.min(last), first.max(last)), &mut |row| {
            if group.contains(&row.index) {
                bytes += row.bytes.len();
                rows.push(row);
            }
            true
        })?;
        if search.newest_first {
            rows[start..].reverse();
        }
    }
    Ok((rows, rest))
}
