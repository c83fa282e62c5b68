//! Tests which nodes the endpoint of `keyrum cluster up` sends requests to.

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Cluster, ClusterSpec, wait};

/// Sends six linearizable reads through the endpoint, and returns the names of the nodes that served any.
async fn serving_nodes(cluster: &Cluster) -> Vec<String> {
    let before = served_reads(cluster).await;
    RawRequest::kms("ListKeys", "{}").repeat(cluster.endpoint(), 6).await;
    let after = served_reads(cluster).await;

    let nodes = cluster.ready().nodes().zip(before.iter().zip(after));
    nodes
        .filter(|(_, (before, after))| *before != after)
        .map(|(node, _)| format!("{FIRST_REGION}/{}", node.id))
        .collect()
}

/// Returns each node's metrics about the reads that it has served.
async fn served_reads(cluster: &Cluster) -> Vec<String> {
    let mut scrape = RawRequest::keyrum_route("GET", "");
    scrape.path = "/metrics".to_owned();

    let mut served = Vec::new();
    for node in cluster.ready().nodes() {
        let metrics = scrape.send(&node.api).await.unwrap().text();
        let counts_reads = |line: &&str| line.starts_with("keyrum_calls_total") && line.contains("ListKeys");
        served.push(metrics.lines().filter(counts_reads).collect());
    }
    served
}

/// Catches an endpoint that does not prefer the leader, and one that hides a follower's fault from its clients, either
/// right after the injection or once the supervisor's announcement of it has expired.
#[tokio::test(flavor = "multi_thread")]
async fn the_leader_is_preferred_unless_a_node_has_a_fault() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let is_leader_preferred = async || serving_nodes(&cluster).await == [cluster.leader().await];
    wait::until_true("preference for the leader", wait::LONG, is_leader_preferred).await;

    let follower = format!("{FIRST_REGION}/follower");
    assert!(cluster.run_keyrum("fault", &["delay", "5ms", &follower, "--clients"]).await.status.success());
    // The announcement lasts for two seconds.
    let injected_at = tokio::time::Instant::now();
    while injected_at.elapsed().as_secs() < 3 {
        let nodes = serving_nodes(&cluster).await;
        assert!(nodes.len() > 1, "only {nodes:?} served after {:?}", injected_at.elapsed());
    }

    assert!(cluster.run_keyrum("fault", &["heal"]).await.status.success());
    wait::until_true("return of the preference", wait::LONG, is_leader_preferred).await;
}
