//! The built-in clients of an experiment, simulated or on real processes.
//!
//! Clients only generate requests, and the recorder keeps the history from which the checkers decide. A seed fixes the
//! clients' choices, but their timing depends on the responses.

mod aliases;
pub mod api;
mod client;
mod counters;
pub mod directory;
mod families;
mod fresh;
mod grants;
mod keys;
mod lists;
mod member;
mod moves;
mod policies;
pub mod recorder;
mod sessions;
mod stores;
mod transport;

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use keyrum_consensus::ReadMode;
use serde::{Deserialize, Serialize};

pub use client::{LeaderOf, Route};
use member::Member;
use recorder::Recorder;
pub use transport::ClientHost;

use crate::checks::Finding;
use crate::dice::Dice;

/// The kind of a workload, which determines the requests that its clients send.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// Clients enable, disable, describe, tag and use shared keys, and schedule and cancel their deletion.
    KeyLifecycle,
    /// Clients point shared aliases at one key after another, and read where the aliases point.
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
}

impl Kind {
    /// Returns whether its clients use multi-Region keys.
    pub fn is_multi_region(self) -> bool {
        matches!(self, Self::PrimaryMoves | Self::Families)
    }

    /// Returns whether its clients use keys that are created for all of them.
    fn shares_keys(self) -> bool {
        !matches!(self, Self::KeyStores | Self::Sessions | Self::Families)
    }

    /// All of them.
    pub const ALL: [Self; 12] = [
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
    ];

    /// Its name in a scenario.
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
        }
    }
}

/// The KMS operations that the built-in clients call.
pub const OPERATIONS: [&str; 34] = [
    "CancelKeyDeletion",
    "ConnectCustomKeyStore",
    "CreateAlias",
    "CreateCustomKeyStore",
    "CreateGrant",
    "CreateKey",
    "Decrypt",
    "DeleteAlias",
    "DeleteCustomKeyStore",
    "DescribeCustomKeyStores",
    "DescribeKey",
    "DisableKey",
    "DisableKeyRotation",
    "DisconnectCustomKeyStore",
    "EnableKey",
    "EnableKeyRotation",
    "Encrypt",
    "GenerateDataKey",
    "GetKeyPolicy",
    "GetKeyRotationStatus",
    "ListAliases",
    "ListGrants",
    "ListKeyRotations",
    "ListResourceTags",
    "PutKeyPolicy",
    "ReplicateKey",
    "RevokeGrant",
    "RotateKeyOnDemand",
    "ScheduleKeyDeletion",
    "TagResource",
    "UntagResource",
    "UpdateAlias",
    "UpdateKeyDescription",
    "UpdatePrimaryRegion",
];

/// Clients that do the same on the same keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workload {
    /// What they do.
    pub kind: Kind,
    /// How many there are, at least 1.
    pub clients: usize,
    /// Keys, aliases or families that they share, at least 1.
    pub objects: usize,
    /// Their read mode, or `None` for the kind's default.
    pub reads: Option<ReadMode>,
    /// The number of the Region that they call, or `None` to spread them over the Regions.
    pub region: Option<usize>,
    /// Where they send their requests.
    pub route: Route,
    /// How long they pause between calls: at least and at most.
    pub pause: (Duration, Duration),
    /// Clients beside them that only read what they change.
    pub readers: Option<Readers>,
}

/// Clients that only read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Readers {
    /// How many there are, at least 1.
    pub clients: usize,
    /// How they read.
    pub reads: ReadMode,
    /// Where they send their requests.
    pub route: Route,
}

/// What clients should do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Call.
    Work,
    /// Finish the call under way and wait.
    Rest,
    /// Look whether everything is there.
    Look,
}

/// Where a workload takes place.
#[derive(Clone)]
pub struct Stage {
    /// Fixes the clients' choices.
    pub seed: u64,
    /// The machines that run the clients.
    pub hosts: Vec<Rc<ClientHost>>,
    /// Notes the calls.
    pub recorder: Recorder,
    /// What the clients should do now.
    pub phase: Rc<Cell<Phase>>,
    /// Who leads.
    pub leader_of: LeaderOf,
}

/// A client's work, from its first call to its last look.
pub type Session = Pin<Box<dyn Future<Output = ()>>>;

/// How far a client has come, as those who wait for it see.
#[derive(Debug, Default)]
pub struct Progress {
    /// It makes no more calls until it is told to look.
    pub rests: Cell<bool>,
    /// It has looked.
    pub looked: Cell<bool>,
    /// What it was told that must not be, where it knows.
    pub findings: RefCell<Vec<Finding>>,
}

/// What the clients of a workload share.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// Names of keys: ids, or ARNs where other accounts use them.
    keys: RefCell<Vec<String>>,
    /// Whether everything that they need is there.
    ready: Cell<bool>,
    /// Makes what must be unlike anything else.
    count: Cell<u64>,
    /// What they have put somewhere for others of them: such as ciphertexts, or grants.
    put: RefCell<Vec<Put>>,
}

/// Something that one client leaves for the others.
#[derive(Debug, Clone)]
pub(crate) struct Put {
    /// The key's place among the shared ones.
    key: usize,
    /// A ciphertext, or a grant's id.
    text: String,
}

/// How many things are kept for others: the latest.
const PUT_MAX: usize = 40;

impl Shared {
    fn unlike_any_other(&self, what: &str) -> String {
        self.count.set(self.count.get() + 1);
        format!("{what}-{}", self.count.get())
    }

    fn keys(&self) -> usize {
        self.keys.borrow().len()
    }

    fn key(&self, number: usize) -> String {
        self.keys.borrow()[number].clone()
    }

    fn leave(&self, key: usize, text: &str) {
        let mut put = self.put.borrow_mut();
        put.push(Put {
            key,
            text: text.to_owned(),
        });
        let more = put.len().saturating_sub(PUT_MAX);
        put.drain(..more);
    }

    fn found(&self, dice: &mut Dice) -> Option<Put> {
        let put = self.put.borrow();
        (!put.is_empty()).then(|| put[dice.index(put.len())].clone())
    }
}

impl Workload {
    /// Returns the name of one of an experiment's workloads. Its clients' descriptions and aliases begin with it.
    pub fn name(&self, number: usize) -> String {
        format!("{}-{number}", self.kind.name())
    }

    /// Returns one workload of each kind that shares keys and fits so many Regions.
    pub fn some_of_each(regions: usize) -> Vec<Self> {
        let fits = |kind: &Kind| kind.shares_keys() && (regions > 1 || !kind.is_multi_region());
        Kind::ALL.into_iter().filter(fits).map(Self::new).collect()
    }

    /// Returns the clients of a simulation that names none. Some call the endpoint, and the others probe the nodes.
    pub fn standard(regions: usize) -> Vec<Self> {
        let groups: &[_] = match regions {
            1 => &[
                (Kind::Sessions, 3, Route::Endpoint),
                (Kind::Sessions, 8, Route::Random),
            ],
            _ => &[
                (Kind::Sessions, regions, Route::Endpoint),
                (Kind::Sessions, 3, Route::Random),
                (Kind::Families, 2, Route::Endpoint),
                (Kind::Families, 4, Route::Random),
            ],
        };
        groups
            .iter()
            .map(|&(kind, clients, route)| Self {
                clients,
                route,
                ..Self::new(kind)
            })
            .collect()
    }

    /// Returns one client with custom key stores.
    pub fn of_stores() -> Self {
        Self {
            clients: 1,
            region: Some(0),
            ..Self::new(Kind::KeyStores)
        }
    }

    /// Returns a workload of this kind with the default settings.
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            clients: 3,
            objects: 3,
            reads: None,
            region: None,
            route: Route::Endpoint,
            pause: (Duration::from_millis(10), Duration::from_millis(160)),
            readers: None,
        }
    }

    /// Returns its clients, each with the index of its host and its progress. `number` distinguishes the workloads of an
    /// experiment.
    pub fn sessions(&self, number: usize, stage: &Stage) -> Vec<(usize, Session, Rc<Progress>)> {
        let regions = stage.hosts[0].directory.regions.len();
        // The clients of one Region share keys, and these two kinds need an owner and a guest there.
        let spread = match self.kind {
            _ if self.region.is_some() || self.kind.is_multi_region() => 1,
            Kind::Grants | Kind::PolicyRaces => (self.clients / 2).clamp(1, regions),
            _ => self.clients.min(regions),
        };
        let groups: Vec<Rc<Shared>> = (0..spread).map(|_| Rc::default()).collect();
        let all = self.clients + self.readers.as_ref().map_or(0, |readers| readers.clients);
        let setups = if self.kind.shares_keys() { spread } else { 0 };
        let session = |nth: usize| {
            let first = [all, self.clients, 0]
                .into_iter()
                .find(|first| nth >= *first)
                .unwrap_or(0);
            let (group, rank) = ((nth - first) % spread, (nth - first) / spread);
            let host = (number + nth) % stage.hosts.len();
            let member = Member {
                plan: self.clone(),
                name: self.name(number),
                nth,
                rank,
                home: self.region.unwrap_or(group),
                is_setup: nth >= all,
                peers: (0..self.clients)
                    .filter(|other| other % spread == group)
                    .count(),
                host: stage.hosts[host].clone(),
                stage: stage.clone(),
                shared: groups[group].clone(),
                progress: Rc::default(),
            };
            let progress = member.progress.clone();
            (host, Box::pin(member.run()) as Session, progress)
        };
        (0..all + setups).map(session).collect()
    }
}

/// The account that owns the keys, and one that needs permission to use them.
const OWNER: &str = crate::experiment::DEFAULT_ACCOUNT;
const GUEST: &str = "111122223333";
