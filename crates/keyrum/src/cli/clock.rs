//! The subcommands and arguments of `keyrum clock`.

use std::time::Duration;

use clap::{Args, Subcommand};
use keyrum_types::Region;

use super::{ClusterSelector, parse_whole_millis};

#[derive(Debug, Subcommand)]
pub(crate) enum Clock {
    /// Move every Region's clock forward permanently (test clusters only)
    ///
    /// Key deletions, expirations and rotations in the skipped time happen in order, each at its due date. Advancing by
    /// a year therefore has the same effect as advancing by a day 365 times.
    ///
    /// If a Region is unreachable or has no quorum, its clock stays behind, and the command reports that Region and
    /// fails. Run `keyrum clock level` when the Region is available again.
    Advance(ClockAdvance),
    /// Move lagging Region clocks forward to match the most advanced one (test clusters only)
    ///
    /// Use this command if a Region was down during `keyrum clock advance`. Rotations, expirations and deletions that
    /// fall due in the skipped time happen immediately.
    Level(ClusterSelector),
    /// Accept a jump of the system clock that has suspended key deletion in a Region with one voter
    ///
    /// Check the system clock first. The Region's clock never goes back, and deletions and expirations that fall due in
    /// the skipped time happen immediately.
    Accept(ClockAccept),
}

#[derive(Debug, Args)]
pub(crate) struct ClockAccept {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Region whose clock is to follow the system clock
    #[arg(value_name = "NAME")]
    pub(crate) region: Region,
}

#[derive(Debug, Args)]
pub(crate) struct ClockAdvance {
    /// Amount of time to skip, such as 8d, 90s, 500ms or 1h30m
    #[arg(value_parser = parse_whole_millis, value_name = "DURATION")]
    pub(crate) by: Duration,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}
