//! `keyrum lab`: experiments.

mod batch;
pub(crate) mod report;
mod series;
mod shorten;
mod sim;
pub(crate) mod sweep;

use std::process::ExitCode;

use keyrum_control::signals::Signals;

use crate::Failure;
use crate::cli::{LabExplore, LabSim};
use crate::node::orphaned;
pub(crate) use sim::sim;

/// Runs simulations in processes of their own.
pub(crate) async fn runs(args: &LabSim) -> Result<ExitCode, Failure> {
    // An error is reported once, and not by every process.
    sim::prepare(args)?;
    match args.shorten {
        true => shorten::shorten(args).await,
        false => series::run(args).await,
    }
}

/// Explores a command until that is done or interrupted.
pub(crate) async fn explore(args: LabExplore) -> Result<ExitCode, Failure> {
    let (mut signals, watches_stdin) = (Signals::catch()?, args.until_stdin_closes);
    let interrupted = async {
        tokio::select! {
            () = signals.next() => {}
            () = orphaned(), if watches_stdin => {}
        }
    };
    keyrum_lab::runner::explore::explore(&args.into(), interrupted).await
}
