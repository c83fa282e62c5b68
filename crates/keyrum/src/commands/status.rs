//! `keyrum status`: summarizes a running cluster, with one line for each Region, each fault, and each difference between
//! the Regions.

use std::process::ExitCode;

use keyrum_consensus::Connectivity;
use keyrum_control::controller::Controller;
use keyrum_control::faults::FaultReport;
use keyrum_control::status::{NodeReport, leader_with_quorum};
use keyrum_terminal::output;
use keyrum_terminal::output::color::{Text, Tone};
use serde_json::json;

use super::cluster::readiness::not_ready_cause;
use crate::{Failure, cli, comparison, selection};

#[derive(Clone, Copy)]
enum RegionStatus {
    Ready,
    Degraded,
    /// The Region serves, but has lost writes that another Region has seen.
    Diverged,
    Unavailable,
    Outage,
}

impl RegionStatus {
    fn serves(self) -> bool {
        matches!(self, Self::Ready | Self::Degraded | Self::Diverged)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Degraded => "degraded",
            Self::Diverged => "diverged",
            Self::Unavailable => "unavailable",
            Self::Outage => "outage",
        }
    }

    fn tone(self) -> Tone {
        match self {
            Self::Ready => Tone::Good,
            Self::Degraded => Tone::Warning,
            Self::Diverged | Self::Unavailable | Self::Outage => Tone::Bad,
        }
    }
}

/// Prints the summary, and fails if a Region cannot serve requests.
pub(crate) async fn run(selector: &cli::ClusterSelector) -> Result<ExitCode, Failure> {
    let (controller, report) = selection::inspect(selector).await?;
    // Only a test cluster can list its faults.
    let faults = controller.faults().await.ok();
    let differences = comparison::compare(&controller, &report.nodes, comparison::TIMEOUT).await;
    let endpoint = selection::endpoint_of(&controller).await?;
    let data = match &controller {
        Controller::Local(local) => Some(std::path::absolute(&local.directory)?.display().to_string()),
        Controller::Remote(_) => None,
    };
    let mut heading = String::new();
    heading.extend(endpoint.iter().map(|url| format!("Endpoint  {url}\n")));
    heading.extend(data.iter().map(|data| format!("Data      {data}\n")));

    let mut by_region = Vec::from_iter(report.nodes.chunk_by(|one, other| one.region() == other.region()));
    let default_region = report.default_region.as_ref().map(|region| region.as_str());
    by_region.sort_by_key(|nodes| Some(nodes[0].region()) != default_region);
    let mut rows = vec![["REGION", "STATUS", "NODES READY", "LEADER"].map(Text::from)];
    let mut regions = Vec::new();
    let mut is_available = true;
    for nodes in by_region {
        let region = nodes[0].region();
        let ready = Vec::from_iter(nodes.iter().filter(|node| not_ready_cause(node).is_none()));
        let mut status = region_status(nodes, ready.len(), faults.as_ref());
        if status.serves() && differences.diverged.contains(&nodes[0].node.region) {
            status = RegionStatus::Diverged;
        }
        is_available &= status.serves();
        let leader = leader_name(nodes, &ready);
        let counts = format!("{}/{}", ready.len(), nodes.len());
        let status_cell = status.tone().paint(status.name());
        rows.push([Text::from(region), status_cell, counts.into(), leader.as_deref().unwrap_or("-").into()]);
        regions.push(json!({
            "region": region, "status": status.name(), "nodes": nodes.len(),
            "nodes_ready": ready.len(), "leader": leader,
        }));
    }
    let mut text = Text::from(heading) + "\n" + output::colored_columns(&rows);

    let summaries = faults.as_ref().map(FaultReport::summaries);
    let mut lines = Vec::from_iter(report.nodes.iter().filter_map(problem_line));
    let active = summaries.iter().flatten();
    lines.extend(active.map(|fault| format!("fault {}: {}\n", fault.number, fault.description).into()));
    if !lines.is_empty() {
        text = lines.into_iter().fold(text + "\n", |text, line| text + line);
    } else if faults.is_some() {
        text += "\nFaults: none\n";
    }
    if !differences.problems.is_empty() {
        text += &format!("\n{}\n", differences.problems.join("\n"));
    }
    let json = json!({
        "endpoint": endpoint, "data": data, "regions": regions, "faults": summaries, "problems": differences.problems,
    });
    output::report(&text, &json)?;
    Ok(if is_available { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the status of the Region of `nodes`, of which `ready_count` are ready.
fn region_status(nodes: &[NodeReport], ready_count: usize, faults: Option<&FaultReport>) -> RegionStatus {
    match ready_count {
        _ if faults.is_some_and(|faults| has_outage(faults, nodes)) => RegionStatus::Outage,
        count if count == 0 || !has_quorum(nodes) => RegionStatus::Unavailable,
        count if count < nodes.len() => RegionStatus::Degraded,
        _ => RegionStatus::Ready,
    }
}

/// Returns the name of the leader of `nodes`, if it is among the `ready` ones.
fn leader_name(nodes: &[NodeReport], ready: &[&NodeReport]) -> Option<String> {
    let id = leader_with_quorum(nodes.iter().flat_map(|node| &node.status))?.node;
    let leader = ready.iter().find(|node| node.node.id == id);
    leader.map(|node| node.node.to_string())
}

/// Returns a line that describes why a node is not ready, or `None` if it is ready.
fn problem_line(node: &NodeReport) -> Option<Text> {
    let cause = not_ready_cause(node)?;
    let problem = match node.status {
        Some(_) => Text::from(format!("not ready ({cause})")),
        None if node.process_state.should_respond() => Text::from("not responding"),
        None => node.process_state.colored(),
    };
    Some(Text::from(format!("{}: ", node.node)) + problem + "\n")
}

/// Returns whether a quorum of a Region's voters responds. The survivors of a quorum loss stay ready for some seconds.
fn has_quorum(nodes: &[NodeReport]) -> bool {
    let statuses = || nodes.iter().filter_map(|node| node.status.as_ref());
    let connectivity = Connectivity::assuming_links(statuses());
    let newest = statuses().max_by_key(|status| status.applied);
    newest.is_some_and(|newest| connectivity.quorum_without(&newest.voter_sets, None).is_some())
}

/// Returns whether the Region of `nodes` has an outage, in which its nodes are ready but receive no requests.
fn has_outage(report: &FaultReport, nodes: &[NodeReport]) -> bool {
    let mut outages = report.faults.iter().filter(|fault| fault.fault == "outage");
    outages.any(|fault| nodes.iter().any(|node| node.node.to_string() == fault.holder))
}
