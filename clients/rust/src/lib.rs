//! Starts and controls a Keyrum cluster in tests.
//!
//! ```no_run
//! # fn main() -> Result<(), keyrum::Error> {
//! let cluster = keyrum::Cluster::builder()
//!     .regions(["us-east-1", "eu-west-1"])
//!     .nodes(3)
//!     .start()?;
//! let url = cluster.endpoint(); // for the AWS SDK's `endpoint_url`
//! cluster.kill("us-east-1/leader")?;
//! # Ok(())
//! # }
//! ```
//!
//! This crate does not include the `keyrum` binary. Put the binary on `PATH`, or set `KEYRUM_BIN` to its path.
//!
//! Specify a node by Region and ID, such as `us-east-1/2`. Use `us-east-1/leader` for the Region's current leader.
//!
//! Under `keyrum lab explore`, a [`Cluster`] attaches to the explorer's cluster instead of starting a process.

#![allow(
    clippy::disallowed_methods,
    reason = "this crate runs in tests with real time and sockets, never in the simulation"
)]

mod answer;
mod builder;
mod cluster;
mod commands;
mod control;
mod decision;
mod explorer;
mod facts;
mod failover;
mod failure;
mod faults;
mod http;
mod process;
mod protocol;
mod role;
mod workload;

use std::fmt;
use std::io::{self, Write as _};
use std::time::Duration;

pub use answer::Answer;
pub use builder::Builder;
pub use cluster::Cluster;
pub use control::{Call, Message, Snapshot, Step};
pub use decision::{Decision, Denial};
pub use explorer::SetupGuard;
pub use facts::{Facts, Node, Nodes, Stack};
pub use failover::Failover;
pub use faults::{ActiveFault, FaultGuard, OutageMode};
pub use role::Role;
pub use workload::{ServiceCall, Session};

/// How long a cluster may take to start, and how long a reset may wait for another one.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a query at the end of a test may take.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Prints a warning. Unlike `eprintln!`, this also shows it in a test that passes, whose output libtest discards.
fn warn(message: &str) {
    // There is no other place to report a failure to write.
    let _ = writeln!(io::stderr(), "warning: {message}");
}

/// Prints the warnings in the output of a `keyrum` command.
fn forward_warnings(output: &str) {
    let lines = output.lines();
    lines.filter_map(|line| line.strip_prefix("warning: ")).for_each(warn);
}

/// Keyrum failed to start, or a Keyrum command failed. The message gives the cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error(String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}
