//! Holds files of a data directory in memory, for backups and for the bundles that carry a node's files to another
//! host.
//!
//! In the encoding, each file is a line with its path and length, followed by its bytes.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use zeroize::Zeroizing;

use super::{DataError, io_at};
use crate::files;

/// The contents of files, each with its path relative to a data directory. Some of the contents are secret.
#[derive(Default)]
pub struct FileList(pub(super) Vec<(PathBuf, Zeroizing<Vec<u8>>)>);

impl FileList {
    /// Reads the files at `paths`, relative to `root`. All of them must exist.
    pub(super) fn read(root: &Path, paths: impl IntoIterator<Item = PathBuf>) -> Result<Self, DataError> {
        let read = |path: PathBuf| {
            let from = root.join(&path);
            let bytes = std::fs::read(&from).map_err(io_at(&from))?;
            Ok((path, Zeroizing::new(bytes)))
        };
        paths.into_iter().map(read).collect::<Result<_, _>>().map(Self)
    }

    /// Adds the files of another list, which replace those with the same path.
    pub fn extend(&mut self, other: Self) {
        let replaced = BTreeSet::from_iter(other.0.iter().map(|(path, _)| path));
        self.0.retain(|(path, _)| !replaced.contains(path));
        self.0.extend(other.0);
    }

    /// Returns whether there is no file.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, path: &Path) -> Option<&[u8]> {
        self.0.iter().find(|(known, _)| known == path).map(|(_, bytes)| &bytes[..])
    }

    pub(super) fn encode(&self) -> Zeroizing<Vec<u8>> {
        let headers = self.0.iter().map(|(path, bytes)| format!("{} {}\n", path.display(), bytes.len()));
        let headers: Vec<String> = headers.collect();
        let chunks = headers.iter().zip(&self.0).flat_map(|(header, (_, bytes))| [header.as_bytes(), bytes]);
        // Allocate once, so that no reallocation leaves a copy of a secret in memory.
        Zeroizing::new(chunks.collect::<Vec<&[u8]>>().concat())
    }

    /// Decodes a list. Returns `None` if the encoding is corrupt, or a path leads out of the directory.
    pub(super) fn decode(mut content: &[u8]) -> Option<Self> {
        let mut files = Vec::new();
        while !content.is_empty() {
            let header_end = content.iter().position(|byte| *byte == b'\n')?;
            let (path, length) = std::str::from_utf8(&content[..header_end]).ok()?.rsplit_once(' ')?;
            let (bytes, rest) = content[header_end + 1..].split_at_checked(length.parse().ok()?)?;
            let path = PathBuf::from(path);
            if !path.components().all(|component| matches!(component, Component::Normal(_))) {
                return None;
            }
            files.push((path, Zeroizing::new(bytes.to_vec())));
            content = rest;
        }
        Some(Self(files))
    }

    /// Writes the files that `should_write` selects below `root`, durably.
    pub(super) fn write(&self, root: &Path, should_write: impl Fn(&Path) -> bool) -> Result<(), DataError> {
        for (path, bytes) in self.0.iter().filter(|(path, _)| should_write(path)) {
            let to = root.join(path);
            let directory = to.parent().unwrap_or(root);
            files::create_private_dir(directory).map_err(io_at(directory))?;
            files::replace(&to, bytes).map_err(io_at(&to))?;
        }
        Ok(())
    }
}
