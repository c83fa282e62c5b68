//! Where things are: the Regions, their nodes, and the names of all hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use keyrum_peers::NodeName;
use keyrum_runtime::lock;
use keyrum_types::{AccountId, NodeId, Region};

use crate::{API_PORT, PEER_PORT};

pub(crate) use keyrum_lab::scenario::REGIONS;

pub(crate) use keyrum_lab::workload::directory::Place;

/// Returns the address at which peers of every Region reach a node.
pub(crate) fn peer_addr(place: Place) -> String {
    format!("{}:{PEER_PORT}", place.host())
}

/// A Region by its number.
pub(crate) fn region(number: usize) -> Region {
    REGIONS[number].parse().expect("the name of a Region")
}

/// A Region's number.
pub(crate) fn number_of(region: &str) -> Option<usize> {
    REGIONS.iter().position(|name| *name == region)
}

/// The nodes of each Region, which come and go. Clones are the same.
#[derive(Clone)]
pub(crate) struct Roster(Arc<Mutex<Vec<BTreeSet<NodeId>>>>);

impl Roster {
    /// So many Regions, each with nodes 1 to `nodes`.
    pub(crate) fn new(regions: usize, nodes: NodeId) -> Self {
        Self(Arc::new(Mutex::new(vec![(1..=nodes).collect(); regions])))
    }

    fn lock(&self) -> MutexGuard<'_, Vec<BTreeSet<NodeId>>> {
        lock(&self.0)
    }

    pub(crate) fn regions(&self) -> usize {
        self.lock().len()
    }

    /// The nodes of one Region.
    pub(crate) fn of(&self, region: usize) -> Vec<Place> {
        let nodes = self.lock();
        let here = nodes[region].iter();
        here.map(|&node| Place { region, node }).collect()
    }

    /// The nodes of all Regions.
    pub(crate) fn all(&self) -> Vec<Place> {
        let regions = 0..self.regions();
        regions.flat_map(|region| self.of(region)).collect()
    }

    /// The other nodes of a node's Region.
    pub(crate) fn beside(&self, place: Place) -> impl Iterator<Item = Place> + use<> {
        let here = self.of(place.region).into_iter();
        here.filter(move |other| *other != place)
    }

    /// The one after a node, in a circle.
    pub(crate) fn after(&self, place: Place) -> Place {
        let nodes = self.of(place.region);
        let next = nodes.iter().find(|other| other.node > place.node);
        next.copied().unwrap_or(nodes[0])
    }

    pub(crate) fn add(&self, place: Place) {
        self.lock()[place.region].insert(place.node);
    }

    pub(crate) fn remove(&self, place: Place) {
        self.lock()[place.region].remove(&place.node);
    }

    /// Where the nodes of a Region are reached by others.
    pub(crate) fn addresses(&self, region: usize) -> BTreeMap<NodeId, String> {
        let nodes = self.of(region).into_iter();
        nodes
            .map(|place| (place.node, crate::place::peer_addr(place)))
            .collect()
    }
}

/// Returns the API address of each of these nodes.
pub(crate) fn addresses(nodes: Vec<Place>) -> BTreeMap<Place, String> {
    nodes
        .into_iter()
        .map(|place| (place, format!("{}:{API_PORT}", place.host())))
        .collect()
}

/// Returns a node's name.
pub(crate) fn name(place: Place) -> NodeName {
    NodeName {
        region: region(place.region),
        id: place.node,
    }
}

/// In which Region a host is; `None` for a client's.
pub(crate) fn region_of(host: &str) -> Option<usize> {
    let (name, _) = host.rsplit_once('-')?;
    match name {
        "node" => Some(0),
        name => number_of(name),
    }
}

/// A host as it is told: a node by its place, a client's machine by its name.
pub(crate) fn told(host: &str) -> String {
    let node = host.rsplit_once('-').map_or("", |(_, node)| node);
    match region_of(host) {
        Some(region) => format!("{}/{node}", REGIONS[region]),
        None => host.to_owned(),
    }
}

/// The account of unsigned callers.
pub(crate) fn account() -> AccountId {
    "000000000000".parse().expect("12 digits")
}

/// The id of the simulated cluster.
pub(crate) const CLUSTER: &str = "lab";

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a host that is taken for one of another Region, or a client for a node.
    #[test]
    fn hosts_tell_their_region() {
        let mut hosts = std::collections::BTreeSet::new();
        for place in Roster::new(REGIONS.len(), 3).all() {
            assert_eq!(region_of(&place.host()), Some(place.region), "{place}");
            hosts.insert(place.host());
        }
        assert_eq!(hosts.len(), 9);
        assert_eq!(region_of("client-1"), None);
    }
}
