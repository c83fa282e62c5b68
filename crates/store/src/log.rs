//! Writes the Raft log, which holds all acknowledged log entries (*rows*) and the store's metadata.
//!
//! The log is a *journal*: a sequence of numbered records in append-only *segment* files. A separate *mark* file stores
//! how many records have been acknowledged.
//!
//! Only one record is written and synced at a time, so a crash can leave only the last record incomplete. Every segment
//! starts with a full copy of the metadata, so it does not depend on earlier segments, and the store can purge the log
//! by deleting whole segments.
//!
//! The log uses its own files instead of a database, because it needs only appends, range reads and truncation at
//! either end. The metadata is only a few hundred bytes, so a database for it would only add files to sync and verify.
//! Trade-off: lookups by anything but a log index need the separate search index.

pub(crate) mod mark;

use std::sync::Arc;

use keyrum_types::{Mechanism, Switches};

use crate::StoreError;
use crate::disk::StoreDir;
use crate::error::IoContext;
use crate::journal::record::{Metadata, NewRecord};
use crate::journal::{Journal, LOG};
use crate::open_file::OpenFiles;
use crate::row::LogRow;
use mark::MarkFile;

/// The writable state of the Raft log.
pub(crate) struct Log {
    pub(crate) journal: Journal,
    /// The mark file, or `None` while the directory is being migrated from an older format.
    pub(crate) mark: Option<MarkFile>,
    /// The metadata that the next record with metadata will contain. Its `last` field is always the log's current end.
    pub(crate) metadata: Metadata,
    /// The size at which a new segment is started.
    pub(crate) file_bytes_max: u64,
    pub(crate) switches: Switches,
}

impl Log {
    /// Appends a record with `rows`, durable on return. The record includes the metadata if `with_metadata` is set, or
    /// if it starts a segment. `committed` and `last_id` are the Raft log IDs of the last committed entry and of the
    /// last row.
    pub(crate) fn write(
        &mut self,
        dir: &dyn StoreDir,
        with_metadata: bool,
        committed: Option<&[u8]>,
        last_id: Option<&[u8]>,
        rows: &[LogRow],
    ) -> Result<(), StoreError> {
        let row_bytes: usize = rows.iter().map(|row| row.bytes.len()).sum();
        let segment_bytes = self.journal.bytes();
        let starts_segment = segment_bytes > 0 && segment_bytes + row_bytes as u64 > self.file_bytes_max;
        if starts_segment {
            // Start an empty segment, whose first record is also the next one to write. It is published below, once
            // that record is durable.
            let locator = self.journal.locator.clone();
            let next_record = self.journal.next;
            self.journal = Journal::create_segment(dir, locator, next_record, next_record, &[])?;
        }

        let with_metadata = with_metadata || starts_segment || segment_bytes == 0;
        self.journal.write(&NewRecord {
            metadata: with_metadata.then_some(&self.metadata),
            committed,
            last_id,
            rows,
        })?;
        if with_metadata || !self.switches.skips(Mechanism::LogSync) {
            self.journal.sync()?;
        }

        if starts_segment {
            self.publish(dir)?;
        }
        if let Some(row) = rows.last() {
            self.metadata.last = Some((row.index, last_id.unwrap_or_default().to_vec()));
        }
        Ok(())
    }

    /// Gives the newest segment its final name, durably, and updates the mark. The segment's contents must already be
    /// durable.
    pub(crate) fn publish(&mut self, dir: &dyn StoreDir) -> Result<(), StoreError> {
        self.journal.publish(dir)?;
        sync_dir(dir, LOG)?;
        self.update_mark()
    }

    /// Records in the mark that all records so far must exist. After that, recovery cannot mistake a corrupt last
    /// record for an interrupted write, or a truncated segment for a complete one.
    pub(crate) fn update_mark(&mut self) -> Result<(), StoreError> {
        match &mut self.mark {
            Some(mark) => mark.write(self.journal.next),
            None => Ok(()),
        }
    }

    /// Returns the files that are open for writing.
    pub(crate) fn open_files(&self) -> OpenFiles {
        let mark = self.mark.as_ref().map(|mark| Arc::new(mark.open_file()));
        OpenFiles { segment: Arc::new(self.journal.open_file()), mark }
    }

    /// Removes the purged rows from the locator, which maps log indexes to file positions. Returns the number of the
    /// oldest segment that is still needed.
    pub(crate) fn forget_purged(&self) -> u64 {
        let locator = &self.journal.locator;
        let purged = self.metadata.purged_index();
        if purged >= self.metadata.last_index() {
            locator.clear();
        }
        let oldest = locator.trim_before(purged.map_or(0, |purged| purged + 1));
        oldest.unwrap_or(self.journal.first)
    }
}

/// Makes the entries of a subdirectory durable.
pub(crate) fn sync_dir(dir: &dyn StoreDir, subdir: &str) -> Result<(), StoreError> {
    let name = format_args!("{}/{subdir}", dir.display_path());
    dir.sync_dir(subdir).io_context(name, "syncing the directory")
}
