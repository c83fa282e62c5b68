//! Parses and validates the *topology*, which describes a cluster's Regions, their nodes and the settings that they
//! share.
//!
//! `cluster up` and `node` read the topology from a file, such as those in `cluster-config/`, and `dev` builds it from
//! flags. The data directory records what changes later, such as chosen ports and added nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keyrum_audit::{AuditSettings, Rotation};
use keyrum_consensus::{ReadMode, Timing, TimingError};
use keyrum_endpoint::console::ConsoleHandler;
use keyrum_endpoint::forward::localstack_enforces_iam;
use keyrum_peers::SimulatedLink;
use keyrum_runtime::input_file::{self, SMALL_FILE_BYTES_MAX};
use keyrum_server::http::WebOrigin;
use keyrum_types::{AccountId, NodeId, Region, text};
use serde::Deserialize;
use serde::de::{self, Deserializer};
use toml::Spanned;
use toml::de::DeTable;

mod address;
mod flags;
mod history;
pub mod link;
mod multi_host;
mod node_list;
mod protections;

use crate::deployment::{Emulation, SeedParameter, SeedSource, default_account, seed_parameters};
use crate::key_stores::KeyStoresPlan;
use crate::parse_errors;
use link::LinkPlan;

pub use address::{Address, InvalidAddress};
pub use history::{HISTORY_BYTES_MAX, HistoryLimit};

/// The default port of the endpoint.
pub const DEFAULT_PORT: u16 = 4599;

/// The default number of log entries between two snapshots.
pub const DEFAULT_SNAPSHOT_ENTRIES: u64 = 10_000;

/// The settings that all nodes of the cluster share, and the list of Regions.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// The port of the endpoint that serves all Regions. With 0, Keyrum picks a free port and reports it in the ready
    /// file.
    #[serde(default = "default_port")]
    pub port: u16,
    /// The IP address on which the endpoint listens. Each node has its own `address` and `bind`.
    #[serde(default = "default_bind")]
    pub bind: IpAddr,
    /// The AWS account of a caller whose access key id is neither declared nor itself a 12-digit account id, and of the
    /// seed files.
    #[serde(default = "default_account", deserialize_with = "from_text")]
    pub account: AccountId,
    /// Which access keys the cluster accepts. `"declared"` requires `identities`.
    #[serde(default)]
    pub credentials: Credentials,
    /// Confirms that anyone who can reach a node over the network may use and delete every key. A cluster with nodes on
    /// several hosts accepts `credentials = "any"` only if this is `true`.
    #[serde(default)]
    pub anybody_on_the_network: bool,
    /// An identity file. The cluster creates the file's accounts, users and roles when it starts.
    #[serde(default)]
    pub identities: Option<PathBuf>,
    /// The seed files, templates and `cdk.out` directories that `keyrum cluster up` loads at each start and reset, each
    /// written as for `--seed-file`. A cluster on several hosts cannot load them.
    #[serde(default)]
    pub seed_files: Vec<SeedSource>,
    /// The parameters of the templates in `seed_files`, each as `"NAME=VALUE"`.
    #[serde(default, deserialize_with = "seed_parameters")]
    pub seed_parameters: Vec<SeedParameter>,
    /// A PEM file with a server certificate, followed by its intermediate certificates. With this setting, the endpoint
    /// and each node's `api` port serve HTTPS instead of HTTP. The file is reloaded when it changes.
    #[serde(default)]
    pub tls_cert: Option<PathBuf>,
    /// A PEM file with the private key for `tls_cert`. Set both fields or neither.
    #[serde(default)]
    pub tls_key: Option<PathBuf>,
    /// Marks the cluster as a test cluster, which allows `keyrum clock advance` and all faults.
    #[serde(default)]
    pub test_clock: bool,
    /// Makes new replicas, moves of the primary Region and on-demand rotations take at least 2 seconds, or the time of
    /// `hold_transient`, of which `"0s"` turns the waits off. Default: the value of `test_clock`.
    #[serde(default)]
    require_waits: Option<bool>,
    /// The read mode for requests without an `x-keyrum-consistency` header. It must not be weaker than `weakest_reads`.
    /// Default: `"linearizable"`, or `"eventual"` if `propagation_delay` is above zero.
    #[serde(default)]
    pub reads: Option<ReadMode>,
    /// The weakest read mode that a request may select with the `x-keyrum-consistency` header. With `"local"` or
    /// `"eventual"`, a caller can reach a node that has not yet applied the revocation of the caller's access.
    /// Default: `"eventual"` with `credentials = "any"` or a `propagation_delay`, and otherwise
    /// `"lease"`, or `reads` if that is weaker.
    #[serde(default)]
    pub weakest_reads: Option<ReadMode>,
    /// The web origins whose pages may call the API, such as `"http://localhost:3000"`. Requests from other web pages
    /// are rejected. Clients that are not browsers are unaffected.
    #[serde(default, deserialize_with = "origins")]
    pub allow_origins: Vec<WebOrigin>,
    /// The behavior of AWS to imitate, whose settings are keys of this table.
    #[serde(skip)]
    pub emulation: Emulation,
    /// The external key store (XKS) proxies and HSMs that custom key stores may connect to.
    #[serde(default)]
    pub key_stores: KeyStoresPlan,
    /// The web console that a node serves, if any.
    #[serde(skip)]
    pub console: Option<Arc<dyn ConsoleHandler>>,
    /// Whether CreateKey tags can set a key's id and material. Only `keyrum dev` enables this.
    #[serde(skip)]
    pub custom_tags: bool,
    /// Present if the cluster requires waits.
    #[serde(skip)]
    pub required_waits: Option<keyrum_service::RequiredWaits>,
    /// Whether `keyrum dev` or `keyrum cluster up` runs the nodes.
    #[serde(skip)]
    pub is_supervised: bool,
    /// True while a standalone node of the first Region has yet to try to apply the identity file.
    #[serde(skip)]
    pub awaits_identity_file: tokio::sync::watch::Sender<bool>,
    /// Enables audit records in CloudTrail's format. Without this table, no records are written.
    #[serde(default)]
    pub audit: Option<AuditPlan>,
    /// How much event history each node keeps for `keyrum log show`: a size such as `"200MiB"`, a number of log
    /// entries, or `"all"`. With a size, the history also never takes more disk space than remains free. `"all"` is
    /// never trimmed, even if the disk fills up. Default: `"1GiB"`.
    #[serde(default)]
    pub history: HistoryLimit,
    /// The number of log entries after which a node writes a snapshot and compacts its Raft log. The minimum is 1. A
    /// node does so earlier if the log grows large.
    #[serde(default = "default_snapshot_entries")]
    pub snapshot_entries: u64,
    /// The interval between a Raft leader's heartbeats, from `"10ms"` to a third of `election_timeout`. Default:
    /// `"200ms"`, or 2/7 of `election_timeout` if that is shorter.
    #[serde(default, deserialize_with = "optional_duration")]
    heartbeat: Option<Duration>,
    /// How long a follower waits for its leader before it votes for another node, from `"100ms"` to `"30s"`. Use at
    /// least 1.5 times the round-trip time between a Region's nodes. Failover takes 1 to 2 times this long. Default:
    /// `"700ms"`.
    #[serde(default, deserialize_with = "optional_duration")]
    election_timeout: Option<Duration>,
    /// The data directory, if the command line has no `--data`. Default: `".keyrum"`.
    #[serde(default)]
    pub data: Option<PathBuf>,
    /// The Regions, each in a `[[region]]` table. The first Region serves unsigned requests.
    #[serde(rename = "region")]
    pub regions: Vec<RegionPlan>,
    /// A simulated round-trip time between the nodes of each Region, from 0 to 400 milliseconds.
    #[serde(default, deserialize_with = "link::round_trip_ms")]
    node_round_trip_ms: u32,
    /// Simulated latency and packet loss between pairs of Regions, each in a `[[link]]` table.
    #[serde(default, rename = "link")]
    links: Vec<Spanned<LinkPlan>>,
}

/// A Region, which is one Raft group. A cluster needs at least one Region.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionPlan {
    /// The Region's name, such as `"us-east-1"`. It must be unique in the file.
    #[serde(deserialize_with = "spanned_from_text")]
    pub name: Spanned<Region>,
    /// The Region's initial members. At least one node is required. A number from 1 to 9 stands for that many nodes
    /// on this host, with IDs from 1.
    #[serde(deserialize_with = "node_list::deserialize")]
    pub nodes: Vec<Spanned<NodePlan>>,
}

/// A node of a Region. For a port of 0, the node picks a free port at its first start and records it in the data
/// directory. A node whose `address` is not a loopback address must specify all three ports.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodePlan {
    /// The node's id. It must be 1 or greater, and unique in the Region.
    pub id: NodeId,
    /// The IP address or host name at which other nodes reach this node. Either all nodes of the cluster have loopback
    /// addresses, or none does.
    #[serde(default = "localhost")]
    pub address: Address,
    /// The IP address on which the node listens, if that differs from `address`.
    #[serde(default)]
    pub bind: Option<IpAddr>,
    /// The port for KMS requests to this node.
    #[serde(default)]
    pub api: u16,
    /// The port for Raft traffic from other nodes, which uses mutual TLS.
    #[serde(default)]
    pub peer: u16,
    /// The port for the admin API, which the `keyrum cluster` commands use.
    #[serde(default)]
    pub admin: u16,
    /// The read mode for requests to this node's own `api` port. Requests through the endpoint use the top-level
    /// `reads`. Default: the top-level `reads`.
    #[serde(default)]
    pub reads: Option<ReadMode>,
}

impl NodePlan {
    /// Returns a node on this host that picks free ports.
    fn local(id: NodeId) -> Self {
        Self { id, address: localhost(), bind: None, api: 0, peer: 0, admin: 0, reads: None }
    }
}

/// The settings for audit records. Each node writes one line of JSON for each request that it serves.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditPlan {
    /// The directory for the audit files. Each node writes its own files.
    pub folder: PathBuf,
    /// If `true`, a node responds only after it has written the request's audit record, and rejects requests while it
    /// cannot write records.
    #[serde(default)]
    pub required: bool,
    /// If `true`, each write to an audit file is synced to disk.
    #[serde(default)]
    pub sync: bool,
    /// The size in MiB at which a node starts a new audit file. The minimum is 1. Default: `64`.
    #[serde(default)]
    pub file_mib: Option<NonZeroU32>,
    /// The number of older audit files that each node keeps. Default: `100`.
    #[serde(default)]
    pub files: Option<u32>,
}

impl AuditPlan {
    /// Converts these settings to the form that `keyrum-audit` uses.
    pub fn settings(&self) -> AuditSettings {
        let defaults = Rotation::default();
        AuditSettings {
            directory: self.folder.clone(),
            required: self.required,
            sync: self.sync,
            rotation: Rotation {
                file_bytes_max: self.file_mib.map_or(defaults.file_bytes_max, |mib| u64::from(mib.get()) << 20),
                files_max: self.files.map_or(defaults.files_max, u64::from),
            },
        }
    }
}

/// The `credentials` setting determines which access keys the cluster accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Credentials {
    /// Also accepts undeclared access keys, without checking their signatures. Such a caller acts as the root user of
    /// its account.
    Any,
    /// Accepts only the access keys of declared identities.
    #[default]
    Declared,
}

/// An error in reading or validating a topology.
#[derive(Debug, thiserror::Error)]
pub enum TopologyError {
    /// The file cannot be read.
    #[error("cannot read the topology file {}: {cause}; correct the path in --config. A test cluster needs no file: \
         run `keyrum cluster up` without --config", file.display())]
    Unreadable {
        /// The topology file.
        file: PathBuf,
        /// The operating system's error.
        cause: std::io::Error,
    },
    /// The file's contents are invalid.
    #[error("{}{}: {what}; correct the file. This one describes a test cluster:\n  credentials = \"any\"\n  \
         test_clock = true\n  [[region]]\n  name = \"us-east-1\"\n  nodes = 3",
         file.display(), line.map_or_else(String::new, |line| format!(", line {line}")))]
    Invalid {
        /// The topology file.
        file: PathBuf,
        /// The line number, starting at 1, or `None` if the error is about a missing field.
        line: Option<usize>,
        /// A description of the problem.
        what: String,
    },
    /// The flags contradict each other, or the file.
    #[error("{0}")]
    Flags(String),
}

impl Topology {
    /// Returns whether clients can observe a seed file's replicas in the Creating state.
    pub fn holds_seeded_replicas(&self) -> bool {
        !self.emulation.hold_transient().is_zero() && self.required_waits.is_none()
    }

    /// Reads and checks a topology file.
    pub fn load(file: &Path) -> Result<Self, TopologyError> {
        Self::load_with_text(file).map(|(topology, _)| topology)
    }

    /// Reads and checks a topology file, and also returns its text.
    pub fn load_with_text(file: &Path) -> Result<(Self, String), TopologyError> {
        let text = Self::read_text(file)?;
        Ok((Self::parse(file, &text)?, text))
    }

    /// Reads a topology file without checking it.
    pub fn read_text(file: &Path) -> Result<String, TopologyError> {
        let bytes = input_file::read(file, SMALL_FILE_BYTES_MAX)
            .map_err(|cause| TopologyError::Unreadable { file: file.to_owned(), cause })?;
        text::decode(&bytes).and_then(text::normalize_line_ends).map_err(|error| TopologyError::Invalid {
            file: file.to_owned(),
            line: Some(error.line),
            what: error.problem.to_owned(),
        })
    }

    pub(crate) fn parse(file: &Path, text: &str) -> Result<Self, TopologyError> {
        let invalid = |location: ErrorLocation, problem: String| TopologyError::Invalid {
            file: file.to_owned(),
            line: location.line(text),
            what: problem,
        };
        let topology = Self::from_toml(text).map_err(|error| {
            let (offset, message) = parse_errors::locate(&error);
            let location = ErrorLocation::Offset(offset);
            let line = location.line(text).unwrap_or(1);
            let message = Emulation::complete_key_list(&message);
            invalid(location, parse_errors::simplify_message(&message, text, line))
        })?;
        topology.check().map_err(|(location, problem)| invalid(location, problem))?;
        Ok(topology)
    }

    fn from_toml(text: &str) -> Result<Self, toml::de::Error> {
        let mut table = DeTable::parse(text)?;
        let emulation = Emulation::take_from(table.get_mut())?;
        let mut topology = Self { emulation, ..Self::deserialize(toml::Deserializer::from(table))? };
        topology.set_required_waits(topology.require_waits);
        Ok(topology)
    }

    /// Applies the setting `require_waits`. Call this after setting `test_clock` and the emulation.
    pub fn set_required_waits(&mut self, setting: Option<bool>) {
        let has_no_hold = self.emulation.hold_transient.is_some_and(|hold| hold.is_zero());
        let is_required = setting.unwrap_or(self.test_clock) && !has_no_hold;
        self.required_waits = is_required.then(keyrum_service::RequiredWaits::default);
    }

    /// Returns whether every account is enforced. Only a test cluster's setting can override `ENFORCE_IAM=1`.
    pub fn enforces_iam(&self) -> bool {
        match self.emulation.enforce_iam {
            Some(true) => true,
            Some(false) if self.test_clock => false,
            _ => localstack_enforces_iam(),
        }
    }

    /// Returns the topology for `keyrum dev`: the given Regions and nodes, with all node ports chosen automatically.
    pub fn for_dev(
        regions: &[(Region, Vec<NodeId>)],
        port: u16,
        bind: IpAddr,
        account: AccountId,
    ) -> Result<Self, TopologyError> {
        // There is no file, so the spans (byte ranges in the file) are empty.
        let region_plan = |(region, nodes): &(Region, Vec<NodeId>)| RegionPlan {
            name: Spanned::new(0..0, region.clone()),
            nodes: nodes.iter().map(|&id| Spanned::new(0..0, NodePlan::local(id))).collect(),
        };

        let topology = Self {
            port,
            bind,
            account,
            credentials: Credentials::Any,
            emulation: Emulation::default(),
            anybody_on_the_network: false,
            identities: None,
            seed_files: Vec::new(),
            seed_parameters: Vec::new(),
            tls_cert: None,
            tls_key: None,
            test_clock: true,
            reads: None,
            weakest_reads: None,
            allow_origins: Vec::new(),
            key_stores: KeyStoresPlan::default(),
            console: None,
            custom_tags: false,
            required_waits: None,
            is_supervised: true,
            awaits_identity_file: tokio::sync::watch::Sender::new(false),
            require_waits: None,
            audit: None,
            history: HistoryLimit::default(),
            snapshot_entries: DEFAULT_SNAPSHOT_ENTRIES,
            heartbeat: None,
            election_timeout: None,
            data: None,
            regions: regions.iter().map(region_plan).collect(),
            node_round_trip_ms: 0,
            links: Vec::new(),
        };

        topology.check().map_err(|(_, problem)| TopologyError::Flags(problem))?;
        Ok(topology)
    }

    /// Returns the heartbeat interval and election timeout.
    pub fn timing(&self) -> Timing {
        Timing::new(self.heartbeat, self.election_timeout)
            .expect("`check` validated the timing when the topology was created")
    }

    /// Sets the heartbeat interval and election timeout.
    pub fn set_timing(&mut self, timing: Timing) {
        self.heartbeat = Some(timing.heartbeat());
        self.election_timeout = Some(timing.election_timeout());
    }

    /// Sets the weakest read mode that a request may select. Fails if a default read mode is weaker.
    pub fn set_weakest_reads(&mut self, weakest: ReadMode) -> Result<(), TopologyError> {
        self.weakest_reads = Some(weakest);
        let checked = self.check_reads();
        checked.map_err(|(_, problem)| TopologyError::Flags(problem))
    }

    /// Returns the weakest read mode that a request may select at a port whose default mode is `port_default`.
    ///
    /// A stale read lets a caller evade a revocation, so a cluster that verifies credentials allows only the stale reads
    /// that its settings ask for.
    pub fn weakest_reads_at(&self, port_default: ReadMode) -> ReadMode {
        match self.weakest_reads {
            Some(weakest) => weakest,
            None if self.credentials == Credentials::Any || !self.emulation.propagation_delay().is_zero() => {
                ReadMode::Eventual
            }
            None => ReadMode::Lease.max(self.reads()).max(port_default),
        }
    }

    /// Returns the read mode for requests that do not select one. With a propagation delay, the default is `eventual`,
    /// because other modes would hide the delay.
    pub fn reads(&self) -> ReadMode {
        self.reads.unwrap_or(match self.emulation.propagation_delay() {
            Duration::ZERO => ReadMode::Linearizable,
            _ => ReadMode::Eventual,
        })
    }

    /// Returns the default read mode for requests that are sent directly to a node. The node need not be in the
    /// topology.
    pub fn reads_at(&self, region: &Region, node: NodeId) -> ReadMode {
        let regions = self.regions.iter();
        let matching = regions.filter(|plan| plan.name.get_ref() == region);
        let mut plans = matching.flat_map(|plan| &plan.nodes).map(Spanned::get_ref);
        let plan = plans.find(|plan| plan.id == node);
        plan.and_then(|plan| plan.reads).unwrap_or(self.reads())
    }

    /// Returns the URL scheme of the KMS API.
    pub fn scheme(&self) -> &'static str {
        match self.tls_cert {
            Some(_) => "https",
            None => "http",
        }
    }

    /// Returns the simulated links from a node of the Region `from` to the nodes of each Region.
    pub fn simulated_links(&self, from: &Region) -> BTreeMap<Region, SimulatedLink> {
        link::simulated_links(&self.links, self.node_round_trip_ms, from)
    }

    /// Fails if a default read mode is weaker than `weakest_reads`, or if there is no delay to apply to writes.
    fn check_reads(&self) -> Result<(), (ErrorLocation, String)> {
        let no_delay = |problem: &str| (ErrorLocation::Field("propagation_affects_writes"), problem.to_owned());
        self.emulation.check_delay().map_err(no_delay)?;

        let Some(weakest) = self.weakest_reads else {
            return Ok(());
        };
        let nodes = self.regions.iter().flat_map(|region| &region.nodes);
        let mut nodes = nodes.map(|node| (node.get_ref().reads, ErrorLocation::Offset(node.span().start)));
        // `ReadMode` is ordered from strongest to weakest, so a greater mode is weaker.
        let weaker_node = nodes.find(|(reads, _)| reads.is_some_and(|reads| reads > weakest));
        let delayed = self.reads.is_none() && self.emulation.propagation_delay() > Duration::ZERO;
        // Report a node's own default first, and otherwise the cluster's default.
        let (reads, location, qualifier) = match weaker_node {
            Some((Some(reads), location)) => (reads, location, ""),
            _ if self.reads() <= weakest => return Ok(()),
            _ => {
                let qualifier = if delayed { " with a propagation delay" } else { "" };
                (self.reads(), ErrorLocation::Field("weakest_reads"), qualifier)
            }
        };

        let [reads, weakest] = [reads, weakest].map(|reads| format!("{reads:?}").to_lowercase());
        Err((
            location,
            format!(
                "the default read mode{qualifier} is {reads}, which is weaker than the weakest allowed read mode, {weakest}: \
                 choose a stronger default, or allow weaker reads"
            ),
        ))
    }

    /// Checks the constraints that the types cannot express. An error has the problem's location and description.
    fn check(&self) -> Result<(), (ErrorLocation, String)> {
        if self.regions.is_empty() {
            return Err((ErrorLocation::Field("region"), "a cluster must have at least one Region".to_owned()));
        }
        if self.snapshot_entries == 0 {
            return Err((ErrorLocation::Field("snapshot_entries"), "snapshot_entries must be at least 1".to_owned()));
        }

        if self.credentials == Credentials::Declared && self.identities.is_none() {
            return Err((
                ErrorLocation::Field("credentials"),
                "no identities are declared, so the cluster would reject every request: set identities = \"FILE\", or \
                 set credentials = \"any\""
                    .to_owned(),
            ));
        }
        if self.credentials == Credentials::Declared && !self.emulation.client_context.is_empty() {
            let message = "client_context lets every caller pass conditions that nothing has verified, so only a test \
                           cluster can have it: remove it, or set credentials = \"any\"";
            return Err((ErrorLocation::Field("client_context"), message.to_owned()));
        }
        if self.tls_cert.is_some() != self.tls_key.is_some() {
            let present = if self.tls_cert.is_some() { "tls_cert" } else { "tls_key" };
            return Err((
                ErrorLocation::Field(present),
                "tls_cert and tls_key must be set together: set both or neither".to_owned(),
            ));
        }

        Timing::new(self.heartbeat, self.election_timeout).map_err(|error| {
            let field = match error {
                TimingError::ElectionTimeout => "election_timeout",
                TimingError::HeartbeatTooShort | TimingError::HeartbeatTooLong(_) => "heartbeat",
            };
            (ErrorLocation::Field(field), error.to_string())
        })?;

        self.check_reads()?;
        let regions = self.check_regions()?;
        self.check_multi_host()?;
        link::check(&self.links, &regions)
            .map_err(|(byte_offset, problem)| (ErrorLocation::Offset(byte_offset), problem))
    }

    /// Checks that Region names, node IDs within a Region, and ports on a host are unique. Returns the Region names.
    fn check_regions(&self) -> Result<BTreeSet<&Region>, (ErrorLocation, String)> {
        let mut regions = BTreeSet::new();
        // The ports in use, each with its host. `None` stands for this host, where the endpoint listens.
        let mut ports = BTreeSet::from([(None, self.port)]);
        for region in &self.regions {
            let name = region.name.get_ref();
            let location = ErrorLocation::Offset(region.name.span().start);
            if !regions.insert(name) {
                return Err((location, format!("the Region {name} is listed twice")));
            }
            if region.nodes.is_empty() {
                return Err((location, format!("the Region {name} has no nodes")));
            }

            let mut ids = BTreeSet::new();
            for node in &region.nodes {
                let plan = node.get_ref();
                let location = ErrorLocation::Offset(node.span().start);
                if plan.id == 0 {
                    return Err((location, "a node id must be at least 1".to_owned()));
                }
                if !ids.insert(plan.id) {
                    return Err((location, format!("the node {name}/{} is listed twice", plan.id)));
                }
                for port in [plan.api, plan.peer, plan.admin] {
                    if port != 0 && !ports.insert((plan.host(), port)) {
                        return Err((location, format!("port {port} is used twice; give each listener its own port")));
                    }
                }
            }
        }
        Ok(regions)
    }
}

/// Returns the line number, starting at 1, of a byte offset in `text`.
pub fn line_of(text: &str, offset: usize) -> usize {
    let before = &text.as_bytes()[..offset.min(text.len())];
    1 + before.iter().filter(|&&b| b == b'\n').count()
}

/// The location of an error in the topology file.
#[derive(Debug, Clone, Copy)]
enum ErrorLocation {
    /// A byte offset in the text.
    Offset(usize),
    /// A top-level field, which may be missing from the file.
    Field(&'static str),
}

impl ErrorLocation {
    /// Returns the line number in `text`, starting at 1, or `None` if the field is not in the file.
    fn line(self, text: &str) -> Option<usize> {
        match self {
            Self::Offset(offset) => Some(line_of(text, offset)),
            Self::Field(name) => {
                let sets_field = |line: &str| {
                    let rest = line.trim_start().strip_prefix(name);
                    rest.is_some_and(|rest| rest.trim_start().starts_with('='))
                };
                text.lines().position(sets_field).map(|line| line + 1)
            }
        }
    }
}

fn origins<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<WebOrigin>, D::Error> {
    let texts = Vec::<String>::deserialize(from)?;
    let origins = texts.iter().map(|text| text.parse());
    origins.collect::<Result<_, _>>().map_err(de::Error::custom)
}

fn default_port() -> u16 {
    DEFAULT_PORT
}

fn default_bind() -> IpAddr {
    Ipv4Addr::LOCALHOST.into()
}

/// Returns the default address of a node.
pub fn localhost() -> Address {
    Address::LOCALHOST
}

fn default_snapshot_entries() -> u64 {
    DEFAULT_SNAPSHOT_ENTRIES
}

/// Deserializes a duration such as `200ms` for an optional field.
fn optional_duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    from_text(from).map(|duration: humantime::Duration| Some(duration.into()))
}

/// Deserializes a string, and parses it with `FromStr`.
pub fn from_text<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: std::str::FromStr<Err: fmt::Display>,
{
    String::deserialize(from)?.parse().map_err(de::Error::custom)
}

/// Deserializes like `from_text`, and keeps the value's position in the file for error messages.
fn spanned_from_text<'de, D, T>(from: D) -> Result<Spanned<T>, D::Error>
where
    D: Deserializer<'de>,
    T: std::str::FromStr<Err: fmt::Display>,
{
    let text = Spanned::<String>::deserialize(from)?;
    let value = text.get_ref().parse().map_err(de::Error::custom)?;
    Ok(Spanned::new(text.span(), value))
}

#[cfg(test)]
mod tests;
