//! Formats the result of `keyrum lab explore` as JUnit XML, for `--junit`.
//!
//! The explorer runs a user's program once for each pair of a KMS call and a fault. Each such [`Case`] becomes a test
//! case, with the call as its class and the fault as its name. One more test case stands for the exploration as a
//! whole, and has an error if that is incomplete.
//!
//! A *finding* groups the failed cases that have one cause, and is numbered from 1. A case is *accepted* if it did not
//! pass and the user's `--accept` file lists it.

use keyrum_lab::report::junit::{Problem, ProblemKind, TestCase, TestSuite};

use super::{Case, Exploration, Verdict};

impl Exploration {
    /// Returns the exploration as a JUnit file. A case with a finding is a failure. A case passes only if the program
    /// survived the fault or failed safely. Every other case is skipped, even if it counts as passed for the exit code,
    /// as an accepted case or a fault without effect does.
    pub(crate) fn junit(&self) -> String {
        // The test case for the whole exploration. `reasons` say why it is incomplete, and `baseline_output` is what
        // the program last printed if it failed even without faults.
        let incomplete = self.reasons.first().map(|reason| Problem {
            kind: ProblemKind::Error,
            message: reason.clone(),
            details: [&self.reasons[..], &self.baseline_output].concat().join("\n"),
        });
        let name = "the exploration is complete".to_owned();
        let mut cases =
            vec![TestCase { class: "explore".to_owned(), name, problem: incomplete, ..TestCase::default() }];

        cases.extend(self.cases().map(|(call, fault, case)| TestCase {
            class: call.id.clone(),
            name: fault.to_string(),
            took_ms: Some(case.took_ms),
            problem: self.problem(case),
            output: String::new(),
        }));
        let name = format!("keyrum lab explore -- {}", self.program);
        TestSuite { name, took_ms: Some(self.took_ms), cases, ..TestSuite::default() }.to_xml()
    }

    /// Returns why a case has not passed. Of its `findings`, `finding` is the one that decided its verdict.
    fn problem(&self, case: &Case) -> Option<Problem> {
        match case.finding {
            Some(number) => Some(Problem {
                kind: ProblemKind::Failure,
                message: self.findings[number - 1].title.clone(),
                details: self.failure_details(case),
            }),
            None if matches!(case.verdict, Verdict::Passed | Verdict::FailedSafely) => None,
            None => {
                let mut details = case.unclear_evidence();
                details.push(case.replay.clone());
                Some(Problem { kind: ProblemKind::Skipped, message: skip_reason(case), details: details.join("\n") })
            }
        }
    }

    /// Returns the explanation and the evidence of each of a case's findings, and then its replay command.
    fn failure_details(&self, case: &Case) -> String {
        let findings = case.findings.iter().map(|number| &self.findings[number - 1]);
        let details = findings.map(|finding| format!("{}\n{}\n", finding.explanation, finding.evidence().join("\n")));
        format!("{}Replay: {}", String::from_iter(details), case.replay)
    }
}

fn skip_reason(case: &Case) -> String {
    let accepted = if case.accepted { "accepted: " } else { "" };
    format!("{accepted}{}", case.verdict.description())
}
