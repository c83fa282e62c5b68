//! Nodes that join and leave a cluster of several machines, each of which runs its own.
//!
//! A new node is noted first, so that its machine can be given what it needs. It joins its group once it runs.

use std::future::pending;
use std::path::Path;

use futures_util::future::join_all;
use keyrum_node::data::{DataFolder, NodePlace};
use keyrum_peers::{NodeName, certs};
use keyrum_runtime::World;

use super::{GroupStatus, check_not_last};
use crate::Failure;
use crate::running::RunningCluster;
use crate::supervisor::error::SupervisorError;

/// A new node has no address.
#[derive(Debug, thiserror::Error)]
#[error(
    "nothing was changed: this cluster runs on several machines, so {node} needs an address; pass it with \
         --address HOST"
)]
struct AddressMissing {
    node: NodeName,
}

/// Returns the status of a node's group once it has a quorum, which it must keep without the node if that `leaves`.
async fn group_of(
    cluster: &RunningCluster,
    node: &NodeName,
    leaves: bool,
) -> Result<GroupStatus, SupervisorError> {
    let (world, nodes) = (World::real(), cluster.nodes_of(&node.region));
    let admins = || {
        nodes
            .iter()
            .filter_map(|node| cluster.admin(&world, node))
            .collect()
    };
    GroupStatus::with_quorum(&node.region, admins, leaves.then_some(node)).await
}

/// Notes a node, and has it join its group if it runs. What came of it, and what is to be done next.
pub async fn add(
    root: &Path,
    node: &NodeName,
    place: Option<NodePlace>,
) -> Result<String, Failure> {
    let mut folder = DataFolder::look(root)?;
    if folder.node(node).is_none() {
        folder.check_unused(node)?;
        let place = place.ok_or_else(|| AddressMissing { node: node.clone() })?;
        let cluster = RunningCluster::standalone(&folder)?;
        group_of(&cluster, node, false).await?;
        folder = DataFolder::note_node(root, node, place)?;
    }
    let cluster = RunningCluster::standalone(&folder)?;
    tell_all(&cluster, &folder).await;
    let group = group_of(&cluster, node, false).await?;
    group.check_can_join(node)?;
    if group.of(node).is_none() {
        return Ok(next_steps(&folder, node));
    }
    let record = folder.node(node).expect("the node was just recorded");
    group.join(node, record.peer_at(), pending()).await?;
    Ok(format!("{node} is now a voter in its Region's Raft group"))
}

/// How a node that is noted comes to run.
fn next_steps(folder: &DataFolder, node: &NodeName) -> String {
    let record = folder.node(node).expect("it is noted");
    let here = match certs::can_sign(&folder.certs()) {
        true => "on this machine",
        false => "on the machine where the cluster was created",
    };
    format!(
        "{node} is registered at {} but is not running yet. To finish adding it:\n\
         1. run `keyrum cluster bundle {node} --to FILE` {here}\n\
         2. on the node's machine, run `keyrum cluster unpack FILE`, and start the node with the printed command\n\
         3. run `keyrum cluster add {node}` again to promote the node to voter",
        record.api_at(),
    )
}

/// Takes a node out of its group, and out of the cluster.
pub async fn remove(root: &Path, node: &NodeName) -> Result<String, Failure> {
    let folder = DataFolder::look(root)?;
    if folder.node(node).is_none() {
        let (node, have) = (node.to_string(), folder.record().describe_now());
        return Err(SupervisorError::NoSuchNode { node, have }.into());
    }
    let reached = RunningCluster::standalone(&folder)?;
    check_not_last(node, reached.nodes_of(&node.region).len())?;
    let group = group_of(&reached, node, true).await?;
    group.remove(node).await?;
    let mut text = match group.of(node) {
        Some(_) => format!("{node} is removed, and will exit automatically"),
        None => format!("{node} is removed; if it ever starts again, it will exit automatically"),
    };
    let mut remaining = folder.hosted_with(std::slice::from_ref(node));
    remaining.retain(|other| other != node);
    let folder = DataFolder::note_removed(root, node)?;
    let untold = tell_all(&reached, &folder).await;
    text += &match remaining.as_slice() {
        [] => format!("\n{ACCESS_ENDED}"),
        remaining => format!(
            "\nIts host remains an operator of the cluster while it runs {}",
            list(remaining)
        ),
    };
    if !untold.is_empty() {
        text += &format!(
            "\nThese nodes do not respond, and learn of the removal when they are back: {}",
            list(&untold)
        );
    }
    Ok(text)
}

/// Explains what a host loses with its last node.
pub const ACCESS_ENDED: &str = "A host without nodes is no longer an operator of the cluster, but it still has the keys that it \
    was given. Run `keyrum domain-key rotate`. If it was the host where the cluster was created, was set up by an earlier \
    version of Keyrum, or may be compromised, first run `keyrum cluster certs rotate --authority`";

/// Returns the names of nodes, separated by commas.
pub fn list(nodes: &[NodeName]) -> String {
    nodes
        .iter()
        .map(NodeName::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Tells every node of `reached` which nodes there are. Returns the current nodes that did not respond, which ask when
/// they are back.
pub async fn tell_all(reached: &RunningCluster, folder: &DataFolder) -> Vec<NodeName> {
    let (admins, told) = (reached.admins(&World::real()), &folder.tell());
    // A node that is told may revoke this host's certificate, so each is told once, and all at the same time.
    let tell = admins
        .into_iter()
        .map(async |(node, admin)| admin.compare_nodes(told).await.is_err().then_some(node));
    let untold = join_all(tell).await.into_iter().flatten();
    untold.filter(|node| folder.node(node).is_some()).collect()
}
