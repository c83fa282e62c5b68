//! The store's operations on the event history, which has one *row* of events per log index.
//!
//! Rows are appended to the history's *journal*, and the oldest ones are *trimmed* (deleted). Installing a snapshot
//! leaves a gap, which *patches*, files with rows from a peer, fill later. All ranges include their last index,
//! `through`. The *floor* is the first log index that has not been trimmed.
//!
//! A store that has failed once is *poisoned*: `Shared::check` then returns that failure to every later caller.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use keyrum_types::LogIndex;

use super::coverage::Run;
use super::patch::Patch;
use crate::StoreError;
use crate::index::{Schema, Search, SearchResult};
use crate::mutex::lock;
use crate::ranges::{IndexRange, Ranges};
use crate::row::{LogRow, check_rows};
use crate::store::Store;
use crate::store::shared::Shared;
use crate::store::writer::{QueuedRequest, Request};

impl Store {
    /// Adds history rows, which must be in ascending order of log index. Never waits for the disk.
    ///
    /// The rows are buffered, and become durable no later than the next snapshot, purge or close. Rows at or before the
    /// last stored index are skipped, because a replay produces identical events.
    pub fn put_history(&self, rows: Vec<LogRow>) -> Result<(), StoreError> {
        check_rows(&rows)?;
        let shared = &self.inner.shared;
        shared.check()?;
        let needs_writer = lock(&shared.history).put(rows);
        if needs_writer {
            let done = Box::new(|_| ());
            let request = Request::Wake;
            // Sending fails only if the store is closed, and closing flushes the history.
            let _ = self.inner.send(QueuedRequest { request, done });
        }
        Ok(())
    }

    /// Returns up to `limit_rows` rows from log index `from` on, including buffered rows and continuing after gaps.
    /// Blocks.
    pub fn read_history(&self, from: LogIndex, limit_rows: usize) -> Result<Vec<LogRow>, StoreError> {
        let mut rows = Vec::new();
        if limit_rows > 0 {
            self.visit_history((from, LogIndex::MAX), &mut |row| {
                rows.push(row);
                rows.len() < limit_rows
            })?;
        }
        Ok(rows)
    }

    /// Calls `visit` with the rows of a range in ascending order, until it returns false. Damaged rows become a
    /// gap, which the read passes over. Blocks.
    pub fn visit_history(&self, range: IndexRange, visit: &mut dyn FnMut(LogRow) -> bool) -> Result<(), StoreError> {
        self.inner.shared.visit_history(range, visit)
    }

    /// Returns the next rows that may match a search. If the search index does not cover the search's range yet,
    /// extends that index instead. Every call on a store must pass the same schema. Blocks.
    pub fn search_history(&self, schema: &Schema, search: &Search) -> Result<SearchResult, StoreError> {
        let shared = &self.inner.shared;
        shared.index.search(shared, schema, search)
    }

    /// Returns whether the history has been trimmed for lack of disk space or at startup, since the store was opened.
    pub fn history_was_trimmed_early(&self) -> bool {
        self.inner.shared.budget.has_trimmed_early.load(Ordering::Relaxed)
    }

    /// Returns a description of each damage that was found in the history, at startup or by a later read. The lost rows
    /// are [missing](Self::history_missing), except that the caller must add the newest ones again after a start.
    pub fn history_damage(&self) -> Vec<String> {
        lock(&self.inner.shared.history_damage).clone()
    }

    /// Repeats `read` until no damage was found while it ran. The [ranges](Self::history_ranges) that it obtains before
    /// it reads rows then include no index whose row it has passed over.
    pub fn with_stable_history<T>(&self, mut read: impl FnMut() -> T) -> T {
        let shared = &self.inner.shared;
        loop {
            let count = shared.history_damage_count();
            let result = read();
            if shared.history_damage_count() == count {
                return result;
            }
        }
    }

    /// Returns the size of the search index's files.
    pub fn history_index_bytes(&self) -> u64 {
        self.inner.shared.index.bytes()
    }

    /// Returns the log indexes whose rows the history has or will get. The last range has no end.
    pub fn history_ranges(&self) -> Ranges {
        lock(&self.inner.shared.history_ranges).clone()
    }

    /// Returns the log indexes that were skipped, and have been neither filled in nor trimmed.
    pub fn history_missing(&self) -> Ranges {
        lock(&self.inner.shared.history).coverage.missing()
    }

    /// Returns the first log index that the history covers.
    pub fn history_begins(&self) -> LogIndex {
        self.history_ranges().first().map_or(0, |(from, _)| from)
    }

    /// Returns the log index of the last history row, which may still be buffered.
    pub fn history_last(&self) -> Option<LogIndex> {
        lock(&self.inner.shared.history).last()
    }

    /// Trims the history before `index`. Durable on return, but the files are deleted later. Blocks.
    pub fn trim_history_before(&self, index: LogIndex) -> Result<(), StoreError> {
        if index <= lock(&self.inner.shared.history).coverage.floor() {
            return self.inner.shared.check();
        }
        self.inner.call(Request::TrimHistory { begins: index })
    }

    /// Returns whether the history has never had a gap or been trimmed.
    pub fn is_history_intact(&self) -> bool {
        lock(&self.inner.shared.history).coverage.last_range_start() == 0
    }

    /// Replaces all rows of an [intact](Self::is_history_intact) history with `rows`, which must be in ascending order.
    /// No caller may read or add rows meanwhile. Durable on return. Blocks.
    pub fn replace_history(&self, rows: Arc<[LogRow]>) -> Result<(), StoreError> {
        if !self.is_history_intact() {
            return Err(StoreError::misuse(
                "a history that has had a gap or was trimmed cannot be replaced".to_owned(),
            ));
        }
        self.inner.shared.index.clear();
        self.inner.call(Request::ReplaceHistory(rows))
    }

    /// Records a gap from the entry after the last `applied` one up to and including the entry `through`, because a
    /// snapshot replaces those entries. Earlier rows are kept. Durable on return. Blocks.
    pub fn skip_history(&self, applied: Option<LogIndex>, through: LogIndex) -> Result<(), StoreError> {
        // The gap starts after every row that is already stored, and after any earlier gap.
        let from = {
            let history = lock(&self.inner.shared.history);
            let after_stored_rows = applied.max(history.last()).map_or(0, |last| last + 1);
            after_stored_rows.max(history.coverage.last_range_start())
        };
        if from <= through { self.inner.call(Request::SkipHistory((from, through))) } else { self.inner.shared.check() }
    }

    /// Stores all rows of a missing range, which must be in ascending order. Only one caller may fill gaps at a time.
    /// Durable on return. Blocks.
    pub fn fill_history(&self, (from, through): IndexRange, rows: &[LogRow]) -> Result<(), StoreError> {
        check_rows(rows)?;
        let shared = &self.inner.shared;
        shared.check()?;
        let is_ordered = rows.is_sorted_by(|one, next| one.index < next.index);
        let is_inside = rows.iter().all(|row| (from..=through).contains(&row.index));
        let is_not_covered = self.history_ranges().within(from, through).count() == 0;
        if !(from <= through && is_ordered && is_inside && is_not_covered) {
            return Err(StoreError::misuse(format!(
                "the rows for log entries {from} through {through} do not fit a gap in the history"
            )));
        }
        let written = Patch::write(&*shared.dir()?, (from, through), rows);
        let patch = written.map_err(|error| shared.poison(error))?;
        lock(&shared.history).coverage.add_patch(patch);
        // The flush applies the retention limit.
        self.inner.call(Request::FlushHistory)
    }
}

impl Shared {
    /// Calls `visit` with the rows of a range in ascending order, until it returns false. Each iteration reads one
    /// *run* of the history, a patch or a gapless range of the journal, without holding the history's lock.
    pub(crate) fn visit_history(
        &self,
        (mut from, through): IndexRange,
        visit: &mut dyn FnMut(LogRow) -> bool,
    ) -> Result<(), StoreError> {
        self.check()?;
        let dir = self.dir()?;

        let mut wants_more = true;
        while wants_more && from <= through {
            let history = lock(&self.history);
            from = from.max(history.coverage.floor());
            let run_end = match history.coverage.run_from(from) {
                Run::Patch(patch) if patch.from > through => break,
                Run::Patch(patch) => {
                    drop(history);
                    match patch.read(&*dir) {
                        Ok(rows) => {
                            let mut rows = rows.into_iter().filter(|row| (from..=through).contains(&row.index));
                            wants_more = rows.all(&mut *visit);
                        }
                        // The patch was trimmed in the meantime.
                        Err(_) if lock(&self.history).coverage.floor() > patch.through => {}
                        Err(error @ StoreError::Corrupt { .. }) => self.discard_patch(&*dir, patch, &error)?,
                        Err(error) => return Err(error),
                    }
                    patch.through
                }
                Run::Journal((start, run_end)) => {
                    let range = from.max(start)..=through.min(run_end);
                    // Copy the buffered rows, because they may be written while the journal is being read.
                    let pending: Vec<_> =
                        history.pending.iter().filter(|row| range.contains(&row.index)).cloned().collect();
                    let written = history.last_written_index;
                    let locator = history.locator.clone();
                    drop(history);

                    if let Some(written) = written {
                        let mut visit_row = |row| {
                            wants_more = visit(row);
                            wants_more
                        };
                        let on_disk = (*range.start(), written.min(*range.end()));
                        locator.read(&*dir, on_disk, &mut visit_row, &mut |damage| {
                            self.skip_damaged_rows(&damage);
                            Ok(())
                        })?;
                    }
                    wants_more = wants_more && pending.into_iter().all(&mut *visit);
                    run_end
                }
            };

            let Some(next) = run_end.checked_add(1) else {
                break;
            };
            from = next;
        }
        Ok(())
    }
}
