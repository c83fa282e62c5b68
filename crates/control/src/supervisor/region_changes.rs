//! Adds and removes Regions in a running cluster.
//!
//! A new Region bootstraps before any other Region learns of it, so a failed addition can be rolled back completely.
//! Until the bootstrap is recorded, the Region is *joining*. A node that cannot be notified of the new Region learns of
//! it later: a restarted node reads `cluster.json`, and a paused node is notified when it resumes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::NodeName;
use keyrum_runtime::descriptors;
use keyrum_service::PropagationQuery;
use keyrum_terminal::output;
use keyrum_types::Region;
use tokio::time::{Instant, sleep, timeout};

use super::error::{START_TIMEOUT, SupervisorError};
use super::{POLL_INTERVAL, Supervisor};
use crate::discovery::RunningCluster;
use crate::host::ProcessState;
use crate::membership::describe_admission;
use crate::{Failure, clock};

/// How long a running node may take to confirm that it knows a new Region.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the notification is retried for a node that could not be notified.
const NOTIFY_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Supervisor {
    /// Adds a Region with nodes 1 to `nodes`, and returns a message for the user.
    pub(super) async fn add_region(self: &Arc<Self>, name: &str, nodes: u64) -> Result<String, SupervisorError> {
        let region: Region = name.parse().map_err(|_| SupervisorError::InvalidRegionName(name.to_owned()))?;
        let _one_at_a_time = self.region_change_lock.lock().await;
        if !self.is_ready() {
            return Err(SupervisorError::Busy);
        }

        // This request is idempotent: it resumes an interrupted addition, and has nothing left to do after a completed
        // one.
        let ids: Vec<_> = (1..=nodes).collect();
        let is_recorded =
            self.data_dir().region(&region).is_some_and(|known| known.is_added_later && known.initial_members == ids);
        if !is_recorded {
            let existing_nodes = 0;
            self.check_descriptors(ids.len(), existing_nodes)?;
            self.data_dir().add_region(&region, ids, &*self.world.entropy)?;
        }

        let join_result = self.join_region(&region).await;

        // Even after a failure, end the Region's exemption from faults. It must have the cluster's faults before it
        // receives requests.
        let exemption_result = self.end_fault_exemption().await;
        self.host.update_routes(&self.data_dir());
        self.host.open().await;

        let unnotified_nodes = join_result?;
        exemption_result?;

        // Report the result, including the nodes that were not notified and whether the Region accepts requests yet.
        let members = match nodes {
            1 => "1 node".to_owned(),
            nodes => format!("{nodes} nodes"),
        };
        let admins = || self.nodes_of(&region).iter().map(|node| self.admin(node)).collect();
        let admission_warning = describe_admission(&region, admins, Duration::ZERO).await;
        let awareness = if unnotified_nodes.is_empty() {
            "every node of the other Regions knows about the new Region".to_owned()
        } else {
            format!(
                "these nodes of other Regions will learn about the new Region when they are reachable: {}",
                unnotified_nodes.join(", ")
            )
        };
        Ok(format!("{region} has joined with {members}; {awareness}{admission_warning}"))
    }

    /// Starts a recorded Region, introduces it to the others, and waits until it is ready. Returns the nodes that could
    /// not be notified.
    async fn join_region(self: &Arc<Self>, region: &Region) -> Result<Vec<String>, SupervisorError> {
        let is_bootstrapped = !self.data_dir().is_joining(region);
        if !is_bootstrapped && let Err(cause) = self.bootstrap_region(region).await {
            return Err(self.roll_back_region(region.clone(), cause).await);
        }

        // An earlier attempt may have recorded the bootstrap, and failed before it notified the other Regions.
        let unnotified = self.finish_joining(Some(region)).await?;
        self.write_address_files()?;
        self.wait_for_readiness(self.nodes_of(region)).await;

        if !is_bootstrapped {
            let provided = timeout(NOTIFY_TIMEOUT, self.provide_deployment(region)).await;
            if let Err(cause) = provided.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                output::print_stderr(&format!(
                    "keyrum: warning: {region} may not know the cluster's identities or logical IDs yet ({cause}); check it \
                     with `keyrum cluster status`"
                ));
            }
        }
        Ok(unnotified)
    }

    /// Gives a new Region the stacks' logical IDs, if its nodes are in this process. Also exempts the identities that
    /// it has received from the propagation delay, because they are not new.
    async fn provide_deployment(&self, region: &Region) -> Result<(), Failure> {
        let services = self.host.local_services();
        let state = services.iter().map(|node| node.group().state()).find(|state| !state.stacks().is_empty());
        if let Some((state, node)) = state.zip(services.iter().find(|node| node.region() == region)) {
            node.scheduler().wait_for_latest_feature_level().await;
            node.record_stacks(state.stacks()).await?;
        }

        let query = PropagationQuery { reveal: true, ..PropagationQuery::default() };
        for node in self.nodes_of(region) {
            self.admin(&node).propagation(&query).await?;
        }
        Ok(())
    }

    /// Fails unless this process has the file descriptors to add `new_nodes` to a Region that has `existing_nodes`.
    pub(super) fn check_descriptors(&self, new_nodes: usize, existing_nodes: usize) -> Result<(), SupervisorError> {
        let needed = if self.host.is_in_process() {
            // These are estimates. This process holds both ends of every connection.
            let files_and_listeners = 8;
            let for_peers = 4 * (new_nodes + 2 * existing_nodes);
            let for_other_regions = 6 * self.data_dir().manifest().regions.len();
            new_nodes * (files_and_listeners + for_peers) + for_other_regions
        } else {
            // The supervisor has only a node's pipes, and the endpoint's connections to it: about 6 descriptors.
            new_nodes * 6
        };
        descriptors::check_available(needed).map_err(SupervisorError::TooFewDescriptors)
    }

    /// Removes a Region from `cluster.json`, and stops its nodes. The other Regions must already have *fenced* it,
    /// which stops all messages to and from it.
    pub(super) async fn remove_region(&self, region: &Region) -> Result<(), SupervisorError> {
        let _one_at_a_time = self.region_change_lock.lock().await;
        self.data_dir().remove_region(region)?;
        self.host.update_routes(&self.data_dir());
        for node in self.nodes_of(region) {
            self.stop_and_drop_slot(&node).await?;
        }
        self.publish_nodes();
        Ok(())
    }

    /// Starts a Region's nodes and waits until it has a leader.
    async fn bootstrap_region(&self, region: &Region) -> Result<(), SupervisorError> {
        self.begin_fault_exemption(region).await?;

        let nodes: Vec<_> = self.data_dir().nodes().into_iter().filter(|node| node.region == *region).collect();
        self.data_dir().prepare_nodes(&nodes, &*self.world.entropy)?;
        self.start_nodes(&nodes).await?;
        for node in &nodes {
            self.wait_until_up(node).await.map_err(|error| match error {
                // Report another error, because the rollback deletes the output file that this one refers to.
                SupervisorError::StartTimedOut { .. } => SupervisorError::BootstrapTimedOut { region: region.clone() },
                other => other,
            })?;
        }

        let deadline = Instant::now() + START_TIMEOUT;
        while !self.has_leader(region).await {
            self.check_enough_nodes_alive(region).await?;
            if Instant::now() > deadline {
                return Err(SupervisorError::BootstrapTimedOut { region: region.clone() });
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Rolls back an addition that failed before any other Region learned of it. Returns the error to report.
    async fn roll_back_region(&self, region: Region, cause: SupervisorError) -> SupervisorError {
        let rollback = async {
            for node in self.nodes_of(&region) {
                self.stop_and_drop_slot(&node).await?;
            }
            let undone = self.data_dir().undo_add_region(&region);
            self.publish_nodes();
            undone.map_err(SupervisorError::from)
        };

        match rollback.await {
            Ok(()) => cause,
            Err(removal) => {
                SupervisorError::RegionRollbackFailed { region, cause: Box::new(cause), removal: Box::new(removal) }
            }
        }
    }

    /// Records that the new Regions have bootstrapped, and notifies all nodes of them and of `added`. Returns the nodes
    /// that could not be notified, each with the reason. Background tasks keep retrying for those nodes. The caller
    /// updates the routes.
    pub(super) async fn finish_joining(
        self: &Arc<Self>,
        added: Option<&Region>,
    ) -> Result<Vec<String>, SupervisorError> {
        let new_regions: Vec<Region> = {
            let data_dir = self.data_dir();
            let names = data_dir.manifest().regions.iter().map(|region| &region.name);
            names.filter(|name| data_dir.is_joining(name) || added == Some(name)).cloned().collect()
        };

        for region in &new_regions {
            self.align_clock(region).await;
        }
        self.data_dir().record_bootstrapped()?;
        if new_regions.is_empty() {
            return Ok(Vec::new());
        }

        let nodes = self.node_names();
        let notifications = nodes.iter().map(|node| self.notify_with_timeout(node, &new_regions));
        let failures = join_all(notifications).await;
        let mut unnotified = Vec::new();
        for (node, reason) in nodes.into_iter().zip(failures) {
            if let Some(reason) = reason {
                unnotified.push(format!("{node} ({reason})"));
                let this = self.clone();
                let new_regions = new_regions.clone();
                keyrum_runtime::spawn_in_place(async move { this.notify_when_reachable(&node, &new_regions).await });
            }
        }
        Ok(unnotified)
    }

    /// Advances a new Region's clock to match the other Regions, whose clocks may have been advanced manually.
    pub(super) async fn align_clock(self: &Arc<Self>, region: &Region) {
        let root = self.data_dir().root().to_owned();
        let error = match RunningCluster::supervised(&root) {
            Ok(cluster) => {
                let cluster = cluster.with_supervisor(self.clone());
                clock::align(&cluster, Some(region)).await.failed.remove(region)
            }
            Err(error) => Some(error.to_string()),
        };

        if let Some(error) = error {
            output::print_stderr(&format!(
                "keyrum: the clock of {region} may be behind the other Regions' clocks ({error}); run `keyrum clock \
                 level` to align it"
            ));
        }
    }

    /// Notifies a node of the `new` Regions, retrying for up to [`NOTIFY_TIMEOUT`]. Returns the reason if that fails.
    async fn notify_with_timeout(&self, node: &NodeName, new: &[Region]) -> Option<String> {
        let deadline = Instant::now() + NOTIFY_TIMEOUT;
        loop {
            let state = self.process_state(node).await?;
            if state != ProcessState::Running {
                return Some(state.to_string());
            }
            if self.notify_of_regions(node, new).await {
                return None;
            }
            if Instant::now() > deadline {
                return Some("not responding".to_owned());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Retries the notification until it succeeds or the node is down. A restarted node reads the Regions from
    /// `cluster.json`.
    async fn notify_when_reachable(&self, node: &NodeName, new: &[Region]) {
        loop {
            match self.process_state(node).await {
                Some(ProcessState::Running) => {
                    if self.notify_of_regions(node, new).await {
                        return;
                    }
                }
                Some(ProcessState::Paused) => {}
                Some(_) | None => return,
            }
            sleep(NOTIFY_RETRY_INTERVAL).await;
        }
    }

    /// Makes a node reload the list of Regions. Returns whether it now knows all `new` Regions.
    async fn notify_of_regions(&self, node: &NodeName, new: &[Region]) -> bool {
        let known = self.admin(node).refresh_regions().await.unwrap_or_default();
        let knows = |region: &Region| *region == node.region || known.iter().any(|name| name == region.as_str());
        new.iter().all(knows)
    }
}
