//! The status of all nodes at one moment, and its two JSON forms.

use keyrum_control::ControlError;
use keyrum_control::discovery::RunningCluster;
use keyrum_control::host::ProcessState;
use keyrum_control::status::{self, NodeReport};
use keyrum_types::Region;
use serde_json::{Value, json};

/// The status of all nodes at one moment.
///
/// A sample is taken every second, but it is converted to full JSON only when a page needs it. The size of that JSON
/// grows with the square of the number of Regions.
pub(crate) struct ClusterSample {
    region_order: Vec<Region>,
    reports: Vec<NodeReport>,
}

impl ClusterSample {
    pub(crate) async fn of(cluster: &RunningCluster) -> Result<Self, ControlError> {
        Ok(Self { region_order: cluster.order.clone(), reports: status::report(cluster).await? })
    }

    /// Returns the Regions with the whole status of each node.
    pub(crate) fn full_json(&self) -> Value {
        self.regions_json(|report| json!(report.status))
    }

    /// Returns the Regions with each node's role, without the counters that change constantly.
    pub(crate) fn roles_json(&self) -> Value {
        self.regions_json(|report| {
            report.status.as_ref().map_or(Value::Null, |status| {
                json!({
                    "not_ready": status.not_ready,
                    "role": status.role,
                    "term": status.term,
                    "leader": status.leader,
                    "stopped": status.stopped,
                    "voters": status.voters,
                    "voter_sets": status.voter_sets,
                })
            })
        })
    }

    /// Groups the nodes by Region. `status` selects the fields of each node's status to include.
    fn regions_json(&self, status: impl Fn(&NodeReport) -> Value) -> Value {
        let regions = self.region_order.iter().map(|name| {
            let reports = self.reports.iter();
            let reports = reports.filter(|report| report.region() == name.as_str());
            let mut region = json!({ "name": name });
            region["nodes"] = reports.map(|report| self.node_json(report, status(report))).collect();
            region
        });
        regions.collect()
    }

    /// Returns one node's JSON: its ID, the state of its process (`condition`), any problem (`trouble`) and `status`.
    fn node_json(&self, report: &NodeReport, status: Value) -> Value {
        // The process of a node that merely does not respond may still be alive, so the node is shown as running.
        let is_running = report.process_state.should_respond();
        let trouble = match &report.problem {
            None if is_running && report.status.is_none() => Some("the node does not respond"),
            problem => problem.as_deref(),
        };
        let mut node = json!({
            "id": report.node.id,
            "condition": if is_running { &ProcessState::Running } else { &report.process_state },
            "trouble": trouble,
        });
        node["status"] = status;
        node
    }
}
