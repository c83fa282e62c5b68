//! The event history: a journal that is synced now and then, since replaying the log makes the same events again.
//!
//! A node that installs a snapshot has a gap in its journal, which patches fill later.

mod access;
pub(crate) mod coverage;
pub(crate) mod patch;
pub(crate) mod reclaim;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use keyrum_types::LogIndex;

use self::coverage::Coverage;
use crate::StoreError;
use crate::budget::{Budget, Retention, first_within};
use crate::disk::{DiskFile, Folder};
use crate::error::Of;
use crate::journal::{HISTORY, Journal};
use crate::log::sync_names;
use crate::record::{Draft, State};
use crate::row::LogRow;

/// Events are written once there are so many bytes of them.
const SPILL_BYTES: usize = 16 << 10;
/// And so many events.
const SPILL_ROWS: usize = 256;
/// When the history has to be synced although nobody appends to the log.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

pub(crate) struct History {
    /// Not yet written.
    pub(crate) pending: Vec<LogRow>,
    pending_bytes: usize,
    /// The last row written.
    pub(crate) written: Option<LogIndex>,
    pub(crate) journal: Journal,
    pub(crate) coverage: Coverage,
    /// Files with records that were not synced.
    unsynced: Vec<Arc<dyn DiskFile>>,
    pub(crate) unsynced_bytes: u64,
    /// Whether there is a file whose name was not synced.
    unnamed: bool,
    /// When another file is begun.
    file_bytes_max: u64,
}

/// What is to be synced before the state may speak of it.
pub(crate) struct Unsynced {
    files: Vec<Arc<dyn DiskFile>>,
    unnamed: bool,
    to: u64,
}

impl History {
    pub(crate) fn new(
        journal: Journal,
        coverage: Coverage,
        written: Option<LogIndex>,
        file_bytes_max: u64,
    ) -> Self {
        Self {
            pending: Vec::new(),
            pending_bytes: 0,
            written,
            journal,
            coverage,
            unsynced: Vec::new(),
            unsynced_bytes: 0,
            unnamed: false,
            file_bytes_max,
        }
    }

    pub(crate) fn last(&self) -> Option<LogIndex> {
        self.pending.last().map(|row| row.index).or(self.written)
    }

    /// Adds events. Those at or before the last one are there already: replay makes the same. Returns whether it
    /// is time to flush.
    pub(crate) fn put(
        &mut self,
        folder: &dyn Folder,
        rows: impl IntoIterator<Item = LogRow>,
    ) -> Result<bool, StoreError> {
        let before = self.unsynced_bytes;
        let mut last = self.last();
        for row in rows {
            if Some(row.index) > last {
                last = Some(row.index);
                self.pending_bytes += row.bytes.len();
                self.pending.push(row);
            }
        }
        if self.pending_bytes >= SPILL_BYTES || self.pending.len() >= SPILL_ROWS {
            self.write(folder)?;
        }
        Ok(before < UNSYNCED_BYTES_MAX && self.unsynced_bytes >= UNSYNCED_BYTES_MAX)
    }

    /// Writes what is pending.
    fn write(&mut self, folder: &dyn Folder) -> Result<(), StoreError> {
        let Some(last) = self.pending.last().map(|row| row.index) else {
            return Ok(());
        };
        if self.journal.bytes() > self.file_bytes_max {
            let (places, next) = (self.journal.places.clone(), self.journal.next);
            self.journal = Journal::begin(folder, places, next, next, &[])?;
            self.journal.publish(folder)?;
            self.unsynced.push(self.journal.file.clone());
            self.unnamed = true;
        } else if self.unsynced.is_empty() {
            self.unsynced.push(self.journal.file.clone());
        }
        let before = self.journal.bytes();
        self.journal.write(&Draft {
            rows: &self.pending,
            ..Draft::default()
        })?;
        self.unsynced_bytes += self.journal.bytes() - before;
        self.written = Some(last);
        self.pending.clear();
        self.pending_bytes = 0;
        Ok(())
    }

    /// Writes everything, and tells what has to be synced for it.
    pub(crate) fn flush(&mut self, folder: &dyn Folder) -> Result<Unsynced, StoreError> {
        self.write(folder)?;
        self.unsynced_bytes = 0;
        Ok(Unsynced {
            files: std::mem::take(&mut self.unsynced),
            unnamed: std::mem::take(&mut self.unnamed),
            to: self.journal.next,
        })
    }

    /// Gives up the oldest rows if the history and its index exceed their limit, or else the free space if that is
    /// up to date.
    pub(crate) fn trim_to(&mut self, budget: &Budget, index_bytes: u64, is_space_current: bool) {
        let patches = self
            .coverage
            .patches()
            .iter()
            .map(|patch| (patch.from, patch.bytes));
        let places = &self.journal.places;
        let used = index_bytes
            + places.bytes_from(0)
            + patches.clone().map(|(_, bytes)| bytes).sum::<u64>();
        if let Some(limit) = budget
            .history_bytes_max(is_space_current.then_some(used))
            .filter(|limit| used > *limit)
        {
            budget.has_trimmed_early.fetch_or(
                budget.retention != Retention::Bytes(limit),
                Ordering::Relaxed,
            );
            // The index never displaces more than half of the rows.
            let limit = limit - index_bytes.min(limit / 2);
            let parts = patches.chain(places.sizes(LogIndex::MAX)).collect();
            self.coverage
                .trim_before(first_within(parts, limit).unwrap_or(0));
        }
    }

    /// Writes the coverage and the first file that it needs to the metadata.
    pub(crate) fn describe(&self, state: &mut State) {
        let oldest = self.journal.places.cut_before(self.coverage.floor());
        // A file that was begun since the last sync does not count yet.
        state.history_from = oldest.unwrap_or(self.journal.first).min(state.history_to);
        self.coverage.save(state);
    }
}

impl Unsynced {
    /// Makes it durable; the state may speak of it then.
    pub(crate) fn sync(self, folder: &dyn Folder, state: &mut State) -> Result<(), StoreError> {
        for file in &self.files {
            let name = format_args!("{}/{HISTORY}", folder.name());
            file.sync().of(name, "syncing")?;
        }
        if self.unnamed {
            sync_names(folder, HISTORY)?;
        }
        state.history_to = self.to;
        Ok(())
    }
}
