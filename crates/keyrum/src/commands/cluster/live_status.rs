//! `keyrum cluster status --watch`: a compact table of the nodes, redrawn once a second.

use std::collections::BTreeMap;

use keyrum_consensus::{NodeStatus, Role};
use keyrum_control::controller::Controller;
use keyrum_control::host::ProcessState;
use keyrum_control::status::NodeReport;
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_terminal::output::color::Text;
use keyrum_terminal::{output, wrap_words};
use tokio::time::Instant;

use super::problems::{describe_broken_channels, describe_problems};
use crate::{Failure, watch};

/// The maximum line width, which fits a standard terminal.
const LINE_WIDTH_MAX: usize = 80;

const HEADINGS: [&str; 8] = ["NODE", "ROLE", "TERM", "APPLIED", "BEHIND", "APPLY/S", "PENDING", "KEYS"];

/// Shows the cluster until an interrupt, or until the output is closed.
pub(super) async fn watch(controller: &Controller) -> Result<(), Failure> {
    let mut previous = AppliedSample::default();
    let render = async || {
        let reports = controller.status().await?.nodes;
        let problems = describe_problems(&reports, World::real().clock.now()) + &describe_broken_channels(&reports);
        let current = AppliedSample::from_reports(&reports);
        let text = table(&reports, &previous, &current) + wrap_lines(&problems);
        previous = current;
        Ok(text)
    };
    let keep_refreshing = true;
    watch::show(keep_refreshing, render).await
}

/// Each node's applied log index at one moment. Two consecutive samples give the APPLY/S column.
#[derive(Default)]
struct AppliedSample {
    at: Option<Instant>,
    applied: BTreeMap<NodeName, u64>,
}

impl AppliedSample {
    fn from_reports(reports: &[NodeReport]) -> Self {
        let applied = reports.iter().filter_map(|report| {
            let applied = report.status.as_ref()?.applied?;
            Some((report.node.clone(), applied))
        });
        Self { at: Some(Instant::now()), applied: applied.collect() }
    }

    /// Returns how many log entries per second `node` has applied since `previous`, or `None` if either sample lacks
    /// the node.
    fn apply_rate(&self, previous: &Self, node: &NodeName) -> Option<u64> {
        let elapsed_ms = self.at?.duration_since(previous.at?).as_millis().max(1);
        let entries = self.applied.get(node)?.saturating_sub(*previous.applied.get(node)?);
        u64::try_from(u128::from(entries) * 1000 / elapsed_ms).ok()
    }
}

/// Returns the table of nodes. A node that reports no status shows its process state instead of a role, or `silent` if
/// its process is running.
fn table(reports: &[NodeReport], previous: &AppliedSample, current: &AppliedSample) -> Text {
    let mut rows = vec![HEADINGS.map(Text::from)];
    for report in reports {
        let Some(status) = &report.status else {
            let mut row = HEADINGS.map(|_| Text::from("-"));
            row[0] = report.node.to_string().into();
            row[1] = if report.process_state.should_respond() {
                ProcessState::Silent.colored()
            } else {
                report.process_state.colored()
            };
            rows.push(row);
            continue;
        };

        // The BEHIND column is relative to the highest commit index that any node of the Region reports.
        let highest_commit = reports
            .iter()
            .filter_map(|report| report.status.as_ref())
            .filter(|other| other.region == status.region)
            .filter_map(|other| other.committed)
            .max();
        let applied = status.applied.unwrap_or(0);
        let rate = current.apply_rate(previous, &report.node);
        let row = [
            report.node.to_string(),
            role(status),
            status.term.to_string(),
            applied.to_string(),
            highest_commit.unwrap_or(0).saturating_sub(applied).to_string(),
            rate.map_or_else(|| "-".to_owned(), |rate| rate.to_string()),
            status.proposing.to_string(),
            status.keys.to_string(),
        ];
        rows.push(row.map(Text::from));
    }
    output::colored_columns(&rows)
}

fn role(status: &NodeStatus) -> String {
    match status.role {
        Role::Leader => "LEADER".to_owned(),
        role => format!("{role:?}").to_lowercase(),
    }
}

/// Wraps text at `LINE_WIDTH_MAX`, and indents the continuation lines.
fn wrap_lines(text: &str) -> String {
    let lines = text.lines().flat_map(|line| wrap_words(line.trim_start().split(' '), LINE_WIDTH_MAX, "  "));
    lines.map(|line| line + "\n").collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node_report(node: u64, applied: u64) -> NodeReport {
        let role = if node == 1 { "leader" } else { "follower" };
        let status = json!({
            "region": "ap-southeast-2", "node": node, "role": role, "term": 1234, "leader": 1,
            "last_log": 123_456_789, "committed": 123_456_789, "applied": applied, "digest": "",
            "digest_index": 0, "voters": [1, 2], "learners": [], "keys": 1_000_000, "region_clock": 0,
            "keys_by_state": {}, "proposing": 0, "leader_changes": 0, "clock_offset_ms": 0, "channels": [],
            "ready": true, "reaches": [1, 2], "clock_skew_ms": 0, "oldest_unsynced_ms": 0, "version": "",
            "supported_feature_level": 0, "feature_level": 0, "election_timeout_ms": 0, "holds_lease": false,
            "voter_sets": [[1, 2]], "history": {"ranges": [], "through": 0, "index_bytes": 0},
        });
        NodeReport {
            node: format!("ap-southeast-2/{node}").parse().unwrap(),
            process_state: ProcessState::Running,
            problem: None,
            pid: None,
            api: String::new(),
            peer: String::new(),
            admin: String::new(),
            data: "data".into(),
            status: serde_json::from_value(status).unwrap(),
        }
    }

    /// Catches a table that is too wide for a standard terminal, and one that does not show that a node lags.
    #[test]
    fn the_table_fits_the_terminal_and_shows_lag() {
        let mut reports = vec![node_report(1, 123_456_789), node_report(2, 123_456_700), node_report(3, 0)];
        reports[2].status = None;
        reports[2].process_state = ProcessState::Killed;
        let current = AppliedSample::from_reports(&reports);
        let table = table(&reports, &AppliedSample::default(), &current);
        assert!(table.lines().all(|line| line.len() <= LINE_WIDTH_MAX), "{table}");
        let rows: Vec<Vec<_>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows[1][1..5], ["LEADER", "1234", "123456789", "0"]);
        assert_eq!(rows[2][1..5], ["follower", "1234", "123456700", "89"]);
        assert_eq!(rows[3][1], "killed");
    }

    /// Catches wrapping that drops words or leaves lines too long.
    #[test]
    fn long_lines_are_wrapped() {
        let text = "word ".repeat(40);
        let wrapped = wrap_lines(&text);
        assert!(wrapped.lines().all(|line| line.len() <= LINE_WIDTH_MAX), "{wrapped}");
        assert_eq!(wrapped.split_whitespace().count(), 40);
        assert!(wrapped.lines().count() >= 3);
    }
}
