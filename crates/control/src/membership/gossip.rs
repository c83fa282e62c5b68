//! Keeps a host's `cluster.json`, its list of the cluster's Regions and nodes, up to date in a multi-host cluster, by
//! exchanging that list with other hosts.
//!
//! Nodes and Regions can be added or removed while a host is down, so every host polls the others while a node or an
//! endpoint runs on it. `root` is always the host's data directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::NodeStatus;
use keyrum_node::data::{DataDir, DataError};
use keyrum_peers::{NodeName, OperatorConnector};
use keyrum_runtime::World;
use keyrum_terminal::output;

use crate::admin_client::{AdminClient, AdminError};
use crate::discovery::RunningCluster;

/// How often this host exchanges its list of nodes with another host.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(5);

/// Periodically exchanges the list of nodes with one node of another host, in round-robin order. Never returns, and
/// does nothing in a single-host cluster.
pub async fn run_periodically(world: World, root: PathBuf) {
    let mut turn = 0;
    loop {
        if let Some(peers) = remote_nodes(&world, &root).await {
            // If a node does not respond, try the next one without waiting for the next interval.
            for _ in 0..peers.len() {
                turn += 1;
                if exchange_with(&world, &root, &peers[turn % peers.len()]).await {
                    break;
                }
            }
        }
        tokio::time::sleep(GOSSIP_INTERVAL).await;
    }
}

/// Updates this host's `cluster.json` from every node that responds, before a command relies on it. The file is out of
/// date if nodes or Regions were added or removed while this host's own nodes were down.
pub async fn refresh(root: &Path) -> Result<(), DataError> {
    let (world, mut contacted) = (World::real(), BTreeSet::new());
    // Repeat, because a response may name further nodes. Do nothing if the cluster has one host, if a supervisor
    // (`keyrum cluster up`) runs it, or if the data directory is unusable, which the calling command reports itself.
    while let Ok(data_dir) = DataDir::read(root)
        && data_dir.manifest().is_multi_host()
        && RunningCluster::supervised(root).is_err()
        && let Ok(cluster) = RunningCluster::standalone(&data_dir)
    {
        let mut admins = cluster.admins(&world);
        admins.retain(|node, _| contacted.insert(node.clone()));
        if admins.is_empty() {
            break;
        }
        let local_gossip = data_dir.gossip();
        let responses = join_all(admins.values().map(|admin| admin.exchange_gossip(&local_gossip))).await;
        for received in responses.iter().flatten() {
            DataDir::receive_gossip(root, received)?;
        }
    }
    Ok(())
}

/// Returns clients for the nodes on other hosts, or `None` for a single-host cluster or an unreadable data directory.
async fn remote_nodes(world: &World, root: &Path) -> Option<Vec<AdminClient>> {
    let root = root.to_owned();
    let read = move || {
        let data_dir = DataDir::read(&root).ok().filter(|data_dir| data_dir.manifest().is_multi_host())?;
        let mut nodes = data_dir.nodes();
        nodes.retain(|node| !data_dir.is_own(node));
        Some((RunningCluster::standalone(&data_dir).ok()?, nodes))
    };
    let (cluster, nodes) = world.blocking.run(read).await?;
    let admin = |node| cluster.admin(world, node);
    Some(nodes.iter().filter_map(admin).collect())
}

/// Sends this host's list of nodes to another node, and merges the list in its response. Returns whether the node
/// responded.
async fn exchange_with(world: &World, root: &Path, peer: &AdminClient) -> bool {
    let read = {
        let root = root.to_owned();
        move || DataDir::read(&root).ok().map(|data_dir| data_dir.gossip())
    };
    let Some(local_gossip) = world.blocking.run(read).await else {
        return false;
    };

    let received = match peer.exchange_gossip(&local_gossip).await {
        Ok(received) => received,
        // The peer rejects this host's certificate, because the host's nodes were removed.
        Err(AdminError::Revoked { .. }) => {
            let root = root.to_owned();
            if let Err(error) = world.blocking.run(move || record_revocation(&root)).await {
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
    let merged = world.blocking.run(move || DataDir::receive_gossip(&root, &received));
    if let Err(error) = merged.await {
        tracing::warn!(%error, "cannot save the list of nodes received from another machine");
    }
    true
}

/// Records that the nodes named in this host's operator certificate (its TLS client certificate) were removed. The
/// certificate is revoked only when all of those nodes have been removed.
fn record_revocation(root: &Path) -> Result<(), DataError> {
    let data_dir = DataDir::read(root)?;
    for node in OperatorConnector::hosted_nodes(&data_dir.certs()) {
        if data_dir.node(&node).is_some() {
            DataDir::record_node_removed(root, &node)?;
        }
    }
    Ok(())
}

/// How often a node checks `cluster.json` for changes.
const MANIFEST_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Watches `cluster.json` on behalf of a running node, and returns once the node has been removed from the cluster.
///
/// When the other Regions or the removed nodes change, it makes the node reload them. When the node's own Region is
/// new, it records that the Region has bootstrapped.
pub async fn watch_manifest(world: &World, root: &Path, node: &NodeName) {
    let mut last_loaded = None;
    loop {
        tokio::time::sleep(MANIFEST_POLL_INTERVAL).await;
        let read = {
            let root = root.to_owned();
            move || DataDir::read(&root)
        };
        let Ok(data_dir) = world.blocking.run(read).await else {
            continue;
        };

        if data_dir.node(node).is_none() {
            output::print_stderr(&format!(
                "keyrum: node {node} was removed from the cluster and is exiting; its ID cannot be reused"
            ));
            return;
        }

        let regions_and_revoked_nodes = (data_dir.remote_regions(&node.region), data_dir.revoked_nodes());
        let is_joining = data_dir.is_joining(&node.region);
        if !is_joining && last_loaded.as_ref() == Some(&regions_and_revoked_nodes) {
            continue;
        }
        let cluster = RunningCluster::standalone(&data_dir).ok();
        let Some(admin) = cluster.and_then(|cluster| cluster.admin(world, node)) else {
            continue;
        };

        if is_joining && admin.status().await.as_ref().is_ok_and(is_bootstrapped) {
            let directory = root.to_owned();
            let region = node.region.clone();
            let record = move || DataDir::record_region_bootstrapped(&directory, &region);
            match world.blocking.run(record).await {
                // A new Region serves requests only once another Region knows it, so announce it now. If that fails,
                // `run_periodically` announces it later.
                Ok(_) => drop(refresh(root).await),
                Err(error) => {
                    tracing::warn!(%error, "cannot record that this Region has bootstrapped; the node will retry")
                }
            }
        }

        if admin.refresh_regions().await.is_ok() {
            last_loaded = Some(regions_and_revoked_nodes);
        }
    }
}

/// Returns whether a node's status shows that its Region has bootstrapped.
pub(crate) fn is_bootstrapped(status: &NodeStatus) -> bool {
    status.leader.is_some() && !status.voters.is_empty()
}
