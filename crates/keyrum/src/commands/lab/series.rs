//! `keyrum lab sim --seeds`: the same simulation with many seeds.

use std::cell::Cell;
use std::process::ExitCode;

use keyrum_control::signals::INTERRUPTED;
use keyrum_lab::experiment::Status;
use keyrum_lab::outputs::{fold, tone_of};
use keyrum_lab::summary::{Detail, Summary};
use keyrum_lab::sweep::Sweep;
use keyrum_sim::{Series, SimOptions};
use keyrum_terminal::output;
use keyrum_terminal::output::color::Text;
use tokio::time::Instant;

use super::batch;
use super::sim::to_json;
use super::sweep::table_width;
use crate::Failure;
use crate::cli::LabSim;

/// Runs all seeds, reports each one that does not pass as soon as it finishes, and prints a summary. Returns the exit
/// code of the worst result. A search reports only failures, and starts no seed after the first one.
pub(super) async fn run(args: &LabSim, options: &SimOptions) -> Result<ExitCode, Failure> {
    let count = usize::try_from(args.seed_count())?;
    let mut series = Series::default();
    // The measurements are summarized like those of a sweep that varies nothing.
    let mut measured = Sweep::new(&[], &[])?;
    let mut summary = Summary::default();
    let detail = args.detail();
    // Each seed of a swarm has its own scenario, so their lines cannot be compared.
    if detail >= Detail::Evidence && !args.is_swarm() {
        summary.show_all_lines();
    }
    let is_found = Cell::new(false);
    let started = Instant::now();

    let interrupted = batch::run_all(
        args.scenario.as_deref(),
        batch::each_seed(args).take_while(|_| !is_found.get()),
        count,
        |seed, result| {
            let verdict = match result {
                Ok(verdict) => verdict,
                Err(cause) => {
                    series.add_aborted(seed);
                    is_found.set(args.is_search());
                    output::print_stderr(&cause);
                    return Ok(());
                }
            };

            let has_failed = verdict.status == Status::Failed;
            if has_failed {
                is_found.set(args.is_search());
            }
            let mut text = match series.add_verdict(&verdict) {
                Some(line) if has_failed || !args.is_search() => tone_of(verdict.status).paint_first_line(&line) + "\n",
                _ => Text::default(),
            };
            summary.merge(&verdict.summary);
            if detail == Detail::Full
                && let Some(measurements) = &verdict.measurements
            {
                text += &format!("seed {seed} measured:\n{}", measurements.topics_text());
                measured.cells[0].add_measurements(measurements.clone());
            }
            Ok(output::report_line(&text, &to_json(&verdict))?)
        },
    )
    .await?;
    series.wall_time = started.elapsed();

    let tone = tone_of(series.tally().status());
    let mut text = tone.paint_first_line(&fold(&series.to_string()));
    // A search that a failure has ended has not had the time to reach everything.
    if !is_found.get() {
        text += &fold(&series.never_reached().to_string());
    }
    if args.outputs.measure && detail == Detail::Full {
        text = Text::from(format!("\nMeasured over all seeds:\n{}\n", measured.metric_tables(table_width()))) + text;
    }
    // The statistics of a search do not help to answer a script or a question.
    let asks = options.scenario.script().is_some() || options.scenario.question.is_some();
    let is_brief = asks && !args.is_swarm() && detail != Detail::Full && !args.require_reached;
    if is_brief {
        text = tone.paint(series.tally()) + "\n";
        if series.runs() > 0 {
            text += "Figures are medians over the seeds. Show all details with --verbose.\n";
        }
    }
    text = Text::from(summary.to_string()) + text;
    if interrupted {
        text = Text::from(format!("interrupted after {} of {count} seeds\n", series.runs())) + text;
    }

    let table = series.fault_table();
    // Beside JSON or Markdown, the summary for people goes to standard error.
    let result = if args.markdown {
        Text::from(table.markdown())
    } else if is_brief {
        text.clone()
    } else {
        text.clone() + table.to_string()
    };
    output::report_line(&result, &series.json().to_string())?;
    if args.markdown || output::is_json() {
        output::print_stderr(text.trim_end());
    }

    if interrupted {
        return Ok(ExitCode::from(INTERRUPTED));
    }
    if args.require_reached && !series.never_reached().is_empty() {
        output::print_stderr(
            "--require-reached: the seeds did not reach everything; run more seeds, or extend the scenario",
        );
        return Ok(ExitCode::from(Status::Failed.exit_code()));
    }
    Ok(ExitCode::from(series.exit_code()))
}
