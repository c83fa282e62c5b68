//! `keyrum clock advance|level|accept`: moves the Regions' clocks forward.

use std::process::ExitCode;
use std::time::Duration;

use keyrum_control::clock::ClockReport;
use keyrum_control::controller::Controller;
use keyrum_terminal::output;
use keyrum_terminal::progress::Progress;
use keyrum_types::UnixMillis;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::commands::log::format_time;
use crate::{Failure, cli, selection};

/// How often an advance reads the clocks to show its progress, and how long it waits for the first reading.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(900);

/// Runs a `keyrum clock` subcommand. Fails if any Region's clock could not be moved.
pub(crate) async fn run(command: cli::Clock) -> Result<ExitCode, Failure> {
    let report = match command {
        cli::Clock::Advance(args) => {
            let by_ms = u64::try_from(args.by.as_millis()).unwrap_or(u64::MAX);
            let controller = selection::controller(&args.cluster).await?;
            advance_with_progress(&controller, by_ms).await?
        }
        cli::Clock::Level(cluster) => selection::controller(&cluster).await?.align_clocks().await?,
        cli::Clock::Accept(args) => {
            let cluster = selection::running_cluster(&args.cluster).await?;
            output::print(&format!("{}\n", keyrum_control::clock::accept_jump(&cluster, &args.region).await?))?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    output::report(&(describe(&report) + &describe_stalls(&report)), &json!(report))?;
    match report.error() {
        None => Ok(ExitCode::SUCCESS),
        Some(error) => Err(error.into()),
    }
}

/// Advances the clocks, and shows how far they have come. A remote cluster takes the steps itself, so the progress
/// comes from the nodes' status.
async fn advance_with_progress(controller: &Controller, by_ms: u64) -> Result<ClockReport, Failure> {
    let (unit_ms, unit) =
        if by_ms >= 2 * UnixMillis::DAY_MS { (UnixMillis::DAY_MS, "days") } else { (1000, "seconds") };
    let in_units = |ms: u64| usize::try_from(ms / unit_ms).unwrap_or(usize::MAX);
    let progress = Progress::new(in_units(by_ms), format!("{unit} advanced; waiting for due work and replication"));

    let read_offset_ms = async || {
        let nodes = controller.status().await.ok()?.nodes;
        nodes.iter().filter_map(|node| Some(node.status.as_ref()?.clock_offset_ms)).max()
    };
    let mut start_ms = timeout(PROGRESS_INTERVAL, read_offset_ms()).await.ok().flatten();
    let mut follow = async || -> ! {
        loop {
            sleep(PROGRESS_INTERVAL).await;
            if let Some(offset_ms) = read_offset_ms().await {
                let moved_ms = offset_ms.saturating_sub(*start_ms.get_or_insert(offset_ms));
                progress.set_done(in_units(moved_ms.min(by_ms)));
            }
        }
    };

    tokio::select! {
        report = progress.report_during(controller.advance_clock(by_ms)) => Ok(report?),
        never = follow() => match never {},
    }
}

/// Returns one line for each pair of Regions whose messages the advance has stopped waiting for.
fn describe_stalls(report: &ClockReport) -> String {
    let mut text = String::new();
    for (from, receivers) in &report.stalled {
        for to in receivers {
            text += &format!(
                "messages from {from} to {to} stalled, so their multi-Region keys may have missed rotations or \
                 deletions; `keyrum status` shows the cause\n"
            );
        }
    }
    text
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
