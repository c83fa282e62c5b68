//! Saves a stopped cluster's data in memory, so that a test can restore it any number of times.
//!
//! This is not a Raft snapshot. Unlike the result of `keyrum cluster backup`, it belongs to the same cluster: it is
//! restored in place, and keeps the cluster's ID, ports and certificates.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use keyrum_crypto::KeyFileListing;
use keyrum_types::{Entropy, Region, durability};
use zeroize::Zeroizing;

use super::{DataDir, DataError, ManifestRegion, directory_entries, disposable, io_at};
use crate::files;

/// The Regions whose key files are locked, each with the ID of its lock if its domain key file shows one.
type Locks = BTreeMap<Region, Option<String>>;

/// The data of all Regions and of the mock key stores.
pub struct DataSnapshot {
    regions: Vec<ManifestRegion>,
    locks: Locks,
    /// The contents of each file, by its absolute path. Some are secret.
    files: Vec<(PathBuf, Zeroizing<Vec<u8>>)>,
}

/// The contents of a cluster's key files, which show whether a key or the list of Regions has changed.
#[derive(PartialEq, Eq)]
pub struct KeyFileContents(Vec<Option<Zeroizing<Vec<u8>>>>);

impl DataSnapshot {
    /// Returns the snapshot's size in memory, in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes.len() as u64).sum()
    }
}

impl DataDir {
    /// Returns the size that a snapshot would have, in bytes.
    pub fn snapshot_bytes(&self) -> u64 {
        let sizes = self.data_files().into_iter().filter_map(|path| path.metadata().ok());
        sizes.map(|file| file.len()).sum()
    }

    /// Reads the cluster's data into a snapshot. All nodes must be stopped.
    pub fn snapshot(&self) -> Result<DataSnapshot, DataError> {
        let read = |path: PathBuf| {
            let bytes = fs::read(&path).map_err(io_at(&path))?;
            Ok((path, Zeroizing::new(bytes)))
        };
        Ok(DataSnapshot {
            regions: self.manifest.regions.clone(),
            locks: self.locks(),
            files: self.data_files().into_iter().map(read).collect::<Result<_, DataError>>()?,
        })
    }

    /// Returns whether each Region of a snapshot still has the same nodes, which [`restore`](Self::restore) requires.
    pub fn has_nodes_of(&self, snapshot: &DataSnapshot) -> bool {
        let ids = |region: &ManifestRegion| region.nodes.iter().map(|node| node.id).collect::<Vec<_>>();
        let mut saved = snapshot.regions.iter();
        saved.all(|saved| self.region(&saved.name).is_some_and(|current| ids(current) == ids(saved)))
    }

    /// Fails if restoring a snapshot would change the lock of any key file, or add an unlocked one to a locked cluster.
    pub fn check_locks_match(&self, snapshot: &DataSnapshot) -> Result<(), DataError> {
        let locks = self.locks();
        if let Some((region, _)) = snapshot.locks.iter().find(|&(region, lock)| locks.get(region) != Some(lock)) {
            return Err(DataError::SnapshotOfOtherLock { region: region.clone() });
        }

        // A Region that the snapshot lacks gets a new, unlocked key.
        let is_saved = |region: &ManifestRegion| snapshot.regions.iter().any(|saved| saved.name == region.name);
        let generates_key = !self.manifest.regions.iter().all(is_saved);
        match locks.into_keys().find(|region| generates_key || !snapshot.locks.contains_key(region)) {
            Some(locked) => Err(DataError::KeysLocked { locked, operation: "restoring this snapshot".to_owned() }),
            None => Ok(()),
        }
    }

    fn locks(&self) -> Locks {
        let regions = self.manifest.regions.iter().map(|region| &region.name);
        let locked = regions.filter(|region| self.has_locked_keys(region) == Some(true));
        let lock_of = |region: &Region| KeyFileListing::read(&self.domain_key_file(region))?.lock;
        locked.map(|region| (region.clone(), lock_of(region))).collect()
    }

    /// Replaces the cluster's data with a snapshot. A Region that was added after the snapshot becomes empty. All nodes
    /// must be stopped. The restore begins as a reset, which deletes all data but locked key files. After a crash the
    /// next start finishes that reset, so old and new data are never mixed.
    pub fn restore(&mut self, snapshot: &DataSnapshot, entropy: &dyn Entropy) -> Result<(), DataError> {
        self.check_locks_match(snapshot)?;
        self.begin_reset()?;
        self.remove_keys_and_history()?;
        self.restore_key_stores(snapshot)?;
        // Write the snapshot's files, and restore the Regions' entries in the manifest.
        for (path, bytes) in &snapshot.files {
            write(path, bytes).map_err(io_at(path))?;
        }
        for saved in &snapshot.regions {
            let region = self.region_mut(&saved.name)?;
            (region.bootstrapped, region.public_key) = (saved.bootstrapped, saved.public_key.clone());
            for (node, saved) in region.nodes.iter_mut().zip(&saved.nodes) {
                node.started = saved.started;
            }
        }
        // Let `initialize` generate keys for the Regions that the snapshot lacks.
        self.is_new = true;
        self.initialize(entropy)
    }

    /// Replaces the files of the mock key stores with those of a snapshot.
    pub fn restore_key_stores(&self, snapshot: &DataSnapshot) -> Result<(), DataError> {
        let directory = self.root.join("key-stores");
        for path in files_below(&self.root, &directory) {
            if snapshot.files.iter().all(|(saved, _)| *saved != path) {
                files::remove_all(&path).map_err(io_at(&path))?;
            }
        }
        let mut saved = snapshot.files.iter().filter(|(path, _)| path.starts_with(&directory));
        saved.try_for_each(|(path, bytes)| write(path, bytes).map_err(io_at(path)))
    }

    /// Returns whether the files of the mock key stores are exactly those of a snapshot.
    pub fn has_key_stores_of(&self, snapshot: &DataSnapshot) -> bool {
        let directory = self.root.join("key-stores");
        let saved = || snapshot.files.iter().filter(|(path, _)| path.starts_with(&directory));
        saved().count() == files_below(&self.root, &directory).len()
            && saved().all(|(path, bytes)| has_contents(path, bytes))
    }

    /// Reads the domain key and the Region key of every Region.
    pub fn key_file_contents(&self) -> KeyFileContents {
        let regions = self.manifest.regions.iter().map(|region| &region.name);
        let paths = regions.flat_map(|name| [self.domain_key_file(name), self.region_key_file(name)]);
        let paths = paths.chain([self.root.join("domain-key.rotating")]);
        KeyFileContents(paths.map(|path| fs::read(path).ok().map(Zeroizing::new)).collect())
    }

    /// Returns the files that hold the cluster's state.
    fn data_files(&self) -> Vec<PathBuf> {
        let regions = self.manifest.regions.iter();
        let region_entries = regions.flat_map(|region| directory_entries(&self.root.join(region.name.as_str())));
        let markers = self.nodes().into_iter().map(|node| self.store_marker_file(&node));
        let individual_files = region_entries.chain(markers).chain([self.root.join("domain-key.rotating")]);
        let individual_files =
            individual_files.filter(|path| path.is_file() && !disposable::is_disposable(&self.root, path));
        let recursive = self.recursive_directories().into_iter();
        individual_files.chain(recursive.flat_map(|directory| files_below(&self.root, &directory))).collect()
    }
}

/// Returns the files in a directory of the data directory `root` and in its subdirectories, except disposable ones.
pub(super) fn files_below(root: &Path, directory: &Path) -> Vec<PathBuf> {
    let entries = directory_entries(directory).into_iter();
    let entries = entries.filter(|path| !disposable::is_disposable(root, path));
    let files = entries.flat_map(|path| if path.is_dir() { files_below(root, &path) } else { vec![path] });
    files.collect()
}

pub(super) fn has_contents(path: &Path, bytes: &[u8]) -> bool {
    fs::read(path).is_ok_and(|present| *Zeroizing::new(present) == bytes)
}

/// Writes a file durably, unless it already has these contents. Follows a symbolic link instead of replacing it,
/// because users may keep a key file elsewhere.
fn write(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    if has_contents(path, bytes) {
        return Ok(());
    }
    if path.exists() {
        return files::replace(&path.canonicalize()?, bytes);
    }
    let directory = path.parent().unwrap_or(path);
    files::create_private_dir(directory)?;
    let mut options = OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    durability::sync(|| file.sync_all())?;
    files::sync_dir(directory)
}
