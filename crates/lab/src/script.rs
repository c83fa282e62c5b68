//! The script of a scenario: a text with one statement per line, such as a KMS call with its expected response, a
//! fault, a wait or a block of concurrent clients. `docs/reference/script.md` describes the language.
//!
//! `parser` checks a script against the KMS service model and the topology, so that most mistakes are reported before a
//! run. `interpreter` executes the script as a KMS client. For anything that a client cannot do, such as injecting a
//! fault, the interpreter sends a [`ControlRequest`] to the simulator or to the runner of real processes.
//!
//! A line of the form `name = ...` saves its result in a variable, which later lines use as `$name`. A Region is
//! represented by its index in the topology.

mod callers;
mod clock;
mod expectation;
mod identity_calls;
pub mod interpreter;
mod labels;
mod lexer;
mod parser;
mod raft_state;
pub mod restores;
pub(crate) mod step;
pub(crate) mod streaks;
#[cfg(test)]
mod tests;
pub mod timeline;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_peers::NodeName;
use keyrum_types::{Region, WrappingAlgorithm};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use crate::experiment::StepRole;
use crate::scenario::{Event, FaultKind, FaultPlan, NodeChoice};
use callers::NamedCaller;
pub use clock::ScenarioClock;
use expectation::{Comparison, OutcomePattern};
use identity_calls::IdentityOperation;
pub use raft_state::RaftMember;
use values::Template;
pub(crate) use values::{expand_constants, uses_constant};

/// The name under which a script's verdict is reported among the checks of a run.
pub const CHECK: &str = "script";

/// The maximum number of clients that run at the same time, in addition to the main client.
const CLIENTS_MAX: u64 = 1_000;

/// A parsed script.
#[derive(Debug, PartialEq)]
pub struct Script {
    statements: Vec<Statement>,
    inspections: BTreeSet<String>,
    uses_key_stores: bool,
    has_identity_calls: bool,
    /// The names of the roles that the script creates, as far as it states them literally.
    created_roles: BTreeSet<String>,
    faults: Vec<FaultPlan>,
    observed_regions: BTreeSet<String>,
    pub(crate) labels: labels::Labels,
}

impl Script {
    /// Returns the names in the script's `inspect` lines. A Rust test must supply a function for each name.
    pub fn inspections(&self) -> &BTreeSet<String> {
        &self.inspections
    }

    /// Returns the faults that the script injects, with placeholders for their nodes and keys.
    pub fn faults(&self) -> &[FaultPlan] {
        &self.faults
    }

    /// Returns the kinds of the faults that the script injects.
    pub fn fault_kinds(&self) -> impl Iterator<Item = FaultKind> {
        self.faults.iter().map(|fault| fault.kind)
    }

    /// Returns whether the script tests a Region's nodes without calling them, as `expect us-east-1/leader != $old`
    /// does.
    pub fn observes(&self, region: &str) -> bool {
        self.observed_regions.contains(region)
    }

    /// Returns the label of each line that belongs to an answer. A `print` line without a label goes by its arguments.
    pub(crate) fn answer_labels(&self) -> BTreeMap<usize, &str> {
        let mut labels = BTreeMap::new();
        let mut statements = Vec::from_iter(&self.statements);
        while let Some(Statement { line, text, action, .. }) = statements.pop() {
            match action {
                Action::Repeat(_, body) | Action::Clients(_, body) => statements.extend(body),
                Action::Print(_) => labels.extend(text.split_once(' ').map(|(_, arguments)| (*line, arguments))),
                _ => {}
            }
        }
        labels.extend(self.labels.by_line.iter().map(|(line, label)| (*line, label.as_str())));
        labels
    }

    /// Returns whether the script creates a custom key store.
    pub fn uses_key_stores(&self) -> bool {
        self.uses_key_stores
    }
}

/// A request from a script to the simulator or the runner of real processes, which control the cluster.
#[derive(Debug)]
pub enum ControlRequest {
    /// Injects a fault, or arms a fault that waits for an event. The reply contains the fault's index in the run's
    /// plan. For a fault without a duration, the reply is sent when the fault has completed.
    Inject(Box<FaultPlan>),
    /// Clears the script's fault with this index, or all of the script's faults if there is no index.
    Heal(Option<usize>),
    /// Advances each Region's clock by its number of milliseconds, as `keyrum clock advance` does.
    AdvanceClocks(Vec<(Region, u64)>),
    /// Waits until all changes have propagated, as `keyrum settle` does.
    Settle,
    /// Checks a Region as `keyrum cluster status --check` does, and replies with the list of its problems.
    Check(Region),
    /// Replies at the next occurrence of an event. If a Region is given, only events in that Region count.
    AwaitEvent(Event, Option<usize>),
    /// Calls the function that a Rust test has supplied under this name, which inspects the nodes' state.
    Inspect(String),
    /// Replies with a member of a node's Raft state.
    ReadRaft(NodeName, RaftMember),
    /// Backs up all Regions, as `keyrum cluster backup` does, and replies with the backup's number.
    Backup,
    /// Gives all nodes of the Regions with these indexes the data of a backup, and replies with the number of changes
    /// that this undoes.
    Restore {
        /// The backup's number.
        backup: usize,
        /// The Regions to restore.
        regions: Vec<usize>,
    },
    /// Runs `keyrum cluster reconcile` for the Region with this index, and replies with the number of undone changes that
    /// remain lost.
    Reconcile(usize),
}

/// The receiving end of a running script's control requests, each with the channel for its reply.
pub type ControlRequests = mpsc::UnboundedReceiver<(ControlRequest, ControlReply)>;

/// The channel for the result of a [`ControlRequest`]: an error message, or a value that is null unless the request
/// names one.
pub type ControlReply = oneshot::Sender<Result<Value, String>>;

/// One line of a script, or a block with the lines that it contains.
#[derive(Debug, PartialEq)]
struct Statement {
    line: usize,
    text: String,
    /// The variable in which the line saves its result.
    save_as: Option<String>,
    /// The limit of a `within` prefix. The line is retried until it succeeds or this time has passed.
    within: Option<Duration>,
    /// For how long a `within` line must go on succeeding. With `finally`, that is as long as a read can lag.
    holds_for: Duration,
    action: Action,
}

impl Statement {
    fn role(&self) -> StepRole {
        match &self.action {
            _ if self.within.is_some() => StepRole::Wait,
            Action::AwaitLeader(_) | Action::AwaitEvent(..) => StepRole::Wait,
            Action::Print(_) | Action::Check { must_pass: None, .. } => StepRole::Question,
            Action::Restore { .. } | Action::Reconcile { .. } => StepRole::Question,
            Action::Call(call) => match call.patterns[..] {
                [OutcomePattern::Success(_) | OutcomePattern::Error(..)] => StepRole::Assertion,
                _ => StepRole::Question,
            },
            Action::Expect(Operand::Node(_), ..) => StepRole::Action,
            Action::Expect(..) | Action::Check { .. } => StepRole::Assertion,
            _ => StepRole::Action,
        }
    }
}

/// The action that a statement performs.
///
/// `Heal` clears the fault that is saved in a variable, or all of the script's faults. `AdvanceClock` has one
/// `time-passes` fault per Region. `Clients` starts a number of concurrent clients, and `Join` waits for them.
#[derive(Debug, PartialEq)]
enum Action {
    Call(Box<Call>),
    Expect(Operand, Comparison, Operand),
    /// Compares a metric of the whole run with a number, after the run has ended.
    ExpectMetric(&'static str, Comparison, f64),
    Print(Vec<Operand>),
    /// Evaluates a node, such as `us-east-1/leader`, or a member of its Raft state.
    Evaluate(Operand),
    AwaitLeader(usize),
    /// Wraps key material with a public key, for ImportKeyMaterial.
    Wrap {
        public_key: Template,
        material: Template,
        algorithm: WrappingAlgorithm,
    },
    /// Injects a fault. The plan was parsed from these words, with placeholders for the nodes and the key.
    Fault(Box<FaultPlan>, Vec<FaultWord>),
    Heal(Option<String>),
    AdvanceClock(Vec<FaultPlan>),
    Settle,
    /// Checks a Region's fault tolerance. The check must pass or must fail, or with `None` may do either.
    Check {
        region: usize,
        must_pass: Option<bool>,
    },
    Backup,
    /// Restores Regions from the backup that is saved in a variable.
    Restore {
        backup: String,
        regions: Vec<usize>,
    },
    Reconcile {
        region: usize,
        may_fail: bool,
    },
    Sleep(Duration),
    AwaitEvent(Event, Option<usize>),
    Inspect(String),
    Repeat(RepeatLimit, Vec<Statement>),
    Clients(u64, Vec<Statement>),
    Join,
}

/// A word of a `fault` line.
#[derive(Debug, PartialEq)]
enum FaultWord {
    Text(String),
    Node(Target),
    /// The value of `--key`.
    Key(Template),
}

/// A call of KMS, IAM or STS with its expected outcomes.
#[derive(Debug, PartialEq)]
struct Call {
    target: Target,
    operation: &'static str,
    /// Set unless the operation is one of KMS.
    identity_operation: Option<IdentityOperation>,
    /// The request's parameters, each as a path in the request and a value.
    parameters: Vec<(Vec<String>, Template)>,
    reads: Option<ReadMode>,
    caller: NamedCaller,
    attempts: u32,
    /// How long each attempt waits for its response.
    timeout: Duration,
    /// The Region in which the call is repeated if all attempts fail.
    fallback: Option<usize>,
    /// The acceptable outcomes, one of which must match.
    patterns: Vec<OutcomePattern>,
    /// The text of the acceptable outcomes in the script, for error messages.
    expected_text: String,
}

/// A Region or one of its nodes.
#[derive(Debug, Clone, PartialEq)]
struct Target {
    region: usize,
    node: Option<NodeRef>,
}

/// The way in which a script refers to a node. A `Choice` is a node ID, or a role such as `leader`.
#[derive(Debug, Clone, PartialEq)]
enum NodeRef {
    Choice(NodeChoice),
    /// The node that is saved in this variable.
    Saved(String),
    /// The node whose ID is the value of this block counter, `i` or `client`.
    Counter(String),
}

/// One side of an `expect` line, or an argument of `print`.
#[derive(Debug, PartialEq)]
enum Operand {
    Value(Template),
    Node(Target),
    Raft(Target, RaftMember),
    /// A word that a member of a node's Raft state is compared with.
    Word(String),
    /// The number of calls that were saved under this name and whose outcome matches the pattern.
    Count(String, OutcomePattern),
}

/// The condition that ends a `repeat` block. `UntilJoin` ends it when the main client waits for the concurrent clients,
/// at a `join` line or at the script's end.
#[derive(Debug, Clone, Copy, PartialEq)]
enum RepeatLimit {
    Times(u64),
    For(Duration),
    UntilJoin,
}
