//! Nodes that join and leave a cluster of several machines, each of which runs its own.
//!
//! A new node is noted first, so that its machine can be given what it needs. It joins its group once it runs.

use std::path::Path;

use futures_util::future::join_all;
use keyrum_consensus::{NodeStatus, Role};
use keyrum_node::data::{DataFolder, NodePlace};
use keyrum_peers::{NodeName, certs};
use keyrum_runtime::World;

use crate::{Failure, cli};
use keyrum_control::admin::Admin;
use keyrum_control::running::RunningCluster;
use keyrum_control::supervisor::{check_majority, has_left};

/// Why a cluster's nodes are as they were.
#[derive(Debug, thiserror::Error)]
enum Trouble {
    #[error(
        "nothing was changed: this cluster runs on several machines, so {node} needs an address; pass it with \
         --address HOST"
    )]
    Where { node: NodeName },
    #[error(
        "nothing was changed: {node} is already a voter in its Region's Raft group; choose an ID that has never \
         been used"
    )]
    Votes { node: NodeName },
    #[error(
        "nothing was changed: {node} has left its Region's Raft group, and node IDs cannot be reused; add a node \
         with a new ID"
    )]
    HasLeft { node: NodeName },
    #[error("nothing was changed: there is no node {node}; the cluster has {have}")]
    NoSuchNode { node: NodeName, have: String },
    #[error("nothing was changed: {node} is the last node of its Region, and cannot be removed")]
    LastNode { node: NodeName },
}

/// A Region's nodes, and what those say that answer.
struct Group<'r> {
    world: World,
    reached: &'r RunningCluster,
    of: &'r NodeName,
    statuses: Vec<NodeStatus>,
}

impl<'r> Group<'r> {
    /// Asks all nodes of the Region of `of`.
    async fn ask(reached: &'r RunningCluster, of: &'r NodeName) -> Self {
        let world = World::real();
        let nodes = reached.nodes_of(&of.region);
        let asked = nodes.iter().map(async |node| {
            let admin = reached.admin(&world, node)?;
            admin.status().await.ok()
        });
        let statuses = join_all(asked).await.into_iter().flatten().collect();
        Self {
            world,
            reached,
            of,
            statuses,
        }
    }

    /// What the node says itself.
    fn own(&self) -> Option<&NodeStatus> {
        self.statuses
            .iter()
            .find(|status| status.node == self.of.id)
    }

    /// The leader, which a majority follows; `leaves` says that it must do without the node.
    fn leader(&self, leaves: bool) -> Result<(&NodeStatus, Admin), Failure> {
        let leaving = leaves.then_some(self.of);
        check_majority(&self.of.region, &self.statuses, leaving)?;
        let leaders = self.statuses.iter().filter(|s| s.role == Role::Leader);
        let leader = leaders.max_by_key(|status| (status.term, status.node));
        let leader = leader.expect("there is one where a majority is");
        let name = NodeName {
            region: self.of.region.clone(),
            id: leader.node,
        };
        let admin = self.reached.admin(&self.world, &name);
        Ok((leader, admin.expect("it has answered")))
    }
}

/// Notes a node, and has it join its group if it runs. What came of it, and what is to be done next.
pub(crate) async fn add(root: &Path, args: &cli::NewNode) -> Result<String, Failure> {
    let node = &args.node;
    let mut folder = DataFolder::look(root)?;
    if folder.node(node).is_none() {
        folder.check_unused(node)?;
        let address = args.address.clone();
        let address = address.ok_or_else(|| Trouble::Where { node: node.clone() })?;
        let reached = RunningCluster::standalone(&folder)?;
        Group::ask(&reached, node).await.leader(false)?;
        let place = NodePlace {
            address,
            bind: args.bind,
            ports: args.ports,
        };
        folder = DataFolder::note_node(root, node, place)?;
    }
    let reached = RunningCluster::standalone(&folder)?;
    tell_all(&reached, &folder).await;
    let group = Group::ask(&reached, node).await;
    let (leader, admin) = group.leader(false)?;
    if leader.voters.contains(&node.id) {
        return Err(Trouble::Votes { node: node.clone() }.into());
    }
    let Some(own) = group.own() else {
        return Ok(next_steps(&folder, node));
    };
    if has_left(own, leader) {
        return Err(Trouble::HasLeft { node: node.clone() }.into());
    }
    let record = folder.node(node).expect("it is noted");
    admin.add_learner(node.id, record.peer_at()).await?;
    admin.promote(node.id).await?;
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
pub(crate) async fn remove(root: &Path, node: &NodeName) -> Result<String, Failure> {
    let folder = DataFolder::look(root)?;
    if folder.node(node).is_none() {
        let (node, have) = (node.clone(), folder.record().describe_now());
        return Err(Trouble::NoSuchNode { node, have }.into());
    }
    let reached = RunningCluster::standalone(&folder)?;
    if reached.nodes_of(&node.region).len() == 1 {
        return Err(Trouble::LastNode { node: node.clone() }.into());
    }
    let group = Group::ask(&reached, node).await;
    let (leader, admin) = group.leader(true)?;
    if leader.voters.contains(&node.id) || leader.learners.contains(&node.id) {
        admin.remove(node.id).await?;
    }
    let runs = group.own().is_some();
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
