//! Writes the Raft log, which holds all acknowledged log entries (*rows*) and the store's metadata.
//!
//! The log is a *journal*: a sequence of numbered frames in append-only *segment* files. A separate *mark* file stores
//! how many frames have been acknowledged.
//!
//! The named segments get one frame at a time, so a crash can leave only the last frame incomplete. Every segment
//! starts with a full copy of the metadata, so it does not depend on earlier segments, and the store can purge the log
//! by deleting whole segments.
//!
//! A new segment needs two more syncs: its first frame must be durable before it gets its name, and then the name must
//! be. Each runs beside the sync of a frame, so that no append waits longer than usual:
//!
//! | Frame | Synced beside it |
//! |---|---|
//! | The one that fills a segment | The next segment under a temporary name, with only the metadata |
//! | The next one, in the renamed segment | The directory |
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
use crate::journal::frame::{Metadata, NewFrame};
use crate::journal::{Journal, LOG};
use crate::open_file::OpenFiles;
use crate::row::LogRow;
use mark::MarkFile;

/// The writable state of the Raft log.
pub(crate) struct Log {
    pub(crate) journal: Journal,
    /// The segment for the next frame, if `journal` is full. It is durable, but recovery ignores it until it is
    /// renamed.
    next_segment: Option<Journal>,
    /// The mark file, or `None` while the directory is being migrated from an older format.
    pub(crate) mark: Option<MarkFile>,
    /// The metadata that the next frame with metadata will contain. Its `last` field is always the log's current end.
    pub(crate) metadata: Metadata,
    /// The size from which a segment is full.
    file_bytes_max: u64,
    pub(crate) switches: Switches,
}

impl Log {
    pub(crate) fn new(journal: Journal, mark: Option<MarkFile>, metadata: Metadata, file_bytes_max: u64) -> Self {
        Self { journal, next_segment: None, mark, metadata, file_bytes_max, switches: Switches::NONE }
    }

    /// Appends a frame with `rows`, durable on return. The frame includes the metadata if `with_metadata` is set, or
    /// if the log is empty. `committed` and `last_id` are the Raft log IDs of the last committed entry and of the
    /// last row.
    pub(crate) fn write(
        &mut self,
        dir: &dyn StoreDir,
        with_metadata: bool,
        committed: Option<&[u8]>,
        last_id: Option<&[u8]>,
        rows: &[LogRow],
    ) -> Result<(), StoreError> {
        // Recovery or another program may have removed the temporary file. The full segment then takes one more frame.
        let next_segment = self.next_segment.take().filter(Journal::is_unfinished_file_intact);
        let starts_segment = next_segment.is_some();
        if let Some(segment) = next_segment {
            segment.publish(dir)?;
            self.journal = segment;
        }

        let with_metadata = with_metadata || self.journal.bytes() == 0;
        let frame = NewFrame { metadata: with_metadata.then_some(&self.metadata), committed, last_id, rows };
        self.journal.write(&frame, self.file_bytes_max)?;
        if let Some(row) = rows.last() {
            self.metadata.last = Some((row.index, last_id.unwrap_or_default().to_vec()));
        }

        let fills_segment = self.journal.bytes() >= self.file_bytes_max;
        if fills_segment {
            self.next_segment = Some(self.create_next_segment(dir, committed)?);
        }

        if starts_segment || fills_segment {
            self.sync_across_segments(dir, starts_segment)
        } else if with_metadata || !self.switches.skips(Mechanism::LogSync) {
            self.journal.sync()
        } else {
            Ok(())
        }
    }

    /// Creates the segment that follows the last frame, under a temporary name and without syncing it.
    fn create_next_segment(&self, dir: &dyn StoreDir, committed: Option<&[u8]>) -> Result<Journal, StoreError> {
        let (locator, first_frame) = (self.journal.locator.clone(), self.journal.next);
        let mut segment = Journal::create_segment(dir, locator, first_frame, first_frame, &[])?;
        let frame = NewFrame { metadata: Some(&self.metadata), committed, last_id: None, rows: &[] };
        segment.write(&frame, self.file_bytes_max)?;
        Ok(segment)
    }

    /// Syncs the last frame, the next segment if there is one, and the current segment's name if that is new, all at
    /// the same time.
    fn sync_across_segments(&self, dir: &dyn StoreDir, is_name_new: bool) -> Result<(), StoreError> {
        let sync_frame = || {
            if is_name_new { self.journal.sync_during(dir, || sync_dir(dir, LOG)) } else { self.journal.sync() }
        };
        match &self.next_segment {
            Some(segment) => segment.sync_during(dir, sync_frame),
            None => sync_frame(),
        }
    }

    /// Writes and syncs zeros where the next frame belongs.
    pub(crate) fn probe(&mut self) -> Result<(), StoreError> {
        self.next_segment.as_mut().unwrap_or(&mut self.journal).probe()
    }

    /// Records in the mark that all frames so far must exist. After that, recovery cannot mistake a corrupt last
    /// frame for an interrupted write, or a truncated segment for a complete one.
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
