//! What a run leaves behind: the clients' requests and responses, the injected faults, the observations of the nodes,
//! and the results of the checks.
//!
//! Simulations and runs on real processes produce the same [`Experiment`]. The checkers read it, the report renders it,
//! and `--history` writes it as JSON. Times are in microseconds since the start of the run.
//!
//! The *scenario* is the file that describes the run. It may contain a *script*, which lists requests, faults and waits
//! line by line.

mod call;
mod check_result;
mod fault_window;
mod observations;
mod script_step;

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::{Mechanism, NodeId};
use serde::{Deserialize, Serialize};

use crate::animation::Animation;
pub use crate::cause::Cause;
use crate::space_time::SpaceTime;
pub use call::{Call, DEFAULT_ACCOUNT, NodeDecision, Outcome, is_write};
pub use check_result::{CheckResult, CheckVerdict, Mismatch, Status, Unchecked, Violation, describe_unchecked};
pub use fault_window::{FaultWindow, Impaired};
pub use observations::{LeaderObservation, LogEvent, LogStep, MemberObservation, RegionLog};
pub use script_step::{CallEnd, LineValue, ScriptStep, StepRole, Streak, Unexpected};

/// The name of the checker that verifies that a run's faults took effect.
pub const EXERCISED: &str = "exercised";

/// The name of the check in the findings of a run that tested too little.
pub const NOT_EXERCISED: &str = "not-exercised";

/// The tag from which a test cluster takes a new key's material.
pub const MATERIAL_TAG: &str = "_custom_key_material_";

/// The prefix of the names of the clients that stand for the application under test.
pub const PROGRAM_CLIENT_PREFIX: &str = "program-";

/// A finished run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Experiment {
    /// A one-line title.
    pub title: String,
    /// The scenario's description of the run.
    #[serde(default)]
    pub about: String,
    /// The command that repeats the run.
    pub replay: String,
    /// What else is needed to repeat the run. `None` in histories from before version 3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<RunSource>,
    /// Whether time, the network and disks were simulated. If not, the run used real processes.
    pub simulated: bool,
    /// The Regions and their initial nodes.
    pub regions: Vec<RegionMembers>,
    /// The names of the clients. A call refers to its client by an index into this list.
    pub clients: Vec<String>,
    /// All calls, ordered by start time. A call's index in this list is its *call number*.
    pub calls: Vec<Call>,
    /// The injected faults, ordered by start time.
    pub faults: Vec<FaultWindow>,
    /// Observations of which leader each node followed, ordered by time.
    pub leaders: Vec<LeaderObservation>,
    /// Observed changes of multi-Region primary and replica keys, ordered by time.
    pub members: Vec<MemberObservation>,
    /// Summaries of the Regions' Raft logs, or empty if the logs were not read. A run on real processes needs them to
    /// check multi-Region keys, because it cannot inspect several Regions at the same instant.
    #[serde(default)]
    pub logs: Vec<RegionLog>,
    /// The output of the application under test.
    #[serde(default)]
    pub printed: Vec<OutputLine>,
    /// The nodes' roles and the messages in flight over time, for the animated replay. Empty for a run on real
    /// processes.
    #[serde(default, skip_serializing_if = "Animation::is_empty")]
    #[serde(rename = "motion")]
    pub animation: Animation,
    /// The safety mechanisms that were switched off, each with the number of times that it would have acted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub without: BTreeMap<Mechanism, u64>,
    /// The details that only `keyrum lab compare` records, for its diagrams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space_time: Option<SpaceTime>,
    /// The IDs of the keys that existed before the run.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub seeded_keys: BTreeSet<String>,
    /// Descriptions of anything that the run was meant to exercise but did not, other than faults without effect.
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
    /// The IDs of the keys that the script created, in order, by their variable such as `$old`, or else by their line.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub script_keys: BTreeMap<String, Vec<String>>,
    /// The other generated IDs in the script's responses, by their kind such as `material`. Each has a number from 1,
    /// in the order in which the IDs of its kind appeared.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub script_ids: BTreeMap<String, BTreeMap<String, usize>>,
    /// Whether the script called IAM or STS. `calls` has only those of KMS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_identity_calls: bool,
    /// When the script first restored a backup. That undoes acknowledged writes, so the checkers stop there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_at_us: Option<u64>,
    /// The changes that restores have undone, for each Region that was restored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub losses: BTreeMap<String, Vec<Loss>>,
    /// When the clients' final reads began. All Regions had recovered and delivered their messages by then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub final_reads_from_us: Option<u64>,
    /// The result of each check.
    #[serde(rename = "judgements")]
    pub check_results: Vec<CheckResult>,
    /// The responses that the checkers could not check completely, by operation.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unchecked: BTreeMap<String, Unchecked>,
    /// A time that no Region's clock passed, in milliseconds since 1970, if one is known. Nothing can have expired or
    /// been deleted at a later date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_reached_ms: Option<u64>,
    /// The verdicts that the scenario expects, by checker name.
    #[serde(default)]
    pub expected: BTreeMap<String, CheckVerdict>,
    /// The checkers that the scenario only observes. They run, but no verdict of theirs affects the status.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub observed: BTreeSet<String>,
    /// When all Regions had reached the feature level at which they enforce key policies. Only a simulation records it,
    /// because its clients start together with the nodes.
    #[serde(default)]
    pub policies_from_us: u64,
    /// When the last fault was cleared.
    pub faults_until_us: u64,
    /// When all Regions had recovered from the faults, and had applied the messages that waited for them.
    pub healed_at_us: Option<u64>,
    /// When the clients were told to stop, before their final reads.
    #[serde(default)]
    pub load_until_us: u64,
    /// When the run ended.
    pub ended_us: u64,
}

impl Experiment {
    /// Returns whether the run tested an application.
    pub fn has_application(&self) -> bool {
        let mut clients = self.clients.iter();
        clients.any(|client| client.starts_with(PROGRAM_CLIENT_PREFIX))
    }

    /// Returns whether the application under test made a call.
    pub fn is_by_application(&self, call: &Call) -> bool {
        let client = self.clients.get(call.client);
        client.is_some_and(|client| client.starts_with(PROGRAM_CLIENT_PREFIX))
    }
}

/// The inputs of a run, apart from the options of its command.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunSource {
    /// The version of Keyrum.
    pub version: String,
    /// The seed.
    pub seed: u64,
    /// The text of the scenario file.
    pub scenario: String,
}

/// A Region and its initial nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionMembers {
    /// The Region's name, such as `us-east-1`.
    pub name: String,
    /// The IDs of the nodes, in ascending order.
    pub nodes: Vec<NodeId>,
}

/// A change that a Region lost when it was restored from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// What the change was made to, such as `aliases`.
    pub kind: String,
    /// The change, such as `the deletion of alias/app`.
    pub change: String,
    /// Whether the Region had the change again after its reconciliation with the others.
    pub is_recovered: bool,
}

/// A line of output of the application under test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputLine {
    /// When the line was complete.
    pub at_us: u64,
    /// Whether the line was written to standard error.
    pub error: bool,
    /// The text, without the line terminator.
    pub line: String,
}
