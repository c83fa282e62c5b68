//! The result of `keyrum lab explore` as data. The terminal output, HTML, JUnit, JSON and exit code all derive from it.
//!
//! The explorer runs the user's program many times, each time with a fault at one of its KMS calls. The result is a
//! matrix with one row for each distinct call, however often the program repeats it, and one column for each fault.
//! Each cell is a [`Case`] with a [`Verdict`]. For example, the cell for Decrypt and throttling reads `FAIL 1` if the
//! program failed there, for the cause that finding 1 describes.
//!
//! Failed cases that have the same cause form one [`Finding`]. The `driver` fills in the [`Exploration`] as the cases
//! finish.

pub(crate) mod html;
mod junit;
mod text;

use std::collections::{BTreeMap, BTreeSet};

use keyrum_lab::experiment::Status;
use keyrum_lab::formatting::{count, list};
use serde::Serialize;

use crate::doubt::{Doubt, Reason};
use crate::fault::Fault;
use crate::reported_error::FailedAssertion;
use crate::usual_output::without_times_and_ids;

/// The result of one case, which is one fault injected at one call. A case that fails is repeated in a *confirming
/// run*, to tell a real failure from a flaky one. The `runner` omits that run if the case is accepted, or if the
/// failure is certain. The legend and the summary list the verdicts in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    /// The program succeeded, and left no duplicate key or grant.
    Passed,
    /// The program failed, and failed again in a confirming run.
    Failed,
    /// The program exceeded the timeout, and also failed in a confirming run.
    Hung,
    /// The program left a duplicate key or grant, and also failed in a confirming run.
    Duplicate,
    /// The user's `--check` program found harm, or a test reported a broken invariant (a condition that it requires
    /// even when KMS fails), or the program ignored a failure or did not recover. A confirming run failed too.
    Harm,
    /// The program failed under a fault that it need not survive, such as a disabled key. There is evidence that the
    /// failure was safe, and no sign of harm.
    FailedSafely,
    /// The program failed safely or hung in a Region's outage, which `--must-fail-over` does not require it to survive.
    NoFailover,
    /// The program failed in one run, but not in the confirming run.
    Flaky,
    /// There is no finding, but also no evidence that a failure was safe. The case's [`Doubt`] says what is missing.
    Unclear,
    /// The fault was never injected, because the program did not make the call.
    NotReached,
    /// The program made the call, but the explorer failed to inject the fault.
    NotInjected,
    /// The program made the call, but the fault changed nothing for it. For example, a key stayed in a transient state
    /// for longer, but the program never saw that state.
    NoEffect,
    /// The case was not run, because a fault would disturb the program: it looks for the call in the cluster's call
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
            Self::NotInjected => "not injected",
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
            Self::Unclear => "nothing shows whether the command handled the fault safely, or did harm",
            Self::NotReached => "the command did not make this call again, so the fault was never injected",
            Self::NotInjected => "the fault could not be injected; remove the cause, or leave it out with --skip-fault",
            Self::NoEffect => "the command never met the effect of the fault, so nothing was tested",
            Self::NotRun => "the time budget ran out, or the run was interrupted",
        }
    }

    /// Returns whether a case with this verdict counts as passed, failed or inconclusive. [`Case::status`] has the
    /// exceptions.
    pub(crate) fn status(self) -> Status {
        match self {
            Self::Passed | Self::FailedSafely | Self::NoFailover | Self::NoEffect | Self::Skipped => Status::Passed,
            Self::Flaky | Self::Unclear | Self::NotReached | Self::NotInjected | Self::NotRun => Status::Inconclusive,
            Self::Failed | Self::Hung | Self::Duplicate | Self::Harm => Status::Failed,
        }
    }
}

/// One cell of the matrix: the result of injecting one fault at one call.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Case {
    /// The result of the case.
    pub(crate) verdict: Verdict,
    /// Whether the case did not pass and the user's `--accept` file lists it as a known failure.
    pub(crate) accepted: bool,
    /// Whether the case is `Unclear` and still lets the exploration pass, because an invariant or the `--check`
    /// program has found no harm. True only with `--strict=false`.
    pub(crate) tolerated: bool,
    /// The first of `findings`, which gave the case its verdict. The JSON report has both fields.
    pub(crate) finding: Option<usize>,
    /// The numbers of all findings that the case belongs to. One run can show several causes. Empty unless the case
    /// failed and is not accepted.
    pub(crate) findings: Vec<usize>,
    /// The `keyrum` command line that runs only this case.
    pub(crate) replay: String,
    /// Where the test failed, if the case is `Unclear`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) assertion: Option<FailedAssertion>,
    /// Why the case is `Unclear`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) doubt: Option<Doubt>,
    /// How long the case's first run took, in milliseconds.
    pub(crate) took_ms: u64,
}

impl Case {
    /// Returns the status of the case. An accepted or tolerated case counts as passed.
    pub(crate) fn status(&self) -> Status {
        if self.accepted || self.tolerated { Status::Passed } else { self.verdict.status() }
    }

    /// Returns the lines that show an unclear case's failure, why it is unclear, and the remedy.
    fn unclear_evidence(&self) -> Vec<String> {
        let (Some(assertion), Some(doubt)) = (&self.assertion, &self.doubt) else {
            return Vec::new();
        };
        let code = headed("Code:", &assertion.location);
        [quoted(&assertion.output), code, headed("Why:", [doubt.explanation()]), headed("Fix:", [doubt.remedy()])]
            .concat()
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
    /// The call's ID, as in `us-east-1/Decrypt/3fa1`. The last part is a hash of the parameters that are the same in
    /// every run. A suffix may follow, to tell apart calls that share the hash (see the `pattern` module).
    pub(crate) id: String,
    /// A human-readable description that distinguishes the call from other calls of the same operation.
    pub(crate) detail: String,
    /// How often a run without faults made the call, or 1 for a call that the program makes only under a fault.
    pub(crate) times: usize,
    /// The case for each fault that applies to the call.
    pub(crate) cases: BTreeMap<Fault, Case>,
}

/// A group of failed cases that have the same cause.
///
/// The report describes one of them, the *first case*. It is the one with the simplest fault, in the order of
/// [`Fault::ALL`], among those whose cause is exactly the one for which the finding was created.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Finding {
    /// The finding's number, counted from 1.
    pub(crate) number: usize,
    /// The cause in one line.
    pub(crate) title: String,
    /// A description of the failure, the reason why AWS can cause it too, and the usual fix.
    pub(crate) explanation: String,
    /// The `keyrum` command line that reruns only the finding's first case.
    pub(crate) replay: String,
    /// The finding's cases as `CALL FAULT`, which is the line format of the `--accept` file.
    pub(crate) cases: Vec<String>,
    /// The `FILE:LINE` of the user's code that failed in the first case, if the output has a stack trace.
    pub(crate) location: Option<String>,
    /// The calls around the fault in the first case, with their outcomes.
    pub(crate) calls: Vec<String>,
    /// The last lines that the program printed in the first case.
    pub(crate) output: Vec<String>,
    /// The last lines that the `--check` program printed in the first case, if it failed.
    pub(crate) check_output: Vec<String>,
    /// If the finding collects the cases of the test's own set-up, each of their causes as `FILE:LINE: TITLE`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) test_setup: BTreeSet<String>,
}

impl Finding {
    /// Restates the finding as one about a write that the test's own body makes at `line`.
    pub(crate) fn into_test_setup(self, line: &str) -> Self {
        Self {
            test_setup: BTreeSet::from([format!("{line}: {}", self.title)]),
            title: "the test's own calls that create or configure a key do not survive faults".to_owned(),
            explanation: "The test's body makes these calls itself. If they only prepare the test, they say nothing \
                          about your application."
                .to_owned(),
            location: Some(line.to_owned()),
            output: Vec::new(),
            check_output: Vec::new(),
            ..self
        }
    }

    /// Returns the lines that show what happened in the first case: the output, the failed line and the calls. For the
    /// test's own set-up, returns the lines to exclude instead.
    pub(crate) fn evidence(&self) -> Vec<String> {
        if !self.test_setup.is_empty() {
            let fix = "Put these lines under `with keyrum_cluster.setup():`, or into a fixture or setUp.";
            return [headed("Code:", &self.test_setup), headed("Fix:", [fix])].concat();
        }

        let check = self.check_output.iter().map(|line| format!("Check:  {line}")).collect();
        [quoted(&self.output), check, headed("Code:", &self.location), headed("Calls:", &self.calls)].concat()
    }
}

/// The unclear cases in which a test failed at the same place, with the same values and for the same reason.
struct UnclearCases<'e> {
    first: &'e Case,
    /// Each case as `CALL FAULT`.
    cases: Vec<String>,
}

impl UnclearCases<'_> {
    /// The pytest plugin finds a group in the text by this title's first word.
    const TITLE: &'static str = "Unclear: read this failure, because it may be a bug in the application";
}

impl FailedAssertion {
    /// Returns the lines by which failures are compared. One assertion can fail harmlessly with one value, and reveal a
    /// bug with another.
    fn comparable(&self) -> Vec<String> {
        self.output.iter().map(|line| without_times_and_ids(line)).chain(self.location.clone()).collect()
    }
}

/// Marks lines as the program's output.
fn quoted(output: &[String]) -> Vec<String> {
    output.iter().map(|line| format!("| {line}")).collect()
}

/// Puts a heading before the first line, and indents the others to match.
fn headed(heading: &str, lines: impl IntoIterator<Item = impl std::fmt::Display>) -> Vec<String> {
    let headings = [heading].into_iter().chain(std::iter::repeat(""));
    headings.zip(lines).map(|(heading, line)| format!("{heading:7} {line}")).collect()
}

/// The outcome of the baseline, which consists of two runs of the program without faults.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Baseline {
    /// Both runs succeeded and made calls.
    Passed,
    /// A run failed or did not finish.
    #[default]
    Failed,
    /// The program succeeded, but made no call, or none to which a selected fault applies.
    NoCalls,
}

/// The result of an exploration. Its fields, and those of the types in it, are also the format of the JSON report.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Exploration {
    /// The explored program.
    #[serde(rename = "command")]
    pub(crate) program: String,
    /// The path of the project file, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) project: Option<String>,
    /// The outcome of the runs without faults.
    pub(crate) baseline: Baseline,
    /// The last lines that a failed baseline printed.
    pub(crate) baseline_output: Vec<String>,
    /// The rows of the matrix.
    pub(crate) calls: Vec<ExploredCall>,
    /// The failures, grouped by cause. Finding number `n` is at index `n - 1`.
    pub(crate) findings: Vec<Finding>,
    /// The reasons why the exploration is *incomplete*: it has stopped early, or has inconclusive cases, for example.
    /// Any reason keeps it from passing.
    pub(crate) reasons: Vec<String>,
    /// Whether there are cases, and all of them were skipped or had no effect.
    pub(crate) nothing_explored: bool,
    /// Remarks that do not affect the result.
    pub(crate) notes: Vec<String>,
    /// Each call pattern, fault and `--accept` entry that the user named, and whether it matched anything.
    pub(crate) selectors: BTreeMap<String, bool>,
    /// The number of runs of the program.
    pub(crate) runs: usize,
    /// How many of these runs were forked from a process that had already imported pytest.
    pub(crate) forked_runs: usize,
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

    /// Returns the unclear cases that are not accepted, grouped by the place and the values of their failure.
    fn unclear_cases(&self) -> Vec<UnclearCases<'_>> {
        let mut groups = Vec::new();
        let mut indexes = BTreeMap::new();
        for (call, fault, case) in self.cases().filter(|(_, _, case)| !case.accepted) {
            let (Some(assertion), Some(doubt)) = (&case.assertion, &case.doubt) else { continue };
            let index = *indexes.entry((assertion.comparable(), doubt.explanation())).or_insert_with(|| {
                groups.push(UnclearCases { first: case, cases: Vec::new() });
                groups.len() - 1
            });
            groups[index].cases.push(format!("{} {fault}", call.id));
        }
        groups
    }

    /// Returns whether a program that reports no tests has failed, so that a case is inconclusive without `--may-fail`.
    pub(crate) fn lacks_may_fail(&self) -> bool {
        let is_plain = |case: &Case| case.doubt.as_ref().is_some_and(|doubt| doubt.reason == Reason::PlainProgram);
        self.cases().any(|(_, _, case)| is_plain(case) && case.status() == Status::Inconclusive)
    }

    /// Returns the faults that have a case, which are the columns of the matrix.
    pub(crate) fn faults(&self) -> Vec<Fault> {
        let has_case = |fault: &Fault| self.calls.iter().any(|call| call.cases.contains_key(fault));
        Fault::ALL.into_iter().filter(has_case).collect()
    }

    /// Returns the verdicts that the legend explains: each one in the matrix except `Passed`, ignoring accepted cases.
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a bug that is listed under another case's harmless values, and one failure that is shown for every case.
    #[test]
    fn unclear_failures_differ_by_their_values() {
        let comparable = |line: &str| {
            FailedAssertion { location: Some("test.py:7".to_owned()), output: vec![line.to_owned()] }.comparable()
        };
        assert_ne!(comparable("assert 0 == 3"), comparable("assert 2 == 3"));
        assert_ne!(comparable("assert not ['key1']"), comparable("assert not ['key2']"));
        assert_eq!(comparable("<Scan at 0x7f3a10> in 0.5s"), comparable("<Scan at 0x7fbb20> in 12.1s"));
        assert_eq!(comparable(&format!("mrk-{:032x}", 1)), comparable(&format!("mrk-{:032x}", u128::MAX)));
    }
}
