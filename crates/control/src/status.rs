//! Collects the status of every node, for `keyrum cluster status`, the console and the control API.
//!
//! Under `keyrum dev` and `keyrum cluster up`, a *supervisor* runs the nodes and knows the state of their processes.
//! *Standalone* nodes are started individually with `keyrum node` and have no supervisor, so their own responses are
//! the only source of information.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::readiness::CLOCK_SKEW_MAX_MS;
use keyrum_consensus::{NodeStatus, Role};
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_types::{Region, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::ControlError;
use crate::admin_client::AdminClient;
use crate::discovery::RunningCluster;
use crate::discovery::run_file::NodeAddresses;
use crate::process_state::ProcessState;
use crate::supervisor::protocol::ProcessInfo;

/// The largest clock skew between two hosts that is not reported.
const CLOCK_SKEW_MAX: Duration = Duration::from_millis(CLOCK_SKEW_MAX_MS);

/// The state of one node's process, and the status that the node reports.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeReport {
    /// The node, as `REGION/ID`.
    pub node: NodeName,
    /// The state of the node's process, such as `running` or `killed`.
    #[serde(rename = "process")]
    pub process_state: ProcessState,
    /// A problem with the node, such as the error with which it exited.
    #[serde(rename = "said")]
    pub problem: Option<String>,
    /// The node's process ID.
    pub pid: Option<u32>,
    /// The URL of the node's KMS API.
    pub api: String,
    /// The address at which the node listens for its peers.
    pub peer: String,
    /// The URL of the node's admin API.
    pub admin: String,
    /// The node's own directory.
    pub data: PathBuf,
    /// The status that the node reported, or `None` if it does not respond.
    pub status: Option<NodeStatus>,
}

impl NodeReport {
    /// Returns the name of the node's Region.
    pub fn region(&self) -> &str {
        self.node.region.as_str()
    }
}

/// Returns the report of every node, ordered by Region.
pub async fn report(cluster: &RunningCluster) -> Result<Vec<NodeReport>, ControlError> {
    let (processes, world) = (cluster.processes().await?, World::real());
    // Query the nodes concurrently, so that the timeouts of unreachable hosts do not add up.
    let reports = cluster.nodes().into_iter().map(|(name, addresses)| {
        let process_info = processes.get(&name);
        report_node(&world, cluster, name, addresses, process_info)
    });
    Ok(join_all(reports).await)
}

/// Returns the status that best describes a Region without a read from its quorum: that of its latest leader, or else of
/// a running member in the latest term.
///
/// The result may be stale. A command that changes the Region uses a [`RegionClient`](crate::region_client::RegionClient),
/// or has the log check its premise.
pub fn best_informed<'s>(statuses: impl IntoIterator<Item = &'s NodeStatus>) -> Option<&'s NodeStatus> {
    // A partitioned leader does not know that it was replaced. Within a term, the leader with the higher ID is the later.
    statuses.into_iter().max_by_key(|status| {
        (!status.voters.is_empty(), status.stopped.is_none(), status.role == Role::Leader, status.term, status.node)
    })
}

/// Returns the status of a Region's latest leader, if a quorum follows it.
pub fn leader_with_quorum<'s>(statuses: impl IntoIterator<Item = &'s NodeStatus>) -> Option<&'s NodeStatus> {
    best_informed(statuses).filter(|status| status.leads_quorum())
}

/// Returns the statuses of a Region's nodes that have responded.
pub fn statuses_in<'r>(reports: &'r [NodeReport], region: &Region) -> Vec<&'r NodeStatus> {
    reports.iter().filter(|report| report.node.region == *region).flat_map(|report| &report.status).collect()
}

/// Queries a Region's nodes, and returns the [best informed](best_informed) one and its role.
pub async fn best_node(cluster: &RunningCluster, region: &Region) -> Option<(NodeName, Role)> {
    let (processes, world) = (cluster.processes().await, World::real());
    let processes = processes.unwrap_or_default();
    let mut nodes = cluster.nodes_of(region);
    // Skip paused nodes, because requests to them would only time out.
    nodes.retain(|node| processes.get(node).is_none_or(ProcessInfo::is_running));
    let admins = Vec::from_iter(nodes.iter().filter_map(|node| cluster.admin(&world, node)));

    let responses = join_all(admins.iter().map(AdminClient::status)).await;
    let best = best_informed(responses.iter().flatten())?;
    Some((NodeName { region: region.clone(), id: best.node }, best.role))
}

/// Builds one node's report. `process_info` is the supervisor's view of the node's process, or `None` without a
/// supervisor. If the node has several problems, the last one detected is reported.
async fn report_node(
    world: &World,
    cluster: &RunningCluster,
    name: NodeName,
    addresses: &NodeAddresses,
    process_info: Option<&ProcessInfo>,
) -> NodeReport {
    let is_running = process_info.is_none_or(ProcessInfo::is_running);
    let (mut process_state, mut status) = match process_info {
        Some(info) if !is_running => (info.condition.clone(), None),
        Some(info) => (cluster.running_state(), info.status.clone()),
        None => (cluster.running_state(), None),
    };
    let mut pid = process_info.map_or(Some(addresses.pid), |info| info.pid);
    let mut problem = process_info.and_then(|process_info| process_info.last_error.clone());

    // The supervisor already has the status of a node that runs in its own process. Other running nodes are queried.
    if is_running && status.is_none() {
        match AdminClient::for_node(world, addresses).status().await {
            Ok(reported) => status = Some(reported),
            Err(error) if cluster.is_standalone() => {
                process_state = ProcessState::Silent;
                problem = Some(error.to_string());
            }
            Err(_) => {}
        }
    }
    // A standalone node's PID is known only from its status, whose field `process` holds it.
    if cluster.is_standalone() {
        pid = status.as_ref().and_then(|status| status.process);
    }

    // Detect another process on this node's ports, such as a standalone node from a copy of the cluster.
    let responding_pid = status.as_ref().and_then(|status| status.process);
    if let Some(responding_pid) = responding_pid
        && pid.is_some_and(|expected| expected != responding_pid)
    {
        status = None;
        problem =
            Some(format!("another process (PID {responding_pid}) responds on this node's ports; stop that process"));
    }

    if is_running
        && status.is_none()
        && !cluster.is_multi_host()
        && !world.blocking.in_place(|| addresses.data.is_dir())
    {
        problem = Some(format!(
            "the node's directory {} is missing; run `keyrum cluster remove {name}`, then add a node with a new ID",
            addresses.data.display()
        ));
    }
    let clock = status.as_ref().and_then(|status| status.machine_clock);
    if let Some(warning) = clock.and_then(|node_time| clock_skew_warning(node_time, world.clock.now())) {
        problem = Some(warning);
    }

    NodeReport {
        node: name,
        process_state,
        problem,
        pid,
        api: addresses.api.clone(),
        peer: addresses.peer.clone(),
        admin: addresses.admin.clone(),
        data: addresses.data.clone(),
        status,
    }
}

/// Returns a warning if a node's clock differs from this host's clock by more than a minute.
fn clock_skew_warning(node_time: UnixMillis, local_time: UnixMillis) -> Option<String> {
    let skew = Duration::from_secs(node_time.0.abs_diff(local_time.0) / 1000);
    let side = if node_time.0 > local_time.0 { "ahead of" } else { "behind" };
    (skew > CLOCK_SKEW_MAX).then(|| {
        format!(
            "the clock of the node's machine is {} {side} this machine's clock; correct the wrong clock, preferably \
             with NTP. Nodes reject requests whose signature time is off by five minutes or more",
            humantime::format_duration(skew)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a change to the released JSON of `keyrum cluster status`, and a failure to read another version's.
    #[test]
    fn reports_keep_their_json() {
        for (text, state) in [
            ("running", ProcessState::Running),
            ("paused", ProcessState::Paused),
            ("killed", ProcessState::Killed),
            ("stopped", ProcessState::Stopped),
            ("ended (signal: 9 (SIGKILL))", ProcessState::Exited("signal: 9 (SIGKILL)".to_owned())),
            ("in one process", ProcessState::InOneProcess),
            ("silent", ProcessState::Silent),
            ("draining", ProcessState::Unknown("draining".to_owned())),
        ] {
            let json = serde_json::json!({
                "node": "us-east-1/12", "process": text, "said": null, "pid": 7,
                "api": "a", "peer": "p", "admin": "m", "data": "d", "status": null,
            });
            let report = NodeReport::deserialize(&json).unwrap();
            assert_eq!(report.process_state, state);
            assert_eq!(serde_json::json!(report), json);
        }
    }

    /// Catches an unreported clock skew that makes a node reject requests, and a small skew from a slow response that
    /// is reported.
    #[test]
    fn large_clock_skew_is_reported() {
        let now = UnixMillis(1_700_000_000_000);
        let warning = |by_s: i64| {
            let node_time = now.0.checked_add_signed(by_s * 1000).unwrap();
            clock_skew_warning(UnixMillis(node_time), now)
        };
        assert_eq!([warning(0), warning(60), warning(-60)], [None, None, None]);
        assert!(warning(600).unwrap().contains("10m ahead of this machine's clock"));
        assert!(warning(-600).unwrap().contains("10m behind this machine's clock"));
    }
}
