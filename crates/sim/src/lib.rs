//! Simulates up to three Regions of up to five nodes each. The production server, service, consensus and state code
//! runs in one thread, on a simulated network, disk and clock.
//!
//! A seed determines everything: the faults, the clients' requests, the network's delays, every node's random numbers
//! and the order in which tasks run. A failed run can therefore be replayed, and two runs with one seed write identical
//! traces. This holds only for **the first run in a process**: later runs in the same process can differ.
//!
//! These things are not simulated:
//!
//! - TLS between nodes, because the seed cannot control its random numbers. TLS is enabled only in scenarios that make
//!   certificates expire.
//! - The file system. `SimDisk` replaces it.
//! - Threads. `tests/e2e/cluster/soak.rs` looks for races between threads on real processes.
//! - A node that is paused while time passes.
//!
//! A run has these phases: the nodes start; clients send requests while faults are injected and cleared; all faults are
//! cleared and the clients finish; every Raft group must recover fully (*heal*), and every multi-Region key must agree
//! with its replicas; the final checks run. A [`Disaster`], which tests an operator's procedure, may follow.
//!
//! The scenarios, fault plans, clients and scripts come from `keyrum-lab`. A Rust test runs a script with
//! [`SimOptions::scenario`], and can [inspect](SimOptions::inspect) the nodes between the script's lines.
//!
//! `keyrum lab sim` fills in [`SimOptions`], calls [`run()`] and prints the [`Verdict`]. To read the code, start with
//! the main loop in `run.rs`.
//!
//! A *scenario* is a TOML file that describes a run. Its *workloads* are groups of clients, and its *script* lists
//! requests, faults and expectations. The *plan* is the list of a run's faults, which are numbered from 0. The *trace*
//! is the log of all events. A *deployment* holds the cluster's Regions, settings, identities and *seed files*, which
//! define keys and are unrelated to the seed.

mod child_result;
mod clock_and_entropy;
mod cluster;
mod fault_effects;
mod harness;
mod hosts;
mod key_stores;
mod models;
mod network;
mod never_reached;
mod node;
mod operator;
pub mod plant;
pub mod run;
mod series;
pub mod shorten;
mod switchboard;
mod trace;
mod tuning;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use keyrum_control::provision::Provision;
use keyrum_lab::measure::Metric;
use keyrum_lab::scenario::{ExecutionMode, MixedRun, Scenario, ScenarioError};
use keyrum_lab::swarm::Swarm;
use keyrum_lab::workload::Workload;
use keyrum_types::{Mechanism, NodeId, RpcTopic};

use crate::plant::PlantedBug;

pub use child_result::ChildResult;
pub use harness::{Inspection, NodeView, Nodes};
pub use never_reached::NeverReached;
pub use run::{record, run};
pub use series::{FaultTable, Series};
pub use shorten::shorten;
pub use verdict::{Verdict, format_fault_numbers};

pub use keyrum_lab::scenario::{Disaster, NODES_MAX, REGIONS_MAX};

/// Whether this build can run simulations. Tokio seeds its scheduler only if everything was compiled with
/// `--cfg tokio_unstable`, and without that a seed does not determine a run.
pub const CAN_RUN: bool = cfg!(tokio_unstable);

/// The default number of initial nodes in each Region.
pub const DEFAULT_NODES: NodeId = 3;

/// The simulated time of one step. Messages arrive at the beginning of a step.
const STEP_MS: u64 = 2;

/// The number of simulated machines on which clients run.
pub(crate) const CLIENT_HOSTS: usize = 3;

/// The port of a node's KMS API.
const API_PORT: u16 = 4599;

/// The port on which a node accepts connections from its peers.
const PEER_PORT: u16 = 4600;

/// The port of a node's admin API.
const ADMIN_PORT: u16 = 4601;

/// Returns the host name of the client machine with this zero-based index.
fn client_host(client: usize) -> String {
    format!("client-{}", client + 1)
}

/// The settings of one simulation run.
pub struct SimOptions {
    /// The seed, which determines everything that happens in the run.
    pub seed: u64,
    /// The scenario, which supplies the run's topology, faults and workloads.
    pub scenario: Scenario,
    /// Where the scenario comes from.
    pub source: ScenarioSource,
    /// How long faults are injected, in simulated minutes. It starts as the scenario's value.
    pub minutes: f64,
    /// The installer of the deployment's seed files and identities, which is required if it has any.
    pub provision: Option<Arc<dyn Provision>>,
    /// The writer that receives the trace.
    pub trace: Option<Box<dyn Write>>,
    /// The safety mechanisms to switch off, in addition to those of the scenario.
    pub without: BTreeSet<Mechanism>,
    /// The kinds of message that [`record`] collects for a *space-time diagram*, a chart of the messages between nodes
    /// over time. `None` collects nothing for a diagram.
    pub space_time: Option<Vec<RpcTopic>>,
    /// A deliberate defect to enable, in order to test that the run detects it.
    pub planted_bug: Option<PlantedBug>,
    /// The numbers of the planned faults to inject, or `None` for all of them. A run with a subset of its plan skips
    /// the check that it exercised enough of the system.
    pub faults: Option<BTreeSet<usize>>,
    /// Workloads to run in addition to those of the scenario.
    pub workloads: Vec<Workload>,
    /// Whether the verdict includes the run's measurements. Such a run uses the settings of real nodes.
    pub measure: bool,
    /// The metrics that the verdict's summary shows instead of the scenario's.
    pub metrics: Vec<&'static Metric>,
    /// The disaster that ends the run, in place of the scenario's.
    pub disaster: Option<Disaster>,
    /// The functions that the script's `inspect` lines call, by name.
    pub inspections: BTreeMap<String, Inspection>,
}

/// The origin of a run's scenario, which the command that replays the run must name.
#[derive(Debug, Clone)]
pub enum ScenarioSource {
    /// A file or a built-in experiment with this name.
    File(String),
    /// The seed has drawn the whole scenario, and made these choices.
    Swarm(BTreeMap<String, String>),
    /// The seed has drawn the faults of a mixed run.
    Mixed(Box<MixedRun>),
}

impl SimOptions {
    /// Returns the options for the scenario that this seed draws.
    pub fn swarm(seed: u64) -> Self {
        let Swarm { text, choices } = Swarm::draw(seed);
        Self { source: ScenarioSource::Swarm(choices), ..Self::scenario(seed, &text) }
    }

    /// Returns the options for a seed's mixed run. Fails if its deployment does not suit a scenario.
    pub fn mixed(seed: u64, mixed: MixedRun) -> Result<Self, ScenarioError> {
        let scenario = Scenario::parse(Path::new("the mixed run"), &mixed.draw(seed), ExecutionMode::Simulation)?;
        Ok(Self::new(seed, scenario, ScenarioSource::Mixed(Box::new(mixed))))
    }

    /// Returns the options that run a scenario as it is, without a trace.
    pub fn new(seed: u64, scenario: Scenario, source: ScenarioSource) -> Self {
        Self {
            seed,
            minutes: scenario.minutes(),
            scenario,
            source,
            provision: None,
            trace: None,
            without: BTreeSet::new(),
            space_time: None,
            planted_bug: None,
            faults: None,
            workloads: Vec::new(),
            measure: false,
            metrics: Vec::new(),
            disaster: None,
            inspections: BTreeMap::new(),
        }
    }
}
