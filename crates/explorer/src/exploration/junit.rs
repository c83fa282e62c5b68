//! Formats the result of `keyrum lab explore` as JUnit XML, for `--junit`.
//!
//! The explorer runs a user's command once for each pair of a KMS call and a fault. Each such [`Case`] becomes a test
//! case, with the call as its class and the fault as its name. One more test case stands for the exploration as a
//! whole, and has an error if that is incomplete.
//!
//! A *finding* groups the failed cases that have one cause, and is numbered from 1. A case is *accepted* if it did not
//! pass and the user's `--accept` file lists it.

use std::fmt::Write as _;

use keyrum_lab::report::Html;

use super::{Case, Exploration, Verdict};

impl Exploration {
    /// Returns the exploration as a JUnit file. A case with a finding is a failure. A case passes only if the command
    /// survived the fault or failed safely. Every other case is skipped, even if it counts as passed for the exit code,
    /// as an accepted case or a fault without effect does.
    pub(crate) fn junit(&self) -> String {
        // The test case for the whole exploration. `reasons` say why it is incomplete, and `baseline_output` is what
        // the command last printed if it failed even without faults.
        let errors = usize::from(!self.reasons.is_empty());
        let mut cases = String::from("<testcase classname=\"explore\" name=\"the exploration is complete\">");
        if let Some(reason) = self.reasons.first() {
            let details = [&self.reasons[..], &self.baseline_output].concat().join("\n");
            cases += &element("error", reason, &details);
        }
        cases += "</testcase>\n";

        // One test case for each case. Of a case's `findings`, `finding` is the one that decided its verdict.
        let mut failures = 0;
        let mut skipped = 0;
        for (call, fault, case) in self.cases() {
            let result = match case.finding {
                Some(number) => {
                    failures += 1;
                    element("failure", &self.findings[number - 1].title, &self.failure_details(case))
                }
                None if matches!(case.verdict, Verdict::Passed | Verdict::FailedSafely) => String::new(),
                None => {
                    skipped += 1;
                    let mut details = case.unclear_evidence();
                    details.push(case.replay.clone());
                    element("skipped", &skip_reason(case), &details.join("\n"))
                }
            };
            let _ = writeln!(
                cases,
                "<testcase classname=\"{}\" name=\"{fault}\" time=\"{:.3}\">{result}</testcase>",
                Html(&call.id),
                case.took_ms as f64 / 1e3
            );
        }

        let xml = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n<testsuite name=\"{}\" tests=\"{}\" \
             failures=\"{failures}\" errors=\"{errors}\" skipped=\"{skipped}\" time=\"{:.3}\">\n{cases}</testsuite>\n\
             </testsuites>\n",
            Html(&format!("keyrum lab explore -- {}", self.command)),
            self.cases().count() + 1,
            self.took_ms as f64 / 1e3
        );
        // XML forbids these two characters.
        xml.replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}")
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

/// Returns an XML element with a `message` attribute, and `details` as its text.
fn element(name: &str, message: &str, details: &str) -> String {
    format!("<{name} message=\"{}\">{}</{name}>", Html(message), Html(details))
}
