//! What a data folder has, and where.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use keyrum_crypto::RegionPublicKey;
use keyrum_peers::NodeName;
use keyrum_types::{NodeId, Region};

use super::{DataError, DataFolder, NodeRecord, REGION_KEY, Record, RegionRecord, left_file};
use crate::topology::localhost;

impl DataFolder {
    /// Its absolute path.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// What it remembers.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Where the certificates are.
    pub fn certs(&self) -> PathBuf {
        self.root.join("certs")
    }

    /// Where a running cluster says how to reach it.
    pub fn run_file(&self) -> PathBuf {
        self.root.join("run.json")
    }

    /// Where a Region's root secret is.
    pub fn domain_key(&self, region: &Region) -> PathBuf {
        self.root.join(region.as_str()).join("domain.key")
    }

    /// Where the Region's key is that others wrap material to.
    pub fn region_key(&self, region: &Region) -> PathBuf {
        self.root.join(region.as_str()).join(REGION_KEY)
    }

    /// The public keys of the Regions that one of them knows, itself among them, as pinned when
    /// each was made.
    pub fn pinned_keys(
        &self,
        own: &Region,
    ) -> Result<BTreeMap<Region, RegionPublicKey>, DataError> {
        let pinned = |region: &RegionRecord| {
            let text = region.public_key.as_deref().unwrap_or_default();
            let key = text.parse().map_err(|error| DataError::Unreadable {
                file: self.root.join("cluster.json"),
                what: format!("public_key of {}: {error}", region.name),
            })?;
            Ok((region.name.clone(), key))
        };
        let known = self.record.regions.iter();
        let known = known.filter(|region| region.name == *own || region.is_known());
        known.map(pinned).collect()
    }

    /// A node's own folder.
    pub fn node_folder(&self, node: &NodeName) -> PathBuf {
        self.root
            .join(node.region.as_str())
            .join(format!("node-{}", node.id))
    }

    /// Where a node's log, snapshots and history are.
    pub fn store(&self, node: &NodeName) -> PathBuf {
        self.node_folder(node).join("store")
    }

    /// The file that says that a node has had a store. It lies outside the store, so that it
    /// outlives it.
    pub fn started_file(&self, node: &NodeName) -> PathBuf {
        self.node_folder(node).join("started")
    }

    /// Returns the file from which a restored node takes its first state. The node removes it once it has done so.
    pub fn restored_state(&self, node: &NodeName) -> PathBuf {
        self.node_folder(node).join("restored.state")
    }

    /// The file with the number of a node's last start. It lies outside the node's folder, so that it
    /// outlives that, and a copy of it that is put back.
    pub fn start_file(&self, node: &NodeName) -> PathBuf {
        let name = format!("node-{}.start", node.id);
        self.root.join(node.region.as_str()).join(name)
    }

    /// The file that says that a node has left its group. It outlives the node's folder, and a copy of
    /// `cluster.json` that is put back.
    pub fn left_file(&self, node: &NodeName) -> PathBuf {
        left_file(&self.root, &node.region, node.id)
    }

    /// The number of a node's last start, 0 if it is not known.
    pub fn last_start(&self, node: &NodeName) -> u64 {
        let text = std::fs::read_to_string(self.start_file(node)).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    /// Whether a node has had a store and has none now. It may have voted, so it must not start.
    pub fn is_gone(&self, node: &NodeName) -> bool {
        let noted = self.node(node).is_some_and(|record| record.started);
        // What cannot be looked at is not known to be missing; opening the store says why.
        let there = |file: PathBuf| file.try_exists().unwrap_or(true);
        let started = noted || there(self.start_file(node)) || there(self.started_file(node));
        started && !self.has_store(node)
    }

    /// The nodes of a Region whose data is gone.
    pub fn gone(&self, region: &Region) -> Vec<NodeName> {
        let mut nodes = self.nodes();
        nodes.retain(|node| node.region == *region && self.is_gone(node));
        nodes
    }

    /// Whether a node's store was ever opened: the store makes its mark before anything else
    /// counts.
    pub(super) fn has_store(&self, node: &NodeName) -> bool {
        let mark = self.store(node).join("mark");
        mark.try_exists().unwrap_or(true)
    }

    /// Where a node answers operators, `HOST:PORT`; port 0, where nobody listens, if it is unknown.
    pub fn admin_at(&self, node: &NodeName) -> String {
        let nobody = || localhost().with_port(0);
        self.node(node)
            .map_or_else(nobody, |record| record.admin_at())
    }

    /// Where a node's admin token is.
    pub fn admin_token(&self, node: &NodeName) -> PathBuf {
        self.node_folder(node).join("admin.token")
    }

    /// A node's address and ports.
    pub fn node(&self, node: &NodeName) -> Option<NodeRecord> {
        let region = self.region(&node.region)?;
        region
            .nodes
            .iter()
            .find(|record| record.id == node.id)
            .cloned()
    }

    /// A Region's part of the record.
    pub fn region(&self, name: &Region) -> Option<&RegionRecord> {
        self.record
            .regions
            .iter()
            .find(|region| region.name == *name)
    }

    /// Every node of every Region, in order.
    pub fn nodes(&self) -> Vec<NodeName> {
        let of = |region: &RegionRecord| -> Vec<NodeName> {
            let name = |node: &NodeRecord| NodeName {
                region: region.name.clone(),
                id: node.id,
            };
            region.nodes.iter().map(name).collect()
        };
        self.record.regions.iter().flat_map(of).collect()
    }

    /// Where the nodes of a Region listen for each other.
    pub fn peers(&self, region: &Region) -> BTreeMap<NodeId, String> {
        let nodes = self.region(region).map_or(&[][..], |region| &region.nodes);
        nodes.iter().map(|node| (node.id, node.peer_at())).collect()
    }

    /// Where the nodes of the other Regions listen for their peers.
    pub fn neighbours(&self, region: &Region) -> BTreeMap<Region, BTreeMap<NodeId, String>> {
        let others = self.record.regions.iter();
        let others = others.filter(|other| other.name != *region && other.is_known());
        others
            .map(|other| (other.name.clone(), self.peers(&other.name)))
            .collect()
    }
}
