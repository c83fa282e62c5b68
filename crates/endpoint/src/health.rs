//! The health endpoints: readiness and liveness.
//!
//! A node's readiness is defined in [`keyrum_consensus::readiness`]. A Region is ready while one of its nodes is.

use std::collections::BTreeMap;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use keyrum_consensus::NodeStatus;
use keyrum_types::{NodeId, Region};
use serde_json::{Map, Value, json};

use crate::hooks::HookResponse;

/// Returns the liveness response. It ignores quorum, disk and clock, because a restart repairs none of them.
pub(crate) fn liveness() -> HookResponse {
    HookResponse { status: 200, json: json!({ "status": "alive" }).to_string() }
}

/// Returns a Region's entry in the readiness response. `down` gives the reason for each node that has no status.
pub fn region_report(
    leader: Option<NodeId>,
    node_count: usize,
    statuses: &[NodeStatus],
    mut down: BTreeMap<NodeId, String>,
) -> Value {
    let mut report = json!({ "leader": leader, "nodes": node_count });
    for status in statuses {
        let id = status.node.to_string();
        if let Some(not_ready) = &status.not_ready {
            report["not_ready"][&id] = json!(not_ready);
        }
        if let Some(error) = &status.audit_trouble {
            report["audit"][&id] = json!(error);
        }
        down.extend(status.stopped.clone().map(|reason| (status.node, reason)));
    }
    report["stopped"] = down.keys().copied().collect();
    if !down.is_empty() {
        report["reasons"] = json!(down);
    }
    report
}

/// Returns the readiness response of a node's own port.
pub(crate) fn node_readiness(status: &NodeStatus) -> HookResponse {
    let (leader, node_count) = (status.leader_with_quorum(), status.voters.len());
    let report = region_report(leader, node_count, std::slice::from_ref(status), BTreeMap::new());
    readiness_response(status.not_ready.is_none(), &json!({ status.region.clone(): report }))
}

/// Returns the readiness response of a whole cluster. `query` fetches one node's status code and body, or `None` if the
/// node does not respond.
///
/// Each Region's entry comes from its first node that reports ready. If there is none, it comes from another node that
/// responded.
pub(crate) async fn cluster_readiness<N, F>(
    regions: impl IntoIterator<Item = (Region, Vec<N>)>,
    query: impl Fn(N) -> F,
) -> HookResponse
where
    F: Future<Output = Option<(u16, Vec<u8>)>>,
{
    let queries = regions.into_iter().map(|(region, nodes)| {
        let mut responses: FuturesUnordered<_> = nodes.into_iter().map(&query).collect();
        async move {
            let mut last = None;
            while let Some(response) = responses.next().await {
                last = response.or(last);
                // One ready node is enough, so do not wait for nodes that are down.
                if last.as_ref().is_some_and(|(status, _)| *status == 200) {
                    break;
                }
            }
            (region, last)
        }
    });

    let mut all_ready = true;
    let mut reports = Map::new();
    for (region, response) in join_all(queries).await {
        // Status 0 means that no node responded.
        let (status, body) = response.unwrap_or_default();
        all_ready &= status == 200;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let mut report = body["regions"][region.as_str()].clone();
        if status == 0 {
            report = json!("no node answers");
        }
        reports.insert(region.to_string(), report);
    }
    readiness_response(all_ready, &Value::Object(reports))
}

fn readiness_response(all_ready: bool, regions: &Value) -> HookResponse {
    let status = if all_ready { "ok" } else { "degraded" };
    HookResponse {
        status: if all_ready { 200 } else { 503 },
        json: json!({ "status": status, "regions": regions }).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an endpoint that reports ready while a Region has no ready node, as when another server has a node's port,
    /// or that waits for nodes that are down.
    #[tokio::test(start_paused = true)]
    async fn a_region_needs_one_ready_node() {
        let [first_region, second_region] = ["us-east-1", "eu-west-1"].map(|name| name.parse::<Region>().unwrap());
        // `nodes` has one array per Region. Each number is one node's status code, and 0 is a node that never responds.
        let check = async |nodes: [[u16; 2]; 2]| {
            let regions = [first_region.clone(), second_region.clone()].into_iter().zip(nodes);
            let regions = regions.map(|(region, nodes)| (region, nodes.to_vec()));
            let readiness = cluster_readiness(regions, |status: u16| async move {
                if status == 0 {
                    std::future::pending::<()>().await;
                }
                Some((status, br#"{"regions":{"us-east-1":"as it says"}}"#.to_vec()))
            });
            readiness.await
        };
        let readiness = check([[503, 200], [200, 0]]).await;
        assert_eq!(readiness.status, 200, "{}", readiness.json);
        // A Region's entry is copied from the node's response.
        assert!(readiness.json.contains("as it says"), "{}", readiness.json);
        assert_eq!(check([[200, 0], [503, 503]]).await.status, 503);
        assert_eq!(check([[200, 0], [404, 404]]).await.status, 503);
    }
}
