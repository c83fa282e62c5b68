//! Writes JUnit XML, which CI systems show as a list of passed, failed and skipped tests.

use std::fmt::Write as _;

use super::Html;

/// One test.
#[derive(Default)]
pub struct TestCase {
    /// The group in which a CI system shows the test.
    pub class: String,
    /// The name within that group.
    pub name: String,
    /// How long the test took, if it was timed.
    pub took_ms: Option<u64>,
    /// Why the test did not pass, or `None` if it did.
    pub problem: Option<Problem>,
    /// What else the test has shown.
    pub output: String,
}

/// The result of a test that did not pass.
pub struct Problem {
    /// How it counts.
    pub kind: ProblemKind,
    /// The problem in one line.
    pub message: String,
    /// The evidence.
    pub details: String,
}

/// The ways in which a test does not pass.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ProblemKind {
    /// The test has found a defect.
    Failure,
    /// The test could not decide.
    Error,
    /// The test proves nothing, but does not fail the suite.
    Skipped,
}

/// The tests of one command.
#[derive(Default)]
pub struct TestSuite {
    /// The command.
    pub name: String,
    /// When the suite ran, in ISO 8601.
    pub timestamp: Option<String>,
    /// How long it took, if it was timed.
    pub took_ms: Option<u64>,
    /// The names and values of facts about the run.
    pub properties: Vec<(String, String)>,
    /// The tests.
    pub cases: Vec<TestCase>,
}

impl TestSuite {
    /// Returns a complete XML file.
    pub fn to_xml(&self) -> String {
        let count = |kind| self.cases.iter().flat_map(|case| &case.problem).filter(|it| it.kind == kind).count();
        let mut xml = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n<testsuite name=\"{}\" tests=\"{}\" \
             failures=\"{}\" errors=\"{}\" skipped=\"{}\"{}{}>\n",
            Html(&self.name),
            self.cases.len(),
            count(ProblemKind::Failure),
            count(ProblemKind::Error),
            count(ProblemKind::Skipped),
            time_attribute(self.took_ms),
            self.timestamp.as_ref().map_or_default(|time| format!(" timestamp=\"{}\"", Html(time))),
        );

        if !self.properties.is_empty() {
            xml += "<properties>\n";
            for (name, value) in &self.properties {
                let _ = writeln!(xml, "<property name=\"{}\" value=\"{}\"/>", Html(name), Html(value));
            }
            xml += "</properties>\n";
        }

        for TestCase { class, name, took_ms, problem, output } in &self.cases {
            let time = time_attribute(*took_ms);
            let mut result = problem.as_ref().map_or_default(Problem::to_xml);
            if !output.is_empty() {
                let _ = write!(result, "<system-out>{}</system-out>", Html(output));
            }
            let _ = writeln!(
                xml,
                "<testcase classname=\"{}\" name=\"{}\"{time}>{result}</testcase>",
                Html(class),
                Html(name)
            );
        }
        xml += "</testsuite>\n</testsuites>\n";

        // XML forbids these two characters.
        xml.replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}")
    }
}

impl Problem {
    fn to_xml(&self) -> String {
        let element = match self.kind {
            ProblemKind::Failure => "failure",
            ProblemKind::Error => "error",
            ProblemKind::Skipped => "skipped",
        };
        format!("<{element} message=\"{}\">{}</{element}>", Html(&self.message), Html(&self.details))
    }
}

fn time_attribute(took_ms: Option<u64>) -> String {
    took_ms.map_or_default(|ms| format!(" time=\"{:.3}\"", ms as f64 / 1e3))
}
