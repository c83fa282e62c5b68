//! Writes and syncs the *journal* of the event history: the append-only *segment* files that hold its rows.

use std::sync::{Arc, Mutex};

use super::{FRAME_BYTES, RecentHistory};
use crate::StoreError;
use crate::disk::background::BackgroundSync;
use crate::disk::{DiskFile, StoreDir};
use crate::error::IoContext;
use crate::journal::frame::{Metadata, NewFrame};
use crate::journal::{HISTORY, Journal};
use crate::log::sync_dir;
use crate::mutex::lock;
use crate::row::LogRow;

/// The history is synced once this much of it is unsynced, because one large sync would delay appends to the log.
const UNSYNCED_BYTES_MAX: u64 = 256 << 10;

/// The writable end of the history's journal, which only the store's writer uses.
pub(crate) struct HistoryFiles {
    pub(crate) journal: Journal,
    /// The segments that have unsynced frames.
    unsynced_segments: Vec<Arc<dyn DiskFile>>,
    unsynced_bytes: u64,
    /// A sync whose result has not been taken, and the number of the first frame that it does not cover.
    running_sync: Option<(BackgroundSync, u64)>,
    /// Whether a segment was created since the directory was last synced.
    needs_dir_sync: bool,
    /// The size at which a new segment is started.
    file_bytes_max: u64,
}

impl HistoryFiles {
    pub(crate) fn new(journal: Journal, file_bytes_max: u64) -> Self {
        Self {
            journal,
            unsynced_segments: Vec::new(),
            unsynced_bytes: 0,
            running_sync: None,
            needs_dir_sync: false,
            file_bytes_max,
        }
    }

    /// Writes the rows that `history` has buffered, without syncing. Does not hold its lock during I/O.
    pub(crate) fn write_pending(
        &mut self,
        dir: &dyn StoreDir,
        history: &Mutex<RecentHistory>,
    ) -> Result<(), StoreError> {
        let rows = lock(history).claim_pending();

        // Reading one row reads its whole frame, so split a backlog into frames of the usual size. The last frame
        // takes any remainder, because each frame is padded to whole pages.
        let mut remaining_bytes: usize = rows.iter().map(|row| row.bytes.len()).sum();
        let mut frame_bytes = 0;
        let ends_frame = |row: &LogRow| {
            frame_bytes += row.bytes.len();
            remaining_bytes -= row.bytes.len();
            let is_full = frame_bytes >= FRAME_BYTES && remaining_bytes >= FRAME_BYTES;
            if is_full {
                frame_bytes = 0;
            }
            is_full
        };
        for frame_rows in rows.split_inclusive(ends_frame) {
            self.write_frame(dir, frame_rows)?;
        }

        lock(history).mark_written(rows.len());
        Ok(())
    }

    fn write_frame(&mut self, dir: &dyn StoreDir, rows: &[LogRow]) -> Result<(), StoreError> {
        if self.journal.bytes() > self.file_bytes_max {
            self.start_segment(dir)?;
        } else if self.unsynced_segments.is_empty() {
            self.unsynced_segments.push(self.journal.file.clone());
        }

        let bytes_before = self.journal.bytes();
        let preallocated_bytes_max = 0;
        self.journal.write(&NewFrame { rows, ..NewFrame::default() }, preallocated_bytes_max)?;
        self.unsynced_bytes += self.journal.bytes() - bytes_before;
        Ok(())
    }

    /// Starts an empty segment, whose first frame is also the next one to write, unless the newest segment is empty.
    pub(crate) fn start_segment(&mut self, dir: &dyn StoreDir) -> Result<(), StoreError> {
        if self.journal.bytes() == 0 {
            return Ok(());
        }

        let (locator, next_frame) = (self.journal.locator.clone(), self.journal.next);
        self.journal = Journal::create_segment(dir, locator, next_frame, next_frame, &[])?;
        self.journal.publish(dir)?;
        self.unsynced_segments.push(self.journal.file.clone());
        self.needs_dir_sync = true;
        Ok(())
    }

    /// Starts a background sync if enough is unsynced. Returns whether one has ended, and then records the history's new
    /// end in `metadata`.
    pub(crate) fn sync_if_due(&mut self, dir: &dyn StoreDir, metadata: &mut Metadata) -> Result<bool, StoreError> {
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX && !self.is_syncing() {
            // A new segment is rare, and needs several syncs in order.
            if self.needs_dir_sync {
                return self.sync(dir, metadata).map(|()| true);
            }
            self.unsynced_bytes = 0;
            self.unsynced_segments.clear();
            self.running_sync = Some((dir.start_sync(&self.journal.file), self.journal.next));
        }

        let has_ended = self.running_sync.as_ref().is_some_and(|(sync, _)| sync.has_ended());
        if has_ended {
            self.finish_running_sync(dir, metadata)?;
        }
        Ok(has_ended)
    }

    pub(crate) fn is_syncing(&self) -> bool {
        self.running_sync.is_some()
    }

    fn finish_running_sync(&mut self, dir: &dyn StoreDir, metadata: &mut Metadata) -> Result<(), StoreError> {
        if let Some((sync, next_frame)) = self.running_sync.take() {
            sync.wait().io_context(format_args!("{}/{HISTORY}", dir.display_path()), "syncing")?;
            metadata.history_next_frame = next_frame;
        }
        Ok(())
    }

    /// Makes the written rows durable, and then records the history's new end in `metadata`.
    pub(crate) fn sync(&mut self, dir: &dyn StoreDir, metadata: &mut Metadata) -> Result<(), StoreError> {
        self.finish_running_sync(dir, metadata)?;

        self.unsynced_bytes = 0;
        for file in self.unsynced_segments.drain(..) {
            let name = format_args!("{}/{HISTORY}", dir.display_path());
            file.sync().io_context(name, "syncing")?;
        }
        if std::mem::take(&mut self.needs_dir_sync) {
            sync_dir(dir, HISTORY)?;
        }

        metadata.history_next_frame = self.journal.next;
        Ok(())
    }
}
