//! Why a store stopped or refused to open. Each message names the file, the row where there is
//! one, and what the person in charge of the node should do.

use std::fmt::Display;
use std::io;

/// What to do about a folder whose content cannot be trusted.
const REPLACE: &str = "stop using this node's data directory: move it away and add the node again under a new id, \
    so that it catches up from the other nodes";

/// A node's own trouble with its disk. It stops the node; it is never part of a replicated result.
///
/// Cloneable, because a store that failed once gives every later caller the same answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Bytes that were written are no longer what was written: a failed checksum, a gap in the
    /// log, a torn or damaged file.
    #[error("{file}: {row}: {what}; {REPLACE}")]
    Corrupt {
        /// The file, with its folder.
        file: String,
        /// Which record in the file.
        row: String,
        /// What is wrong with it.
        what: String,
    },
    /// The disk is full. Nothing acknowledged was lost.
    #[error(
        "{file}: disk full during {during} ({message}); no acknowledged write was lost; free up space on this disk, \
         or restart the node with a smaller `history` in the topology file"
    )]
    DiskFull {
        /// The file, with its folder.
        file: String,
        /// Which step failed.
        during: String,
        /// The operating system's words.
        message: String,
    },
    /// A file may not grow any more, though the disk may have room: a limit of the process, `ulimit -f`, says
    /// so. Nothing acknowledged was lost.
    #[error(
        "{file}: file size limit (`ulimit -f`) exceeded during {during} ({message}); no acknowledged write was \
         lost. Raise the limit of the running process with `prlimit --fsize=unlimited --pid {pid}` if you have the \
         privilege, or run `ulimit -f unlimited` and restart the process"
    )]
    FileLimit {
        /// The file, with its folder.
        file: String,
        /// Which step failed.
        during: String,
        /// The operating system's words.
        message: String,
        /// Whose limit it is.
        pid: u32,
    },
    /// Writing or syncing failed, so what the disk holds beyond the last acknowledgement is
    /// unknown until the folder is opened again. Nothing acknowledged was lost.
    #[error(
        "{file}: {during} failed ({message}); no acknowledged write was lost, but the node accepts no more writes. \
         Check the disk, then restart the node"
    )]
    Io {
        /// The file, with its folder.
        file: String,
        /// Which step failed.
        during: String,
        /// The operating system's words.
        message: String,
    },
    /// Another process, or another store of this process, has the folder open.
    #[error("{folder}: in use by another process; stop that process or use another data directory")]
    Locked {
        /// The data folder.
        folder: String,
    },
    /// A record written by a version of this program that this one does not know.
    #[error(
        "{file}: {row}: written in format {found}, but this version of Keyrum reads format {supported}; run the \
         version that wrote it, or a newer one"
    )]
    OtherFormat {
        /// The file, with its folder.
        file: String,
        /// Which record in the file.
        row: String,
        /// The format version found.
        found: u8,
        /// The format version this program reads and writes.
        supported: u8,
    },
    /// The caller asked for something that would break the log, such as a gap. Nothing was
    /// written and the store goes on.
    #[error("{what}")]
    Misuse {
        /// What was asked for and why it cannot be.
        what: String,
    },
    /// The store was closed, or its simulated machine lost power.
    #[error("{folder}: the store is closed")]
    Closed {
        /// The data folder.
        folder: String,
    },
}

impl StoreError {
    pub(crate) fn misuse(what: String) -> Self {
        Self::Misuse { what }
    }

    pub(crate) fn corrupt(file: &str, row: impl Into<String>, what: impl Into<String>) -> Self {
        Self::Corrupt {
            file: file.to_owned(),
            row: row.into(),
            what: what.into(),
        }
    }

    /// Whether the folder can be opened again as soon as its files can grow.
    pub fn lacks_room(&self) -> bool {
        self.goes_on_once().is_some()
    }

    /// If the folder can be opened again by itself: once what is so.
    pub fn goes_on_once(&self) -> Option<&'static str> {
        match self {
            Self::DiskFull { .. } => Some("the disk has free space"),
            Self::FileLimit { .. } => Some("the file size limit is raised"),
            _ => None,
        }
    }
}

/// Names the file of a failed operation.
pub(crate) trait Of<T> {
    fn of(self, file: impl Display, during: &str) -> Result<T, StoreError>;
}

impl<T> Of<T> for io::Result<T> {
    fn of(self, file: impl Display, during: &str) -> Result<T, StoreError> {
        self.map_err(|error| from_io(file.to_string(), during, &error))
    }
}

/// The error for a failed file operation, by what the operating system said.
pub(crate) fn from_io(file: String, during: &str, error: &io::Error) -> StoreError {
    let (during, message) = (during.to_owned(), error.to_string());
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StoreError::DiskFull {
            file,
            during,
            message,
        },
        io::ErrorKind::FileTooLarge => StoreError::FileLimit {
            file,
            during,
            message,
            pid: std::process::id(),
        },
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            StoreError::corrupt(&file, format!("while {during}"), message)
        }
        _ => StoreError::Io {
            file,
            during,
            message,
        },
    }
}
