//! Recognizes a data directory by its identity. A copy has the same contents, and a path can lead elsewhere at any time.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fmt, io};

use super::manifest::{MANIFEST_FILE, SPARE_MANIFEST_FILE};
use super::{DataDir, find_node_data, is_locked};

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

/// The identities of a directory and of its lock file when this process claimed it. The open lock file keeps both from
/// being reused.
pub struct Claim {
    directory: Option<FileId>,
    lock: Option<FileId>,
}

/// What the path of a claimed directory leads to now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The cluster's files, or some of them.
    Present,
    /// Neither the cluster's manifest nor any node's data.
    Removed,
    /// Another directory, or one that another process has claimed since.
    Replaced,
}

impl Claim {
    /// Records the identities of a directory that has just been claimed.
    pub fn of(data_dir: &DataDir) -> Self {
        Self { directory: FileId::of(&data_dir.root), lock: FileId::of(&data_dir.root.join("lock")) }
    }

    /// Returns what the directory's path leads to now.
    pub fn presence(&self, data_dir: &DataDir) -> Presence {
        let root = &data_dir.root;
        let now = Self::of(data_dir);
        if now.lock.is_some() && now.lock == self.lock {
            return Presence::Present;
        }

        if now.lock.is_some() && is_locked(root) {
            Presence::Replaced
        } else if !DataDir::has_manifest(root) && find_node_data(root).is_none() && !data_dir.has_raft_log() {
            Presence::Removed
        } else if now.directory.is_some() && now.directory != self.directory {
            Presence::Replaced
        } else {
            Presence::Present
        }
    }
}

impl DataDir {
    /// Returns whether any node has a file of its Raft log. A log that cannot be inspected is assumed to exist.
    pub fn has_raft_log(&self) -> bool {
        self.nodes().iter().any(|node| match self.store(node).join("log").read_dir() {
            Ok(mut segments) => segments.next().is_some(),
            Err(error) => !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
        })
    }

    /// Removes a manifest that this process rewrote while the directory was emptied. It would block the next start.
    pub fn remove_manifest_if_emptied(&self) {
        if !self.root.join("lock").exists() && find_node_data(&self.root).is_none() && !self.has_raft_log() {
            for file in [MANIFEST_FILE, SPARE_MANIFEST_FILE] {
                let _ = std::fs::remove_file(self.root.join(file));
            }
        }
    }
}
