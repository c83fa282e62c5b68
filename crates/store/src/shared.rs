//! What a store's writer and its callers share.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, RwLock};

use keyrum_types::LogIndex;

use crate::StoreError;
use crate::disk::Folder;
use crate::history::History;
use crate::mutex::lock;
use crate::places::Places;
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

    /// Notes a failure; returns the first one.
    pub(crate) fn poison(&self, error: StoreError) -> StoreError {
        lock(&self.view).failed.get_or_insert(error).clone()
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
