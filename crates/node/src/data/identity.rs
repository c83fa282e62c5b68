//! Recognizes a data directory by its identity. A copy has the same contents, and a path can lead elsewhere at any time.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Identifies a file or a directory on this machine, under any of its paths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    /// Returns the identity of the file at a path, or `None` if the path cannot be inspected.
    pub fn of(path: &Path) -> Option<Self> {
        let metadata = path.metadata().ok()?;
        Some(Self { device: metadata.dev(), inode: metadata.ino() })
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.device, self.inode)
    }
}
