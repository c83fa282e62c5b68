//! Opens and closes the files of the history's search index, a sled database, and decides whether they can be trusted.
//!
//! sled can panic on corrupt files, and release builds abort on a panic. So sled only ever opens an empty directory, or
//! files that match the checksum that was recorded when it closed them. The index therefore needs no syncs.
//!
//! While it is open, sled's directory is `index/open-N`. A clean close renames it to `index/closed` and writes
//! `index/manifest`. The manifest holds a checksum of all of sled's files, the indexed ranges, and the checksum of the
//! newest indexed row. The index is reopened only if both checksums match, and is otherwise deleted.
//!
//! The checksum cannot detect changes made while the index was open. So before each search and before the close, the
//! store checks that the length and modification time of sled's file are the same as after its own last write. It also
//! writes a final item, the *close marker*, which must still exist at the next open. Media corruption while the index
//! is open can escape both checks, and make sled panic once. The manifest is gone by then, so the next start deletes
//! the index.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use keyrum_types::LogIndex;

use crate::journal::frame::Cursor;
use crate::ranges::Ranges;
use crate::sled_db;
use crate::sled_db::into_io;

/// The name of sled's directory after a clean close. An open index has another name.
const CLOSED: &str = "closed";
const MANIFEST: &str = "manifest";
/// The version of the layout in `postings`.
const LAYOUT_VERSION: u32 = 1;
const CACHE_BYTES: u64 = 4 << 20;
/// sled's segment size.
const SEGMENT_BYTES: u64 = 512 << 10;
/// The key of the last item that is written before a close. sled drops everything after a corrupt item, so a
/// missing marker reveals corruption.
const CLOSE_MARKER_KEY: &[u8] = b"seal";

/// A description of an index's contents.
#[derive(Debug, Default)]
pub(super) struct Manifest {
    /// The log indexes whose rows are indexed.
    pub(super) indexed: Ranges,
    /// The log index and the checksum of the newest of those rows.
    pub(super) newest_row: (LogIndex, u32),
}

impl Manifest {
    /// Returns the value of the close marker for an index with this manifest.
    fn close_marker(&self) -> Vec<u8> {
        [self.newest_row.0, self.indexed.count()].map(u64::to_le_bytes).concat()
    }
}

pub(super) struct OpenIndex {
    pub(super) database: sled::Db,
    pub(super) manifest: Manifest,
    schema_version: u32,
    directory: PathBuf,
    sled_path: PathBuf,
    /// The status of sled's main file after the last flush.
    flushed_status: FileStatus,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct FileStatus {
    length: u64,
    modified: SystemTime,
}

impl OpenIndex {
    /// Opens the index in `directory` if it is intact, has this version and is `usable`. Otherwise starts an empty one.
    pub(super) fn open(
        directory: &Path,
        schema_version: u32,
        usable: impl FnOnce(&Manifest) -> bool,
    ) -> io::Result<Self> {
        // Use a new path each time, because sled deletes a temporary database's path only when its last thread
        // releases the database, which may happen late.
        static OPENED: AtomicU64 = AtomicU64::new(0);
        let sled_path = directory.join(format!("open-{}", OPENED.fetch_add(1, Ordering::Relaxed)));

        let existing = read_manifest(directory, schema_version).filter(usable);
        let expected_marker = existing.as_ref().map(|manifest| manifest.close_marker().into());
        let manifest = match existing {
            Some(manifest) => {
                fs::remove_file(directory.join(MANIFEST))?;
                fs::rename(directory.join(CLOSED), &sled_path)?;
                manifest
            }
            None => {
                delete(directory);
                fs::create_dir(directory)?;
                Manifest::default()
            }
        };

        // A temporary database is never synced, and so does not panic on a failed sync when it is dropped.
        let config =
            sled::Config::new().path(&sled_path).temporary(true).flush_every_ms(None).cache_capacity(CACHE_BYTES);
        let database = sled_db::open(&config)?;
        if database.get(CLOSE_MARKER_KEY).map_err(into_io)? != expected_marker {
            return Err(io::ErrorKind::InvalidData.into());
        }

        database.flush().map_err(into_io)?;
        let status = main_file_status(&sled_path)?;
        Ok(Self {
            database,
            manifest,
            schema_version,
            directory: directory.to_owned(),
            sled_path,
            flushed_status: status,
        })
    }

    /// Writes sled's buffered data. This also lets sled reuse the space of replaced pages.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.database.flush().map_err(into_io)?;
        self.flushed_status = main_file_status(&self.sled_path)?;
        Ok(())
    }

    /// Returns whether no other program has changed the files since the last flush.
    pub(super) fn is_untouched(&mut self) -> bool {
        let Ok(current_status) = main_file_status(&self.sled_path) else {
            return false;
        };
        // sled truncates free segments at the end of its file in the background, so accept a file that has shrunk to a
        // whole number of segments.
        if (SEGMENT_BYTES..self.flushed_status.length).contains(&current_status.length)
            && current_status.length.is_multiple_of(SEGMENT_BYTES)
        {
            self.flushed_status = current_status;
        }
        current_status == self.flushed_status
    }

    /// Closes the index, and writes the manifest that allows reopening it. The manifest consists of 8-byte numbers (the
    /// layout version, the schema version, the files' checksum, the newest row's index and checksum, and the bounds of
    /// each indexed range), followed by its own CRC32C.
    pub(super) fn close(mut self) -> io::Result<()> {
        if !self.is_untouched() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        // Forget the log indexes after the newest row, because that row's checksum cannot prove that they are
        // unchanged.
        self.manifest.indexed = self.manifest.indexed.within(0, self.manifest.newest_row.0);
        self.database.insert(CLOSE_MARKER_KEY, self.manifest.close_marker()).map_err(into_io)?;
        self.flush()?;
        // Rename the directory first, because dropping a temporary database deletes its path.
        let closed = self.directory.join(CLOSED);
        fs::rename(&self.sled_path, &closed)?;
        drop(self.database);
        // If one of sled's threads still writes, the checksum will not match, and the index is rebuilt.
        let (newest, row_checksum) = self.manifest.newest_row;
        let header =
            [LAYOUT_VERSION.into(), self.schema_version.into(), checksum(&closed)?.into(), newest, row_checksum.into()];
        let ranges = self.manifest.indexed.as_slice().iter().flat_map(|range| [range.0, range.1]);
        let mut bytes: Vec<u8> = header.into_iter().chain(ranges).flat_map(u64::to_le_bytes).collect();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        fs::write(self.directory.join(MANIFEST), bytes)
    }
}

fn main_file_status(path: &Path) -> io::Result<FileStatus> {
    let metadata = fs::metadata(path.join("db"))?;
    Ok(FileStatus { length: metadata.len(), modified: metadata.modified()? })
}

/// Returns the manifest, if it and all of sled's files are unchanged since a clean close.
fn read_manifest(directory: &Path, schema_version: u32) -> Option<Manifest> {
    let bytes = fs::read(directory.join(MANIFEST)).ok()?;
    let (body, own_checksum) = bytes.split_last_chunk()?;
    let rest = &mut Cursor(body);
    // Check the manifest's own checksum, the two versions, and the checksum of sled's files.
    let is_intact = crc32c::crc32c(body) == u32::from_le_bytes(*own_checksum)
        && [rest.u64()?, rest.u64()?] == [LAYOUT_VERSION.into(), schema_version.into()]
        && rest.u64()? == u64::from(checksum(&directory.join(CLOSED)).ok()?);
    let newest_row = (rest.u64()?, rest.u64()?.try_into().ok()?);
    let indexed = std::iter::from_fn(|| rest.u64().zip(rest.u64()));
    is_intact.then(|| Manifest { indexed: indexed.collect(), newest_row })
}

/// Returns a checksum of the names, lengths and contents of everything in a directory.
fn checksum(directory: &Path) -> io::Result<u32> {
    let entries = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name()));
    let mut names = entries.collect::<io::Result<Vec<_>>>()?;
    names.sort();

    let mut sum = 0;
    let mut buffer = vec![0; 1 << 16];

    for name in names {
        let path = directory.join(&name);
        sum = crc32c::crc32c_append(sum, name.as_encoded_bytes());
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() {
            sum = crc32c::crc32c_append(sum, &checksum(&path)?.to_le_bytes());
            continue;
        }
        if !metadata.is_file() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        sum = crc32c::crc32c_append(sum, &metadata.len().to_le_bytes());
        let mut file = File::open(&path)?;
        while let count @ 1.. = file.read(&mut buffer)? {
            sum = crc32c::crc32c_append(sum, &buffer[..count]);
        }
    }
    Ok(sum)
}

/// Deletes an index. If that fails, the next attempt to create one also fails, and searches scan the history.
pub(super) fn delete(directory: &Path) {
    let _ = fs::remove_dir_all(directory).or_else(|_| fs::remove_file(directory));
}

/// Deletes an index that was still open when its process exited.
pub(super) fn delete_unclosed(directory: &Path) {
    if directory.exists() && !directory.join(MANIFEST).exists() {
        delete(directory);
    }
}

/// Returns the total length of the files below a directory.
pub(super) fn size(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { size(&entry.path()) } else { metadata.len() })
    });
    sizes.sum()
}
