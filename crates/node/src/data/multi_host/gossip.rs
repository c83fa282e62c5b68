//! Synchronizes the hosts' lists of nodes and Regions by gossip, so that each host's `cluster.json` lists all of them.
//!
//! Each host queries another host every few seconds, and `keyrum cluster add` and `keyrum cluster remove` notify all
//! reachable hosts. Node IDs and Region names are never reused and removal is permanent, so the lists converge
//! regardless of the order of updates. Each host is authoritative for the addresses of its own nodes.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use keyrum_peers::certs::{self, CertRequest};
use keyrum_peers::{NodeName, TlsCredentials};
use keyrum_runtime::World;
use keyrum_server::{HostRouteHandler, HostRoutes};
use keyrum_types::Region;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::key_copies::HostKeyFiles;
use crate::data::backup::secret_files::SecretFilesRequest;
use crate::data::manifest::{ClusterManifest, ManifestNode, ManifestRegion, read_manifest};
use crate::data::{DataDir, DataError, io_at, lock};
use crate::files;
use crate::topology::Address;

/// The message that one host sends to another to synchronize their lists of nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MembershipGossip {
    /// The sender's `cluster.json`.
    #[serde(rename = "record")]
    manifest: ClusterManifest,
    /// The nodes that the sender runs. The sender is authoritative for their addresses.
    own: Vec<String>,
    /// The sender's key files. A node of Keyrum 1.10 omits them.
    pub key_files: Option<HostKeyFiles>,
}

impl MembershipGossip {
    /// Returns the nodes that the sender runs.
    pub fn own_nodes(&self) -> Vec<NodeName> {
        self.own.iter().filter_map(|name| name.parse().ok()).collect()
    }

    fn sender_runs(&self, region: &Region, node: &ManifestNode) -> bool {
        self.own.contains(&format!("{region}/{}", node.id))
    }
}

/// The address and ports of a new node that another host will run.
#[derive(Debug, Clone)]
pub struct NodePlacement {
    /// The address at which other hosts reach the node.
    pub address: Address,
    /// The IP address on which the node listens, if that differs from `address`.
    pub bind: Option<IpAddr>,
    /// The API, peer and admin ports. With `None`, they are derived from the ports of the existing nodes.
    pub ports: Option<[u16; 3]>,
}

impl DataDir {
    /// Records a new node that another host will run. By default, the node gets the same ports as its Region's first
    /// node.
    pub fn record_remote_node(root: &Path, node: &NodeName, placement: NodePlacement) -> Result<Self, DataError> {
        Self::update_manifest(root, |data_dir| {
            data_dir.check_unused(node)?;
            let mut entry = ManifestNode::without_ports(node.id);
            let region = data_dir.region_mut(&node.region)?;
            let default_ports = region.nodes.first();
            let default_ports = default_ports.map_or([0; 3], |first| [first.api, first.peer, first.admin]);
            [entry.api, entry.peer, entry.admin] = placement.ports.unwrap_or(default_ports);
            entry.address = placement.address;
            entry.bind = placement.bind;
            let others = data_dir.manifest.regions.iter().flat_map(|region| &region.nodes);
            for other in others.filter(|other| other.address == entry.address) {
                let used_ports = [other.api, other.peer, other.admin];
                let new_ports = [entry.api, entry.peer, entry.admin];
                if let Some(port) = new_ports.into_iter().find(|port| used_ports.contains(port)) {
                    let node = node.clone();
                    return Err(DataError::DuplicatePort { port, node });
                }
            }
            data_dir.region_mut(&node.region)?.nodes.push(entry);
            Ok(())
        })
    }

    /// Records that a node has left its Raft group. Its ID is never reused.
    pub fn record_node_removed(root: &Path, node: &NodeName) -> Result<Self, DataError> {
        Self::update_manifest(root, |data_dir| {
            // The marker file outlives the restore of an older `cluster.json`. A host that runs no node of the Region
            // has no directory for it.
            let left_file = data_dir.left_file(node);
            if left_file.parent().is_some_and(Path::is_dir) {
                files::touch(&left_file).map_err(io_at(&left_file))?;
            }
            let region = data_dir.region_mut(&node.region)?;
            region.nodes.retain(|entry| entry.id != node.id);
            if !region.removed.contains(&node.id) {
                region.removed.push(node.id);
            }
            Ok(())
        })
    }

    /// Updates `cluster.json` under the directory's lock, because several processes may use the directory. Returns the
    /// updated directory.
    pub(crate) fn update_manifest(
        root: &Path,
        update: impl FnOnce(&mut Self) -> Result<(), DataError>,
    ) -> Result<Self, DataError> {
        let mut data_dir = Self::read(root)?;
        let _lock = lock(root)?;
        if let Some(manifest) = read_manifest(root)? {
            data_dir.manifest = manifest;
        }
        update(&mut data_dir)?;
        data_dir.save()?;
        Ok(data_dir)
    }

    /// Returns this host's gossip message.
    pub fn gossip(&self) -> MembershipGossip {
        let own = self.own_nodes();
        MembershipGossip {
            manifest: self.manifest.clone(),
            own: own.iter().map(NodeName::to_string).collect(),
            key_files: Some(self.host_key_files()),
        }
    }

    /// Merges another host's gossip into `cluster.json`, and returns this host's updated gossip.
    pub fn receive_gossip(root: &Path, gossip: &MembershipGossip) -> Result<MembershipGossip, DataError> {
        let mut data_dir = Self::read(root)?;
        // Merge in memory first, so that the lock is taken only if the gossip changes something.
        if data_dir.merge_gossip(gossip) {
            data_dir = Self::update_manifest(root, |data_dir| {
                data_dir.merge_gossip(gossip);
                Ok(())
            })?;
        }
        Ok(data_dir.gossip())
    }

    /// Returns the handlers for the admin API routes that act on the whole host: exchanging gossip, returning secret
    /// files for a backup, and renewing certificates. `node` is the node of this host that serves them.
    pub(crate) fn host_handlers(&self, world: &World, node: &NodeName, credentials: Arc<TlsCredentials>) -> HostRoutes {
        let root = self.root.clone();
        let node = node.clone();
        let clock = world.clock.clone();
        HostRoutes {
            compare_nodes: json_handler(world, {
                let root = root.clone();
                move |gossip: MembershipGossip| {
                    let merged = Self::receive_gossip(&root, &gossip)?;
                    // Stop accepting the certificates of removed nodes.
                    let data_dir = Self::in_memory(root.clone(), merged.manifest.clone());
                    credentials.revoke(data_dir.revoked_nodes());
                    Ok(merged)
                }
            }),
            secret_files: json_handler(world, {
                let root = root.clone();
                let region = node.region.clone();
                let entropy = world.entropy.clone();
                move |request: SecretFilesRequest| Self::read(&root)?.wrap_secret_files(&region, &request, &*entropy)
            }),
            certificates: json_handler(world, move |cert_request: CertRequest| {
                let data_dir = Self::read(&root)?;
                let cert_handler = certs::CertRequestHandler {
                    dir: &data_dir.certs(),
                    cluster_id: &data_dir.manifest.cluster_id,
                    region: &node.region,
                    node: node.id,
                };
                Ok(cert_handler.handle(&cert_request, clock.now())?)
            }),
        }
    }

    /// Merges gossip into the manifest in memory, and returns whether the manifest changed.
    fn merge_gossip(&mut self, gossip: &MembershipGossip) -> bool {
        if gossip.manifest.cluster_id != self.manifest.cluster_id || !self.manifest.is_multi_host() {
            return false;
        }

        let before = self.manifest.clone();
        let own: Vec<_> = self.own_nodes().iter().map(NodeName::to_string).collect();
        for removed in &gossip.manifest.removed_regions {
            self.manifest.remove_region(removed);
        }

        for region in gossip.manifest.regions.iter().filter(|region| !before.removed_regions.contains(&region.name)) {
            match self.manifest.regions.iter_mut().find(|known| known.name == region.name) {
                Some(known) => known.merge(region, gossip, &own),
                // Other hosts must not learn of a Region before it has been bootstrapped.
                None if region.is_visible_to_others() => {
                    let mut region = region.clone();
                    region.nodes.iter_mut().for_each(|node| node.started = false);
                    self.manifest.regions.push(region);
                }
                None => {}
            }
        }
        self.manifest != before
    }
}

/// Wraps a blocking function as an admin API handler that accepts and returns JSON.
fn json_handler<Q: DeserializeOwned, A: Serialize>(
    world: &World,
    handler: impl Fn(Q) -> Result<A, DataError> + Send + Sync + 'static,
) -> HostRouteHandler {
    let (handler, blocking) = (Arc::new(handler), world.blocking);
    Box::new(move |request| {
        let handler = handler.clone();
        let work = move || {
            let request = serde_json::from_value(request).map_err(|error| error.to_string())?;
            let response = handler(request).map_err(|error| error.to_string())?;
            serde_json::to_value(response).map_err(|error| error.to_string())
        };
        Box::pin(blocking.run(work))
    })
}

impl ManifestRegion {
    /// Merges another host's entry for this Region. `own` lists this host's nodes, whose addresses are never
    /// overwritten.
    fn merge(&mut self, other: &Self, gossip: &MembershipGossip, own: &[String]) {
        self.bootstrapped |= other.bootstrapped;
        for id in &other.removed {
            if !self.removed.contains(id) {
                self.removed.push(*id);
            }
        }
        self.removed.sort_unstable();

        for node in &other.nodes {
            let name = format!("{}/{}", self.name, node.id);
            match self.nodes.iter_mut().find(|known| known.id == node.id) {
                Some(known) if gossip.sender_runs(&self.name, node) && !own.contains(&name) => {
                    // `started` describes the data on this host, so it is never copied from another host.
                    let started = known.started;
                    *known = node.clone();
                    known.started = started;
                }
                Some(_) => {}
                None => {
                    let mut node = node.clone();
                    node.started = false;
                    self.nodes.push(node);
                }
            }
        }

        let removed = &self.removed;
        self.nodes.retain(|node| !removed.contains(&node.id));
        self.nodes.sort_by_key(|node| node.id);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::json;

    use super::*;
    use crate::data::manifest::write_manifest;

    fn node(id: u64) -> NodeName {
        format!("us-east-1/{id}").parse().unwrap()
    }

    /// Returns one host's data directory for a cluster with three nodes.
    fn host() -> tempfile::TempDir {
        let nodes: Vec<_> = (1..=3)
            .map(|id| {
                let address = format!("10.0.0.{id}");
                json!({ "id": id, "address": address, "api": 1, "peer": 2, "admin": 3, "started": false })
            })
            .collect();
        let manifest = json!({
            "format": 1,
            "cluster_id": "c",
            "regions": [{
                "name": "us-east-1", "founders": [1, 2, 3], "founded": false, "nodes": nodes, "removed": [],
            }],
        });
        let data_dir = tempfile::tempdir().unwrap();
        write_manifest(data_dir.path(), &serde_json::from_value(manifest).unwrap()).unwrap();
        data_dir
    }

    fn gossip_of(host: &tempfile::TempDir) -> MembershipGossip {
        DataDir::read(host.path()).unwrap().gossip()
    }

    /// Catches hosts whose lists of nodes still differ after gossip, a removed node that returns because a host missed
    /// the removal, and a node that keeps its previous address.
    #[test]
    fn all_hosts_converge_on_the_same_nodes() {
        let hosts = [host(), host(), host()];
        let [a, b, c] = &hosts;
        let placement = |address: &str| NodePlacement { address: address.parse().unwrap(), bind: None, ports: None };
        // One host adds node 4, and another removes node 2.
        DataDir::record_remote_node(a.path(), &node(4), placement("10.0.0.4")).unwrap();
        DataDir::record_node_removed(b.path(), &node(2)).unwrap();
        // A host is authoritative for the address of its own node.
        let mut moved = gossip_of(c);
        moved.own.push("us-east-1/3".to_owned());
        moved.manifest.regions[0].nodes[2].address = "10.0.0.33".parse().unwrap();
        for (from, to) in [(a, b), (b, c), (c, a), (a, b)] {
            DataDir::receive_gossip(to.path(), &gossip_of(from)).unwrap();
        }
        for host in &hosts {
            DataDir::receive_gossip(host.path(), &moved).unwrap();
            let data_dir = DataDir::read(host.path()).unwrap();
            assert_eq!(data_dir.nodes(), [1, 3, 4].map(node));
            let api_address = |id| data_dir.node(&node(id)).unwrap().api_address();
            assert_eq!([api_address(3), api_address(4)], ["10.0.0.33:1", "10.0.0.4:1"]);
        }
        // The third host has learned of both changes, so it rejects the ID of node 2 and the ports of node 4.
        let again = DataDir::record_remote_node(c.path(), &node(2), placement("10.0.0.5"));
        assert_matches!(again, Err(DataError::IdUsed { .. }));
        let duplicate_port = DataDir::record_remote_node(c.path(), &node(5), placement("10.0.0.4"));
        assert_matches!(duplicate_port, Err(DataError::DuplicatePort { .. }));
        // Gossip from another cluster is ignored.
        let mut foreign = gossip_of(a);
        foreign.manifest.cluster_id = "d".to_owned();
        foreign.manifest.regions[0].removed.push(1);
        let merged = DataDir::receive_gossip(a.path(), &foreign).unwrap();
        assert_eq!(merged.manifest.regions[0].nodes.len(), 3);
    }
}
