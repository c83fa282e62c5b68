//! Reads and writes `cluster.json`, the *manifest*, which stores the cluster's ID, Regions, nodes and ports
//! between runs.
//!
//! The file is replaced atomically, and a spare copy allows it to be restored if it is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use keyrum_terminal::output;
use keyrum_types::{Entropy, NodeId, Region, hex};
use serde::{Deserialize, Serialize};

use super::{DataDir, DataError, find_node_data, io_at};
use crate::files;
use crate::ports;
use crate::topology::{Address, Topology, localhost};

/// The format version of `cluster.json`.
const FORMAT: u32 = 1;

/// The contents of `cluster.json`.
///
/// The topology describes the cluster that the user requested. The manifest describes the cluster that exists,
/// including the ports that were chosen and the nodes and Regions that were added or removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterManifest {
    /// The file's format version.
    format: u32,
    /// The cluster's ID, which appears in its certificates: 32 hex digits, generated when the directory was created.
    pub cluster_id: String,
    /// Whether a reset has begun and not finished. If so, any remaining data of the nodes is invalid.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resetting: bool,
    /// Whether the nodes' history has a size limit by default. Directories that predate this default keep all history.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bounded_history: bool,
    /// The Regions, in the topology's order.
    pub regions: Vec<ManifestRegion>,
    /// The Regions that an operator removed. Their names are never used again, even if a topology still has them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed_regions: BTreeSet<Region>,
}

/// A Region's entry in `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ManifestRegion {
    /// The Region's name.
    pub name: Region,
    /// The nodes that the topology specified when the Region was created.
    #[serde(rename = "founders")]
    pub initial_members: Vec<NodeId>,
    /// Whether the Region's Raft group has been bootstrapped. From then on no node may bootstrap it again, not even a
    /// node that has lost its data.
    #[serde(rename = "founded")]
    pub bootstrapped: bool,
    /// The public half of the Region's key pair in base64, recorded when the Region was created. Other Regions wrap key
    /// material for this key. A manifest that predates Region keys has `None` until the cluster's next start.
    #[serde(default)]
    pub public_key: Option<String>,
    /// The Region's current nodes.
    pub nodes: Vec<ManifestNode>,
    /// The IDs of removed nodes. An ID is never reused.
    pub removed: Vec<NodeId>,
    /// Whether the Region was added after the cluster was created. A topology need not list such a Region, and the
    /// other Regions learn of it only after its bootstrap.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "joined")]
    pub is_added_later: bool,
}

impl ManifestRegion {
    /// Returns the entry of a Region that has never been started. Its nodes have no ports yet.
    pub(super) fn new(name: &Region, initial_members: Vec<NodeId>, is_added_later: bool) -> Self {
        let nodes = initial_members.iter().copied().map(ManifestNode::without_ports);
        Self {
            name: name.clone(),
            nodes: nodes.collect(),
            initial_members,
            public_key: None,
            bootstrapped: false,
            removed: Vec::new(),
            is_added_later,
        }
    }

    /// Returns whether the other Regions may know this Region. An added Region is hidden until its bootstrap.
    pub(super) fn is_visible_to_others(&self) -> bool {
        self.bootstrapped || !self.is_added_later
    }
}

/// A node's entry in `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ManifestNode {
    /// The node's ID.
    pub id: NodeId,
    /// The address at which other nodes and clients reach the node.
    #[serde(default = "localhost", skip_serializing_if = "is_localhost")]
    pub address: Address,
    /// The IP address on which the node listens, if that differs from `address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bind: Option<IpAddr>,
    /// The port of the KMS API.
    pub api: u16,
    /// The port for connections from other nodes.
    pub peer: u16,
    /// The port of the admin API.
    pub admin: u16,
    /// Whether the node has had data. If so, it must not start without that data, because it may have voted.
    pub started: bool,
}

impl ManifestNode {
    /// Returns the entry of a node that has never been started.
    pub(super) fn without_ports(id: NodeId) -> Self {
        Self { id, address: localhost(), bind: None, api: 0, peer: 0, admin: 0, started: false }
    }

    /// Returns the `HOST:PORT` of the node's KMS API.
    pub fn api_address(&self) -> String {
        self.address.with_port(self.api)
    }

    /// Returns the `HOST:PORT` at which other nodes reach the node.
    pub fn peer_address(&self) -> String {
        self.address.with_port(self.peer)
    }

    /// Returns the `HOST:PORT` of the node's admin API.
    pub fn admin_address(&self) -> String {
        self.address.with_port(self.admin)
    }

    /// Returns the socket address to which the node binds the given port.
    pub fn listen_address(&self, port: u16) -> SocketAddr {
        (self.bound_ip(), port).into()
    }

    /// Returns the socket addresses of the node's API, peer and admin listeners.
    pub fn listeners(&self) -> [SocketAddr; 3] {
        [self.api, self.peer, self.admin].map(|port| self.listen_address(port))
    }

    fn bound_ip(&self) -> IpAddr {
        match (self.bind, &self.address) {
            (Some(ip), _) => ip,
            (None, Address::Ip(ip)) => *ip,
            // A host name may resolve to a different address later, so listen on all addresses.
            (None, Address::Name(_)) => ports::wildcard_address(),
        }
    }

    /// Returns the node's API, peer and admin ports for modification.
    pub(super) fn ports_mut(&mut self) -> [&mut u16; 3] {
        [&mut self.api, &mut self.peer, &mut self.admin]
    }
}

fn is_localhost(address: &Address) -> bool {
    *address == localhost()
}

impl ClusterManifest {
    /// Returns whether any node has a non-loopback address. The nodes may then be on several hosts, each of which has
    /// its own data directory.
    pub fn is_multi_host(&self) -> bool {
        let mut nodes = self.regions.iter().flat_map(|region| &region.nodes);
        nodes.any(|node| !node.address.is_loopback())
    }

    /// Returns the address for a node that is added to a Region of a single-host cluster. This is 127.0.0.1, unless the
    /// Region's nodes have their own loopback addresses. In that case it is the next unused address after theirs.
    pub(super) fn next_address(&self, region: &Region) -> Address {
        let addresses = |region: &ManifestRegion| -> Vec<Ipv4Addr> {
            let nodes = region.nodes.iter();
            let addresses = nodes.filter_map(|node| match node.address {
                Address::Ip(IpAddr::V4(ip)) => Some(ip),
                Address::Ip(IpAddr::V6(_)) | Address::Name(_) => None,
            });
            addresses.collect()
        };
        let used: BTreeSet<_> = self.regions.iter().flat_map(addresses).collect();
        let ours = self.regions.iter().filter(|other| other.name == *region);
        let greatest = ours.flat_map(addresses).max();
        let Some(greatest) = greatest.filter(|ip| *ip != Ipv4Addr::LOCALHOST) else {
            return localhost();
        };
        let mut after = (u32::from(greatest) + 1..).map(Ipv4Addr::from);
        let next = after.find(|address| !used.contains(address));
        let next = next.filter(Ipv4Addr::is_loopback);
        next.map_or_else(localhost, |ip| Address::Ip(ip.into()))
    }

    /// Removes a Region, and records its name so that it is never reused.
    pub(super) fn remove_region(&mut self, name: &Region) {
        self.regions.retain(|region| region.name != *name);
        self.removed_regions.insert(name.clone());
    }

    /// Returns the text of `cluster.json`.
    pub(super) fn render(&self) -> Vec<u8> {
        let mut text = serde_json::to_vec_pretty(self).expect("a manifest can always be serialized as JSON");
        text.push(b'\n');
        text
    }

    /// Returns whether the manifest shows that a node may have run.
    pub fn has_started(&self) -> bool {
        let has_started = |region: &ManifestRegion| region.bootstrapped || region.nodes.iter().any(|node| node.started);
        // In a multi-host cluster, other hosts may already have received their nodes.
        self.resetting || self.is_multi_host() || self.regions.iter().any(has_started)
    }

    /// Returns a human-readable list of the Regions and their initial members.
    pub fn describe(&self) -> String {
        let regions = self.regions.iter().map(|r| (&r.name, r.initial_members.clone()));
        describe(regions)
    }

    /// Returns a human-readable list of the Regions and their current nodes.
    pub fn describe_current(&self) -> String {
        let ids = |region: &ManifestRegion| region.nodes.iter().map(|node| node.id).collect();
        describe(self.regions.iter().map(|r| (&r.name, ids(r))))
    }
}

fn describe<'a>(regions: impl Iterator<Item = (&'a Region, Vec<NodeId>)>) -> String {
    let describe_region = |(name, nodes): (&Region, Vec<NodeId>)| match nodes[..] {
        [only] => format!("{name} (node {only})"),
        _ => {
            let ids: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
            format!("{name} (nodes {})", ids.join(", "))
        }
    };
    match &Vec::from_iter(regions.map(describe_region))[..] {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        regions => regions.concat(),
    }
}

fn requested_nodes(topology: &Topology) -> impl Iterator<Item = (&Region, Vec<NodeId>)> {
    topology.regions.iter().map(|region| {
        let ids = region.nodes.iter().map(|node| node.get_ref().id).collect();
        (region.name.get_ref(), ids)
    })
}

/// Returns the manifest of a new cluster, with a random ID and the topology's Regions and nodes.
pub(super) fn new_manifest(topology: &Topology, entropy: &dyn Entropy) -> ClusterManifest {
    let mut random = [0; 16];
    entropy.fill(&mut random);
    let is_added_later = false;
    let regions = requested_nodes(topology)
        .map(|(name, initial_members)| ManifestRegion::new(name, initial_members, is_added_later));
    ClusterManifest {
        format: FORMAT,
        cluster_id: hex(&random),
        resetting: false,
        bounded_history: true,
        regions: regions.collect(),
        removed_regions: BTreeSet::new(),
    }
}

/// Determines whether a topology may omit the Regions that were added after the cluster was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnlistedRegions {
    /// The omitted Regions run like the others.
    Run,
    /// The topology must list every Region.
    Reject,
}

/// Checks that a topology describes the cluster in the manifest, and returns the Regions that it adds.
///
/// The order of the Regions matters, because the first Region serves unsigned requests. The order of the nodes does
/// not.
pub(super) fn check_topology_and_find_new_regions(
    root: &Path,
    manifest: &ClusterManifest,
    topology: &Topology,
    unlisted: UnlistedRegions,
) -> Result<Vec<ManifestRegion>, DataError> {
    let sorted = |mut ids: Vec<NodeId>| {
        ids.sort_unstable();
        ids
    };
    let existing: BTreeMap<_, _> = manifest.regions.iter().map(|r| (&r.name, r)).collect();
    let mut requested: Vec<_> = requested_nodes(topology).collect();
    requested.retain(|(name, _)| !manifest.removed_regions.contains(*name));
    let names: BTreeSet<_> = requested.iter().map(|(name, _)| *name).collect();
    // The topology must list every required Region, each with its initial members.
    let may_be_omitted = |region: &ManifestRegion| region.is_added_later && unlisted == UnlistedRegions::Run;
    let mut unlisted_regions = manifest.regions.iter().filter(|r| !names.contains(&r.name));
    let omits_required_region = !unlisted_regions.all(may_be_omitted);
    let has_different_nodes = requested.iter().any(|(name, ids)| {
        let region = existing.get(name);
        region.is_some_and(|region| sorted(region.initial_members.clone()) != sorted(ids.clone()))
    });
    // The original Regions must keep their order, and an added Region must not displace the first of them.
    let original_regions = manifest.regions.iter().filter(|region| !region.is_added_later);
    let requested_order = requested.iter().map(|(name, _)| *name);
    let requested_order =
        requested_order.filter(|name| existing.get(name).is_some_and(|region| !region.is_added_later));
    let keeps_order = original_regions.map(|region| &region.name).eq(requested_order);
    let keeps_first_region = requested.first().is_none_or(|(name, _)| {
        manifest.regions.first().is_some_and(|first| first.name == **name || first.is_added_later)
    });

    if omits_required_region || has_different_nodes || !keeps_order || !keeps_first_region {
        let mut description = describe(requested.iter().map(|(name, ids)| (*name, ids.clone())));
        if !omits_required_region && !has_different_nodes {
            description.push_str(" in this order (the order matters: the first Region receives unsigned requests)");
        }
        return Err(DataError::OtherCluster {
            dir: root.to_owned(),
            existing: manifest.describe(),
            requested: description,
        });
    }
    let new = requested.into_iter().filter(|(name, _)| !existing.contains_key(name));
    let is_added_later = true;
    Ok(new.map(|(name, ids)| ManifestRegion::new(name, ids, is_added_later)).collect())
}

/// The name of the manifest's file.
pub(super) const MANIFEST_FILE: &str = "cluster.json";
/// The name of a copy of the manifest, which is used if the manifest is lost or corrupt.
pub(super) const SPARE_MANIFEST_FILE: &str = "cluster.spare.json";

/// Writes the manifest and its spare copy, durably.
pub(super) fn write_manifest(root: &Path, manifest: &ClusterManifest) -> Result<(), DataError> {
    // Whenever a subdirectory with keys is created, the manifest is written too. Hide any such subdirectory from Git.
    super::hide_from_git(root);
    let text = manifest.render();
    let write = |file| files::replace(&root.join(file), &text).map_err(io_at(&root.join(file)));
    write(MANIFEST_FILE)?;
    write(SPARE_MANIFEST_FILE)
}

/// Returns the spare copy if `cluster.json` is missing or is not valid JSON. Returns `None` if no node has data, because
/// then nothing depends on the file. A file from another version of Keyrum is valid JSON, and so does not count as lost.
fn spare_of_lost_manifest(root: &Path) -> Option<ClusterManifest> {
    let is_lost = match std::fs::read(root.join(MANIFEST_FILE)) {
        Ok(text) => serde_json::from_slice::<serde_json::Value>(&text).is_err(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    if !is_lost || find_node_data(root).is_none() {
        return None;
    }
    read_file(root.join(SPARE_MANIFEST_FILE)).ok()?
}

/// Restores a lost `cluster.json` from its spare copy. The caller must hold the directory's lock.
pub(super) fn restore_manifest_from_spare(root: &Path) -> Result<(), DataError> {
    if let Some(spare) = spare_of_lost_manifest(root) {
        write_manifest(root, &spare)?;
        output::print_stderr(&format!(
            "keyrum: cluster.json in {} was missing or corrupt, and has been restored from {SPARE_MANIFEST_FILE}",
            root.display()
        ));
    }
    Ok(())
}

/// Reads the manifest, or its spare copy if it is lost. Writes nothing, because the directory may be in use or
/// may be being deleted.
pub(super) fn read_manifest(root: &Path) -> Result<Option<ClusterManifest>, DataError> {
    match read_file(root.join(MANIFEST_FILE)) {
        Ok(Some(manifest)) => Ok(Some(manifest)),
        lost => spare_of_lost_manifest(root).map_or(lost, |spare| Ok(Some(spare))),
    }
}

/// Reads a manifest from a file. Returns `None` if the file does not exist.
fn read_file(file: PathBuf) -> Result<Option<ClusterManifest>, DataError> {
    let text = match std::fs::read(&file) {
        Ok(text) => text,
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(cause) => return Err(io_at(&file)(cause)),
    };
    match serde_json::from_slice::<ClusterManifest>(&text) {
        Ok(manifest) if manifest.format == FORMAT => Ok(Some(manifest)),
        Ok(manifest) => Err(DataError::Unreadable {
            file,
            what: format!("its format version {} is not supported", manifest.format),
        }),
        Err(error) => Err(DataError::Unreadable { file, what: error.to_string() }),
    }
}

impl DataDir {
    /// Rewrites `cluster.json` if it is missing or differs from the manifest in memory, and returns whether it did.
    /// Only the process that holds the directory's lock changes the manifest, so the manifest in memory is
    /// authoritative.
    pub fn ensure_manifest_saved(&self) -> Result<bool, DataError> {
        match read_file(self.root.join(MANIFEST_FILE)) {
            Ok(Some(stored)) if stored == self.manifest => {
                // The spare copy is behind if only its write failed. Nothing depends on it yet, so an error is ignored.
                let spare = read_file(self.root.join(SPARE_MANIFEST_FILE));
                if spare.is_ok_and(|spare| spare.is_some_and(|spare| spare != stored)) {
                    let _ = self.save();
                }
                Ok(false)
            }
            _ => self.save().map(|()| true),
        }
    }
}
