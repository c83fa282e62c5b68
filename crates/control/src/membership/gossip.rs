//! Keeps a machine's `cluster.json` as the other machines have it: nodes come and go while one is away.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::NodeStatus;
use keyrum_node::data::{DataError, DataFolder};
use keyrum_node::output;
use keyrum_peers::{NodeName, Operator};
use keyrum_runtime::World;

use crate::admin::{Admin, AdminError};
use crate::running::RunningCluster;

/// How often another machine is asked.
const ASK_EVERY: Duration = Duration::from_secs(5);

/// Asks one other node after the other for as long as this process runs. A cluster of one machine has nobody to ask.
pub async fn keep_up(world: World, root: PathBuf) {
    let mut turn = 0;
    loop {
        if let Some(asked) = others(&world, &root).await {
            // Those that do not answer are no reason to wait for the next time.
            for _ in 0..asked.len() {
                turn += 1;
                if compare(&world, &root, &asked[turn % asked.len()]).await {
                    break;
                }
            }
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// Updates this host's `cluster.json` from every node that responds, before a command relies on it. The file is out of
/// date if nodes or Regions were added or removed while this host's own nodes were down.
pub async fn refresh(root: &Path) -> Result<(), DataError> {
    let (world, mut asked) = (World::real(), BTreeSet::new());
    // A response may name further nodes. The command itself reports a directory that it cannot use.
    while let Ok(folder) = DataFolder::look(root)
        && folder.record().is_spread()
        && RunningCluster::supervised(root).is_err()
        && let Ok(cluster) = RunningCluster::standalone(&folder)
    {
        let mut admins = cluster.admins(&world);
        admins.retain(|node, _| asked.insert(node.clone()));
        if admins.is_empty() {
            break;
        }
        let own = folder.tell();
        let responses = join_all(admins.values().map(|admin| admin.compare_nodes(&own))).await;
        for told in responses.iter().flatten() {
            DataFolder::hear(root, told)?;
        }
    }
    Ok(())
}

/// The nodes of other machines.
async fn others(world: &World, root: &Path) -> Option<Vec<Admin>> {
    let root = root.to_owned();
    let look = move || DataFolder::look(&root).ok();
    let folder = world.blocking.run(look).await?;
    if !folder.record().is_spread() {
        return None;
    }
    let mut nodes = folder.nodes();
    nodes.retain(|node| !folder.is_own(node));
    let reached = RunningCluster::standalone(&folder).ok()?;
    let admin = |node| reached.admin(world, node);
    Some(nodes.iter().filter_map(admin).collect())
}

/// Tells a node what this machine knows, and takes over what that one does. Gives whether it answered.
async fn compare(world: &World, root: &Path, other: &Admin) -> bool {
    let look = {
        let root = root.to_owned();
        move || DataFolder::look(&root).ok().map(|folder| folder.tell())
    };
    let Some(own) = world.blocking.run(look).await else {
        return false;
    };
    let told = match other.compare_nodes(&own).await {
        Ok(told) => told,
        Err(AdminError::Revoked { .. }) => {
            let root = root.to_owned();
            if let Err(error) = world.blocking.run(move || note_revoked(&root)).await {
                tracing::warn!(%error, "cannot record that this host's nodes were removed");
            }
            return true;
        }
        Err(error) => {
            tracing::debug!(%error, "cannot fetch the list of nodes from another machine");
            return false;
        }
    };
    let root = root.to_owned();
    let heard = world.blocking.run(move || DataFolder::hear(&root, &told));
    if let Err(error) = heard.await {
        tracing::warn!(%error, "cannot save the list of nodes received from another machine");
    }
    true
}

/// Records the removal of the nodes that this host's operator certificate names, which is why it was revoked.
fn note_revoked(root: &Path) -> Result<(), DataError> {
    let folder = DataFolder::look(root)?;
    for node in Operator::hosted_nodes(&folder.certs()) {
        if folder.node(&node).is_some() {
            DataFolder::note_removed(root, &node)?;
        }
    }
    Ok(())
}

/// How often a node looks whether the cluster has changed.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Does what a change of the cluster's record asks of a node, until the node was removed from it.
pub async fn follow(world: &World, root: &Path, node: &NodeName) {
    let mut known = None;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let look = {
            let root = root.to_owned();
            move || DataFolder::look(&root)
        };
        let Ok(folder) = world.blocking.run(look).await else {
            continue;
        };
        if folder.node(node).is_none() {
            output::remark(&format!(
                "keyrum: node {node} was removed from the cluster and is exiting; its ID cannot be reused"
            ));
            return;
        }
        let others = (folder.neighbours(&node.region), folder.removed());
        let is_joining = folder.is_joining(&node.region);
        if !is_joining && known.as_ref() == Some(&others) {
            continue;
        }
        let reached = RunningCluster::standalone(&folder).ok();
        let Some(own) = reached.and_then(|reached| reached.admin(world, node)) else {
            continue;
        };
        if is_joining && own.status().await.as_ref().is_ok_and(has_begun) {
            let (directory, region) = (root.to_owned(), node.region.clone());
            let note = move || DataFolder::note_region_founded(&directory, &region);
            match world.blocking.run(note).await {
                // The Region serves only once another one knows it. After a failure, `keep_up` announces it.
                Ok(_) => drop(refresh(root).await),
                Err(error) => {
                    tracing::warn!(%error, "cannot record that this Region has bootstrapped; the node will retry")
                }
            }
        }
        if own.look_for_regions().await.is_ok() {
            known = Some(others);
        }
    }
}

/// Whether a node's Region is founded.
pub(crate) fn has_begun(status: &NodeStatus) -> bool {
    status.leader.is_some() && !status.voters.is_empty()
}
