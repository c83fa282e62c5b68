//! Defines the interface between the store's logic and the file system.
//!
//! `RealDisk` implements it with `std::fs`, and `SimDisk` in memory, with simulated power losses. `FailingDisk` and
//! `TimedDisk` wrap another disk to inject faults and to measure syncs. All code that decides whether data can be
//! trusted is above this interface, so the simulator runs the production logic.

pub(crate) mod background;
pub(crate) mod failing;
pub(crate) mod real;
pub(crate) mod scheduler;
pub(crate) mod sim;
pub(crate) mod timed;

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::StoreError;
use background::BackgroundSync;
use scheduler::{AfterSync, DiskScheduler};

/// A real or simulated disk.
pub trait Disk: Send + Sync + 'static {
    /// Returns whether a store writes without a thread of its own. Unless the disk has a scheduler, callbacks then run
    /// inside the call that caused them.
    fn writes_inline(&self) -> bool;

    /// Returns the scheduler that runs a store's writer as a simulated task, if the disk has one.
    fn scheduler(&self) -> Option<Arc<dyn DiskScheduler>> {
        None
    }

    /// Opens or creates a store's directory, and locks it.
    fn open(&self, dir: &Path) -> Result<Box<dyn StoreDir>, StoreError>;

    /// Returns whether a store that ran out of space could be opened and grow again. A real disk tests this with a
    /// write.
    fn has_free_space(&self, dir: &Path) -> bool;

    /// Returns the space of the file system that holds a directory, if it is known.
    fn space(&self, _directory: &Path) -> Option<DiskSpace> {
        None
    }

    /// Blocks while an injected fault hangs this disk. A node calls this before it uses a file outside its store.
    fn wait_if_hung(&self) {}
}

/// The size and free space of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The bytes available to an unprivileged process.
    pub free_bytes: u64,
    /// The total size.
    pub total_bytes: u64,
}

/// What opening a file does if the file does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfMissing {
    /// It returns an error.
    Fail,
    /// It creates an empty file.
    Create,
}

/// The open, locked directory of a store. Dropping it releases the lock.
///
/// A change survives a power loss only after the matching sync: `DiskFile::sync` for a file's contents, and `sync_dir`
/// for creating, renaming or removing a file. After a failed sync, the data may remain readable and yet never reach the
/// disk.
pub trait StoreDir: Send + Sync {
    /// Returns the directory's path, for error messages.
    fn display_path(&self) -> String;

    /// Opens a file for reading and writing.
    fn open(&self, name: &str, if_missing: IfMissing) -> io::Result<Box<dyn DiskFile>>;

    /// Opens a file that must exist.
    fn open_file(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.open(name, IfMissing::Fail)
    }

    /// Opens a file, and creates it if it is missing.
    fn open_or_create_file(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.open(name, IfMissing::Create)
    }

    /// Returns whether a file exists. Reads only metadata.
    fn exists(&self, name: &str) -> io::Result<bool>;

    /// Returns the sorted names of the files in a subdirectory.
    fn list_files(&self, subdir: &str) -> io::Result<Vec<String>>;

    /// Renames a file within its subdirectory, and replaces any file that has the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes the creations, renames and removals in a subdirectory durable. `""` selects the store's directory itself.
    fn sync_dir(&self, subdir: &str) -> io::Result<()>;

    /// Starts a sync of one of this directory's files, and does not wait for it.
    fn start_sync(&self, file: &Arc<dyn DiskFile>) -> BackgroundSync {
        BackgroundSync::on_thread(file)
    }

    /// Runs `callback` once all syncs so far have ended. Only a simulated sync can return before it has ended.
    fn after_syncs(&self, callback: AfterSync) {
        callback();
    }

    /// Opens the sled database in which older releases kept their data (directory format 2 or older). Returns `None` if
    /// there is no such database.
    fn open_database(&self) -> io::Result<Option<Box<dyn Database>>>;

    /// Removes the sled database of a directory of format 2 or older.
    fn remove_database(&self) -> io::Result<()>;
}

/// Read access to the key-value database of a directory of format 2.
pub trait Database {
    /// Calls `visit` with the key and value of each row in key order, starting at the key `from`, until `visit` returns
    /// false.
    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()>;
}

/// An open file in a store's directory.
pub trait DiskFile: Send + Sync {
    /// Returns the file's length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads into `bytes` from `offset`, until `bytes` is full or the file ends. Returns the number of bytes read.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes the bytes written so far durable.
    fn sync(&self) -> io::Result<()>;

    /// Returns how another program has changed this file, if it has. The file must have the path `name` in the store's
    /// directory, and the bytes `expected` at `offset`. Those must have been written recently, so that reading them
    /// does not wait for the disk.
    fn find_change(&self, name: &str, offset: u64, expected: &[u8]) -> io::Result<Option<FileChange>>;
}

/// What another program has done to an open file. Writes to the file still succeed, but a restart would not find them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FileChange {
    /// The path leads to no file.
    #[error("deleted or moved")]
    Deleted,
    /// The path leads to another file.
    #[error("replaced")]
    Replaced,
    /// The file has other contents.
    #[error("truncated or overwritten")]
    Overwritten,
}

/// Reads a whole file.
pub(crate) fn read_all(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let length = usize::try_from(file.len()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; length];
    let read = file.read_at(0, &mut bytes)?;
    bytes.truncate(read);
    Ok(bytes)
}
