//! One node, put together: its store, its part in the group, the service on top, its listeners.

use std::sync::Arc;
use std::time::Duration;

use keyrum_audit::Audit;
use keyrum_consensus::{Group, NodeStatus, ReadMode, StopReason, last_start};
use keyrum_crypto::Unlock;
use keyrum_peers::{DomainKeyName, NodeName};
use keyrum_runtime::{BoxFuture, World};
use keyrum_server::http::{Limits, Options, Server, Tls, TlsError};
use keyrum_server::{
    AcceptedCredentials, Admin, Endpoint, EndpointSettings, Feed, Regions, ServedNode,
};
use keyrum_service::{AttestationRoots, Service};
use keyrum_store::{Retention, StoreConfig};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::data::DataFolder;
use crate::topology::{Credentials, HISTORY_BYTES_MAX, History, Topology};

mod blueprint;
mod directory;
mod error;
mod figures;
mod guards;
mod listening;
mod startup_files;
mod storage;

use listening::{clients_world, listen, wait_for_ports};

pub use blueprint::Blueprint;
pub use error::NodeError;
pub use figures::Figures;
pub use guards::StartRecord;
pub use startup_files::StartupFiles;
pub use storage::Storage;

/// How long requests under way may hold up a stop; with the handover of leadership the whole
/// stays below two seconds.
const STOP_WAIT: Duration = Duration::from_millis(450);

/// How long the last uses of keys may take to be committed, after calls that took all of that time.
const USES_WAIT_MIN: Duration = Duration::from_millis(100);

/// How long a node waits for a former process of its own to end; longer than a stop takes.
const FORMER_WAIT: Duration = Duration::from_secs(5);

/// How often it looks meanwhile.
const FORMER_LOOK_EVERY: Duration = Duration::from_millis(50);

/// The store's record that tells a wrong domain key from damaged material.
pub const FINGERPRINT: &str = "domain-key";

/// Where certificates of attested callers must lead.
pub fn attestation_roots(topology: &Topology) -> Result<AttestationRoots, NodeError> {
    let Some(file) = &topology.attestation_root else {
        return Ok(AttestationRoots::default());
    };
    let invalid = |cause: String| NodeError::AttestationRoot {
        file: file.to_owned(),
        cause,
    };
    let pem = std::fs::read(file).map_err(|error| invalid(error.to_string()))?;
    AttestationRoots::from_pem(&pem).map_err(|error| invalid(error.to_string()))
}

/// The certificate that calls of the API are protected with, if they are.
pub fn api_tls(topology: &Topology) -> Result<Option<Tls>, TlsError> {
    match (&topology.tls_cert, &topology.tls_key) {
        (Some(certificate), Some(key)) => Tls::load(certificate, key).map(Some),
        _ => Ok(None),
    }
}

/// Whether enough of each Region's data is there to start a cluster; all of it, if `whole`.
pub fn check_data(folder: &DataFolder, whole: bool) -> Result<(), NodeError> {
    for region in &folder.record().regions {
        let (gone, all) = (folder.gone(&region.name), region.nodes.len());
        if gone.is_empty() {
            continue;
        }
        if gone.len() * 2 >= all {
            return Err(NodeError::MajorityGone {
                region: region.name.clone(),
                gone: gone.len(),
                nodes: all,
                folder: folder.root().join(region.name.as_str()),
            });
        }
        if whole {
            return Err(NodeError::DataGoneInDev {
                store: folder.store(&gone[0]),
                folder: folder.root().to_owned(),
                node: gone[0].clone(),
            });
        }
    }
    Ok(())
}

/// A node that runs.
pub struct Running {
    /// Which one.
    pub name: NodeName,
    /// Its operations.
    pub service: Service,
    /// Where its data is.
    pub storage: Arc<Storage>,
    audit: Option<Audit>,
    /// What callers are shown.
    tls: Option<Tls>,
    api: Server,
    admin: Server,
    /// What goes on beside requests; ended with the node.
    tasks: Vec<JoinHandle<()>>,
}

/// In a box, so that all that a node does is compiled here alone, and not in each crate that waits for a start.
type Starting<'a> = BoxFuture<'a, Result<Running, NodeError>>;

impl Running {
    /// Starts a node of the cluster in `folder`; `unlock` opens its domain key if that is locked.
    pub fn start<'a>(
        world: &'a World,
        folder: &'a DataFolder,
        topology: &'a Topology,
        name: &'a NodeName,
        unlock: &'a Unlock,
    ) -> Starting<'a> {
        let storage = Storage::of(world, folder, topology, name);
        Self::start_again(&storage, world, folder, topology, name, unlock)
    }

    /// Starts a node again that was stopped because its disk was full. Its store is read and checked as at
    /// every start.
    pub fn start_again<'a>(
        storage: &Arc<Storage>,
        world: &'a World,
        folder: &'a DataFolder,
        topology: &'a Topology,
        name: &'a NodeName,
        unlock: &'a Unlock,
    ) -> Starting<'a> {
        let storage = storage.clone();
        Box::pin(async move {
            let blueprint = directory::read(storage, world, folder, topology, name, unlock)?;
            Self::assemble(blueprint).await
        })
    }

    /// Checks a node's store, joins its Raft group, and opens its listeners.
    pub fn assemble(blueprint: Blueprint) -> Starting<'static> {
        Box::pin(Self::build(blueprint))
    }

    async fn build(node: Blueprint) -> Result<Self, NodeError> {
        let store = guards::open_checked(&node).await?;
        wait_for_ports(&node.ports).await;
        let (name, world, storage) = (node.name, node.world, node.storage);
        let faults = storage.faults.clone();
        let mut links = node.links.for_domain_key(DomainKeyName {
            fingerprint: node.keyring.fingerprint(),
            file: node.key_file,
        });
        if let Some(faults) = &faults {
            links = links.with_faults(faults.clone());
        }
        let (cluster, data) = (node.group.cluster_id.clone(), store.clone());
        let group = match node.host {
            Some(_) => Group::start_apart(node.group, node.peers_world, data, links).await?,
            None => Group::start(node.group, node.peers_world, data, links).await?,
        };
        let record_start = move || node.starts.record_start(last_start(&store)?);
        or_shut_down(&group, world.blocking.run(record_start).await).await?;
        group.delay_eventual_reads(node.propagation_delay);
        let service = Service::among_regions(
            group.clone(),
            node.keyring,
            node.neighbourhood,
            world.clone(),
            node.service,
        );
        let admission = service.start_admission();
        let audit = match node.audit {
            None => None,
            Some(target) => {
                let audit = Audit::start(&world, target, service.clone(), &cluster).await;
                Some(or_shut_down(&group, audit.map_err(NodeError::from)).await?)
            }
        };
        let ((api_address, api_options), (admin_address, admin_options)) = (node.api, node.admin);
        let tls = api_options.tls.clone();
        let figures = Figures {
            service: service.clone(),
            storage: storage.clone(),
            audit: audit.clone(),
            tls: tls.clone(),
        };
        let served = ServedNode {
            // Its listener applies them.
            client_faults: None,
            ..figures.served()
        };
        let calls = Feed::new(false);
        let mut admin = Admin::new(service.clone(), node.admin_token)
            .with_faults(faults.clone())
            .with_calls(calls.clone())
            .with_process(node.process)
            .with_audit(served.audit.clone());
        if let Some(host) = node.host {
            admin = admin.without_token().of_machine(host);
        }
        let regions = Regions::default();
        regions.set_served(vec![(name.region.clone(), vec![served])]);
        let endpoint = Endpoint::new(regions, node.endpoint, None)
            .measuring(Arc::new(figures))
            .with_console(node.console)
            .with_feed(calls);
        let outside = clients_world(&world, faults.as_ref());
        let api = listen(&outside, &name, api_address, endpoint, api_options).await;
        let api = or_shut_down(&group, api).await?;
        let admin = listen(&world, &name, admin_address, admin, admin_options).await;
        let admin = or_shut_down(&group, admin).await?;
        let tasks = &world.tasks;
        let admission = tasks.spawn_background(admission);
        let ticking = service.clone();
        let clock = tasks.spawn_background(async move { ticking.run_clock().await });
        let keeping = service.clone();
        let domain_key = tasks.spawn_background(async move { keeping.run_domain_key().await });
        let carrying = service.clone();
        let courier = tasks.spawn_background(async move { carrying.run_courier().await });
        let connecting = service.clone();
        let key_stores = tasks.spawn_background(async move { connecting.run_key_stores().await });
        let space = tasks.spawn_background(storage.clone().watch_space(world.clone(), group));
        Ok(Self {
            name,
            service,
            storage,
            audit,
            tls,
            api,
            admin,
            tasks: vec![admission, clock, courier, domain_key, key_stores, space],
        })
    }

    /// What it tells of itself in figures.
    pub fn figures(&self) -> Figures {
        Figures {
            service: self.service.clone(),
            storage: self.storage.clone(),
            audit: self.audit.clone(),
            tls: self.tls.clone(),
        }
    }

    /// Waits until the node stopped by itself: a failing disk, a state that differs.
    pub async fn stopped(&self) -> StopReason {
        self.service.group().stopped().await
    }

    /// Ends a task when the node is stopped.
    pub fn end_with_it(&mut self, task: JoinHandle<()>) {
        self.tasks.push(task);
    }

    /// If it has stopped and can go on by itself: once what is so.
    pub fn goes_on_once(&self) -> Option<&'static str> {
        self.service.group().goes_on_once()
    }

    /// Returns the node's status, including its readiness.
    pub fn status(&self) -> NodeStatus {
        self.figures().status()
    }

    /// Stops the node in order: answers what it took, hands leadership over, closes its store.
    pub async fn stop(self) {
        let quiet = self.finish_calls().await;
        quiet.service.group().shutdown().await;
        quiet.admin.stop().await;
    }

    /// Ends the node as a kill would end its process: nobody gets an answer any more, nothing is handed over,
    /// and what it noted of keys' uses is lost. Its audit trail goes on with the next start.
    pub async fn kill(self) {
        drop((self.api, self.admin));
        self.tasks.iter().for_each(JoinHandle::abort);
        let group = self.service.group();
        group.crash().await;
        if let Some(audit) = &self.audit {
            audit.stop().await;
        }
    }

    /// Answers what it took, and takes no more. What it noted of keys' uses goes to the log.
    pub async fn finish_calls(self) -> Quiet {
        let begun = Instant::now();
        self.api.stop().await;
        self.tasks.iter().for_each(JoinHandle::abort);
        let until = (begun + STOP_WAIT).max(Instant::now() + USES_WAIT_MIN);
        match timeout_at(until, self.service.commit_uses()).await {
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
        Quiet {
            service: self.service,
            admin: self.admin,
        }
    }
}

/// Shuts the group down if a step of a node's start has failed.
async fn or_shut_down<T>(group: &Group, step: Result<T, NodeError>) -> Result<T, NodeError> {
    if step.is_err() {
        group.shutdown().await;
    }
    step
}

/// A node that takes no more calls.
pub struct Quiet {
    service: Service,
    admin: Server,
}

impl Quiet {
    /// Closes the store, where all nodes of the cluster stop: nobody is left to hand leadership to.
    pub async fn stop_with_all(self) {
        self.service.group().shutdown_with_all().await;
        self.admin.stop().await;
    }
}

/// What every endpoint of the cluster does, and how reads are made at this one.
pub fn endpoint_settings(topology: &Topology, reads: ReadMode) -> EndpointSettings {
    EndpointSettings {
        default_account: topology.account,
        consistency: reads,
        weakest: topology.weakest_reads,
        credentials: match topology.credentials {
            Credentials::Any => AcceptedCredentials::Any,
            Credentials::Declared => AcceptedCredentials::Declared,
        },
    }
}

/// What listeners of the API do.
pub fn api_options(topology: &Topology, tls: Option<Tls>) -> Options {
    Options {
        limits: limits(),
        tls,
        origins: topology.allow_origins.clone(),
        ..Options::default()
    }
}

/// What clients may cost, and how long they may hold up a stop. Connections leave half of the files
/// that may be open to everything else: a store that cannot open one stops its node.
pub fn limits() -> Limits {
    let usual = Limits::default();
    let half = keyrum_runtime::descriptors::limit() / 2;
    Limits {
        stop_wait: STOP_WAIT,
        connections_max: usual.connections_max.min(half),
        ..usual
    }
}

/// What operators may cost: a file of identities is one request.
fn admin_limits() -> Limits {
    let usual = limits();
    Limits {
        body_bytes_max: usual.bodies_bytes_max,
        ..usual
    }
}

/// How a node's store is opened. Its history has a bound unless the topology says otherwise, or the folder was made
/// before there was one.
fn store_config(history: History, is_bounded: bool) -> StoreConfig {
    StoreConfig {
        history: match history {
            History::Bounded if is_bounded => Retention::Bytes(HISTORY_BYTES_MAX),
            History::Bounded | History::All => Retention::All,
            History::Entries(count) => Retention::Entries(count),
            History::Bytes(bytes) => Retention::Bytes(bytes),
        },
        refills_history: history == History::All,
        ..StoreConfig::default()
    }
}

#[cfg(test)]
mod tests;
