//! Returns the paths in a data directory, and looks up its Regions and nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use keyrum_consensus::Voters;
use keyrum_crypto::RegionPublicKey;
use keyrum_peers::NodeName;
use keyrum_types::{NodeId, Region};

use super::{ClusterManifest, DataDir, DataError, ManifestNode, ManifestRegion, REGION_KEY, left_file};
use crate::topology::localhost;

impl DataDir {
    /// Returns the directory's absolute path.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the contents of `cluster.json`.
    pub fn manifest(&self) -> &ClusterManifest {
        &self.manifest
    }

    /// Returns the directory of the certificates.
    pub fn certs(&self) -> PathBuf {
        Self::certs_in(&self.root)
    }

    /// Returns the directory of the certificates of the data directory `root`, without reading anything.
    pub fn certs_in(root: &Path) -> PathBuf {
        root.join("certs")
    }

    /// Returns the path of `run.json`, in which a running cluster publishes its addresses.
    pub fn run_file(&self) -> PathBuf {
        self.root.join("run.json")
    }

    /// Returns the path of the file with a Region's domain key, the root key that encrypts the Region's secrets.
    pub fn domain_key_file(&self, region: &Region) -> PathBuf {
        self.root.join(region.as_str()).join("domain.key")
    }

    /// Returns the path of a Region key file. Other Regions wrap material for this key.
    pub fn region_key_file(&self, region: &Region) -> PathBuf {
        self.root.join(region.as_str()).join(REGION_KEY)
    }

    /// Returns the public keys of the Regions that the Region `own` knows, including its own. Each key was *pinned*,
    /// that is, recorded in `cluster.json`, when its Region was created.
    pub fn pinned_keys(&self, own: &Region) -> Result<BTreeMap<Region, RegionPublicKey>, DataError> {
        let pinned = |region: &ManifestRegion| {
            let text = region.public_key.as_deref().unwrap_or_default();
            let key = text.parse().map_err(|error| DataError::Unreadable {
                file: self.root.join("cluster.json"),
                what: format!("public_key of {}: {error}", region.name),
            })?;
            Ok((region.name.clone(), key))
        };
        let known = self.manifest.regions.iter();
        let known = known.filter(|region| region.name == *own || region.is_visible_to_others());
        known.map(pinned).collect()
    }

    /// Returns a node's directory.
    pub fn node_dir(&self, node: &NodeName) -> PathBuf {
        self.root.join(node.region.as_str()).join(format!("node-{}", node.id))
    }

    /// Returns the directory of a node's store, which holds its log, snapshots and history.
    pub fn store(&self, node: &NodeName) -> PathBuf {
        self.node_dir(node).join("store")
    }

    /// Returns the path of the marker file that shows that a node has had a store. The file is outside the store, so
    /// that it survives the store's deletion.
    pub fn store_marker_file(&self, node: &NodeName) -> PathBuf {
        self.node_dir(node).join("started")
    }

    /// Returns the path of the marker file that shows that a founding node has never participated in Raft. The node
    /// deletes the file before it does, and a lost directory takes the file with it.
    pub fn founder_marker_file(&self, node: &NodeName) -> PathBuf {
        self.node_dir(node).join("founder")
    }

    /// Returns the path of the file with a restored node's initial state. The node deletes the file once it has
    /// installed that state.
    pub fn restored_state_file(&self, node: &NodeName) -> PathBuf {
        self.node_dir(node).join("restored.state")
    }

    /// Returns the path of the file with the number of a node's last start. The file is outside the node's directory,
    /// so that it survives when that directory is deleted or restored from a backup.
    pub fn last_start_file(&self, node: &NodeName) -> PathBuf {
        let name = format!("node-{}.start", node.id);
        self.root.join(node.region.as_str()).join(name)
    }

    /// Returns the path of the marker file that shows that a node has left its Raft group. The file survives when the
    /// node's directory is deleted, or an older `cluster.json` is restored.
    pub fn left_file(&self, node: &NodeName) -> PathBuf {
        left_file(&self.root, &node.region, node.id)
    }

    /// Returns the number of a node's last start, or 0 if it is unknown.
    pub fn last_start(&self, node: &NodeName) -> u64 {
        let text = std::fs::read_to_string(self.last_start_file(node)).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    /// Returns whether a node has had a store and has lost it. Such a node may have voted, so it must not start.
    pub fn has_lost_data(&self, node: &NodeName) -> bool {
        let is_recorded = self.node(node).is_some_and(|entry| entry.started);
        // A file that cannot be inspected is assumed to exist. Opening the store then reports the error.
        let exists = |file: PathBuf| file.try_exists().unwrap_or(true);
        let started = is_recorded || exists(self.last_start_file(node)) || exists(self.store_marker_file(node));
        started && !self.has_store(node)
    }

    /// Returns the nodes of a Region that have lost their data.
    pub fn nodes_with_lost_data(&self, region: &Region) -> Vec<NodeName> {
        let mut nodes = self.nodes();
        nodes.retain(|node| node.region == *region && self.has_lost_data(node));
        nodes
    }

    /// Returns whether the nodes that satisfy `is_present` are a quorum of a Region's recorded nodes.
    pub(crate) fn is_quorum(&self, region: &Region, is_present: impl Fn(&NodeName) -> bool) -> bool {
        let mut nodes = self.nodes();
        nodes.retain(|node| node.region == *region);
        let voters: Voters = nodes.iter().map(|node| node.id).collect();
        voters.is_quorum(|id| nodes.iter().any(|node| node.id == id && is_present(node)))
    }

    /// Returns whether a node has a store. This checks for the `mark` file, which a store creates before it writes any
    /// data.
    pub(crate) fn has_store(&self, node: &NodeName) -> bool {
        let mark = self.store(node).join("mark");
        mark.try_exists().unwrap_or(true)
    }

    /// Returns the `HOST:PORT` of a node's admin API. For an unknown node, the port is 0, on which nothing listens.
    pub fn admin_address(&self, node: &NodeName) -> String {
        let unreachable = || localhost().with_port(0);
        self.node(node).map_or_else(unreachable, |entry| entry.admin_address())
    }

    /// Returns the path of a node's admin token.
    pub fn admin_token_file(&self, node: &NodeName) -> PathBuf {
        self.node_dir(node).join("admin.token")
    }

    /// Returns a node's entry in the manifest, which has its address and ports.
    pub fn node(&self, node: &NodeName) -> Option<ManifestNode> {
        let region = self.region(&node.region)?;
        region.nodes.iter().find(|entry| entry.id == node.id).cloned()
    }

    /// Returns a Region's entry in the manifest.
    pub fn region(&self, name: &Region) -> Option<&ManifestRegion> {
        self.manifest.regions.iter().find(|region| region.name == *name)
    }

    /// Returns the nodes of all Regions, in the order of `cluster.json`.
    pub fn nodes(&self) -> Vec<NodeName> {
        let names_in = |region: &ManifestRegion| -> Vec<NodeName> {
            let name = |node: &ManifestNode| NodeName { region: region.name.clone(), id: node.id };
            region.nodes.iter().map(name).collect()
        };
        self.manifest.regions.iter().flat_map(names_in).collect()
    }

    /// Returns the peer address of each node of a Region.
    pub fn peers(&self, region: &Region) -> BTreeMap<NodeId, String> {
        let nodes = self.region(region).map_or(&[][..], |region| &region.nodes);
        nodes.iter().map(|node| (node.id, node.peer_address())).collect()
    }

    /// Returns the peer addresses of the nodes of all other Regions, except added Regions that are not bootstrapped
    /// yet.
    pub fn remote_regions(&self, region: &Region) -> BTreeMap<Region, BTreeMap<NodeId, String>> {
        let others = self.manifest.regions.iter();
        let others = others.filter(|other| other.name != *region && other.is_visible_to_others());
        others.map(|other| (other.name.clone(), self.peers(&other.name))).collect()
    }
}
