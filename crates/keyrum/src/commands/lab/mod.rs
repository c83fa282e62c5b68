//! `keyrum lab`: runs simulations, sweeps, comparisons and explorations, and writes reports. `keyrum-lab` implements
//! `keyrum lab run`.

mod batch;
pub(crate) mod compare;
pub(crate) mod deployment;
mod fallback;
pub(crate) mod list;
pub(crate) mod report;
mod series;
mod shrink;
mod sim;
pub(crate) mod sweep;

use std::process::ExitCode;

use keyrum_control::signals::Signals;

use crate::Failure;
use crate::cli::{LabExplore, LabSim};
use crate::serve::node::wait_for_stdin_close;
pub(crate) use sim::run_simulation;

/// Runs `keyrum lab sim` as a series, a search or with `--shorten`. These start a child process for each simulation.
pub(crate) async fn run_simulations(args: &LabSim) -> Result<ExitCode, Failure> {
    // Validate the arguments here, so that an error is reported once instead of by every child process.
    let options = sim::prepare(args)?;
    sim::warn_about_script(&options);
    let needs_one_run = args.shorten || args.faults.is_some() || args.trace.is_some() || args.outputs.writes_files();
    if args.is_search() && needs_one_run {
        return Err(
            "--trace, --history, --output, --faults and --shorten apply to one run; choose it with --seed".into()
        );
    }
    if args.shorten { shrink::shrink(&fallback::choose_run(args)?).await } else { series::run(args, &options).await }
}

/// Runs `keyrum lab explore` until the exploration finishes or is interrupted.
pub(crate) async fn explore(args: LabExplore) -> Result<ExitCode, Failure> {
    let (mut signals, watches_stdin) = (Signals::catch()?, args.until_stdin_closes);
    let interrupted = async {
        tokio::select! {
            () = signals.next() => {}
            () = wait_for_stdin_close(), if watches_stdin => {}
        }
    };
    keyrum_explorer::explore(&args.into(), interrupted).await
}
