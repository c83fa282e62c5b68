//! Starts, resets and stops the whole cluster, and waits for nodes to become ready.
//!
//! The supervisor tracks each node in a separately locked *slot*. To *provision* a cluster is to create its initial
//! identities and seed keys.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use keyrum_consensus::Voters;
use keyrum_consensus::readiness::Cause;
use keyrum_node::data::DataSnapshot;
use keyrum_node::key_stores::MockKeyStores;
use keyrum_peers::NodeName;
use keyrum_runtime::lock;
use keyrum_terminal::output;
use keyrum_types::Region;
use tokio::time::{Instant, sleep};

use super::error::{START_TIMEOUT, SupervisorError};
use super::slot::NodeSlot;
use super::{Listeners, POLL_INTERVAL, READY_TIMEOUT, Supervisor};
use crate::Failure;
use crate::discovery::run_file::{ClusterAddresses, remove_ready_file};
use crate::host::ProcessState;
use crate::region_client::RegionClient;
use crate::supervisor::protocol::{ApiFaultRequest, Request};

/// How long a Region may lack a leader during startup before that is reported.
const LEADER_WAIT: Duration = Duration::from_secs(10);

/// The maximum number of nodes that start concurrently. Each of them occupies threads while it waits for the disk.
const CONCURRENT_STARTS_MAX: usize = 12;

/// Determines what happens to the data during a restart of the whole cluster, while all nodes are stopped.
#[derive(Clone, Copy)]
pub(super) enum RestartMode<'a> {
    Keep,
    Erase,
    /// Keep the data, and save it as a snapshot with this handle.
    Save(&'a str),
    /// Replace the data with the snapshot that has this handle.
    Restore(&'a str, &'a DataSnapshot),
}

impl Supervisor {
    /// Starts every node, waits until each Region has a leader, and provisions the cluster.
    pub async fn start(self: &Arc<Self>, listeners: Listeners) -> Result<ClusterAddresses, Failure> {
        self.listeners.get_or_init(|| listeners);
        let nodes = self.data_dir().nodes();
        let joined = self.seed_in_private().await?;
        self.start_nodes(&nodes).await?;
        // Only a cluster with disposable data can be rewound, and such a cluster starts without data.
        self.become_ready(RestartMode::Erase, &joined).await?;
        self.ready.store(true, Ordering::SeqCst);
        Ok(self.write_run_file()?)
    }

    /// Stops every node gracefully, and removes the files that locate the cluster.
    pub async fn stop(&self) {
        let _no_reset = self.reset_lock.read().await;
        self.stop_nodes().await;
        self.release_directory();
    }

    /// Begins the shutdown: cancels a running reset, and removes the ready file, because scripts treat that file as
    /// proof that the cluster is ready.
    pub fn begin_shutdown(&self) {
        self.is_shutting_down.send_replace(true);
        self.has_ready_file.store(false, Ordering::SeqCst);
        let _ = remove_ready_file(self.settings.ready_file.as_deref());
    }

    /// Clears all faults and restarts every node. With `erase`, the nodes lose all their data.
    pub async fn restart(self: &Arc<Self>, erase: bool) -> Result<(), Failure> {
        let never_abandoned = Arc::default();
        let _turn = self.wait_for_turn(&Request::Reset, &never_abandoned).await?;
        if !erase {
            let all_regions = None;
            let hint = "stop the cluster with Ctrl-C, pressed twice";
            self.check_keys_saved(all_regions, hint).await?;
        }
        let mode = if erase { RestartMode::Erase } else { RestartMode::Keep };
        Ok(self.restart_all(mode).await?)
    }

    /// Erases all keys and history, clears all faults, and starts the cluster again.
    pub(super) async fn reset(self: &Arc<Self>) -> Result<(), SupervisorError> {
        self.restart_all(RestartMode::Erase).await
    }

    /// Restarts the whole cluster, which is not ready in the meantime. Fails as busy if a start or restart is in
    /// progress.
    pub(super) async fn restart_all(self: &Arc<Self>, mode: RestartMode<'_>) -> Result<(), SupervisorError> {
        self.check_directory_present()?;
        match mode {
            RestartMode::Erase => self.data_dir().check_unlocked("a reset")?,
            RestartMode::Restore(_, snapshot) => self.data_dir().check_locks_match(snapshot)?,
            RestartMode::Keep | RestartMode::Save(_) => {}
        }
        if matches!(mode, RestartMode::Keep | RestartMode::Erase) {
            // A Region that the seeds need may have been removed. Find that out while the data is still there.
            self.settings.provision.check(&self.region_names()).map_err(SupervisorError::Reset)?;
        }

        if !self.ready.swap(false, Ordering::SeqCst) {
            return Err(SupervisorError::Busy);
        }
        let outcome = self.stop_and_start(mode).await;
        if !*self.is_shutting_down.borrow() {
            let unfinished = self.plan_resumption(mode, outcome.is_err()).await;
            *lock(&self.unfinished_reset) = unfinished;
        }

        // Mark the cluster as ready even after a failure, so that the reset can be retried.
        self.ready.store(true, Ordering::SeqCst);
        outcome.map_err(SupervisorError::Reset)
    }

    /// Stops all nodes, treats their data as `mode` says, and starts them again, unless a rewind has the same effect.
    /// The endpoint is closed in the meantime.
    async fn stop_and_start(self: &Arc<Self>, mode: RestartMode<'_>) -> Result<(), Failure> {
        // Clear faults first, because a slow disk or a partition would delay the running requests, and with them the
        // stop.
        self.unless_shutting_down(self.clear_node_faults()).await?;
        let _exclusive = self.unless_shutting_down(self.reset_lock.write()).await?;
        self.host.close();
        if !matches!(mode, RestartMode::Save(_)) {
            // The endpoint is already closed, so requests that an API fault was delaying cannot reach a node.
            self.api_faults(ApiFaultRequest::Clear(None)).await?;
            for slot in self.all_slots() {
                slot.lock().await.reset_counters();
            }
        }

        if self.rewind(mode).await {
            return Ok(());
        }

        self.stop_nodes().await;
        let replaced = self.replace_data(mode);
        let nodes = self.data_dir().nodes();
        // A snapshot that fails must not leave the cluster stopped.
        if replaced.is_err() && !matches!(mode, RestartMode::Save(_)) {
            return replaced;
        }

        let joined = match mode {
            RestartMode::Keep | RestartMode::Erase => self.unless_shutting_down(self.seed_in_private()).await??,
            RestartMode::Save(_) | RestartMode::Restore(..) => Vec::new(),
        };
        self.start_nodes(&nodes).await?;
        self.unless_shutting_down(self.become_ready(mode, &joined)).await??;

        if matches!(mode, RestartMode::Erase | RestartMode::Restore(..)) {
            self.forget_calls_and_faults().await;
        }
        self.write_address_files()?;
        replaced
    }

    /// Resets or restores the running nodes from the cache, and opens the endpoint. Returns whether that was possible.
    async fn rewind(&self, mode: RestartMode<'_>) -> bool {
        let (handle, snapshot) = match mode {
            RestartMode::Keep | RestartMode::Save(_) => return false,
            RestartMode::Erase => (None, None),
            RestartMode::Restore(handle, snapshot) => (Some(handle), Some(snapshot)),
        };
        let Some(points) = self.rewind_cache.get(handle, &self.data_dir()) else {
            return false;
        };

        let replace_key_stores = || -> Result<(), Failure> {
            let data_dir = self.data_dir();
            match snapshot {
                None => data_dir.reset_key_stores()?,
                Some(snapshot) => data_dir.restore_key_stores(snapshot)?,
            }
            Ok(MockKeyStores::prepare_files(&self.world, data_dir.root())?)
        };
        if self.host.rewind(&points, &replace_key_stores).await.is_none() {
            return false;
        }
        let first_region = self.data_dir().manifest().regions[0].name.clone();
        if handle.is_none() && !super::rewind::end_sessions(&self.host.local_services(), &first_region).await {
            return false;
        }

        self.host.end_propagation_delay().await;
        self.forget_calls_and_faults().await;
        self.host.open().await;
        true
    }

    /// Clears the endpoint's log of calls and the ledger of faults, which refer to data that was replaced.
    async fn forget_calls_and_faults(&self) {
        self.ledger.lock().await.clear();
        if let Some(api_faults) = &self.settings.api_faults {
            api_faults.log.clear();
        }
    }

    /// Erases, saves or restores the data while all nodes are stopped.
    fn replace_data(&self, mode: RestartMode<'_>) -> Result<(), Failure> {
        let mut data_dir = self.data_dir();
        let entropy = &*self.world.entropy;
        match mode {
            RestartMode::Keep => return Ok(()),
            RestartMode::Save(handle) => {
                let snapshot = Arc::new(data_dir.snapshot()?);
                lock(&self.snapshots).insert(handle.to_owned(), snapshot);
                return Ok(());
            }
            RestartMode::Erase => data_dir.reset(entropy)?,
            RestartMode::Restore(_, snapshot) => data_dir.restore(snapshot, entropy)?,
        }
        Ok(MockKeyStores::prepare_files(&self.world, data_dir.root())?)
    }

    /// Resumes paused nodes, and clears the network and disk faults of those that respond.
    pub(super) async fn clear_node_faults(&self) {
        let _ = self.fault_rules().clear(None);
        let slots = self.slots().clone();
        let clears = slots.iter().map(|(node, slot)| async move {
            // Do not wait for a locked slot, because the operation that holds it may itself be blocked by a fault.
            if let Ok(mut slot) = slot.try_lock() {
                let _ = slot.resume();
            }
            let _ = self.admin(node).clear_faults(None).await;
        });
        join_all(clears).await;
    }

    /// Runs `work`, but cancels it with an error if the cluster begins to shut down.
    async fn unless_shutting_down<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        let mut closing = self.is_shutting_down.subscribe();
        tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => Err("the cluster is being stopped".into()),
            done = work => Ok(done),
        }
    }

    /// Starts nodes of the data directory concurrently. They may not respond yet when this returns.
    pub(super) async fn start_nodes(&self, nodes: &[NodeName]) -> Result<(), SupervisorError> {
        // The node with the lowest ID bootstraps its Region and requests votes immediately, so it starts last. If its
        // peers were not listening yet, the Region would have to wait for an election timeout.
        let has_lower_peer =
            |node: &&NodeName| nodes.iter().any(|peer| peer.region == node.region && peer.id < node.id);
        let (peers, bootstrappers): (Vec<_>, Vec<_>) = nodes.iter().partition(has_lower_peer);

        for group in [peers, bootstrappers] {
            let starts: Vec<_> = group
                .into_iter()
                .map(|node| {
                    let mut slots = self.slots();
                    let slot = slots.entry(node.clone()).or_insert_with(|| {
                        let data_dir = self.data_dir();
                        let hosted = self.host.clone().create(&data_dir, node);
                        let slot = NodeSlot::new(node.clone(), hosted, data_dir.node_dir(node));
                        Arc::new(tokio::sync::Mutex::new(slot))
                    });
                    let slot = slot.clone();
                    async move { slot.lock().await.restart().await }
                })
                .collect();

            // Let every start finish before reporting the first failure.
            let results: Vec<_> = stream::iter(starts).buffer_unordered(CONCURRENT_STARTS_MAX).collect().await;
            results.into_iter().collect::<Result<(), _>>()?;
        }

        self.write_run_file()?;
        Ok(())
    }

    /// Stops all nodes gracefully. Each node first *drains*: it finishes the work that needs a quorum.
    pub(super) async fn stop_nodes(&self) {
        let slots = self.all_slots();
        // No node stops before all have drained, because draining needs a quorum.
        let drains = slots.iter().map(|slot| async move {
            let mut slot = slot.lock().await;
            let _ = slot.resume();
            if slot.state == ProcessState::Running {
                let admin = self.admin(&slot.name);
                slot.node.drain(admin).await;
            }
        });
        join_all(drains).await;

        let stops = slots.iter().map(|slot| async move {
            if let Err(error) = slot.lock().await.stop().await {
                output::print_stderr(&format!("keyrum: a node's process could not be stopped: {error}"));
            }
        });
        join_all(stops).await;
    }

    fn region_names(&self) -> Vec<Region> {
        self.data_dir().manifest().regions.iter().map(|region| region.name.clone()).collect()
    }

    /// Waits for a leader in every Region, provisions the cluster if `mode` calls for it, and opens the endpoint.
    /// `joined` has the added Regions that seeding has bootstrapped.
    async fn become_ready(self: &Arc<Self>, mode: RestartMode<'_>, joined: &[Region]) -> Result<(), Failure> {
        self.host.wait_until_serving().await?;
        let regions = self.region_names();
        self.wait_for_leaders(&regions).await?;
        self.wait_for_first_starts().await;

        // Announce any newly added Region whose addition was interrupted.
        self.finish_joining(None).await?;
        for region in joined {
            self.align_clock(region).await;
        }
        self.host.update_routes(&self.data_dir());

        if matches!(mode, RestartMode::Keep | RestartMode::Erase) && !self.seeds_in_private() {
            // Provisioning goes through the nodes of the first Region.
            let first = regions.first().ok_or("the cluster has no Region")?;
            let home =
                RegionClient::new(first.clone(), self.nodes_of(first).iter().map(|node| self.admin(node)).collect());
            let services = self.host.local_services();
            let waits = services.first().and_then(|service| service.faults().required_waits());
            let _suspended = waits.map(keyrum_service::RequiredWaits::suspend);
            self.settings.provision.install(&home, &services).await?;
        }

        self.host.end_propagation_delay().await;
        let nodes = self.node_names();
        join_all(nodes.iter().map(|node| self.wait_until_ready(node))).await;
        // Fill the cache before clients can write.
        self.cache_result(mode).await;
        self.host.open().await;
        Ok(())
    }

    /// Waits until the nodes of the Regions that are bootstrapping respond. A quorum elects a leader without a slow
    /// node, and the manifest should list that node as started too.
    async fn wait_for_first_starts(&self) {
        let mut nodes = self.node_names();
        nodes.retain(|node| self.data_dir().region(&node.region).is_some_and(|region| !region.bootstrapped));
        // A node that fails to start is reported elsewhere, and must not keep the others from serving.
        join_all(nodes.iter().map(|node| self.wait_until_up(node))).await;
    }

    /// Keeps the Regions' current states as the result of a reset or of restoring a snapshot.
    async fn cache_result(&self, mode: RestartMode<'_>) {
        let snapshot = match mode {
            RestartMode::Keep => return,
            RestartMode::Erase => None,
            RestartMode::Save(handle) | RestartMode::Restore(handle, _) => Some(handle),
        };
        let Some(points) = self.host.rewind_points().await else {
            return;
        };

        // A rewind combines the points with the snapshot's key stores. The nodes may have changed those since their
        // start, for example by setting the password of a store that was connecting.
        let saved = snapshot.and_then(|handle| lock(&self.snapshots).get(handle).cloned());
        if saved.is_none_or(|saved| self.data_dir().has_key_stores_of(&saved)) {
            self.rewind_cache.insert(snapshot, points, &self.data_dir());
        }
    }

    async fn wait_for_leaders(&self, regions: &[Region]) -> Result<(), SupervisorError> {
        // The message is printed at most once, after which this is `None`.
        let mut report_at = Some(Instant::now() + LEADER_WAIT);
        for region in regions {
            while !self.has_leader(region).await {
                self.check_enough_nodes_alive(region).await?;
                if report_at.take_if(|at| Instant::now() > *at).is_some() {
                    output::print_stderr(&format!(
                        "keyrum: {region} has no leader yet, because a quorum of its voters is not available; check \
                         the nodes with `keyrum cluster status`"
                    ));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Waits until the running nodes are ready, then opens the endpoint. A node that stays unresponsive or unready is
    /// reported, and delays this only for a limited time.
    pub(super) async fn wait_for_readiness(&self, nodes: Vec<NodeName>) {
        join_all(nodes.iter().map(|node| self.wait_until_ready(node))).await;
        self.host.open().await;
    }

    /// Waits until one node is ready or is no longer running. Prints a message and returns if that takes too long, or
    /// if waiting would not help.
    async fn wait_until_ready(&self, node: &NodeName) {
        let respond_by = Instant::now() + START_TIMEOUT;
        let mut ready_by = None;

        while self.should_run(node).await {
            let status = self.admin(node).status().await;
            match status.map(|status| status.not_ready) {
                Ok(None) => return,
                Ok(Some(not_ready)) => {
                    let deadline = *ready_by.get_or_insert_with(|| Instant::now() + READY_TIMEOUT);
                    let is_transient = matches!(not_ready.cause, Cause::Quorum | Cause::Lag | Cause::Joining);
                    if Instant::now() > deadline || !is_transient {
                        let reason = not_ready.reason;
                        return output::print_stderr(&format!("keyrum: node {node} is not ready: {reason}"));
                    }
                }
                Err(_) if Instant::now() > respond_by => {
                    let error = self.start_timeout_error(node);
                    return output::print_stderr(&format!("keyrum: {error}; other nodes of its Region respond"));
                }
                Err(_) => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn has_leader(&self, region: &Region) -> bool {
        for node in self.nodes_of(region) {
            let status = self.admin(&node).status().await;
            if status.is_ok_and(|status| status.leads_quorum()) {
                return true;
            }
        }
        false
    }

    /// Fails if so many of a Region's nodes have exited that it can never elect a leader.
    pub(super) async fn check_enough_nodes_alive(&self, region: &Region) -> Result<(), SupervisorError> {
        let nodes = self.nodes_of(region);
        let mut exited = Vec::new();
        for node in &nodes {
            let slot = self.slot(node)?.lock_owned().await;
            if matches!(slot.state, ProcessState::Exited(_)) {
                exited.push(node.id);
            }
        }

        let voters: Voters = nodes.iter().map(|node| node.id).collect();
        if voters.is_quorum(|id| !exited.contains(&id)) {
            return Ok(());
        }
        Err(SupervisorError::TooManyExited {
            region: region.clone(),
            exited: exited.len(),
            nodes: nodes.len(),
            dir: self.data_dir().root().join(region.as_str()),
        })
    }

    /// Waits until a node's own process responds. A response from another process on the node's ports does not count.
    pub(super) async fn wait_until_up(&self, node: &NodeName) -> Result<(), SupervisorError> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Ok(status) = self.admin(node).status().await {
                let own_pid = self.slot(node)?.lock().await.node.pid();
                if own_pid.is_some() && own_pid == status.process {
                    return Ok(());
                }
            }

            self.check_process(node).await?;
            if Instant::now() > deadline {
                return Err(self.start_timeout_error(node));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn start_timeout_error(&self, node: &NodeName) -> SupervisorError {
        SupervisorError::StartTimedOut { node: node.clone(), output: self.output_file(node) }
    }

    /// Waits until a node is down, and returns the cause.
    pub(super) async fn wait_until_down(&self, node: &NodeName) -> SupervisorError {
        loop {
            if let Err(error) = self.check_process(node).await {
                return error;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails unless a node is running or paused.
    pub(super) async fn check_process(&self, node: &NodeName) -> Result<(), SupervisorError> {
        let mut slot = self.slot(node)?.lock_owned().await;
        slot.refresh();
        let node = node.clone();
        match slot.state.clone() {
            ProcessState::Running | ProcessState::Paused => Ok(()),
            ProcessState::Exited(status) => Err(SupervisorError::Exited { node, status, message: slot.exit_message() }),
            condition => Err(SupervisorError::UnexpectedProcessState { node, condition }),
        }
    }
}
