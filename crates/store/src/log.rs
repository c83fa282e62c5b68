//! The log: the journal that everything is promised from.
//!
//! One record is written and synced at a time. Each of its files begins with all of the state, so that those
//! before it can go.

use keyrum_types::planted::{self, Bug};

use crate::StoreError;
use crate::disk::Folder;
use crate::error::Of;
use crate::journal::{Journal, LOG};
use crate::mark::MarkFile;
use crate::record::{Draft, State};
use crate::row::LogRow;

pub(crate) struct Log {
    pub(crate) journal: Journal,
    /// `None` while the folder still has an older format.
    pub(crate) mark: Option<MarkFile>,
    /// As it is to be with the next record that has it; `last` is always what the log ends with.
    pub(crate) state: State,
    /// When another file is begun.
    pub(crate) file_bytes_max: u64,
}

impl Log {
    /// Writes a record, durable on return: rows behind the last one, with the state if that has changed.
    pub(crate) fn write(
        &mut self,
        folder: &dyn Folder,
        has_state: bool,
        committed: Option<&[u8]>,
        last_id: Option<&[u8]>,
        rows: &[LogRow],
    ) -> Result<(), StoreError> {
        let bytes: usize = rows.iter().map(|row| row.bytes.len()).sum();
        let there = self.journal.bytes();
        let full = there > 0 && there + bytes as u64 > self.file_bytes_max;
        if full {
            let (places, next) = (self.journal.places.clone(), self.journal.next);
            self.journal = Journal::begin(folder, places, next, next, &[])?;
        }
        let has_state = has_state || full || there == 0;
        self.journal.write(&Draft {
            state: has_state.then_some(&self.state),
            committed,
            last_id,
            rows,
        })?;
        if has_state || !planted::is(Bug::AcknowledgeBeforeSync) {
            self.journal.sync()?;
        }
        if full {
            self.publish(folder)?;
        }
        if let Some(row) = rows.last() {
            self.state.last = Some((row.index, last_id.unwrap_or_default().to_vec()));
        }
        Ok(())
    }

    /// Has the newest file count from now on. What it has is durable.
    pub(crate) fn publish(&mut self, folder: &dyn Folder) -> Result<(), StoreError> {
        self.journal.publish(folder)?;
        sync_names(folder, LOG)?;
        self.confirm()
    }

    /// Has the mark say that all records so far must be there. Damage to the last one cannot be taken for a
    /// write that a crash tore then, nor a shorter file for a whole one.
    pub(crate) fn confirm(&mut self) -> Result<(), StoreError> {
        match &mut self.mark {
            Some(mark) => mark.write(self.journal.next),
            None => Ok(()),
        }
    }

    /// Drops the rows that the state calls purged. Files before the number that is returned are not needed.
    pub(crate) fn forget_purged(&self) -> u64 {
        let places = &self.journal.places;
        let purged = self.state.purged_index();
        if purged >= self.state.last_index() {
            places.clear();
        }
        let oldest = places.cut_before(purged.map_or(0, |purged| purged + 1));
        oldest.unwrap_or(self.journal.first)
    }
}

/// Makes the names in a subfolder durable.
pub(crate) fn sync_names(folder: &dyn Folder, subfolder: &str) -> Result<(), StoreError> {
    let name = format_args!("{}/{subfolder}", folder.name());
    folder
        .sync_names(subfolder)
        .of(name, "syncing the directory")
}
