//! Loads the seed files of a cluster whose nodes are child processes, before those processes start.
//!
//! Seeding calls the services of several Regions directly. The supervisor therefore first runs the nodes in its own
//! process, on their real data but on a private network. Nodes thus need no route that creates a key with chosen
//! material, and no client can reach a key that does not have its policy yet.
//!
//! Trade-off: each start and reset of such a cluster opens the stores twice, and takes a second election.

use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::{Group, Voters};
use keyrum_node::assembly::{DrainedNode, NodeError, RunningNode};
use keyrum_node::data::DataDir;
use keyrum_node::key_stores::MockKeyStores;
use keyrum_node::topology::Address;
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_terminal::output;
use keyrum_types::Region;
use tokio::time::timeout;

use super::Supervisor;
use super::error::START_TIMEOUT;
use super::private_network::PrivateNetwork;
use crate::Failure;
use crate::provision::wait_for_deliveries;
use crate::region_client::RegionClient;

/// How many election timeouts a Region may take to elect a leader, in addition to [`START_TIMEOUT`].
const ELECTION_TIMEOUTS_MAX: u32 = 4;

impl Supervisor {
    /// Returns whether the cluster is provisioned before its nodes start, instead of afterwards.
    pub(super) fn seeds_in_private(&self) -> bool {
        !self.host.is_in_process() && self.settings.provision.needs_services()
    }

    /// Provisions the stopped cluster if it [seeds in private](Self::seeds_in_private). Returns the added Regions that
    /// this has bootstrapped.
    pub(super) async fn seed_in_private(&self) -> Result<Vec<Region>, Failure> {
        if !self.seeds_in_private() {
            return Ok(Vec::new());
        }

        let root = self.data_dir().root().to_owned();
        let data_dir = DataDir::read(&root)?;
        let (mut topology, unlock) = self.host.startup_config()?;
        // Nobody can observe these delays yet.
        topology.emulation.hold_transient = None;
        topology.emulation.propagation_delay = None;
        topology.required_waits = None;
        if topology.test_clock {
            topology.key_stores.mocks = MockKeyStores::start(&self.world, &root).await?;
        }

        let network = PrivateNetwork::new(&self.world, &data_dir);
        let mut nodes = Vec::new();
        let mut failures = Vec::new();
        // The node with the lowest ID bootstraps its Region, so it starts last.
        for name in data_dir.nodes().into_iter().rev() {
            let entry = data_dir.node(&name).expect("a listed node is in the manifest");
            let world = network.world_at(entry.address);
            match RunningNode::start_in_private(&world, &data_dir, &topology, &name, &unlock).await {
                Ok(node) => nodes.push(node),
                Err(error) => failures.push((name, error)),
            }
        }

        let patience = START_TIMEOUT + topology.timing().election_timeout() * ELECTION_TIMEOUTS_MAX;
        let seeding = async {
            check_quorums(&data_dir, failures)?;
            let ready = wait_for_ready_nodes(&nodes, patience).await?;
            self.provision_through(&ready, &network.world_at(Address::LOCALHOST)).await
        };
        let seeded = seeding.await;

        // Stop the nodes even if seeding has failed.
        let drained = join_all(nodes.into_iter().map(RunningNode::drain)).await;
        join_all(drained.into_iter().map(DrainedNode::stop_with_cluster)).await;
        seeded?;

        let regions = data_dir.manifest().regions.iter().map(|region| region.name.clone());
        Ok(regions.filter(|name| data_dir.is_joining(name)).collect())
    }

    /// Introduces the Regions to each other, provisions them, and waits for the messages that this has caused.
    async fn provision_through(&self, nodes: &[&RunningNode], world: &World) -> Result<(), Failure> {
        self.data_dir().record_bootstrapped()?;
        let home_region = self.data_dir().manifest().regions[0].name.clone();
        let mut home_admins = Vec::new();
        let mut services = Vec::new();
        for node in nodes {
            let admin = self.admin_in(world, &node.name);
            admin.refresh_regions().await?;
            if node.name.region == home_region {
                home_admins.push(admin);
            }
            services.push(node.service.clone());
        }

        self.settings.provision.install(&RegionClient::new(home_region, home_admins), &services).await?;
        if !wait_for_deliveries(&services).await {
            output::print_stderr(
                "keyrum: warning: messages between the Regions are still undelivered, so a Region may lack seeded \
                 identities; check with `keyrum cluster status`",
            );
        }
        Ok(())
    }
}

/// Fails if a Region has no quorum without the nodes that did not start. Other failures recur in the node's own
/// process, and are reported then.
fn check_quorums(data_dir: &DataDir, failures: Vec<(NodeName, NodeError)>) -> Result<(), Failure> {
    for (NodeName { region, .. }, error) in &failures {
        let voters: Voters = data_dir.peers(region).into_keys().collect();
        let has_failed = |id| failures.iter().any(|(name, _)| name.region == *region && name.id == id);
        if !voters.is_quorum(|id| !has_failed(id)) {
            return Err(format!("too few nodes of {region} can start: {error}").into());
        }
    }
    Ok(())
}

/// Elects a leader in each Region, and returns the nodes that can serve. `nodes` is ordered by Region.
async fn wait_for_ready_nodes(nodes: &[RunningNode], patience: Duration) -> Result<Vec<&RunningNode>, Failure> {
    let regions = Vec::from_iter(nodes.chunk_by(|one, next| one.name.region == next.name.region));
    let mut ready = Vec::new();
    for members in regions {
        let groups = Vec::from_iter(members.iter().map(|node| node.service.group().clone()));
        Group::elect_after_full_restart(&groups).await;

        let mut waits = Vec::new();
        for node in members {
            waits.push(async move {
                timeout(patience, node.service.group().ready()).await.ok()?.ok()?;
                node.service.scheduler().wait_for_latest_feature_level().await;
                Some(node)
            });
        }

        let count_before = ready.len();
        ready.extend(join_all(waits).await.into_iter().flatten());
        if ready.len() == count_before {
            let region = &members[0].name.region;
            return Err(format!(
                "cannot load the seed files, because {region} has no quorum; start the cluster without them, and check \
                 its nodes with `keyrum cluster status`"
            )
            .into());
        }
    }
    Ok(ready)
}
