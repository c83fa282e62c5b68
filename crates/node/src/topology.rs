//! What a cluster is asked to be: the Regions, their nodes and the settings all of them share.
//!
//! `cluster up` and `node` read it from a file of `cluster-config/`; `dev` builds it from flags.
//! What the cluster became (chosen ports, added nodes) is the data folder's business.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keyrum_audit::{AuditSettings, Rotation};
use keyrum_consensus::{ReadMode, Timing, TimingError};
use keyrum_peers::SimulatedLink;
use keyrum_server::console::ConsoleHandler;
use keyrum_server::http::WebOrigin;
use keyrum_types::{AccountId, NodeId, Region, text};
use serde::Deserialize;
use serde::de::{self, Deserializer};
use toml::Spanned;

mod address;
mod history;
mod link;
mod places;

use crate::complaint;
use crate::key_stores::KeyStoresPlan;
use link::LinkPlan;

pub use address::{Address, InvalidAddress};
pub use history::{HISTORY_BYTES_MAX, History};

/// The endpoint's port unless one is named.
pub const DEFAULT_PORT: u16 = 4599;

/// Log entries between two snapshots unless the file says otherwise.
pub const DEFAULT_SNAPSHOT_ENTRIES: u64 = 10_000;

/// The Regions, their nodes and the settings all of them share.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// Port of the endpoint that serves every Region; 0 takes a free one.
    #[serde(default = "default_port")]
    pub port: u16,
    /// Address that endpoint listens on.
    #[serde(default = "default_bind")]
    pub bind: IpAddr,
    /// Account of a caller whose access key id names none.
    #[serde(default = "default_account", deserialize_with = "from_text")]
    pub account: AccountId,
    /// Who may call.
    #[serde(default)]
    pub credentials: Credentials,
    /// Whether `credentials = "any"` is meant for everybody who reaches a node over the network.
    #[serde(default)]
    pub anybody_on_the_network: bool,
    /// Accounts, users and roles that are declared when the cluster starts; relative to the working
    /// folder.
    #[serde(default)]
    pub identities: Option<PathBuf>,
    /// The API's certificate and those it leads through, in PEM; relative to the working folder.
    /// Without it, calls are not protected.
    #[serde(default)]
    pub tls_cert: Option<PathBuf>,
    /// Its private key, in PEM; relative to the working folder.
    #[serde(default)]
    pub tls_key: Option<PathBuf>,
    /// Whether the Regions' clocks may be moved ahead.
    #[serde(default)]
    pub test_clock: bool,
    /// How reads see the state when a request does not say, as far as the file tells.
    #[serde(default)]
    pub reads: Option<ReadMode>,
    /// The weakest reads that a request may choose for itself.
    #[serde(default = "any_reads")]
    pub weakest_reads: ReadMode,
    /// Whose web pages may call the APIs.
    #[serde(default, deserialize_with = "origins")]
    pub allow_origins: Vec<WebOrigin>,
    /// How long eventual reads may miss a change; 0 to 5 minutes.
    #[serde(default, deserialize_with = "wait")]
    pub propagation_delay: Duration,
    /// How long Creating and Updating, and CONNECTING and DISCONNECTING, are kept at least; 0 to 5 minutes.
    #[serde(default, deserialize_with = "wait")]
    pub hold_transient: Duration,
    /// The roots of attested callers, in PEM; relative to the working folder. Without it, that of
    /// the real enclaves.
    #[serde(default)]
    pub attestation_root: Option<PathBuf>,
    /// Where what is behind custom key stores is.
    #[serde(default)]
    pub key_stores: KeyStoresPlan,
    /// The page for people that a node has, if it has one.
    #[serde(skip)]
    pub console: Option<Arc<dyn ConsoleHandler>>,
    /// Whether tags of CreateKey choose a key's id and material; `dev` only.
    #[serde(skip)]
    pub custom_tags: bool,
    /// Whether accounts may make only so many calls in a second.
    #[serde(default)]
    pub request_quotas: bool,
    /// What the real service's request quotas are multiplied with; greater than 0.
    #[serde(default = "one")]
    pub request_quota_factor: f64,
    /// Where and how records of calls are kept; none are without it.
    #[serde(default)]
    pub audit: Option<AuditPlan>,
    /// How far back the history reaches.
    #[serde(default)]
    pub history: History,
    /// Log entries between two snapshots of a node; 1 or more.
    #[serde(default = "default_snapshot_entries")]
    pub snapshot_entries: u64,
    /// The interval between a leader's heartbeats.
    #[serde(default, deserialize_with = "some_duration")]
    heartbeat: Option<Duration>,
    /// How long a follower waits for its leader before it votes for another.
    #[serde(default, deserialize_with = "some_duration")]
    election_timeout: Option<Duration>,
    /// The data folder when the command line names none; relative to the working folder.
    #[serde(default)]
    pub data: Option<PathBuf>,
    /// In the file's order; the first takes unsigned requests.
    #[serde(rename = "region")]
    pub regions: Vec<RegionPlan>,
    /// How far apart they are; without a link they are as near as this machine makes them.
    #[serde(default, rename = "link")]
    links: Vec<Spanned<LinkPlan>>,
}

/// One Region as asked for.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionPlan {
    /// Its name.
    #[serde(deserialize_with = "spanned_from_text")]
    pub name: Spanned<Region>,
    /// Its first members.
    pub nodes: Vec<Spanned<NodePlan>>,
}

/// One node as asked for. A port of 0 is chosen at the first start and remembered.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodePlan {
    /// Its id, 1 or greater.
    pub id: NodeId,
    /// Where others reach it.
    #[serde(default = "localhost")]
    pub address: Address,
    /// Where it listens, if that is elsewhere than at its address.
    #[serde(default)]
    pub bind: Option<IpAddr>,
    /// Where it answers KMS calls.
    #[serde(default)]
    pub api: u16,
    /// Where it hears its peers.
    #[serde(default)]
    pub peer: u16,
    /// Where it answers operators.
    #[serde(default)]
    pub admin: u16,
    /// How requests that come to it directly read; as everywhere if absent.
    #[serde(default)]
    pub reads: Option<ReadMode>,
}

/// Where and how records of calls are kept.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditPlan {
    /// One file for each node goes there; relative to the working folder.
    pub folder: PathBuf,
    /// Whether calls are refused while their records cannot be written.
    #[serde(default)]
    pub required: bool,
    /// Whether each write waits for the disk.
    #[serde(default)]
    pub sync: bool,
    /// A file that has this many MiB is followed by a new one; 1 or more.
    #[serde(default)]
    pub file_mib: Option<NonZeroU32>,
    /// How many older files are kept.
    #[serde(default)]
    pub files: Option<u32>,
}

impl AuditPlan {
    /// In the words of whoever keeps the records.
    pub fn settings(&self) -> AuditSettings {
        let usual = Rotation::default();
        AuditSettings {
            folder: self.folder.clone(),
            required: self.required,
            sync: self.sync,
            rotation: Rotation {
                file_bytes_max: self
                    .file_mib
                    .map_or(usual.file_bytes_max, |mib| u64::from(mib.get()) << 20),
                files_max: self.files.map_or(usual.files_max, u64::from),
            },
        }
    }
}

/// Who may call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Credentials {
    /// Everybody, as the root of the account the access key id names.
    Any,
    /// Declared identities only.
    #[default]
    Declared,
}

/// Why there is no topology.
#[derive(Debug, thiserror::Error)]
pub enum TopologyError {
    /// The file cannot be read.
    #[error("cannot read the topology file {}: {cause}; name an existing one with --config, such as cluster-config/two-regions.toml", file.display())]
    Unreadable {
        /// Which file.
        file: PathBuf,
        /// What the system said.
        cause: std::io::Error,
    },
    /// The file says something it must not.
    #[error("{}{}: {what}; correct the file (cluster-config/two-regions.toml explains every field)", file.display(), line.map_or_else(String::new, |line| format!(", line {line}")))]
    Invalid {
        /// Which file.
        file: PathBuf,
        /// Counted from 1; `None` where something is missing.
        line: Option<usize>,
        /// What is wrong there.
        what: String,
    },
    /// The flags of `dev` contradict each other.
    #[error("{0}")]
    Flags(String),
}

impl Topology {
    /// Reads and checks a topology file.
    pub fn load(file: &Path) -> Result<Self, TopologyError> {
        Self::load_with_text(file).map(|(topology, _)| topology)
    }

    /// Reads and checks a topology file; gives its text too.
    pub fn load_with_text(file: &Path) -> Result<(Self, String), TopologyError> {
        let bytes = std::fs::read(file).map_err(|cause| TopologyError::Unreadable {
            file: file.to_owned(),
            cause,
        })?;
        let text = text::decode(&bytes).map_err(|error| TopologyError::Invalid {
            file: file.to_owned(),
            line: Some(error.line),
            what: error.problem.to_owned(),
        })?;
        Ok((Self::parse(file, &text)?, text))
    }

    fn parse(file: &Path, text: &str) -> Result<Self, TopologyError> {
        let invalid = |place: Place, what: String| TopologyError::Invalid {
            file: file.to_owned(),
            line: place.line(text),
            what,
        };
        let topology: Self = toml::from_str(text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            let place = Place::Offset(offset);
            let line = place.line(text).unwrap_or(1);
            let what = complaint::in_words(&error.message().replace('\n', ", "), text, line);
            invalid(place, what)
        })?;
        topology
            .check()
            .map_err(|(place, what)| invalid(place, what))?;
        Ok(topology)
    }

    /// The topology `dev` runs: Regions with these nodes, all ports but one free.
    pub fn plain(
        regions: &[(Region, Vec<NodeId>)],
        port: u16,
        bind: IpAddr,
        account: AccountId,
    ) -> Result<Self, TopologyError> {
        let plan = |(region, nodes): &(Region, Vec<NodeId>)| RegionPlan {
            name: Spanned::new(0..0, region.clone()),
            nodes: nodes
                .iter()
                .map(|&id| {
                    Spanned::new(
                        0..0,
                        NodePlan {
                            id,
                            address: localhost(),
                            bind: None,
                            api: 0,
                            peer: 0,
                            admin: 0,
                            reads: None,
                        },
                    )
                })
                .collect(),
        };
        let topology = Self {
            port,
            bind,
            account,
            credentials: Credentials::Any,
            anybody_on_the_network: false,
            identities: None,
            tls_cert: None,
            tls_key: None,
            test_clock: true,
            reads: None,
            weakest_reads: any_reads(),
            allow_origins: Vec::new(),
            propagation_delay: Duration::ZERO,
            hold_transient: Duration::ZERO,
            attestation_root: None,
            key_stores: KeyStoresPlan::default(),
            console: None,
            custom_tags: false,
            request_quotas: false,
            request_quota_factor: one(),
            audit: None,
            history: History::default(),
            snapshot_entries: DEFAULT_SNAPSHOT_ENTRIES,
            heartbeat: None,
            election_timeout: None,
            data: None,
            regions: regions.iter().map(plan).collect(),
            links: Vec::new(),
        };
        topology
            .check()
            .map_err(|(_, what)| TopologyError::Flags(what))?;
        Ok(topology)
    }

    /// Returns the heartbeat interval and election timeout.
    pub fn timing(&self) -> Timing {
        Timing::new(self.heartbeat, self.election_timeout).expect("validated with the topology")
    }

    /// Sets the heartbeat interval and election timeout.
    pub fn set_timing(&mut self, timing: Timing) {
        self.heartbeat = Some(timing.heartbeat());
        self.election_timeout = Some(timing.election_timeout());
    }

    /// Lets requests choose no weaker reads than these.
    pub fn allow_reads(&mut self, weakest: ReadMode) -> Result<(), TopologyError> {
        self.weakest_reads = weakest;
        let checked = self.check_reads();
        checked.map_err(|(_, what)| TopologyError::Flags(what))
    }

    /// How reads see the state when a request does not say. Who asks for a delay wants to see it.
    pub fn reads(&self) -> ReadMode {
        self.reads.unwrap_or(match self.propagation_delay {
            Duration::ZERO => ReadMode::Linearizable,
            _ => ReadMode::Eventual,
        })
    }

    /// How requests read that come directly to this node, which may have been added later.
    pub fn reads_at(&self, region: &Region, node: NodeId) -> ReadMode {
        let regions = self.regions.iter();
        let ours = regions.filter(|plan| plan.name.get_ref() == region);
        let mut plans = ours.flat_map(|plan| &plan.nodes).map(Spanned::get_ref);
        let plan = plans.find(|plan| plan.id == node);
        plan.and_then(|plan| plan.reads).unwrap_or(self.reads())
    }

    /// What URLs of the API begin with.
    pub fn scheme(&self) -> &'static str {
        match self.tls_cert {
            Some(_) => "https",
            None => "http",
        }
    }

    /// How far other Regions are made to be from this one.
    pub fn distances(&self, from: &Region) -> BTreeMap<Region, SimulatedLink> {
        link::distances(&self.links, from)
    }

    /// Refuses reads that are weaker than those that may be chosen.
    fn check_reads(&self) -> Result<(), (Place, String)> {
        let weakest = self.weakest_reads;
        let nodes = self.regions.iter().flat_map(|region| &region.nodes);
        let mut nodes = nodes.map(|node| (node.get_ref().reads, Place::Offset(node.span().start)));
        let own = nodes.find(|(reads, _)| reads.is_some_and(|reads| reads > weakest));
        let delayed = self.reads.is_none() && self.propagation_delay > Duration::ZERO;
        let (reads, place, why) = match own {
            Some((Some(reads), place)) => (reads, place, ""),
            _ if self.reads() <= weakest => return Ok(()),
            _ => {
                let why = if delayed {
                    " with a propagation delay"
                } else {
                    ""
                };
                (self.reads(), Place::Field("weakest_reads"), why)
            }
        };
        let [reads, weakest] = [reads, weakest].map(|reads| format!("{reads:?}").to_lowercase());
        Err((
            place,
            format!(
                "requests that do not say how they read would read {reads}{why}, which is weaker \
                 than the weakest reads allowed, {weakest}: choose other reads for them, or allow \
                 weaker ones"
            ),
        ))
    }

    /// What the types cannot say, and where.
    fn check(&self) -> Result<(), (Place, String)> {
        if self.regions.is_empty() {
            return Err((
                Place::Field("region"),
                "a cluster has at least one Region".to_owned(),
            ));
        }
        let factor = self.request_quota_factor;
        if !factor.is_finite() || factor <= 0.0 {
            return Err((
                Place::Field("request_quota_factor"),
                "request_quota_factor is greater than 0".to_owned(),
            ));
        }
        if self.snapshot_entries == 0 {
            return Err((
                Place::Field("snapshot_entries"),
                "snapshot_entries is 1 or more".to_owned(),
            ));
        }
        if self.credentials == Credentials::Declared && self.identities.is_none() {
            return Err((
                Place::Field("credentials"),
                "without declared identities nobody could call this cluster: name a file of them \
                 with identities = \"FILE\", or say credentials = \"any\""
                    .to_owned(),
            ));
        }
        if self.tls_cert.is_some() != self.tls_key.is_some() {
            let there = if self.tls_cert.is_some() {
                "tls_cert"
            } else {
                "tls_key"
            };
            return Err((
                Place::Field(there),
                "tls_cert and tls_key belong together: name both files, or none".to_owned(),
            ));
        }
        Timing::new(self.heartbeat, self.election_timeout).map_err(|error| {
            let field = match error {
                TimingError::ElectionTimeout => "election_timeout",
                TimingError::HeartbeatTooShort | TimingError::HeartbeatTooLong(_) => "heartbeat",
            };
            (Place::Field(field), error.to_string())
        })?;
        self.check_reads()?;
        let mut regions = BTreeSet::new();
        let mut ports = BTreeSet::from([(None, self.port)]);
        for region in &self.regions {
            let (name, offset) = (
                region.name.get_ref(),
                Place::Offset(region.name.span().start),
            );
            if !regions.insert(name) {
                return Err((offset, format!("the Region {name} is named twice")));
            }
            if region.nodes.is_empty() {
                return Err((offset, format!("the Region {name} has no nodes")));
            }
            let mut ids = BTreeSet::new();
            for node in &region.nodes {
                let (plan, offset) = (node.get_ref(), Place::Offset(node.span().start));
                if plan.id == 0 {
                    return Err((offset, "a node's id is 1 or greater".to_owned()));
                }
                if !ids.insert(plan.id) {
                    return Err((
                        offset,
                        format!("the node {name}/{} is named twice", plan.id),
                    ));
                }
                for port in [plan.api, plan.peer, plan.admin] {
                    if port != 0 && !ports.insert((plan.machine(), port)) {
                        return Err((offset, format!("port {port} is used twice")));
                    }
                }
            }
        }
        self.check_places()?;
        link::check(&self.links, &regions).map_err(|(offset, what)| (Place::Offset(offset), what))
    }
}

/// On which line so many bytes from a text's beginning are; counted from 1.
pub fn line_of(text: &str, offset: usize) -> usize {
    let before = &text.as_bytes()[..offset.min(text.len())];
    1 + before.iter().filter(|&&b| b == b'\n').count()
}

/// What an error is about.
#[derive(Debug, Clone, Copy)]
enum Place {
    /// So many bytes from the text's beginning.
    Offset(usize),
    /// A field of the whole cluster, which may be missing.
    Field(&'static str),
}

impl Place {
    fn line(self, text: &str) -> Option<usize> {
        match self {
            Self::Offset(offset) => Some(line_of(text, offset)),
            Self::Field(name) => {
                let says = |line: &str| {
                    let rest = line.trim_start().strip_prefix(name);
                    rest.is_some_and(|rest| rest.trim_start().starts_with('='))
                };
                text.lines().position(says).map(|line| line + 1)
            }
        }
    }
}

fn any_reads() -> ReadMode {
    ReadMode::Eventual
}

fn origins<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<WebOrigin>, D::Error> {
    let texts = Vec::<String>::deserialize(from)?;
    let origins = texts.iter().map(|text| text.parse());
    origins.collect::<Result<_, _>>().map_err(de::Error::custom)
}

fn one() -> f64 {
    1.0
}

fn default_port() -> u16 {
    DEFAULT_PORT
}

fn default_bind() -> IpAddr {
    Ipv4Addr::LOCALHOST.into()
}

/// Where nodes are that nothing else is said of.
pub fn localhost() -> Address {
    Address::LOCALHOST
}

fn default_account() -> AccountId {
    "000000000000".parse().expect("twelve digits")
}

fn default_snapshot_entries() -> u64 {
    DEFAULT_SNAPSHOT_ENTRIES
}

/// Longest propagation delay, and longest hold of a transient state.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// A time from 0 to 5 minutes, as people write it.
pub fn short_wait(text: &str) -> Result<Duration, String> {
    let wait = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if wait > WAIT_MAX {
        return Err(format!("{text} is too long: at most 5m"));
    }
    Ok(wait)
}

fn wait<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    short_wait(&String::deserialize(from)?).map_err(de::Error::custom)
}

fn some_duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    from_text(from).map(|duration: humantime::Duration| Some(duration.into()))
}

fn from_text<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: std::str::FromStr<Err: fmt::Display>,
{
    String::deserialize(from)?
        .parse()
        .map_err(de::Error::custom)
}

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
