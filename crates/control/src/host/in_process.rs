//! The node host of `keyrum dev`, which runs every node as tasks of this process.
//!
//! To its peers, such a node behaves like a process with its own store and listeners. A killed node closes its
//! connections without a leadership transfer, and restarts from its disk. A paused node keeps its connections open and
//! does not respond. The endpoint calls a node directly, or through an in-memory connection while a fault affects
//! clients.
//!
//! This host has two limitations. A request that is in flight on a killed node gets an error, whereas a killed process
//! would send no response. A running cluster also cannot be copied, because pausing a node does not stop its disk
//! writes.

mod rewind;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

use futures_util::future::{join_all, try_join_all};
use keyrum_consensus::{Group, NodeStatus};
use keyrum_crypto::Unlock;
use keyrum_endpoint::{LocalRegions, ServedNode, health};
use keyrum_node::assembly::{DrainedNode, NodeError, NodeInstruments, RunningNode, Storage};
use keyrum_node::data::{DataDir, DataError};
use keyrum_node::topology::Topology;
use keyrum_peers::NodeName;
use keyrum_runtime::{BoxFuture, World, lock, spawn, spawn_in_place};
use keyrum_server::{NodeMetrics, NodeMetricsSource};
use keyrum_service::Service;
use keyrum_terminal::output;
use keyrum_types::Region;
use serde_json::{Map, Value};

use super::freezer::Freezer;
use super::{HostedNode, NodeHost, ProcessState, ReplaceFiles, RewindPoints};
use crate::Failure;
use crate::admin_client::AdminClient;

/// Runs every node in this process.
pub struct InProcessHost {
    world: World,
    topology: Topology,
    unlock: Arc<Unlock>,
    routes: LocalRegions,
    table: Mutex<NodeTable>,
    instances: Mutex<BTreeMap<NodeName, Weak<NodeInstance>>>,
}

/// The state of every node, from which the endpoint's routes and the health report are derived.
#[derive(Default)]
struct NodeTable {
    /// Whether the endpoint routes requests to the nodes.
    is_open: bool,
    /// The Regions, in the order in which the data directory lists them.
    regions: Vec<Region>,
    nodes: BTreeMap<NodeName, NodeEntry>,
}

/// A node's state in the [`NodeTable`].
enum NodeEntry {
    Up {
        /// The handle to the node's service, status and metrics.
        node: NodeInstruments,
        is_paused: bool,
    },
    Down(ProcessState),
    FailedToStart(String),
}

impl NodeTable {
    /// Returns the nodes that are neither down nor paused.
    fn running(&self) -> impl Iterator<Item = (&NodeName, &NodeInstruments)> {
        self.nodes.iter().filter_map(|(name, entry)| match entry {
            NodeEntry::Up { node, is_paused } if !is_paused => Some((name, node)),
            _ => None,
        })
    }
}

impl InProcessHost {
    /// Creates a host without nodes. `unlock` holds the keys that unlock locked domain key files.
    pub fn new(world: &World, topology: Topology, unlock: Unlock) -> Arc<Self> {
        Arc::new(Self {
            world: world.clone(),
            topology,
            unlock: Arc::new(unlock),
            routes: LocalRegions::default(),
            table: Mutex::default(),
            instances: Mutex::default(),
        })
    }

    /// Returns the routes for the endpoint, which the host keeps up to date.
    pub fn routes(&self) -> LocalRegions {
        self.routes.clone()
    }

    /// Returns the service of every running node, with its Region.
    pub fn services(&self) -> Vec<(Region, Service)> {
        let table = lock(&self.table);
        let nodes = table.running();
        nodes.map(|(name, node)| (name.region.clone(), node.served_node().service)).collect()
    }

    /// Returns whether the cluster is healthy, and the report of each Region.
    pub fn health(&self) -> (bool, Map<String, Value>) {
        let table = lock(&self.table);
        let mut is_healthy = table.is_open;
        let mut reports = Map::new();
        for region in &table.regions {
            // Collect the status of each running node, and the reason why each other node is down.
            let mut statuses = Vec::new();
            let mut down = BTreeMap::new();
            let mut can_serve = false;
            for (name, entry) in table.nodes.iter().filter(|(name, _)| name.region == *region) {
                let reason = match entry {
                    NodeEntry::Up { node, is_paused } if !is_paused => {
                        let status = node.status();
                        can_serve |= status.not_ready.is_none() && !node.served_node().is_cut_off();
                        // All nodes share this process, so a failure of any one node makes the process unhealthy.
                        is_healthy &= status.stopped.is_none() && status.audit_trouble.is_none();
                        statuses.push(status);
                        continue;
                    }
                    NodeEntry::Up { .. } => ProcessState::Paused.to_string(),
                    NodeEntry::Down(process_state) => process_state.to_string(),
                    NodeEntry::FailedToStart(error) => error.clone(),
                };
                down.insert(name.id, reason);
            }
            is_healthy &= can_serve && down.is_empty();

            let leader_id = crate::status::leader_with_quorum(&statuses).map(|status| status.node);
            let node_count = statuses.len() + down.len();
            let report = health::region_report(leader_id, node_count, &statuses, down);
            reports.insert(region.to_string(), report);
        }
        (is_healthy, reports)
    }

    /// Changes the table, and updates the routes to match.
    fn update(&self, change: impl FnOnce(&mut NodeTable)) {
        let mut table = lock(&self.table);
        change(&mut table);
        let routes = table.regions.iter().map(|region| {
            let nodes = table.running();
            let nodes = nodes.filter(|(name, _)| table.is_open && name.region == *region);
            let nodes: Vec<ServedNode> = nodes.map(|(_, node)| node.served_node()).collect();
            (region.clone(), nodes)
        });
        self.routes.set_served(routes.collect());
    }
}

impl NodeHost for InProcessHost {
    fn create(self: Arc<Self>, data_dir: &DataDir, node: &NodeName) -> Box<dyn HostedNode> {
        let instance = Arc::new(NodeInstance {
            host: self.clone(),
            root: data_dir.root().to_owned(),
            name: node.clone(),
            freezer: Arc::default(),
            state: tokio::sync::Mutex::new(InstanceState::Down),
        });
        lock(&self.instances).insert(node.clone(), Arc::downgrade(&instance));
        Box::new(InProcessNode(instance))
    }

    fn update_routes(&self, data_dir: &DataDir) {
        let regions = data_dir.manifest().regions.iter();
        self.update(|table| table.regions = regions.map(|region| region.name.clone()).collect());
    }

    /// Elects a leader in each Region without waiting for old leases to expire. Then waits until every node is ready
    /// and has the latest feature level, which enables all of this binary's state machine rules.
    fn wait_until_serving(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async {
            let services = self.services();
            // The services are ordered by Region, so each chunk holds the nodes of one Raft group.
            for region_services in services.chunk_by(|a, b| a.0 == b.0) {
                let groups: Vec<_> = region_services.iter().map(|(_, service)| service.group().clone()).collect();
                Group::elect_after_full_restart(&groups).await;
            }
            let ready = services.iter().map(|(_, service)| async move {
                service.group().wait_for_quorum_contact().await;
                service.group().ready().await
            });
            try_join_all(ready).await?;
            join_all(services.iter().map(|(_, service)| service.scheduler().wait_for_latest_feature_level())).await;
            Ok(())
        })
    }

    /// Makes past writes visible at once, if the topology delays them to emulate eventual consistency.
    fn end_propagation_delay(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if self.topology.emulation.propagation_delay().is_zero() {
                return;
            }
            for (_, service) in self.services() {
                // Ignore the error of a node that has stopped, because it serves no reads.
                let _ = service.group().ready().await;
                service.group().end_propagation_delay();
            }
        })
    }

    fn open(&self) -> BoxFuture<'_, ()> {
        self.update(|table| table.is_open = true);
        Box::pin(std::future::ready(()))
    }

    fn close(&self) {
        self.update(|table| table.is_open = false);
    }

    fn rewind_points(&self) -> BoxFuture<'_, Option<RewindPoints>> {
        Box::pin(self.consistent_cut())
    }

    fn rewind<'a>(&'a self, points: &'a RewindPoints, replace_files: ReplaceFiles<'a>) -> BoxFuture<'a, Option<()>> {
        Box::pin(self.rewind_nodes(points, replace_files))
    }

    fn startup_config(&self) -> Result<(Topology, Arc<Unlock>), Failure> {
        Ok((self.topology.clone(), self.unlock.clone()))
    }

    fn local_services(&self) -> Vec<Service> {
        self.services().into_iter().map(|(_, service)| service).collect()
    }

    fn is_in_process(&self) -> bool {
        true
    }
}

impl NodeMetricsSource for InProcessHost {
    fn nodes(&self) -> BoxFuture<'_, Vec<NodeMetrics>> {
        let table = lock(&self.table);
        let nodes: Vec<_> = table.running().map(|(_, node)| node.clone()).collect();
        Box::pin(async move { join_all(nodes.iter().map(NodeInstruments::collect)).await })
    }
}

struct InProcessNode(Arc<NodeInstance>);

/// The state of an in-process node. It is shared with the task that restarts the node after its disk was full. `root`
/// is the cluster's data directory, and `freezer` pauses the node by blocking its network I/O.
struct NodeInstance {
    host: Arc<InProcessHost>,
    root: PathBuf,
    name: NodeName,
    freezer: Arc<Freezer>,
    state: tokio::sync::Mutex<InstanceState>,
}

/// The lifecycle state of an in-process node.
enum InstanceState {
    Down,
    Running(Box<RunningNode>),
    /// The node accepts no more requests, and all nodes are about to stop.
    Drained(DrainedNode),
    /// The node could not restart, because its disk was full again.
    WaitingForSpace(Arc<Storage>),
}

/// The reason why an in-process node did not start.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error(transparent)]
    DataDir(#[from] DataError),
    #[error(transparent)]
    Node(NodeError),
}

impl NodeInstance {
    /// Records the node's state in the host's table, which updates the routes.
    fn publish(&self, entry: NodeEntry) {
        self.host.update(|table| {
            table.nodes.insert(self.name.clone(), entry);
        });
    }

    fn set_paused(&self, paused: bool) {
        self.freezer.set_frozen(paused);
        self.host.update(|table| {
            if let Some(NodeEntry::Up { is_paused, .. }) = table.nodes.get_mut(&self.name) {
                *is_paused = paused;
            }
        });
    }

    /// Starts the node. A restart after a full disk passes the previous `storage`, so that injected disk faults
    /// persist.
    async fn start(self: &Arc<Self>, storage: Option<&Arc<Storage>>) -> Result<InstanceState, StartError> {
        let started = async {
            let data_dir = DataDir::read_for_node(&self.root, &self.name)?;
            let world = self.freezer.wrap_world(&self.host.world);
            let (topology, name, unlock) = (&self.host.topology, &self.name, &*self.host.unlock);
            let starting = match storage {
                None => RunningNode::start(&world, &data_dir, topology, name, unlock),
                Some(previous) => RunningNode::restart(previous, &world, &data_dir, topology, name, unlock),
            };
            starting.await.map_err(StartError::Node)
        };
        let started = started.await;
        let node = started.inspect_err(|error| self.publish(NodeEntry::FailedToStart(error.to_string())))?;
        Ok(self.adopt(node))
    }

    /// Watches a node that has just been assembled, and routes requests to it.
    fn adopt(self: &Arc<Self>, mut node: RunningNode) -> InstanceState {
        self.watch_for_stop(&mut node);
        self.publish(NodeEntry::Up { node: node.metrics_source(), is_paused: self.freezer.is_frozen() });
        InstanceState::Running(Box::new(node))
    }

    /// Spawns a task that reports when the node stops itself. If the cause is a full disk, the task restarts the node
    /// once there is free space.
    fn watch_for_stop(self: &Arc<Self>, node: &mut RunningNode) {
        let name = self.name.clone();
        let storage = node.storage.clone();
        let group = node.service.group().clone();
        let instance = Arc::downgrade(self);
        node.abort_on_stop(spawn(async move {
            let reason = group.stopped().await;
            let Some(restart_condition) = group.restart_condition() else {
                return output::print_stderr(&format!("keyrum: node {name} stopped: {reason}"));
            };
            output::print_stderr(&format!(
                "keyrum: node {name} stopped: {reason}; it restarts automatically once {restart_condition}"
            ));

            // Restart from a separate task, because stopping the node aborts this one.
            spawn_in_place(async move {
                loop {
                    storage.wait_for_free_space().await;
                    let Some(instance) = instance.upgrade() else {
                        return;
                    };
                    let should_retry = instance.restart_after_full_disk(&storage).await;
                    if !should_retry {
                        return;
                    }
                }
            });
        }));
    }

    /// Restarts the node after its disk was full. Returns whether the caller should try again later.
    async fn restart_after_full_disk(self: &Arc<Self>, storage: &Arc<Storage>) -> bool {
        let mut state = self.state.lock().await;
        match std::mem::replace(&mut *state, InstanceState::Down) {
            InstanceState::Running(node) if Arc::ptr_eq(&node.storage, storage) => {
                self.publish(NodeEntry::Down(ProcessState::Stopped));
                node.stop().await;
            }
            InstanceState::WaitingForSpace(waiting) if Arc::ptr_eq(&waiting, storage) => {}
            // The node was stopped or restarted in the meantime.
            other => {
                *state = other;
                return false;
            }
        }

        let name = &self.name;
        let error = match self.start(Some(storage)).await {
            Ok(running) => {
                output::print_stderr(&format!("keyrum: node {name} has restarted"));
                *state = running;
                return false;
            }
            Err(error) => error,
        };

        output::print_stderr(&format!("keyrum: node {name} cannot restart: {error}"));
        let is_full = match &error {
            StartError::Node(error) => storage.is_full_again(error).await,
            StartError::DataDir(_) => false,
        };
        if is_full {
            *state = InstanceState::WaitingForSpace(storage.clone());
        }
        is_full
    }

    /// Removes the node from routing, marks it as down, and returns its previous state.
    async fn take_down(&self, process_state: ProcessState) -> InstanceState {
        let mut state = self.state.lock().await;
        self.publish(NodeEntry::Down(process_state));
        std::mem::replace(&mut *state, InstanceState::Down)
    }
}

impl HostedNode for InProcessNode {
    fn start(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async {
            let mut state = self.0.state.lock().await;
            *state = self.0.start(None).await?;
            Ok(())
        })
    }

    fn drain(&mut self, _: AdminClient) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let InstanceState::Running(node) = self.0.take_down(ProcessState::Stopped).await {
                let drained = node.drain().await;
                *self.0.state.lock().await = InstanceState::Drained(drained);
            }
        })
    }

    fn stop(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            // Unfreeze first, because a paused node could not finish its requests.
            self.0.freezer.set_frozen(false);
            match self.0.take_down(ProcessState::Stopped).await {
                InstanceState::Running(node) => node.stop().await,
                InstanceState::Drained(node) => node.stop_with_cluster().await,
                InstanceState::Down | InstanceState::WaitingForSpace(_) => {}
            }
            Ok(())
        })
    }

    fn kill(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            if let InstanceState::Running(node) = self.0.take_down(ProcessState::Killed).await {
                node.kill().await;
            }
            // Unfreeze, so that the node's remaining connections can close.
            self.0.freezer.set_frozen(false);
            Ok(())
        })
    }

    fn pause(&mut self) -> BoxFuture<'_, io::Result<()>> {
        self.0.set_paused(true);
        Box::pin(std::future::ready(Ok(())))
    }

    fn resume(&self) -> io::Result<()> {
        self.0.set_paused(false);
        Ok(())
    }

    fn pid(&self) -> Option<u32> {
        let table = lock(&self.0.host.table);
        let is_up = matches!(table.nodes.get(&self.0.name), Some(NodeEntry::Up { .. }));
        is_up.then(std::process::id)
    }

    fn last_error(&self) -> Option<String> {
        match lock(&self.0.host.table).nodes.get(&self.0.name)? {
            NodeEntry::FailedToStart(error) => Some(error.clone()),
            NodeEntry::Up { .. } | NodeEntry::Down(_) => None,
        }
    }

    fn status(&self) -> Option<NodeStatus> {
        match lock(&self.0.host.table).nodes.get(&self.0.name)? {
            NodeEntry::Up { node, .. } => Some(NodeStatus {
                process: Some(std::process::id()),
                machine_clock: Some(self.0.host.world.clock.now()),
                ..node.status()
            }),
            NodeEntry::Down(_) | NodeEntry::FailedToStart(_) => None,
        }
    }

    fn has_failed(&self) -> bool {
        self.status().is_none_or(|status| status.stopped.is_some())
    }
}

impl Drop for InProcessNode {
    fn drop(&mut self) {
        self.0.host.update(|table| {
            table.nodes.remove(&self.0.name);
        });
    }
}
