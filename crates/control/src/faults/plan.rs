//! Splits a network or disk fault into *parts*: one for each affected node, which is the fault as that node applies it.
//! This module does no I/O.

use std::collections::BTreeSet;

use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Fault, FaultScope, NodeOrRegion, PartitionShape};
use keyrum_types::Region;

use super::error::FaultError;
use super::request::{FaultAction, FaultRequest, FaultSpec};
use crate::discovery::leader::OrLeader;

/// The parts of one fault: each affected node, and the fault to inject into it.
type FaultParts = Vec<(NodeName, Fault)>;

/// The connections that a network fault affects.
pub(super) struct AffectedLinks {
    pub(super) targets: Vec<NodeOrRegion>,
    pub(super) direction: Direction,
    /// Whether the fault affects the target's connections to clients, instead of those to other nodes.
    pub(super) clients: bool,
}

/// Returns the nodes that a target stands for: a single node, or all nodes of a Region.
fn target_nodes(nodes: &[NodeName], target: &NodeOrRegion) -> Vec<NodeName> {
    let is_member = |node: &&NodeName| node.region == target.region && target.node.is_none_or(|id| id == node.id);
    nodes.iter().filter(is_member).cloned().collect()
}

/// Returns each node's part of a network or disk fault. Targets must be named explicitly, not as `REGION/leader`. A
/// partition shape assigns positions to the Region's nodes in the order of `nodes`.
pub fn node_faults(spec: FaultSpec, nodes: &[NodeName]) -> Result<FaultParts, FaultError> {
    fn require_named<T>(target: OrLeader<T>) -> Result<T, FaultError> {
        match target {
            OrLeader::Named(target) => Ok(target),
            OrLeader::Role(region, role) => invalid(format!("the {role} of {region} is not known")),
        }
    }
    let resolve_targets =
        |targets: Vec<_>| targets.into_iter().map(require_named).collect::<Result<Vec<NodeOrRegion>, _>>();
    let request = FaultRequest { spec, for_ms: None };
    match request.into_action()? {
        FaultAction::Links { targets, direction, clients, fault } => {
            let links = AffectedLinks { targets: resolve_targets(targets)?, direction, clients };
            link_faults(nodes, &links, &*fault)
        }
        FaultAction::Shape(targets, shape) => partition_faults(nodes, &resolve_targets(targets)?, shape),
        FaultAction::Node(node, fault) => Ok(vec![(require_named(node)?, fault)]),
        _ => invalid("this is not a network or disk fault"),
    }
}

/// Returns the parts of a fault that all nodes of a Region apply alike, or all nodes of the cluster for `None`.
pub(super) fn region_faults(nodes: &[NodeName], region: Option<&Region>, fault: &Fault) -> FaultParts {
    let affected = nodes.iter().filter(|node| region.is_none_or(|region| *region == node.region));
    affected.map(|node| (node.clone(), fault.clone())).collect()
}

fn invalid<T>(reason: impl Into<String>) -> Result<T, FaultError> {
    Err(FaultError::Invalid(reason.into()))
}

/// Returns the parts of a fault on the links between two targets. `build_part` builds a node's part from the other ends
/// of its links and the direction.
///
/// With a single target, the affected links lead to its clients if `links.clients` is set. Otherwise they lead to all
/// other nodes (for a node), or to the other Regions (for a Region).
pub(super) fn link_faults(
    all_nodes: &[NodeName],
    links: &AffectedLinks,
    build_part: &dyn Fn(FaultScope, Direction) -> Fault,
) -> Result<FaultParts, FaultError> {
    let mut direction = links.direction;
    let (mut first, mut second) = match &links.targets[..] {
        [first] => (first, None),
        [first, second] => (first, Some(second)),
        _ => return invalid("this fault requires one or two targets, each a node or a Region"),
    };
    if let Some(other) = second {
        if links.clients {
            return invalid("--clients applies to the clients of a single node or Region; specify only one");
        }
        // Between a Region and a node, inject the fault into the single node. This needs only one part, and also works
        // when the node belongs to that Region.
        if first.node.is_none() && other.node.is_some() {
            (first, second) = (other, Some(first));
            direction = match direction {
                Direction::Both => Direction::Both,
                Direction::In => Direction::Out,
                Direction::Out => Direction::In,
            };
        }
    }

    // The first target's nodes receive the fault, and `scope` names the other ends of their links.
    let nodes = target_nodes(all_nodes, first);
    let scope = match second {
        Some(other) if other == first => {
            return invalid(format!("both targets are {first}; specify two different nodes or Regions"));
        }
        Some(other) => FaultScope::These(BTreeSet::from([other.clone()])),
        None if links.clients => FaultScope::Clients,
        None if first.node.is_some() => FaultScope::Nodes,
        None if nodes.len() == all_nodes.len() => {
            return invalid(format!(
                "{first} is the only Region, so it has no connections to other Regions; specify a node such as \
                 {first}/leader, or add --clients to affect client connections"
            ));
        }
        None => FaultScope::OtherRegions,
    };
    if all_nodes.len() == 1 && !links.clients {
        return invalid(
            "the cluster has only one node, so there are no connections between nodes; use --clients to affect \
             client connections",
        );
    }

    let part = |node: NodeName| (node, build_part(scope.clone(), direction));
    Ok(nodes.into_iter().map(part).collect())
}

/// Returns the parts of a partition that splits one Region's nodes into `shape`. The nodes take the shape's positions
/// in the order of `all_nodes`.
pub(super) fn partition_faults(
    all_nodes: &[NodeName],
    targets: &[NodeOrRegion],
    shape: PartitionShape,
) -> Result<FaultParts, FaultError> {
    let [target] = targets else {
        return invalid("--shape partitions the nodes of a single Region; specify only one Region");
    };
    if target.node.is_some() {
        return invalid(format!("--shape applies to a Region, not to a node; specify {}", target.region));
    }

    let nodes = target_nodes(all_nodes, target);
    // Each item holds the position of a node in `nodes`, and the positions of the nodes that it must not reach.
    let blocked = shape.blocked_pairs(nodes.len()).map_err(|required| {
        let actual = nodes.len();
        FaultError::Invalid(format!("this partition shape requires {required} nodes, but the Region has {actual}"))
    })?;

    Ok(blocked
        .into_iter()
        .map(|(position, others)| {
            let others = others.into_iter().map(|other| {
                let NodeName { region, id } = nodes[other].clone();
                NodeOrRegion { region, node: Some(id) }
            });
            let cut = Fault::Cut { with: FaultScope::These(others.collect()), direction: Direction::Both };
            (nodes[position].clone(), cut)
        })
        .collect())
}
