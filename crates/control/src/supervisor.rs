//! The supervisor, which runs all nodes of a cluster on one machine for `keyrum dev` and `keyrum cluster up`.
//!
//! The supervisor restarts a node only on request, because users who study faults want to see their effects. The one
//! exception is a node whose disk was full, which restarts automatically once there is free space: see `full_disk`.
//!
//! A [`NodeHost`] runs the nodes, as child processes or in this process, and the supervisor tracks each node in a
//! separately locked *slot*. It publishes the cluster's addresses in `run.json` for other `keyrum` commands, and in the
//! optional *ready file* for the user's scripts. The *lab* (`keyrum lab run`) runs fault experiments on the cluster.
//!
//! This file holds the supervisor's state. Each submodule implements one group of operations.

mod copy;
mod directory;
pub(crate) mod error;
mod fault_ledger;
mod fault_rules;
mod file_faults;
mod full_disk;
mod leadership;
mod node_changes;
mod private_network;
pub mod protocol;
mod region_changes;
mod requests;
mod rewind;
mod routing;
mod seeding;
mod slot;
mod startup;
mod stop_checks;
mod test_snapshots;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use keyrum_endpoint::api_faults::ApiFaults;
use keyrum_endpoint::{MutualTls, RegionGate};
use keyrum_node::data::{Claim, DataDir, DataSnapshot, Presence};
use keyrum_node::deployment::ClientCondition;
use keyrum_node::fault_rules::FaultRules;
use keyrum_peers::{NodeName, OperatorConnector};
use keyrum_runtime::{World, lock};
use keyrum_types::Region;
use tokio::sync::{Notify, RwLock, watch};

use crate::admin_client::AdminClient;
use crate::discovery::run_file::{ClusterAddresses, RunSettings};
use crate::faults::ledger::Ledger;
use crate::host::{NodeHost, ProcessState};
use crate::provision::Provision;

pub use copy::{describe_copy, start_command};
pub use stop_checks::keys_in_memory_message;

use error::SupervisorError;
use full_disk::UnfinishedReset;
use rewind::RewindCache;
use slot::NodeSlot;

/// How long a started node may take to become ready before that is reported.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// How often conditions without a notification are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The settings of a [`Supervisor`].
pub struct SupervisorSettings {
    /// Where to write the ready file.
    pub ready_file: Option<PathBuf>,
    /// The project file, which the ready file names. The failover check reads its table `[failover]`.
    pub project: Option<PathBuf>,
    /// The seed files and the identity file, which the ready file names too.
    pub inputs: Vec<PathBuf>,
    /// The TLS client certificate for the nodes' admin APIs, if the lab runs the nodes on emulated machines.
    pub operator: Option<Arc<OperatorConnector>>,
    /// The endpoint's API faults. Only a test cluster has them.
    pub api_faults: Option<Arc<ApiFaults>>,
    /// Whether the cluster runs until a program exits (`keyrum dev -- COMMAND`). A request then cannot stop it.
    pub runs_program: bool,
    /// Whether other AWS Regions start on first use.
    pub first_use: bool,
    /// Whether the cluster's data need not last, as with `--ephemeral` or `--disposable`.
    pub is_disposable: bool,
    /// Where the endpoint takes its clients to be. The failover check reads this from the run file.
    pub client_context: Vec<ClientCondition>,
    /// Creates the cluster's initial identities and keys.
    pub provision: Arc<dyn Provision>,
}

/// The addresses at which clients and commands reach the cluster.
pub struct Listeners {
    /// The endpoint's URL.
    pub endpoint: String,
    /// The scheme of the nodes' API URLs.
    pub scheme: &'static str,
    /// The control socket, the Unix socket on which other `keyrum` commands send requests, if there is one.
    pub socket: Option<PathBuf>,
}

type SharedSlot = Arc<tokio::sync::Mutex<NodeSlot>>;

/// Starts, stops and monitors the nodes of one cluster, and executes control requests.
pub struct Supervisor {
    world: World,
    host: Arc<dyn NodeHost>,
    settings: SupervisorSettings,
    /// Set by `start`.
    listeners: OnceLock<Listeners>,
    /// The gate that starts Regions on first use, under `keyrum dev`.
    region_gate: OnceLock<Weak<dyn RegionGate>>,
    data_dir: Mutex<DataDir>,
    claim: Claim,
    has_rewritten_manifest: AtomicBool,
    slots: Mutex<BTreeMap<NodeName, SharedSlot>>,
    /// False while the cluster starts or is being reset.
    ready: AtomicBool,
    /// Whether `run.json` and the ready file have been written, and so must be kept up to date.
    has_run_file: AtomicBool,
    has_ready_file: AtomicBool,
    /// Whether the last update of one of these files failed.
    has_stale_addresses: AtomicBool,
    /// The nodes whose addition has begun and not finished.
    unfinished_additions: Mutex<BTreeSet<NodeName>>,
    /// The reset or restore that a full disk has interrupted.
    unfinished_reset: Mutex<Option<UnfinishedReset>>,
    /// Held while work is resumed after a full disk.
    resume_lock: tokio::sync::Mutex<()>,
    /// Notified just before a fault is injected.
    fault_announced: Notify,
    /// The faults since the last reset. It stays locked while their counts are collected.
    ledger: tokio::sync::Mutex<Ledger>,
    /// Keeps a Region's first use, which takes no command lock, apart from other changes of Regions and from a copy.
    region_change_lock: tokio::sync::Mutex<()>,
    /// A reset holds this lock exclusively. Other changes to nodes hold it shared.
    reset_lock: RwLock<()>,
    /// The control socket of an attached lab. The application under test then uses an endpoint in the lab's process, so
    /// requests about API faults are forwarded to this socket.
    lab_socket: Mutex<Option<PathBuf>>,
    /// The saved copies of a test cluster's data, by handle. They are unrelated to Raft snapshots.
    snapshots: Mutex<BTreeMap<String, Arc<DataSnapshot>>>,
    rewind_cache: RewindCache,
    is_shutting_down: watch::Sender<bool>,
}

impl Supervisor {
    /// Creates the supervisor for a data directory that the caller has locked. No node runs until
    /// [`start`](Self::start).
    pub fn new(world: &World, data_dir: DataDir, host: Arc<dyn NodeHost>, settings: SupervisorSettings) -> Arc<Self> {
        host.update_routes(&data_dir);
        FaultRules::of(data_dir.root()).discard();

        Arc::new(Self {
            world: world.clone(),
            host,
            settings,
            listeners: OnceLock::new(),
            region_gate: OnceLock::new(),
            claim: Claim::of(&data_dir),
            has_rewritten_manifest: AtomicBool::new(false),
            data_dir: Mutex::new(data_dir),
            slots: Mutex::default(),
            ready: AtomicBool::new(false),
            has_run_file: AtomicBool::new(false),
            has_ready_file: AtomicBool::new(false),
            has_stale_addresses: AtomicBool::new(false),
            unfinished_additions: Mutex::default(),
            unfinished_reset: Mutex::default(),
            resume_lock: tokio::sync::Mutex::new(()),
            fault_announced: Notify::new(),
            ledger: tokio::sync::Mutex::default(),
            region_change_lock: tokio::sync::Mutex::new(()),
            reset_lock: RwLock::new(()),
            lab_socket: Mutex::default(),
            snapshots: Mutex::default(),
            rewind_cache: RewindCache::default(),
            is_shutting_down: watch::Sender::new(false),
        })
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> MutexGuard<'_, DataDir> {
        lock(&self.data_dir)
    }

    /// Returns whether the cluster has started and is not being reset.
    pub fn is_ready(&self) -> bool {
        self.ready.load(Ordering::SeqCst)
    }

    /// Writes the ready file and keeps it up to date from now on. Returns its contents.
    pub fn publish_ready_file(&self) -> io::Result<ClusterAddresses> {
        self.has_ready_file.store(true, Ordering::SeqCst);
        self.write_address_files()
    }

    /// Updates `run.json`, and the ready file if it has been written.
    fn write_address_files(&self) -> io::Result<ClusterAddresses> {
        let addresses = self.write_run_file()?;
        if let Some(file) = &self.settings.ready_file
            && self.has_ready_file.load(Ordering::SeqCst)
        {
            addresses
                .write_ready_file(
                    file,
                    self.settings.provision.stacks(),
                    self.settings.project.as_deref(),
                    &self.settings.inputs,
                )
                .inspect_err(|_| self.has_stale_addresses.store(true, Ordering::SeqCst))?;
        }
        Ok(addresses)
    }

    /// Updates `run.json`.
    fn write_run_file(&self) -> io::Result<ClusterAddresses> {
        let listeners = self.listeners.get().ok_or_else(|| io::Error::other(crate::supervisor::protocol::BUSY))?;
        let slots = self.slots();
        let pid = |name: &NodeName| {
            if self.host.is_in_process() {
                Some(std::process::id())
            } else {
                // A locked slot is being changed by another operation, which updates the file when it finishes.
                slots.get(name)?.try_lock().ok()?.node.pid()
            }
        };
        let data_dir = self.data_dir();
        let addresses = ClusterAddresses::from_data_dir(&data_dir, listeners.endpoint.clone(), listeners.scheme, pid);

        if self.claim.presence(&data_dir) != Presence::Present {
            return Ok(addresses);
        }

        let settings = RunSettings {
            control: listeners.socket.as_deref(),
            first_use: self.settings.first_use,
            disposable: self.settings.is_disposable,
            client_context: &self.settings.client_context,
            gaps: self.settings.provision.gaps(),
            project: self.settings.project.as_ref().map(|file| file.display().to_string()),
        };
        addresses
            .write_run_file(&data_dir.run_file(), &settings)
            .inspect_err(|_| self.has_stale_addresses.store(true, Ordering::SeqCst))?;
        self.has_run_file.store(true, Ordering::SeqCst);
        Ok(addresses)
    }

    /// Returns the path of the file that receives a child process's output.
    fn output_file(&self, node: &NodeName) -> PathBuf {
        self.data_dir().node_dir(node).join("output")
    }

    fn admin(&self, node: &NodeName) -> AdminClient {
        self.admin_in(&self.world, node)
    }

    /// Returns a client that reaches a node's admin API on the network of `world`.
    fn admin_in(&self, world: &World, node: &NodeName) -> AdminClient {
        let data_dir = self.data_dir();
        let address = data_dir.admin_address(node);
        match self.settings.operator.clone() {
            None => AdminClient::new(world, address, data_dir.admin_token_file(node)),
            Some(operator) => AdminClient::with_mutual_tls(world, address, MutualTls { operator, node: node.clone() }),
        }
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<NodeName, SharedSlot>> {
        lock(&self.slots)
    }

    fn all_slots(&self) -> Vec<SharedSlot> {
        self.slots().values().cloned().collect()
    }

    fn slot(&self, node: &NodeName) -> Result<SharedSlot, SupervisorError> {
        // Release the lock first, because `no_such_node` takes it too.
        let found = self.slots().get(node).cloned();
        found.ok_or_else(|| self.no_such_node(node))
    }

    fn node_names(&self) -> Vec<NodeName> {
        self.slots().keys().cloned().collect()
    }

    fn nodes_of(&self, region: &Region) -> Vec<NodeName> {
        let mut nodes = self.node_names();
        nodes.retain(|node| node.region == *region);
        nodes
    }

    fn no_such_node(&self, node: &NodeName) -> SupervisorError {
        let existing: Vec<_> = self.node_names().iter().map(NodeName::to_string).collect();
        SupervisorError::NoSuchNode { node: node.to_string(), existing: existing.join(", ") }
    }

    /// Returns the state of a node's process, or `None` if the node has been removed.
    async fn process_state(&self, node: &NodeName) -> Option<ProcessState> {
        let mut slot = self.slot(node).ok()?.lock_owned().await;
        slot.refresh();
        Some(slot.state.clone())
    }

    /// Returns whether a node was up when it was last checked, and no request has paused it.
    async fn should_run(&self, node: &NodeName) -> bool {
        match self.slot(node) {
            Ok(slot) => slot.lock().await.should_run(),
            Err(_) => false,
        }
    }
}
