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

async fn group_of(cluster: &RunningCluster, node: &NodeName) -> GroupStatus {
    let (world, nodes) = (World::real(), cluster.nodes_of(&node.region));
    let admins = nodes.iter().filter_map(|node| cluster.admin(&world, node));
    GroupStatus::query(&node.region, admins.collect()).await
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
        group_of(&cluster, node).await.check_quorum(None)?;
        folder = DataFolder::note_node(root, node, place)?;
    }
    let cluster = RunningCluster::standalone(&folder)?;
    tell_all(&cluster, &folder).await;
    let group = group_of(&cluster, node).await;
    group.check_quorum(None)?;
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
    let group = group_of(&reached, node).await;
    group.check_quorum(Some(node))?;
    group.remove(node).await?;
    let runs = group.of(node).is_some();
    let folder = DataFolder::note_removed(root, node)?;
    tell_all(&reached, &folder).await;
    Ok(match runs {
        true => format!("{node} is removed, and will exit automatically"),
        false => format!("{node} is removed; if it ever starts again, it will exit automatically"),
    })
}

/// Tells every machine that answers which nodes there are. The others ask when they are back.
pub(crate) async fn tell_all(reached: &RunningCluster, folder: &DataFolder) {
    let (world, told) = (World::real(), folder.tell());
    let nodes = folder.nodes();
    let tell = nodes.iter().map(async |node| {
        let admin = reached.admin(&world, node)?;
        admin.compare_nodes(&told).await.ok()
    });
    join_all(tell).await;
}
