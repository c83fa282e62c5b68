//! The seam between the store's logic and the machine: one folder with files.
//!
//! Two implementations exist: `RealDisk` (`std::fs`) and `SimDisk` (memory, simulated power loss). Everything
//! that decides whether data can be trusted lies above the seam, so the simulation runs the production logic.

use std::io;
use std::path::Path;

use crate::StoreError;

/// A machine's disk, real or simulated.
pub trait Disk: Send + Sync + 'static {
    /// Whether a store writes on the caller's thread instead of a thread of its own. Callbacks
    /// then run inside the call that caused them.
    fn inline(&self) -> bool;

    /// Opens or creates a folder and takes its lock.
    fn open(&self, folder: &Path) -> Result<Box<dyn Folder>, StoreError>;

    /// Whether a folder that ran out of room could be opened and grow again. Tries it.
    fn has_room(&self, folder: &Path) -> bool;

    /// Returns the space of the file system that holds a directory, if it is known.
    fn space(&self, _directory: &Path) -> Option<DiskSpace> {
        None
    }
}

/// The size and free space of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The bytes available to an unprivileged process.
    pub free_bytes: u64,
    /// The total size.
    pub total_bytes: u64,
}

/// An open data folder. Dropping it releases the lock.
///
/// What is written survives a power loss only after the sync that belongs to it: `DiskFile::sync` for a file's
/// bytes, `sync_names` for files created, renamed or removed. What a failed sync was to make durable may be
/// read back and yet never get to the disk.
pub trait Folder: Send + Sync {
    /// The folder as text, for messages.
    fn name(&self) -> String;

    /// Opens a file for reading and writing, creating an empty one if `create`.
    fn file(&self, name: &str, create: bool) -> io::Result<Box<dyn DiskFile>>;

    /// The names of the files in a subfolder, sorted.
    fn names(&self, subfolder: &str) -> io::Result<Vec<String>>;

    /// Renames a file within its subfolder, replacing what has the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes creations, renames and removals in a subfolder durable; `""` is the folder itself.
    fn sync_names(&self, subfolder: &str) -> io::Result<()>;

    /// The database that folders of format 2 and before have; `None` if there is none.
    fn database(&self) -> io::Result<Option<Box<dyn Database>>>;

    /// Removes that database.
    fn remove_database(&self) -> io::Result<()>;
}

/// A database of rows to be read.
pub trait Database {
    /// Calls `visit` with each row from `from` on, in key order, until it returns false.
    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()>;
}

/// An open file of a folder.
pub trait DiskFile: Send + Sync {
    /// Bytes in the file.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Fills as much of `bytes` as the file has from `offset` on; returns how much.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes the bytes written so far durable.
    fn sync(&self) -> io::Result<()>;
}

/// A whole file's bytes.
pub(crate) fn read_all(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let length = usize::try_from(file.len()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; length];
    let read = file.read_at(0, &mut bytes)?;
    bytes.truncate(read);
    Ok(bytes)
}
