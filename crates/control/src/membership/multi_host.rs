//! Adds and removes the nodes of a multi-host cluster, in which each host runs its own nodes.
//!
//! Adding a node takes two runs of `keyrum cluster add`. The first registers the node in `cluster.json`, so that a
//! *bundle*, a file with the keys and certificates that the node's host needs, can be created. Once the node is
//! running, the second run adds it to its Raft group.
//!
//! A host is an *operator* of the cluster, and may use the nodes' admin APIs, as long as at least one of its nodes
//! remains.

use std::future::pending;
use std::path::Path;

use futures_util::future::join_all;
use keyrum_node::data::{DataDir, NodePlacement};
use keyrum_peers::{NodeName, certs};
use keyrum_runtime::World;

use super::{GroupStatus, check_not_last, gossip};
use crate::Failure;
use crate::command_lock::CommandLock;
use crate::discovery::RunningCluster;
use crate::supervisor::error::SupervisorError;

/// The error for a new node that was given no address.
#[derive(Debug, thiserror::Error)]
#[error(
    "nothing was changed: this cluster runs on several machines, so {node} needs an address; pass it with \
         --address HOST"
)]
struct AddressMissing {
    node: NodeName,
}

/// Whether a node joins or leaves its Raft group.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Join,
    Leave,
}

/// Waits until a node's Raft group has a quorum, and returns the group's status. If the node leaves, the quorum
/// must also exist without it.
async fn group_with_quorum(
    cluster: &RunningCluster,
    node: &NodeName,
    change: Change,
) -> Result<GroupStatus, SupervisorError> {
    let leaving = (change == Change::Leave).then_some(node);
    GroupStatus::with_quorum(&node.region, || cluster.admins_of(&node.region), leaving).await
}

/// Registers a node, and adds it to its Raft group if it is running. Returns a message with the result or the next
/// steps.
pub async fn add(root: &Path, node: &NodeName, placement: Option<NodePlacement>) -> Result<String, Failure> {
    let _turn = CommandLock::acquire(root, "cluster add").await?;
    let mut data_dir = DataDir::read(root)?;
    if data_dir.node(node).is_none() {
        data_dir.check_unused(node)?;
        let placement = placement.ok_or_else(|| AddressMissing { node: node.clone() })?;
        let cluster = RunningCluster::standalone(&data_dir)?;
        group_with_quorum(&cluster, node, Change::Join).await?;
        data_dir = DataDir::record_remote_node(root, node, placement)?;
    }
    let cluster = RunningCluster::standalone(&data_dir)?;
    broadcast_nodes(&cluster, &data_dir).await;
    let group = group_with_quorum(&cluster, node, Change::Join).await?;

    // Another host may have removed the node before that probe. A later removal fails the change's precondition.
    gossip::refresh(root).await?;
    let data_dir = DataDir::read(root)?;
    let entry =
        data_dir.node(node).ok_or_else(|| format!("another command has removed {node}; add a node with a new ID"))?;

    group.check_can_join(node)?;
    if group.status_of(node).is_none() {
        return Ok(next_steps(&data_dir, node));
    }
    // The node's process runs on another host, so there is no failure of it to watch for.
    group.join(node, entry.peer_address(), pending()).await?;
    Ok(format!("{node} is now a voter in its Region's Raft group"))
}

/// Returns the instructions for starting a node that has been registered.
fn next_steps(data_dir: &DataDir, node: &NodeName) -> String {
    let entry = data_dir.node(node).expect("the caller has registered the node");
    let signing_host = if certs::can_sign(&data_dir.certs()) {
        "on this machine"
    } else {
        "on the machine where the cluster was created"
    };
    format!(
        "{node} is registered at {} but is not running yet. To finish adding it:\n\
         1. run `keyrum cluster bundle {node} --output FILE` {signing_host}\n\
         2. on the node's machine, run `keyrum cluster unpack FILE`, and start the node with the printed command\n\
         3. run `keyrum cluster add {node}` again to promote the node to voter",
        entry.api_address(),
    )
}

/// Removes a node from its Raft group and from the cluster. Returns a message for the operator.
pub async fn remove(root: &Path, node: &NodeName) -> Result<String, Failure> {
    let _turn = CommandLock::acquire(root, "cluster remove").await?;
    let data_dir = DataDir::read(root)?;
    let cluster = RunningCluster::standalone(&data_dir)?;
    if data_dir.node(node).is_none()
        && !GroupStatus::query(&node.region, cluster.admins_of(&node.region)).await.has_member(node)
    {
        let node = node.to_string();
        let existing = data_dir.manifest().describe_current();
        return Err(SupervisorError::NoSuchNode { node, existing }.into());
    }

    check_not_last(node, &cluster.nodes_of(&node.region))?;
    let group = group_with_quorum(&cluster, node, Change::Leave).await?;
    group.remove(node).await?;
    let mut text = match group.status_of(node) {
        Some(_) => format!("{node} is removed, and will exit automatically"),
        None => format!("{node} is removed; if it ever starts again, it will exit automatically"),
    };

    let mut remaining_on_host = data_dir.hosted_with(std::slice::from_ref(node));
    remaining_on_host.retain(|other| other != node);
    let stays_operator = !data_dir.is_own(node) || !remaining_on_host.is_empty();
    let data_dir = DataDir::record_node_removed(root, node)?;
    let unreachable = broadcast_nodes(&cluster, &data_dir).await;

    // Until now, another host could not tell a removed node that has no log from a new one, and may be adding it.
    if stays_operator
        && !group.has_voter(node)
        && let Err(error) = group.remove(node).await
    {
        text += &format!("\nIf another host was adding it, check `keyrum cluster status --check` ({error})");
    }

    text += &match remaining_on_host.as_slice() {
        [] => format!("\n{ACCESS_REVOKED_MESSAGE}"),
        remaining_on_host => {
            format!("\nIts host remains an operator of the cluster while it runs {}", format_nodes(remaining_on_host))
        }
    };
    if !unreachable.is_empty() {
        text += &format!(
            "\nThese nodes do not respond, and learn of the removal when they are back: {}",
            format_nodes(&unreachable)
        );
    }
    Ok(text)
}

/// The message that explains which access a host loses, and which secrets it keeps, when its last node is removed.
pub const ACCESS_REVOKED_MESSAGE: &str = "A host without nodes is no longer an operator of the cluster, but it still has the keys and \
    secrets that it was given, and `keyrum domain-key rotate` replaces only one of them. Follow all steps of \"End a \
    removed host's access\" in the manual (docs/guides/recovery.md)";

/// Returns the names of nodes, separated by commas.
pub fn format_nodes(nodes: &[NodeName]) -> String {
    nodes.iter().map(NodeName::to_string).collect::<Vec<_>>().join(", ")
}

/// Sends this host's list of nodes to every node of `cluster`. Returns the current nodes that did not respond, which
/// fetch the list when they are reachable again.
pub async fn broadcast_nodes(cluster: &RunningCluster, data_dir: &DataDir) -> Vec<NodeName> {
    let (admins, gossip) = (cluster.admins(&World::real()), &data_dir.gossip());
    // A node that receives the list may revoke this host's certificate, so contact all nodes concurrently and only
    // once.
    let exchanges =
        admins.into_iter().map(async |(node, admin)| admin.exchange_gossip(gossip).await.is_err().then_some(node));
    let unreachable = join_all(exchanges).await.into_iter().flatten();
    unreachable.filter(|node| data_dir.node(node).is_some()).collect()
}
