//! `keyrum lab sim --shorten`: shrinks the fault plan of a failing simulation.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::process::ExitCode;

use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_lab::experiment::Status;
use keyrum_sim::Verdict;
use keyrum_terminal::output;

use super::batch::run_one;
use super::sim::to_json;
use crate::Failure;
use crate::cli::LabSim;

/// Runs a simulation and, if it fails, searches for a small subset of its faults that still reproduces the failure.
/// Prints the verdict of the smallest failing run, and returns its exit code.
pub(super) async fn shrink(args: &LabSim) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let run = async |faults: Option<BTreeSet<usize>>| {
        let args = LabSim { faults, ..args.clone() };
        run_one(&args, None).await.ok()
    };

    let original = tokio::select! {
        verdict = run(args.faults.clone()) => verdict.ok_or("the simulation ended without a verdict; \
            rerun it without --shorten to see the cause")?,
        () = signals.next() => return Ok(ExitCode::from(INTERRUPTED)),
    };

    let smallest = RefCell::new(original.clone());
    let on_smaller = |verdict: &Verdict, runs: usize| {
        let remaining = verdict.faults.as_ref().map_or(0, BTreeSet::len);
        output::print_stderr(&format!("the failure still occurs with {remaining} faults (after {runs} runs)"));
        *smallest.borrow_mut() = verdict.clone();
    };
    if original.status == Status::Failed
        && let Some(first) = original.findings.first()
    {
        let count = original.plan.len();
        output::print_stderr(&format!("failure with all {count} planned faults: {first}"));
    }
    let cores = std::thread::available_parallelism()?.get();
    let interrupted = tokio::select! {
        () = keyrum_sim::shorten(&original, cores, |faults| run(Some(faults)), on_smaller) => false,
        () = signals.next() => true,
    };

    let smallest = smallest.into_inner();
    output::report_line(&smallest.report(args.detail()), &to_json(&smallest))?;
    Ok(ExitCode::from(if interrupted { INTERRUPTED } else { smallest.exit_code() }))
}
