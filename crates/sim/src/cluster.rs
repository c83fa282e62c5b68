//! The Regions and nodes of the simulated cluster, and their host names and addresses.
//!
//! The simulator identifies a Region by its index among the deployment's Regions. If `eu-west-1` has the index 1, its
//! node 2 has these names:
//!
//! - The *location* `NodeLocation { region: 1, node: 2 }`, inside the simulator.
//! - The *host* `eu-west-1-2`, on the network and in the trace. In the first Region, it would be `node-2`.
//! - The `NodeName` `eu-west-1/2`, in production code and in reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use keyrum_lab::names::{RegionName, default_regions};
use keyrum_peers::NodeName;
use keyrum_runtime::lock;
use keyrum_types::{NodeId, Region};

use crate::{API_PORT, PEER_PORT};

pub(crate) use keyrum_lab::workload::cluster_map::NodeLocation;

/// The ID of the simulated cluster.
pub(crate) const CLUSTER: &str = "lab";

/// The token that the nodes' admin APIs require.
pub(crate) const ADMIN_TOKEN: &str = CLUSTER;

/// Returns the address at which peers of every Region reach a node.
pub(crate) fn peer_addr(location: NodeLocation) -> String {
    format!("{}:{PEER_PORT}", location.host())
}

/// The Regions, by index, and their current nodes. Clones share one inventory, and so see membership changes.
#[derive(Clone)]
pub(crate) struct Inventory(Arc<Mutex<Vec<RegionNodes>>>);

struct RegionNodes {
    name: Region,
    nodes: BTreeSet<NodeId>,
}

impl Inventory {
    /// Creates an inventory of these Regions, each with the nodes 1 to `nodes`.
    pub(crate) fn new(regions: &[Region], nodes: NodeId) -> Self {
        let with_nodes = |name: &Region| RegionNodes { name: name.clone(), nodes: (1..=nodes).collect() };
        Self(Arc::new(Mutex::new(regions.iter().map(with_nodes).collect())))
    }

    fn lock(&self) -> MutexGuard<'_, Vec<RegionNodes>> {
        lock(&self.0)
    }

    pub(crate) fn region_count(&self) -> usize {
        self.lock().len()
    }

    /// Returns the Regions, by index.
    pub(crate) fn regions(&self) -> Vec<Region> {
        self.lock().iter().map(|region| region.name.clone()).collect()
    }

    /// Returns the Region with this index.
    pub(crate) fn region(&self, index: usize) -> Region {
        self.lock()[index].name.clone()
    }

    /// Returns the index of a Region.
    pub(crate) fn region_index(&self, name: &str) -> Option<usize> {
        self.lock().iter().position(|region| region.name.as_str() == name)
    }

    /// Returns the index of a Region that the scenario's validation has accepted.
    pub(crate) fn index_of(&self, region: &Region) -> usize {
        self.region_index(region.as_str()).expect("the deployment has every Region that the scenario names")
    }

    /// Returns the location of a node, which need not be a member, in the Region with this index.
    pub(crate) fn location(&self, region: usize, node: NodeId) -> NodeLocation {
        NodeLocation { region, node, region_name: RegionName::new(self.region(region).as_str()) }
    }

    /// Returns the location of the node with this name.
    pub(crate) fn location_of(&self, name: &NodeName) -> NodeLocation {
        self.location(self.index_of(&name.region), name.id)
    }

    /// Returns the index of a host's Region, or `None` if the host does not run a node.
    pub(crate) fn region_of(&self, host: &str) -> Option<usize> {
        // The hosts of the first Region are named `node-ID`, and those of the other Regions `REGION-ID`.
        let (name, _) = host.rsplit_once('-')?;
        match name {
            "node" => Some(0),
            name => self.region_index(name),
        }
    }

    /// Returns the name of a host in reports: `REGION/ID` for a node, and the host name for any other machine.
    pub(crate) fn display_name(&self, host: &str) -> String {
        match (self.region_of(host), host.rsplit_once('-')) {
            (Some(index), Some((_, node_id))) => format!("{}/{node_id}", self.region(index)),
            _ => host.to_owned(),
        }
    }

    /// Returns the Region that [`Self::add_region`] will add.
    pub(crate) fn next_region(&self) -> Region {
        let unused = default_regions().into_iter().find(|region| self.region_index(region.as_str()).is_none());
        unused.expect("`Disaster::check` has found room for a Region")
    }

    /// Adds a Region with the nodes 1 to `nodes`, and returns its index.
    pub(crate) fn add_region(&self, nodes: NodeId) -> usize {
        let name = self.next_region();
        let mut regions = self.lock();
        regions.push(RegionNodes { name, nodes: (1..=nodes).collect() });
        regions.len() - 1
    }

    /// Returns the Regions that no disaster has destroyed or removed.
    pub(crate) fn regions_with_nodes(&self) -> Vec<usize> {
        (0..self.region_count()).filter(|region| !self.nodes_in(*region).is_empty()).collect()
    }

    /// Returns the nodes of one Region.
    pub(crate) fn nodes_in(&self, region: usize) -> Vec<NodeLocation> {
        let RegionNodes { name, nodes } = &self.lock()[region];
        let region_name = RegionName::new(name.as_str());
        nodes.iter().map(|&node| NodeLocation { region, node, region_name }).collect()
    }

    /// Returns the nodes of all Regions.
    pub(crate) fn all(&self) -> Vec<NodeLocation> {
        (0..self.region_count()).flat_map(|region| self.nodes_in(region)).collect()
    }

    /// Returns the other nodes of a node's Region.
    pub(crate) fn peers_of(&self, location: NodeLocation) -> impl Iterator<Item = NodeLocation> + use<> {
        self.nodes_in(location.region).into_iter().filter(move |other| *other != location)
    }

    /// Returns the node with the next higher ID in the same Region, wrapping around to the lowest.
    pub(crate) fn next_after(&self, location: NodeLocation) -> NodeLocation {
        let nodes = self.nodes_in(location.region);
        let next = nodes.iter().find(|other| other.node > location.node);
        next.copied().unwrap_or(nodes[0])
    }

    pub(crate) fn add(&self, location: NodeLocation) {
        self.lock()[location.region].nodes.insert(location.node);
    }

    pub(crate) fn remove(&self, location: NodeLocation) {
        self.lock()[location.region].nodes.remove(&location.node);
    }

    /// Returns the peer addresses of a Region's nodes.
    pub(crate) fn peer_addresses(&self, region: usize) -> BTreeMap<NodeId, String> {
        self.nodes_in(region).into_iter().map(|location| (location.node, peer_addr(location))).collect()
    }
}

/// Returns the API address of each of these nodes.
pub(crate) fn api_addresses(nodes: Vec<NodeLocation>) -> BTreeMap<NodeLocation, String> {
    nodes.into_iter().map(|location| (location, format!("{}:{API_PORT}", location.host()))).collect()
}

/// Returns a node's name.
pub(crate) fn node_name(location: NodeLocation) -> NodeName {
    NodeName { region: location.region_name.to_region(), id: location.node }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a host that is assigned to the wrong Region, and a client that is mistaken for a node.
    #[test]
    fn host_names_identify_their_region() {
        let mut hosts = std::collections::BTreeSet::new();
        let inventory = Inventory::new(&default_regions(), 3);
        for location in inventory.all() {
            assert_eq!(inventory.region_of(&location.host()), Some(location.region), "{location}");
            hosts.insert(location.host());
        }
        assert_eq!(hosts.len(), 9);
        assert_eq!(inventory.region_of("client-1"), None);
    }
}
