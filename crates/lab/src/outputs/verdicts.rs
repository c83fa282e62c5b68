//! What checkers say of an experiment: on the screen and in files.

use keyrum_control::Failure;
use keyrum_node::output;

use super::{Outputs, put};
use crate::checks::Finding;
use crate::experiment::{Experiment, Judgement};
use crate::judge::{self, export};
use crate::report;
use crate::scenario::Expectation;
use crate::wording::count;

/// Most findings of a checker that are shown.
const SHOWN_MAX: usize = 3;

/// Has every checker judge an experiment, beside what was judged while it ran; writes what is asked
/// for, and tells. Gives whether all is as expected: what nothing is expected of must not be false.
pub fn tell(
    mut experiment: Experiment,
    expected: &[Expectation],
    outputs: &Outputs,
) -> Result<bool, Failure> {
    let findings = judge::judge(&mut experiment, expected);
    // First, so that they are not lost with a full disk.
    output::print(&in_words(&experiment, &findings))?;
    write(&experiment, outputs)?;
    Ok(findings.is_empty())
}

/// Writes the history and the report where they are asked for.
pub fn write(experiment: &Experiment, outputs: &Outputs) -> Result<(), Failure> {
    if let Some(file) = &outputs.history {
        let mut bytes = Vec::new();
        export::write_for(file, experiment, &mut bytes)?;
        put("--history", file, &bytes)?;
    }
    if let Some(file) = &outputs.report {
        put("--report", file, report::html(experiment).as_bytes())?;
    }
    Ok(())
}

fn in_words(experiment: &Experiment, unexpected: &[Finding]) -> String {
    let mut text = String::new();
    for judgement in &experiment.judgements {
        let Judgement {
            checker,
            holds,
            about,
            findings,
        } = judgement;
        let remark = match experiment.expected.get(checker.as_ref()) {
            Some(wanted) if wanted == holds => ", as expected",
            Some(_) => ", NOT as expected",
            None => "",
        };
        text += &format!("{checker:<20} {holds:<8} {about}{remark}\n");
        for violation in findings.iter().take(SHOWN_MAX) {
            text += &format!("    {}\n", violation.finding.what);
        }
        if findings.len() > SHOWN_MAX {
            text += &format!("    and {} more\n", findings.len() - SHOWN_MAX);
        }
    }
    let Experiment { calls, faults, .. } = experiment;
    let seconds = experiment.ended_us / 1_000_000;
    let sum = if unexpected.is_empty() {
        "passed"
    } else {
        "FAILED"
    };
    text += &format!(
        "{sum}: {}, {} in {seconds} s\n",
        count(calls.len(), "call", "calls"),
        count(faults.len(), "fault", "faults")
    );
    for finding in unexpected {
        text += &format!("  {finding}\n");
    }
    text
}
