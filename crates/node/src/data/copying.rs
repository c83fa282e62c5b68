//! A copy of a data folder: a cluster of its own.
//!
//! It has the data and the secrets of the one it was made of, and another id: its nodes take nothing from that
//! one's and give them nothing, wherever both run. Certificates and admin tokens are made anew when it starts.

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

use super::{Before, DataError, DataFolder, Ports, absolute, io_at, lock, omitted};
use crate::files;

/// The original's record, in case that it is lost there: the copy's own names another cluster.
pub(super) const ORIGINAL: &str = "cluster.original.json";

/// A copy that is being made. Under another name, until it is whole.
pub struct Copying {
    /// The folder that is copied.
    from: DataFolder,
    /// What it is copied to.
    copy: DataFolder,
    to: PathBuf,
    stop: Stop,
}

/// Set once nobody wants a copy any more that is being made.
pub type Stop = Arc<AtomicBool>;

impl DataFolder {
    /// Takes a folder whose cluster does not run, for this process alone; and each node's data, which `keyrum node`
    /// uses without the folder.
    pub fn hold(root: &Path) -> Result<(Self, Vec<File>), DataError> {
        let mut folder = Self::look(root)?;
        folder._lock = Some(lock(&folder.root)?);
        let mut held = Vec::new();
        for node in folder.nodes() {
            let path = folder.store(&node).join("lock");
            match File::open(&path) {
                Ok(file) => match file.try_lock() {
                    Ok(()) => held.push(file),
                    Err(TryLockError::WouldBlock) => return Err(DataError::NodeRuns { node }),
                    Err(TryLockError::Error(cause)) => return Err(io_at(&path)(cause)),
                },
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => {}
                Err(cause) => return Err(io_at(&path)(cause)),
            }
        }
        Ok((folder, held))
    }

    /// This cluster, without the lock that whoever uses the folder holds.
    fn again(&self, root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            record: self.record.clone(),
            fresh: false,
            before: Before::Something,
            ports: Ports::default(),
            _lock: None,
        }
    }

    /// Returns the directories that are copied recursively: each node's store, and the mock key stores.
    pub(super) fn whole_directories(&self) -> Vec<PathBuf> {
        let stores = self.nodes().into_iter().map(|node| self.store(&node));
        stores.chain([self.root.join("key-stores")]).collect()
    }

    /// Returns the absolute path for a copy, unless something is there or it is inside this directory.
    pub fn check_place_for_copy(&self, to: &Path) -> Result<PathBuf, DataError> {
        let to = absolute(to)?;
        match to.starts_with(&self.root) || to.symlink_metadata().is_ok() {
            true => Err(DataError::NoPlaceForCopy { folder: to }),
            false => Ok(to),
        }
    }

    /// Prepares a copy in a folder that is not there yet.
    pub fn begin_copy(
        &self,
        to: &Path,
        entropy: &dyn Entropy,
        stop: Stop,
    ) -> Result<Copying, DataError> {
        let to = self.check_place_for_copy(to)?;
        if self.record.is_spread() {
            return Err(DataError::PartOnly {
                folder: self.root.clone(),
            });
        }
        if self.record.resetting {
            return Err(DataError::Resetting {
                folder: self.root.clone(),
            });
        }
        // Without them the copy would be worth nothing.
        for region in &self.record.regions {
            self.check_whole_key_files(&region.name)?;
            let (gone, nodes) = (self.gone(&region.name).len(), region.nodes.len());
            if gone * 2 >= nodes && gone > 0 {
                let region = region.name.clone();
                return Err(DataError::TooLittleToCopy {
                    region,
                    gone,
                    nodes,
                });
            }
        }
        let part = staging_path(&to)?;
        files::private_folder(&part).map_err(not_copied(&part))?;
        super::hide_from_git(&part);
        let mut copy = self.again(&part);
        let mut random = [0; 16];
        entropy.fill(&mut random);
        copy.record.cluster_id = hex(&random);
        Ok(Copying {
            from: self.again(&self.root),
            copy,
            to,
            stop,
        })
    }
}

impl Copying {
    /// Copies what nodes need to start. Nothing of it may change meanwhile; it is not durable yet.
    pub fn take(&self) -> Result<(), DataError> {
        let (from, to) = (&self.from, &self.copy);
        for region in &from.record.regions {
            let [from, to] = [from, to].map(|folder| folder.root.join(region.name.as_str()));
            make_folder(&to)?;
            for entry in fs::read_dir(&from).map_err(not_copied(&from))? {
                let entry = entry.map_err(not_copied(&from))?;
                // A secret may lie behind a link. What is hidden is half made, but for the note.
                let name = entry.file_name();
                let name = name.to_string_lossy();
                let is_wanted = !name.starts_with('.') || name.ends_with(".seals");
                if is_wanted && !name.ends_with(".tmp") && entry.path().is_file() {
                    self.copy_file(&entry.path(), &to.join(&*name))?;
                }
            }
        }
        for node in from.nodes() {
            make_folder(&to.node_folder(&node))?;
            for file in [DataFolder::started_file, DataFolder::restored_state] {
                if file(from, &node).exists() {
                    self.copy_file(&file(from, &node), &file(to, &node))?;
                }
            }
        }
        for directory in self.from.whole_directories() {
            if let Ok(relative) = directory.strip_prefix(&from.root)
                && directory.exists()
            {
                self.copy_folder(&directory, &to.root.join(relative))?;
            }
        }
        for name in ["topology.toml", "domain-key.rotating", super::image::GAPS] {
            if from.root.join(name).exists() {
                self.copy_file(&from.root.join(name), &to.root.join(name))?;
            }
        }
        // From memory: the file may be gone.
        let original = to.root.join(ORIGINAL);
        files::replace(&original, &from.record.render()).map_err(not_copied(&original))
    }

    fn go_on(&self) -> Result<(), DataError> {
        match self.stop.load(Ordering::Relaxed) {
            false => Ok(()),
            true => Err(DataError::CopyStopped),
        }
    }

    fn copy_file(&self, from: &Path, to: &Path) -> Result<(), DataError> {
        self.go_on()?;
        fs::copy(from, to).map(drop).map_err(not_copied(to))
    }

    fn copy_folder(&self, from: &Path, to: &Path) -> Result<(), DataError> {
        make_folder(to)?;
        for entry in fs::read_dir(from).map_err(not_copied(from))? {
            let path = entry.map_err(not_copied(from))?.path();
            if omitted::is_disposable(&self.from.root, &path) {
                continue;
            }
            let to = to.join(path.file_name().unwrap_or_default());
            match path.is_dir() {
                true => self.copy_folder(&path, &to)?,
                false => self.copy_file(&path, &to)?,
            }
        }
        Ok(())
    }

    /// Makes it durable, reads all of it, and gives it its name. Says what cannot be used, neither in the copy nor
    /// where it was made.
    pub fn finish(&self) -> Result<Vec<String>, DataError> {
        sync_all(&self.copy.root)?;
        let mut warnings = Vec::new();
        for region in &self.copy.record.regions {
            for node in self.copy.gone(&region.name) {
                warnings.push(format!(
                    "{node}: the node's data is missing, in the original and in the copy: run `keyrum cluster remove \
                     {node}` on the running cluster, and add a node with another id"
                ));
            }
        }
        for node in self.copy.nodes() {
            self.go_on()?;
            if self.copy.has_store(&node)
                && let Err(why) = self.adopt(&node)
            {
                warnings.push(format!(
                    "{node}: the node's data cannot be used, in the original or in the copy: {why}"
                ));
            }
        }
        self.copy.save()?;
        let verified = self
            .copy
            .image(false)
            .and_then(|image| image.verify(&self.from.root));
        let problems = match verified {
            Ok(verified) => verified.problems,
            Err(DataError::Backup { problem, .. }) => vec![problem],
            Err(error) => return Err(error),
        };
        if !problems.is_empty() {
            return Err(DataError::Incomplete { problems });
        }
        let whole = self.from.whole_directories();
        let mut unexpected = omitted::unexpected(&self.from.root, &self.copy.root, &whole);
        // A removed node's data must never be started again.
        for region in &self.from.record.regions {
            for &id in &region.removed {
                let region = region.name.clone();
                let removed = self.from.node_folder(&NodeName { region, id });
                unexpected.retain(|path| *path != removed);
            }
        }
        for region in &self.from.record.removed_regions {
            unexpected.retain(|path| *path != self.from.root.join(region.as_str()));
        }
        for path in unexpected {
            warnings.push(format!(
                "{} is not in the copy of the data directory, because the cluster does not use it: copy it manually \
                 if you need it",
                path.display()
            ));
        }
        self.go_on()?;
        fs::rename(&self.copy.root, &self.to).map_err(not_copied(&self.to))?;
        let parent = self.to.parent().unwrap_or(Path::new("/"));
        files::sync_folder(parent).map_err(not_copied(parent))?;
        Ok(warnings)
    }

    /// Makes a node's data that of the same node of the copy.
    fn adopt(&self, node: &NodeName) -> Result<(), String> {
        let path = self.copy.store(node);
        let store = Store::open(RealDisk::shared(), &path, StoreConfig::default());
        let store = store.map_err(|error| error.to_string())?;
        let [from, to] = [&self.from, &self.copy].map(|folder| &*folder.record.cluster_id);
        let moved = move_to_cluster(&store, &node.region, node.id, from, to);
        store.close();
        moved.map_err(|error| error.to_string())
    }

    /// Where it will be.
    pub fn to(&self) -> &Path {
        &self.to
    }

    /// Removes what there is of it.
    pub fn give_up(&self) {
        // What cannot be removed now is removed by the next try.
        let _ = files::remove_all(&self.copy.root);
    }
}

/// Returns the hidden path at which a copy is made before it gets its name. Removes what an interrupted copy left there.
pub(super) fn staging_path(to: &Path) -> Result<PathBuf, DataError> {
    let mut name = std::ffi::OsString::from(".");
    name.push(to.file_name().unwrap_or_default());
    name.push(".keyrum-copy");
    let staging = to.with_file_name(name);
    let parent = to.parent().unwrap_or(Path::new("/"));
    files::private_folder(parent)
        .and_then(|()| files::remove_all(&staging))
        .map_err(not_copied(&staging))?;
    Ok(staging)
}

/// Says where the system refused something.
pub(super) fn not_copied(path: &Path) -> impl FnOnce(io::Error) -> DataError {
    let path = path.to_owned();
    move |cause| DataError::NotCopied { path, cause }
}

fn make_folder(path: &Path) -> Result<(), DataError> {
    let made = DirBuilder::new().mode(0o700).create(path);
    made.map_err(not_copied(path))
}

fn sync_all(folder: &Path) -> Result<(), DataError> {
    let sync = |path: &Path| -> io::Result<()> { File::open(path)?.sync_all() };
    for entry in fs::read_dir(folder).map_err(not_copied(folder))? {
        let path = entry.map_err(not_copied(folder))?.path();
        match path.is_dir() {
            true => sync_all(&path)?,
            false => sync(&path).map_err(not_copied(&path))?,
        }
    }
    sync(folder).map_err(not_copied(folder))
}
