//! The result of `keyrum lab explore` as data. The terminal output, HTML, JUnit, JSON and exit code all derive from it.
//!
//! The result is a matrix with one row for each distinct call of the explored command, and one column for each fault.
//! The *command* is the user's program, and a *distinct call* stands for all repetitions of one of its calls. Each cell
//! is a [`Case`] with a [`Verdict`]. Failed cases that have the same cause form one [`Finding`]. The `driver` fills in
//! the [`Exploration`] as the cases finish.
//!
//! The *check* is the user's `--check` command, which looks for harm after each run. An *invariant* is a condition that
//! a test requires even when KMS fails. A case is *accepted* if the user's `--accept` file lists it as a known failure.
//! A *confirming run* repeats a failed case, to tell a real failure from a flaky one.

pub(crate) mod html;
mod junit;
mod text;

use std::collections::BTreeMap;

use keyrum_lab::experiment::Status;
use keyrum_lab::formatting::{count, list};
use serde::Serialize;

use crate::fault::Fault;

/// The result of one case, which is one fault injected at one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    /// The command succeeded, and left no duplicate key or grant.
    Passed,
    /// The command failed, and failed again in a confirming run.
    Failed,
    /// The command exceeded the timeout, and also failed in a confirming run.
    Hung,
    /// The command left a duplicate key or grant, and also failed in a confirming run.
    Duplicate,
    /// The check failed, or an invariant did, or the command ignored a failure or did not recover. A confirming run
    /// failed too.
    Harm,
    /// The command failed under a fault that it need not survive, and did no harm.
    FailedSafely,
    /// The command failed or hung in an outage that it is not required to survive.
    NoFailover,
    /// The command failed in one run, but not in the confirming run.
    Flaky,
    /// A test failed after its code had caught a KMS error. The test has detected harm, or merely expects success.
    Unclear,
    /// The fault was never injected, usually because the command did not make the call.
    NotReached,
    /// The command never met the fault's effect, such as a transient state.
    NoEffect,
    /// The case was not run, because a fault would disturb the command: it looks for the call in the cluster's call
    /// log, or injects its own fault into it.
    Skipped,
    /// The time budget ran out, or the explorer was interrupted.
    NotRun,
}

impl Verdict {
    /// Returns the verdict's label in the matrix.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Passed => "ok",
            Self::Failed => "FAIL",
            Self::Hung => "HANG",
            Self::Duplicate => "DUPLICATE",
            Self::Harm => "HARM",
            Self::FailedSafely => "safe",
            Self::Skipped => "skipped",
            Self::NoFailover => "no failover",
            Self::Flaky => "flaky",
            Self::Unclear => "unclear",
            Self::NotReached => "not reached",
            Self::NoEffect => "no effect",
            Self::NotRun => "not run",
        }
    }

    /// Returns the verdict's explanation for the legend of the matrix.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Passed => "the command succeeded",
            Self::Failed => "the command failed",
            Self::Hung => "the command exceeded the timeout",
            Self::Duplicate => "the command left a duplicate key or grant",
            Self::Harm => "the check or an invariant failed, or the command ignored a failure or did not recover",
            Self::FailedSafely => "the command failed under a fault that it need not survive, and no harm was seen",
            Self::Skipped => "the command counts this call or injects its own fault, which another fault would disturb",
            Self::NoFailover => {
                "the command failed or hung in a lasting outage, which is a finding only with --must-fail-over"
            }
            Self::Flaky => "the command failed in one run, but not in the run that should confirm it",
            Self::Unclear => {
                "a test failed after its code had caught the KMS error, so it has detected harm or merely expects \
                 success; state what must hold with an invariant (keyrum_invariant, cluster.invariant) or --check, and \
                 put an assertion that only expects success into a may_fail or mayFail block"
            }
            Self::NotReached => "the command did not make this call again, so the fault was never injected",
            Self::NoEffect => "the command never met the effect of the fault, so nothing was tested",
            Self::NotRun => "the time budget ran out, or the run was interrupted",
        }
    }

    /// Returns the status of a case that has this verdict and is not listed in the `--accept` file.
    pub(crate) fn status(self) -> Status {
        match self {
            Self::Passed | Self::FailedSafely | Self::NoFailover | Self::NoEffect | Self::Skipped => Status::Passed,
            Self::Flaky | Self::Unclear | Self::NotReached | Self::NotRun => Status::Inconclusive,
            Self::Failed | Self::Hung | Self::Duplicate | Self::Harm => Status::Failed,
        }
    }
}

/// One cell of the matrix: the result of injecting one fault at one call.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Case {
    /// The result of the case.
    pub(crate) verdict: Verdict,
    /// Whether the case did not pass and the `--accept` file lists it.
    pub(crate) accepted: bool,
    /// The first of `findings`, which gave the case its verdict.
    pub(crate) finding: Option<usize>,
    /// The numbers of all findings that the case belongs to.
    pub(crate) findings: Vec<usize>,
    /// The command that runs only this case.
    pub(crate) replay: String,
    /// How long the case's first run took, in milliseconds.
    pub(crate) took_ms: u64,
}

impl Case {
    /// Returns the status of the case. An accepted case counts as passed.
    pub(crate) fn status(&self) -> Status {
        if self.accepted { Status::Passed } else { self.verdict.status() }
    }

    /// Returns the text of the case's cell in the matrix.
    pub(crate) fn label(&self) -> String {
        match self.finding {
            Some(_) => format!("{} {}", self.verdict.label(), list(&self.findings)),
            None if self.accepted => "accepted".to_owned(),
            None => self.verdict.label().to_owned(),
        }
    }
}

/// One row of the matrix: a distinct call.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct ExploredCall {
    /// The call's ID, in the form `REGION/OPERATION/HASH`. The `pattern` module explains the endings that may follow.
    pub(crate) id: String,
    /// A human-readable description that distinguishes the call from other calls of the same operation.
    pub(crate) detail: String,
    /// How often a run without faults made the call.
    pub(crate) times: usize,
    /// The case for each fault that applies to the call.
    pub(crate) cases: BTreeMap<Fault, Case>,
}

/// A group of failed cases that have the same cause. Its *first case* is the one that the report describes: of those
/// with exactly the cause that opened the finding, the one with the simplest fault, which comes first in
/// [`Fault::ALL`].
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Finding {
    /// The finding's number, counted from 1.
    pub(crate) number: usize,
    /// The cause in one line.
    pub(crate) title: String,
    /// A description of the failure, the reason why AWS can cause it too, and the usual fix.
    pub(crate) explanation: String,
    /// The command that reruns only the finding's first case.
    pub(crate) replay: String,
    /// The finding's cases as `CALL FAULT`, which is the line format of the `--accept` file.
    pub(crate) cases: Vec<String>,
    /// The `FILE:LINE` of the user's code that failed in the first case, if the output has a stack trace.
    pub(crate) location: Option<String>,
    /// The calls around the fault in the first case, with their outcomes.
    pub(crate) calls: Vec<String>,
    /// The last lines that the command printed in the first case.
    pub(crate) output: Vec<String>,
    /// The last lines that the check printed in the first case, if it failed.
    pub(crate) check_output: Vec<String>,
}

impl Finding {
    /// Returns the lines that show what happened in the first case: the output, the failed line and the calls.
    pub(crate) fn evidence(&self) -> Vec<String> {
        let output = self.output.iter().map(|line| format!("| {line}"));
        let check = self.check_output.iter().map(|line| format!("Check:  {line}"));
        let location = self.location.iter().map(|place| format!("Code:   {place}"));
        let headings = ["Calls:"].into_iter().chain(std::iter::repeat(""));
        let calls = headings.zip(&self.calls).map(|(heading, call)| format!("{heading:7} {call}"));
        output.chain(check).chain(location).chain(calls).collect()
    }
}

/// The outcome of the baseline, which consists of two runs of the command without faults.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Baseline {
    /// Both runs succeeded and made calls.
    Passed,
    /// A run failed or did not finish.
    #[default]
    Failed,
    /// The command succeeded, but made no call to explore.
    NoCalls,
}

/// The result of a finished exploration.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Exploration {
    /// The explored command.
    pub(crate) command: String,
    /// The outcome of the runs without faults.
    pub(crate) baseline: Baseline,
    /// The last lines that a failed baseline printed.
    pub(crate) baseline_output: Vec<String>,
    /// The rows of the matrix.
    pub(crate) calls: Vec<ExploredCall>,
    /// The failures, grouped by cause.
    pub(crate) findings: Vec<Finding>,
    /// The reasons why the exploration is incomplete. Empty if it is complete.
    pub(crate) reasons: Vec<String>,
    /// Remarks that do not affect the result.
    pub(crate) notes: Vec<String>,
    /// Each pattern, fault and accepted finding that the options name, and whether it matched anything.
    pub(crate) selectors: BTreeMap<String, bool>,
    /// The number of runs of the command.
    pub(crate) runs: usize,
    /// The total duration, in milliseconds.
    pub(crate) took_ms: u64,
    /// The median time that the explorer added to a run by restoring and checking the state, in milliseconds.
    pub(crate) overhead_ms: u64,
}

impl Exploration {
    /// Returns the overall status: failed if there is a finding, and inconclusive if the exploration is incomplete or
    /// has no cases.
    pub(crate) fn status(&self) -> Status {
        if !self.findings.is_empty() {
            Status::Failed
        } else if !self.reasons.is_empty() || self.cases().next().is_none() {
            Status::Inconclusive
        } else {
            Status::Passed
        }
    }

    /// Returns every case with its call and fault.
    pub(crate) fn cases(&self) -> impl Iterator<Item = (&ExploredCall, Fault, &Case)> {
        self.calls.iter().flat_map(|call| call.cases.iter().map(move |(fault, case)| (call, *fault, case)))
    }

    /// Returns the faults that have a case, which are the columns of the matrix.
    pub(crate) fn faults(&self) -> Vec<Fault> {
        let has_case = |fault: &Fault| self.calls.iter().any(|call| call.cases.contains_key(fault));
        Fault::ALL.into_iter().filter(has_case).collect()
    }

    /// Returns the verdicts in the matrix that need an explanation.
    pub(crate) fn unusual_verdicts(&self) -> Vec<Verdict> {
        let shown = self.cases().filter(|(_, _, case)| !case.accepted);
        let mut verdicts: Vec<_> = shown.map(|(_, _, case)| case.verdict).collect();
        verdicts.retain(|verdict| *verdict != Verdict::Passed);
        verdicts.sort();
        verdicts.dedup();
        verdicts
    }

    /// Returns a one-line summary of the result.
    pub(crate) fn summary(&self) -> String {
        // Count the cases by whether they are accepted, and by their verdict.
        let mut counts: BTreeMap<(bool, Verdict), usize> = BTreeMap::new();
        for (_, _, case) in self.cases() {
            *counts.entry((case.accepted, case.verdict)).or_default() += 1;
        }
        let tally = counts.iter().map(|((accepted, verdict), cases)| {
            let accepted = if *accepted { " (accepted)" } else { "" };
            format!("{cases} {}{accepted}", verdict.label())
        });

        format!(
            "{}: {}; {} at {}{}",
            self.status(),
            count(self.findings.len(), "finding", "findings"),
            count(self.cases().count(), "case", "cases"),
            count(self.calls.len(), "distinct call", "distinct calls"),
            if counts.is_empty() { String::new() } else { format!(": {}", list(tally)) },
        )
    }

    /// Returns the exploration as a JSON document.
    pub(crate) fn json(&self) -> String {
        let mut document = serde_json::json!(self);
        document["status"] = serde_json::json!(self.status());
        format!("{document:#}\n")
    }
}
