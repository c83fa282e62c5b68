//! The addresses of a run's nodes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use keyrum_server::answers::Answers;
use keyrum_types::NodeId;

/// A node: in which Region, counted from 0, and which one there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The Region's number.
    pub region: usize,
    /// The node's id.
    pub node: NodeId,
}

/// The Regions of scenarios that only say how many.
pub const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "us-west-2"];

impl Place {
    /// Returns the name of the node's host in a simulation.
    pub fn host(self) -> String {
        match self.region {
            0 => format!("node-{}", self.node),
            other => format!("{}-{}", REGIONS[other], self.node),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", REGIONS[self.region], self.node)
    }
}

/// The Regions and current members of a cluster.
#[derive(Default)]
pub struct Directory {
    /// The Regions' names, by number.
    pub regions: Vec<String>,
    /// The injected API faults, which apply to every client of this directory.
    pub answers: Arc<Answers>,
    nodes: RefCell<BTreeMap<Place, String>>,
    version: Cell<u64>,
}

impl Directory {
    /// Returns a directory of these Regions, without any nodes.
    pub fn new(regions: Vec<String>) -> Self {
        Self {
            regions,
            ..Self::default()
        }
    }

    /// Replaces the members, each with the `HOST:PORT` of its API.
    pub fn set(&self, nodes: BTreeMap<Place, String>) {
        if *self.nodes.borrow() != nodes {
            self.nodes.replace(nodes);
            self.version.set(self.version.get() + 1);
        }
    }

    /// Returns a number that changes whenever the members do.
    pub(super) fn version(&self) -> u64 {
        self.version.get()
    }

    /// Returns a member's address.
    pub(super) fn address(&self, place: Place) -> Option<String> {
        self.nodes.borrow().get(&place).cloned()
    }

    /// Returns the IDs of a Region's members, in ascending order.
    pub fn nodes_of(&self, region: usize) -> Vec<NodeId> {
        let nodes = self.nodes.borrow();
        let here = nodes.keys().filter(|place| place.region == region);
        here.map(|place| place.node).collect()
    }
}
