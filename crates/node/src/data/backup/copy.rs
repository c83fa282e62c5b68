//! Copies a data directory file by file, to create an independent cluster.
//!
//! The copy has the original's data and secrets, but gets a new cluster ID, in `cluster.json` and in each node's store.
//! The copied nodes and the original nodes therefore reject each other's connections, wherever they run. Certificates
//! and admin tokens are regenerated when the copy starts.
//!
//! To copy a running cluster, the supervisor of `keyrum cluster up` sends SIGSTOP to each node in turn, copies the
//! files, and then resumes all nodes. No node resumes until all are copied, so the copy never contains the effect of a
//! message without its cause. It is a consistent cut across all Regions, and each node recovers from it as from a
//! crash.
//!
//! Trade-off: requests wait until all files are copied, unless the file system can clone files with reflinks. We would
//! reconsider pausing if copies took longer than the request timeout. Backup files and the other run modes use a
//! `ClusterImage` instead, which needs no pause but has no history.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyrum_consensus::move_to_cluster;
use keyrum_peers::NodeName;
use keyrum_store::{RealDisk, Store, StoreConfig};
use keyrum_types::{Entropy, hex};

use crate::data::{DataDir, DataError, InitialContents, PortAllocator, absolute, disposable, io_at, lock};
use crate::files;

/// The file in which a copy keeps the original's `cluster.json`, in case the original loses that file. The copy's own
/// `cluster.json` has a different cluster ID.
pub(crate) const ORIGINAL_MANIFEST: &str = "cluster.original.json";

/// A copy in progress. It is written to a staging directory, which is renamed once the copy is complete.
pub struct PendingCopy {
    /// The data directory that is being copied.
    from: DataDir,
    /// The staging directory.
    copy: DataDir,
    to: PathBuf,
    cancel: CancelFlag,
}

/// A flag that is set to cancel a copy, backup or restore in progress.
pub type CancelFlag = Arc<AtomicBool>;

impl DataDir {
    /// Locks the data directory of a stopped cluster. Also locks each node's store, because `keyrum node` uses a store
    /// without holding the directory's lock. Returns the stores' lock files too.
    pub fn lock_stopped(root: &Path) -> Result<(Self, Vec<File>), DataError> {
        let mut data_dir = Self::read(root)?;
        data_dir._lock = Some(lock(&data_dir.root)?);
        let mut store_locks = Vec::new();
        for node in data_dir.nodes() {
            let path = data_dir.store(&node).join("lock");
            match File::open(&path) {
                Ok(file) => match file.try_lock() {
                    Ok(()) => store_locks.push(file),
                    Err(TryLockError::WouldBlock) => return Err(DataError::NodeRunning { node }),
                    Err(TryLockError::Error(cause)) => return Err(io_at(&path)(cause)),
                },
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => {}
                Err(cause) => return Err(io_at(&path)(cause)),
            }
        }
        Ok((data_dir, store_locks))
    }

    /// Returns an unlocked `DataDir` at `root` with this cluster's manifest.
    fn with_root(&self, root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            manifest: self.manifest.clone(),
            is_new: false,
            initial_contents: InitialContents::NotEmpty,
            ports: PortAllocator::default(),
            _lock: None,
        }
    }

    /// Returns the directories that are copied recursively: each node's store, and the mock key stores.
    pub(crate) fn recursive_directories(&self) -> Vec<PathBuf> {
        let stores = self.nodes().into_iter().map(|node| self.store(&node));
        stores.chain([self.root.join("key-stores")]).collect()
    }

    /// Returns the absolute path of a copy's destination. Fails if the path exists or is inside this data directory.
    pub fn check_copy_destination(&self, to: &Path) -> Result<PathBuf, DataError> {
        let to = absolute(to)?;
        if to.starts_with(&self.root) || to.symlink_metadata().is_ok() {
            Err(DataError::InvalidCopyDestination { dir: to })
        } else {
            Ok(to)
        }
    }

    /// Prepares a copy to the directory `to`, which must not exist.
    pub fn begin_copy(&self, to: &Path, entropy: &dyn Entropy, cancel: CancelFlag) -> Result<PendingCopy, DataError> {
        let to = self.check_copy_destination(to)?;
        if self.manifest.is_multi_host() {
            return Err(DataError::DataOnOtherHosts { dir: self.root.clone() });
        }
        if self.manifest.resetting {
            return Err(DataError::Resetting { dir: self.root.clone() });
        }

        // A copy is useless without each Region's key files and the data of a majority of its nodes.
        for region in &self.manifest.regions {
            self.check_key_files_complete(&region.name)?;
            let missing = self.nodes_with_lost_data(&region.name);
            let nodes = region.nodes.len();
            if !missing.is_empty() && !self.is_quorum(&region.name, |node| !missing.contains(node)) {
                let region = region.name.clone();
                return Err(DataError::QuorumDataMissing { region, missing: missing.len(), nodes });
            }
        }

        let staging = staging_path(&to)?;
        files::create_private_dir(&staging).map_err(not_copied(&staging))?;
        crate::data::hide_from_git(&staging);

        let mut copy = self.with_root(&staging);
        let mut random = [0; 16];
        entropy.fill(&mut random);
        copy.manifest.cluster_id = hex(&random);
        Ok(PendingCopy { from: self.with_root(&self.root), copy, to, cancel })
    }
}

impl PendingCopy {
    /// Copies the files that the nodes need to start, without syncing them. The files must not change meanwhile.
    pub fn copy_files(&self) -> Result<(), DataError> {
        let (from, to) = (&self.from, &self.copy);
        // Copy the files directly in each Region's directory, such as its key files.
        for region in &from.manifest.regions {
            let [from, to] = [from, to].map(|data_dir| data_dir.root.join(region.name.as_str()));
            create_directory(&to)?;
            for entry in fs::read_dir(&from).map_err(not_copied(&from))? {
                let entry = entry.map_err(not_copied(&from))?;
                // A key file may be a symbolic link. Hidden files are temporary, except for the `.seals` file, which
                // names the active domain key version.
                let name = entry.file_name();
                let name = name.to_string_lossy();
                let is_needed = !name.starts_with('.') || name.ends_with(".seals");
                if is_needed && !name.ends_with(".tmp") && entry.path().is_file() {
                    self.copy_file(&entry.path(), &to.join(&*name))?;
                }
            }
        }

        // Copy each node's files other than its store.
        for node in from.nodes() {
            create_directory(&to.node_dir(&node))?;
            for path_of in [DataDir::store_marker_file, DataDir::restored_state_file] {
                if path_of(from, &node).exists() {
                    self.copy_file(&path_of(from, &node), &path_of(to, &node))?;
                }
            }
        }

        // Copy the stores, the mock key stores and the top-level files.
        for directory in self.from.recursive_directories() {
            if let Ok(relative) = directory.strip_prefix(&from.root)
                && directory.exists()
            {
                self.copy_directory(&directory, &to.root.join(relative))?;
            }
        }
        for name in super::secret_files::top_level_files().chain([super::image::GAPS_FILE]) {
            if from.root.join(name).exists() {
                self.copy_file(&from.root.join(name), &to.root.join(name))?;
            }
        }

        // Write the manifest from memory, because the original's file may be missing.
        let original = to.root.join(ORIGINAL_MANIFEST);
        files::replace(&original, &from.manifest.render()).map_err(not_copied(&original))
    }

    /// Fails if the copy has been cancelled.
    fn check_not_cancelled(&self) -> Result<(), DataError> {
        if self.cancel.load(Ordering::Relaxed) { Err(DataError::CopyCancelled) } else { Ok(()) }
    }

    fn copy_file(&self, from: &Path, to: &Path) -> Result<(), DataError> {
        self.check_not_cancelled()?;
        fs::copy(from, to).map(drop).map_err(not_copied(to))
    }

    fn copy_directory(&self, from: &Path, to: &Path) -> Result<(), DataError> {
        create_directory(to)?;
        for entry in fs::read_dir(from).map_err(not_copied(from))? {
            let path = entry.map_err(not_copied(from))?.path();
            if disposable::is_disposable(&self.from.root, &path) {
                continue;
            }
            let to = to.join(path.file_name().unwrap_or_default());
            if path.is_dir() { self.copy_directory(&path, &to)? } else { self.copy_file(&path, &to)? }
        }
        Ok(())
    }

    /// Syncs the copy, verifies it, and renames it to its destination. Returns warnings about nodes whose data is
    /// unusable in both the original and the copy, and about files that were not copied.
    pub fn finish(&self) -> Result<Vec<String>, DataError> {
        sync_all(&self.copy.root)?;
        let mut warnings = Vec::new();
        for region in &self.copy.manifest.regions {
            for node in self.copy.nodes_with_lost_data(&region.name) {
                warnings.push(format!(
                    "{node}: the node's data is missing, in the original and in the copy: run `keyrum cluster remove \
                     {node}` on the running cluster, and add a node with another id"
                ));
            }
        }
        for node in self.copy.nodes() {
            self.check_not_cancelled()?;
            if self.copy.has_store(&node)
                && let Err(cause) = self.set_cluster_id(&node)
            {
                warnings
                    .push(format!("{node}: the node's data cannot be used, in the original or in the copy: {cause}"));
            }
        }
        self.copy.save()?;
        self.verify()?;
        warnings.extend(self.uncopied_file_warnings());

        self.check_not_cancelled()?;
        files::publish(&self.copy.root, &self.to).map_err(not_copied(&self.to))?;
        Ok(warnings)
    }

    /// Verifies the copy like a backup. Every Region needs a majority of intact nodes.
    fn verify(&self) -> Result<(), DataError> {
        let may_be_partial = false;
        let verified = self.copy.image(may_be_partial).and_then(|image| image.verify(&self.from.root));
        let problems = match verified {
            Ok(verified) => verified.problems,
            Err(DataError::Backup { problem, .. }) => vec![problem],
            Err(error) => return Err(error),
        };
        if !problems.is_empty() {
            return Err(DataError::Incomplete { problems });
        }
        Ok(())
    }

    /// Returns a warning for each unknown entry of the original directory that the copy lacks.
    fn uncopied_file_warnings(&self) -> Vec<String> {
        let recursive = self.from.recursive_directories();
        let mut unexpected = disposable::unexpected_entries(&self.from.root, &self.copy.root, &recursive);
        // The data of removed nodes and Regions is omitted on purpose, because it must never be started again.
        for region in &self.from.manifest.regions {
            for &id in &region.removed {
                let region = region.name.clone();
                let removed = self.from.node_dir(&NodeName { region, id });
                unexpected.retain(|path| *path != removed);
            }
        }
        for region in &self.from.manifest.removed_regions {
            unexpected.retain(|path| *path != self.from.root.join(region.as_str()));
        }

        let mut warnings = Vec::new();
        for path in unexpected {
            warnings.push(format!(
                "{} is not in the copy of the data directory, because the cluster does not use it: copy it manually \
                 if you need it",
                path.display()
            ));
        }
        warnings
    }

    /// Writes the copy's cluster ID to the copied store of a node.
    fn set_cluster_id(&self, node: &NodeName) -> Result<(), String> {
        let path = self.copy.store(node);
        let store = Store::open(RealDisk::shared(), &path, StoreConfig::default());
        let store = store.map_err(|error| error.to_string())?;
        let [from, to] = [&self.from, &self.copy].map(|data_dir| &*data_dir.manifest.cluster_id);
        let moved = move_to_cluster(&store, &node.region, node.id, from, to);
        store.close();
        moved.map_err(|error| error.to_string())
    }

    /// Returns the copy's destination.
    pub fn to(&self) -> &Path {
        &self.to
    }

    /// Deletes the incomplete copy.
    pub fn abort(&self) {
        // The next attempt deletes anything that cannot be deleted here.
        let _ = files::remove_all(&self.copy.root);
    }
}

/// Returns the hidden path at which a copy is written before it is renamed to `to`. Deletes anything that an
/// interrupted copy left there.
pub(crate) fn staging_path(to: &Path) -> Result<PathBuf, DataError> {
    let mut name = std::ffi::OsString::from(".");
    name.push(to.file_name().unwrap_or_default());
    name.push(".keyrum-copy");
    let staging = to.with_file_name(name);
    let parent = to.parent().unwrap_or(Path::new("/"));
    files::create_private_dir(parent).and_then(|()| files::remove_all(&staging)).map_err(not_copied(&staging))?;
    Ok(staging)
}

/// Returns a function that converts an I/O error at `path` to `DataError::NotCopied`.
pub(crate) fn not_copied(path: &Path) -> impl FnOnce(io::Error) -> DataError {
    let path = path.to_owned();
    move |cause| DataError::NotCopied { path, cause }
}

fn create_directory(path: &Path) -> Result<(), DataError> {
    let created = DirBuilder::new().mode(0o700).create(path);
    created.map_err(not_copied(path))
}

/// Syncs a directory and everything in it, recursively.
fn sync_all(dir: &Path) -> Result<(), DataError> {
    let sync = |path: &Path| -> io::Result<()> { File::open(path)?.sync_all() };
    for entry in fs::read_dir(dir).map_err(not_copied(dir))? {
        let path = entry.map_err(not_copied(dir))?.path();
        if path.is_dir() { sync_all(&path)? } else { sync(&path).map_err(not_copied(&path))? }
    }
    sync(dir).map_err(not_copied(dir))
}
