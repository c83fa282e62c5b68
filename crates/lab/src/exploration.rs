//! The result of `keyrum lab explore` as data. The terminal output, HTML, JUnit, JSON and exit code all derive from it.

mod junit;
mod text;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::Serialize;

use crate::experiment::Status;
use crate::wording::{count, list};

/// A failure that the explorer injects at one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// `ThrottlingException`.
    Throttle,
    /// Status 500 instead of executing the call.
    ErrorBefore,
    /// Status 500 after executing a write.
    ErrorAfter,
    /// A connection reset, after executing the call.
    Reset,
    /// The call does not see the write that it depends on.
    StaleRead,
    /// The transient state that the call starts lasts until the command has met it.
    SlowTransition,
    /// The Region responds with 503 from this call on.
    Outage,
    /// The Region resets connections from this call on. Tried only where the command must fail over.
    OutageRefused,
}

impl Fault {
    /// All faults, in the order of the matrix.
    pub const ALL: [Self; 8] = [
        Self::Throttle,
        Self::ErrorBefore,
        Self::ErrorAfter,
        Self::Reset,
        Self::StaleRead,
        Self::SlowTransition,
        Self::Outage,
        Self::OutageRefused,
    ];

    /// Returns whether the fault lasts until the run ends.
    pub fn is_outage(self) -> bool {
        matches!(self, Self::Outage | Self::OutageRefused)
    }

    /// Returns the name that flags and files use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Throttle => "throttle",
            Self::ErrorBefore => "error-before",
            Self::ErrorAfter => "error-after",
            Self::Reset => "reset",
            Self::StaleRead => "stale-read",
            Self::SlowTransition => "slow-transition",
            Self::Outage => "outage",
            Self::OutageRefused => "outage-refused",
        }
    }

    /// Describes what happens to the call.
    pub fn about(self) -> &'static str {
        match self {
            Self::Throttle => "The call is throttled once",
            Self::ErrorBefore => "The call fails once with status 500, and is not executed",
            Self::ErrorAfter => "The write is executed, but the response is status 500",
            Self::Reset => "The call is executed, but its connection is reset before the response",
            Self::StaleRead => "The call does not see the earlier write that it depends on, once",
            Self::SlowTransition => {
                "The transient state that the call starts lasts until the command has seen it"
            }
            Self::Outage => "The Region responds with status 503 from this call on",
            Self::OutageRefused => {
                "The Region resets connections from this call on (only with --must-fail-over)"
            }
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|fault| fault.name() == text);
        found.ok_or_else(|| {
            format!(
                "there is no fault {text:?}; the faults are {}",
                list(Self::ALL)
            )
        })
    }
}

/// How the command fared in one case, which is one fault at one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// It succeeded and left nothing behind.
    Passed,
    /// It failed, in two runs.
    Failed,
    /// It exceeded the timeout, in two runs.
    Hung,
    /// It left a duplicate key or grant, in two runs.
    Duplicate,
    /// It failed or hung in an outage that it is not required to survive.
    NoFailover,
    /// It failed in one run and not in the other.
    Flaky,
    /// It never made the call.
    NotReached,
    /// It made the call, but never met the transient state.
    NoEffect,
    /// The time budget ran out, or the explorer was interrupted.
    NotRun,
}

impl Verdict {
    /// Returns the word for the matrix.
    pub fn word(self) -> &'static str {
        match self {
            Self::Passed => "ok",
            Self::Failed => "FAIL",
            Self::Hung => "HANG",
            Self::Duplicate => "DUPLICATE",
            Self::NoFailover => "no failover",
            Self::Flaky => "flaky",
            Self::NotReached => "not reached",
            Self::NoEffect => "no effect",
            Self::NotRun => "not run",
        }
    }

    /// Explains the word.
    pub fn about(self) -> &'static str {
        match self {
            Self::Passed => "the command succeeded",
            Self::Failed => "the command failed",
            Self::Hung => "the command exceeded the timeout",
            Self::Duplicate => "the command left a duplicate key or grant",
            Self::NoFailover => {
                "the command failed or hung in a lasting outage, which is a finding only with --must-fail-over"
            }
            Self::Flaky => {
                "the command failed in one run, but not in the run that should confirm it"
            }
            Self::NotReached => {
                "the command did not make this call again, so the fault was never injected"
            }
            Self::NoEffect => "the command never met the transient state, so nothing was tested",
            Self::NotRun => "the time budget ran out, or the run was interrupted",
        }
    }

    /// Returns what the verdict means for the exploration, unless it is accepted.
    pub fn status(self) -> Status {
        match self {
            Self::Passed | Self::NoFailover | Self::NoEffect => Status::Passed,
            Self::Flaky | Self::NotReached | Self::NotRun => Status::Inconclusive,
            Self::Failed | Self::Hung | Self::Duplicate => Status::Failed,
        }
    }
}

/// One cell of the matrix.
#[derive(Debug, Clone, Serialize)]
pub struct Case {
    /// The result.
    pub verdict: Verdict,
    /// Whether the accept file lists the case.
    pub accepted: bool,
    /// The number of the finding that the case belongs to.
    pub finding: Option<usize>,
    /// The command that runs only this case.
    pub replay: String,
    /// How long the case's first run took, in milliseconds.
    pub took_ms: u64,
}

impl Case {
    /// Returns what the case means for the exploration.
    pub fn status(&self) -> Status {
        match self.accepted {
            true => Status::Passed,
            false => self.verdict.status(),
        }
    }

    /// Returns the text of its cell.
    pub fn label(&self) -> String {
        match self.finding {
            Some(number) => format!("{} {number}", self.verdict.word()),
            None if self.accepted => "accepted".to_owned(),
            None => self.verdict.word().to_owned(),
        }
    }
}

/// One row of the matrix: a distinct call.
#[derive(Debug, Clone, Serialize)]
pub struct ExploredCall {
    /// `REGION/OPERATION/HASH`.
    pub id: String,
    /// What tells it from other calls of its operation, for people.
    pub detail: String,
    /// How often the baseline made it.
    pub times: usize,
    /// The faults that apply to it.
    pub cases: BTreeMap<Fault, Case>,
}

/// The failed cases that have one cause.
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    /// Its number, from 1.
    pub number: usize,
    /// The cause in one line.
    pub title: String,
    /// What happened, why AWS can do the same, and the usual fix.
    pub explanation: String,
    /// The command that runs only its first case.
    pub replay: String,
    /// Its cases as `CALL FAULT`, which is the form of the accept file.
    pub cases: Vec<String>,
    /// The last lines that the command printed in the first case.
    pub output: Vec<String>,
}

/// How the runs without faults went.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Baseline {
    /// They succeeded and made calls.
    Passed,
    /// One failed or did not finish.
    #[default]
    Failed,
    /// They succeeded without a call to explore.
    NoCalls,
}

/// An exploration that is over.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Exploration {
    /// The explored command.
    pub command: String,
    /// How the runs without faults went.
    pub baseline: Baseline,
    /// The last lines that a failed baseline printed.
    pub baseline_output: Vec<String>,
    /// The matrix.
    pub calls: Vec<ExploredCall>,
    /// The findings.
    pub findings: Vec<Finding>,
    /// Why the exploration is incomplete. Empty if it is complete.
    pub reasons: Vec<String>,
    /// Remarks that do not affect the result.
    pub notes: Vec<String>,
    /// How often the command ran.
    pub runs: usize,
    /// The whole duration, in milliseconds.
    pub took_ms: u64,
    /// The median time that the explorer added to a run by restoring and checking the state, in milliseconds.
    pub overhead_ms: u64,
}

impl Exploration {
    /// Returns the result.
    pub fn status(&self) -> Status {
        match () {
            () if !self.findings.is_empty() => Status::Failed,
            () if !self.reasons.is_empty() || self.cases().next().is_none() => Status::Inconclusive,
            () => Status::Passed,
        }
    }

    /// Returns every case with its call and fault.
    pub fn cases(&self) -> impl Iterator<Item = (&ExploredCall, Fault, &Case)> {
        let calls = self.calls.iter();
        calls.flat_map(|call| {
            call.cases
                .iter()
                .map(move |(fault, case)| (call, *fault, case))
        })
    }

    /// Returns the faults that have a case, which are the columns of the matrix.
    pub fn faults(&self) -> Vec<Fault> {
        let has_case = |fault: &Fault| self.calls.iter().any(|call| call.cases.contains_key(fault));
        Fault::ALL.into_iter().filter(has_case).collect()
    }

    /// Returns the verdicts in the matrix that need an explanation.
    pub fn unusual_verdicts(&self) -> Vec<Verdict> {
        let shown = self.cases().filter(|(_, _, case)| !case.accepted);
        let mut verdicts: Vec<_> = shown.map(|(_, _, case)| case.verdict).collect();
        verdicts.retain(|verdict| *verdict != Verdict::Passed);
        verdicts.sort();
        verdicts.dedup();
        verdicts
    }

    /// Returns the result in one line.
    pub fn summary(&self) -> String {
        let mut labels: BTreeMap<(bool, Verdict), usize> = BTreeMap::new();
        for (_, _, case) in self.cases() {
            *labels.entry((case.accepted, case.verdict)).or_default() += 1;
        }
        let tally = labels.iter().map(|((accepted, verdict), cases)| {
            let accepted = if *accepted { " (accepted)" } else { "" };
            format!("{cases} {}{accepted}", verdict.word())
        });
        format!(
            "{}: {}; {} at {}{}",
            self.status(),
            count(self.findings.len(), "finding", "findings"),
            count(self.cases().count(), "case", "cases"),
            count(self.calls.len(), "distinct call", "distinct calls"),
            if labels.is_empty() {
                String::new()
            } else {
                format!(": {}", list(tally))
            },
        )
    }

    /// Returns the exploration as a JSON document.
    pub fn json(&self) -> String {
        let mut document = serde_json::json!(self);
        document["status"] = serde_json::json!(self.status());
        format!("{document:#}\n")
    }
}
