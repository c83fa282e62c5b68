//! Which node gets which fault.

use std::collections::BTreeSet;

use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Fault, Party, Shape, With};

use super::error::FaultError;
use super::injector::FaultInjector;
use crate::leader::leader;

type Faults = Vec<(NodeName, Fault)>;

/// The connections that a network fault affects.
pub(super) struct Links {
    pub(super) parties: Vec<Party>,
    pub(super) direction: Direction,
    pub(super) clients: bool,
}

/// Returns the nodes of a party, and fails unless the cluster has it.
fn members(injector: &FaultInjector, party: &Party) -> Result<Vec<NodeName>, FaultError> {
    let region = party.region.clone();
    let Some(id) = party.node else {
        injector.cluster.check_region(&region)?;
        return Ok(injector.of(&region));
    };
    let node = NodeName { region, id };
    injector.cluster.check_node(&node)?;
    Ok(vec![node])
}

fn invalid<T>(why: impl Into<String>) -> Result<T, FaultError> {
    Err(FaultError::Invalid(why.into()))
}

/// Faults on the connections between parties, or between one and its clients.
pub(super) fn between(
    injector: &FaultInjector,
    links: &Links,
    fault: &dyn Fn(With, Direction) -> Fault,
) -> Result<Faults, FaultError> {
    let mut direction = links.direction;
    let (mut first, mut second) = match &links.parties[..] {
        [first] => (first, None),
        [first, second] => (first, Some(second)),
        _ => return invalid("this fault requires one or two targets, each a node or a Region"),
    };
    if let Some(other) = second {
        members(injector, other)?;
        if links.clients {
            return invalid(
                "--clients applies to the clients of a single node or Region; specify only one",
            );
        }
        // A node is steered rather than each of a Region, and a Region never from its own nodes.
        if first.node.is_none() && other.node.is_some() {
            (first, second) = (other, Some(first));
            direction = match direction {
                Direction::Both => Direction::Both,
                Direction::In => Direction::Out,
                Direction::Out => Direction::In,
            };
        }
    }
    let nodes = members(injector, first)?;
    let with = match second {
        Some(other) if other == first => {
            return invalid(format!(
                "both targets are {first}; specify two different nodes or Regions"
            ));
        }
        Some(other) => With::These(BTreeSet::from([other.clone()])),
        None if links.clients => With::Clients,
        None if first.node.is_some() => With::Nodes,
        None if injector.regions().len() == 1 => {
            return invalid(format!(
                "{first} is the only Region, so it has no connections to other Regions; specify a node, or \
                 partition the Region with `keyrum fault cut {first} --shape halves`"
            ));
        }
        None => With::OtherRegions,
    };
    if injector.nodes.len() == 1 && !links.clients {
        return invalid(
            "the cluster has only one node, so there are no connections between nodes; use --clients to affect \
             client connections",
        );
    }
    let fault = |node: NodeName| (node, fault(with.clone(), direction));
    Ok(nodes.into_iter().map(fault).collect())
}

/// Cuts a Region's nodes from each other.
pub(super) async fn shaped(
    injector: &FaultInjector,
    links: &Links,
    shape: Shape,
) -> Result<Faults, FaultError> {
    let [party] = &links.parties[..] else {
        return invalid("--shape partitions the nodes of a single Region; specify only one Region");
    };
    if party.node.is_some() {
        return invalid(format!(
            "--shape applies to a Region, not to a node; specify {}",
            party.region
        ));
    }
    let mut nodes = members(injector, party)?;
    if shape == Shape::Minority {
        let Ok(leader) = leader(&injector.cluster, &party.region).await else {
            return invalid(format!(
                "the minority shape isolates the leader, but {party} has no leader; try again after an election"
            ));
        };
        nodes.retain(|node| *node != leader);
        nodes.insert(0, leader);
    }
    cuts(nodes, shape)
}

/// Cuts nodes of a Region from each other, in the order given.
pub fn cuts(nodes: Vec<NodeName>, shape: Shape) -> Result<Faults, FaultError> {
    let cuts = shape.apart(nodes.len()).map_err(|needs| {
        let have = nodes.len();
        FaultError::Invalid(format!(
            "this partition shape requires {needs} nodes, but the Region has {have}"
        ))
    })?;
    Ok(cuts
        .into_iter()
        .map(|(node, others)| {
            let others = others.into_iter().map(|other| {
                let NodeName { region, id } = nodes[other].clone();
                Party {
                    region,
                    node: Some(id),
                }
            });
            let cut = Fault::Cut {
                with: With::These(others.collect()),
                direction: Direction::Both,
            };
            (nodes[node].clone(), cut)
        })
        .collect())
}
