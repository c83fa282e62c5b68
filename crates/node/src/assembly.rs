//! One node, put together: its store, its part in the group, the service on top, its listeners.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keyrum_audit::Audit;
use keyrum_consensus::{
    Group, GroupConfig, NodeStatus, ReadMode, StopReason, check_owner, is_new, last_start,
};
use keyrum_crypto::{DomainKeyring, Fingerprint, Unlock};
use keyrum_peers::{DomainKeyName, NodeName};
use keyrum_runtime::{BoxFuture, World};
use keyrum_server::http::{Limits, Options, ProxyToken, Server, Tls, TlsError};
use keyrum_server::{
    AcceptedCredentials, Admin, Endpoint, EndpointSettings, Feed, Regions, ServedNode,
};
use keyrum_service::{AttestationRoots, Found, Neighbourhood, RequestQuotas, Service, Settings};
use keyrum_store::{Disk, Store, StoreConfig, StoreError};
use rustix::process::{Resource, getrlimit};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use crate::data::DataFolder;
use crate::files;
use crate::topology::{Credentials, HISTORY_BYTES_MAX, History, Topology};

mod error;
mod figures;
mod listening;
mod needed;
mod storage;

use listening::{check_address, clients_world, listen, peers_world, wait_for_ports};

pub use error::NodeError;
pub use figures::Figures;
pub use needed::Needed;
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
        Box::pin(Self::start_on(
            storage, world, folder, topology, name, unlock,
        ))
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
        Box::pin(Self::start_on(
            storage, world, folder, topology, name, unlock,
        ))
    }

    async fn start_on(
        storage: Arc<Storage>,
        world: &World,
        folder: &DataFolder,
        topology: &Topology,
        name: &NodeName,
        unlock: &Unlock,
    ) -> Result<Self, NodeError> {
        let record = folder
            .node(name)
            .expect("the caller took the name from the folder");
        let region = folder.region(&name.region).expect("the node has a Region");
        let (path, faults) = (storage.path.clone(), storage.faults.clone());
        if folder.is_gone(name) {
            return Err(NodeError::DataGone {
                node: name.clone(),
                store: path,
            });
        }
        let Needed {
            token,
            domain_keys,
            keyring,
            region_key,
            pinned,
            links,
            attestation_roots,
            key_stores,
            tls,
        } = Needed::read(world, folder, topology, name, unlock)?;
        check_address(name, &record)?;
        let key_file = folder.domain_key(&name.region);
        let links = links
            .for_domain_key(DomainKeyName {
                fingerprint: keyring.fingerprint(),
                file: key_file.clone(),
            })
            .over_distances(topology.distances(&name.region), world.entropy.clone());
        let links = match &faults {
            None => links,
            Some(faults) => links.with_faults(faults.clone()),
        };

        let store_config = store_config(topology.history, folder.record().bounded_history);
        let store = open_store(
            world,
            storage.disk.clone(),
            &path,
            &folder.started_file(name),
            store_config,
        )
        .await?;
        // First: another node's data would look older than this node.
        check_owner(&store, &name.region, name.id, &folder.record().cluster_id)?;
        check_domain_key(&store, &path, &keyring, &key_file)?;
        let start_file = folder.start_file(name);
        // A node alone has told nobody anything.
        if region.nodes.len() > 1 && last_start(&store)? < folder.last_start(name) {
            return Err(NodeError::DataOlder {
                node: name.clone(),
                store: path,
                file: start_file,
            });
        }
        wait_for_ports(&record).await;
        let config = GroupConfig {
            cluster_id: folder.record().cluster_id.clone(),
            region: name.region.clone(),
            node: name.id,
            listen: record.listens_at(record.peer).to_string(),
            peers: folder.peers(&name.region),
            neighbours: folder.neighbours(&name.region),
            // After a reset, the nodes that were added later bootstrap too. Only clusters on one host are reset.
            bootstrap: !region.founded
                && (region.founders.contains(&name.id) || !folder.record().is_spread()),
            snapshot_every: topology.snapshot_entries,
            timing: topology.timing(),
            history_rows_max: match topology.history {
                History::Bounded | History::All => None,
                History::Entries(count) => Some(count),
            },
        };
        let credentials = links.credentials().cloned();
        let (around, data) = (peers_world(world, &record), store.clone());
        let group = match folder.record().is_spread() {
            true => Group::start_apart(config, around, data, links).await?,
            false => Group::start(config, around, data, links).await?,
        };
        let noted = note_start(world, store, start_file).await;
        if let Err(error) = noted {
            group.shutdown().await;
            return Err(error);
        }
        group.delay_eventual_reads(topology.propagation_delay);
        let settings = Settings {
            test_clock: topology.test_clock,
            hold_transient: topology.hold_transient,
            attestation_roots: Arc::new(attestation_roots),
            custom_tags: topology.custom_tags,
            identity_home: folder
                .record()
                .regions
                .first()
                .map(|home| home.name.clone()),
            request_quotas: topology.request_quotas.then(|| {
                let factor = topology.request_quota_factor;
                Arc::new(RequestQuotas::new(&name.region, factor))
            }),
            domain_keys: Some(Arc::new(domain_keys)),
            key_stores: Arc::new(key_stores),
        };
        let (root, own_region) = (folder.root().to_owned(), name.region.clone());
        let neighbourhood = Neighbourhood {
            own: region_key,
            pinned,
            look_up: Box::new(move || {
                let folder = DataFolder::look(&root).ok()?;
                Some(Found {
                    addresses: folder.neighbours(&own_region),
                    pinned: folder.pinned_keys(&own_region).ok()?,
                })
            }),
        };
        let service = Service::among_regions(
            group.clone(),
            keyring,
            neighbourhood,
            world.clone(),
            settings,
        );

        let audit = match &topology.audit {
            None => None,
            Some(plan) => {
                let (settings, cluster) = (plan.settings(), &folder.record().cluster_id);
                match Audit::start(world, &settings, service.clone(), cluster).await {
                    Ok(audit) => Some(audit),
                    Err(error) => {
                        group.shutdown().await;
                        return Err(error.into());
                    }
                }
            }
        };

        let reads = topology.reads_at(&name.region, name.id);
        let regions = Regions::default();
        let auditor = audit.clone().map(|audit| Arc::new(audit) as _);
        let served = ServedNode {
            service: service.clone(),
            audit: auditor.clone(),
            // Its listener applies them.
            client_faults: None,
        };
        regions.set_served(vec![(name.region.clone(), vec![served])]);
        let figures = Figures {
            service: service.clone(),
            storage: storage.clone(),
            audit: audit.clone(),
            tls: tls.clone(),
        };
        let calls = Feed::new(false);
        let endpoint = Endpoint::new(regions, endpoint_settings(topology, reads), None)
            .measuring(Arc::new(figures))
            .with_console(topology.console.clone())
            .with_feed(calls.clone());
        let is_spread = folder.record().is_spread();
        let options = Options {
            proxy: Some(ProxyToken::of_node(&token)),
            endpoints: credentials.clone().filter(|_| is_spread),
            ..api_options(topology, tls.clone())
        };
        let outside = clients_world(world, faults.as_ref());
        let at = record.listens_at(record.api);
        let api = listen(&outside, name, at, endpoint, options).await;
        let mut admin = Admin::new(service.clone(), token)
            .with_faults(faults)
            .with_calls(calls)
            .with_audit(auditor);
        let mut for_operators = Options {
            limits: admin_limits(),
            for_operators: true,
            ..Options::default()
        };
        let at = record.listens_at(record.admin);
        if is_spread {
            for_operators.tls = credentials.map(Tls::for_operators);
            admin = admin
                .without_token()
                .of_machine(folder.answers(world, name));
        }
        let admin = listen(world, name, at, admin, for_operators).await;
        let (api, admin) = match (api, admin) {
            (Ok(api), Ok(admin)) => (api, admin),
            (Err(error), _) | (_, Err(error)) => {
                group.shutdown().await;
                return Err(error);
            }
        };
        let tasks = &world.tasks;
        let ticking = service.clone();
        let clock = tasks.spawn_background(async move { ticking.run_clock().await });
        let keeping = service.clone();
        let domain_key = tasks.spawn_background(async move { keeping.run_domain_key().await });
        let carrying = service.clone();
        let courier = tasks.spawn_background(async move { carrying.run_courier().await });
        let connecting = service.clone();
        let key_stores = tasks.spawn_background(async move { connecting.run_key_stores().await });
        let space = tasks.spawn_background(storage.clone().watch_space(group));
        Ok(Self {
            name: name.clone(),
            service,
            storage,
            audit,
            tls,
            api,
            admin,
            tasks: vec![clock, courier, domain_key, key_stores, space],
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
            Ok(Err(error)) => tracing::warn!(%error, "the last uses of keys are not recorded"),
            Err(_) => {
                tracing::warn!("the last uses of keys may not be recorded: no majority in time")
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
    let files = getrlimit(Resource::Nofile).current;
    let half = files.map_or(usize::MAX, |files| {
        usize::try_from(files / 2).unwrap_or(usize::MAX)
    });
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
        history_bytes_max: (history == History::Bounded && is_bounded).then_some(HISTORY_BYTES_MAX),
        ..StoreConfig::default()
    }
}

/// Opens a node's store and notes that it has one. Waits for a former process of the node that is
/// just ending, as one does whose supervisor was killed.
async fn open_store(
    world: &World,
    disk: Arc<dyn Disk>,
    path: &Path,
    started: &Path,
    config: StoreConfig,
) -> Result<Store, NodeError> {
    let deadline = Instant::now() + FORMER_WAIT;
    loop {
        let (disk, path, started) = (disk.clone(), path.to_owned(), started.to_owned());
        let config = config.clone();
        let open = move || {
            let store = Store::open(disk, &path, config)?;
            // Before the node can vote.
            match files::touch(&started) {
                Ok(()) => Ok(store),
                Err(cause) => Err(NodeError::Started {
                    file: started,
                    cause,
                }),
            }
        };
        // Threads that the store starts step back as those of the background do.
        let blocking = world.blocking;
        let open = world
            .tasks
            .in_background(async move { blocking.run(open).await });
        match open.await {
            Err(NodeError::Store(StoreError::Locked { .. })) if Instant::now() < deadline => {
                sleep(FORMER_LOOK_EVERY).await;
            }
            opened => return opened,
        }
    }
}

/// Notes the number of a node's start outside its folder.
async fn note_start(world: &World, store: Store, file: PathBuf) -> Result<(), NodeError> {
    let number = last_start(&store)?;
    let note = move || {
        let noted = files::replace(&file, number.to_string().as_bytes());
        noted.map_err(|cause| NodeError::Started { file, cause })
    };
    world.blocking.run(note).await
}

/// Compares the domain key with the one the node's data was sealed under, and notes it with the
/// first data. Blocks on the disk, once.
fn check_domain_key(
    store: &Store,
    store_folder: &Path,
    keyring: &DomainKeyring,
    key_file: &Path,
) -> Result<(), NodeError> {
    let unusable = |problem: String| NodeError::DomainKeyRecord {
        store: store_folder.to_owned(),
        problem,
    };
    let noted = match store.meta(FINGERPRINT)? {
        None => None,
        Some(bytes) => Some(<[u8; 8]>::try_from(&bytes[..]).map_err(|_| {
            unusable(format!(
                "damaged: it has {} bytes instead of 8",
                bytes.len()
            ))
        })?),
    };
    match noted.map(|expected| keyring.check(Fingerprint(expected))) {
        Some(Ok(())) => Ok(()),
        // Nothing was sealed under what was noted: the node met the Region's domain key, and had
        // another, before it got any data.
        None | Some(Err(_)) if is_new(store) => {
            Ok(store.put_meta(FINGERPRINT, &keyring.fingerprint().0)?)
        }
        Some(Err(cause)) => Err(NodeError::WrongDomainKey {
            file: key_file.to_owned(),
            cause,
        }),
        None => Err(unusable("missing".to_owned())),
    }
}

#[cfg(test)]
mod tests;
