//! Torn writes: a power loss that undoes only some of the unsynced changes.
//!
//! A disk writes each sector atomically, but writes unsynced sectors in any order. After a power loss, each affected
//! sector therefore holds the result of any one of the writes to it, or its contents from before all of them. A change
//! of a file's size, including a truncation, is undone, except that the file stays long enough for every sector that
//! was kept. Creations, renames and removals are kept up to a random point in their order, and undone from there on.

use std::collections::BTreeSet;

use crate::undo_log::UnsyncedWrite;

/// The unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

/// Seeded random choices.
pub(crate) struct SeededRng(fastrand::Rng);

impl SeededRng {
    pub(crate) fn new(seed: u32) -> Self {
        Self(fastrand::Rng::with_seed(seed.into()))
    }

    /// Returns a random number below `limit`, which must be at least 1.
    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.0.usize(..limit)
    }
}

/// Decides which sectors of one file's unsynced changes reached the disk. The changes must be passed newest first.
#[derive(Default)]
pub(crate) struct TornWrites {
    /// Whether the newest change has been processed. At least one of its sectors is undone, so that a power loss with
    /// unsynced writes always loses something.
    newest_processed: bool,
    /// The sectors in which a write was kept. Older changes to them no longer matter.
    kept_sectors: BTreeSet<u64>,
    /// The offset after the last byte that was kept.
    kept_end: u64,
}

/// How to undo the part of one change that did not reach the disk.
pub(crate) struct PartialUndo {
    /// The old contents to restore, each with its offset.
    pub(crate) restore: Vec<(u64, Vec<u8>)>,
    /// The file's size afterwards.
    pub(crate) size: u64,
    /// Whether any part of the change is undone.
    pub(crate) is_any_undone: bool,
    /// Whether any part of the change remains. For a torn write, both flags are true.
    pub(crate) is_any_kept: bool,
}

impl TornWrites {
    /// Chooses at random which sectors of `change` are kept, and returns how to undo the others.
    pub(crate) fn tear(&mut self, change: &UnsyncedWrite, rng: &mut SeededRng) -> PartialUndo {
        let range = change.range;
        let range_end = range.offset + range.length;
        let mut is_any_kept = false;
        let mut undone = Vec::new();
        let is_newest = !std::mem::replace(&mut self.newest_processed, true);
        let forced_lost_sector = (is_newest && range.length > 0).then(|| {
            let byte = rng.below(usize::try_from(range.length).unwrap_or(usize::MAX));
            (range.offset + byte as u64) / SECTOR_BYTES
        });
        let mut offset = range.offset;
        while offset < range_end {
            let sector = offset / SECTOR_BYTES;
            let until = range_end.min((sector + 1) * SECTOR_BYTES);
            if self.kept_sectors.contains(&sector) {
                // A later write to this sector was kept, and covers this one.
            } else if range.can_tear && rng.below(2) == 1 && forced_lost_sector != Some(sector) {
                self.kept_sectors.insert(sector);
                self.kept_end = self.kept_end.max(until);
                is_any_kept = true;
            } else {
                undone.push((offset, until));
            }
            offset = until;
        }
        let size = change.old_size.max(self.kept_end);
        let within_file = undone.iter().filter(|(from, _)| *from < size);
        PartialUndo {
            restore: within_file.map(|&(from, until)| (from, old_contents(change, from, until.min(size)))).collect(),
            size,
            is_any_undone: !undone.is_empty() || !range.can_tear,
            is_any_kept,
        }
    }
}

/// Returns the contents that `change` overwrote between two offsets, with zeros past the old end of the file.
fn old_contents(change: &UnsyncedWrite, from: u64, until: u64) -> Vec<u8> {
    let index = |offset: u64| usize::try_from(offset - change.range.offset).unwrap_or(usize::MAX);
    let mut bytes = vec![0; index(until) - index(from)];
    let old = change.old_bytes.get(index(from)..).unwrap_or_default();
    let available = old.len().min(bytes.len());
    bytes[..available].copy_from_slice(&old[..available]);
    bytes
}
