//! The errors that stop a store or prevent it from opening. Each message names the file and any affected frame, and
//! advises the operator what to do.

use std::fmt::Display;
use std::io;

use crate::disk::FileChange;

/// The advice for a node whose data cannot be trusted. That data may be the only copy of the Region's keys.
pub const CORRUPT_NODE_ADVICE: &str = "keep this node's directory, which may have the only copy of its keys. If its Region \
    has intact nodes, replace the node with `keyrum cluster remove` and `keyrum cluster add`. Otherwise, restore a \
    backup to a new data directory with `keyrum cluster restore`";

/// A failure of one node's storage. It stops that node, and is never part of a replicated result.
///
/// The type is `Clone` because a failed store returns the same error to every later caller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Stored data differs from what was written: a checksum is wrong, the log has a gap, or a file is truncated or
    /// missing.
    #[error("{file}: {row}: {what}; {CORRUPT_NODE_ADVICE}")]
    Corrupt {
        /// The file's path.
        file: String,
        /// The affected frame in the file.
        row: String,
        /// A description of the problem.
        what: String,
    },
    /// Another program has deleted, moved or replaced a file of the open store.
    #[error(
        "{file}: {change} while the node was running, so the node acknowledges nothing more. If the file was only \
         moved, put it back and restart the node. Otherwise, replace the node with `keyrum cluster remove` and \
         `keyrum cluster add`, or restore a backup if it was its Region's only node"
    )]
    Lost {
        /// The file's path.
        file: String,
        /// What happened to the file.
        change: FileChange,
    },
    /// The disk is full. No acknowledged write was lost.
    #[error(
        "{file}: disk full during {during} ({message}); no acknowledged write was lost; free up space on this disk, \
         or restart the node with a smaller `history` in the topology file"
    )]
    DiskFull {
        /// The file's path.
        file: String,
        /// The operation that failed.
        during: String,
        /// The operating system's error message.
        message: String,
    },
    /// A file has reached the process's file size limit (`ulimit -f`), although the disk may have free space. No
    /// acknowledged write was lost.
    #[error(
        "{file}: file size limit (`ulimit -f`) exceeded during {during} ({message}); no acknowledged write was \
         lost. Raise the limit of the running process with `prlimit --fsize=unlimited --pid {pid}` if you have the \
         privilege, or run `ulimit -f unlimited` and restart the process"
    )]
    FileLimit {
        /// The file's path.
        file: String,
        /// The operation that failed.
        during: String,
        /// The operating system's error message.
        message: String,
        /// The ID of the process that has the limit.
        pid: u32,
    },
    /// A file operation failed. Whether unacknowledged writes reached the disk is unknown until the store is reopened.
    /// No acknowledged write was lost.
    #[error(
        "{file}: {during} failed ({message}); no acknowledged write was lost, but the node accepts no more writes. \
         Check the disk, then restart the node"
    )]
    Io {
        /// The file's path.
        file: String,
        /// The operation that failed.
        during: String,
        /// The operating system's error message.
        message: String,
    },
    /// Another process, or another store in this process, has the directory open.
    #[error("{dir}: in use by another process; stop that process or use another data directory")]
    Locked {
        /// The store's directory.
        dir: String,
    },
    /// A frame has a format version that this version of Keyrum does not support.
    #[error(
        "{file}: {row}: written in format {found}, but this version of Keyrum reads format {supported}; run the \
         version that wrote it, or a newer one"
    )]
    UnsupportedFormat {
        /// The file's path.
        file: String,
        /// The affected frame in the file.
        row: String,
        /// The frame's format version.
        found: u8,
        /// The format version that this version of Keyrum reads and writes.
        supported: u8,
    },
    /// The caller's request is invalid, for example because it would leave a gap in the log. Nothing was written, and
    /// the store remains usable.
    #[error("{what}")]
    Misuse {
        /// A description of the request and why it is invalid.
        what: String,
    },
    /// The store was closed, or its simulated machine lost power.
    #[error("{dir}: the store is closed")]
    Closed {
        /// The store's directory.
        dir: String,
    },
}

impl StoreError {
    pub(crate) fn misuse(what: String) -> Self {
        Self::Misuse { what }
    }

    pub(crate) fn corrupt(file: &str, row: impl Into<String>, what: impl Into<String>) -> Self {
        Self::Corrupt { file: file.to_owned(), row: row.into(), what: what.into() }
    }

    /// Returns the file and what is wrong with it, without the advice for a node that has to stop.
    pub fn summary(&self) -> String {
        match self {
            Self::Corrupt { file, row, what } => format!("{file}: {row}: {what}"),
            Self::Lost { file, change } => format!("{file}: {change}"),
            Self::Io { file, during, message } => format!("{file}: {during} failed ({message})"),
            other => other.to_string(),
        }
    }

    /// Returns whether the store failed because its files could not grow. Such a store can be reopened once they can.
    pub fn is_out_of_space(&self) -> bool {
        self.restart_condition().is_some()
    }

    /// Returns the condition under which the store can be reopened automatically, as text for messages. Returns `None`
    /// if the error needs an operator's action and a restart.
    pub fn restart_condition(&self) -> Option<&'static str> {
        match self {
            Self::DiskFull { .. } => Some("the disk has free space"),
            Self::FileLimit { .. } => Some("the file size limit is raised"),
            _ => None,
        }
    }
}

/// Converts the error of an I/O result to a `StoreError`.
pub(crate) trait IoContext<T> {
    /// Adds the file's path and the failed operation, such as `"syncing"`, to an I/O error.
    fn io_context(self, file: impl Display, during: &str) -> Result<T, StoreError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn io_context(self, file: impl Display, during: &str) -> Result<T, StoreError> {
        self.map_err(|error| from_io(file.to_string(), during, &error))
    }
}

/// Converts an I/O error to the `StoreError` that matches its kind.
pub(crate) fn from_io(file: String, during: &str, error: &io::Error) -> StoreError {
    let (during, message) = (during.to_owned(), error.to_string());
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StoreError::DiskFull { file, during, message },
        io::ErrorKind::FileTooLarge => StoreError::FileLimit { file, during, message, pid: std::process::id() },
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            StoreError::corrupt(&file, format!("while {during}"), message)
        }
        _ => StoreError::Io { file, during, message },
    }
}
