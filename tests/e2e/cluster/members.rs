//! Tests adding nodes to a Raft group and removing them.

use std::process::Output;

use aws_sdk_kms::Client;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec, NodeReport, wait};
use serde_json::json;

async fn create_keys(kms: &Client, count: usize) {
    for _ in 0..count {
        kms.create_key().send().await.unwrap();
    }
}

/// Installs node 1's certificate for a node that is about to be added. The group then accepts the node as a learner,
/// but can never connect to it.
fn make_unreachable(cluster: &Cluster, id: u64) {
    for extension in ["pem", "key"] {
        let file_of = |id: u64| {
            let name = format!("{FIRST_REGION}-node-{id}.{extension}");
            cluster.data().join("certs").join(name)
        };
        std::fs::copy(file_of(1), file_of(id)).unwrap();
    }
}

/// Waits until a leader reports node `id` as its only learner, and returns that leader's name.
async fn wait_for_learner(cluster: &Cluster, id: u64) -> String {
    wait::until("learner", wait::SHORT, async || {
        let reports = cluster.status().await;
        let mut reports = reports.iter();
        let is_leader_with_learner =
            |report: &&NodeReport| report.field("role") == "leader" && *report.field("learners") == json!([id]);
        reports.find(is_leader_with_learner).map(|report| report.node.clone())
    })
    .await
}

/// Asserts that the cluster consists of `nodes`, and that its group has the voters 1 to 3 and the given `learners`.
async fn assert_members(cluster: &Cluster, nodes: &[u64], learners: &[u64]) {
    let leader = cluster.leader().await;
    let reports = cluster.status().await;
    let names: Vec<_> = nodes.iter().map(|id| format!("{FIRST_REGION}/{id}")).collect();
    let actual: Vec<_> = reports.iter().map(|report| report.node.clone()).collect();
    assert_eq!(actual, names);
    let leader = reports.iter().find(|report| report.node == leader).unwrap();
    assert_eq!(leader.field("voters"), &json!([1, 2, 3]));
    assert_eq!(leader.field("learners"), &json!(learners));
}

/// Asserts that a command failed and that its standard error contains all of `parts`.
#[track_caller]
fn assert_fails_with(output: &Output, parts: &[&str]) {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{output:?}");
    for part in parts {
        assert!(stderr.contains(part), "{part:?} is not in: {stderr}");
    }
}

/// Catches a `cluster add` that fails late and leaves behind a member that cannot be removed or that counts towards the
/// quorum, or a group that accepts no further nodes.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_addition_is_rolled_back() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    create_keys(&kms, 3).await;

    // The new node dies while it is a learner, so the command rolls the addition back.
    make_unreachable(&cluster, 4);
    let kill = async {
        wait_for_learner(&cluster, 4).await;
        cluster.fault(&["kill", "us-east-1/4"]).await;
    };
    let (added, ()) = tokio::join!(cluster.try_command(&["add", "us-east-1/4"]), kill);
    assert_fails_with(&added, &["us-east-1/4 is killed"]);
    assert_members(&cluster, &[1, 2, 3], &[]).await;
    assert!(!cluster.data().join(FIRST_REGION).join("node-4").exists());
    create_keys(&kms, 1).await;

    // This time the voters fail and the new node keeps running, so the cluster must remember the learner.
    make_unreachable(&cluster, 5);
    let kill = async {
        let leader = wait_for_learner(&cluster, 5).await;
        let all = (1..=3).map(|id| format!("{FIRST_REGION}/{id}"));
        let others: Vec<_> = all.filter(|node| *node != leader).collect();
        for node in others.iter().chain([&leader]) {
            cluster.fault(&["kill", node]).await;
        }
    };
    let (added, ()) = tokio::join!(cluster.try_command(&["add", "us-east-1/5"]), kill);
    assert_fails_with(&added, &["only partly added", "cluster remove us-east-1/5"]);
    for id in 1..=3 {
        let node = format!("{FIRST_REGION}/{id}");
        cluster.command(&["restart", &node]).await;
    }
    assert_members(&cluster, &[1, 2, 3, 5], &[5]).await;
    cluster.command(&["remove", "us-east-1/5"]).await;
    assert_members(&cluster, &[1, 2, 3], &[]).await;

    // The group still accepts a healthy node.
    cluster.command(&["add", "us-east-1/6"]).await;
    let reports = cluster.wait_for_agreement().await;
    assert_eq!(reports[3].field("voters"), &json!([1, 2, 3, 6]));
    assert_eq!(reports[3].number("keys"), 4);
    create_keys(&kms, 1).await;
}

/// Catches a membership change without a quorum that hangs, blames the wrong node, or is partly applied.
#[tokio::test(flavor = "multi_thread")]
async fn no_membership_change_starts_without_a_quorum() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let leader = cluster.leader().await;
    let all = [1, 2, 3].map(|id| format!("{FIRST_REGION}/{id}"));
    let others: Vec<_> = all.iter().filter(|node| **node != leader).collect();
    let record = || std::fs::read(cluster.data().join("cluster.json")).unwrap();
    let before = record();

    // With one follower down, the other follower is needed for the quorum and cannot be removed.
    cluster.fault(&["kill", others[0]]).await;
    let needed = cluster.try_command(&["remove", others[1]]).await;
    assert_fails_with(&needed, &["nothing was changed", others[0], "would be needed"]);
    // With both followers down, every change is rejected.
    cluster.fault(&["pause", others[1]]).await;
    for args in [["add", "us-east-1/4"], ["remove", others[0]]] {
        let output = cluster.try_command(&args).await;
        assert_fails_with(&output, &["no quorum", others[0], others[1]]);
    }
    assert_eq!(record(), before);
    assert!(!cluster.data().join(FIRST_REGION).join("node-4").exists());

    cluster.command(&["resume", others[1]]).await;
    cluster.command(&["restart", others[0]]).await;
    cluster.command(&["add", "us-east-1/4"]).await;
    let reports = cluster.wait_for_agreement().await;
    assert_eq!(reports[3].field("voters"), &json!([1, 2, 3, 4]));
}

/// Catches a node that joins without catching up, a group that depends on its initial members, a reused node ID, and a
/// membership change that is lost in a restart.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_join_and_leave() {
    let mut spec = ClusterSpec::one_region(3);
    // Compact the log early, so that the new node needs a snapshot.
    spec.snapshot_entries = 20;
    let mut cluster = Cluster::up(&spec).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    // `write_log_entries` creates one more key, which makes 60.
    create_keys(&kms, 59).await;
    sdk::write_log_entries(&kms, 200).await;
    cluster.command(&["add", "us-east-1/4"]).await;
    let reports = cluster.wait_for_agreement().await;
    assert_eq!(reports.len(), 4);
    for report in &reports {
        assert_eq!(report.field("voters"), &json!([1, 2, 3, 4]), "{report:?}");
        assert_eq!(report.number("keys"), 60);
    }
    let rejection = cluster.try_command(&["add", "us-east-1/4"]).await;
    assert!(!rejection.status.success());

    // Remove the leader, and then one of the initial members.
    let leader = cluster.leader().await;
    let leader_pid = reports.iter().find(|report| report.node == leader).unwrap().pid.unwrap();
    cluster.command(&["remove", &leader]).await;
    assert!(!Cluster::any_running(&[leader_pid]), "the removed node's process is still running");
    create_keys(&kms, 5).await;
    let next = if leader == "us-east-1/1" { "us-east-1/2" } else { "us-east-1/1" };
    cluster.command(&["remove", next]).await;
    create_keys(&kms, 5).await;
    let reports = cluster.wait_for_agreement().await;
    assert_eq!(reports.len(), 2);
    assert!(reports.iter().all(|report| report.number("keys") == 70), "{reports:?}");
    let rejection = cluster.try_command(&["add", &leader]).await;
    let stderr = String::from_utf8_lossy(&rejection.stderr).into_owned();
    assert!(!rejection.status.success() && stderr.contains("never reused"), "{stderr}");

    // The membership survives a restart, and the group can grow again.
    cluster.stop().await;
    cluster.start().await;
    let reports = cluster.wait_for_agreement().await;
    assert_eq!(reports.len(), 2);
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    create_keys(&kms, 1).await;
    cluster.command(&["add", "us-east-1/5"]).await;
    let reports = cluster.wait_for_agreement().await;
    assert!(reports.iter().all(|report| report.number("keys") == 71), "{reports:?}");
    let voters = reports[0].field("voters").as_array().unwrap().len();
    assert_eq!(voters, 3);
    // With three voters again, the group tolerates one failure.
    let leader = cluster.leader().await;
    cluster.fault(&["kill", &leader]).await;
    wait::until_true("write with one of three voters down", wait::LONG, async || kms.create_key().send().await.is_ok())
        .await;
}
