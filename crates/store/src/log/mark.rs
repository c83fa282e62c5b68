//! Reads and writes the `mark` file, which stores the number of acknowledged log frames and the directory's format
//! version.
//!
//! The mark lets recovery distinguish corruption from an interrupted final write: an invalid frame in the acknowledged
//! part of the log must be corruption. The mark may lag behind the log, but is never ahead of it. The store updates it
//! before it acknowledges a vote or another metadata change, and within one second and a sync of any append, even
//! under constant load. Appends do not wait for that last kind of update. Trade-off: if a node crashes
//! and its disk also loses appends from that last second, the store cannot detect the loss.
//!
//! The file has two 4096-byte slots that are overwritten alternately. The store uses the slot that has a valid checksum
//! and the higher sequence number. Each slot has these fields:
//!
//! | Bytes | Field |
//! |---|---|
//! | 4 | CRC32C |
//! | 4 | Length |
//! | 1 | Directory format version |
//! | 8 | Sequence number |
//! | 8 | A log frame number. All frames before it have been acknowledged. |
//!
//! The file is recreated at every start. In a new directory it is created before any log data, so a directory that has
//! data but no mark has lost the file, and cannot be opened. Older releases also read the format version here, and
//! reject an unknown version before they change any data.

use std::io;
use std::sync::Arc;

use crate::StoreError;
use crate::disk::background::BackgroundSync;
use crate::disk::{DiskFile, StoreDir, read_all};
use crate::error::IoContext;
use crate::journal::frame::{Cursor, PAGE_BYTES};
use crate::open_file::OpenFile;

/// The file's name in the store's directory.
pub(crate) const FILE: &str = "mark";
const NEW_FILE: &str = "mark.new";
/// The operation that an error names.
const WRITING: &str = "writing the mark";
/// The directory's format version.
const FORMAT: u8 = 3;
/// The size of one slot. The two slots never share a page.
const SLOT_BYTES: usize = PAGE_BYTES;

/// The open mark file.
pub(crate) struct MarkFile {
    file: Arc<dyn DiskFile>,
    path: String,
    /// The sequence number of the newest slot, which increases with every write.
    sequence: u64,
    /// The sync of the newest slot, until its result has been taken.
    running_sync: Option<BackgroundSync>,
}

/// The contents of a directory's mark.
pub(crate) enum MarkContents {
    /// The directory has no mark.
    Missing,
    /// All log frames before this number were acknowledged. The number is 0 while a new directory has no log.
    Acknowledged(u64),
    /// The directory has an older format. This holds the old mark's body, which starts with the format version.
    OlderFormat(Vec<u8>),
}

/// Returns the mark's path, for error messages.
pub(crate) fn path(dir: &dyn StoreDir) -> String {
    format!("{}/{FILE}", dir.display_path())
}

/// Reads a directory's mark.
pub(crate) fn read(dir: &dyn StoreDir) -> Result<MarkContents, StoreError> {
    let path = path(dir);
    let slots = match dir.open_file(FILE).and_then(|file| read_all(&*file)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(MarkContents::Missing),
        read => read.io_context(&path, "reading")?,
    };
    if slots.len() != 2 * SLOT_BYTES {
        let what = format!("{} bytes long instead of {}", slots.len(), 2 * SLOT_BYTES);
        return Err(StoreError::corrupt(&path, "the whole file", what));
    }

    // The parsed slots compare by their sequence number first.
    let newest = slots.chunks(SLOT_BYTES).filter_map(parse_slot).max();
    let Some((_, format, body)) = newest else {
        return Err(StoreError::corrupt(&path, "both slots", "checksum mismatch"));
    };
    if format < FORMAT {
        return Ok(MarkContents::OlderFormat(body.to_vec()));
    }
    if format > FORMAT {
        return Err(StoreError::UnsupportedFormat { file: path, row: "mark".into(), found: format, supported: FORMAT });
    }

    // Skip the format version (1 byte) and the sequence number (8 bytes).
    let next_frame = Cursor(&body[9..]).u64();
    let corrupt = || StoreError::corrupt(&path, "mark", "the content cannot be parsed");
    next_frame.map(MarkContents::Acknowledged).ok_or_else(corrupt)
}

impl MarkFile {
    /// Replaces the mark with a new file, atomically and durably. The previous file is not reused, because after a
    /// failed sync its contents may exist only in the page cache.
    pub(crate) fn create(dir: &dyn StoreDir, next_frame: u64) -> Result<Self, StoreError> {
        let create = || -> io::Result<_> {
            let file = dir.open_or_create_file(NEW_FILE)?;
            // Write both slots, with the sequence numbers 1 and 2, so that the corruption of one cannot bring back an
            // older value.
            file.write_at(0, &[encode_slot(1, next_frame), encode_slot(2, next_frame)].concat())?;
            file.sync()?;
            dir.rename(NEW_FILE, FILE)?;
            dir.sync_dir("")?;
            Ok(file)
        };
        let path = path(dir);
        Ok(Self { file: create().io_context(&path, "creating")?.into(), path, sequence: 2, running_sync: None })
    }

    /// Returns the file. Its contents are not checked, because a mark may lag, and the next write renews it.
    pub(crate) fn open_file(&self) -> OpenFile {
        OpenFile { file: self.file.clone(), name: FILE.to_owned(), expected: Vec::new(), offset: 0 }
    }

    /// Records that all log frames before `next_frame` must exist. Durable on return.
    pub(crate) fn write(&mut self, next_frame: u64) -> Result<(), StoreError> {
        let synced = self.write_slot(next_frame).and_then(|()| self.file.sync());
        synced.io_context(&self.path, WRITING)
    }

    /// Works like [`write`](Self::write), but leaves the sync running. [`poll_sync`](Self::poll_sync) returns its result.
    pub(crate) fn start_write(&mut self, dir: &dyn StoreDir, next_frame: u64) -> Result<(), StoreError> {
        self.write_slot(next_frame).io_context(&self.path, WRITING)?;
        self.running_sync = Some(dir.start_sync(&self.file));
        Ok(())
    }

    /// Fails if a background sync has failed.
    pub(crate) fn poll_sync(&mut self) -> Result<(), StoreError> {
        let ended = self.running_sync.take_if(|sync| sync.has_ended());
        ended.map_or(Ok(()), BackgroundSync::wait).io_context(&self.path, WRITING)
    }

    /// Waits for a background sync, if one is running.
    pub(crate) fn finish_sync(&mut self) -> Result<(), StoreError> {
        self.running_sync.take().map_or(Ok(()), BackgroundSync::wait).io_context(&self.path, WRITING)
    }

    pub(crate) fn is_syncing(&self) -> bool {
        self.running_sync.is_some()
    }

    /// Overwrites the older slot. A power loss may corrupt the slot that is being written, so the other one must be
    /// durable first.
    fn write_slot(&mut self, next_frame: u64) -> io::Result<()> {
        self.running_sync.take().map_or(Ok(()), BackgroundSync::wait)?;

        // Odd sequence numbers use the first slot, and even ones the second.
        self.sequence += 1;
        let offset = (self.sequence + 1) % 2 * SLOT_BYTES as u64;
        self.file.write_at(offset, &encode_slot(self.sequence, next_frame))
    }
}

/// Encodes a slot.
fn encode_slot(sequence: u64, next_frame: u64) -> Vec<u8> {
    // Leave space for the checksum and the length, which are filled in below.
    let mut slot = vec![0; 8];
    slot.push(FORMAT);
    for number in [sequence, next_frame] {
        slot.extend_from_slice(&number.to_le_bytes());
    }
    let length = u32::try_from(slot.len() - 8).expect("a slot's body has only a few bytes");
    slot[4..8].copy_from_slice(&length.to_le_bytes());
    let crc = crc32c::crc32c(&slot[4..]);
    slot[..4].copy_from_slice(&crc.to_le_bytes());
    slot.resize(SLOT_BYTES, 0);
    slot
}

/// Returns the sequence number, format version and body of a slot, or `None` if the slot is invalid. These fields have
/// the same position in all formats.
fn parse_slot(slot: &[u8]) -> Option<(u64, u8, &[u8])> {
    let rest = &mut Cursor(slot);
    let (crc, body) = (rest.u32()?, rest.bytes()?);
    if crc != crc32c::crc32c(&slot[4..8 + body.len()]) {
        return None;
    }
    let rest = &mut Cursor(body);
    let (format, sequence) = (rest.u8()?, rest.u64()?);
    Some((sequence, format, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a field that the slot's checksum does not cover.
    #[test]
    fn any_flipped_byte_invalidates_a_slot() {
        let (sequence, next_frame) = (7, 300);
        let intact = encode_slot(sequence, next_frame);
        let expected = parse_slot(&intact).unwrap();
        assert_eq!((expected.0, expected.1), (sequence, FORMAT));
        for at in 0..intact.len() {
            let mut bad = intact.clone();
            bad[at] ^= 0x10;
            // The checksum does not cover the padding, so corruption there is harmless.
            assert!(parse_slot(&bad).is_none_or(|parsed| parsed == expected), "{at}");
        }
    }
}
