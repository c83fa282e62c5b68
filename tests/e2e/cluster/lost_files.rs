//! Tests recovery when files in the data directory are lost or replaced with an older copy: the manifest
//! (`cluster.json`), `run.json` and the certificates. Key files are covered in `lost_keys`.

use std::fs;

use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec, Dev, combined_output, wait};
use rustix::process::Signal;
use serde_json::json;

/// Catches a cluster that silently fails to elect a leader because its manifest is older than its nodes' data,
/// and recovery advice that does not work.
#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_manifest_is_repaired() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    kms.create_key().send().await.unwrap();
    // Save the manifest, replace nodes 1 and 2 with nodes 4 and 5, and put the old manifest back.
    let manifest = cluster.data().join("cluster.json");
    let older = fs::read(&manifest).unwrap();
    for (joins, leaves) in [(4, 1), (5, 2)] {
        cluster.command(&["add", &format!("us-east-1/{joins}")]).await;
        cluster.command(&["remove", &format!("us-east-1/{leaves}")]).await;
    }
    cluster.stop().await;
    fs::write(&manifest, older).unwrap();
    // A removed node leaves a `.left` marker. Delete node 1's, to imitate an older binary that wrote no markers.
    let left = cluster.data().join("us-east-1").join("node-1.left");
    fs::remove_file(left).unwrap();

    cluster.start().await;
    let printed = cluster.output();
    for message in [
        "us-east-1/4 has since been added",
        "us-east-1/5 has since been added",
        "us-east-1/2 has since been removed and will not be started",
    ] {
        assert!(printed.contains(message), "{printed}");
    }
    // Without its marker, node 1 is started, and the operator is advised to remove it.
    let advice = "us-east-1/1: has left its Region's Raft group; run `keyrum cluster remove us-east-1/1` to remove it";
    wait::until_true("advice to remove node 1", wait::SHORT, async || {
        combined_output(&cluster.command(&["status"]).await).contains(advice)
    })
    .await;
    let again = combined_output(&cluster.try_command(&["add", "us-east-1/1"]).await);
    assert!(again.contains("node IDs cannot be reused"), "{again}");
    cluster.command(&["remove", "us-east-1/1"]).await;
    let reports = cluster.wait_for_agreement().await;
    assert_eq!(reports.len(), 3);
    assert_eq!(reports[0].field("voters"), &json!([3, 4, 5]));

    // A running cluster rewrites these files from memory.
    let newest = fs::read(&manifest).unwrap();
    for lost in ["cluster.json", "run.json"] {
        let file = cluster.data().join(lost);
        fs::remove_file(&file).unwrap();
        wait::until_true("rewritten file", wait::SHORT, async || file.exists()).await;
    }
    assert_eq!(fs::read(&manifest).unwrap(), newest);
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    kms.create_key().send().await.unwrap();
}

/// Catches an interrupted `cluster add` that no command can finish, so that the node runs but never becomes a voter,
/// and an error that advises adding another node instead.
#[tokio::test(flavor = "multi_thread")]
async fn rerunning_an_interrupted_add_finishes_it() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let manifest = || fs::read_to_string(cluster.data().join("cluster.json")).unwrap();
    let mut adding = cluster.keyrum("cluster", &["add", "us-east-1/4"]);
    let mut adding = adding.spawn().unwrap();
    wait::until_true("node 4 in the manifest", wait::SHORT, async || manifest().contains("\"id\": 4")).await;
    cluster.signal(Signal::KILL);
    cluster.wait_for_exit(wait::SHORT).await;
    assert!(!adding.wait().unwrap().success());

    cluster.start().await;
    let added = cluster.try_command(&["add", "us-east-1/4"]).await;
    let text = combined_output(&added);
    // The node may have become a voter before the cluster was killed.
    assert!(added.status.success() || text.contains("is already a voter"), "{text}");
    let reports = cluster.wait_for_agreement().await;
    assert_eq!(reports.len(), 4);
    assert_eq!(reports[3].field("voters"), &json!([1, 2, 3, 4]));
    let again = cluster.try_command(&["add", "us-east-1/4"]).await;
    assert!(combined_output(&again).contains("is already a voter in its Region's Raft group"));
}

/// Catches certificates that are lost while the cluster runs, and that no command can regenerate.
#[tokio::test(flavor = "multi_thread")]
async fn lost_certificates_are_regenerated() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    for args in [&["certs", "rotate"][..], &["certs", "rotate", "--authority"]] {
        let previous = cluster.served_fingerprints().await;
        fs::remove_dir_all(cluster.data().join("certs")).unwrap();
        let printed = combined_output(&cluster.command(args).await);
        assert!(printed.contains("the certificate authority (CA) was missing"), "{printed}");
        let report = cluster.certificate_status().await;
        assert_eq!(report["warnings"], json!([]), "{report:#}");
        let now = cluster.served_fingerprints().await;
        assert!(now.iter().zip(&previous).all(|(now, before)| now != before));
        cluster.wait_for_agreement().await;
        kms.create_key().send().await.unwrap();
    }
    cluster.command(&["restart", "us-east-1/2"]).await;
    cluster.wait_for_agreement().await;

    // A node could not start again without its certificate or with a domain key that cannot be unlocked, so `restart`
    // must not stop it.
    let pids = cluster.node_pids();
    let assert_restart_rejected = async |part: &str| {
        let restart = cluster.try_command(&["restart", "us-east-1/2"]).await;
        let text = combined_output(&restart);
        assert!(!restart.status.success() && text.contains(part), "{text}");
        assert!(text.contains("nothing was stopped"), "{text}");
        assert_eq!(cluster.node_pids(), pids);
    };
    fs::remove_dir_all(cluster.data().join("certs")).unwrap();
    assert_restart_rejected("`keyrum cluster certs rotate`").await;
    cluster.command(&["certs", "rotate"]).await;
    let file = cluster.dir().join("passphrase");
    fs::write(&file, "correct horse battery").unwrap();
    let lock = ["lock", "--passphrase-file", file.to_str().unwrap()];
    let locked = cluster.run_keyrum("domain-key", &lock).await;
    assert!(locked.status.success());
    assert_restart_rejected("cannot be unlocked").await;
}

/// Catches a `keyrum dev` that does not rewrite a lost manifest. If it were then killed, it could never start
/// from its data again.
#[tokio::test]
async fn dev_rewrites_a_lost_manifest() {
    let dir = tempfile::tempdir().unwrap();
    let dev = Dev::start(&["--nodes", "1", "--data", dir.path().to_str().unwrap()]).await;
    let files = ["cluster.json", "cluster.spare.json", "run.json"].map(|name| dir.path().join(name));
    let manifest = fs::read(&files[0]).unwrap();
    files.iter().for_each(|file| fs::remove_file(file).unwrap());
    let all_exist = async || files.iter().all(|file| file.exists());
    wait::until_true("rewritten files", wait::SHORT, all_exist).await;
    assert_eq!(fs::read(&files[0]).unwrap(), manifest);
    drop(dev);
}

/// Catches a founding node that is mistaken for one that lost its data because it missed the bootstrap, and one that is
/// admitted again after it has lost its files.
#[tokio::test(flavor = "multi_thread")]
async fn a_founding_node_may_miss_the_first_start() {
    let mut cluster = Cluster::prepare(&ClusterSpec::one_region(3));
    // A dangling link keeps the node from creating its store.
    let node_dir = cluster.data().join("us-east-1/node-3");
    fs::create_dir_all(&node_dir).unwrap();
    std::os::unix::fs::symlink("missing/store", node_dir.join("store")).unwrap();
    cluster.start().await;
    assert!(cluster.status().await[2].status.is_none());
    fs::remove_file(node_dir.join("store")).unwrap();
    cluster.command(&["restart", "us-east-1/3"]).await;
    cluster.wait_for_agreement().await;

    // `cluster.json` does not list the node as started, so only its peers know that it has run.
    cluster.fault(&["kill", "us-east-1/3"]).await;
    fs::remove_dir_all(node_dir.join("store")).unwrap();
    fs::remove_file(node_dir.join("started")).unwrap();
    fs::remove_file(node_dir.with_extension("start")).unwrap();
    cluster.try_command(&["restart", "us-east-1/3"]).await;
    wait::until_true("the node's rejection", wait::SHORT, async || {
        cluster.node_output("us-east-1/3").contains("is a voter in its Region but has no data")
    })
    .await;
}

/// Catches a write that is acknowledged after the data directory was removed, and is gone after a restart.
#[tokio::test(flavor = "multi_thread")]
async fn dev_acknowledges_nothing_after_its_directory_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let dev = Dev::start(&["--data", data.to_str().unwrap(), "--regions", FIRST_REGION]).await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    kms.create_key().send().await.unwrap();

    fs::rename(&data, dir.path().join("trash")).unwrap();
    kms.create_key().send().await.unwrap_err();
    let names_file = async || dev.output().contains("store/log/00000000000000000000: deleted or moved");
    wait::until_true("the file's name in the output", wait::SHORT, names_file).await;
}

/// Catches an idle node that stays ready without its log, and a status that does not name the file.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_node_reports_its_deleted_log() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    cluster.wait_for_agreement().await;
    let log = cluster.data().join("us-east-1/node-2/store/log");
    fs::remove_dir_all(&log).unwrap();

    wait::until_ok(wait::SHORT, async || {
        let status = cluster.try_command(&["status", "--check"]).await;
        let printed = combined_output(&status);
        let is_named = !status.status.success() && printed.contains("node-2/store/log/0");
        is_named.ok_or(printed)
    })
    .await;
}
