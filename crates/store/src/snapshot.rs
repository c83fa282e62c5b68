//! Writes and reads snapshot files, which are named `snapshots/<index>.snap`.
//!
//! A file has three kinds of section, in which all integers are little-endian and all checksums are CRC32C:
//!
//! 1. The header consists of `KYRMSNAP`, a 1-byte format version, a 4-byte length, the snapshot's metadata and a 4-byte
//!    checksum.
//! 2. The data follows in chunks. Each chunk consists of the byte `C`, an 8-byte length, a 4-byte checksum of the
//!    chunk's number and data, and the data.
//! 3. The trailer consists of the byte `T`, an 8-byte chunk count and a 4-byte checksum of that count.
//!
//! A snapshot is written under a temporary name, synced and renamed, so an invalid file with the final name was
//! corrupted later. The store then syncs the directory and registers the snapshot in its metadata. Unregistered
//! snapshots are deleted at startup.

use std::io;

use keyrum_types::LogIndex;

use crate::StoreError;
use crate::disk::{DiskFile, StoreDir};
use crate::error::IoContext;

/// The subdirectory of the snapshot files.
pub(crate) const SUBDIR: &str = "snapshots";
const SUFFIX: &str = ".snap";
const MAGIC: &[u8; 8] = b"KYRMSNAP";
const FORMAT: u8 = 1;
const CHUNK_TAG: u8 = b'C';
const TRAILER_TAG: u8 = b'T';
/// The size of the header's fixed part: the magic bytes, the format version and the metadata's length.
const HEADER_BYTES: usize = 13;
/// The size of a chunk's header or of the trailer: a tag, a length or count, and a checksum.
const SECTION_HEADER_BYTES: usize = 13;

const CRC_BYTES: usize = 4;

/// Returns a snapshot's path, relative to the store's directory.
pub(crate) fn path(index: LogIndex) -> String {
    format!("{SUBDIR}/{index:020}{SUFFIX}")
}

fn temporary_path(index: LogIndex) -> String {
    format!("{}.tmp", path(index))
}

/// Encodes a chunk's header or the trailer. `length_or_count` is the chunk's length or the number of chunks.
fn section_header(tag: u8, length_or_count: u64, crc: u32) -> [u8; SECTION_HEADER_BYTES] {
    let mut bytes = [0; SECTION_HEADER_BYTES];
    bytes[0] = tag;
    bytes[1..9].copy_from_slice(&length_or_count.to_le_bytes());
    bytes[9..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Returns the indexes of the snapshots, oldest first.
pub(crate) fn list(dir: &dyn StoreDir) -> io::Result<Vec<LogIndex>> {
    let names = dir.list_files(SUBDIR)?;
    let mut all: Vec<LogIndex> = names.iter().filter_map(|name| name.strip_suffix(SUFFIX)?.parse().ok()).collect();
    all.sort_unstable();
    Ok(all)
}

/// Opens the last snapshot that `list` returns. Retries if another thread replaces that snapshot before it is opened.
pub(crate) fn open_latest(
    dir: &dyn StoreDir,
    mut list: impl FnMut() -> Result<Vec<LogIndex>, StoreError>,
) -> Result<Option<SnapshotReader>, StoreError> {
    let mut latest = list()?.pop();
    while let Some(index) = latest {
        let error = match SnapshotReader::open(dir, index) {
            Ok(reader) => return Ok(Some(reader)),
            Err(error) => error,
        };
        latest = list()?.pop();
        if latest <= Some(index) {
            return Err(error);
        }
    }
    Ok(None)
}

/// Returns the size of a snapshot's file, if it exists.
pub(crate) fn bytes(dir: &dyn StoreDir, index: LogIndex) -> Option<u64> {
    open_existing(dir, &path(index)).ok()?.len().ok()
}

fn open_existing(dir: &dyn StoreDir, name: &str) -> io::Result<Box<dyn DiskFile>> {
    dir.open_file(name)
}

/// Removes the temporary files of interrupted writes.
pub(crate) fn remove_leftovers(dir: &dyn StoreDir) -> io::Result<()> {
    for name in dir.list_files(SUBDIR)? {
        if name.ends_with(".tmp") {
            dir.remove(&format!("{SUBDIR}/{name}"))?;
        }
    }
    Ok(())
}

/// Writes a snapshot under its temporary name, durable on return.
pub(crate) fn write_temporary(
    dir: &dyn StoreDir,
    index: LogIndex,
    meta: &[u8],
    chunks: &mut dyn Iterator<Item = Vec<u8>>,
) -> io::Result<()> {
    let name = temporary_path(index);
    if open_existing(dir, &name).is_ok() {
        dir.remove(&name)?;
    }
    let file = dir.open_or_create_file(&name)?;
    let mut offset = 0;
    let mut put = |bytes: &[u8]| -> io::Result<()> {
        file.write_at(offset, bytes)?;
        offset += bytes.len() as u64;
        Ok(())
    };

    let mut header = Vec::with_capacity(HEADER_BYTES + meta.len() + CRC_BYTES);
    header.extend_from_slice(MAGIC);
    header.push(FORMAT);
    let meta_bytes = u32::try_from(meta.len())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "the snapshot metadata exceeds 4 GiB"))?;
    header.extend_from_slice(&meta_bytes.to_le_bytes());
    header.extend_from_slice(meta);
    let crc = crc32c::crc32c(&header);
    header.extend_from_slice(&crc.to_le_bytes());
    put(&header)?;

    let mut count: u64 = 0;
    for chunk in chunks {
        // The checksum covers the chunk's number too, so reordered chunks are detected.
        let crc = crc32c::crc32c_append(crc32c::crc32c(&count.to_le_bytes()), &chunk);
        put(&section_header(CHUNK_TAG, chunk.len() as u64, crc))?;
        put(&chunk)?;
        count += 1;
    }

    put(&section_header(TRAILER_TAG, count, crc32c::crc32c(&count.to_le_bytes())))?;
    file.sync()
}

/// Gives a temporary snapshot its final name, durable on return.
pub(crate) fn publish(dir: &dyn StoreDir, index: LogIndex) -> io::Result<()> {
    dir.rename(&temporary_path(index), &path(index))?;
    dir.sync_dir(SUBDIR)
}

/// Reads a snapshot chunk by chunk, and verifies each chunk's checksum. The final call of `next_chunk`, which returns
/// `None`, also verifies that no chunk is missing.
pub struct SnapshotReader {
    file: Box<dyn DiskFile>,
    name: String,
    index: LogIndex,
    meta: Vec<u8>,
    offset: u64,
    length: u64,
    chunks_read: u64,
    ended: bool,
}

impl std::fmt::Debug for SnapshotReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotReader").field("file", &self.name).finish_non_exhaustive()
    }
}

impl SnapshotReader {
    /// Opens the snapshot at a log index, and verifies its header.
    pub(crate) fn open(dir: &dyn StoreDir, index: LogIndex) -> Result<Self, StoreError> {
        let name = format!("{}/{}", dir.display_path(), path(index));
        let file = open_existing(dir, &path(index)).io_context(&name, "reading")?;
        let length = file.len().io_context(&name, "reading")?;
        let mut reader = Self { file, name, index, meta: Vec::new(), offset: 0, length, chunks_read: 0, ended: false };

        let mut header = reader.read_exact(HEADER_BYTES as u64, "header")?;
        if &header[..8] != MAGIC {
            return Err(reader.corruption_error("header", "the file does not start with a snapshot header"));
        }
        let format = header[8];
        let meta_bytes = u32::from_le_bytes([header[9], header[10], header[11], header[12]]);
        let rest = reader.read_exact(u64::from(meta_bytes) + CRC_BYTES as u64, "header")?;
        let (meta, crc) = rest.split_at(rest.len() - CRC_BYTES);
        header.extend_from_slice(meta);
        if crc32c::crc32c(&header).to_le_bytes() != crc {
            return Err(reader.corruption_error("header", "checksum mismatch"));
        }

        if format != FORMAT {
            return Err(StoreError::UnsupportedFormat {
                file: reader.name,
                row: "header".into(),
                found: format,
                supported: FORMAT,
            });
        }
        reader.meta = meta.to_vec();
        Ok(reader)
    }

    /// Returns the log index through which the snapshot covers the log.
    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// Returns the metadata that was written with the snapshot.
    pub fn meta(&self) -> &[u8] {
        &self.meta
    }

    /// Returns the file's size in bytes.
    pub fn file_bytes(&self) -> u64 {
        self.length
    }

    /// Returns the next chunk, or `None` after the last one. Blocks.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, StoreError> {
        if self.ended {
            return Ok(None);
        }

        let location = format!("chunk {}", self.chunks_read);
        let section_header = self.read_exact(SECTION_HEADER_BYTES as u64, &location)?;
        let length_or_count =
            u64::from_le_bytes(section_header[1..9].try_into().expect("the slice has exactly 8 bytes"));
        match section_header[0] {
            CHUNK_TAG => {
                let bytes = self.read_exact(length_or_count, &location)?;
                let crc = crc32c::crc32c_append(crc32c::crc32c(&self.chunks_read.to_le_bytes()), &bytes);
                if crc.to_le_bytes() != section_header[9..] {
                    return Err(self.corruption_error(&location, "checksum mismatch"));
                }
                self.chunks_read += 1;
                Ok(Some(bytes))
            }
            TRAILER_TAG => {
                let crc = crc32c::crc32c(&length_or_count.to_le_bytes());
                if length_or_count != self.chunks_read || crc.to_le_bytes() != section_header[9..] {
                    return Err(self.corruption_error("trailer", "chunks are missing or the trailer is corrupt"));
                }
                if self.offset != self.length {
                    return Err(self.corruption_error("trailer", "unexpected bytes follow the trailer"));
                }
                self.ended = true;
                Ok(None)
            }
            _ => Err(self.corruption_error(&location, "expected a snapshot chunk or the snapshot's trailer")),
        }
    }

    /// Reads and verifies the rest of the snapshot.
    pub(crate) fn verify(mut self) -> Result<(), StoreError> {
        while self.next_chunk()?.is_some() {}
        Ok(())
    }

    fn corruption_error(&self, location: &str, what: &str) -> StoreError {
        StoreError::corrupt(&self.name, location, what)
    }

    /// Reads the next `count` bytes. `location` names this part of the file in error messages.
    fn read_exact(&mut self, count: u64, location: &str) -> Result<Vec<u8>, StoreError> {
        // Check before allocating, so that a corrupt length cannot exhaust memory.
        if count > self.length - self.offset {
            return Err(self.corruption_error(location, "the file is truncated"));
        }
        let length = usize::try_from(count).expect("the count is at most the file's length, which fits in a usize");
        let mut bytes = vec![0; length];
        let read = self.file.read_at(self.offset, &mut bytes);
        let read = read.io_context(&self.name, "reading")?;
        if read != bytes.len() {
            return Err(self.corruption_error(location, "the file is truncated"));
        }
        self.offset += count;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{SimDisk, Store, StoreConfig};

    /// Catches a read that fails, and stops the node, because a newer snapshot has just replaced the listed one.
    #[test]
    fn a_replaced_snapshot_is_skipped() {
        let disk = SimDisk::new().shared();
        let store = Store::open(disk, Path::new("node"), StoreConfig::default()).unwrap();
        store.write_snapshot(9, &[], &mut [].into_iter()).unwrap();
        let dir = store.inner.shared.dir().unwrap();
        // The first listing shows snapshot 5, which no longer exists, and the second shows its replacement.
        let mut listings = [vec![5], vec![9]].into_iter();
        let latest = open_latest(&*dir, || Ok(listings.next().unwrap()));
        assert_eq!(latest.unwrap().unwrap().index(), 9);
        // Without a newer snapshot, a missing file is an error.
        assert!(open_latest(&*dir, || Ok(vec![5])).is_err());
    }
}
