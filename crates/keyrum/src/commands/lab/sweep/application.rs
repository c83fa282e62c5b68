//! `keyrum lab sweep -- COMMAND`: fills the cells of a sweep with runs of the user's application on real processes.
//!
//! The runs take turns, because parallel ones would compete for the machine, and distort each other's latencies.

use keyrum_control::signals::Signals;
use keyrum_lab::experiment::{CheckVerdict, Experiment, Status};
use keyrum_lab::formatting::shell_quote;
use keyrum_lab::measure::Measurements;
use keyrum_lab::outputs::{Outputs, fold, print_warnings};
use keyrum_lab::state_checks::Finding;
use keyrum_lab::summary::Summary;
use keyrum_lab::sweep::{Cell, Sweep};
use keyrum_runner::RunOptions;
use keyrum_runner::sweep::CellRuns;
use keyrum_terminal::output;

use crate::Failure;
use crate::cli::LabSweep;
use crate::commands::lab::deployment;

/// How long before the end of the faults an application's last call may end, because it pauses between its calls.
const EARLY_STOP_US: u64 = 1_000_000;

/// Runs every cell with each seed, until a signal interrupts the sweep.
pub(super) async fn run(args: &LabSweep, sweep: &mut Sweep) -> Result<(), Failure> {
    let runs_by_cell = prepare(args, sweep)?;
    let mut signals = Signals::catch()?;

    // Every cell runs its first seed before any cell runs its second, so a machine that slows down affects all alike.
    let seeds = (0..args.seeds.get()).map(|nth| args.seed.wrapping_add(nth.into()));
    let cell_count = sweep.cells.len();
    let count = cell_count * args.seeds.get() as usize;
    for (finished, (seed, index)) in seeds.flat_map(|seed| (0..cell_count).map(move |cell| (seed, cell))).enumerate() {
        let cell = &mut sweep.cells[index];
        let variables =
            cell.settings.iter().map(|setting| format!(" {}={}", setting.variable(), shell_quote(&setting.value)));
        output::print_stderr(&format!("run {} of {count}, seed {seed}:{}", finished + 1, String::from_iter(variables)));

        // A first run that cannot measure anything shows a mistake that all other runs would repeat.
        match runs_by_cell[index].run(seed, &mut signals).await {
            Ok(Some(experiment)) if finished == 0 && !experiment.has_application() => {
                let reasons = fold(&experiment.conclusion().format_reasons());
                return Err(format!("the sweep stopped after its first run:\n{}", reasons.trim_end()).into());
            }
            Err(failure) if finished == 0 => return Err(failure),
            Ok(Some(experiment)) => record(cell, &experiment, seed, args),
            Ok(None) => {
                sweep.interrupted = true;
                break;
            }
            Err(failure) => {
                cell.tally.add(seed, None);
                output::print_stderr(&format!("seed {seed} ended without a verdict: {failure}"));
            }
        }
    }
    Ok(())
}

/// Checks the scenario of every cell before anything starts, and describes the sweep.
fn prepare(args: &LabSweep, sweep: &mut Sweep) -> Result<Vec<CellRuns>, Failure> {
    let mut runs_by_cell = Vec::new();
    for cell in &mut sweep.cells {
        let runs = CellRuns::prepare(RunOptions {
            file: args.file.clone(),
            overrides: [&args.overrides[..], &cell.settings].concat(),
            seed: args.seed,
            seeds: Some(args.seeds.into()),
            outputs: Outputs { measure: true, ..Outputs::default() },
            packets: false,
            hosts: false,
            keep: None,
            power_loss: None,
            program_limit: None,
            program: args.command.clone(),
        })?;
        deployment::check(&runs.scenario.topology.deployment())?;
        cell.replay = runs.replay_command();
        runs_by_cell.push(runs);
    }

    let scenario = &runs_by_cell[0].scenario;
    print_warnings(scenario);
    sweep.title.clone_from(&scenario.title);
    sweep.about.clone_from(&scenario.about);
    sweep.source = Some(scenario.source(args.seed));
    sweep.has_application = true;
    Ok(runs_by_cell)
}

/// Adds a run to its cell. The scenario's question is about its own clients, so the answer has only metrics.
fn record(cell: &mut Cell, experiment: &Experiment, seed: u64, args: &LabSweep) {
    let conclusion = experiment.conclusion();
    if conclusion.status == Status::Passed
        && let Some(reason) = early_stop(experiment)
    {
        return cell.add_result(seed, Status::Inconclusive, Some(&reason), experiment.replay.clone());
    }
    cell.add_result(seed, conclusion.status, conclusion.reasons.first(), experiment.replay.clone());

    // An application that crashed or missed the faults has met few of them, so its figures would look too good.
    let mut results = experiment.check_results.iter();
    if results.any(|result| result.checker == "program" && result.verdict == CheckVerdict::True) {
        let adds_defaults = true;
        cell.summary.merge(&Summary::of(experiment, seed, None, &args.view.metrics, adds_defaults));
        cell.add_measurements(Measurements::of(experiment));
    }
}

/// Returns why a run cannot be compared with the others, if its application stopped calling before the faults ended.
fn early_stop(experiment: &Experiment) -> Option<Finding> {
    let timed = experiment.faults.iter().filter(|fault| fault.scheduled && fault.is_timed);
    let faults_until_us = timed.filter_map(|fault| fault.until_us).max()?;
    let calls = experiment.calls.iter().filter(|call| experiment.is_by_application(call));
    let early_us = faults_until_us.saturating_sub(calls.filter_map(|call| call.end_us).max()?);
    if early_us <= EARLY_STOP_US {
        return None;
    }

    let message = format!(
        "the application stopped calling {:.1} s before the faults ended, so the run has no figures; keep it calling \
         until then, even after an error",
        early_us as f64 / 1e6
    );
    Some(Finding::new("program", message))
}
