//! Tests failing, full and slow disks, and files that are corrupted while a node is down.

use std::time::Duration;

use keyrum_tests::sdk::{self, SdkFailure};
use keyrum_tests::writers::{self, Writers};
use keyrum_tests::{Cluster, ClusterSpec, Dev, wait};
use tokio::time::Instant;

use crate::fault::*;

/// The number of concurrent writers in the tests that run under load.
const WRITERS: usize = 4;

/// Returns the state of a node's process as `keyrum cluster status` shows it, such as `running`.
async fn process_state(cluster: &Cluster, node: &str) -> String {
    let lines = cluster.status().await;
    let line = lines.iter().find(|line| line.node == node).unwrap();
    line.process.clone()
}

/// Catches a node that continues after a failed sync, does not report why it exited, or is not restarted by `heal`.
/// Also catches an acknowledged write that is lost in the process.
#[tokio::test]
async fn a_node_stops_at_a_failed_sync() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let writers = Writers::start("disk", WRITERS, &cluster.clients("test"));
    let leader = cluster.leader().await;
    fault(&cluster, &["sync-fails", &leader, "--after", "2"]).await;
    let ended = async || process_state(&cluster, &leader).await.starts_with("ended");
    wait::until_true("exit of the node", wait::LONG, ended).await;
    let node_log = cluster.node_output(&leader);
    let last = node_log.lines().last().unwrap();
    assert!(last.contains("accepts no more writes"), "{last}");
    wait_for_progress(&writers).await;
    let healed = fault(&cluster, &["heal"]).await;
    assert!(healed.contains("has restarted; it was ended"), "{healed}");
    assert_no_write_is_lost(cluster, writers).await;
}

/// Catches a node that keeps writing to a full disk, does not report why it stopped, or needs a manual restart once
/// there is free space. Also catches an acknowledged write that is lost in the process.
#[tokio::test]
async fn a_node_recovers_when_its_disk_has_free_space() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let writers = Writers::start("room", WRITERS, &cluster.clients("test"));
    for node in [cluster.leader().await, next_node(&cluster.leader().await)] {
        fault(&cluster, &["disk-full", &node, "--after", "2"]).await;
        wait::until_true("report of a full disk", wait::LONG, async || {
            let reason = stop_reason(&cluster, &node).await;
            reason.is_some_and(|reason| reason.contains("disk full"))
        })
        .await;
        assert_eq!(process_state(&cluster, &node).await, "running");
        wait_for_progress(&writers).await;
        fault(&cluster, &["heal"]).await;
        wait::until_true("restart of the node", wait::LONG, async || {
            cluster.node_output(&node).contains("has restarted\n")
        })
        .await;
        wait_until_caught_up(&cluster).await;
    }
    assert_no_write_is_lost(cluster, writers).await;
}

/// Waits until every node has applied what any has applied now. While clients write, the nodes are at the same index
/// only by chance.
async fn wait_until_caught_up(cluster: &Cluster) {
    let goal = cluster.status().await.iter().map(|report| report.number("applied")).max().unwrap();
    let has_caught_up = async || cluster.status().await.iter().all(|report| report.number("applied") >= goal);
    wait::until_true("every node to catch up", wait::LONG, has_caught_up).await;
}

/// Returns the reason that a node reports for having stopped, if it has stopped.
async fn stop_reason(cluster: &Cluster, node: &str) -> Option<String> {
    let lines = cluster.status().await;
    let line = lines.iter().find(|line| line.node == node).unwrap();
    let status = line.status.as_ref()?;
    status["stopped"].as_str().map(str::to_owned)
}

/// Waits until 20 more writes are acknowledged.
async fn wait_for_progress(writers: &Writers) {
    let goal = writers.acknowledged() + 20;
    let goal_reached = async || writers.acknowledged() >= goal;
    wait::until_true("further acknowledged writes", wait::LONG, goal_reached).await;
}

async fn assert_no_write_is_lost(cluster: Cluster, writers: Writers) {
    let histories = writers.stop().await;
    cluster.wait_for_agreement().await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    writers::assert_no_violations("after the faults", &writers::check(&kms, &histories).await);
}

/// The file size limit for the process, in units of 512 bytes.
#[cfg(target_os = "linux")]
const FILE_SIZE_LIMIT: u32 = 8192;

/// Catches a process that the file size limit kills silently, that does not report to callers and operators why it
/// rejects requests, or that does not recover once the limit is raised. Also catches an acknowledged key that is lost
/// in the process.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn dev_recovers_when_its_disk_has_free_space() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let args = ["--ephemeral", "--nodes", "1", "--regions", FIRST_REGION];
    let dev = Dev::start_with_file_size_limit(FILE_SIZE_LIMIT, &args).await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    // Create large keys until a file reaches the limit.
    let description = "x".repeat(8000);
    let mut keys = Vec::new();
    let first_failure = loop {
        let created = kms.create_key().description(&description).send().await;
        match created {
            Ok(created) => keys.push(created.key_metadata.unwrap().key_id),
            Err(error) => break sdk::classify_error(error),
        }
    };
    assert!(!keys.is_empty());
    // Both the health endpoint and the KMS API name the limit.
    let reason = wait::until("reason in the health report", wait::LONG, async || {
        let reasons = dev.health().await["regions"][FIRST_REGION]["reasons"].clone();
        Some(reasons["1"].as_str()?.to_owned())
    })
    .await;
    assert!(reason.contains("file size limit") && reason.contains("ulimit -f"), "{reason}");
    let failure = kms.list_keys().send().await.map_err(sdk::classify_error).unwrap_err();
    let mentions_limit = matches!(&failure, SdkFailure::Service(_, Some(message)) if message.contains("ulimit -f"));
    assert!(mentions_limit, "{failure:?} after {first_failure:?}");

    // Raise the limit of the running process. It must recover with all acknowledged keys.
    let pid = Pid::from_raw(i32::try_from(dev.pid()).unwrap()).unwrap();
    let limit = rustix::process::getrlimit(Resource::Fsize);
    prlimit(Some(pid), Resource::Fsize, Rlimit { current: limit.maximum, ..limit }).unwrap();
    wait::until_true("healthy cluster", wait::LONG, async || dev.health().await["status"] == "ok").await;
    for key in keys {
        kms.describe_key().key_id(key).send().await.unwrap();
    }
    kms.create_key().description(&description).send().await.unwrap();
}

/// Catches a process that fails because its log output cannot be written.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn unwritable_log_output_is_harmless() {
    let dev = Dev::start_with_full_log(&["--ephemeral", "--nodes", "1", "--regions", FIRST_REGION]).await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    create_key(&kms, "untold").await;
    assert_eq!(dev.health().await["status"], "ok");
}

/// Catches a slow disk that delays no write, or a fault that outlasts `heal`.
#[tokio::test]
async fn a_slow_disk_delays_writes() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let node = format!("{FIRST_REGION}/1");
    fault(&cluster, &["slow-disk", "300ms", &node]).await;
    let start = Instant::now();
    create_key(&kms, "slow").await;
    assert!(start.elapsed() >= Duration::from_millis(300));
    wait_for_effect(&cluster, &node, "disk_operations").await;
    let healed = fault(&cluster, &["heal"]).await;
    assert!(healed.contains("disk operations"), "{healed}");
    assert_eq!(active_fault_count(&cluster).await, 0);
}

/// Catches corrupt data that a node serves without noticing, a corruption that is applied to a running node, and a
/// cluster that loses data because one node's files are corrupt.
#[tokio::test]
async fn a_corrupted_node_serves_no_wrong_data() {
    // Each corruption needs a cluster of its own, because two nodes that refuse to start would cost the quorum.
    for (node, corruption, file) in [(1, "flip", "journal"), (2, "tear", "journal"), (3, "flip", "mark")] {
        assert_corruption_does_no_harm(&format!("{FIRST_REGION}/{node}"), corruption, file).await;
    }
}

/// The reason with which a node stops if its log has lost entries that it had acknowledged.
const LOST_ENTRIES: &str = "is older than the node's last acknowledged write";

/// Waits until a node has applied as much as any other, or has exited. Returns whether it has caught up.
async fn catches_up(cluster: &Cluster, node: &str) -> bool {
    let has_exited = async || cluster.status().await.iter().any(|report| report.node == node && report.pid.is_none());
    let has_caught_up = async || {
        let reports = cluster.status().await;
        let applied = |report: &keyrum_tests::NodeReport| report.status.as_ref()?["applied"].as_u64();
        reports.iter().find(|report| report.node == node).and_then(applied) == reports.iter().filter_map(applied).max()
    };

    wait::until_true("the node's recovery or exit", wait::LONG, async || has_exited().await || has_caught_up().await)
        .await;
    !has_exited().await
}

/// Corrupts a node of a new cluster under load, and asserts that the clients see no wrong data.
async fn assert_corruption_does_no_harm(node: &str, corruption: &str, file: &str) {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let writers = Writers::start("flip", WRITERS, &cluster.clients("test"));
    let goal = async || writers.acknowledged() >= 50;
    wait::until_true("data to corrupt", wait::LONG, goal).await;

    let reason = fault_error(&cluster, &[corruption, node, file]).await;
    assert!(reason.contains("nothing was corrupted"), "{reason}");
    assert!(reason.contains("is running"), "{reason}");

    fault(&cluster, &["kill", node]).await;
    let printed = fault(&cluster, &[corruption, node, file]).await;
    assert!(printed.contains("`keyrum fault heal` does not repair the file"), "{printed}");

    // The node refuses to start, or starts and then learns from the leader that it has lost entries, or recovers.
    let healed = cluster.run_keyrum("fault", &["heal"]).await;
    let histories = writers.stop().await;
    if !healed.status.success() {
        let stderr = String::from_utf8(healed.stderr).unwrap();
        assert!(stderr.contains("store/") || stderr.contains(LOST_ENTRIES), "{corruption}: {stderr}");
    } else if catches_up(&cluster, node).await {
        cluster.wait_for_agreement().await;
    } else {
        let output = cluster.node_output(node);
        assert!(output.contains(LOST_ENTRIES), "{corruption}: {output}");
    }

    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    writers::assert_no_violations(&format!("after {corruption}"), &writers::check(&kms, &histories).await);
}

/// Catches a flipped bit in the log that a restarted node does not detect.
#[tokio::test]
async fn a_flipped_bit_in_the_log_is_reported() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let key = create_key(&kms, "kept").await;
    let node = next_node(&cluster.leader().await);
    fault(&cluster, &["kill", &node]).await;
    // `--flip` accepts only the files in the node's store.
    let reason = fault_error(&cluster, &["flip", &node, "../started"]).await;
    assert!(reason.contains("there is no file"), "{reason}");
    let reason = fault_error(&cluster, &["flip", &node, "nothing"]).await;
    assert!(reason.contains("journal, mark, rows, snapshot"), "{reason}");
    // The flipped bit may occasionally be an unused one, so repeat until the restart fails.
    let reason = wait::until("failed restart", wait::LONG, async || {
        fault(&cluster, &["flip", &node, "rows"]).await;
        let output = cluster.try_command(&["restart", &node]).await;
        if !output.status.success() {
            return Some(String::from_utf8(output.stderr).unwrap());
        }
        cluster.wait_for_agreement().await;
        fault(&cluster, &["kill", &node]).await;
        None
    })
    .await;
    assert!(reason.contains("store/log/"), "{reason}");
    let described = kms.describe_key().key_id(&key).send().await.unwrap();
    let description = described.key_metadata.unwrap().description;
    assert_eq!(description.as_deref(), Some("kept"));
}
