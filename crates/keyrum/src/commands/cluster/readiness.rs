//! Readiness in `keyrum cluster status`: the table's column, the causes, and `--check`.

use std::collections::BTreeSet;

use keyrum_consensus::NodeStatus;

use keyrum_control::status::NodeReport;
use keyrum_terminal::output::color::{Text, Tone};

/// Returns the name of the cause if the node is not ready.
pub(crate) fn not_ready_cause(report: &NodeReport) -> Option<&'static str> {
    match &report.status {
        Some(status) => status.not_ready.as_ref().map(|why| why.cause.name()),
        None => Some("down"),
    }
}

/// Returns a node's cell in the READY column.
pub(super) fn cell(report: &NodeReport) -> Text {
    match not_ready_cause(report) {
        None => Tone::Good.paint("yes"),
        Some(cause) => Tone::Bad.paint("no") + format!(":{cause}"),
    }
}

/// Returns everything that keeps a node from serving, each reason once.
pub(super) fn reasons(status: &NodeStatus) -> Vec<String> {
    let errors = [&status.stopped, &status.mutations_stopped, &status.audit_trouble];
    let mut reasons: Vec<_> = errors.into_iter().flatten().cloned().collect();
    if let Some(why) = status.not_ready.as_ref().filter(|why| !reasons.contains(&why.reason)) {
        reasons.push(format!("not ready: {}", why.reason));
    }
    reasons
}

/// Fails unless every node is ready. The error names the nodes that are not ready, and the Regions that have no ready
/// node.
pub(super) fn check(reports: &[NodeReport]) -> Result<(), String> {
    let describe = |report: &NodeReport| Some(format!("{} ({})", report.node, not_ready_cause(report)?));
    let nodes: Vec<_> = reports.iter().filter_map(describe).collect();
    if nodes.is_empty() {
        return Ok(());
    }
    let mut unavailable: BTreeSet<_> = reports.iter().map(NodeReport::region).collect();
    for report in reports.iter().filter(|report| not_ready_cause(report).is_none()) {
        unavailable.remove(report.region());
    }
    let impact = match Vec::from_iter(unavailable).as_slice() {
        [] => "every Region still has a ready node".to_owned(),
        regions => format!("no node is ready in {}", regions.join(", ")),
    };
    Err(format!("not ready: {}; {impact}", nodes.join(", ")))
}
