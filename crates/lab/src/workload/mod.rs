//! The built-in clients, which generate the load of an experiment in a simulation or on real processes.
//!
//! A [`Workload`] is a group of clients of one [`WorkloadKind`]. Clients only generate requests, and the recorder
//! stores the history that the checkers examine. A seed fixes the clients' random choices, but their timing depends on
//! the responses.
//!
//! A client that verified its own responses would be a second checker, which no other workload or application could
//! use. The exceptions are `key-stores`, which needs the state of the mock stores, and `identities`, whose IAM calls are
//! not in the history. The clients of `audit` are no workloads, but checks.

pub mod api;
pub mod audit;
mod client;
pub(crate) mod client_policy;
pub mod cluster_map;
mod kinds;
pub mod recorder;
pub mod session;
mod transport;
mod worker;
pub(crate) mod xml;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_types::{KeyState, Operation};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use client::{LeaderOf, Route};
use kinds::key_uses::KeyType;
use recorder::Recorder;
pub use transport::ClientHost;
use worker::Worker;

use crate::seeded_rng::SeededRng;
use crate::state_checks::Finding;

/// The kind of a workload, which determines the requests that its clients send.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadKind {
    /// Clients enable, disable, describe, tag and use shared keys, and schedule and cancel their deletion.
    KeyLifecycle,
    /// Clients point three shared aliases at one key after another, and read where the aliases point.
    AliasMoves,
    /// Clients create and revoke grants while another account uses them.
    Grants,
    /// Clients change key policies to allow and deny another account while that account uses the keys.
    PolicyRaces,
    /// Clients move the primary Region of multi-Region keys, and decrypt in every Region. This kind needs at least two
    /// Regions.
    PrimaryMoves,
    /// Clients create and delete aliases while other clients paginate through the list.
    Lists,
    /// Each client increments a counter in a tag of its own key, by reading the tag and writing it back.
    Counters,
    /// Clients create a key and use it immediately, without retrying.
    FreshKeys,
    /// Clients create a key and use it immediately, and retry while the key is not found.
    PatientKeys,
    /// Each client connects and disconnects its own custom key stores, and uses keys in them.
    KeyStores,
    /// Each client changes, rotates and uses its own keys and aliases, and changes their policies.
    Sessions,
    /// Each client replicates, moves, rotates, deletes and uses its own multi-Region keys. This kind needs at least two
    /// Regions.
    Families,
    /// Clients import, delete and rotate the key material of shared keys, and use those keys. They all call one Region.
    Imports,
    /// Each client creates, changes and deletes its own users and roles, as many as `objects`, and calls KMS as them.
    /// The first client starts with a role.
    Identities,
    /// Clients race on the state, aliases, grants, policy and rotation of shared keys, and replace the deleted ones.
    KeyRaces,
    /// Clients encrypt, sign, compute MACs and derive secrets with shared keys in every Region. Seven `objects` cover every
    /// key usage.
    KeyUses,
}

impl WorkloadKind {
    /// Returns whether the clients of this kind use multi-Region keys.
    pub fn is_multi_region(self) -> bool {
        matches!(self, Self::PrimaryMoves | Self::Families)
    }

    /// Returns whether each client calls every Region, unless its workload names one.
    pub(crate) fn spans_regions(self) -> bool {
        self.is_multi_region() || self == Self::KeyUses
    }

    /// Returns whether the clients of this kind share keys that a setup client creates, instead of creating their own.
    pub(crate) fn shares_keys(self) -> bool {
        !matches!(self, Self::KeyStores | Self::Sessions | Self::Families | Self::Identities)
    }

    /// All kinds.
    pub const ALL: [Self; 16] = [
        Self::KeyLifecycle,
        Self::AliasMoves,
        Self::Grants,
        Self::PolicyRaces,
        Self::PrimaryMoves,
        Self::Lists,
        Self::Counters,
        Self::FreshKeys,
        Self::PatientKeys,
        Self::KeyStores,
        Self::Sessions,
        Self::Families,
        Self::Imports,
        Self::Identities,
        Self::KeyRaces,
        Self::KeyUses,
    ];

    /// Returns the kind's name in scenario files.
    pub fn name(self) -> &'static str {
        match self {
            Self::KeyLifecycle => "key-lifecycle",
            Self::AliasMoves => "alias-moves",
            Self::Grants => "grants",
            Self::PolicyRaces => "policy-races",
            Self::PrimaryMoves => "primary-moves",
            Self::Lists => "lists",
            Self::Counters => "counters",
            Self::FreshKeys => "fresh-keys",
            Self::PatientKeys => "patient-keys",
            Self::KeyStores => "key-stores",
            Self::Sessions => "sessions",
            Self::Families => "families",
            Self::Imports => "imports",
            Self::Identities => "identities",
            Self::KeyRaces => "key-races",
            Self::KeyUses => "key-uses",
        }
    }
}

/// The configuration of a group of clients that send the same kind of requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workload {
    /// The kind of requests that the clients send.
    pub kind: WorkloadKind,
    /// The number of clients, at least 1.
    pub clients: usize,
    /// The number of keys that the clients share, at least 1.
    pub key_count: usize,
    /// The clients' read mode, or `None` for the kind's default.
    pub reads: Option<ReadMode>,
    /// The index of the Region that the clients call, or `None` to spread them over the Regions.
    pub region: Option<usize>,
    /// Where the clients send their requests.
    pub route: Route,
    /// The minimum and maximum pause between two calls of a client.
    pub pause: (Duration, Duration),
    /// How long a client waits for the response to one attempt, until the final reads.
    pub timeout: Duration,
    /// The index of the Region in which a client repeats a read that has failed, until the final reads.
    pub fallback: Option<usize>,
    /// Additional clients that only read what the other clients write.
    pub readers: Option<Readers>,
}

/// The configuration of a workload's read-only clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Readers {
    /// The number of readers, at least 1.
    pub clients: usize,
    /// The readers' read mode.
    pub reads: ReadMode,
    /// Where the readers send their requests.
    pub route: Route,
}

/// The phase of a run, through which the runner controls the clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Clients send requests.
    Load,
    /// Clients finish their current call and wait.
    Quiesce,
    /// Clients read back the final state, so that the checkers can detect lost writes.
    FinalReads,
}

/// The environment that all workloads of a run share.
#[derive(Clone)]
pub struct WorkloadContext {
    /// The seed of the clients' random choices.
    pub seed: u64,
    /// The machines that run the clients.
    pub hosts: Vec<Rc<ClientHost>>,
    /// Records the clients' calls.
    pub recorder: Recorder,
    /// The current phase of the run.
    pub phase: Rc<Cell<Phase>>,
    /// Returns the current leader of a Region.
    pub leader_of: LeaderOf,
    /// Whether a fault of the run gives a node's wall clock an offset.
    pub has_wrong_wall_clocks: bool,
    /// Whether a fault of the run makes a node's timeouts end early.
    pub has_fast_clocks: bool,
    /// Whether the nodes start with an older feature level.
    pub is_upgrade: bool,
}

/// The task of one client, from its first call to its final reads.
pub type ClientTask = Pin<Box<dyn Future<Output = ()>>>;

/// The progress of one client, which the runner polls.
#[derive(Debug, Default)]
pub struct ClientProgress {
    /// Whether the client has stopped sending requests and waits for [`Phase::FinalReads`].
    pub is_idle: Cell<bool>,
    /// Whether the client has finished its final reads.
    pub is_finished: Cell<bool>,
    /// The number of the client's acknowledged changes to IAM policies, which the history does not record.
    pub identity_writes: Cell<u64>,
    /// The violations that the client detected itself, such as an unexpected error.
    pub findings: RefCell<Vec<Finding>>,
}

/// The state that a workload's clients share if they use the same keys.
#[derive(Debug, Default)]
pub(crate) struct SharedState {
    /// The IDs of the shared keys, or their ARNs if another account uses them.
    keys: RefCell<Vec<String>>,
    /// Whether the setup has finished, so that the clients can start.
    ready: Cell<bool>,
    /// The counter behind `unique_name`.
    name_counter: Cell<u64>,
    /// The most recent ciphertexts or grant IDs that clients have published for each other.
    artifacts: RefCell<Vec<Artifact>>,
    /// The response of GetParametersForImport for each key.
    import_parameters: RefCell<BTreeMap<String, serde_json::Value>>,
    /// The type of each shared key, if the workload has several types.
    key_types: RefCell<Vec<KeyType>>,
    /// The most recent requests that responses have made possible, such as the Verify of a signature.
    follow_ups: RefCell<Vec<(Operation, serde_json::Value)>>,
}

/// A ciphertext or grant ID that one client has published for the others.
#[derive(Debug, Clone)]
pub(crate) struct Artifact {
    /// The index of its key among the shared keys.
    key: usize,
    /// The ciphertext or the grant ID.
    text: String,
}

/// The maximum number of artifacts, and of follow-ups, that are kept. The oldest are dropped first.
const ARTIFACTS_MAX: usize = 40;

impl SharedState {
    /// Returns the prefix followed by a number that these clients have not used before.
    fn unique_name(&self, prefix: &str) -> String {
        self.name_counter.set(self.name_counter.get() + 1);
        format!("{prefix}-{}", self.name_counter.get())
    }

    fn key_count(&self) -> usize {
        self.keys.borrow().len()
    }

    fn key(&self, number: usize) -> String {
        self.keys.borrow()[number].clone()
    }

    fn publish(&self, key: usize, text: &str) {
        let mut artifacts = self.artifacts.borrow_mut();
        artifacts.push(Artifact { key, text: text.to_owned() });
        let excess = artifacts.len().saturating_sub(ARTIFACTS_MAX);
        artifacts.drain(..excess);
    }

    fn add_follow_up(&self, request: (Operation, serde_json::Value)) {
        let mut follow_ups = self.follow_ups.borrow_mut();
        follow_ups.push(request);
        let excess = follow_ups.len().saturating_sub(ARTIFACTS_MAX);
        follow_ups.drain(..excess);
    }

    fn random_follow_up(&self, rng: &mut SeededRng) -> Option<(Operation, serde_json::Value)> {
        let follow_ups = self.follow_ups.borrow();
        (!follow_ups.is_empty()).then(|| follow_ups[rng.index(follow_ups.len())].clone())
    }

    fn random_artifact(&self, rng: &mut SeededRng) -> Option<Artifact> {
        let artifacts = self.artifacts.borrow();
        (!artifacts.is_empty()).then(|| artifacts[rng.index(artifacts.len())].clone())
    }
}

impl Workload {
    /// Returns the name of an experiment's workload with this index. The key descriptions and aliases that its clients
    /// create begin with this name.
    pub fn name(&self, number: usize) -> String {
        format!("{}-{number}", self.kind.name())
    }

    /// Returns one workload of each kind that shares keys and can run with this number of Regions. It omits
    /// `imports` and `key-uses`, whose RSA key pairs would delay the other clients, and `key-races`, which repeats them.
    pub fn one_of_each_kind(regions: usize) -> Vec<Self> {
        let fits = |kind: &WorkloadKind| kind.shares_keys() && (regions > 1 || !kind.is_multi_region());
        WorkloadKind::ALL
            .into_iter()
            .filter(fits)
            .filter(|kind| !matches!(kind, WorkloadKind::Imports | WorkloadKind::KeyUses | WorkloadKind::KeyRaces))
            .map(Self::new)
            .collect()
    }

    /// Returns the workloads of a simulation that specifies none. Some clients call the endpoint, and the others call
    /// random nodes directly.
    pub fn standard(regions: usize) -> Vec<Self> {
        // Columns: kind, number of clients, route.
        let groups: &[_] = match regions {
            1 => &[(WorkloadKind::Sessions, 3, Route::Endpoint), (WorkloadKind::Sessions, 8, Route::Random)],
            _ => &[
                (WorkloadKind::Sessions, regions, Route::Endpoint),
                (WorkloadKind::Sessions, 3, Route::Random),
                (WorkloadKind::Families, 2, Route::Endpoint),
                (WorkloadKind::Families, 4, Route::Random),
            ],
        };
        groups.iter().map(|&(kind, clients, route)| Self { clients, route, ..Self::new(kind) }).collect()
    }

    /// Returns a workload with one client that uses custom key stores.
    pub fn key_stores() -> Self {
        Self { clients: 1, region: Some(0), ..Self::new(WorkloadKind::KeyStores) }
    }

    /// Returns a workload of this kind with the default settings.
    pub fn new(kind: WorkloadKind) -> Self {
        Self {
            kind,
            clients: 3,
            key_count: 3,
            reads: None,
            region: None,
            route: Route::Endpoint,
            pause: (Duration::from_millis(10), Duration::from_millis(160)),
            timeout: transport::RESPONSE_TIMEOUT,
            fallback: None,
            readers: None,
        }
    }

    /// Returns the task of each client, together with the index of its host and its progress. `number` is the
    /// workload's index in the experiment.
    pub fn client_tasks(
        &self,
        number: usize,
        context: &WorkloadContext,
    ) -> Vec<(usize, ClientTask, Rc<ClientProgress>)> {
        let regions = context.hosts[0].cluster.regions.len();
        // A *group* is the clients of one Region, which share keys. `Grants` and `PolicyRaces` need at least an owner
        // and a guest in each Region that they use.
        let group_count = match self.kind {
            _ if self.region.is_some() || self.kind.spans_regions() => 1,
            WorkloadKind::Imports => 1,
            WorkloadKind::Grants | WorkloadKind::PolicyRaces => (self.clients / 2).clamp(1, regions),
            _ => self.clients.min(regions),
        };
        let groups: Vec<Rc<SharedState>> = (0..group_count).map(|_| Rc::default()).collect();

        // The tasks are numbered in three ranges: the writing clients, the readers, and one setup client per group.
        let writers_and_readers = self.clients + self.readers.as_ref().map_or(0, |readers| readers.clients);
        let setup_count = if self.kind.shares_keys() { group_count } else { 0 };
        let client_task = |nth: usize| {
            // Within its range, each task is assigned to a group in round-robin order.
            let index_in_range = if nth >= writers_and_readers {
                nth - writers_and_readers
            } else if nth >= self.clients {
                nth - self.clients
            } else {
                nth
            };
            let group = index_in_range % group_count;
            let host = (number + nth) % context.hosts.len();

            let worker = Worker {
                workload: self.clone(),
                name: self.name(number),
                index: nth,
                index_in_group: index_in_range / group_count,
                home: self.region.unwrap_or(group),
                is_setup: nth >= writers_and_readers,
                writers_in_group: (0..self.clients).filter(|other| other % group_count == group).count(),
                host: context.hosts[host].clone(),
                context: context.clone(),
                shared: groups[group].clone(),
                progress: Rc::default(),
            };
            let progress = worker.progress.clone();
            (host, Box::pin(worker.run()) as ClientTask, progress)
        };
        (0..writers_and_readers + setup_count).map(client_task).collect()
    }
}

/// Returns the state in a response's `KeyMetadata`, or `None` if it has none.
fn key_state(metadata: &Value) -> Option<KeyState> {
    KeyState::from_name(metadata["KeyState"].as_str()?)
}
