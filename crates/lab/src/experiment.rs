//! An experiment as data: what clients called and saw, what went wrong meanwhile, what the nodes
//! did, and what the checkers say of it.
//!
//! Simulated runs and runs on processes make the same. Checkers read it, the report draws it, and
//! its JSON is what `--history` writes. Times are microseconds since the run began.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use keyrum_server::model::Model;
use keyrum_types::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::checks::Finding;
use crate::motion::Motion;

/// The name of the checker that verifies that a run's faults took effect.
pub const EXERCISED: &str = "exercised";

/// The account of callers whose access key does not select another one.
pub const DEFAULT_ACCOUNT: &str = "000000000000";

/// Returns whether a KMS operation changes state.
pub fn is_write(operation: &str) -> bool {
    let operation = Model::get().operation(operation);
    operation.is_some_and(|operation| !operation.reads)
}

/// An experiment that is over.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Experiment {
    /// What it is about, in a line.
    pub title: String,
    /// What it shows, in the words of its scenario.
    #[serde(default)]
    pub about: String,
    /// The command that runs it again.
    pub replay: String,
    /// Whether time, network and disks were simulated; else processes ran on a machine.
    pub simulated: bool,
    /// Its Regions with the nodes that each began with.
    pub regions: Vec<RegionOfNodes>,
    /// Names of the clients; a call names its client by place in this list.
    pub clients: Vec<String>,
    /// Every call, in the order in which they began; a call's place in this list is its number.
    pub calls: Vec<Call>,
    /// What went wrong, in the order in which it began.
    pub faults: Vec<FaultWindow>,
    /// Whom nodes took for their leaders, in order of time.
    pub leaders: Vec<LeaderSeen>,
    /// What became of the members of families, in order of time.
    pub members: Vec<MemberSeen>,
    /// The logs of Regions with families on processes, which nobody sees at one instant; empty if
    /// they were not read.
    #[serde(default)]
    pub logs: Vec<RegionLog>,
    /// What the program under test printed.
    #[serde(default)]
    pub printed: Vec<Printed>,
    /// What moved meanwhile.
    #[serde(default, skip_serializing_if = "Motion::is_empty")]
    pub motion: Motion,
    /// The ids of the keys that existed before the run.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub seeded_keys: BTreeSet<String>,
    /// What the run was meant to exercise and did not, apart from the faults without effects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<String>,
    /// Why a violation in this run would not be a bug: its faults together exceeded what Raft tolerates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub beyond_fault_model: Option<String>,
    /// The status of [`Self::conclusion`], for readers of the history file. `None` until the checkers have run.
    #[serde(default)]
    pub status: Option<Status>,
    /// The Regions that `beyond_fault_model` is about. A violation within another Region is still a bug.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub regions_beyond_fault_model: BTreeSet<String>,
    /// The clients that set up workloads or probe nodes directly. Their calls are checked, but not measured.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unmeasured: BTreeSet<usize>,
    /// The lines of the script that were executed, in the order in which they first began.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub script: Vec<ScriptStep>,
    /// When the clients' final reads began, with all Regions at rest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub final_reads_from_us: Option<u64>,
    /// What the checkers say.
    pub judgements: Vec<Judgement>,
    /// What the scenario expects of checkers, by their names.
    #[serde(default)]
    pub expected: BTreeMap<String, Holds>,
    /// When all Regions had reached the feature level at which they enforce key policies. Only a simulation records it,
    /// because its clients start together with the nodes.
    #[serde(default)]
    pub policies_from_us: u64,
    /// When the last fault was lifted.
    pub faults_until_us: u64,
    /// When all groups had healed after that.
    pub healed_at_us: Option<u64>,
    /// When the clients were told to stop, before their final reads.
    #[serde(default)]
    pub load_until_us: u64,
    /// When the run was over.
    pub ended_us: u64,
}

/// All executions of one line of a script.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptStep {
    /// The line's number in the scenario file.
    pub line: usize,
    /// The line, without its comment.
    pub text: String,
    /// When it first began, or when the execution that failed began.
    pub start_us: u64,
    /// How long its longest execution took.
    pub longest_us: u64,
    /// How often it had each result.
    pub results: BTreeMap<String, u64>,
}

/// A Region and the nodes it began with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionOfNodes {
    /// Such as `us-east-1`.
    pub name: String,
    /// In ascending order.
    pub nodes: Vec<NodeId>,
}

/// A call of the KMS API.
///
/// Secrets do not stand in it: members that hold plaintext, material or tokens are replaced by a
/// fingerprint under a key of the run, which is equal where the bytes were.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Call {
    /// Place in [`Experiment::clients`].
    pub client: usize,
    /// When its client sent it.
    pub start_us: u64,
    /// When its client knew the outcome, or gave up; `None` if the run ended first.
    pub end_us: Option<u64>,
    /// The Region that it was made in.
    pub region: String,
    /// The node that it was sent to, if its client chose one.
    pub node: Option<NodeId>,
    /// Such as `CreateKey`.
    pub operation: String,
    /// The account that it was made as, if not the one that unsigned callers have.
    #[serde(default)]
    pub caller: Option<String>,
    /// The role that a script's client assumed in that account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// How it reads: `linearizable`, `lease`, `local` or `eventual`; the node's own way if `None`.
    pub reads: Option<Cow<'static, str>>,
    /// What it asked for.
    pub input: Value,
    /// How it ended for its client.
    pub outcome: Outcome,
    /// Whether it repeats its client's previous call, as an SDK does after a transient error.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retry: bool,
}

impl Call {
    /// Returns the caller's account.
    pub fn account(&self) -> &str {
        self.caller.as_deref().unwrap_or(DEFAULT_ACCOUNT)
    }
}

/// How a call ended for its client.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// It was done; the answer.
    Done(Value),
    /// The service refuses it: it was not done and will not be.
    Refused {
        /// The error's code, such as `NotFoundException`.
        error: String,
        /// Its message.
        message: String,
    },
    /// It was not done and will not be, for another reason: nobody was reached who could do it.
    NotDone(String),
    /// Nobody knows: it may have been done, or be done later still.
    Unknown(String),
}

impl Outcome {
    /// Returns whether KMS executed or rejected the call.
    pub fn is_definite(&self) -> bool {
        matches!(self, Self::Done(_) | Self::Refused { .. })
    }

    /// Returns whether the call was executed, or may still be.
    pub fn may_be_applied(&self) -> bool {
        matches!(self, Self::Done(_) | Self::Unknown(_))
    }

    /// Returns the response of a successful call.
    pub fn response(&self) -> Option<&Value> {
        match self {
            Self::Done(response) => Some(response),
            _ => None,
        }
    }

    /// Returns the name of the error that the client received, if it received one.
    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Done(_) => None,
            Self::Refused { error, .. } => Some(error),
            Self::NotDone(reason) | Self::Unknown(reason) => {
                reason.split(':').next().filter(|name| !name.contains(' '))
            }
        }
    }
}

/// A fault from its beginning to its end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultWindow {
    /// The name under which faults of its kind are counted, such as `crash`.
    pub kind: Cow<'static, str>,
    /// What it was, for a reader.
    pub what: String,
    /// The Region that it hit; several or all of them if `None`.
    pub region: Option<String>,
    /// The nodes of that Region that it hit; all of them if empty.
    pub nodes: Vec<NodeId>,
    /// When it began.
    pub from_us: u64,
    /// When it was lifted; at the end of the run if `None`.
    pub until_us: Option<u64>,
    /// How often it took effect: messages that it lost or held back, calls on the disk that it failed,
    /// processes that it ended; `None` if that cannot be counted, or chance put it where it met nothing.
    pub effects: Option<u64>,
    /// Whether the scenario asks for this very fault, in a table or in its script.
    #[serde(default)]
    pub scheduled: bool,
    /// Why it could not be injected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<String>,
}

/// Whom a node takes for its group's leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderSeen {
    /// From then on.
    pub at_us: u64,
    /// The node's Region.
    pub region: String,
    /// The node.
    pub node: NodeId,
    /// Its term.
    pub term: u64,
    /// Nobody if `None`: also while the node is down.
    pub leader: Option<NodeId>,
}

/// What a member of a family became, as its own Region's log has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberSeen {
    /// From then on.
    pub at_us: u64,
    /// The family's key id.
    pub key: String,
    /// The member's Region.
    pub region: String,
    /// The key's state as DescribeKey names it; `None` once the member is gone.
    pub state: Option<Cow<'static, str>>,
    /// Whether it is the family's primary.
    pub primary: bool,
}

/// What a Region's log says of primaries, and of messages between Regions, which order the logs of
/// several.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionLog {
    /// Whose.
    pub region: String,
    /// The first entry that was read; 1 for a whole log.
    pub begins: u64,
    /// In the log's order.
    pub steps: Vec<LogStep>,
}

/// Something in a Region's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogStep {
    /// The log entry.
    pub index: u64,
    /// What it did.
    pub what: Logged,
}

/// What a step in a Region's log does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Logged {
    /// The Region's member of the family with this key id is its primary from here on.
    Primary(String),
    /// It is not, or is no more.
    NotPrimary(String),
    /// A message goes to a Region. Messages to one Region are numbered from 1, in order.
    Sent(String),
    /// A Region's message is taken.
    Taken {
        /// Whose.
        from: String,
        /// Its number.
        number: u64,
    },
}

/// A line that the program under test printed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Printed {
    /// When it was whole.
    pub at_us: u64,
    /// Whether it went to standard error.
    pub error: bool,
    /// Without its end.
    pub line: String,
}

/// What a checker says of an experiment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Judgement {
    /// The checker's name, such as `linearizable`.
    pub checker: Cow<'static, str>,
    /// What it comes to.
    pub holds: Holds,
    /// What it rests on, in a line: how much was looked at, or why nothing can be said.
    pub about: String,
    /// What must not be.
    pub findings: Vec<Violation>,
}

/// The overall result of a run, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The run tested what it was meant to test, and every check had the wanted verdict.
    Passed,
    /// No violation was found, but the run did not test what it was meant to test, or a checker could not decide.
    Inconclusive,
    /// A check did not have the wanted verdict.
    Failed,
}

impl Status {
    /// Returns the exit code of the `keyrum lab` commands. Code 2 is for usage errors.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Passed => 0,
            Self::Failed => 1,
            Self::Inconclusive => 3,
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Passed => "passed",
            Self::Inconclusive => "INCONCLUSIVE",
            Self::Failed => "FAILED",
        })
    }
}

/// Whether a checker's property holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holds {
    /// It does, in all that was seen.
    True,
    /// It does not.
    False,
    /// It cannot be told: too much is unknown, or the search would take too long.
    Unknown,
}

impl fmt::Display for Holds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::True => "true",
            Self::False => "false",
            Self::Unknown => "unknown",
        })
    }
}

/// Something that must not be, with the calls that show it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Violation {
    /// What is wrong.
    pub finding: Finding,
    /// The smallest part of the history that shows it: numbers of calls, in ascending order; empty if
    /// no call shows it.
    pub calls: Vec<usize>,
    /// The call among them whose result is wrong, given the others.
    #[serde(default)]
    pub offender: Option<usize>,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done(_) => f.write_str("succeeded"),
            Self::Refused { error, message } => write!(f, "rejected with {error}: {message}"),
            Self::NotDone(reason) => write!(f, "not executed: {reason}"),
            Self::Unknown(reason) => write!(f, "outcome unknown: {reason}"),
        }
    }
}
