//! `keyrum cluster status`: prints a table of the nodes, their problems, and any differences between the Regions.

use std::pin::pin;
use std::time::Duration;

use keyrum_consensus::NodeStatus;
use keyrum_control::controller::Controller;
use keyrum_control::status::NodeReport;
use keyrum_runtime::World;
use keyrum_terminal::output;
use keyrum_terminal::output::color::Text;

use super::problems::{describe_membership, describe_problems};
use super::{live_status, readiness};
use crate::{Failure, cli, comparison, selection};

/// How long the comparison of the Regions may take with `--check`.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the probe may take before the command says what it is waiting for.
const PROBE_NOTICE_DELAY: Duration = Duration::from_secs(2);

/// Prints the status. With `check`, fails unless every node is a ready voter, the Regions agree, and each would survive
/// the loss of a node.
pub(super) async fn run(args: &cli::Status, check: bool) -> Result<(), Failure> {
    let controller = selection::controller(&args.cluster).await?;
    if args.watch {
        return live_status::watch(&controller).await;
    }

    let reports = controller.status().await?.nodes;
    let mut node_problems = describe_problems(&reports, World::real().clock.now());
    if matches!(&controller, Controller::Local(local) if !local.directory.join("cluster.json").exists()) {
        node_problems.push_str(
            "cluster.json is missing from the data directory. The running cluster rewrites it within a second, \
             or prints why it cannot. The cluster rejects stop requests until the file is restored\n",
        );
    }
    let text = table(&reports) + node_problems;
    output::report_line(&text, &serde_json::to_string_pretty(&reports)?)?;

    let ready = readiness::check(&reports);
    // Compare the Regions if the result is used: for a check that has passed so far, or for the text output.
    let region_differences = match (check && ready.is_ok(), output::is_json()) {
        (true, _) => comparison::compare(&controller, &reports, CHECK_TIMEOUT).await.problems,
        (false, false) => comparison::compare(&controller, &reports, comparison::TIMEOUT).await.problems,
        (false, true) => Vec::new(),
    };
    if !output::is_json() {
        region_differences.iter().try_for_each(|problem| output::print(&format!("{problem}\n")))?;
    }

    if check {
        ready?;
        let membership = describe_membership(&reports);
        let mut problems = membership.lines().chain(region_differences.iter().map(String::as_str));
        if let Some(problem) = problems.next() {
            return Err(format!("every node is ready, but the check failed: {problem}").into());
        }
        probe(&controller).await?;
    }
    Ok(())
}

/// Fails unless each Region serves, and would survive the loss of a node.
async fn probe(controller: &Controller) -> Result<(), Failure> {
    let mut probing = pin!(controller.probe());
    let report = match tokio::time::timeout(PROBE_NOTICE_DELAY, &mut probing).await {
        Ok(report) => report?,
        Err(_) => {
            output::print_stderr("keyrum: waiting for the nodes to test their links and disks");
            probing.await?
        }
    };

    if report.problems.is_empty() {
        Ok(())
    } else {
        Err(format!("the check failed: {}", report.problems.join("\n")).into())
    }
}

const HEADINGS: [&str; 13] = [
    "NODE",
    "PROCESS",
    "ROLE",
    "TERM",
    "LEADER",
    "LOG",
    "COMMITTED",
    "APPLIED",
    "SNAPSHOT",
    "KEYS",
    "DIGEST",
    "VERSION",
    "READY",
];

/// Returns the table of nodes. DIGEST shows a prefix of the state's digest and the log index that it covers. VERSION
/// shows the binary's version and the highest feature level that it supports.
fn table(reports: &[NodeReport]) -> Text {
    let number = |value: Option<u64>| value.map_or_else(|| "-".to_owned(), |n| n.to_string());
    let mut rows = vec![HEADINGS.map(Text::from)];
    for report in reports {
        let cell = |get: &dyn Fn(&NodeStatus) -> String| {
            Text::from(report.status.as_ref().map_or_else(|| "-".to_owned(), get))
        };
        rows.push([
            report.node.to_string().into(),
            report.process_state.colored(),
            cell(&|s| format!("{:?}", s.role).to_lowercase()),
            cell(&|s| s.term.to_string()),
            cell(&|s| number(s.leader)),
            cell(&|s| number(s.last_log)),
            cell(&|s| number(s.committed)),
            cell(&|s| number(s.applied)),
            cell(&|s| number(s.snapshot)),
            cell(&|s| s.keys.to_string()),
            cell(&|s| format!("{}@{}", s.digest.get(..12).unwrap_or(&s.digest), s.digest_index)),
            cell(&|s| format!("{}+level{}", s.version, s.supported_feature_level)),
            readiness::cell(report),
        ]);
    }
    output::colored_columns(&rows)
}
