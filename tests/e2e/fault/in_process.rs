//! Tests killing and pausing the nodes of `keyrum dev`. These nodes share one process, but must look to clients and
//! peers like separate processes.

use std::process::Command;

use keyrum_runtime::{BoxStream, World, spawn};
use keyrum_tests::http::RawRequest;
use keyrum_tests::{Dev, keyrum, wait};
use tokio::io::AsyncReadExt as _;

use crate::fault::*;

/// Runs `keyrum <args>` against `dev`. Returns whether it succeeded, and its output.
fn try_run(dev: &Dev, args: &[&str]) -> (bool, String) {
    let mut command = Command::new(keyrum());
    command.args(args).env("KEYRUM_DATA", dev.ready.data());
    let output = command.output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(text).unwrap())
}

/// Runs `keyrum <args>` against `dev`, which must succeed, and returns its output.
fn run_ok(dev: &Dev, args: &[&str]) -> String {
    let (succeeded, text) = try_run(dev, args);
    assert!(succeeded, "{args:?}: {text}");
    text
}

async fn three_nodes() -> Dev {
    Dev::start(&["--regions", FIRST_REGION, "--nodes", "3", "--ephemeral"]).await
}

/// Opens a connection to a node's own KMS API.
async fn connect(dev: &Dev, node: u64) -> BoxStream {
    let node = dev.ready.nodes().find(|known| known.id == node).unwrap();
    let addr = node.api.strip_prefix("http://").unwrap().to_owned();
    World::real().network.connect(&addr).await.unwrap()
}

/// Returns the node ID in a command's output, such as `us-east-1/1 is killed`.
fn node_id_in(text: &str) -> u64 {
    let (_, rest) = text.split_once('/').unwrap();
    rest.split_once(' ').unwrap().0.parse().unwrap()
}

/// Catches a killed node that keeps its connections or ports, or that restarts without its acknowledged writes. Also
/// catches a command that finds a leader when there is none.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_disconnects_and_restarts_from_its_disk() {
    let dev = three_nodes().await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    let key = create_key(&kms, "before").await;
    let mut connections = Vec::new();
    for node in 1..=3 {
        connections.push(connect(&dev, node).await);
    }
    let leader = node_id_in(&run_ok(&dev, &["fault", "kill", "us-east-1/leader"]));
    let mut connection = connections.remove(usize::try_from(leader).unwrap() - 1);
    // The connection must be closed or reset, as if a process had exited.
    let ended = tokio::time::timeout(wait::SHORT, connection.read_u8()).await;
    assert!(ended.expect("the killed node closes the connection").is_err());
    create_key_with_retries(&kms, "without it").await;
    let health = dev.health().await;
    let reason = &health["regions"][FIRST_REGION]["reasons"][leader.to_string()];
    assert_eq!(reason, "killed", "{health}");

    run_ok(&dev, &["fault", "kill", "us-east-1/leader"]);
    // The last node has no quorum, so it cannot become the leader.
    let (succeeded, text) = try_run(&dev, &["fault", "kill", "us-east-1/leader"]);
    assert!(!succeeded && text.contains("has no leader at the moment"), "{text}");
    // The quorum then depends on the restarted node.
    let first_killed = format!("us-east-1/{leader}");
    run_ok(&dev, &["cluster", "restart", &first_killed]);
    wait::until_true("successful DescribeKey", wait::LONG, async || {
        kms.describe_key().key_id(&key).send().await.is_ok()
    })
    .await;
    let healed = run_ok(&dev, &["fault", "heal"]);
    assert!(healed.contains("has restarted; it was killed"), "{healed}");
    assert_eq!(dev.health().await["status"], "ok");
}

/// Catches a paused node that responds, participates in Raft, closes its connections, or does not resume.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_node_responds_only_after_it_resumes() {
    let dev = three_nodes().await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    let paused = node_id_in(&run_ok(&dev, &["fault", "pause", "us-east-1/leader"]));
    let node = dev.ready.nodes().find(|node| node.id == paused).unwrap();
    let paused_client = sdk::client(&node.api, FIRST_REGION, "test");
    let pending = spawn(async move { paused_client.list_keys().send().await });
    create_key_with_retries(&kms, "by the others").await;
    assert!(!pending.is_finished(), "the paused node responded");
    let status = run_ok(&dev, &["cluster", "status"]);
    assert!(status.contains("paused"), "{status}");
    run_ok(&dev, &["cluster", "resume", &format!("us-east-1/{paused}")]);
    let response = tokio::time::timeout(wait::LONG, pending).await.unwrap();
    assert_eq!(response.unwrap().unwrap().keys().len(), 1);
}

/// Catches a node that stopped because of a disk error and that `heal` does not restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_node_is_started_again() {
    let dev = three_nodes().await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    run_ok(&dev, &["fault", "sync-fails", "us-east-1/2"]);
    wait::until_true("stop of node 2", wait::LONG, async || {
        // The fault triggers when the node syncs the next entry.
        create_key_with_retries(&kms, "by the others").await;
        dev.health().await["regions"][FIRST_REGION]["stopped"] == serde_json::json!([2])
    })
    .await;
    let healed = run_ok(&dev, &["fault", "heal"]);
    assert!(healed.contains("us-east-1/2 has restarted"), "{healed}");
    wait::until_true("recovery of node 2", wait::LONG, async || dev.health().await["status"] == "ok").await;
}

/// Catches a reset that leaves nodes killed or paused, and an expiring `--for` that undoes a later fault.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_brings_all_nodes_back() {
    let dev = three_nodes().await;
    run_ok(&dev, &["fault", "kill", "us-east-1/1", "--for", "1s"]);
    wait::until_true("recovery of node 1", wait::LONG, async || dev.health().await["status"] == "ok").await;
    run_ok(&dev, &["fault", "pause", "us-east-1/2"]);
    run_ok(&dev, &["fault", "kill", "us-east-1/3"]);
    let reset = RawRequest::keyrum_route("POST", "reset");
    let response = reset.send(&dev.ready.endpoint).await.unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(dev.health().await["status"], "ok");
    let status = run_ok(&dev, &["fault", "status"]);
    assert!(status.contains("no active faults"), "{status}");
}

/// Catches a kill that acts as a graceful shutdown. A leader that transfers its leadership has a successor before the
/// command returns.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_does_not_transfer_leadership() {
    let dev = three_nodes().await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    // On a busy machine, the other nodes may elect a leader before the test checks, so try several times.
    for _ in 0..10 {
        create_key_with_retries(&kms, "with a leader").await;
        run_ok(&dev, &["fault", "kill", "us-east-1/leader"]);
        if dev.health().await["regions"][FIRST_REGION]["leader"].is_null() {
            return;
        }
        run_ok(&dev, &["fault", "heal"]);
    }
    panic!("every kill was followed immediately by a new leader");
}
