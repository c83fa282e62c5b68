//! What a store's writer and its callers share.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, RwLock};

use keyrum_types::LogIndex;

use crate::StoreError;
use crate::budget::Budget;
use crate::disk::Folder;
use crate::history::History;
use crate::history::reclaim::reclaim;
use crate::index::Index;
use crate::mutex::lock;
use crate::places::Places;
use crate::ranges::Ranges;
use crate::record::{Named, State};
use crate::row::LogRow;

pub(crate) struct Shared {
    pub(crate) name: String,
    /// `None` once closed.
    pub(crate) folder: RwLock<Option<Arc<dyn Folder>>>,
    pub(crate) view: Mutex<View>,
    /// Where the log's rows are.
    pub(crate) log: Arc<Places>,
    pub(crate) history: Mutex<History>,
    /// The log indexes that the history covers.
    pub(crate) history_ranges: Arc<Mutex<Ranges>>,
    pub(crate) index: Index,
    pub(crate) budget: Budget,
    pub(crate) recent_bytes_max: usize,
}

pub(crate) struct View {
    pub(crate) failed: Option<StoreError>,
    /// As it is on the disk.
    pub(crate) state: State,
    /// Of the queued rows.
    pub(crate) last: Option<Named>,
    /// The newest rows, contiguous up to `last`; all that are not durable yet are here.
    pub(crate) recent: VecDeque<LogRow>,
    pub(crate) recent_bytes: usize,
    /// As the caller last gave it.
    pub(crate) committed: Option<Vec<u8>>,
}

impl Shared {
    pub(crate) fn folder(&self) -> Result<Arc<dyn Folder>, StoreError> {
        let folder = self
            .folder
            .read()
            .expect("no code panics while it holds this lock");
        folder.clone().ok_or_else(|| self.closed())
    }

    pub(crate) fn closed(&self) -> StoreError {
        StoreError::Closed {
            folder: self.name.clone(),
        }
    }

    /// Fails as everything does after the first failure.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        lock(&self.view).failed.clone().map_or(Ok(()), Err)
    }

    /// Notes a failure; returns the first one. On a full disk, frees what it may, so that the node can restart.
    pub(crate) fn poison(&self, error: StoreError) -> StoreError {
        let mut view = lock(&self.view);
        let is_full = view.failed.is_none() && matches!(error, StoreError::DiskFull { .. });
        let first = view.failed.get_or_insert(error).clone();
        drop(view);
        if is_full && let Ok(folder) = self.folder() {
            self.budget.refresh(None);
            self.index.yield_space(self.budget.spare_bytes());
            // The next start tries again, and reports a failure.
            let _ = reclaim(&*folder, &self.budget);
        }
        first
    }

    /// All rows through `last` are durable now.
    pub(crate) fn written_through(&self, last: LogIndex) {
        let mut view = lock(&self.view);
        while view.recent_bytes > self.recent_bytes_max
            && view.recent.front().is_some_and(|row| row.index <= last)
        {
            view.drop_front();
        }
    }
}

impl View {
    pub(crate) fn last_index(&self) -> Option<LogIndex> {
        self.last.as_ref().map(|(index, _)| *index)
    }

    pub(crate) fn drop_front(&mut self) {
        if let Some(row) = self.recent.pop_front() {
            self.recent_bytes -= row.bytes.len();
        }
    }

    pub(crate) fn check_append(&self, rows: &[LogRow]) -> Result<(), StoreError> {
        let mut expected = self.last_index().map(|index| index + 1);
        for row in rows {
            if expected.is_some_and(|expected| expected != row.index) {
                let (index, expected) = (row.index, expected.unwrap_or_default());
                return Err(StoreError::misuse(format!(
                    "cannot append row {index}: the next is {expected}"
                )));
            }
            expected = Some(row.index + 1);
        }
        Ok(())
    }
}
