//! Damages the files of a simulated disk, as an operator's mistake or a faulty device does. The store may be open.
//!
//! Each function selects files by the `prefix` of their paths in the store's directory, such as `"log/"`. Like any other
//! change, the damage reaches the disk only after the syncs that are in progress.

use std::fmt;
use std::path::Path;

use super::{DirState, SeededRng, SimDisk};
use crate::journal;

/// The location of a bit that [`SimDisk::flip_bit`] has flipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlippedBit {
    /// The file's path in the store's directory.
    pub file: String,
    /// The offset of the byte in that file.
    pub offset: usize,
}

impl fmt::Display for FlippedBit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} byte {}", self.file, self.offset)
    }
}

impl SimDisk {
    /// Flips one stored bit in `dir`. The seed chooses a file and then a written byte, but never one in the log's last
    /// frame, where corruption looks like an interrupted write. Returns `None` if nothing is stored.
    pub fn flip_bit(&self, dir: &Path, prefix: &str, seed: u64) -> Option<FlippedBit> {
        let mut state = self.lock();
        let dir_state = state.dirs.get(dir)?;
        let mut rng = SeededRng::new(seed);

        let mut names = dir_state.names_with(prefix);
        names.retain(|name| !journal::is_unfinished(name));
        let name = names.get(rng.index(names.len()))?;
        let inode = dir_state.names[name];
        let file = &dir_state.files[&inode];
        let written = journal::corruptible_offsets(name, &file.bytes(0, file.length()));
        let at = *written.get(rng.index(written.len()))?;
        let mask = 1 << rng.below(8);

        let flip = move |dir_state: &mut DirState| {
            dir_state.files.entry(inode).and_modify(|file| file.flip(at, mask));
            Ok(())
        };
        state.change(dir, flip).ok()?;
        Some(FlippedBit { file: name.clone(), offset: at })
    }

    /// Deletes files in `dir` durably, and returns whether there were any. As on Linux, a deleted file can still be
    /// read, written and synced through the handles that are open.
    pub fn delete_files(&self, dir: &Path, prefix: &str) -> bool {
        let mut state = self.lock();
        if state.dirs.get(dir).is_none_or(|dir_state| dir_state.names_with(prefix).is_empty()) {
            return false;
        }

        let prefix = prefix.to_owned();
        let delete = move |dir_state: &mut DirState| {
            let is_kept = |name: &str| !name.starts_with(&prefix);
            dir_state.names.retain(|name, _| is_kept(name));
            dir_state.names_synced.retain(|name, _| is_kept(name));
            dir_state.names_unsynced.retain(|changes| changes.iter().all(|(name, _)| is_kept(name)));
            Ok(())
        };
        state.change(dir, delete).is_ok()
    }
}

impl DirState {
    fn names_with(&self, prefix: &str) -> Vec<String> {
        self.names.keys().filter(|name| name.starts_with(prefix)).cloned().collect()
    }
}
