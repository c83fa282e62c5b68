//! The comparison of the Regions with each other, from which every status that a person reads takes its verdict.
//!
//! Each Region of a diverged cluster has a leader and serves requests, so the nodes' own reports cannot show it.

use std::time::Duration;

use keyrum_control::controller::{Controller, LocalCluster};
use keyrum_control::recovery::consistency::ConsistencyReport;
use keyrum_control::status::NodeReport;
use keyrum_terminal::output;

/// How long a comparison may take, unless it is part of a check.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the differences between the Regions of these nodes. A comparison that fails or times out is reported as one.
pub(crate) async fn compare(controller: &Controller, nodes: &[NodeReport], timeout: Duration) -> ConsistencyReport {
    match tokio::time::timeout(timeout, controller.consistency(nodes)).await {
        Ok(Ok(report)) => report,
        Ok(Err(error)) => not_compared(error),
        Err(_) => not_compared(format!("that takes over {} s", timeout.as_secs())),
    }
}

/// Works like [`compare`], for a command that has not queried the nodes yet.
pub(crate) async fn compare_now(controller: &Controller) -> ConsistencyReport {
    match controller.status().await {
        Ok(status) => compare(controller, &status.nodes, TIMEOUT).await,
        Err(error) => not_compared(error),
    }
}

fn not_compared(cause: impl std::fmt::Display) -> ConsistencyReport {
    let problem = format!("the Regions were not compared with each other: {cause}");
    ConsistencyReport { problems: vec![problem], ..ConsistencyReport::default() }
}

/// Prints each difference as a warning.
pub(crate) fn warn(report: &ConsistencyReport) {
    for problem in &report.problems {
        output::print_stderr(&format!("keyrum: warning: {problem}"));
    }
}

/// Warns about the differences in a cluster that has just started.
pub(crate) async fn warn_at_start(cluster: LocalCluster) {
    warn(&compare_now(&Controller::Local(cluster)).await);
}
