//! Reads and writes *patches*: immutable files with the rows that a peer supplied for a gap in the event history.
//!
//! A patch is named `history/FROM-THROUGH` after its first and last log index. It contains a single checksummed frame,
//! whose frame number is the first log index.

use std::io;

use bytes::Bytes;
use keyrum_types::LogIndex;

use crate::StoreError;
use crate::disk::{StoreDir, read_all};
use crate::error::IoContext;
use crate::journal::frame::NewFrame;
use crate::journal::{HISTORY, frame};
use crate::log::sync_dir;
use crate::row::LogRow;

/// A file with every history row of a range of log indexes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patch {
    pub(crate) from: LogIndex,
    pub(crate) through: LogIndex,
    /// The size of the file.
    pub(crate) bytes: u64,
}

/// Returns the range in a patch's file name, or `None` if the name is not that of a patch.
pub(crate) fn parse_range(name: &str) -> Option<(LogIndex, LogIndex)> {
    let (from, through) = name.split_once('-')?;
    Some((from.parse().ok()?, through.parse().ok()?))
}

fn path(from: LogIndex, through: LogIndex) -> String {
    format!("{HISTORY}/{from:020}-{through:020}")
}

impl Patch {
    /// Returns all patches in ascending order.
    pub(crate) fn list(dir: &dyn StoreDir) -> Result<Vec<Self>, StoreError> {
        let list = || -> io::Result<_> {
            let names = dir.list_files(HISTORY)?;
            let ranges = names.iter().filter_map(|name| parse_range(name));
            let patches = ranges.map(|(from, through)| {
                let bytes = dir.open_file(&path(from, through))?.len()?;
                Ok(Self { from, through, bytes })
            });
            patches.collect()
        };
        list().io_context(format_args!("{}/{HISTORY}", dir.display_path()), "listing")
    }

    /// Writes a patch atomically. Durable on return.
    pub(crate) fn write(
        dir: &dyn StoreDir,
        (from, through): (LogIndex, LogIndex),
        rows: &[LogRow],
    ) -> Result<Self, StoreError> {
        let mut bytes = Vec::new();
        NewFrame { rows, ..NewFrame::default() }.encode(from, &mut bytes);
        let path = path(from, through);
        let write = || -> io::Result<()> {
            let unfinished = format!("{path}.new");
            let file = dir.open_or_create_file(&unfinished)?;
            file.write_at(0, &bytes)?;
            file.sync()?;
            dir.rename(&unfinished, &path)
        };
        write().io_context(format_args!("{}/{path}", dir.display_path()), "writing")?;
        sync_dir(dir, HISTORY)?;
        Ok(Self { from, through, bytes: bytes.len() as u64 })
    }

    /// Returns the path inside the store's directory.
    pub(crate) fn path(&self) -> String {
        path(self.from, self.through)
    }

    /// Reads all rows.
    pub(crate) fn read(&self, dir: &dyn StoreDir) -> Result<Vec<LogRow>, StoreError> {
        let name = format!("{}/{}", dir.display_path(), self.path());
        let read = dir.open_file(&self.path()).and_then(|file| read_all(&*file));
        if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return Err(StoreError::corrupt(&name, "the whole file", "missing"));
        }
        let bytes = Bytes::from(read.io_context(&name, "reading")?);
        match frame::parse(&bytes) {
            Some(Ok(frame)) if frame.number == self.from => {
                let rows = frame.rows.into_iter();
                Ok(rows.map(|(index, row)| LogRow { index, bytes: bytes.slice_ref(row) }).collect())
            }
            _ => Err(StoreError::corrupt(&name, "the whole file", "checksum mismatch")),
        }
    }
}
