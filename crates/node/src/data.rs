//! Manages the data directory, which holds a cluster's configuration, its key files and its nodes' data.
//!
//! ```text
//! DIR/.gitignore                keeps the private keys out of Git
//! DIR/lock                      held by the `dev` or `cluster up` that uses the directory
//! DIR/cluster.json              the cluster's ID, Regions, nodes and chosen ports
//! DIR/cluster.spare.json        a copy of cluster.json, in case that file is lost
//! DIR/topology.toml             the topology that the nodes of a running `cluster up` use
//! DIR/topology.previous.toml    the last different topology that a start has replaced
//! DIR/run.json                  the endpoint, listeners and processes of the running cluster
//! DIR/forwarded-*               exist while the emulator behind `--forward` has identities or keys that Keyrum lacks
//! DIR/domain-key.rotating       the Regions in which a domain key rotation has begun, until all have finished
//! DIR/certs/                    the cluster's certificate authority and the nodes' certificates,
//!                               which `cluster certs` replaces while the nodes run
//! DIR/faults/                   the active faults that name a Region or the whole cluster
//! DIR/key-stores/               the keys, credentials and faults of the mock XKS proxy and the mock HSMs
//! DIR/<region>/domain.key       the Region's root key; .domain.key.seals beside it names the active version
//! DIR/<region>/region.key       unwraps material from other Regions; its public key is in cluster.json
//! DIR/<region>/node-<id>.start  the number of the node's last start; it is outside the node's directory, so it
//!                               reveals that the directory was deleted or restored from a backup
//! DIR/<region>/node-<id>.left   exists once the node has left its Raft group, in case an older cluster.json
//!                               is restored
//! DIR/<region>/node-<id>/store/          the node's log, snapshots and history
//! DIR/<region>/node-<id>/started         exists once the node has had a store
//! DIR/<region>/node-<id>/founder         exists until a founding node first starts, which may be after the bootstrap
//! DIR/<region>/node-<id>/restored.state  the Region's state from a backup, until the node first starts
//! DIR/<region>/node-<id>/admin.token     the token for the node's admin API
//! DIR/<region>/node-<id>/output          the output of the node's process under `cluster up`
//! ```
//!
//! Only the owner can read these files.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyrum_peers::{NodeName, certs};
use keyrum_types::{Entropy, NodeId, Region, hex};

use crate::files;
use crate::ports::{self, PortAllocator};
use crate::topology::Topology;

mod backup;
mod disposable;
mod error;
mod file_list;
mod gitignore;
mod identity;
mod key_checks;
mod lookup;
mod manifest;
mod multi_host;
mod outdated_manifest;
mod port_assignment;
mod regions;
mod stored_topology;
mod test_snapshot;

pub use backup::copy::{CancelFlag, PendingCopy};
pub(crate) use backup::image::read_restored_state;
pub use backup::image::{BackupFile, ClusterImage, LogEnd};
pub use backup::restore::RestoreLayout;
pub use backup::secret_files::{SecretFiles, SecretFilesRequest, WrappedFiles};
pub use backup::verification::{KeyProof, Requirements, Verification};
pub use error::DataError;
pub use file_list::FileList;
pub use gitignore::{hide_from_git, hide_xks_proxy_from_git, is_empty_directory};
pub use identity::{Claim, FileId, Presence};
pub use manifest::{ClusterManifest, ManifestNode, ManifestRegion, UnlistedRegions};
pub use multi_host::bundle::{Bundle, BundleError, TOPOLOGY};
pub use multi_host::gossip::{MembershipGossip, NodePlacement};
pub use multi_host::key_copies::{HostKeyFiles, KeyCopy};
pub use stored_topology::{store_changed_protections, store_topology};
pub use test_snapshot::{DataSnapshot, KeyFileContents};

/// The file that records from which template each stack was loaded.
pub const STACK_FILES: &str = "stack-files.json";

/// The file that keeps the text of [`TOPOLOGY`] when a start replaces it.
pub const PREVIOUS_TOPOLOGY: &str = "topology.previous.toml";

use manifest::{
    MANIFEST_FILE, SPARE_MANIFEST_FILE, check_topology_and_find_new_regions, new_manifest, read_manifest,
    restore_manifest_from_spare, write_manifest,
};

/// How long a killed process may still hold the directory's lock, because the kernel first frees its memory. A live
/// process that holds the lock is reported only after this time.
const KILLED_PROCESS_WAIT: Duration = Duration::from_secs(2);

/// The name of the Region key file, which is in the same directory as `domain.key`.
const REGION_KEY: &str = "region.key";

/// A data directory together with its manifest, the contents of `cluster.json`.
///
/// [`claim`](Self::claim) locks the directory for this process, and creates the cluster if necessary.
/// [`read`](Self::read) loads the manifest without taking the lock.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    manifest: ClusterManifest,
    /// Whether the cluster is being created or reset, so that `initialize` may generate domain keys.
    is_new: bool,
    /// What existed at `root` before the directory was claimed.
    initial_contents: InitialContents,
    /// Reserves the port blocks of the cluster's nodes.
    ports: PortAllocator,
    /// The directory's lock, if this process has exclusive use of the directory.
    _lock: Option<File>,
}

impl DataDir {
    /// Locks the directory for this process, creates the cluster if there is none, and gives every node free ports. An
    /// existing cluster must match `topology`, and gains any new Regions that `topology` lists. `unlisted` determines
    /// whether `topology` may omit Regions that were added earlier.
    pub fn claim(
        root: &Path,
        topology: &Topology,
        unlisted: UnlistedRegions,
        entropy: &dyn Entropy,
    ) -> Result<Self, DataError> {
        let root = absolute(root)?;
        // Check this before writing anything: a new cluster would lock the existing nodes out of their data.
        read_manifest_checked(&root)?;
        let initial_contents = InitialContents::of(&root);
        files::create_private_dir(&root).map_err(io_at(&root))?;
        let lock = lock(&root)?;
        restore_manifest_from_spare(&root)?;
        hide_from_git(&root);

        // Extend the existing cluster's manifest by the topology's new Regions, or create a new cluster's.
        let mut added_regions = Vec::new();
        let mut existing = read_manifest(&root)?;
        if let Some(manifest) = &mut existing {
            outdated_manifest::reconcile_with_data(&root, manifest)?;
            Self::check_host_mode(&root, manifest, topology)?;
        }
        let (manifest, is_new) = match existing {
            Some(mut manifest) => {
                match regions::add_new_regions(&root, &mut manifest, topology, unlisted) {
                    Ok(new) => {
                        added_regions = new;
                        (manifest, false)
                    }
                    // The previous start failed before any node ran, so a different topology may replace its cluster.
                    Err(_) if !manifest.has_started() && find_node_data(&root).is_none() => {
                        let mut new = new_manifest(topology, entropy);
                        // Keep the cluster ID, because certificates have already been issued for it.
                        new.cluster_id = manifest.cluster_id;
                        (new, true)
                    }
                    Err(other) => return Err(other),
                }
            }
            None => (new_manifest(topology, entropy), true),
        };
        let mut data_dir =
            Self { root, manifest, is_new, initial_contents, ports: PortAllocator::default(), _lock: Some(lock) };

        // Create the files that the nodes need, and clean up if that fails.
        let prepared = data_dir
            .create_domain_keys(&added_regions, entropy)
            .and_then(|()| data_dir.prepare_for_start(topology, entropy));
        match prepared {
            Ok(()) => Ok(data_dir),
            Err(error) => {
                data_dir.discard();
                Err(error)
            }
        }
    }

    /// Assigns the nodes' ports, finishes any interrupted reset, and creates the missing files.
    fn prepare_for_start(&mut self, topology: &Topology, entropy: &dyn Entropy) -> Result<(), DataError> {
        self.assign_ports(topology, entropy)?;
        // A first start that ended before it wrote `cluster.json` has left certificates for a cluster ID that is lost.
        if self.is_new || !self.manifest.has_started() {
            certs::remove_if_of_other_cluster(&self.certs(), &self.manifest.cluster_id)?;
        }
        if self.manifest.resetting { self.finish_reset(entropy) } else { self.initialize(entropy) }
    }

    /// Returns whether a cluster has been created in a directory, even if its manifest is damaged.
    pub fn has_manifest(root: &Path) -> bool {
        [MANIFEST_FILE, SPARE_MANIFEST_FILE].iter().any(|name| root.join(name).exists())
    }

    /// Returns the user and group of the cluster that runs in a directory, or else of the one that last did. The
    /// directory itself may be a volume that belongs to somebody else.
    pub fn owner(root: &Path) -> Option<(u32, u32)> {
        let mut files = ["run.json", MANIFEST_FILE, SPARE_MANIFEST_FILE].into_iter();
        let metadata = files.find_map(|name| root.join(name).symlink_metadata().ok())?;
        Some((metadata.uid(), metadata.gid()))
    }

    /// Cleans up after a start that failed before any node ran. Does nothing unless the directory was absent or empty
    /// before. Errors are ignored, because leftover files are harmless.
    pub fn discard(&self) {
        if self.initial_contents == InitialContents::NotEmpty || find_node_data(&self.root).is_some() {
            return;
        }
        let regions = self.manifest.regions.iter().map(|r| r.name.as_str());
        // Delete `cluster.json` first: without it, the remaining files are ignored.
        let names = ["cluster.json", SPARE_MANIFEST_FILE, "topology.toml", "certs", "key-stores"].into_iter();
        for name in names.chain(regions).chain([COMMAND_LOCK, "lock"]) {
            let _ = files::remove_all(&self.root.join(name));
        }
        gitignore::remove_if_alone(&self.root);
        if self.initial_contents == InitialContents::NoDirectory {
            let _ = std::fs::remove_dir(&self.root);
        }
    }

    /// Creates the certificates, keys and tokens that the nodes need, and then writes `cluster.json`. After a crash in
    /// between, the directory still counts as new, or as being reset.
    fn initialize(&mut self, entropy: &dyn Entropy) -> Result<(), DataError> {
        // After the cluster has been created, this host needs no files for the nodes that other hosts run.
        let own_nodes = if self.is_new { self.nodes() } else { self.own_nodes() };
        self.ensure_certs_of(&own_nodes)?;

        let names = self.manifest.regions.iter().map(|region| region.name.clone());
        for (position, name) in names.collect::<Vec<_>>().iter().enumerate() {
            let path = self.domain_key_file(name);
            // Only a new Region gets a new domain key. A lost key cannot be replaced, not even during a restore, and
            // the nodes report that it is missing.
            if self.is_new && !self.manifest.regions[position].bootstrapped && !path.exists() {
                self.create_domain_keys(std::slice::from_ref(name), entropy)?;
            }

            // A lost Region key is not replaced either. A Region gets a key here only if the manifest has no public key
            // for it (no *pinned* key): the Region is new, or its cluster predates Region keys.
            let pinned = &mut self.manifest.regions[position].public_key;
            if pinned.is_none() {
                let path = self.root.join(name.as_str()).join(REGION_KEY);
                let key = if path.exists() {
                    keyrum_crypto::load_region_key(&path)?
                } else {
                    keyrum_crypto::create_region_key(&path, entropy)?
                };
                *pinned = Some(key.public().to_string());
            }
        }

        for node in &own_nodes {
            self.prepare_node(node, entropy)?;
        }

        self.manifest.resetting = false;
        self.save()?;
        // Create the file now, because a command may find the disk full.
        let _ = open_command_lock(&self.root);
        self.is_new = false;
        Ok(())
    }

    /// Creates the missing files of recorded nodes, and saves the manifest, so that a failed addition can be resumed.
    pub fn prepare_nodes(&self, nodes: &[NodeName], entropy: &dyn Entropy) -> Result<(), DataError> {
        self.ensure_certs()?;
        nodes.iter().try_for_each(|node| self.prepare_node(node, entropy))?;
        self.ensure_manifest_saved().map(drop)
    }

    /// Creates any missing certificates for this host's nodes.
    pub fn ensure_certs(&self) -> Result<(), DataError> {
        self.ensure_certs_of(&self.own_nodes())
    }

    /// Reads a directory that `cluster up` created, and checks that this host may run `node` from it. The cluster may
    /// be running or stopped.
    pub fn read_for_node(root: &Path, node: &NodeName) -> Result<Self, DataError> {
        let data_dir = Self::read(root)?;
        if data_dir.manifest.resetting {
            return Err(DataError::Resetting { dir: data_dir.root });
        }
        data_dir.check_not_removed(&node.region)?;
        if data_dir.node(node).is_none() {
            return Err(data_dir.no_such_node(node));
        }
        if !data_dir.is_own(node) {
            data_dir.check_certificates()?;
            let own_nodes: Vec<_> = data_dir.own_nodes().iter().map(NodeName::to_string).collect();
            return Err(DataError::NodeOnOtherHost {
                own: own_nodes.join(", "),
                dir: data_dir.root,
                node: node.clone(),
            });
        }
        Ok(data_dir)
    }

    fn no_such_node(&self, node: &NodeName) -> DataError {
        DataError::NoSuchNode { existing: self.manifest.describe_current(), dir: self.root.clone(), node: node.clone() }
    }

    /// Reads a directory without locking or changing it.
    pub fn read(root: &Path) -> Result<Self, DataError> {
        let root = absolute(root)?;
        match read_manifest_checked(&root)? {
            Some(manifest) => Ok(Self::in_memory(root, manifest)),
            None => Err(DataError::Empty { dir: root }),
        }
    }

    fn in_memory(root: PathBuf, manifest: ClusterManifest) -> Self {
        Self {
            root,
            manifest,
            is_new: false,
            initial_contents: InitialContents::NotEmpty,
            ports: PortAllocator::default(),
            _lock: None,
        }
    }

    /// Creates the directory and the admin token that a node needs before its first start.
    pub fn prepare_node(&self, node: &NodeName, entropy: &dyn Entropy) -> Result<(), DataError> {
        let node_dir = self.node_dir(node);
        files::create_private_dir(&node_dir).map_err(io_at(&node_dir))?;
        // On several hosts, a Region cannot bootstrap without one of its nodes.
        let is_founder =
            !self.manifest.is_multi_host() && self.region(&node.region).is_some_and(|region| !region.bootstrapped);
        if is_founder && !self.has_store(node) && !self.has_lost_data(node) {
            // The file needs no sync, because losing it cannot admit a node.
            let marker = self.founder_marker_file(node);
            files::create(&marker).map_err(io_at(&marker))?;
        }
        let token = self.admin_token_file(node);
        if !token.exists() {
            let mut random = [0; 32];
            entropy.fill(&mut random);
            // Write atomically, so that a crash cannot leave an unusable token.
            files::replace(&token, hex(&random).as_bytes()).map_err(io_at(&token))?;
        }
        Ok(())
    }

    /// Records that every Region has been bootstrapped, and which nodes have data.
    pub fn record_bootstrapped(&mut self) -> Result<(), DataError> {
        // `nodes` lists the nodes in the same order in which the loop below visits them.
        let has_store: Vec<bool> = self.nodes().iter().map(|node| self.has_store(node)).collect();
        let mut has_store = has_store.into_iter();
        for region in &mut self.manifest.regions {
            region.bootstrapped = true;
            for node in &mut region.nodes {
                node.started |= has_store.next().unwrap_or(false);
            }
        }
        // A failure leaves the change in memory, because nodes may already have read it from the file.
        self.ensure_manifest_saved().map(drop)
    }

    /// Deletes all keys and history, as if the cluster had never been started. The cluster keeps its IDs, ports and
    /// certificates. All nodes must be stopped. If the reset is interrupted, the next [`claim`](Self::claim) finishes
    /// it.
    pub fn reset(&mut self, entropy: &dyn Entropy) -> Result<(), DataError> {
        self.check_unlocked("a reset")?;
        self.begin_reset()?;
        self.finish_reset(entropy)
    }

    /// Records the reset before anything is deleted. A partial deletion would otherwise look like nodes that lost their
    /// data.
    fn begin_reset(&mut self) -> Result<(), DataError> {
        self.commit(|data_dir| {
            data_dir.manifest.resetting = true;
            for region in &mut data_dir.manifest.regions {
                region.bootstrapped = false;
                for node in &mut region.nodes {
                    node.started = false;
                }
            }
            Ok(())
        })
    }

    /// Deletes the data that remains, and then initializes the cluster again.
    fn finish_reset(&mut self, entropy: &dyn Entropy) -> Result<(), DataError> {
        self.remove_keys_and_history()?;
        self.remove_orphaned_region_keys()?;
        self.is_new = true;
        self.initialize(entropy)
    }

    fn remove_keys_and_history(&self) -> Result<(), DataError> {
        for path in self.keys_and_history() {
            files::remove_all(&path).map_err(io_at(&path))?;
        }
        self.reset_key_stores()
    }

    /// Empties the mock HSMs, whose keys would block their KMS keys' IDs. The mock XKS proxy keeps its keys.
    pub fn reset_key_stores(&self) -> Result<(), DataError> {
        for path in crate::key_stores::mock_hsm_contents(&self.root) {
            files::remove_all(&path).map_err(io_at(&path))?;
        }
        Ok(())
    }

    /// Deletes each Region key file that is encrypted under a deleted domain key, so that `initialize` generates a new
    /// one. Only a reset that an earlier release began leaves such a file.
    fn remove_orphaned_region_keys(&mut self) -> Result<(), DataError> {
        for position in 0..self.manifest.regions.len() {
            let region = &self.manifest.regions[position].name;
            let path = self.region_key_file(region);
            if self.has_locked_keys(region) == Some(true) && !self.domain_key_file(region).exists() {
                // Unpin the public key first, because a pinned key is never regenerated.
                self.manifest.regions[position].public_key = None;
                self.save()?;
                files::remove_all(&path).map_err(io_at(&path))?;
            }
        }
        Ok(())
    }

    /// Returns the paths that a reset deletes. A locked domain key stays, because its replacement could not be locked.
    fn keys_and_history(&self) -> Vec<PathBuf> {
        let of_node = |node| {
            [
                self.last_start_file(&node),
                self.store_marker_file(&node),
                self.restored_state_file(&node),
                self.store(&node),
            ]
        };
        let regions = self.manifest.regions.iter().map(|region| &region.name);
        let unlocked = regions.filter(|region| self.has_locked_keys(region) != Some(true));
        let nodes = self.nodes().into_iter().flat_map(of_node);
        nodes.chain(unlocked.map(|region| self.domain_key_file(region))).collect()
    }

    /// Fails unless a node with this name can be added: its Region must exist, and its ID must never have been used.
    pub fn check_unused(&self, node: &NodeName) -> Result<(), DataError> {
        let region =
            self.region(&node.region).ok_or_else(|| DataError::NoSuchRegion { region: node.region.clone() })?;
        let used = |id: NodeId| region.nodes.iter().any(|n| n.id == id) || region.removed.contains(&id);
        if used(node.id) {
            let next = (1..).find(|&id| !used(id)).expect("a Region has used only a finite number of IDs");
            let next = NodeName { region: node.region.clone(), id: next };
            return Err(DataError::IdUsed { node: node.clone(), next });
        }
        Ok(())
    }

    /// Adds a node to `cluster.json`, and assigns it free ports.
    pub fn add_node(&mut self, node: &NodeName, entropy: &dyn Entropy) -> Result<ManifestNode, DataError> {
        self.check_unused(node)?;
        let mut entry = ManifestNode::without_ports(node.id);
        entry.address = self.manifest.next_address(&node.region);
        // Only the IP address matters here, so the port is a placeholder.
        let ip = entry.listen_address(0).ip();
        for port in entry.ports_mut() {
            *port = self.ports.allocate(ip, entropy)?;
        }
        self.commit(|data_dir| {
            data_dir.region_mut(&node.region)?.nodes.push(entry.clone());
            Ok(())
        })?;
        Ok(entry)
    }

    /// Removes a node from `cluster.json`, and records its ID so that it is never reused.
    pub fn remove_node(&mut self, node: &NodeName) -> Result<(), DataError> {
        let left_file = self.left_file(node);
        files::touch(&left_file).map_err(io_at(&left_file))?;
        self.commit(|data_dir| {
            let region = data_dir.region_mut(&node.region)?;
            region.nodes.retain(|entry| entry.id != node.id);
            if !region.removed.contains(&node.id) {
                region.removed.push(node.id);
            }
            Ok(())
        })
    }

    /// Deletes a node that never joined its Raft group, and its files. The node's ID can be used again.
    pub fn undo_add_node(&mut self, node: &NodeName) -> Result<(), DataError> {
        self.remove_data(node)?;
        let region = self.region_mut(&node.region)?;
        region.nodes.retain(|entry| entry.id != node.id);
        self.save()
    }

    /// Deletes a node's directory and the file with the number of its last start.
    pub fn remove_data(&self, node: &NodeName) -> Result<(), DataError> {
        for path in [self.last_start_file(node), self.node_dir(node)] {
            files::remove_all(&path).map_err(io_at(&path))?;
        }
        Ok(())
    }

    fn region_mut(&mut self, name: &Region) -> Result<&mut ManifestRegion, DataError> {
        let region = self.manifest.regions.iter_mut().find(|region| region.name == *name);
        region.ok_or_else(|| DataError::NoSuchRegion { region: name.clone() })
    }

    /// Changes the manifest and saves it. If that fails, the copy in memory stays as it was, so that the operation can
    /// be repeated.
    fn commit(&mut self, change: impl FnOnce(&mut Self) -> Result<(), DataError>) -> Result<(), DataError> {
        let before = self.manifest.clone();
        let saved = change(self).and_then(|()| self.save());
        saved.inspect_err(|_| self.manifest = before)
    }

    fn save(&self) -> Result<(), DataError> {
        write_manifest(&self.root, &self.manifest)
    }
}

/// What existed at the path of a data directory before it was claimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InitialContents {
    NoDirectory,
    EmptyDirectory,
    NotEmpty,
}

impl InitialContents {
    fn of(root: &Path) -> Self {
        match root.try_exists() {
            Ok(false) => Self::NoDirectory,
            _ if is_empty_directory(root) => Self::EmptyDirectory,
            _ => Self::NotEmpty,
        }
    }
}

/// Reads the manifest, or its spare copy if necessary. Returns `None` if there is no cluster, and
/// fails if nodes have data but the manifest is missing.
fn read_manifest_checked(root: &Path) -> Result<Option<ClusterManifest>, DataError> {
    let manifest = read_manifest(root)?;
    if manifest.is_none()
        && let Some(data) = find_node_data(root)
    {
        return Err(DataError::ManifestMissing { dir: root.to_owned(), data });
    }
    Ok(manifest)
}

/// Returns the directory of the first node that has or had data. This does not depend on `cluster.json`.
fn find_node_data(root: &Path) -> Option<PathBuf> {
    let nodes = directory_entries(root).into_iter().flat_map(|region| directory_entries(&region));
    nodes.into_iter().find(|node| has_data(node))
}

/// Returns whether any node of a Region has or had data. This does not depend on `cluster.json`.
fn region_has_data(root: &Path, region: &Region) -> bool {
    directory_entries(&root.join(region.as_str())).iter().any(|node| has_data(node))
}

/// Returns the sorted paths of a directory's entries, or an empty list if the directory cannot be read.
fn directory_entries(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

fn left_file(root: &Path, region: &Region, node: NodeId) -> PathBuf {
    root.join(region.as_str()).join(format!("node-{node}.left"))
}

/// Returns whether the node with this directory has or had a store. A store creates its `mark` file before it writes
/// any data.
fn has_data(node_dir: &Path) -> bool {
    node_dir.join("started").exists() || node_dir.join("store").join("mark").exists()
}

/// The file on whose lock commands take turns. Every version omits a `.tmp` file from its backups.
const COMMAND_LOCK: &str = "command-lock.tmp";

/// Opens the file on whose lock commands take turns, and creates it if `root` is a cluster's data directory.
pub fn open_command_lock(root: &Path) -> std::io::Result<File> {
    let create = || {
        OpenOptions::new().create(DataDir::has_manifest(root)).append(true).mode(0o600).open(root.join(COMMAND_LOCK))
    };
    find_command_lock(root).or_else(|_| create())
}

/// Opens the file on whose lock commands take turns, without creating it.
pub fn find_command_lock(root: &Path) -> std::io::Result<File> {
    File::open(root.join(COMMAND_LOCK))
}

/// Returns whether a process holds the directory's lock.
pub fn is_locked(root: &Path) -> bool {
    let file = File::open(root.join("lock"));
    // If the lock file cannot be opened, assume that it is locked. Closing the file releases the shared lock.
    !matches!(file.map(|file| file.try_lock_shared()), Ok(Ok(())))
}

fn lock(root: &Path) -> Result<File, DataError> {
    lock_within(root, KILLED_PROCESS_WAIT)
}

/// Locks the directory, and waits up to `limit` for another process to release it.
fn lock_within(root: &Path, limit: Duration) -> Result<File, DataError> {
    let path = root.join("lock");
    let file =
        OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&path).map_err(io_at(&path))?;
    let mut locked = Err(TryLockError::WouldBlock);
    ports::wait_for_killed(limit, || {
        locked = file.try_lock();
        !matches!(locked, Err(TryLockError::WouldBlock))
    });
    match locked {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(DataError::InUse { dir: root.to_owned(), pid: running_process_id(root) }),
        Err(TryLockError::Error(cause)) => Err(io_at(&path)(cause)),
    }
}

/// Returns the ID of the process that runs the cluster, according to `run.json`.
fn running_process_id(root: &Path) -> Option<u32> {
    let text = std::fs::read(root.join("run.json")).ok()?;
    let run: serde_json::Value = serde_json::from_slice(&text).ok()?;
    u32::try_from(run["pid"].as_u64()?).ok()
}

fn absolute(path: &Path) -> Result<PathBuf, DataError> {
    std::path::absolute(path).map_err(io_at(path))
}

/// Returns a function that converts an I/O error at `path` to a [`DataError`].
pub fn io_at(path: &Path) -> impl FnOnce(io::Error) -> DataError {
    let path = path.to_owned();
    move |cause| DataError::Io { path, cause }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod regions_tests;
