//! Tests that health endpoints, request routing, metrics and `cluster status` agree on which nodes are ready.

use std::process::Command;

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Cluster, ClusterSpec, Dev, Node, ReadyFile, keyrum, wait};

use crate::monitoring::metrics::{scrape, sum_samples};

const SUCCESS: i32 = 0;
const FAILURE: i32 = 1;

/// Runs a command against the cluster, checks its exit code, and returns all of its output.
fn run(cluster: &ReadyFile, line: &str, expected_exit_code: i32) -> String {
    let mut command = Command::new(keyrum());
    command.args(line.split(' ')).env("KEYRUM_DATA", cluster.data());
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(expected_exit_code), "{line}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Waits until a node's health endpoint reports `cause` as the reason that the node is not ready. `None` waits until
/// the node is ready.
async fn wait_for_readiness(node: &Node, cause: Option<&str>) {
    let description = format!("cause {cause:?} on node {}", node.id);
    wait::until_true(&description, wait::LONG, async || {
        let Ok(health) = RawRequest::keyrum_route("GET", "health").send(&node.api).await else {
            return false;
        };
        let report = &health.json()["regions"][FIRST_REGION]["not_ready"][node.id.to_string()];
        assert_eq!(health.status, if report.is_null() { 200 } else { 503 });
        report["cause"].as_str() == cause
    })
    .await;
}

/// Clears all faults and waits until every node is ready.
async fn heal(cluster: &ReadyFile) {
    run(cluster, "fault heal", SUCCESS);
    for node in cluster.nodes() {
        wait_for_readiness(node, None).await;
    }
}

/// Returns the leader and the followers.
async fn roles(cluster: &ReadyFile) -> (&Node, Vec<&Node>) {
    let id = wait::until("leader", wait::LONG, async || {
        let health = RawRequest::keyrum_route("GET", "health").send(&cluster.endpoint).await;
        health.unwrap().json()["regions"][FIRST_REGION]["leader"].as_u64()
    })
    .await;
    let (leader, followers): (Vec<_>, _) = cluster.nodes().partition(|node| node.id == id);
    (leader[0], followers)
}

/// Builds a request with the read mode `local`, which needs no quorum.
fn local_read(operation: &str, body: &str) -> RawRequest {
    RawRequest::kms(operation, body).header("x-keyrum-consistency", "local")
}

/// Isolates a follower and then the leader, and checks the reported readiness after each step.
async fn check_quorum_loss(cluster: &ReadyFile) {
    let endpoint = &cluster.endpoint;
    assert_eq!(sum_samples(&scrape(endpoint).await, "keyrum_node_ready", &[]), 3.0);
    run(cluster, "clock advance 30d", SUCCESS);
    run(cluster, "cluster status --check", SUCCESS);

    // With one follower isolated, only that node is not ready.
    let (leader, followers) = roles(cluster).await;
    let isolated = format!("{FIRST_REGION}/{}", followers[0].id);
    run(cluster, &format!("fault cut {isolated}"), SUCCESS);
    wait_for_readiness(followers[0], Some("quorum")).await;
    run(cluster, &format!("health {endpoint}"), SUCCESS);
    let status = run(cluster, "cluster status --check", FAILURE);
    assert!(status.contains(&format!("{isolated}: not ready: no quorum")), "{status}");
    assert!(status.contains("every Region still has"), "{status}");
    // The isolated node never learns of this key. So a long run of successful local reads shows that the endpoint no
    // longer routes requests to that node.
    let key = RawRequest::kms("CreateKey", "{}").send(&leader.api).await.unwrap();
    let body = format!(r#"{{"KeyId":{}}}"#, key.json()["KeyMetadata"]["KeyId"]);
    let describe = local_read("DescribeKey", &body);
    let mut successes = 0;
    wait::until_true("routing around the node", wait::LONG, async || {
        let found = describe.send(endpoint).await.unwrap().status == 200;
        successes = if found { successes + 1 } else { 0 };
        successes == 12
    })
    .await;

    // With the leader isolated too, no node is ready, but liveness checks and local reads still succeed.
    run(cluster, &format!("fault cut {FIRST_REGION}/{}", leader.id), SUCCESS);
    for node in cluster.nodes() {
        wait_for_readiness(node, Some("quorum")).await;
    }
    let metrics = scrape(endpoint).await;
    for name in ["keyrum_leader", "keyrum_node_ready", "keyrum_clock_skew_seconds"] {
        assert_eq!(sum_samples(&metrics, name, &[]), 0.0, "{name}");
    }
    assert_eq!(sum_samples(&metrics, "keyrum_node_not_ready", &["quorum"]), 3.0);
    for url in [endpoint, &leader.api] {
        assert!(run(cluster, &format!("health {url}"), FAILURE).contains("no quorum"));
        run(cluster, &format!("health --live {url}"), SUCCESS);
        let response = local_read("ListKeys", "{}").send(url).await.unwrap();
        assert_eq!(response.status, 200);
    }
    run(cluster, "cluster status", SUCCESS);
    let status = run(cluster, "cluster status --json --check", FAILURE);
    assert!(status.contains("no node is ready in us-east-1"), "{status}");
    heal(cluster).await;
    run(cluster, "cluster status --check", SUCCESS);
}

/// Catches a node without a quorum that is reported as healthy or still receives traffic. Also catches local reads or
/// liveness checks that fail without a quorum.
#[tokio::test(flavor = "multi_thread")]
async fn quorum_loss_in_one_process() {
    let dev = Dev::start(&["--ephemeral", "--regions", FIRST_REGION]).await;
    check_quorum_loss(&dev.ready).await;
}

/// Catches the bugs of `quorum_loss_in_one_process` in a cluster whose endpoint is a proxy for separate node processes.
#[tokio::test(flavor = "multi_thread")]
async fn quorum_loss_across_processes() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    check_quorum_loss(cluster.ready()).await;
}

/// Catches a follower that counts one-way contact, or heartbeats of a leader without a quorum, as quorum contact.
#[tokio::test(flavor = "multi_thread")]
async fn partial_contact_is_not_enough() {
    let dev = Dev::start(&["--ephemeral", "--regions", FIRST_REGION, "--nodes", "5"]).await;
    let cluster = &dev.ready;
    let (_, followers) = roles(cluster).await;
    // Two followers each lose one direction of their traffic.
    for (node, direction) in followers.iter().zip(["in", "out"]) {
        run(cluster, &format!("fault cut {FIRST_REGION}/{} --direction {direction}", node.id), SUCCESS);
    }
    for node in &followers[..2] {
        wait_for_readiness(node, Some("quorum")).await;
    }
    wait_for_readiness(followers[3], None).await;
    // Without a third follower, the leader has no quorum, although the fourth still receives its heartbeats.
    run(cluster, &format!("fault kill {FIRST_REGION}/{}", followers[2].id), SUCCESS);
    wait_for_readiness(followers[3], Some("quorum")).await;
    heal(cluster).await;
}

/// Catches a full or hung disk that goes unnoticed, and a dead Region that vanishes from the metrics.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_depends_on_its_disk() {
    let processes = Cluster::up(&ClusterSpec::one_region(1)).await;
    let cluster = processes.ready();
    let node = cluster.nodes().next().unwrap();
    let metric = async |name| sum_samples(&scrape(&cluster.endpoint).await, name, &[FIRST_REGION]);
    run(cluster, "cluster status --check", SUCCESS);
    assert!(metric("keyrum_disk_free_bytes").await > 0.0);

    run(cluster, "fault disk-full us-east-1/1", SUCCESS);
    wait_for_readiness(node, Some("disk")).await;
    assert_eq!(metric("keyrum_disk_free_bytes").await, 0.0);
    heal(cluster).await;

    run(cluster, "fault slow-disk 60s us-east-1/1", SUCCESS);
    let write = RawRequest::kms("CreateKey", "{}").send(&node.api).await.unwrap();
    assert_eq!(write.status, 500);
    wait_for_readiness(node, Some("lag")).await;
    heal(cluster).await;

    run(cluster, "fault kill us-east-1/1", SUCCESS);
    assert!(run(cluster, "cluster status --check", FAILURE).contains("no:down"));
    assert_eq!(metric("keyrum_region_info").await, 1.0);
}
