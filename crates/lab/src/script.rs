//! The script of a scenario: requests with expected responses, faults, waits and concurrent clients.
//!
//! `parser` checks a script against the KMS service model and the topology, so that most mistakes are reported before a
//! run. `interpreter` executes it as a client. It reaches the cluster's controls only through [`Order`]s, which the
//! simulator and the runner of real processes each carry out. `docs/reference/script.md` describes the language.

mod expectation;
pub mod interpreter;
mod lexer;
mod parser;
#[cfg(test)]
mod tests;
pub mod timeline;
mod values;

use std::collections::BTreeSet;
use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_types::WrappingAlgorithm;
use tokio::sync::{mpsc, oneshot};

use crate::scenario::{Event, FaultKind, FaultPlan, NodeChoice};
use crate::workload::api::Caller;
use expectation::{Comparison, Pattern};
use values::Template;

/// The name of the check that a script's expectations belong to.
pub const CHECK: &str = "script";

/// A parsed script.
#[derive(Debug, PartialEq)]
pub struct Script {
    statements: Vec<Statement>,
    inspections: BTreeSet<String>,
    uses_key_stores: bool,
    fault_kinds: BTreeSet<FaultKind>,
    observed: BTreeSet<String>,
}

impl Script {
    /// Returns the names of its `inspect` lines, for each of which a Rust test must supply a function.
    pub fn inspections(&self) -> &BTreeSet<String> {
        &self.inspections
    }

    /// Returns the kinds of its faults.
    pub fn fault_kinds(&self) -> impl Iterator<Item = FaultKind> {
        self.fault_kinds.iter().copied()
    }

    /// Returns whether it tests a Region's nodes without calling them, as `expect us-east-1/leader != $old` does.
    pub fn observes(&self, region: &str) -> bool {
        self.observed.contains(region)
    }

    /// Returns whether it creates a custom key store.
    pub fn uses_key_stores(&self) -> bool {
        self.uses_key_stores
    }
}

/// What a script needs from the simulator or the runner.
#[derive(Debug)]
pub enum Order {
    /// Injects a fault, or arms one that waits for an event. The reply has its number, and comes once a fault without a
    /// duration is complete.
    Inject(Box<FaultPlan>),
    /// Clears one of the script's faults, or all of them.
    Heal(Option<usize>),
    /// Does what `keyrum settle` does.
    Settle,
    /// Replies at the next occurrence of an event, optionally in one Region.
    Await(Event, Option<usize>),
    /// Calls a Rust test's function.
    Inspect(String),
}

/// The orders of a running script.
pub type Orders = mpsc::UnboundedReceiver<(Order, Reply)>;

/// Where the result of an [`Order`] goes.
pub type Reply = oneshot::Sender<Result<usize, String>>;

#[derive(Debug, PartialEq)]
struct Statement {
    line: usize,
    text: String,
    /// The name under which its result is saved.
    name: Option<String>,
    /// The time within which it must succeed, however many tries that takes.
    within: Option<Duration>,
    action: Action,
}

#[derive(Debug, PartialEq)]
enum Action {
    Call(Box<Call>),
    Expect(Operand, Comparison, Operand),
    /// Compares a metric of the whole run with a number, once the run is over.
    ExpectMetric(&'static str, Comparison, f64),
    Print(Vec<Operand>),
    /// Finds the node that has a role now.
    Node(Target),
    AwaitLeader(usize),
    /// Wraps key material with a public key.
    Wrap {
        public_key: Template,
        material: Template,
        algorithm: WrappingAlgorithm,
    },
    /// A fault, with the targets that its plan has placeholders for.
    Fault(Box<FaultPlan>, Vec<Target>),
    Heal(Option<String>),
    AdvanceClock(Vec<FaultPlan>),
    Settle,
    Sleep(Duration),
    Await(Event, Option<usize>),
    Inspect(String),
    Repeat(Limit, Vec<Statement>),
    Clients(u64, Vec<Statement>),
    Join,
}

#[derive(Debug, PartialEq)]
struct Call {
    target: Target,
    operation: &'static str,
    /// Each with its path in the request.
    parameters: Vec<(Vec<String>, Template)>,
    reads: Option<ReadMode>,
    caller: Caller,
    attempts: u32,
    /// The acceptable outcomes.
    patterns: Vec<Pattern>,
    /// Those outcomes as the script writes them.
    expected: String,
}

/// A Region or one of its nodes.
#[derive(Debug, Clone, PartialEq)]
struct Target {
    region: usize,
    node: Option<NodeRef>,
}

#[derive(Debug, Clone, PartialEq)]
enum NodeRef {
    Choice(NodeChoice),
    /// The node that a variable holds.
    Saved(String),
    /// The node whose ID is `$i` or `$client`.
    Numbered(String),
}

/// One side of an `expect` line.
#[derive(Debug, PartialEq)]
enum Operand {
    Value(Template),
    Node(Target),
    /// How many of the calls that were saved under a name had an outcome.
    Count(String, Pattern),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Limit {
    Times(u64),
    For(Duration),
    UntilJoin,
}
