//! The Regions and node addresses of a run's cluster, as its clients know them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use keyrum_endpoint::ProxyTarget;
use keyrum_endpoint::api_faults::ApiFaults;
use keyrum_node::deployment::Deployment;
use keyrum_types::{AccountId, NodeId, Region};
use tokio::sync::Notify;

use crate::names::{self, RegionName};

/// Clients that are woken up together call within this time. It is about as long as a write takes in a simulation.
pub const WAKE_UP_SPREAD_MS: u64 = 16;

/// Identifies a node within the cluster, by its Region and its node ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeLocation {
    /// The Region's index, counted from 0.
    pub region: usize,
    /// The node's ID within its Region.
    pub node: NodeId,
    /// The name of the Region with that index.
    pub region_name: RegionName,
}

impl NodeLocation {
    /// Returns the name of the node's host in a simulation.
    pub fn host(self) -> String {
        match self.region {
            0 => format!("node-{}", self.node),
            _ => format!("{}-{}", self.region_name, self.node),
        }
    }
}

impl fmt::Display for NodeLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.region_name, self.node)
    }
}

/// Shows only the numbers that identify the node, as a simulation's trace does.
impl fmt::Debug for NodeLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { region, node, .. } = self;
        f.debug_struct("NodeLocation").field("region", region).field("node", node).finish()
    }
}

/// Returns the route on which the node at an address trusts a proxy, if its credentials are known.
type TrustedRoutes = Box<dyn Fn(String) -> Option<ProxyTarget>>;

/// The Regions and the default account of a cluster, and the addresses of its current nodes.
pub struct ClusterMap {
    /// The Regions' names, by index.
    pub regions: Vec<String>,
    /// The account of callers that name none. It owns the workloads' keys.
    pub account: AccountId,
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
    pub fn new(regions: &[Region], account: AccountId) -> Self {
        Self {
            regions: regions.iter().map(ToString::to_string).collect(),
            account,
            api_faults: Arc::default(),
            has_quotas: Cell::default(),
            hold_allowance: Cell::default(),
            seeded_keys: RefCell::default(),
            wake_up: Notify::new(),
            nodes: RefCell::default(),
            version: Cell::default(),
            trusted_routes: None,
        }
    }

    /// Returns the Region with this index.
    pub fn region(&self, index: usize) -> Region {
        self.regions[index].parse().expect("the map was created from valid Regions")
    }

    /// Returns the index of a Region.
    pub fn region_index(&self, name: &str) -> Option<usize> {
        self.regions.iter().position(|region| region == name)
    }

    /// Returns the location of a node of the Region with this index.
    pub fn location(&self, region: usize, node: NodeId) -> NodeLocation {
        NodeLocation { region, node, region_name: RegionName::new(&self.regions[region]) }
    }

    /// Returns a second account, which needs permission to use the workloads' keys.
    pub(crate) fn guest_account(&self) -> &'static str {
        match &*self.account.to_string() {
            "111122223333" => "444455556666",
            _ => "111122223333",
        }
    }

    /// Returns the AWS partition of the first Region, which manages the identities.
    pub(crate) fn partition(&self) -> &'static str {
        self.region(0).partition()
    }

    /// Returns the ARN of an account's IAM resource, such as `root`.
    pub(crate) fn iam_arn(&self, account: impl fmt::Display, resource: &str) -> String {
        names::iam_arn(self.partition(), account, resource)
    }

    /// Tells the clients which of AWS's behavior the cluster emulates.
    pub fn adopt(&self, deployment: &Deployment) {
        self.has_quotas.set(deployment.emulation.quota_factor().is_some());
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
