//! The data folder: which cluster lives in it, and what each node needs to find there.
//!
//! ```text
//! DIR/.gitignore                keeps the private keys out of Git
//! DIR/lock                      held by the `dev` or `cluster up` that uses the folder
//! DIR/cluster.json              the cluster's id, its Regions, nodes and chosen ports
//! DIR/cluster.spare.json        the same, for when that is lost
//! DIR/topology.toml             what the nodes of a running `cluster up` go by
//! DIR/run.json                  while it runs: endpoint, listeners, processes
//! DIR/domain-key.rotating       which Regions a rotation of several has begun, until all are done
//! DIR/certs/                    the cluster's certificate authority and the nodes' certificates,
//!                               which `cluster certs` replaces while they run
//! DIR/key-stores/               the keys, credentials and faults of the mock XKS proxy and the mock HSMs
//! DIR/<region>/domain.key       the Region's root secret; which version of it seals is noted beside it, in
//!                               .domain.key.seals
//! DIR/<region>/region.key       unwraps what other Regions send; its public half is in cluster.json
//! DIR/<region>/node-<id>.start  the number of the node's last start, beside its folder: one that is gone
//!                               or was put back from an older copy shows
//! DIR/<region>/node-<id>.left   there once the node has left its Region's group: an older cluster.json that is
//!                               put back does not know
//! DIR/<region>/node-<id>/store/ the node's log, snapshots and history
//! DIR/<region>/node-<id>/started     there once the node has had a store
//! DIR/<region>/node-<id>/restored.state  the Region's state from a backup, until the node first starts
//! DIR/<region>/node-<id>/admin.token
//! DIR/<region>/node-<id>/output what the node's process printed, under `cluster up`
//! ```
//!
//! Everything in it is readable by its owner only.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyrum_peers::NodeName;
use keyrum_types::{Entropy, NodeId, Region, hex};

use crate::files;
use crate::ports::{self, Ports};
use crate::topology::Topology;

mod bundle;
mod copying;
mod error;
mod exchange;
mod file_list;
mod founding;
mod gitignore;
mod image;
mod joining;
mod look;
mod omitted;
mod own_keys;
mod record;
mod restoring;
mod secret_files;
mod settling;
mod snapshot;
mod spread;
mod unknown;
mod verification;

pub use bundle::{Bundle, BundleError, TOPOLOGY};
pub use copying::{Copying, Stop};
pub use error::DataError;
pub use exchange::{MembershipGossip, NodePlace};
pub use file_list::FileList;
pub use gitignore::{hide_from_git, hide_xks_proxy_from_git, is_empty_directory};
pub(crate) use image::read_restored_state;
pub use image::{BackupFile, ClusterImage, LogEnd};
pub use record::{NodeRecord, Record, RegionRecord, Unnamed};
pub use restoring::Layout;
pub use secret_files::{SecretFiles, SecretFilesRequest, WrappedFiles};
pub use snapshot::DataSnapshot;
pub use verification::{KeyProof, Requirements, Verification};

use record::{SPARE, mend_record, new_record, newcomers, read_record, write_record};

/// How long a process that was killed may hold the folder: the system first frees its memory. One that is alive is
/// only told of after this time.
const KILLED_WAIT: Duration = Duration::from_secs(2);

/// The file's name beside `domain.key`.
const REGION_KEY: &str = "region.key";

/// A data folder whose cluster is known.
#[derive(Debug)]
pub struct DataFolder {
    root: PathBuf,
    record: Record,
    /// Whether this call made the cluster.
    fresh: bool,
    /// What was there before this call.
    before: Before,
    /// Those of its nodes.
    ports: Ports,
    /// Held while the folder is used by this process as a whole.
    _lock: Option<File>,
}

impl DataFolder {
    /// Takes the folder for this process alone, makes the cluster in it if there is none, and
    /// sees that every node has ports nobody else listens on.
    pub fn claim(
        root: &Path,
        topology: &Topology,
        unnamed: Unnamed,
        entropy: &dyn Entropy,
    ) -> Result<Self, DataError> {
        let root = absolute(root)?;
        // Before anything is written: a new cluster would lock its nodes out of their data.
        record_or_empty(&root)?;
        let before = Before::of(&root);
        files::private_folder(&root).map_err(io_at(&root))?;
        let lock = lock(&root)?;
        hide_from_git(&root);
        let mut joining = Vec::new();
        let mut found = read_record(&root)?;
        if let Some(record) = &mut found {
            unknown::adopt(&root, record)?;
        }
        if let Some(record) = &found {
            Self::check_spread(&root, record, topology)?;
        }
        let (record, fresh) = match found {
            Some(mut record) => match joining::prepare(&root, &mut record, topology, unnamed) {
                Ok(new) => {
                    joining = new;
                    (record, false)
                }
                // A start that failed before it had a node commits nobody to what it asked for.
                Err(_) if !record.is_begun() && data_in(&root).is_none() => {
                    let mut new = new_record(topology, entropy);
                    // There are certificates for it.
                    new.cluster_id = record.cluster_id;
                    (new, true)
                }
                Err(other) => return Err(other),
            },
            None => (new_record(topology, entropy), true),
        };
        let mut folder = Self {
            root,
            record,
            fresh,
            before,
            ports: Ports::default(),
            _lock: Some(lock),
        };
        let settled = folder
            .make_domain_keys(&joining, entropy)
            .and_then(|()| folder.settle(topology, entropy));
        match settled {
            Ok(()) => Ok(folder),
            Err(error) => {
                folder.discard();
                Err(error)
            }
        }
    }

    fn settle(&mut self, topology: &Topology, entropy: &dyn Entropy) -> Result<(), DataError> {
        self.settle_ports(topology, entropy)?;
        if self.record.resetting {
            self.finish_reset(entropy)
        } else {
            self.establish(entropy)
        }
    }

    /// After a start that failed before it had a node: leaves nothing where nothing was. What
    /// cannot be removed does no harm.
    pub fn discard(&self) {
        if self.before == Before::Something || data_in(&self.root).is_some() {
            return;
        }
        let regions = self.record.regions.iter().map(|r| r.name.as_str());
        // The record first: without it, what is left counts for nothing.
        let names = [
            "cluster.json",
            SPARE,
            "topology.toml",
            "certs",
            "key-stores",
        ]
        .into_iter();
        for name in names.chain(regions).chain(["lock"]) {
            let _ = files::remove_all(&self.root.join(name));
        }
        gitignore::remove_if_alone(&self.root);
        if self.before == Before::NoFolder {
            let _ = std::fs::remove_dir(&self.root);
        }
    }

    /// Makes the secrets the nodes need, then remembers the cluster: a crash on the way leaves a
    /// folder that still counts as fresh, or as being reset.
    fn establish(&mut self, entropy: &dyn Entropy) -> Result<(), DataError> {
        // What other machines run needs nothing here, once they have it.
        let own = match self.fresh {
            true => self.nodes(),
            false => self.own_nodes(),
        };
        self.ensure_certs_of(&own)?;
        let names = self.record.regions.iter().map(|region| region.name.clone());
        for (at, name) in names.collect::<Vec<_>>().iter().enumerate() {
            let path = self.domain_key(name);
            // Only a new Region draws a domain key: a lost one cannot be replaced, not even in a restore, and the
            // nodes say so.
            if self.fresh && !self.record.regions[at].founded && !path.exists() {
                self.make_domain_keys(std::slice::from_ref(name), entropy)?;
            }
            // Likewise, but a cluster made before Regions had one gets it now.
            let pinned = &mut self.record.regions[at].public_key;
            if pinned.is_none() {
                let path = self.root.join(name.as_str()).join(REGION_KEY);
                let key = match path.exists() {
                    true => keyrum_crypto::load_region_key(&path)?,
                    false => keyrum_crypto::create_region_key(&path, entropy)?,
                };
                *pinned = Some(key.public().to_string());
            }
        }
        for node in &own {
            self.prepare_node(node, entropy)?;
        }
        self.record.resetting = false;
        self.save()?;
        self.fresh = false;
        Ok(())
    }

    /// Makes the certificates that are missing.
    pub fn ensure_certs(&self) -> Result<(), DataError> {
        self.ensure_certs_of(&self.own_nodes())
    }

    /// Reads a folder that a running or former `cluster up` made, for one of its nodes.
    pub fn of_node(root: &Path, node: &NodeName) -> Result<Self, DataError> {
        let folder = Self::look(root)?;
        if folder.record.resetting {
            return Err(DataError::Resetting {
                folder: folder.root,
            });
        }
        folder.check_not_removed(&node.region)?;
        if folder.node(node).is_none() {
            return Err(folder.no_such_node(node));
        }
        if !folder.is_own(node) {
            folder.check_certificates()?;
            let own: Vec<_> = folder.own_nodes().iter().map(NodeName::to_string).collect();
            return Err(DataError::ElsewhereNode {
                own: own.join(", "),
                folder: folder.root,
                node: node.clone(),
            });
        }
        Ok(folder)
    }

    fn no_such_node(&self, node: &NodeName) -> DataError {
        DataError::NoSuchNode {
            held: self.record.describe_now(),
            folder: self.root.clone(),
            node: node.clone(),
        }
    }

    /// Reads a folder without taking it.
    pub fn look(root: &Path) -> Result<Self, DataError> {
        let root = absolute(root)?;
        match record_or_empty(&root)? {
            Some(record) => Ok(Self::in_memory(root, record)),
            None => Err(DataError::Empty { folder: root }),
        }
    }

    fn in_memory(root: PathBuf, record: Record) -> Self {
        Self {
            root,
            record,
            fresh: false,
            before: Before::Something,
            ports: Ports::default(),
            _lock: None,
        }
    }

    /// Makes what a node needs before it first starts: its folder and its admin token.
    pub fn prepare_node(&self, node: &NodeName, entropy: &dyn Entropy) -> Result<(), DataError> {
        let folder = self.node_folder(node);
        files::private_folder(&folder).map_err(io_at(&folder))?;
        let token = self.admin_token(node);
        if !token.exists() {
            let mut random = [0; 32];
            entropy.fill(&mut random);
            // At once: a crash must not leave a token that opens to nobody.
            files::replace(&token, hex(&random).as_bytes()).map_err(io_at(&token))?;
        }
        Ok(())
    }

    /// Remembers that every Region has been founded, and which nodes have data.
    pub fn note_founded(&mut self) -> Result<(), DataError> {
        let before = self.record.clone();
        let begun: Vec<bool> = self
            .nodes()
            .iter()
            .map(|node| self.has_store(node))
            .collect();
        let mut begun = begun.into_iter();
        for region in &mut self.record.regions {
            region.founded = true;
            for node in &mut region.nodes {
                node.started |= begun.next().unwrap_or(false);
            }
        }
        if self.record == before {
            Ok(())
        } else {
            self.save()
        }
    }

    /// Removes every key and all history: as if the cluster had never been started. Its ids,
    /// ports and certificates stay. No node may run. If it is cut short, whoever claims the folder
    /// next finishes it.
    pub fn reset(&mut self, entropy: &dyn Entropy) -> Result<(), DataError> {
        self.begin_reset()?;
        self.finish_reset(entropy)
    }

    /// Remembers, before anything is removed, that all of it goes: a part of it would be data that
    /// a node lost.
    fn begin_reset(&mut self) -> Result<(), DataError> {
        self.record.resetting = true;
        for region in &mut self.record.regions {
            region.founded = false;
            region
                .nodes
                .iter_mut()
                .for_each(|node| node.started = false);
        }
        self.save()
    }

    /// Removes what a reset has left, then makes the cluster anew.
    fn finish_reset(&mut self, entropy: &dyn Entropy) -> Result<(), DataError> {
        self.remove_keys_and_history()?;
        self.draw_locked_region_keys_again()?;
        self.fresh = true;
        self.establish(entropy)
    }

    fn remove_keys_and_history(&self) -> Result<(), DataError> {
        let users = crate::key_stores::mock_hsm_users(&self.root);
        for path in self.keys_and_history().into_iter().chain(users) {
            files::remove_all(&path).map_err(io_at(&path))?;
        }
        Ok(())
    }

    /// A Region's key that is locked opens with the domain key that a reset removes.
    fn draw_locked_region_keys_again(&mut self) -> Result<(), DataError> {
        for at in 0..self.record.regions.len() {
            let path = self.region_key(&self.record.regions[at].name);
            let read = keyrum_crypto::load_region_key(&path);
            if matches!(read, Err(keyrum_crypto::KeyFileError::Locked { .. })) {
                // First what says that it is to be there.
                self.record.regions[at].public_key = None;
                self.save()?;
                files::remove_all(&path).map_err(io_at(&path))?;
            }
        }
        Ok(())
    }

    /// What a reset removes.
    fn keys_and_history(&self) -> Vec<PathBuf> {
        let of_node = |node| {
            [
                self.start_file(&node),
                self.started_file(&node),
                self.restored_state(&node),
                self.store(&node),
            ]
        };
        let of_region = |region: &RegionRecord| self.domain_key(&region.name);
        let nodes = self.nodes().into_iter().flat_map(of_node);
        nodes
            .chain(self.record.regions.iter().map(of_region))
            .collect()
    }

    /// Whether a node of this name can be added.
    pub fn check_unused(&self, node: &NodeName) -> Result<(), DataError> {
        let region = self
            .region(&node.region)
            .ok_or_else(|| DataError::NoSuchRegion {
                region: node.region.clone(),
            })?;
        let used =
            |id: NodeId| region.nodes.iter().any(|n| n.id == id) || region.removed.contains(&id);
        if used(node.id) {
            let next = (1..).find(|&id| !used(id)).expect("ids do not run out");
            let next = NodeName {
                region: node.region.clone(),
                id: next,
            };
            return Err(DataError::IdUsed {
                node: node.clone(),
                next,
            });
        }
        Ok(())
    }

    /// Remembers a new node, with ports for it.
    pub fn add_node(
        &mut self,
        node: &NodeName,
        entropy: &dyn Entropy,
    ) -> Result<NodeRecord, DataError> {
        self.check_unused(node)?;
        let mut record = NodeRecord::without_ports(node.id);
        record.address = self.record.next_address(&node.region);
        let ip = record.listens_at(0).ip();
        for port in record.ports_mut() {
            *port = self.ports.free(ip, entropy)?;
        }
        let region = self.region_mut(&node.region)?;
        region.nodes.push(record.clone());
        self.save()?;
        Ok(record)
    }

    /// Forgets a node, but never its id.
    pub fn remove_node(&mut self, node: &NodeName) -> Result<(), DataError> {
        let left = self.left_file(node);
        files::touch(&left).map_err(io_at(&left))?;
        let region = self.region_mut(&node.region)?;
        region.nodes.retain(|record| record.id != node.id);
        region.removed.push(node.id);
        self.save()
    }

    /// Forgets a node that its group never heard of, with all it has: as if it had never been
    /// added.
    pub fn unmake_node(&mut self, node: &NodeName) -> Result<(), DataError> {
        self.remove_data(node)?;
        let region = self.region_mut(&node.region)?;
        region.nodes.retain(|record| record.id != node.id);
        self.save()
    }

    /// Removes a node's own folder, and what tells that there was one.
    pub fn remove_data(&self, node: &NodeName) -> Result<(), DataError> {
        for path in [self.start_file(node), self.node_folder(node)] {
            files::remove_all(&path).map_err(io_at(&path))?;
        }
        Ok(())
    }

    fn region_mut(&mut self, name: &Region) -> Result<&mut RegionRecord, DataError> {
        let region = self
            .record
            .regions
            .iter_mut()
            .find(|region| region.name == *name);
        region.ok_or_else(|| DataError::NoSuchRegion {
            region: name.clone(),
        })
    }

    fn save(&self) -> Result<(), DataError> {
        write_record(&self.root, &self.record)
    }
}

/// What was where a data folder is to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Before {
    NoFolder,
    EmptyFolder,
    Something,
}

impl Before {
    fn of(root: &Path) -> Self {
        match root.try_exists() {
            Ok(false) => Self::NoFolder,
            _ if is_empty_directory(root) => Self::EmptyFolder,
            _ => Self::Something,
        }
    }
}

/// The record of the cluster in a folder, `None` if no cluster ever ran there.
fn record_or_empty(root: &Path) -> Result<Option<Record>, DataError> {
    mend_record(root)?;
    let record = read_record(root)?;
    match data_in(root).filter(|_| record.is_none()) {
        Some(data) => Err(DataError::RecordGone {
            folder: root.to_owned(),
            data,
        }),
        None => Ok(record),
    }
}

/// Where a node has or had data, if one of them has, without a record of which there are.
fn data_in(root: &Path) -> Option<PathBuf> {
    let nodes = below(root).into_iter().flat_map(|region| below(&region));
    nodes.into_iter().find(|node| has_data(node))
}

/// Whether a node of a Region has or had data, without a record of which there are.
fn data_in_region(root: &Path, region: &Region) -> bool {
    below(&root.join(region.as_str()))
        .iter()
        .any(|node| has_data(node))
}

fn below(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

fn left_file(root: &Path, region: &Region, node: NodeId) -> PathBuf {
    root.join(region.as_str()).join(format!("node-{node}.left"))
}

fn has_data(node: &Path) -> bool {
    node.join("started").exists() || node.join("store").join("mark").exists()
}

/// Whether a process has a folder for itself.
pub fn is_held(root: &Path) -> bool {
    let file = File::open(root.join("lock"));
    // What cannot be looked at may be held. A lock that was had for the look goes with the file.
    !matches!(file.map(|file| file.try_lock_shared()), Ok(Ok(())))
}

fn lock(root: &Path) -> Result<File, DataError> {
    lock_within(root, KILLED_WAIT)
}

/// Locks the directory, and waits up to `limit` for another process to release it.
fn lock_within(root: &Path, limit: Duration) -> Result<File, DataError> {
    let path = root.join("lock");
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path)
        .map_err(io_at(&path))?;
    let mut locked = Err(TryLockError::WouldBlock);
    ports::wait_for_killed(limit, || {
        locked = file.try_lock();
        !matches!(locked, Err(TryLockError::WouldBlock))
    });
    match locked {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            let run = std::fs::read(root.join("run.json")).ok();
            let run: Option<serde_json::Value> =
                run.and_then(|text| serde_json::from_slice(&text).ok());
            let pid = run
                .and_then(|run| run["pid"].as_u64())
                .and_then(|pid| pid.try_into().ok());
            Err(DataError::InUse {
                folder: root.to_owned(),
                pid,
            })
        }
        Err(TryLockError::Error(cause)) => Err(io_at(&path)(cause)),
    }
}

fn absolute(path: &Path) -> Result<PathBuf, DataError> {
    std::path::absolute(path).map_err(io_at(path))
}

/// Says where the system refused something.
pub fn io_at(path: &Path) -> impl FnOnce(io::Error) -> DataError {
    let path = path.to_owned();
    move |cause| DataError::Io { path, cause }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod joining_tests;
