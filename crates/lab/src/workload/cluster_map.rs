//! The Regions and node addresses of a run's cluster, as its clients know them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use keyrum_endpoint::ProxyTarget;
use keyrum_endpoint::api_faults::ApiFaults;
use keyrum_node::deployment::Deployment;
use keyrum_types::NodeId;
use tokio::sync::Notify;

use crate::names;

/// Clients that are woken up together call within this time. It is about as long as a write takes in a simulation.
pub const WAKE_UP_SPREAD_MS: u64 = 16;

/// Identifies a node within the cluster, by its Region and its node ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeLocation {
    /// The Region's index, counted from 0.
    pub region: usize,
    /// The node's ID within its Region.
    pub node: NodeId,
}

impl NodeLocation {
    /// Returns the name of the node's host in a simulation.
    pub fn host(self) -> String {
        match self.region {
            0 => format!("node-{}", self.node),
            other => format!("{}-{}", names::region(other), self.node),
        }
    }
}

impl fmt::Display for NodeLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", names::region(self.region), self.node)
    }
}

/// Returns the route on which the node at an address trusts a proxy, if its credentials are known.
type TrustedRoutes = Box<dyn Fn(String) -> Option<ProxyTarget>>;

/// The Regions of a cluster and the addresses of their current nodes.
#[derive(Default)]
pub struct ClusterMap {
    /// The Regions' names, by index.
    pub regions: Vec<String>,
    /// The injected API faults, which apply to every client of this cluster.
    pub api_faults: Arc<ApiFaults>,
    /// Whether the nodes enforce request quotas. Each does so separately, so the endpoint routes to only one of them.
    pub has_quotas: Cell<bool>,
    /// How much longer a key or key store may take to reach a stable state.
    pub hold_allowance: Cell<Duration>,
    /// The IDs of the keys that existed before the run.
    pub seeded_keys: RefCell<BTreeSet<String>>,
    /// Ends the pauses of all clients, so that their calls are in flight together.
    pub wake_up: Notify,
    nodes: RefCell<BTreeMap<NodeLocation, String>>,
    version: Cell<u64>,
    pub(super) trusted_routes: Option<TrustedRoutes>,
}

impl ClusterMap {
    /// Creates the map of a cluster with these Regions, without any nodes.
    pub fn new(regions: Vec<String>) -> Self {
        Self { regions, ..Self::default() }
    }

    /// Tells the clients which of AWS's behavior the cluster emulates.
    pub fn adopt(&self, deployment: &Deployment) {
        self.has_quotas.set(deployment.request_quotas.is_some());
        self.hold_allowance.set(deployment.hold_allowance());
    }

    /// Lets clients ask the nodes for the names of a request's key and caller, by which API faults select requests.
    pub fn with_trusted_routes(mut self, route_to: impl Fn(String) -> Option<ProxyTarget> + 'static) -> Self {
        self.trusted_routes = Some(Box::new(route_to));
        self
    }

    /// Replaces the nodes. Each node maps to the `HOST:PORT` of its API.
    pub fn set(&self, nodes: BTreeMap<NodeLocation, String>) {
        if *self.nodes.borrow() != nodes {
            self.nodes.replace(nodes);
            self.version.set(self.version.get() + 1);
        }
    }

    /// Returns a number that changes whenever the nodes or their addresses do.
    pub(super) fn version(&self) -> u64 {
        self.version.get()
    }

    /// Returns a node's address.
    pub(super) fn address(&self, location: NodeLocation) -> Option<String> {
        self.nodes.borrow().get(&location).cloned()
    }

    /// Returns the IDs of a Region's nodes, in ascending order.
    pub fn nodes_of(&self, region: usize) -> Vec<NodeId> {
        let nodes = self.nodes.borrow();
        let in_region = nodes.keys().filter(|location| location.region == region);
        in_region.map(|location| location.node).collect()
    }
}
