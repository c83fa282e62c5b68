//! Runs a scripted scenario from a Rust test, which can also inspect the nodes.
//!
//! The closure below is called when the script reaches the line `inspect elected`:
//!
//! ```text
//! SimOptions::scenario(seed, text)
//!     .inspect("elected", |nodes| assert!(nodes.leader("us-east-1").status.term > 0))
//!     .pass();
//! ```

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use keyrum_consensus::{NodeStatus, Role};
use keyrum_lab::experiment::Experiment;
use keyrum_lab::scenario::{ExecutionMode, Scenario};
use keyrum_state::State;

use crate::{ScenarioSource, SimOptions, record};

/// A test's function for an `inspect` line. If it panics, that line fails with the panic's message.
pub type Inspection = Rc<dyn Fn(&Nodes)>;

/// The running nodes of all Regions at one instant.
pub struct Nodes(pub Vec<NodeView>);

/// A running node at one instant.
pub struct NodeView {
    /// Its Raft status.
    pub status: NodeStatus,
    /// The state that it has applied.
    pub state: Arc<State>,
}

impl Nodes {
    /// Returns the running nodes of a Region.
    pub fn in_region<'n>(&'n self, region: &'n str) -> impl Iterator<Item = &'n NodeView> {
        self.0.iter().filter(move |node| node.status.region == region)
    }

    /// Returns a Region's leader. If two nodes claim to lead, the later term wins. Panics if it has no leader.
    pub fn leader<'n>(&'n self, region: &'n str) -> &'n NodeView {
        let leaders = self.in_region(region).filter(|node| node.status.role == Role::Leader);
        leaders.max_by_key(|node| (node.status.term, node.status.node)).expect("the Region has a leader")
    }
}

impl SimOptions {
    /// Returns the options that run a scenario with this text. Panics if the scenario is invalid.
    pub fn scenario(seed: u64, text: &str) -> Self {
        let scenario = Scenario::parse(Path::new("scenario"), text, ExecutionMode::Simulation)
            .unwrap_or_else(|error| panic!("{error}"));
        Self::new(seed, scenario, ScenarioSource::File("scenario".to_owned()))
    }

    /// Supplies the function for the script's lines `inspect NAME`.
    #[must_use]
    pub fn inspect(mut self, name: &str, inspection: impl Fn(&Nodes) + 'static) -> Self {
        self.inspections.insert(name.to_owned(), Rc::new(inspection));
        self
    }

    /// Runs the simulation, and returns the experiment with its calls and faults. If the run does not pass, panics with its
    /// report, which lists the script's lines, the faults and the elections in order of time.
    pub fn pass(self) -> Experiment {
        let (verdict, experiment) = record(self);
        assert!(verdict.passed(), "{verdict}");
        experiment
    }
}
