//! Tests `keyrum cluster force-quorum`, which recovers a Region that has permanently lost a majority of its nodes, and
//! `keyrum cluster unmark-diverged`, which clears a marker that wrongly declares a node's log diverged.

use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec};

/// Catches a Region that cannot continue with its surviving node, a forced quorum that creates a second Raft group
/// although the other nodes were not lost, and a forced quorum that loses the survivor's data.
#[tokio::test(flavor = "multi_thread")]
async fn a_quorum_is_forced_on_the_last_node() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    for _ in 0..5 {
        kms.create_key().send().await.unwrap();
    }
    cluster.wait_for_agreement().await;
    let force_quorum = async |cluster: &Cluster, lost: &str| {
        let args = ["force-quorum", "us-east-1/3", "--lost", lost];
        let output = cluster.try_command(&args).await;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.success(), stderr)
    };
    let assert_rejected = async |cluster: &Cluster, lost: &str, part: &str| {
        let (succeeded, stderr) = force_quorum(cluster, lost).await;
        assert!(!succeeded && stderr.contains(part), "{part:?} is not in: {stderr}");
    };
    // A forced quorum is rejected while the cluster runs, while the lost nodes still have data, while a quorum remains,
    // and for a node that is not a voter.
    let both = "us-east-1/1,us-east-1/2";
    assert_rejected(&cluster, both, "the cluster is running on this data directory").await;
    cluster.stop().await;
    assert_rejected(&cluster, both, "us-east-1/1 is not lost").await;
    for id in [1, 2] {
        let data = cluster.data().join(FIRST_REGION).join(format!("node-{id}"));
        std::fs::remove_dir_all(data).unwrap();
        if id == 1 {
            assert_rejected(&cluster, "us-east-1/1", "2 of 3 voters remain").await;
        }
    }
    assert_rejected(&cluster, "us-east-1/7", "us-east-1/7 is not a voter").await;
    // With two nodes really lost, the forced quorum succeeds, and is safe to rerun.
    for _ in 0..2 {
        let (succeeded, stderr) = force_quorum(&cluster, both).await;
        assert!(succeeded, "{stderr}");
    }

    cluster.start().await;
    let reports = cluster.wait_for_agreement().await;
    assert_eq!(reports.len(), 1, "{reports:?}");
    assert_eq!(reports[0].number("keys"), 5, "{reports:?}");
    cluster.command(&["add", "us-east-1/4"]).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    kms.create_key().send().await.unwrap();
    let reports = cluster.wait_for_agreement().await;
    assert!(reports.iter().all(|report| report.number("keys") == 6));
    assert_eq!(reports[1].field("voters"), &serde_json::json!([3, 4]));
}

/// Catches a forced quorum that rejects, or leaves in the cluster, a lost node that was added while the survivor was
/// down.
#[tokio::test(flavor = "multi_thread")]
async fn a_forced_quorum_removes_nodes_that_the_survivor_never_knew() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    kms.create_key().send().await.unwrap();
    cluster.wait_for_agreement().await;
    cluster.fault(&["kill", "us-east-1/3"]).await;
    cluster.leader().await;
    for node in ["us-east-1/4", "us-east-1/5"] {
        cluster.command(&["add", node]).await;
    }
    cluster.stop().await;
    for id in [1, 2, 4, 5] {
        std::fs::remove_dir_all(cluster.data().join(format!("{FIRST_REGION}/node-{id}"))).unwrap();
    }
    let lost = "us-east-1/1,us-east-1/2,us-east-1/4";
    cluster.command(&["force-quorum", "us-east-1/3", "--lost", lost]).await;
    cluster.start().await;
    let reports = cluster.wait_for_agreement().await;
    assert_eq!(reports.len(), 1, "{reports:?}");
    assert_eq!(reports[0].number("keys"), 1, "{reports:?}");
}

/// Catches a data directory that stays unusable, or loses keys, after an earlier version wrongly marked nodes as
/// diverged.
#[tokio::test(flavor = "multi_thread")]
async fn wrongly_marked_nodes_are_recovered() {
    use keyrum_store::{RealDisk, Store, StoreConfig};

    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    kms.create_key().send().await.unwrap();
    assert!(!cluster.try_command(&["unmark-diverged"]).await.status.success());
    cluster.stop().await;
    // Write the marker to two nodes, with the text that the earlier version used.
    for id in [1, 3] {
        let path = cluster.data().join(format!("{FIRST_REGION}/node-{id}/store"));
        let store = Store::open(RealDisk::shared(), &path, StoreConfig::default()).unwrap();
        let marker = format!("node {id} has carried out the log through 4 (term 2), and the log of node 2");
        store.put_meta("lost", marker.as_bytes()).unwrap();
    }
    // A forced quorum must neither use a marked node as the survivor nor discard the marked nodes.
    for (node, lost) in [("us-east-1/3", "us-east-1/1,us-east-1/2"), ("us-east-1/2", "us-east-1/1,us-east-1/3")] {
        let output = cluster.try_command(&["force-quorum", node, "--lost", lost]).await;
        let advice = String::from_utf8_lossy(&output.stderr);
        assert!(advice.contains("keyrum cluster unmark-diverged"), "{output:?}");
    }
    // The first run recovers both nodes, and the second finds nothing to do.
    for expected in [2, 0] {
        let output = cluster.try_command(&["unmark-diverged"]).await;
        let recovered = String::from_utf8_lossy(&output.stdout).matches("recovered").count();
        assert!(output.status.success() && recovered == expected, "{output:?}");
    }
    cluster.start().await;
    let reports = cluster.wait_for_agreement().await;
    assert_eq!(reports.len(), 3, "{reports:?}");
    assert_eq!(reports[0].number("keys"), 1, "{reports:?}");
}
