//! Derives the single result of a run from the results of its checks. The terminal output, the JSON, the report and the
//! exit code are all derived from this result.
//!
//! Each check has a *verdict*, which says whether its property held. The run has a *status*: passed, inconclusive or
//! failed. A run is *unexercised* if it did not test what it was meant to test, for example because its faults had no
//! effect. A Region is *beyond the fault model* if its faults together exceeded what Raft tolerates. Both make a run
//! inconclusive.

use std::collections::BTreeSet;
use std::fmt;

use crate::experiment::{CheckResult, CheckVerdict, EXERCISED, Experiment, NOT_EXERCISED, Status, Violation};
use crate::finding::Finding;
use crate::formatting::{count, list};

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conclusion {
    /// The worst status of any check.
    pub status: Status,
    /// Why the run has this status. Empty if it passed.
    pub reasons: Vec<Finding>,
}

/// The maximum number of reasons that the terminal output and a report's summary list.
pub const REASONS_SHOWN_MAX: usize = 12;

impl Conclusion {
    /// Returns the first reasons as indented lines.
    pub fn format_reasons(&self) -> String {
        let shown = self.reasons.iter().take(REASONS_SHOWN_MAX);
        let mut lines: Vec<String> = shown.map(|reason| format!("  {reason}\n")).collect();
        if self.reasons.len() > REASONS_SHOWN_MAX {
            lines.push(format!("  and {} more\n", self.reasons.len() - REASONS_SHOWN_MAX));
        }
        lines.concat()
    }
}

impl Experiment {
    /// Returns the result of the run.
    pub fn conclusion(&self) -> Conclusion {
        let statuses = self.check_results.iter().map(|result| self.status_of(result));
        let Some(status) = statuses.max() else {
            return Conclusion {
                status: Status::Inconclusive,
                reasons: vec![Finding::new("run", "no checks were run")],
            };
        };

        let worst_results =
            self.check_results.iter().filter(|result| status != Status::Passed && self.status_of(result) == status);
        let reasons = worst_results.flat_map(|result| self.reasons(result));
        // A failure in a Region beyond the fault model proves no bug, so it makes the run only inconclusive.
        if status == Status::Failed
            && let Some(reason) = &self.beyond_fault_model
            && self.failures_are_beyond_fault_model()
        {
            let reasons = [Finding::new("fault-model", reason)].into_iter().chain(reasons).collect();
            return Conclusion { status: Status::Inconclusive, reasons };
        }
        Conclusion { status, reasons: reasons.collect() }
    }

    /// Returns the status that one check's result gives the run, taking the scenario's expected verdict into account.
    pub fn status_of(&self, result: &CheckResult) -> Status {
        let expected = self.expected.get(result.checker.as_ref());
        match result.verdict {
            _ if self.observed.contains(result.checker.as_ref()) => Status::Passed,
            verdict if verdict == *expected.unwrap_or(&CheckVerdict::True) => Status::Passed,
            CheckVerdict::Unknown => Status::Inconclusive,
            CheckVerdict::False if result.checker == EXERCISED => Status::Inconclusive,
            // The violation that the scenario provokes cannot be expected if its faults had no effect.
            CheckVerdict::True if self.is_unexercised() => Status::Inconclusive,
            CheckVerdict::True | CheckVerdict::False => Status::Failed,
        }
    }

    /// Returns whether every failure may have been caused by a Region whose faults exceeded what Raft tolerates.
    fn failures_are_beyond_fault_model(&self) -> bool {
        let excused = &self.regions_beyond_fault_model;
        let may_be_excused = |violation: &Violation| {
            let calls = violation.calls.iter().filter_map(|call| self.calls.get(*call));
            let regions: Vec<&String> = calls.map(|call| &call.region).chain(&violation.finding.region).collect();
            // Histories that older releases wrote do not name the Regions.
            excused.is_empty() || regions.is_empty() || regions.iter().any(|region| excused.contains(*region))
        };
        let failed = self.check_results.iter().filter(|result| self.status_of(result) == Status::Failed);
        failed.flat_map(|result| &result.findings).all(may_be_excused)
    }

    /// Returns whether the `exercised` check found that the run did not test what it was meant to test.
    fn is_unexercised(&self) -> bool {
        let mut results = self.check_results.iter();
        results.any(|result| result.checker == EXERCISED && result.verdict == CheckVerdict::False)
    }

    /// Returns the findings that explain why a check did not pass.
    fn reasons(&self, result: &CheckResult) -> Vec<Finding> {
        let CheckResult { checker, verdict, about, findings } = result;
        let mut findings = findings.iter().map(|violation| violation.finding.clone());
        match self.expected.get(checker.as_ref()) {
            Some(expected) => {
                let reason = findings.next().map_or(about.clone(), |first| first.message);
                let message = format_args!("expected the verdict {expected}, but it is {verdict}: {reason}");
                vec![Finding::new(checker.clone(), message)]
            }
            None if *verdict == CheckVerdict::Unknown => vec![Finding::new(checker.clone(), about)],
            None if checker == EXERCISED => findings.map(|gap| Finding::new(NOT_EXERCISED, gap.message)).collect(),
            None => findings.collect(),
        }
    }
}

/// The statuses of runs that differ only in their seeds. Its `Display` is a one-line summary.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeedTally {
    /// How many runs passed.
    pub passed: usize,
    /// The seeds of the inconclusive runs.
    pub inconclusive: BTreeSet<u64>,
    /// The seeds of the failed runs.
    pub failed: BTreeSet<u64>,
    /// The seeds of the runs whose process ended without a result.
    pub aborted: BTreeSet<u64>,
}

impl SeedTally {
    /// Counts a run. `None` means that it ended without a result.
    pub fn add(&mut self, seed: u64, status: Option<Status>) {
        match status {
            Some(Status::Passed) => self.passed += 1,
            Some(Status::Inconclusive) => self.inconclusive.extend([seed]),
            Some(Status::Failed) => self.failed.extend([seed]),
            None => self.aborted.extend([seed]),
        }
    }

    /// Returns the number of runs.
    pub fn runs(&self) -> usize {
        self.passed + self.inconclusive.len() + self.failed.len() + self.aborted.len()
    }

    /// Returns the worst status of any run.
    pub fn status(&self) -> Status {
        match () {
            () if !self.failed.is_empty() || !self.aborted.is_empty() => Status::Failed,
            () if !self.inconclusive.is_empty() || self.passed == 0 => Status::Inconclusive,
            () => Status::Passed,
        }
    }
}

impl fmt::Display for SeedTally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_MAX: usize = 12;
        write!(f, "{}: {} passed", count(self.runs(), "seed", "seeds"), self.passed)?;
        if self.failed.is_empty() {
            f.write_str(", none failed")?;
        }
        for (seeds, label) in
            [(&self.failed, "FAILED"), (&self.inconclusive, "INCONCLUSIVE"), (&self.aborted, "ended without a verdict")]
        {
            if !seeds.is_empty() {
                let more = if seeds.len() > SHOWN_MAX { ", ..." } else { "" };
                write!(f, ", {} {label} ({}{more})", seeds.len(), list(seeds.iter().take(SHOWN_MAX)))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The exit code of each status.
    const PASSED: u8 = 0;
    const FAILED: u8 = 1;
    const INCONCLUSIVE: u8 = 3;

    /// Returns the exit code and the number of reasons of a run with these checks. Each check has a name, a verdict and
    /// optionally an expected verdict.
    fn conclude(checks: &[(&'static str, CheckVerdict, Option<CheckVerdict>)]) -> (u8, usize) {
        let mut experiment = Experiment::default();
        for &(name, verdict, expected) in checks {
            let findings = Vec::from_iter((verdict == CheckVerdict::False).then(|| Finding::new(name, "wrong")));
            experiment.check_results.push(CheckResult { verdict, ..CheckResult::from_findings(name, findings) });
            experiment.expected.extend(expected.map(|expected| (name.to_owned(), expected)));
        }
        let Conclusion { status, reasons } = experiment.conclusion();
        (status.exit_code(), reasons.len())
    }

    /// Catches a lost disk in one Region that excuses a violation in another Region.
    #[test]
    fn a_lost_disk_excuses_only_its_own_region() {
        let status = |regions: &[&str]| {
            let findings = regions.iter().map(|region| Finding::new("ballots", "wrong").in_region(region));
            let experiment = Experiment {
                beyond_fault_model: Some("a lost disk".to_owned()),
                regions_beyond_fault_model: ["us-east-1".to_owned()].into(),
                check_results: vec![CheckResult::from_findings("invariants", findings.collect())],
                ..Experiment::default()
            };
            experiment.conclusion().status
        };
        assert_eq!(status(&["us-east-1"]), Status::Inconclusive);
        assert_eq!(status(&["us-east-1", "eu-west-1"]), Status::Failed);
    }

    /// Catches a run that tested nothing and passes, and a violation that an inconclusive check hides.
    #[test]
    fn the_worst_check_decides() {
        use CheckVerdict::{False, True, Unknown};
        assert_eq!(conclude(&[]), (INCONCLUSIVE, 1));
        assert_eq!(conclude(&[("a", True, None), ("b", False, Some(False))]), (PASSED, 0));
        assert_eq!(conclude(&[("a", Unknown, Some(Unknown))]), (PASSED, 0));
        assert_eq!(conclude(&[("a", True, None), ("b", Unknown, None)]), (INCONCLUSIVE, 1));
        assert_eq!(conclude(&[("a", Unknown, Some(True))]), (INCONCLUSIVE, 1));
        assert_eq!(conclude(&[("a", True, Some(False))]), (FAILED, 1));
        assert_eq!(conclude(&[(EXERCISED, False, None)]), (INCONCLUSIVE, 1));
        assert_eq!(conclude(&[(EXERCISED, False, None), ("a", True, Some(False))]), (INCONCLUSIVE, 2));
        assert_eq!(conclude(&[(EXERCISED, False, None), ("a", False, None)]), (FAILED, 1));
    }
}
