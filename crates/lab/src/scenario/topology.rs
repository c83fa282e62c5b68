//! Parses and validates the `[topology]` table of a scenario file, which describes the cluster.
//!
//! For example, `regions = 2` and `nodes = 3` select us-east-1 and eu-west-1, each with the nodes 1 to 3. The table
//! also has the Raft timing, and the *deployment*: the keys, identities and settings that `keyrum dev` takes as flags.

use std::path::{Path, PathBuf};
use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_consensus::{Timing, TimingError};
use keyrum_node::deployment::{
    Deployment, Emulation, SeedParameter, SeedSource, default_account, require_file, seed_parameters,
};
use keyrum_node::topology::{from_text, link};
use keyrum_types::{AccountId, NodeId, Region};
use serde::Deserialize;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::NodeChoice;
use super::{REGIONS, ValidationError, time};

/// The maximum number of Regions.
pub const REGIONS_MAX: usize = 3;
/// The maximum number of initial nodes in a Region.
pub const NODES_MAX: NodeId = 5;
/// The duration of the slowest acceptable failover, in election timeouts.
const FAILOVER_TIMEOUTS: u32 = 11;

/// The cluster on which the experiment runs.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// The number of Regions, from 1 to 3, or their names. A number selects from `us-east-1`, `eu-west-1` and
    /// `us-west-2`, in this order.
    #[serde(default = "all_regions")]
    regions: Spanned<Regions>,
    /// The number of initial nodes in each Region, from 1 to 5.
    #[serde(default = "three")]
    nodes: Spanned<NodeId>,
    /// The number of log entries between two snapshots. The minimum is 1. Default: chosen by the seed in a simulation,
    /// otherwise as in a topology file.
    #[serde(default)]
    snapshot_every: Option<Spanned<u64>>,
    /// The round-trip time between the nodes of each Region, from 0 to 400 milliseconds. It is added to the 2 to 20 ms
    /// that a round trip takes in a simulation anyway.
    #[serde(default, deserialize_with = "link::round_trip_ms")]
    pub node_round_trip_ms: u32,
    /// An identity file with the accounts, users and roles that exist when the run starts. Every relative path in this
    /// table is resolved from the working directory.
    #[serde(default)]
    identities: Option<Spanned<PathBuf>>,
    /// The seed files, templates and `cdk.out` directories whose keys and roles exist when the run starts, each written as
    /// for `--seed-file`.
    #[serde(default)]
    seed_files: Vec<Spanned<SeedSource>>,
    /// A single seed file, which is loaded before `seed_files`.
    #[serde(default)]
    seed: Option<Spanned<SeedSource>>,
    /// The parameters of the templates, each as `"NAME=VALUE"`.
    #[serde(default, deserialize_with = "seed_parameters")]
    seed_parameters: Vec<SeedParameter>,
    /// The AWS account of the seed files, of the workloads, and of callers that name none.
    #[serde(default = "default_account", deserialize_with = "from_text")]
    account: AccountId,
    /// The behavior of AWS to imitate, whose settings are keys of this table.
    #[serde(skip)]
    pub(super) emulation: Emulation,
    /// The interval between a Raft leader's heartbeats, from `"10ms"` to a third of `election_timeout`. Default:
    /// `"200ms"`, or 2/7 of `election_timeout` if that is shorter.
    #[serde(default)]
    heartbeat: Option<Spanned<Interval>>,
    /// How long a follower waits for its leader before it votes for another node, from `"100ms"` to `"30s"`. Default:
    /// `"700ms"`.
    #[serde(default)]
    election_timeout: Option<Spanned<Interval>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
#[serde(transparent)]
struct Interval(#[serde(deserialize_with = "time")] Duration);

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged, expecting = "`regions` must be a number from 1 to 3, or a list of Region names")]
enum Regions {
    Count(usize),
    Names(Vec<String>),
}

impl Topology {
    /// Returns the names of the Regions.
    pub fn regions(&self) -> Vec<String> {
        match self.regions.get_ref() {
            Regions::Count(count) => REGIONS.iter().take(*count).map(|name| (*name).to_owned()).collect(),
            Regions::Names(names) => names.clone(),
        }
    }

    /// Returns the number of initial nodes in each Region.
    pub fn nodes(&self) -> NodeId {
        *self.nodes.get_ref()
    }

    /// Returns the number of log entries between two snapshots, or `None` for the default.
    pub fn snapshot_every(&self) -> Option<u64> {
        self.snapshot_every.as_ref().map(|every| *every.get_ref())
    }

    /// Returns the nodes' heartbeat interval and election timeout.
    pub fn timing(&self) -> Timing {
        self.checked_timing().expect("the timing was validated when the scenario was parsed")
    }

    /// Returns how much longer than with the default timing a Region may take to replace its leader.
    pub fn election_allowance(&self) -> Duration {
        let default = Timing::default().election_timeout();
        self.timing().election_timeout().saturating_sub(default) * FAILOVER_TIMEOUTS
    }

    /// Returns why the Regions may never keep a leader, if the election timeout is too short for their latency.
    pub fn unstable_leader_reason(&self) -> Option<String> {
        let timeout_ms = self.timing().election_timeout().as_millis();
        let round_trip_ms = self.node_round_trip_ms;
        (timeout_ms < 4 * u128::from(round_trip_ms)).then(|| {
            format!("an election timeout of {timeout_ms} ms is less than four round trips of {round_trip_ms} ms, so a stable leader is not guaranteed")
        })
    }

    /// Returns the read mode of clients that specify none, or `None` if it is the nodes' default. As under
    /// `keyrum dev`, a propagation delay makes `eventual` the default.
    pub fn default_reads(&self) -> Option<ReadMode> {
        (!self.emulation.propagation_delay().is_zero()).then_some(ReadMode::Eventual)
    }

    /// Checks that `node` selects one of a Region's initial nodes.
    pub(crate) fn check_node(&self, node: NodeChoice) -> Result<(), String> {
        match (node, self.nodes()) {
            (NodeChoice::Number(node), nodes) if !(1..=nodes).contains(&node) => {
                Err(format!("there is no node {node}; each Region has nodes 1 to {nodes}"))
            }
            (role, nodes) => role.check_role(nodes),
        }
    }

    /// Returns the deployment that this table describes.
    pub fn deployment(&self) -> Deployment {
        let seeds = self.seed.iter().chain(&self.seed_files).cloned();
        let region = |name: &String| name.parse().expect("the names were validated when the scenario was parsed");

        Deployment {
            regions: self.regions().iter().map(region).collect(),
            seed_files: seeds.map(Spanned::into_inner).collect(),
            seed_parameters: self.seed_parameters.clone(),
            identities: self.identities.clone().map(Spanned::into_inner),
            account: Some(self.account),
            emulation: self.emulation.clone(),
        }
    }

    /// Checks that the seed files and the identity file exist.
    fn check_files(&self) -> Result<(), ValidationError> {
        for seed in self.seed.iter().chain(&self.seed_files) {
            require_file("seed", &seed.get_ref().path).map_err(|problem| (seed.span().start, problem))?;
        }
        if let Some(file) = &self.identities {
            require_file("identities", file.get_ref()).map_err(|problem| (file.span().start, problem))?;
        }
        Ok(())
    }

    /// Returns the Raft timing, or an error at the position of the invalid setting.
    fn checked_timing(&self) -> Result<Timing, ValidationError> {
        let value = |setting: &Option<Spanned<Interval>>| setting.as_ref().map(|value| value.get_ref().0);
        Timing::new(value(&self.heartbeat), value(&self.election_timeout)).map_err(|error| {
            let setting = match error {
                TimingError::ElectionTimeout => &self.election_timeout,
                _ => &self.heartbeat,
            };
            (setting.as_ref().map_or(0, |value| value.span().start), error.to_string())
        })
    }

    /// Validates the whole table.
    pub(super) fn check(&self) -> Result<(), ValidationError> {
        self.check_files()?;
        self.checked_timing()?;

        let offset = self.regions.span().start;
        let names = self.regions();
        let count = match self.regions.get_ref() {
            Regions::Count(count) => *count,
            Regions::Names(names) => names.len(),
        };
        if !(1..=REGIONS_MAX).contains(&count) {
            return Err((offset, format!("the topology must have 1 to {REGIONS_MAX} Regions")));
        }
        for (nth, name) in names.iter().enumerate() {
            if name.parse::<Region>().is_err() {
                return Err((offset, format!("{name:?} is not a valid Region name; use a name such as us-east-1")));
            }
            if names[..nth].contains(name) {
                return Err((offset, format!("Region {name} is listed twice")));
            }
        }

        if !(1..=NODES_MAX).contains(&self.nodes()) {
            let message = format!("a Region must have 1 to {NODES_MAX} nodes");
            return Err((self.nodes.span().start, message));
        }

        match &self.snapshot_every {
            Some(every) if *every.get_ref() == 0 => {
                Err((every.span().start, "`snapshot_every` must be at least 1".to_owned()))
            }
            Some(_) | None => Ok(()),
        }
    }
}

impl Default for Topology {
    fn default() -> Self {
        Self {
            regions: all_regions(),
            nodes: three(),
            snapshot_every: None,
            node_round_trip_ms: 0,
            seed_parameters: Vec::new(),
            identities: None,
            seed: None,
            seed_files: Vec::new(),
            emulation: Emulation::default(),
            account: default_account(),
            heartbeat: None,
            election_timeout: None,
        }
    }
}

/// Removes the emulation's settings from the `[topology]` table of a parsed file, and checks them.
pub(super) fn take_emulation(root: &mut DeTable<'_>) -> Result<Emulation, ValidationError> {
    match root.get_mut("topology").map(Spanned::get_mut) {
        Some(DeValue::Table(table)) => Emulation::take_checked_from(table, Path::new("")),
        _ => Ok(Emulation::default()),
    }
}

/// Returns the default of `nodes`.
fn three() -> Spanned<NodeId> {
    Spanned::new(0..0, 3)
}

/// Returns the default of `regions`.
fn all_regions() -> Spanned<Regions> {
    Spanned::new(0..0, Regions::Count(REGIONS_MAX))
}
