//! Formats the result of `keyrum lab explore` as text for the terminal: the matrix, the findings, the notes and a
//! summary. Each *case* is one fault injected at one call, and failed cases with the same cause form a *finding*.

use std::fmt;

use keyrum_lab::formatting::count;
use keyrum_terminal::output::color::{Text, Tone};
use keyrum_terminal::output::colored_columns;
use keyrum_terminal::wrap_words;

use super::{Case, Exploration, Fault, Finding, UnclearCases, Verdict, headed};

/// The maximum number of cases listed under a finding.
const CASES_SHOWN_MAX: usize = 6;

/// The width at which explanations wrap.
const WIDTH: usize = 100;

/// The size of a row of the matrix: the call's ID, at most all faults, and the call's detail. It is fixed because
/// [`colored_columns`] takes arrays. Unused cells at the end of a row print nothing.
const COLUMNS: usize = Fault::ALL.len() + 2;

/// The first lines of the report, if a program without reported tests has unclear cases.
const PLAIN_PROGRAM_ADVICE: &str = "\
Cases are unclear because the command failed under a lasting fault, and its exit status does not say why.
If it checks nothing itself, as with an application, pass --may-fail. If it is a test, use Keyrum's package for
Python, Node.js, Rust, Go or Java, or the test protocol, which reports why it failed.";

impl Exploration {
    /// Returns the report for a terminal.
    pub(crate) fn text(&self) -> Text {
        let mut text = Text::default();
        if self.lacks_may_fail() {
            text += format!("{PLAIN_PROGRAM_ADVICE}\n\n");
        }
        if !self.calls.is_empty() {
            text += self.matrix() + "\n";
        }
        text + fmt::from_fn(|f| self.write_conclusions(f)).to_string()
    }

    /// Writes the findings, the notes and the summary.
    fn write_conclusions(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for finding in &self.findings {
            writeln!(f, "{finding}")?;
        }
        for UnclearCases { first, cases } in self.unclear_cases() {
            writeln!(f, "{}", UnclearCases::TITLE)?;
            write_details(f, &first.unclear_evidence(), &cases, &first.replay)?;
            writeln!(f)?;
        }
        if !self.findings.is_empty() {
            writeln!(f, "To accept a finding, copy its cases into a file and pass that file to --accept.")?;
        }

        // The notes, the reasons why the exploration is incomplete, and the output of a failed run without faults.
        for note in self.notes.iter().chain(&self.reasons) {
            writeln!(f, "{note}")?;
        }
        for line in &self.baseline_output {
            writeln!(f, "  | {line}")?;
        }

        let forked = if self.forked_runs > 0 { format!(" ({} forked)", self.forked_runs) } else { String::new() };
        writeln!(
            f,
            "{}{forked} in {:.1} s, with {} ms of overhead per run\n{}",
            count(self.runs, "run", "runs"),
            self.took_ms as f64 / 1e3,
            self.overhead_ms,
            self.summary(),
        )
    }

    /// Returns the table of cases, with one row per call and one column per fault, followed by a legend.
    fn matrix(&self) -> Text {
        let faults = self.faults();
        let mut rows = vec![row("CALL", faults.iter().map(|fault| Text::from(fault.to_string())), "")];
        for call in &self.calls {
            let cell = |fault: &Fault| call.cases.get(fault).map_or_else(|| Text::from("-"), case_cell);
            rows.push(row(&call.id, faults.iter().map(cell), &call.detail));
        }

        let mut text = colored_columns(&rows);
        for verdict in self.unusual_verdicts() {
            text += Text::from("  ") + paint(verdict, verdict.label()) + format!(": {}\n", verdict.description());
        }
        text
    }
}

/// Returns a case's cell in the matrix.
fn case_cell(case: &Case) -> Text {
    if case.accepted && case.finding.is_none() { case.label().into() } else { paint(case.verdict, &case.label()) }
}

/// Returns a label in the color of its verdict, if that has one.
fn paint(verdict: Verdict, label: &str) -> Text {
    match verdict {
        Verdict::Passed | Verdict::FailedSafely => Tone::Good.paint(label),
        Verdict::Flaky => Tone::Warning.paint(label),
        Verdict::Failed | Verdict::Hung | Verdict::Duplicate | Verdict::Harm => Tone::Bad.paint(label),
        _ => label.into(),
    }
}

/// Returns a row of the matrix, padded at its end with empty cells.
fn row(id: &str, cases: impl Iterator<Item = Text>, detail: &str) -> [Text; COLUMNS] {
    let mut cells = [Text::from(id)].into_iter().chain(cases).chain([Text::from(detail)]);
    std::array::from_fn(|_| cells.next().unwrap_or_default())
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Finding {}: {}", self.number, self.title)?;

        for line in wrap_words(self.explanation.split(' '), WIDTH - 2, "") {
            writeln!(f, "  {line}")?;
        }

        write_details(f, &self.evidence(), &self.cases, &self.replay)
    }
}

/// Writes the indented lines that end a finding or a group of unclear cases.
fn write_details(f: &mut fmt::Formatter<'_>, evidence: &[String], cases: &[String], replay: &str) -> fmt::Result {
    for line in evidence.iter().chain(&headed("Cases:", cases.iter().take(CASES_SHOWN_MAX))) {
        writeln!(f, "  {line}")?;
    }
    if cases.len() > CASES_SHOWN_MAX {
        writeln!(f, "          and {} more in the matrix", cases.len() - CASES_SHOWN_MAX)?;
    }
    writeln!(f, "  Replay: {replay}")
}
