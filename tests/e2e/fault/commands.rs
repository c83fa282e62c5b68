//! Tests the `keyrum fault` commands themselves: the arguments that they reject, their counters and their output.

use keyrum_tests::{Cluster, ClusterSpec, Dev, keyrum, wait};

use crate::fault::*;

/// Catches an invalid target that affects another node, an error that does not list the valid targets, and a rejected
/// fault that stays partly active.
#[tokio::test]
async fn invalid_targets_are_rejected_with_the_valid_ones() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    for (args, expected) in [
        (&["cut", "us-east-1/9"][..], "us-east-1/1, us-east-1/2, us-east-1/3"),
        (&["cut", "us-east-1/1", "us-east-1/9"], "there is no node us-east-1/9"),
        (&["cut", "eu-west-1"], "the cluster has us-east-1"),
        (&["kill", "us-east-1/9"], "there is no node us-east-1/9"),
        (&["sync-fails", "us-east-1/9"], "there is no node us-east-1/9"),
        (&["cut", "us-east-1"], "the only Region"),
        (&["cut", "us-east-1/1", "us-east-1/1"], "specify two different nodes"),
        (&["cut", "us-east-1", "--shape", "ring"], "requires 4 nodes"),
        (&["heal", "7"], "no fault is active"),
    ] {
        let error = fault_error(&cluster, args).await;
        assert!(error.contains(expected), "{args:?}: {error}");
    }
    // A fault that includes a paused node is rejected. No node may get its part of the fault, either now or when the
    // paused node resumes.
    fault(&cluster, &["pause", "us-east-1/2"]).await;
    let error = fault_error(&cluster, &["cut", "us-east-1", "--shape", "halves"]).await;
    assert!(error.contains("(us-east-1/2: "), "{error}");
    fault(&cluster, &["heal"]).await;
    assert_eq!(active_fault_count(&cluster).await, 0);
    // A partition of the whole Region is accepted while one of its nodes is killed.
    fault(&cluster, &["kill", "us-east-1/2"]).await;
    fault(&cluster, &["cut", "us-east-1", "--shape", "bridge"]).await;
    assert_eq!(active_fault_count(&cluster).await, 1);
    fault(&cluster, &["heal"]).await;
    assert_eq!(active_fault_count(&cluster).await, 0);
    assert!(fault(&cluster, &["heal"]).await.contains("no faults to clear"));
}

/// Catches a process that stays killed or paused after `--for` has elapsed, a kill or pause that is not counted, and a
/// `heal` that does not restart or resume a process.
#[tokio::test]
async fn killed_and_paused_nodes_are_brought_back() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let wait_until_running = async |node: &str| {
        let description = format!("running node {node}");
        wait::until_true(&description, wait::LONG, async || {
            let reports = cluster.status().await;
            let report = reports.iter().find(|report| report.node == node).unwrap();
            report.process == "running" && report.status.is_some()
        })
        .await;
    };
    fault(&cluster, &["kill", "us-east-1/1", "--for", "1s"]).await;
    wait_until_running("us-east-1/1").await;
    fault(&cluster, &["pause", "us-east-1/2", "--for", "1s"]).await;
    wait_until_running("us-east-1/2").await;
    // Without `--for`, the faults last until `heal`. The counters include the first kill and pause.
    fault(&cluster, &["kill", "us-east-1/1"]).await;
    fault(&cluster, &["pause", "us-east-1/2"]).await;
    let reports = status(&cluster).await;
    assert_eq!(reports[0]["process"], "killed");
    assert_eq!(reports[0]["kills"], 2);
    assert_eq!(reports[1]["process"], "paused");
    assert_eq!(reports[1]["pauses"], 2);
    let healed = fault(&cluster, &["heal"]).await;
    assert!(healed.contains("us-east-1/1 has restarted; it was killed"), "{healed}");
    assert!(healed.contains("us-east-1/2 has resumed"), "{healed}");
    cluster.wait_for_agreement().await;
}

/// Catches a fault that can be injected into a cluster which is not a test cluster.
#[tokio::test]
async fn only_test_clusters_accept_faults() {
    let spec = ClusterSpec { test_clock: false, ..ClusterSpec::one_region(1) };
    let cluster = Cluster::up(&spec).await;
    for args in [&["sync-fails", "us-east-1/1"][..], &["cut", "us-east-1/1", "--clients"], &["status"]] {
        let error = fault_error(&cluster, args).await;
        assert!(error.contains("test clusters only"), "{args:?}: {error}");
    }
    // The rejected faults have no effect.
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    create_key(&kms, "well").await;
}

/// Catches a `fault heal` that fails after the `fault kill` that advises it, because the cluster is not a test cluster.
#[tokio::test]
async fn any_cluster_heals_a_killed_node() {
    let spec = ClusterSpec { test_clock: false, ..ClusterSpec::one_region(1) };
    let cluster = Cluster::up(&spec).await;
    fault(&cluster, &["kill", "us-east-1/1"]).await;

    let healed = fault(&cluster, &["heal"]).await;
    assert!(healed.contains("us-east-1/1 has restarted; it was killed"), "{healed}");
}

/// Catches a `keyrum dev` that does not support network faults, and a rejected corruption of a running node's files
/// whose error does not name the next step.
#[tokio::test]
async fn dev_supports_network_and_file_faults() {
    let dev = Dev::start(&["--regions", "us-east-1", "--ephemeral"]).await;
    let data = dev.ready.data();
    let run_fault = async |args: &[&str]| {
        let mut command = std::process::Command::new(keyrum());
        command.arg("fault").args(args).arg("--data").arg(&data);
        let output = command.output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8(text).unwrap())
    };
    let (succeeded, text) = run_fault(&["cut", "us-east-1/1"]).await;
    assert!(succeeded, "{text}");
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    create_key_with_retries(&kms, "by the others").await;
    let (succeeded, text) = run_fault(&["status"]).await;
    assert!(succeeded && text.contains("cut from every other node"), "{text}");
    let (succeeded, text) = run_fault(&["flip", "us-east-1/1"]).await;
    assert!(!succeeded && text.contains("first with `keyrum fault kill us-east-1/1`"), "{text}");
    let (succeeded, text) = run_fault(&["heal"]).await;
    assert!(succeeded && text.contains("cleared fault 1 on us-east-1/1"), "{text}");
}
