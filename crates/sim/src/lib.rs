//! Up to three Regions of up to five nodes, simulated: the production server, service,
//! consensus and state code in one thread, on a simulated network, disk and clock.
//!
//! A seed fixes everything: the faults, the clients' calls, the network's delays, every node's
//! randomness, the order in which tasks run. So a run that fails can be run again, and two runs
//! write the same trace byte for byte. That holds for **one run a process**: repeats in one
//! process can differ.
//!
//! What is not simulated: TLS between the nodes (its randomness comes from no seed; it is there only
//! where a scenario has certificates end), the machine's disk (`SimDisk` stands for it), threads, and a node that stands still while time goes on.
//!
//! The course of a run: the nodes start; clients call while faults come and go; every fault is
//! lifted and the clients finish; every group must heal, and every family must come to rest;
//! everything is checked. A [`Disaster`] may follow.
//!
//! The scenarios, fault plans, clients and scripts are those of `keyrum-lab`. A Rust test writes a script with
//! [`SimOptions::scenario`], and can [inspect](SimOptions::inspect) the nodes between its lines.

mod certificates;
mod disaster;
mod effects;

mod flights;
mod harness;
mod hosts;
mod inbound;
mod links;

mod network;
mod node;
mod operator;
mod place;
pub mod plant;
mod raft_events;

mod run;

mod seed;
mod series;

mod shorten;
mod stores;
mod tcp;
mod trace;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use keyrum_lab::workload::Workload;
use keyrum_types::NodeId;

use crate::plant::Plant;

pub use disaster::Disaster;
pub use harness::{Inspection, NodeView, Nodes};
pub use run::{record, run};
pub use series::{FaultTable, Series};
pub use shorten::shorten;
pub use verdict::{Verdict, faults_in_words};

use keyrum_lab::scenario::Scenario;

pub use keyrum_lab::scenario::{NODES_MAX, REGIONS_MAX};

/// Whether simulations can be run: tokio seeds its scheduler only if all was compiled with the cfg
/// `tokio_unstable`, and without that no seed fixes a run.
pub const CAN_RUN: bool = cfg!(tokio_unstable);

/// How many nodes found a Region unless the options say.
pub const NODES: NodeId = 3;

/// Machines that clients run on.
pub(crate) const CLIENT_HOSTS: usize = 3;

/// Where a node takes calls, and where its peers reach it.
const API_PORT: u16 = 4599;
const PEER_PORT: u16 = 4600;

/// The port of a node's admin API.
const ADMIN_PORT: u16 = 4601;

fn client_host(client: usize) -> String {
    format!("client-{}", client + 1)
}

/// What to run.
pub struct SimOptions {
    /// Fixes everything that happens.
    pub seed: u64,
    /// How long faults come and go, in simulated minutes; fractions are fine, a quarter is the
    /// least that is used without a scenario. Starting and healing take some seconds more.
    pub minutes: f64,
    /// How many Regions: one, or two or three, between which multi-Region keys live.
    pub regions: usize,
    /// How many nodes found each Region, from 1 to 5.
    pub nodes: NodeId,
    /// What is to happen, and where: its topology, faults and workloads are those of the run. The
    /// name is the file's, for the command that runs it again.
    pub scenario: Option<(String, Scenario)>,
    /// Where the trace goes.
    pub trace: Option<Box<dyn Write>>,
    /// A bug to plant, to see that the run finds it.
    pub plant: Option<Plant>,
    /// Which faults of the plan come, by number; all of them if `None`. Whether a run with a part of its
    /// plan went through enough is not asked.
    pub faults: Option<BTreeSet<usize>>,
    /// What further clients do, beside those of the scenario or the standard ones.
    pub workloads: Vec<Workload>,
    /// Whether the verdict includes the run's measurements.
    pub measure: bool,
    /// The disaster that ends the run. It needs at least two Regions.
    pub disaster: Option<Disaster>,
    /// The functions that the script's `inspect` lines call, by name.
    pub inspections: BTreeMap<String, Inspection>,
}

impl SimOptions {
    /// One simulated minute of three Regions, without a trace.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            minutes: 1.0,
            regions: REGIONS_MAX,
            nodes: NODES,
            scenario: None,
            trace: None,
            plant: None,
            faults: None,
            workloads: Vec::new(),
            measure: false,
            disaster: None,
            inspections: BTreeMap::new(),
        }
    }
}

/// The simulated time of one step. Messages arrive at the beginning of a step.
const STEP_MS: u64 = 2;
