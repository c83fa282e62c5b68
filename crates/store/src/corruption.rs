//! Corrupts the files of a closed store, as a faulty disk might, for experiments.
//!
//! The corruption is permanent, and only restoring the directory from a copy repairs it. The directory is locked while
//! a file is modified.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use keyrum_types::Entropy;

use crate::disk::real::lock;
use crate::error::IoContext;
use crate::history::patch;
use crate::history::recovery::is_damaged_copy;
use crate::journal::{HISTORY, LOG};
use crate::log::mark;
use crate::{StoreError, journal, snapshot};

/// The way in which a file is corrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileCorruption {
    /// One bit of the written data is flipped.
    Flip,
    /// The last written bytes are lost, as after a torn write. In a preallocated file they become zeros, and any other
    /// file is truncated.
    Tear,
}

/// The bytes that were corrupted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorruptedRange {
    /// The file's path, relative to the store's directory.
    pub file: String,
    /// The offset of the first corrupted byte.
    pub offset: u64,
    /// The number of corrupted bytes, which is 1 for a flipped bit.
    pub bytes: u64,
}

/// The maximum number of bytes that a torn write loses, which is one page.
const TEAR_BYTES_MAX: u64 = 4096;

/// The aliases that [`corrupt_file`] accepts in addition to file paths.
pub const CORRUPTIBLE_FILES: [&str; 5] = ["journal", "mark", "rows", "snapshot", "history"];

/// Corrupts a file of a closed store.
///
/// `name` is a path relative to the store's directory, or one of these aliases: `journal` (the newest log segment),
/// `rows` (the oldest log segment), `mark` (the count of acknowledged log frames), `snapshot` (the newest snapshot) or
/// `history` (the newest history segment). A *segment* is one of the files into which the log and the history are
/// split.
///
/// The bytes are chosen at random among those that were written. A flip never hits the log's last frame, and a tear of
/// the log affects only that frame.
pub fn corrupt_file(
    dir: &Path,
    name: &str,
    corruption: FileCorruption,
    entropy: &dyn Entropy,
) -> Result<CorruptedRange, StoreError> {
    let file = match name {
        "journal" => choose_file(dir, LOG, <[String]>::last)?,
        "mark" => mark::FILE.to_owned(),
        "rows" => choose_file(dir, LOG, <[String]>::first)?,
        "snapshot" => choose_file(dir, snapshot::SUBDIR, <[String]>::last)?,
        "history" => choose_file(dir, HISTORY, <[String]>::last)?,
        other => other.to_owned(),
    };

    let path = dir.join(&file);
    let is_inside = Path::new(&file).components().all(|component| {
        // `..` or an absolute path would lead out of the directory.
        matches!(component, std::path::Component::Normal(_))
    });
    if !is_inside || !path.is_file() {
        return Err(StoreError::misuse(format!(
            "there is no file {name} in {}; specify one of {}, or a path relative to that directory",
            dir.display(),
            CORRUPTIBLE_FILES.join(", ")
        )));
    }

    let create_lock_file = false;
    let _lock = lock(dir, create_lock_file)?;
    let bytes = fs::read(&path).io_context(path.display(), "reading")?;
    let corrupted = match corruption {
        FileCorruption::Flip => flip(&path, &file, &bytes, entropy),
        FileCorruption::Tear => tear(&path, &file, &bytes, entropy),
    };
    let corrupted = corrupted.io_context(path.display(), "corrupting")?;
    let (offset, bytes) = corrupted.ok_or_else(|| {
        StoreError::misuse(format!(
            "{} has no data yet; choose another file, or restart the node and write more first",
            path.display()
        ))
    })?;
    Ok(CorruptedRange { file, offset, bytes })
}

/// Returns the path of the file that `choose` selects from a subdirectory's files, which are ordered from oldest to
/// newest.
fn choose_file(dir: &Path, subdir: &str, choose: fn(&[String]) -> Option<&String>) -> Result<String, StoreError> {
    let path = dir.join(subdir);
    let names = || -> io::Result<Vec<String>> {
        let entries = fs::read_dir(&path)?;
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        names.collect()
    };
    let mut names = names().io_context(path.display(), "listing")?;
    // Names have a fixed width, so the greatest name is the newest file.
    names.sort_unstable();
    // Skip the files that are not segments.
    names.retain(|name| patch::parse_range(name).is_none() && !is_damaged_copy(name) && !journal::is_unfinished(name));
    let chosen = choose(&names).ok_or_else(|| StoreError::misuse(format!("there is no file in {}", path.display())))?;
    Ok(format!("{subdir}/{chosen}"))
}

/// Returns a random number below `limit`, which must be at least 1.
fn random_below(limit: u64, entropy: &dyn Entropy) -> u64 {
    let mut bytes = [0; 8];
    entropy.fill(&mut bytes);
    u64::from_le_bytes(bytes) % limit
}

/// Flips one bit. Returns the offset and length of the change, or `None` if the file has only zeros.
fn flip(path: &Path, file_name: &str, bytes: &[u8], entropy: &dyn Entropy) -> io::Result<Option<(u64, u64)>> {
    let written = journal::corruptible_offsets(file_name, bytes);
    if written.is_empty() {
        return Ok(None);
    }
    let chosen = random_below(written.len() as u64, entropy);
    let offset = written[usize::try_from(chosen).expect("the index is less than the length of a Vec")];
    let bit = random_below(8, entropy);
    let handle = File::options().write(true).open(path)?;
    handle.write_all_at(&[bytes[offset] ^ (1 << bit)], offset as u64)?;
    handle.sync_all()?;
    Ok(Some((offset as u64, 1)))
}

/// Removes the last written bytes. Returns the offset and length of the change, or `None` if the file has only zeros.
fn tear(path: &Path, file_name: &str, bytes: &[u8], entropy: &dyn Entropy) -> io::Result<Option<(u64, u64)>> {
    let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else {
        return Ok(None);
    };
    let end = last as u64 + 1;
    // In the log, only the last frame can be torn. For other files, `last_frame` is the file's length.
    let last_frame = journal::last_frame_offset(file_name, bytes) as u64;
    let tearable_bytes = if last_frame < end { end - last_frame } else { end };
    let lost_bytes = 1 + random_below(tearable_bytes.min(TEAR_BYTES_MAX), entropy);
    let handle = File::options().write(true).open(path)?;
    // A file that ends in zeros is preallocated, so it keeps its length.
    if end < bytes.len() as u64 {
        let zeros = vec![0; usize::try_from(lost_bytes).expect("at most one page is lost")];
        handle.write_all_at(&zeros, end - lost_bytes)?;
    } else {
        handle.set_len(end - lost_bytes)?;
    }
    handle.sync_all()?;
    Ok(Some((end - lost_bytes, lost_bytes)))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::{RealDisk, Store, StoreConfig};

    /// Generates a fixed sequence of bytes with a small linear congruential generator.
    struct DeterministicEntropy(std::sync::Mutex<u8>);

    impl Entropy for DeterministicEntropy {
        fn fill(&self, bytes: &mut [u8]) {
            for byte in bytes {
                let mut next = self.0.lock().unwrap();
                *next = next.wrapping_mul(5).wrapping_add(73);
                *byte = *next;
            }
        }
    }

    /// Catches corruption that goes undetected when the store is opened, and corruption of an open store or of a file
    /// outside the store.
    #[test]
    fn corruption_is_detected_by_the_next_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        let entropy = DeterministicEntropy(std::sync::Mutex::new(1));
        let corrupt = |name: &str, corruption| corrupt_file(&path, name, corruption, &entropy);
        let open = || Store::open(RealDisk::shared(), &path, StoreConfig::default());
        // An open store cannot be corrupted.
        let store = open().unwrap();
        store.put_meta("name", &[7; 1000]).unwrap();
        assert_matches!(corrupt("mark", FileCorruption::Flip), Err(StoreError::Locked { .. }));
        drop(store);
        // These names are invalid: a file outside the store, a missing file, an alias without a file, and a directory.
        fs::write(dir.path().join("outside"), [1]).unwrap();
        for invalid in ["../outside", "nothing", "snapshot", "log"] {
            let rejection = corrupt(invalid, FileCorruption::Flip).unwrap_err();
            assert!(matches!(rejection, StoreError::Misuse { .. }), "{rejection}");
        }
        let rejection = corrupt("history", FileCorruption::Flip).unwrap_err().to_string();
        assert!(rejection.contains("has no data yet"), "{rejection}");
        // Both aliases select the only log segment. A flip changes one byte, and opening then fails and names the file.
        for name in ["journal", "rows"] {
            let log = path.join("log/00000000000000000000");
            let before = fs::read(&log).unwrap();
            let corrupted = corrupt(name, FileCorruption::Flip).unwrap();
            let after = fs::read(&log).unwrap();
            let changed_offsets = (0..after.len()).filter(|&offset| before[offset] != after[offset]);
            let changed_offsets: Vec<u64> = changed_offsets.map(|offset| offset as u64).collect();
            assert_eq!((changed_offsets, corrupted.bytes), (vec![corrupted.offset], 1));
            let rejection = open().unwrap_err().to_string();
            assert!(rejection.contains(&corrupted.file), "{rejection}");
            fs::write(&log, before).unwrap();
        }
        drop(open().unwrap());
        let corrupted = corrupt("mark", FileCorruption::Tear).unwrap();
        assert!(corrupted.bytes >= 1);
        // The mark file holds two copies of its frame, and the tear invalidates one. The store either uses the other
        // copy, or reports that the mark is corrupt.
        match open() {
            Ok(store) => assert_eq!(store.meta("name").unwrap().unwrap(), [7; 1000]),
            Err(error) => assert!(error.to_string().contains("mark"), "{error}"),
        }
    }
}
