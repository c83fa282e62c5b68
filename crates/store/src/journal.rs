//! Writes and reads a *journal*: a sequence of numbered frames in append-only *segment* files.
//!
//! The store has two journals, `log` and `history`. A frame holds a batch of *rows*, each of which is the entry at one
//! log index. A segment is named after the number of its first frame, and continues where the previous segment ends,
//! so a missing frame or segment can be detected.
//!
//! The log preallocates space by writing up to 256 KiB of zeros after its last frame. An append then writes to blocks
//! that the file already has, so its sync is faster because it need not update file system metadata. Trade-off: the
//! zeros are extra disk writes.

pub(crate) mod frame;
pub(crate) mod locator;

use std::io;
use std::sync::Arc;

use keyrum_types::{CodeProbe, LogIndex};

use crate::StoreError;
use crate::disk::{DiskFile, StoreDir, read_all};
use crate::error::IoContext;
use crate::open_file::OpenFile;
use frame::{Frame, NewFrame, PAGE_BYTES};
use locator::RowLocator;

/// The subdirectory of the log's segments.
pub(crate) const LOG: &str = "log";
/// The subdirectory of the history's segments.
pub(crate) const HISTORY: &str = "history";
/// The suffix of a segment that has not been published yet.
const UNFINISHED_SUFFIX: &str = ".new";
/// The log's segments are preallocated in multiples of this size, until they are full.
const PREALLOCATED_BYTES: u64 = 256 << 10;

/// Returns a segment's path, relative to the store's directory.
pub(crate) fn path(subdir: &str, first: u64) -> String {
    format!("{subdir}/{first:020}")
}

/// Returns whether a file is a segment that has not been published, and that recovery would therefore delete.
pub(crate) fn is_unfinished(name: &str) -> bool {
    name.ends_with(UNFINISHED_SUFFIX)
}

/// Returns the number of the first frame of each of a journal's segments, in ascending order.
pub(crate) fn list_segments(dir: &dyn StoreDir, subdir: &str) -> Result<Vec<u64>, StoreError> {
    let name = format_args!("{}/{subdir}", dir.display_path());
    let names = dir.list_files(subdir).io_context(name, "listing")?;
    Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
}

/// The writable end of a journal, which is its newest segment.
pub(crate) struct Journal {
    /// Locates the journal's rows for readers.
    pub(crate) locator: Arc<RowLocator>,
    pub(crate) file: Arc<dyn DiskFile>,
    /// The segment's path, for error messages.
    name: String,
    /// The number of the segment's first frame.
    pub(crate) first: u64,
    /// The number of the next frame.
    pub(crate) next: u64,
    /// The offset at which the next frame is written.
    offset: u64,
    /// The length of the file, including the preallocated zeros.
    length: u64,
    /// The header and the offset of the last frame that was written. The header is empty if there is none.
    last_header: Vec<u8>,
    last_offset: u64,
    /// The last frame that was written.
    buffer: Vec<u8>,
}

impl Journal {
    /// Creates a segment under a temporary name, with the encoded `frames` as its initial contents. `first` is the
    /// number of the segment's first frame, and `next` the number of the next frame to write. Recovery ignores the
    /// segment until `publish` renames it.
    pub(crate) fn create_segment(
        dir: &dyn StoreDir,
        locator: Arc<RowLocator>,
        first: u64,
        next: u64,
        frames: &[u8],
    ) -> Result<Self, StoreError> {
        let path = path(locator.subdir, first);
        let name = format!("{}/{path}", dir.display_path());

        let create = || -> io::Result<_> {
            let unfinished = format!("{path}{UNFINISHED_SUFFIX}");
            match dir.remove(&unfinished) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let file = dir.open_or_create_file(&unfinished)?;
            file.write_at(0, frames)?;
            Ok(file)
        };
        let file = create().io_context(&name, "creating")?;

        Ok(Self {
            locator,
            file: Arc::from(file),
            name,
            first,
            next,
            offset: frames.len() as u64,
            length: frames.len() as u64,
            last_header: Vec::new(),
            last_offset: 0,
            buffer: Vec::new(),
        })
    }

    /// Renames the segment to its final name, and replaces any segment with that name. The rename is durable once the
    /// directory has been synced.
    pub(crate) fn publish(&self, dir: &dyn StoreDir) -> Result<(), StoreError> {
        let path = path(self.locator.subdir, self.first);
        let unfinished = format!("{path}{UNFINISHED_SUFFIX}");
        dir.rename(&unfinished, &path).io_context(&self.name, "naming")
    }

    /// Returns the size of the segment's frames, without the preallocated zeros.
    pub(crate) fn bytes(&self) -> u64 {
        self.offset
    }

    /// Returns the published segment, which must keep the header of the last frame that was written.
    pub(crate) fn open_file(&self) -> OpenFile {
        OpenFile {
            file: self.file.clone(),
            name: path(self.locator.subdir, self.first),
            expected: self.last_header.clone(),
            offset: self.last_offset,
        }
    }

    /// Returns whether the segment is still in place under its temporary name, with the last frame that was written.
    pub(crate) fn is_unfinished_file_intact(&self) -> bool {
        let unfinished = format!("{}{UNFINISHED_SUFFIX}", path(self.locator.subdir, self.first));
        matches!(self.file.find_change(&unfinished, self.last_offset, &self.buffer), Ok(None))
    }

    /// Appends a frame, which is durable after `sync`. Space for later ones ends at `preallocated_bytes_max`.
    pub(crate) fn write(&mut self, new_frame: &NewFrame<'_>, preallocated_bytes_max: u64) -> Result<(), StoreError> {
        assert!(self.offset.is_multiple_of(PAGE_BYTES as u64), "a write must not share a page with an earlier frame");
        new_frame.encode(self.next, &mut self.buffer);
        let end = self.offset + self.buffer.len() as u64;

        // Writes the frame, preallocates more space if it has outgrown the file, and returns the file's length.
        let write = || -> io::Result<u64> {
            self.file.write_at(self.offset, &self.buffer)?;
            if end <= self.length || end >= preallocated_bytes_max {
                return Ok(self.length.max(end));
            }
            // Write one page at a time. Since Linux 6.16, ext4 would cache a single large write in multi-page units
            // called folios. Each later append would then make the kernel scan a whole folio, which costs a quarter of
            // the append's time.
            let zeros_end = end.next_multiple_of(PREALLOCATED_BYTES).min(preallocated_bytes_max);
            for page in (end..zeros_end).step_by(PAGE_BYTES) {
                self.file.write_at(page, &[0; PAGE_BYTES])?;
            }
            Ok(zeros_end)
        };
        self.length = write().io_context(&self.name, "writing")?;

        if let Some(row) = new_frame.rows.first() {
            self.locator.add(row.index, self.first, self.offset, end);
        }
        self.buffer[..frame::HEADER_BYTES].clone_into(&mut self.last_header);
        self.last_offset = self.offset;
        self.offset = end;
        self.next += 1;
        // Release the memory of an unusually large frame.
        self.buffer.shrink_to(PREALLOCATED_BYTES as usize);
        Ok(())
    }

    /// Writes and syncs zeros where the next frame belongs, so that it fails or hangs wherever that frame would.
    pub(crate) fn probe(&mut self) -> Result<(), StoreError> {
        self.file.write_at(self.offset, &[0; PAGE_BYTES]).io_context(&self.name, "writing")?;
        self.length = self.length.max(self.offset + PAGE_BYTES as u64);
        self.sync()
    }

    /// Makes the written frames durable.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.file.sync().io_context(&self.name, "syncing")
    }

    /// Makes the written frames durable while `work` runs. Returns once both have ended.
    pub(crate) fn sync_during(
        &self,
        dir: &dyn StoreDir,
        work: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let sync = dir.start_sync(&self.file);
        let worked = work();
        sync.wait().io_context(&self.name, "syncing").and(worked)
    }
}

/// Returns the log index of a segment's first row, and the segment's length. Reads only the first frame.
pub(crate) fn first_row_and_length(
    dir: &dyn StoreDir,
    subdir: &str,
    first: u64,
) -> Result<(LogIndex, u64), StoreError> {
    let path = path(subdir, first);
    let name = format!("{}/{path}", dir.display_path());

    let read = || -> io::Result<_> {
        let file = dir.open_file(&path)?;
        // Read one page to get the frame's length, and then the whole frame.
        let mut bytes = vec![0; PAGE_BYTES];
        file.read_at(0, &mut bytes)?;
        let length = file.len()?;
        // If the frame's length is corrupt, the checksum reveals it.
        let frame_bytes = frame::length_at(&bytes).min(length);
        bytes.resize(usize::try_from(frame_bytes).map_err(io::Error::other)?, 0);
        file.read_at(0, &mut bytes)?;
        Ok((bytes, length))
    };
    let (bytes, length) = read().io_context(&name, "reading")?;

    let mut reader = SegmentReader::from_bytes(name, bytes, first);
    let first_index = reader.next_frame()?.and_then(|(frame, _)| Some(frame.rows.first()?.0));
    Ok((first_index.ok_or_else(|| reader.corruption_error())?, length))
}

/// Reads the frames of a segment in order.
pub(crate) struct SegmentReader {
    /// The segment's path, for error messages.
    pub(crate) name: String,
    pub(crate) bytes: Vec<u8>,
    /// The number of the segment's first frame.
    pub(crate) first: u64,
    /// The number of the next frame.
    pub(crate) next: u64,
    /// The offset of the next frame.
    pub(crate) offset: usize,
}

impl SegmentReader {
    pub(crate) fn open(dir: &dyn StoreDir, subdir: &str, first: u64) -> Result<Self, StoreError> {
        let path = path(subdir, first);
        let name = format!("{}/{path}", dir.display_path());
        let read = dir.open_file(&path).and_then(|file| read_all(&*file));
        if let Err(error) = &read
            && error.kind() == io::ErrorKind::NotFound
        {
            return Err(StoreError::corrupt(&name, "the whole file", "missing"));
        }
        Ok(Self::from_bytes(name.clone(), read.io_context(&name, "reading")?, first))
    }

    /// Creates a reader for a segment whose bytes have already been read.
    pub(crate) fn from_bytes(name: String, bytes: Vec<u8>, first: u64) -> Self {
        Self { name, bytes, first, next: first, offset: 0 }
    }

    /// Returns the next frame and its offset, or `None` at the end of the intact frames.
    pub(crate) fn next_frame(&mut self) -> Result<Option<(Frame<'_>, u64)>, StoreError> {
        let position = self.offset;
        let parsed = frame::parse(&self.bytes[position.min(self.bytes.len())..]);
        let Some(parsed) = parsed else {
            return Ok(None);
        };
        let location = || format!("record {}", self.next);
        let frame = parsed.map_err(|what| StoreError::corrupt(&self.name, location(), what))?;
        if frame.number != self.next {
            return Ok(None);
        }
        self.next += 1;
        self.offset += frame.length;
        Ok(Some((frame, position as u64)))
    }

    /// Returns the number of an intact frame that follows the invalid next frame, if there is one.
    ///
    /// Nothing follows a log frame in its segment until that frame is durable, so a later frame proves that the
    /// invalid one was acknowledged.
    pub(crate) fn find_later_frame(&self) -> Option<u64> {
        let rest = self.bytes.get(self.offset..)?;
        let pages = (rest.len() / PAGE_BYTES) as u64;
        (0..rest.len()).step_by(PAGE_BYTES).find_map(|position| {
            let number = frame::number_at(&rest[position..])?;
            // Each frame takes at least one page, which bounds the numbers that can follow.
            let possible = number > self.next && number <= self.next + pages;
            (possible && frame::parse(&rest[position..]).is_some()).then_some(number)
        })
    }

    /// Returns the error for a next frame that was acknowledged, but is missing or corrupt.
    pub(crate) fn corruption_error(&self) -> StoreError {
        CodeProbe::CorruptFrameFound.hit();
        let what = "the record was acknowledged, but is missing or has a checksum mismatch";
        StoreError::corrupt(&self.name, format!("record {}", self.next), what)
    }
}

/// Returns the offset of a log segment's last frame. Returns the file's length if the file is not a log segment, or
/// has only one frame.
pub(crate) fn last_frame_offset(name: &str, bytes: &[u8]) -> usize {
    let (mut last, mut next) = (0, 0);
    while name.starts_with(LOG)
        && let Some(Ok(frame)) = frame::parse(bytes.get(next..).unwrap_or_default())
    {
        (last, next) = (next, next + frame.length);
    }
    if last == 0 { bytes.len() } else { last }
}

/// Returns the offsets of the bytes that a test may corrupt: all nonzero bytes, except those of a log segment's last
/// frame. Corruption of that frame cannot be distinguished from a write that a crash interrupted.
pub(crate) fn corruptible_offsets(name: &str, bytes: &[u8]) -> Vec<usize> {
    let end = last_frame_offset(name, bytes);
    (0..end).filter(|&position| bytes[position] != 0).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{Disk, SimDisk};

    /// Catches a sync in the background whose result is not awaited.
    #[test]
    fn a_sync_during_other_work_reports_its_failure() {
        let disk = SimDisk::new();
        let dir = disk.open(Path::new("node")).unwrap();
        let segment = Journal::create_segment(&*dir, Arc::new(RowLocator::new(LOG)), 0, 0, &[]).unwrap();
        segment.sync_during(&*dir, || Ok(())).unwrap();

        disk.fail_sync_after(0);
        segment.sync_during(&*dir, || Ok(())).unwrap_err();
    }
}
