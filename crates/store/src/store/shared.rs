//! The state that a store's writer shares with the store's callers.
//!
//! After a failed sync or a full disk, the store is *poisoned*: every further operation fails with the same error. A
//! node with a full disk trims its history, and keeps running so that it can report the problem. It restarts
//! automatically once there is enough free space for the store and one more snapshot. Trade-off: the restart takes a
//! few seconds. Repairing an open store would be faster, but would make the code more complex.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, RwLock};

use keyrum_types::LogIndex;

use crate::StoreError;
use crate::budget::Budget;
use crate::disk::StoreDir;
use crate::history::RecentHistory;
use crate::history::reclaim::reclaim;
use crate::index::Index;
use crate::journal::frame::{IndexAndId, Metadata};
use crate::journal::locator::RowLocator;
use crate::mutex::lock;
use crate::open_file::OpenFiles;
use crate::ranges::Ranges;
use crate::row::LogRow;

/// The parts of a store that both its writer and its callers use.
pub(crate) struct Shared {
    /// The directory's path, for error messages.
    pub(crate) name: String,
    /// The store's directory, or `None` once the store is closed.
    pub(crate) dir: RwLock<Option<Arc<dyn StoreDir>>>,
    pub(crate) view: Mutex<View>,
    /// Locates the log's rows.
    pub(crate) log: Arc<RowLocator>,
    pub(crate) open_files: Mutex<OpenFiles>,
    /// Async threads take this lock, so it must not be held during I/O.
    pub(crate) history: Mutex<RecentHistory>,
    /// The log indexes that the history covers.
    pub(crate) history_ranges: Arc<Mutex<Ranges>>,
    /// The damaged or missing files that recovery and reads have found in the history. The list only grows.
    pub(crate) history_damage: Mutex<Vec<String>>,
    /// The history's search index.
    pub(crate) index: Index,
    /// The limits on the disk space of the log and the history.
    pub(crate) budget: Budget,
    /// The memory limit for `View::recent`.
    pub(crate) recent_bytes_max: usize,
}

/// The log and the metadata as callers see them, including appends that are still queued.
pub(crate) struct View {
    pub(crate) failed: Option<StoreError>,
    /// The metadata as it was last written to disk.
    pub(crate) metadata: Metadata,
    /// The log's last row, which may still be queued.
    pub(crate) last: Option<IndexAndId>,
    /// The newest log entries (*rows*), without a gap up to `last`. This includes all rows that are not durable yet.
    pub(crate) recent: VecDeque<LogRow>,
    pub(crate) recent_bytes: usize,
    /// The last value that was passed to `Store::save_committed`.
    pub(crate) committed: Option<Vec<u8>>,
}

impl Shared {
    pub(crate) fn dir(&self) -> Result<Arc<dyn StoreDir>, StoreError> {
        let dir = self.dir.read().expect("no code panics while it holds this lock");
        dir.clone().ok_or_else(|| self.closed_error())
    }

    pub(crate) fn closed_error(&self) -> StoreError {
        StoreError::Closed { dir: self.name.clone() }
    }

    /// Returns the store's first failure, if it has failed.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        lock(&self.view).failed.clone().map_or(Ok(()), Err)
    }

    /// Records a failure, and returns the store's first failure. On a full disk, also frees as much space as the
    /// retention allows, so that the node can restart.
    pub(crate) fn poison(&self, error: StoreError) -> StoreError {
        if let Err(first_failure) = self.check() {
            return first_failure;
        }
        let error = self.root_cause(error);

        let mut view = lock(&self.view);
        let is_newly_full = view.failed.is_none() && matches!(error, StoreError::DiskFull { .. });
        let first_failure = view.failed.get_or_insert(error).clone();
        drop(view);
        if is_newly_full && let Ok(dir) = self.dir() {
            self.budget.refresh(None);
            self.index.delete_if_low_on_space(self.budget.spare_bytes());
            // Ignore an error here, because the next start retries and reports it.
            let _ = reclaim(&*dir, &self.budget);
        }
        first_failure
    }

    /// Evicts rows before `last`, the last durable one, until the recent rows fit their memory limit. That row stays,
    /// because a leader reads it to replicate the next one, which must work even if its disk hangs.
    pub(crate) fn evict_durable_rows(&self, last: LogIndex) {
        let mut view = lock(&self.view);
        while view.recent_bytes > self.recent_bytes_max && view.recent.front().is_some_and(|row| row.index < last) {
            view.evict_oldest_row();
        }
    }
}

impl View {
    pub(crate) fn last_index(&self) -> Option<LogIndex> {
        self.last.as_ref().map(|(index, _)| *index)
    }

    pub(crate) fn evict_oldest_row(&mut self) {
        if let Some(row) = self.recent.pop_front() {
            self.recent_bytes -= row.bytes.len();
        }
    }

    /// Fails unless `rows` are consecutive and continue the log.
    pub(crate) fn check_append(&self, rows: &[LogRow]) -> Result<(), StoreError> {
        let mut expected = self.last_index().map(|index| index + 1);
        for row in rows {
            if expected.is_some_and(|expected| expected != row.index) {
                let (index, expected) = (row.index, expected.unwrap_or_default());
                return Err(StoreError::misuse(format!("cannot append row {index}: the next is {expected}")));
            }
            expected = Some(row.index + 1);
        }
        Ok(())
    }
}
