//! `keyrum lab`: experiments.

mod batch;
pub(crate) mod report;
mod series;
mod shorten;
mod sim;
pub(crate) mod sweep;

use std::process::ExitCode;

use crate::Failure;
use crate::cli::LabSim;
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
