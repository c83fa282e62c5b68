//! The mark: what must be in the log when it is opened, and what format the folder has.
//!
//! Two slots of a page, written in turn and in place, each with a sequence number and a CRC32C; the valid slot
//! with the higher number counts. It may lag behind the log, never be ahead of it. Each start makes the file anew.
//! Older programs look here too, and refuse a format that they do not know before they change anything.

use std::io;

use crate::StoreError;
use crate::disk::{DiskFile, Folder, read_all};
use crate::error::Of;
use crate::record::{Cursor, PAGE_BYTES};

/// The file's name in the data folder.
pub(crate) const FILE: &str = "mark";
const NEW_FILE: &str = "mark.new";
/// The folder's format version.
const FORMAT: u8 = 3;
/// Bytes of one slot, so that the two never share a page.
const SLOT_BYTES: usize = PAGE_BYTES;

/// The open mark file.
pub(crate) struct MarkFile {
    file: Box<dyn DiskFile>,
    path: String,
    /// Goes up with every write.
    sequence: u64,
}

/// What a folder's mark says.
pub(crate) enum Found {
    /// There is none.
    Nothing,
    /// All records of the log before this number were acknowledged; 0 while a new folder has no log.
    Next(u64),
    /// The folder has an older format: the mark as it was then, format version first.
    Released(Vec<u8>),
}

/// The mark's path, for messages.
pub(crate) fn path(folder: &dyn Folder) -> String {
    format!("{}/{FILE}", folder.name())
}

/// Reads a folder's mark.
pub(crate) fn read(folder: &dyn Folder) -> Result<Found, StoreError> {
    let path = path(folder);
    let slots = match folder.file(FILE, false).and_then(|file| read_all(&*file)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Found::Nothing),
        read => read.of(&path, "reading")?,
    };
    if slots.len() != 2 * SLOT_BYTES {
        let what = format!("{} bytes long instead of {}", slots.len(), 2 * SLOT_BYTES);
        return Err(StoreError::corrupt(&path, "the whole file", what));
    }
    let newest = slots.chunks(SLOT_BYTES).filter_map(parse).max();
    let Some((_, format, body)) = newest else {
        return Err(StoreError::corrupt(
            &path,
            "both slots",
            "checksum mismatch",
        ));
    };
    if format < FORMAT {
        return Ok(Found::Released(body.to_vec()));
    }
    if format > FORMAT {
        return Err(StoreError::OtherFormat {
            file: path,
            row: "mark".into(),
            found: format,
            supported: FORMAT,
        });
    }
    let next = Cursor(&body[9..]).u64();
    let damaged = || StoreError::corrupt(&path, "mark", "the content cannot be parsed");
    next.map(Found::Next).ok_or_else(damaged)
}

impl MarkFile {
    /// Puts a new file in the place of what is there, durable on return. A crash leaves the one or the other,
    /// whole; and what was there may have been in memory only.
    pub(crate) fn create(folder: &dyn Folder, next: u64) -> Result<Self, StoreError> {
        let create = || -> io::Result<_> {
            let file = folder.file(NEW_FILE, true)?;
            // Both slots, so that damage to one brings nothing older back.
            file.write_at(0, &[slot(1, next), slot(2, next)].concat())?;
            file.sync()?;
            folder.rename(NEW_FILE, FILE)?;
            folder.sync_names("")?;
            Ok(file)
        };
        let path = path(folder);
        Ok(Self {
            file: create().of(&path, "creating")?,
            path,
            sequence: 2,
        })
    }

    /// Says what must be there from now on, durable on return.
    pub(crate) fn write(&mut self, next: u64) -> Result<(), StoreError> {
        self.sequence += 1;
        // Never over the newest one: a power loss may spoil what is being written.
        let offset = (self.sequence + 1) % 2 * SLOT_BYTES as u64;
        let written = self.file.write_at(offset, &slot(self.sequence, next));
        let synced = written.and_then(|()| self.file.sync());
        synced.of(&self.path, "writing the mark")
    }
}

fn slot(sequence: u64, next: u64) -> Vec<u8> {
    let mut slot = vec![0; 8];
    slot.push(FORMAT);
    for number in [sequence, next] {
        slot.extend_from_slice(&number.to_le_bytes());
    }
    let length = u32::try_from(slot.len() - 8).expect("a few bytes");
    slot[4..8].copy_from_slice(&length.to_le_bytes());
    let crc = crc32c::crc32c(&slot[4..]);
    slot[..4].copy_from_slice(&crc.to_le_bytes());
    slot.resize(SLOT_BYTES, 0);
    slot
}

/// Sequence number, format version and content of a slot, if it is whole. All formats begin alike.
fn parse(slot: &[u8]) -> Option<(u64, u8, &[u8])> {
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

    /// Catches content that the slot's checksum leaves uncovered.
    #[test]
    fn any_flipped_byte_voids_a_slot() {
        let whole = slot(7, 300);
        let expected = parse(&whole).unwrap();
        assert_eq!((expected.0, expected.1), (7, FORMAT));
        for at in 0..whole.len() {
            let mut bad = whole.clone();
            bad[at] ^= 0x10;
            // The padding means nothing, so damage there may pass.
            assert!(parse(&bad).is_none_or(|found| found == expected), "{at}");
        }
    }
}
