//! Builds, runs and stops one node: its store, its Raft group member, the KMS service and the HTTP listeners.
//!
//! A [`Blueprint`] holds all the parts and settings of a node. [`RunningNode::assemble`] first checks that the node's
//! stored data is safe to use. If the checks pass, it joins the Raft group and opens the listeners. Real and simulated
//! nodes share this code: a [`World`] gives a node its time, randomness, network and threads, and the simulator
//! supplies its own.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keyrum_audit::{Audit, AuditTarget, NodeStart};
use keyrum_consensus::{Group, NodeStatus, ReadMode, StopReason, last_start};
use keyrum_crypto::Unlock;
use keyrum_endpoint::{Endpoint, EndpointSettings, LocalRegions, ServedNode};
use keyrum_peers::{DomainKeyIdentity, NodeName};
use keyrum_runtime::input_file::{self, SMALL_FILE_BYTES_MAX};
use keyrum_runtime::{BoxFuture, World};
use keyrum_server::http::{Limits, Options, Server, Tls, TlsError};
use keyrum_server::{AcceptedCredentials, Admin, RequestFeed};
use keyrum_service::{AttestationRoots, Service};
use keyrum_store::{Retention, StoreConfig};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::data::DataDir;
use crate::topology::{Credentials, HISTORY_BYTES_MAX, HistoryLimit, Topology};

mod blueprint;
mod disk_usage;
mod error;
mod listeners;
mod metrics;
mod read_blueprint;
mod rule_follower;
mod standby;
mod startup_checks;
mod startup_files;
mod storage;

use listeners::{check_address, clients_world, listen, wait_for_ports};

pub use blueprint::Blueprint;
pub use error::NodeError;
pub use metrics::NodeInstruments;
pub use standby::StandbyNode;
pub use startup_checks::StartCounter;
pub use startup_files::StartupFiles;
pub use storage::Storage;

/// How long in-flight requests may delay a graceful shutdown. Together with the leadership transfer, a shutdown takes
/// less than two seconds.
const STOP_WAIT: Duration = Duration::from_millis(450);

/// The minimum time that a shutdown allows for committing the keys' last-use times, even if in-flight requests have
/// used up `STOP_WAIT`.
const LAST_USE_COMMIT_WAIT_MIN: Duration = Duration::from_millis(100);

/// How long a starting node waits for its previous process to exit. This is longer than a graceful shutdown takes.
const PREVIOUS_PROCESS_WAIT: Duration = Duration::from_secs(5);

/// How often a starting node checks whether its previous process has exited.
const PREVIOUS_PROCESS_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The name under which the store keeps the fingerprint of the domain key, the root key that encrypts a Region's
/// secrets. The fingerprint distinguishes a wrong domain key from corrupt key material.
pub const DOMAIN_KEY_FINGERPRINT: &str = "domain-key";

/// Returns the root certificates that attestation documents must chain to.
pub fn attestation_roots(file: Option<&Path>) -> Result<AttestationRoots, NodeError> {
    let Some(file) = file else {
        return Ok(AttestationRoots::default());
    };
    let invalid = |cause: String| NodeError::AttestationRoot { file: file.to_owned(), cause };
    let pem = input_file::read(file, SMALL_FILE_BYTES_MAX).map_err(|error| invalid(error.to_string()))?;
    AttestationRoots::from_pem(&pem).map_err(|error| invalid(error.to_string()))
}

/// Loads the TLS certificate of the KMS API. Returns `None` if the API uses plain HTTP.
pub fn api_tls(topology: &Topology) -> Result<Option<Tls>, TlsError> {
    match (&topology.tls_cert, &topology.tls_key) {
        (Some(certificate), Some(key)) => Tls::load(certificate, key).map(Some),
        _ => Ok(None),
    }
}

/// Checks that a majority of each Region's nodes still have their data, so that the cluster can start. With
/// `require_all`, every node must have its data.
pub fn check_data(data_dir: &DataDir, require_all: bool) -> Result<(), NodeError> {
    for region in &data_dir.manifest().regions {
        let missing = data_dir.nodes_with_lost_data(&region.name);
        let node_count = region.nodes.len();
        if missing.is_empty() {
            continue;
        }

        if !data_dir.is_quorum(&region.name, |node| !missing.contains(node)) {
            let root = data_dir.root().to_owned();
            // If another survivor has a more recent log, `force-quorum` names it.
            let is_survivor = |node: &NodeName| node.region == region.name && data_dir.has_store(node);
            return Err(match data_dir.nodes().into_iter().find(is_survivor) {
                Some(survivor) => NodeError::QuorumDataMissing { survivor, lost: missing, nodes: node_count, root },
                None => NodeError::RegionDataMissing {
                    region: region.name.clone(),
                    nodes: node_count,
                    dir: root.join(region.name.as_str()),
                },
            });
        }
        if require_all {
            return Err(NodeError::DataMissingInDev {
                store: data_dir.store(&missing[0]),
                dir: data_dir.root().to_owned(),
                node: missing[0].clone(),
            });
        }
    }
    Ok(())
}

/// A running node.
pub struct RunningNode {
    /// The node's Region and ID.
    pub name: NodeName,
    /// The node's KMS operations.
    pub service: Service,
    /// The node's disk and store directory.
    pub storage: Arc<Storage>,
    audit: Option<Audit>,
    /// The TLS certificate of the KMS API, if the API uses HTTPS.
    tls: Option<Tls>,
    api: Server,
    admin: Server,
    /// The background tasks, which are aborted when the node stops.
    tasks: Vec<JoinHandle<()>>,
}

/// The future of a node's start. It is boxed so that the node's code is compiled only in this crate, and not in each
/// crate that awaits a start.
type StartFuture<'a> = BoxFuture<'a, Result<RunningNode, NodeError>>;

impl RunningNode {
    /// Starts a node of the cluster in `data_dir`. `unlock` opens the domain key file if that file is locked.
    pub fn start<'a>(
        world: &'a World,
        data_dir: &'a DataDir,
        topology: &'a Topology,
        name: &'a NodeName,
        unlock: &'a Unlock,
    ) -> StartFuture<'a> {
        let storage = Storage::for_node(world, data_dir, topology, name);
        Self::restart(&storage, world, data_dir, topology, name, unlock)
    }

    /// Restarts a node that stopped because its disk was full. The store is read and checked as at every start.
    pub fn restart<'a>(
        storage: &Arc<Storage>,
        world: &'a World,
        data_dir: &'a DataDir,
        topology: &'a Topology,
        name: &'a NodeName,
        unlock: &'a Unlock,
    ) -> StartFuture<'a> {
        let storage = storage.clone();
        Box::pin(async move {
            let blueprint = read_blueprint::read(storage, world, data_dir, topology, name, unlock)?;
            check_address(name, blueprint.api.0.ip())?;
            Self::assemble(blueprint).await
        })
    }

    /// Starts a node whose listeners and peers are on a network that exists only in `world`. The node's address and
    /// ports need not be available on this host.
    pub fn start_in_private<'a>(
        world: &'a World,
        data_dir: &'a DataDir,
        topology: &'a Topology,
        name: &'a NodeName,
        unlock: &'a Unlock,
    ) -> StartFuture<'a> {
        Box::pin(async move {
            let storage = Storage::for_node(world, data_dir, topology, name);
            let mut blueprint = read_blueprint::read(storage, world, data_dir, topology, name, unlock)?;
            blueprint.peers_world = world.clone();
            blueprint.ports.clear();
            Self::assemble(blueprint).await
        })
    }

    /// Checks a node's store, joins its Raft group, and opens its listeners.
    pub fn assemble(blueprint: Blueprint) -> StartFuture<'static> {
        Box::pin(Self::build(blueprint))
    }

    /// Starts a node in this order: store, Raft group, KMS service, audit records, listeners and background tasks. If a
    /// step fails after the Raft group has started, shuts the group down again.
    async fn build(blueprint: Blueprint) -> Result<Self, NodeError> {
        let store = startup_checks::open_checked(&blueprint).await?;
        wait_for_ports(&blueprint.ports).await;
        if let Some(follower) = &blueprint.storage.rule_follower {
            follower.apply_network_rules();
        }

        // Join the Raft group.
        let mut links = blueprint.links.clone().with_domain_key(DomainKeyIdentity {
            fingerprint: blueprint.keyring.fingerprint(),
            file: blueprint.key_file.clone(),
        });
        if let Some(faults) = &blueprint.storage.faults {
            links = links.with_faults(faults.clone());
        }
        let (previous_number, history_end) = (last_start(&store)?, store.history_last().unwrap_or(0));
        let (config, peers_world) = (blueprint.group.clone(), blueprint.peers_world.clone());
        let group = match blueprint.host_routes {
            Some(_) => Group::start_multi_host(config, peers_world, store.clone(), links).await?,
            None => Group::start(config, peers_world, store.clone(), links).await?,
        };
        // Record this start outside the store too, so that a later start detects a store restored from a backup.
        let start_counter = blueprint.start_counter.clone();
        let record_start = move || {
            let number = last_start(&store)?;
            start_counter.record_start(number).map(|()| number)
        };
        let number = or_shut_down(&group, blueprint.world.blocking.run(record_start).await).await?;
        group.delay_eventual_reads(blueprint.propagation_delay);
        Self::serve(blueprint, group, Some(NodeStart { number, previous_number, history_end })).await
    }

    /// Starts everything that builds on the Raft group. If a step fails, shuts the group down.
    ///
    /// `start` is `None` if the group was already running. Only a node without an audit trail is assembled in that way.
    async fn serve(blueprint: Blueprint, group: Group, start: Option<NodeStart>) -> Result<Self, NodeError> {
        let name = blueprint.name;
        let world = blueprint.world;
        let storage = blueprint.storage;
        let cluster_id = blueprint.group.cluster_id;
        let faults = storage.faults.clone();
        let rule_follower = storage.rule_follower.clone();
        group.describe_denied_moves(keyrum_server::explain::describe_denied_move);

        // Start the KMS service and the audit records.
        let service = Service::new_multi_region(
            group.clone(),
            blueprint.keyring,
            blueprint.remote_regions,
            world.clone(),
            blueprint.service,
        );
        if let Some(follower) = &rule_follower {
            follower.apply(&service).await;
        }
        // The node rejects requests from here on, until the `admission` task finds that its Region can authorize them.
        let admission = service.identities().start_admission();
        assert!(
            blueprint.audit.is_none() || start.is_some(),
            "a node with an audit trail was rewound without a restart"
        );
        let audit = start_audit(&world, blueprint.audit.zip(start), &storage, &service, &cluster_id).await;
        let audit = or_shut_down(&group, audit).await?;

        // Build the handlers of the KMS API and the admin API, and open their listeners.
        let (api_address, api_options) = blueprint.api;
        let (admin_address, admin_options) = blueprint.admin;
        let tls = api_options.tls.clone();
        let metrics_source = NodeInstruments {
            service: service.clone(),
            storage: storage.clone(),
            audit: audit.clone(),
            tls: tls.clone(),
        };
        let served = ServedNode {
            // The node's own listener injects the client faults.
            client_faults: None,
            ..metrics_source.served_node()
        };

        // The feed lists recent requests for the admin API. It records them only for a while after each query.
        let is_always_recording = false;
        let request_feed = RequestFeed::new(is_always_recording);
        let mut admin = Admin::new(service.clone(), blueprint.admin_token)
            .with_faults(faults.clone())
            .with_fault_rules(rule_follower.map(|follower| follower.into_route(service.clone())))
            .with_feed(request_feed.clone())
            .with_process_id(blueprint.process_id)
            .with_directory(blueprint.admin_directory.map(|id| id.to_string()))
            .with_audit(served.audit.clone());
        // In a multi-host cluster, the admin API requires an operator certificate instead of the token.
        if let Some(host_routes) = blueprint.host_routes {
            admin = admin.without_token().with_host_routes(host_routes);
        }

        let regions = LocalRegions::default();
        regions.set_served(vec![(name.region.clone(), vec![served])]);
        let endpoint = Endpoint::new(regions, blueprint.endpoint, None)
            .with_node_metrics(Arc::new(metrics_source))
            .with_console(blueprint.console)
            .with_feed(request_feed);

        let client_world = clients_world(&world, faults.as_ref());
        let api = listen(&client_world, &name, api_address, endpoint, api_options).await;
        let api = or_shut_down(&group, api).await?;
        let admin = listen(&world, &name, admin_address, admin, admin_options).await;
        let admin = or_shut_down(&group, admin).await?;

        let tasks = spawn_background_tasks(&world, admission, &service, &storage, group);
        Ok(Self { name, service, storage, audit, tls, api, admin, tasks })
    }

    /// Returns a handle that reads the node's metrics.
    pub fn metrics_source(&self) -> NodeInstruments {
        NodeInstruments {
            service: self.service.clone(),
            storage: self.storage.clone(),
            audit: self.audit.clone(),
            tls: self.tls.clone(),
        }
    }

    /// Waits until the node stops itself, for example because its disk failed or its state has diverged.
    pub async fn stopped(&self) -> StopReason {
        self.service.group().stopped().await
    }

    /// Registers a task that is aborted when the node stops.
    pub fn abort_on_stop(&mut self, task: JoinHandle<()>) {
        self.tasks.push(task);
    }

    /// Returns the condition for an automatic restart, as text for messages. Returns `None` unless the node has stopped
    /// with an error that it can recover from.
    pub fn restart_condition(&self) -> Option<&'static str> {
        self.service.group().restart_condition()
    }

    /// Returns the node's status, including its readiness.
    pub fn status(&self) -> NodeStatus {
        self.metrics_source().status()
    }

    /// Shuts the node down gracefully: finishes in-flight requests, transfers leadership and closes the store.
    pub async fn stop(self) {
        let drained = self.drain().await;
        drained.service.group().shutdown().await;
        drained.admin.stop().await;
    }

    /// Stops the node as if its process had been killed. In-flight requests get no response, leadership is not
    /// transferred, and uncommitted last-use times of keys are lost. The audit trail resumes at the next start.
    pub async fn kill(self) {
        drop((self.api, self.admin));
        self.tasks.iter().for_each(JoinHandle::abort);
        let group = self.service.group();
        self.storage.release_hung_disk();
        group.crash().await;
        if let Some(audit) = &self.audit {
            audit.stop().await;
        }
    }

    /// Stops accepting KMS requests, finishes those in flight, and commits the keys' last-use times to the log.
    pub async fn drain(self) -> DrainedNode {
        let started_at = Instant::now();
        self.storage.release_hung_disk();
        self.api.stop().await;
        self.tasks.iter().for_each(JoinHandle::abort);
        let deadline = (started_at + STOP_WAIT).max(Instant::now() + LAST_USE_COMMIT_WAIT_MIN);
        match timeout_at(deadline, self.service.uses().commit_uses()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot record when each key was last used"),
            Err(_) => {
                tracing::warn!(
                    "the times at which keys were last used may not have been recorded: a quorum did not respond in \
                     time"
                )
            }
        }
        if let Some(audit) = &self.audit {
            audit.stop().await;
        }
        DrainedNode { service: self.service, admin: self.admin }
    }
}

/// Starts writing audit records, if the node has a destination for them.
async fn start_audit(
    world: &World,
    target: Option<(AuditTarget, NodeStart)>,
    storage: &Storage,
    service: &Service,
    cluster_id: &str,
) -> Result<Option<Audit>, NodeError> {
    let Some((target, start)) = target else {
        return Ok(None);
    };
    let disk = storage.disk.clone();
    let wait_if_hung = Box::new(move || disk.wait_if_hung());
    let audit = Audit::start(world, target, wait_if_hung, service.clone(), cluster_id, start).await?;
    Ok(Some(audit))
}

/// Spawns a node's background tasks, and returns their handles.
fn spawn_background_tasks(
    world: &World,
    admission: impl Future<Output = ()> + Send + 'static,
    service: &Service,
    storage: &Arc<Storage>,
    group: Group,
) -> Vec<JoinHandle<()>> {
    let tasks = &world.tasks;
    let admission = tasks.spawn_background(admission);
    let clock_service = service.clone();
    let clock = tasks.spawn_background(async move { clock_service.scheduler().run_clock().await });
    let domain_key_service = service.clone();
    let domain_key = tasks.spawn_background(async move { domain_key_service.domain_key().run_domain_key().await });
    // Couriers deliver this Region's messages to the other Regions.
    let courier_service = service.clone();
    let courier = tasks.spawn_background(async move { courier_service.replication().run_couriers().await });
    let key_store_service = service.clone();
    let key_stores = tasks.spawn_background(async move { key_store_service.key_stores().run_key_stores().await });
    let space = tasks.spawn_background(storage.clone().watch_space(world.clone(), group));
    vec![admission, clock, courier, domain_key, key_stores, space]
}

/// Shuts the group down if a step of a node's start has failed.
async fn or_shut_down<T>(group: &Group, step: Result<T, NodeError>) -> Result<T, NodeError> {
    if step.is_err() {
        group.shutdown().await;
    }
    step
}

/// A node that no longer accepts KMS requests, but is still a member of its Raft group.
pub struct DrainedNode {
    service: Service,
    admin: Server,
}

impl DrainedNode {
    /// Closes the store without transferring leadership. Use this when all nodes of the cluster are stopping.
    pub async fn stop_with_cluster(self) {
        self.service.group().shutdown_without_handover().await;
        self.admin.stop().await;
    }
}

/// Returns the settings of a KMS endpoint whose default read mode is `read_mode`. The other settings are cluster-wide.
pub fn endpoint_settings(topology: &Topology, read_mode: ReadMode) -> EndpointSettings {
    EndpointSettings {
        default_account: topology.account,
        consistency: read_mode,
        weakest_read_mode: topology.weakest_reads_at(read_mode),
        is_test_cluster: topology.test_clock,
        client_context: topology.emulation.client_context.clone(),
        credentials: match topology.credentials {
            Credentials::Any => AcceptedCredentials::Any,
            Credentials::Declared => AcceptedCredentials::Declared,
        },
    }
}

/// Returns the options for a listener of the KMS API.
pub fn api_options(topology: &Topology, tls: Option<Tls>) -> Options {
    Options { limits: limits(), tls, origins: topology.allow_origins.clone(), ..Options::default() }
}

/// Returns the resource limits for clients, including how long they may delay a shutdown.
///
/// Connections may use only half of the process's file descriptors, because a store that cannot open a file stops its
/// node.
pub fn limits() -> Limits {
    let defaults = Limits::default();
    let half = keyrum_runtime::descriptors::limit() / 2;
    Limits { shutdown_timeout: STOP_WAIT, connections_max: defaults.connections_max.min(half), ..defaults }
}

/// Returns the resource limits for the admin API, which must accept a whole identity file in one request.
fn admin_limits() -> Limits {
    let defaults = limits();
    Limits { body_bytes_max: defaults.body_budget_bytes, ..defaults }
}

/// Returns the configuration of a node's store.
///
/// The history has a size limit by default. `is_bounded` is false for data directories that were created before that
/// default existed; these keep all history unless the topology sets a limit.
fn store_config(history: HistoryLimit, is_bounded: bool) -> StoreConfig {
    StoreConfig {
        history: match history {
            HistoryLimit::Bounded if is_bounded => Retention::Bytes(HISTORY_BYTES_MAX),
            HistoryLimit::Bounded | HistoryLimit::All => Retention::All,
            HistoryLimit::Entries(count) => Retention::Entries(count),
            HistoryLimit::Bytes(bytes) => Retention::Bytes(bytes),
        },
        refills_history: history == HistoryLimit::All,
        ..StoreConfig::default()
    }
}

#[cfg(test)]
mod tests;
