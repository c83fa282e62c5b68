//! Adds a Region to a multi-host cluster. The first `keyrum cluster add-region` registers the Region, and later runs
//! report its progress.
//!
//! The Region's nodes bootstrap it automatically once all of them are online, and record that in `cluster.json`. The
//! other hosts learn of the Region through gossip, as they do of membership changes. The Region therefore joins even if
//! the command is never run again.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::NodeStatus;
use keyrum_node::data::{DataDir, DataError, NodePlacement, TOPOLOGY};
use keyrum_peers::{NodeName, certs};
use keyrum_runtime::World;
use keyrum_types::Region;

use super::gossip::is_bootstrapped;
use super::multi_host::broadcast_nodes;
use crate::command_lock::CommandLock;
use crate::discovery::RunningCluster;
use crate::{Failure, clock};

/// How long the command waits for the new Region to receive the identities (accounts, users and roles). The Region
/// rejects requests until then.
const ADMISSION_WAIT: Duration = Duration::from_secs(5);

/// The reason why a Region was not added.
#[derive(Debug, thiserror::Error)]
enum AddRegionError {
    #[error(
        "nothing was changed: this cluster runs on several machines, so the nodes of {region} need addresses; pass \
         them with --addresses, such as --addresses host1.example,host2.example,host3.example"
    )]
    AddressesMissing { region: Region },
}

/// Registers a Region, or checks on one that is already registered. Returns a message with the result or the next
/// steps.
pub async fn add_region(root: &Path, region: &Region, placements: &[NodePlacement]) -> Result<String, Failure> {
    let _turn = CommandLock::acquire(root, "cluster add-region").await?;
    let world = World::real();
    let mut data_dir = DataDir::read(root)?;

    // One of the cluster's original Regions cannot be added again.
    if data_dir.region(region).is_some_and(|known| !known.is_added_later) {
        let existing = data_dir.manifest().describe_current();
        let region = region.clone();
        return Err(DataError::RegionExists { region, existing }.into());
    }
    if data_dir.region(region).is_none() && placements.is_empty() {
        let region = region.clone();
        return Err(AddRegionError::AddressesMissing { region }.into());
    }

    // Record the addresses of a Region that is new or has not bootstrapped yet. This needs the key of the certificate
    // authority.
    if !placements.is_empty() && (data_dir.region(region).is_none() || data_dir.is_joining(region)) {
        if !certs::can_sign(&data_dir.certs()) {
            let dir = data_dir.certs();
            return Err(DataError::CannotSign { dir }.into());
        }
        data_dir = DataDir::record_multi_host_region(root, region, placements, &*world.entropy)?;
    }

    // Until the Region has bootstrapped, only tell the operator how to start its nodes.
    let cluster = RunningCluster::standalone(&data_dir)?;
    let statuses = cluster.nodes_of(region).into_iter().map(async |node| {
        let status = match cluster.admin(&world, &node) {
            Some(admin) => admin.status().await.ok(),
            None => None,
        };
        (node, status)
    });
    let statuses = join_all(statuses).await;
    let has_bootstrapped = |(_, status): &(_, Option<NodeStatus>)| status.as_ref().is_some_and(is_bootstrapped);
    if !statuses.iter().any(has_bootstrapped) {
        let missing: Vec<_> =
            statuses.into_iter().filter(|(_, status)| status.is_none()).map(|(node, _)| node).collect();
        return Ok(next_steps(&data_dir, region, &missing));
    }

    // Announce the Region to all nodes, and report any step that has not finished.
    data_dir = DataDir::record_region_bootstrapped(root, region)?;
    broadcast_nodes(&cluster, &data_dir).await;
    let clock_warning = align_clock(&cluster, region).await;
    let unaware = unaware_nodes(&world, &cluster, region).await;
    let nodes = cluster.nodes_of(region);
    let admins = || nodes.iter().filter_map(|node| cluster.admin(&world, node)).collect();
    let admission_warning = super::describe_admission(region, admins, ADMISSION_WAIT).await;

    let node_count = nodes.len();
    let awareness = if unaware.is_empty() {
        "every node of the other Regions knows about the new Region".to_owned()
    } else {
        format!(
            "these nodes of other Regions do not respond, and will learn about the new Region when they are \
             reachable: {}",
            unaware.join(", ")
        )
    };
    Ok(format!("{region} has joined with {node_count} nodes; {awareness}{clock_warning}{admission_warning}"))
}

/// Returns the instructions for starting a registered Region. `missing` are its nodes that do not respond.
fn next_steps(data_dir: &DataDir, region: &Region, missing: &[NodeName]) -> String {
    let names: Vec<_> = missing.iter().map(NodeName::to_string).collect();
    if names.is_empty() {
        return format!(
            "all nodes of {region} are running and are about to bootstrap the Region; run this command again to check"
        );
    }

    let local_node = missing.iter().find(|node| data_dir.is_own(node));
    let example = missing.last().expect("`missing` was checked to be non-empty");
    let root = data_dir.root().display();
    let signing_host = if certs::can_sign(&data_dir.certs()) {
        "on this machine"
    } else {
        "on the machine where the cluster was created"
    };
    let start = local_node.map_or_else(String::new, |node| {
        format!(
            "\n3. start the remaining nodes on this machine: `keyrum node --region {region} --node {} --config \
             {root}/{TOPOLOGY} --data {root}`",
            node.id
        )
    });

    format!(
        "{region} is registered, and bootstraps once all of its nodes are online at the same time. These nodes do \
         not respond yet: {}\n\
         1. for each other machine, run `keyrum cluster bundle {example} --output FILE` {signing_host}\n\
         2. on the other machine, run `keyrum cluster unpack FILE`, and start its nodes with the printed \
         commands{start}\n\
         The other Regions then discover the new Region automatically. Run `keyrum cluster add-region {region}` to \
         check the progress.",
        names.join(", ")
    )
}

/// Advances the new Region's clock to match the other Regions, whose clocks may have been advanced manually in a test
/// cluster. Returns an instruction for the operator if that fails, and otherwise an empty string.
async fn align_clock(cluster: &RunningCluster, region: &Region) -> String {
    if clock::align(cluster, Some(region)).await.failed.is_empty() {
        return String::new();
    }
    "\nThe new Region's clock may be behind the other Regions' clocks, if those were advanced manually; run `keyrum clock \
     level` to align it"
        .to_owned()
}

/// Returns the nodes of other Regions that do not confirm that they know `region`.
async fn unaware_nodes(world: &World, cluster: &RunningCluster, region: &Region) -> Vec<String> {
    let others = cluster.regions.keys().filter(|other| *other != region);
    let others = others.flat_map(|other| cluster.nodes_of(other));
    let checks = others.map(async |node| {
        let known = match cluster.admin(world, &node) {
            Some(admin) => admin.refresh_regions().await.unwrap_or_default(),
            None => Vec::new(),
        };
        let knows = known.iter().any(|known| known == region.as_str());
        (!knows).then(|| node.to_string())
    });
    join_all(checks).await.into_iter().flatten().collect()
}
