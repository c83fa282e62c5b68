//! Prints the verdicts of a checked experiment, and writes its history and report files.

use keyrum_checkers::export;
use keyrum_control::Failure;
use keyrum_terminal::output;
use keyrum_terminal::output::color::{Text, Tone};
use serde_json::json;

use super::{Outputs, fold, fold_timeline_row, write_output};
use crate::comparison::first_sentence;
use crate::conclusion::Conclusion;
use crate::experiment::{CheckResult, Experiment, Status, describe_unchecked};
use crate::formatting::count;
use crate::measure::{Measurements, impact_table, impacts};
use crate::report;
use crate::scenario::Scenario;
use crate::script::timeline::timeline;
use crate::summary::{Detail, Summary};

/// The maximum number of violations printed for each checker.
const VIOLATIONS_SHOWN_MAX: usize = 3;

/// Returns the tone of the line that states a status.
pub fn tone_of(status: Status) -> Tone {
    match status {
        Status::Passed => Tone::Good,
        Status::Inconclusive => Tone::Warning,
        Status::Failed => Tone::Bad,
    }
}

/// Prints the warnings about a scenario's script.
pub fn print_warnings(scenario: &Scenario) {
    for warning in scenario.script().into_iter().flat_map(|script| &script.labels.warnings) {
        output::print_stderr(&format!("keyrum: warning: {warning}"));
    }
}

/// Prints the verdicts of a checked experiment, writes the requested files, and returns the run's status.
pub fn print_and_write(
    experiment: &Experiment,
    scenario: Option<&Scenario>,
    seed: u64,
    outputs: &Outputs,
) -> Result<Status, Failure> {
    let conclusion = experiment.conclusion();
    let summary = Summary::of(experiment, seed, scenario, &outputs.metrics, outputs.measure);
    let status = tone_of(conclusion.status).paint_first_line(&format_status(experiment, &conclusion));
    let evidence = String::from_iter(timeline(experiment).into_iter().map(|row| fold_timeline_row(&row.to_string())))
        + &fold(&format_verdicts(experiment));
    let mut text = match (conclusion.status, outputs.detail) {
        (Status::Passed, Detail::Answer) => {
            Text::from(summary.to_string()) + status + "Show all details with --verbose.\n"
        }
        (Status::Passed, _) => Text::from(format!("{summary}{evidence}")) + status,
        _ => status + format!("  replay: {}\n\n{summary}{evidence}", experiment.replay),
    };

    let is_full = outputs.detail == Detail::Full || conclusion.status != Status::Passed;
    let measurements = outputs.measure.then(|| Measurements::of(experiment));
    let impacts = outputs.measure.then(|| impacts(experiment));
    if is_full && let (Some(measurements), Some(impacts)) = (&measurements, &impacts) {
        text += &measurements.to_string();
        text += &impact_table(impacts);
    }

    let json = json!({
        "seed": seed, "status": conclusion.status, "findings": conclusion.reasons, "checks": experiment.check_results,
        "unchecked": experiment.unchecked, "measurements": measurements, "replay": experiment.replay,
        "impacts": impacts.unwrap_or_default(),
    });
    // Print before writing the files, so that a full disk cannot lose the verdicts.
    output::report_line(&text, &json.to_string())?;
    write_files(experiment, &summary, outputs)?;
    Ok(conclusion.status)
}

/// Writes the history file and the HTML report, if they were requested.
pub fn write_files(experiment: &Experiment, summary: &Summary, outputs: &Outputs) -> Result<(), Failure> {
    if let Some(file) = &outputs.history {
        let mut bytes = Vec::new();
        export::write_by_extension(file, experiment, &mut bytes)?;
        write_output("--history", file, &bytes)?;
    }
    if let Some(file) = &outputs.report {
        write_output("--output", file, report::html_with(experiment, summary).as_bytes())?;
    }
    Ok(())
}

/// Returns one line for each checker that the scenario expects or observes. Such a run can pass with a violation, so
/// its status alone would hide what happened.
pub fn describe_expectations(experiment: &Experiment) -> Vec<String> {
    let is_named = |checker: &str| experiment.expected.contains_key(checker) || experiment.observed.contains(checker);
    let expected = experiment.check_results.iter().filter(|result| is_named(&result.checker));
    let describe = |result: &CheckResult| {
        let CheckResult { checker, verdict, about, findings } = result;
        let evidence = match findings.first() {
            Some(first) => {
                let violations = count(findings.len(), "violation", "violations");
                format!("{violations}; {about}; example: {}", first_sentence(&first.finding))
            }
            None => about.to_string(),
        };
        format!("{checker}: {verdict}{} ({evidence})", remark(experiment, result))
    };
    expected.map(describe).collect()
}

/// Returns the words that say whether a verdict is the expected one, or nothing if none is expected.
fn remark(experiment: &Experiment, result: &CheckResult) -> &'static str {
    match experiment.expected.get(result.checker.as_ref()) {
        Some(expected) if *expected == result.verdict => ", as expected",
        Some(_) => ", NOT as expected",
        None if experiment.observed.contains(result.checker.as_ref()) => ", only observed",
        None => "",
    }
}

/// Formats one line for each check with its first violations.
fn format_verdicts(experiment: &Experiment) -> String {
    let mut text = String::new();
    for result in &experiment.check_results {
        let CheckResult { checker, verdict: holds, about, findings } = result;
        let remark = remark(experiment, result);
        text += &format!("{checker:<20} {holds:<8} {about}{remark}\n");
        for violation in findings.iter().take(VIOLATIONS_SHOWN_MAX) {
            text += &format!("    {}\n", violation.finding.message);
        }
        if findings.len() > VIOLATIONS_SHOWN_MAX {
            text += &format!("    and {} more\n", findings.len() - VIOLATIONS_SHOWN_MAX);
        }
    }
    if let Some(unchecked) = describe_unchecked(&experiment.unchecked) {
        text += &format!("{:<29} {unchecked}\n", "not fully checked");
    }
    text
}

/// Formats the run's status and the reasons for it.
fn format_status(experiment: &Experiment, conclusion: &Conclusion) -> String {
    let Experiment { calls, faults, .. } = experiment;
    let seconds = experiment.ended_us / 1_000_000;
    let status = conclusion.status;
    let mut call_count = count(calls.len(), "call", "calls");
    // The checks cover the calls of a script beside the application, but the metrics do not.
    if experiment.has_application() && !experiment.script.is_empty() {
        let own = calls.iter().filter(|call| experiment.is_by_application(call)).count();
        call_count += &format!(" ({own} by the application)");
    }

    let text = format!("{status}: {call_count}, {} in {seconds} s\n", count(faults.len(), "fault", "faults"));
    text + &fold(&conclusion.format_reasons())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::{PROGRAM_CLIENT_PREFIX, ScriptStep};
    use crate::measure::metrics::tests::run_with;

    /// Catches a status line whose count of calls seems to contradict the metrics, which omit a script's calls.
    #[test]
    fn the_status_tells_an_applications_calls_from_a_scripts() {
        let mut run = run_with("20 30 Encrypt");
        run.clients = vec!["script".to_owned(), format!("{PROGRAM_CLIENT_PREFIX}1")];
        run.script.push(ScriptStep::default());
        for (client, call) in run.calls.iter_mut().enumerate() {
            call.client = client;
        }

        let status = format_status(&run, &run.conclusion());
        assert!(status.contains(": 2 calls (1 by the application), 0 faults"), "{status}");
    }
}
