//! Readiness in `keyrum cluster status`: the table's column, the causes, and `--check`.

use std::collections::BTreeSet;

use keyrum_consensus::NodeStatus;

use super::Line;

impl Line {
    /// Returns the name of the cause if the node is not ready.
    fn cause(&self) -> Option<&'static str> {
        match &self.status {
            Some(status) => status.why_not_ready().map(|why| why.cause.name()),
            None => Some("down"),
        }
    }

    fn region(&self) -> &str {
        self.node.split('/').next().unwrap_or_default()
    }
}

/// Returns a node's cell in the READY column.
pub(super) fn cell(line: &Line) -> String {
    line.cause()
        .map_or_else(|| "yes".to_owned(), |cause| format!("no:{cause}"))
}

/// Returns everything that keeps a node from serving, each reason once.
pub(super) fn reasons(status: &NodeStatus) -> Vec<String> {
    let errors = [
        &status.stopped,
        &status.mutations_stopped,
        &status.audit_trouble,
    ];
    let mut reasons: Vec<_> = errors.into_iter().flatten().cloned().collect();
    if let Some(why) = status
        .why_not_ready()
        .filter(|why| !reasons.contains(&why.reason))
    {
        reasons.push(format!("not ready: {}", why.reason));
    }
    reasons
}

/// Fails unless every node is ready. The error names the other nodes, and the Regions that have no ready node.
pub(super) fn check(lines: &[Line]) -> Result<(), String> {
    let describe = |line: &Line| Some(format!("{} ({})", line.node, line.cause()?));
    let nodes: Vec<_> = lines.iter().filter_map(describe).collect();
    if nodes.is_empty() {
        return Ok(());
    }
    let mut unavailable: BTreeSet<_> = lines.iter().map(Line::region).collect();
    for line in lines.iter().filter(|line| line.cause().is_none()) {
        unavailable.remove(line.region());
    }
    let impact = match Vec::from_iter(unavailable).as_slice() {
        [] => "every Region still has a ready node".to_owned(),
        regions => format!("no node is ready in {}", regions.join(", ")),
    };
    Err(format!("not ready: {}; {impact}", nodes.join(", ")))
}
