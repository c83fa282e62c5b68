//! `keyrum clock advance|level|accept`: moves the Regions' clocks forward.

use std::process::ExitCode;

use keyrum_control::clock::ClockReport;
use keyrum_terminal::output;
use serde_json::json;

use crate::commands::log::format_time;
use crate::{Failure, cli, selection};

/// Runs a `keyrum clock` subcommand. Fails if any Region's clock could not be moved.
pub(crate) async fn run(command: cli::Clock) -> Result<ExitCode, Failure> {
    let report = match command {
        cli::Clock::Advance(args) => {
            let by_ms = u64::try_from(args.by.as_millis()).unwrap_or(u64::MAX);
            let controller = selection::controller(&args.cluster).await?;
            controller.advance_clock(by_ms).await?
        }
        cli::Clock::Level(cluster) => selection::controller(&cluster).await?.align_clocks().await?,
        cli::Clock::Accept(args) => {
            let cluster = selection::running_cluster(&args.cluster).await?;
            output::print(&format!("{}\n", keyrum_control::clock::accept_jump(&cluster, &args.region).await?))?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    output::report(&describe(&report), &json!(report))?;
    match report.error() {
        None => Ok(ExitCode::SUCCESS),
        Some(error) => Err(error.into()),
    }
}

/// Returns one line for each Region whose clock moved, with its new time and the deletions and rotations that fell due.
fn describe(report: &ClockReport) -> String {
    if report.moved.is_empty() && report.failed.is_empty() {
        return "no Region's clock is behind; nothing was changed\n".to_owned();
    }

    let describe_keys = |count: u64, action: &str| match count {
        0 => String::new(),
        1 => format!(", 1 key {action}"),
        count => format!(", {count} keys {action}"),
    };
    let lines = report.moved.iter().map(|(region, clock)| {
        let waiting = match clock.rotations_waiting {
            0 => String::new(),
            1 => ", 1 rotation is waiting for other Regions".to_owned(),
            count => format!(", {count} rotations are waiting for other Regions"),
        };
        format!(
            "{region}: {}{}{}{waiting}\n",
            format_time(clock.region_clock_ms),
            describe_keys(clock.keys_deleted, "deleted"),
            describe_keys(clock.keys_rotated, "rotated"),
        )
    });
    let warning = report.warning.iter().map(|text| format!("warning: {text}\n"));
    lines.chain(warning).collect()
}
