//! The Regions and nodes that run in this process, and how the endpoint chooses a node for each request.
//!
//! Writes go to the leader, and so do reads in the `linearizable` and `lease` modes. If several nodes claim to be the
//! leader, the one with the newest term is chosen. Reads in the `local` and `eventual` modes, which allow stale data,
//! are distributed round-robin. For every request, nodes that pass the readiness check are preferred.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use keyrum_consensus::ReadMode;
use keyrum_peers::faults::Faults;
use keyrum_server::audit::Auditor;
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::{ApiError, Backend};
use keyrum_service::Service;
use keyrum_types::Region;

/// The Regions of an endpoint, and their nodes in this process. Clones are cheap, and share the same list.
#[derive(Clone, Default)]
pub struct LocalRegions(Arc<ArcSwap<Vec<RegionNodes>>>);

/// The nodes of one Region, and the round-robin counter.
struct RegionNodes {
    region: Region,
    nodes: Vec<Node>,
    turn: AtomicUsize,
}

/// A node, and its audit trail if it keeps one.
#[derive(Clone)]
struct Node {
    backend: Arc<dyn Backend>,
    audit: Option<Arc<dyn Auditor>>,
    client_faults: Option<Arc<Faults>>,
}

impl Node {
    /// Returns whether no injected fault partitions the node from its clients.
    fn is_reachable(&self) -> bool {
        !is_cut_off(self.client_faults.as_ref())
    }

    /// Returns whether the node is running and reachable, even if it is not ready.
    fn is_live(&self) -> bool {
        self.backend.is_running() && self.is_reachable()
    }

    /// Returns whether the node passes its readiness check, is reachable, and can write its audit trail.
    fn is_ready(&self) -> bool {
        self.backend.is_ready() && self.is_reachable() && self.audit.as_deref().and_then(Auditor::error).is_none()
    }
}

/// A node of this process, as an endpoint serves it.
#[derive(Clone)]
pub struct ServedNode {
    /// The service that executes the node's operations.
    pub service: Service,
    /// Its audit trail, if it keeps one.
    pub audit: Option<Arc<dyn Auditor>>,
    /// The node's faults. They are set if the endpoint bypasses the node's listener, and so must apply faults on client
    /// links itself.
    pub client_faults: Option<Arc<Faults>>,
}

impl ServedNode {
    /// Returns whether a fault partitions the node from its clients.
    pub fn is_cut_off(&self) -> bool {
        is_cut_off(self.client_faults.as_ref())
    }
}

fn is_cut_off(faults: Option<&Arc<Faults>>) -> bool {
    faults.is_some_and(|faults| faults.cuts_clients())
}

/// The node that was chosen for a request, and its Region.
pub(crate) struct ChosenNode {
    pub(crate) region: Region,
    pub(crate) node: Arc<dyn Backend>,
    /// The node's audit trail, if it keeps one.
    pub(crate) audit: Option<Arc<dyn Auditor>>,
    /// The node's faults, while one affects its clients and the endpoint must apply it.
    pub(crate) client_faults: Option<Arc<Faults>>,
    /// Whether the endpoint has other nodes of this Region.
    pub(crate) has_peers: bool,
    /// Whether the request does not need the leader.
    any_node: bool,
}

impl LocalRegions {
    /// Sets the nodes of each Region, with their audit trails and faults. The first Region serves unsigned requests.
    /// Requests to a Region that has no nodes are rejected.
    pub fn set_served(&self, regions: Vec<(Region, Vec<ServedNode>)>) {
        let node = |node: ServedNode| Node {
            backend: Arc::new(node.service),
            audit: node.audit,
            client_faults: node.client_faults,
        };
        let region = |(region, nodes): (Region, Vec<_>)| (region, nodes.into_iter().map(node).collect());
        self.set_nodes(regions.into_iter().map(region).collect());
    }

    #[cfg(test)]
    pub(crate) fn set_backends(&self, regions: Vec<(Region, Vec<Arc<dyn Backend>>)>) {
        let node = |backend| Node { backend, audit: None, client_faults: None };
        let region = |(region, nodes): (Region, Vec<_>)| (region, nodes.into_iter().map(node).collect());
        self.set_nodes(regions.into_iter().map(region).collect());
    }

    fn set_nodes(&self, regions: Vec<(Region, Vec<Node>)>) {
        let entry = |(region, nodes)| RegionNodes { region, nodes, turn: AtomicUsize::new(0) };
        self.0.store(Arc::new(regions.into_iter().map(entry).collect()));
    }

    /// Returns the names of all Regions.
    pub(crate) fn names(&self) -> Vec<Region> {
        let entries = self.0.load();
        entries.iter().map(|entry| entry.region.clone()).collect()
    }

    /// Returns the Region called `name`, or the first Region for an unsigned request.
    pub fn find_region(&self, name: Option<&str>) -> Option<Region> {
        let entries = self.0.load();
        let mut regions = entries.iter().map(|entry| &entry.region);
        let matching = regions.find(|region| name.is_none_or(|name| region.as_str() == name));
        matching.cloned()
    }

    /// Chooses a node in the Region called `name`, or in the first Region for an unsigned request. With `any_node`, the
    /// nodes take turns; otherwise the leader is preferred. Returns `None` if the cluster has no such Region.
    pub(crate) fn choose(&self, name: Option<&str>, any_node: bool) -> Option<Result<ChosenNode, ApiError>> {
        let entries = self.0.load();
        let entry = match name {
            Some(name) => entries.iter().find(|entry| entry.region.as_str() == name)?,
            None => entries.first()?,
        };
        Some(entry.choose(any_node))
    }

    /// Returns the node that should take over a read, if the current node is unreachable or a newer leader exists.
    pub(crate) fn replacement(&self, current: &ChosenNode) -> Option<ChosenNode> {
        let entries = self.0.load();
        let entry = entries.iter().find(|entry| entry.region == current.region)?;
        // A node's rank is its term and its node ID, compared in that order.
        let (term, id) = current.node.leader_rank();
        let is_current = |node: &Node| node.backend.leader_rank().1 == id;
        let is_unreachable =
            !current.node.is_running() || !entry.nodes.iter().any(|node| is_current(node) && node.is_live());
        let node = if is_unreachable {
            entry.best(current.any_node)?
        } else if current.any_node {
            return None;
        } else {
            let leader = entry.leader(Node::is_ready).filter(|node| !is_current(node))?;
            // If the current node is a follower, any leader of its term or a later one is better.
            let rank_to_beat = (term, if current.node.is_leader() { id } else { 0 });
            if leader.backend.leader_rank() <= rank_to_beat {
                return None;
            }
            leader
        };
        Some(entry.to_chosen(node, current.any_node))
    }
}

impl RegionNodes {
    /// Returns the newest leader among the eligible nodes. A partitioned node does not know that it was deposed.
    fn leader(&self, eligible: impl Fn(&Node) -> bool) -> Option<&Node> {
        let leaders = self.nodes.iter().filter(|node| node.backend.is_leader() && eligible(node));
        leaders.reduce(
            |newest, other| {
                if other.backend.leader_rank() > newest.backend.leader_rank() { other } else { newest }
            },
        )
    }

    /// Returns an eligible node: the leader unless any node will do, otherwise the next in turn.
    fn pick(&self, any_node: bool, eligible: impl Fn(&Node) -> bool) -> Option<&Node> {
        if !any_node && let Some(leader) = self.leader(&eligible) {
            return Some(leader);
        }
        // Do not advance the counter if no node is eligible, so that a second attempt skips none.
        self.nodes.iter().find(|node| eligible(node))?;
        let start = self.turn.fetch_add(1, Ordering::Relaxed);
        let count = self.nodes.len();
        let mut in_turn = (0..count).map(|step| &self.nodes[start.wrapping_add(step) % count]);
        in_turn.find(|node| eligible(node))
    }

    /// Returns a ready node. Without one, it returns a live node, which can still serve stale reads.
    fn best(&self, any_node: bool) -> Option<&Node> {
        self.pick(any_node, Node::is_ready).or_else(|| self.pick(any_node, Node::is_live))
    }

    fn to_chosen(&self, node: &Node, any_node: bool) -> ChosenNode {
        ChosenNode {
            region: self.region.clone(),
            node: node.backend.clone(),
            audit: node.audit.clone(),
            client_faults: node.client_faults.as_ref().filter(|faults| faults.affects_clients()).cloned(),
            has_peers: self.nodes.len() > 1,
            any_node,
        }
    }

    fn choose(&self, any_node: bool) -> Result<ChosenNode, ApiError> {
        if let [only] = &self.nodes[..] {
            return Ok(self.to_chosen(only, any_node));
        }
        for node in &self.nodes {
            if let Some(faults) = &node.client_faults
                && faults.cuts_clients()
                && (any_node || node.backend.is_leader())
            {
                faults.count_diverted_request();
            }
        }

        // If no node is live, use a stopped one, because its error states why it stopped.
        let node = self.best(any_node).or(self.nodes.first());
        node.map(|node| self.to_chosen(node, any_node))
            .ok_or_else(|| ApiError::dependency_timeout(format!("No node of the Region {} is running.", self.region)))
    }
}

/// Returns whether any node can serve a request without the leader.
pub(crate) fn allows_any_node(operation: &OperationModel, mode: ReadMode) -> bool {
    operation.id.is_read_only() && matches!(mode, ReadMode::Local | ReadMode::Eventual)
}
