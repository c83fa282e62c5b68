//! Tests key files that are lost, corrupt or outdated while running nodes still hold the keys in memory.
//!
//! Each Region has two key files. `domain.key` holds the versions of the root key that encrypts (seals) the Region's
//! secrets. `region.key` holds the key pair for which other Regions wrap key material.

use std::fs;
use std::path::PathBuf;
use std::process::Output;

use aws_sdk_kms::Client;
use aws_sdk_kms::primitives::Blob;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, combined_output, wait};
use rustix::process::Signal;

// Values for the `succeeds` parameter of `assert_output`.
const SUCCEEDS: bool = true;
const FAILS: bool = false;

/// Asserts that a command succeeded or failed as `succeeds` specifies, and that its output contains all of `parts`.
#[track_caller]
fn assert_output(output: &Output, succeeds: bool, parts: &[&str]) {
    let text = combined_output(output);
    assert_eq!(output.status.success(), succeeds, "{text}");
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

/// Runs `keyrum domain-key <args>`.
async fn domain_key(cluster: &Cluster, args: &[&str]) -> Output {
    cluster.run_keyrum("domain-key", args).await
}

async fn back_up(cluster: &Cluster, to: &str) -> Output {
    domain_key(cluster, &["backup", "--plain", "--output", to]).await
}

fn key_file(cluster: &Cluster, region: &str) -> PathBuf {
    cluster.data().join(region).join("domain.key")
}

/// Waits until the first Region's domain key file has `count` versions.
async fn wait_for_versions(cluster: &Cluster, count: usize) {
    let file = key_file(cluster, FIRST_REGION);
    wait::until_true("complete key file", wait::SHORT, async || {
        let text = fs::read_to_string(&file).unwrap_or_default();
        text.lines().filter(|line| line.starts_with("version ")).count() == count
    })
    .await;
}

async fn encrypt(kms: &Client) -> Blob {
    let key = kms.create_key().send().await.unwrap().key_metadata.unwrap();
    let encrypt = kms.encrypt().key_id(key.key_id()).plaintext(Blob::new("x"));
    encrypt.send().await.unwrap().ciphertext_blob.unwrap()
}

async fn assert_decrypts(cluster: &Cluster, blob: &Blob) {
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let call = kms.decrypt().ciphertext_blob(blob.clone());
    call.send().await.unwrap();
}

/// Catches keys that are lost at the next restart because running nodes did not rewrite a key file that was deleted or
/// replaced with an older backup. Also catches a backup that succeeds without the active version.
#[tokio::test(flavor = "multi_thread")]
async fn running_nodes_rewrite_lost_key_files() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let path = |name: &str| cluster.dir().join(name).display().to_string();
    let (old_backup, full_backup, rejected_backup) = (path("first"), path("second"), path("third"));
    assert_output(&back_up(&cluster, &old_backup).await, SUCCEEDS, &["version 1"]);
    assert_output(&domain_key(&cluster, &["rotate"]).await, SUCCEEDS, &["version 2"]);
    let blob = encrypt(&sdk::client(cluster.endpoint(), FIRST_REGION, "test")).await;
    // Lose both key files while the cluster runs.
    let file = key_file(&cluster, FIRST_REGION);
    fs::remove_file(&file).unwrap();
    fs::remove_file(file.with_file_name("region.key")).unwrap();
    wait_for_versions(&cluster, 2).await;

    // Restore an older backup. Whether or not a node rewrites the file first, the newest version must survive.
    fs::remove_file(&file).unwrap();
    assert_output(&domain_key(&cluster, &["restore", "--from", &old_backup]).await, SUCCEEDS, &["running nodes add"]);
    wait_for_versions(&cluster, 2).await;
    assert_output(&back_up(&cluster, &full_backup).await, SUCCEEDS, &["versions 1, 2"]);
    // Lose the file just before the cluster stops.
    fs::remove_file(&file).unwrap();
    cluster.stop().await;
    cluster.start().await;
    assert_decrypts(&cluster, &blob).await;
    cluster.stop().await;

    // Lose the file while no node is running that could rewrite it.
    fs::remove_file(&file).unwrap();
    let older = domain_key(&cluster, &["restore", "--from", &old_backup]).await;
    assert_output(
        &older,
        SUCCEEDS,
        &["version 2 of the domain key, which encrypts the Region's keys, is still missing"],
    );
    assert_output(&back_up(&cluster, &rejected_backup).await, FAILS, &["nothing was changed", "lacks version 2"]);
    // The cluster starts and reports the missing version. Restoring the full backup makes the keys usable again.
    cluster.start().await;
    let printed = cluster.output();
    assert!(printed.contains("lacks version 2 of the domain key"), "{printed}");
    wait::until_true("missing-version warning", wait::SHORT, async || {
        let status = combined_output(&cluster.command(&["status"]).await);
        status.contains("no reachable node has version 2")
    })
    .await;
    assert_output(&domain_key(&cluster, &["status"]).await, SUCCEEDS, &["NEITHER in memory nor"]);
    assert_output(&domain_key(&cluster, &["restore", "--from", &full_backup]).await, SUCCEEDS, &["version 2"]);
    wait::until_true("decryption", wait::LONG, async || {
        let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
        let call = kms.decrypt().ciphertext_blob(blob.clone());
        call.send().await.is_ok()
    })
    .await;
}

/// Catches a stop or restart that silently discards the last copy of a Region's keys, keys that cannot be backed up
/// from the memory of running nodes, and secrets that leak into the nodes' output during that backup.
#[tokio::test(flavor = "multi_thread")]
async fn keys_that_exist_only_in_memory_are_not_discarded() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let blob = encrypt(&sdk::client(cluster.endpoint(), FIRST_REGION, "test")).await;
    let file = key_file(&cluster, FIRST_REGION);
    let intact_text = fs::read_to_string(&file).unwrap();
    // Nodes do not overwrite a corrupt file, so the keys now exist only in memory.
    fs::write(&file, "damaged").unwrap();
    let memory_only_warning = "only in the memory of its running nodes";
    wait::until_true("memory-only warning", wait::SHORT, async || {
        combined_output(&cluster.command(&["status"]).await).contains(memory_only_warning)
    })
    .await;
    assert_output(&domain_key(&cluster, &["status"]).await, SUCCEEDS, &["NOT in the domain key file"]);
    // Neither a command nor a first Ctrl-C stops a node.
    let pids = cluster.node_pids();
    for args in [&["restart", "us-east-1/1"][..], &["stop"]] {
        let rejection = cluster.try_command(args).await;
        assert_output(&rejection, FAILS, &["nothing was stopped", memory_only_warning, "backup --running"]);
    }
    cluster.signal(Signal::INT);
    wait::until_true("warning after SIGINT", wait::SHORT, async || {
        cluster.output().contains("To stop anyway, press Ctrl-C or send the signal again")
    })
    .await;
    assert_eq!(cluster.node_pids(), pids);

    // A backup needs `--running`, which fetches the keys from the nodes.
    let to = cluster.dir().join("backup").display().to_string();
    let args = ["backup", "--plain", "--output", &to];
    assert_output(&domain_key(&cluster, &args).await, FAILS, &["cannot be used"]);
    let args = [&args[..], &["--running"]].concat();
    assert_output(&domain_key(&cluster, &args).await, SUCCEEDS, &["version 1"]);
    let secret = intact_text.lines().find_map(|line| line.strip_prefix("version 1 ")?.rsplit(' ').next()).unwrap();
    assert!(fs::read_to_string(&to).unwrap().contains(secret));
    for node in ["us-east-1/1", "us-east-1/2", "us-east-1/3"] {
        assert!(!cluster.node_output(node).contains(secret));
    }

    // Once the corrupt file is moved away, the nodes write the keys again.
    fs::rename(&file, cluster.dir().join("damaged")).unwrap();
    wait::until_true("rewritten key file", wait::SHORT, async || {
        fs::read_to_string(&file).is_ok_and(|text| text == intact_text)
    })
    .await;
    wait::until_true("status without the warning", wait::SHORT, async || {
        !combined_output(&cluster.command(&["status"]).await).contains(memory_only_warning)
    })
    .await;
    cluster.command(&["restart", "us-east-1/1"]).await;
    assert_decrypts(&cluster, &blob).await;
    // This is the second SIGINT, which forces the stop. The cluster must still write the keys before it exits.
    fs::remove_file(&file).unwrap();
    cluster.signal(Signal::INT);
    assert!(cluster.wait_for_exit(wait::SHORT).await.success());
    assert_eq!(fs::read_to_string(&file).unwrap(), intact_text);
}

/// Catches a rotation that waits forever for a version that was lost before it sealed anything, and a Region that
/// blocks the rotation of another Region.
#[tokio::test(flavor = "multi_thread")]
async fn rerunning_an_interrupted_rotation_finishes_it() {
    let spec = ClusterSpec { regions: vec![(FIRST_REGION, 3), (SECOND_REGION, 1)], ..ClusterSpec::one_region(3) };
    let mut cluster = Cluster::up(&spec).await;
    wait::until_true("raised feature level", wait::LONG, async || {
        let log = cluster.run_keyrum("log", &["show", "--region", FIRST_REGION]).await;
        combined_output(&log).contains("FeatureLevelRaised")
    })
    .await;
    // With a node down, the rotation finishes only in the second Region.
    let original_file = fs::read(key_file(&cluster, FIRST_REGION)).unwrap();
    cluster.fault(&["kill", "us-east-1/3"]).await;
    let output = domain_key(&cluster, &["rotate", "--wait", "1s"]).await;
    assert_output(&output, FAILS, &["us-east-1: version 2", "eu-west-1: version 2 of the domain key ("]);
    cluster.stop().await;
    // Lose the first Region's new version. The next rotation must generate it again.
    fs::write(key_file(&cluster, FIRST_REGION), &original_file).unwrap();
    cluster.start().await;
    let output = domain_key(&cluster, &["rotate", "--region", FIRST_REGION]).await;
    assert_output(&output, SUCCEEDS, &["no reachable node has that version", "version 2 of the domain key ("]);

    // A rotation that was waiting for a node is resumed.
    cluster.fault(&["kill", "us-east-1/3"]).await;
    let begin = ["rotate", "--region", FIRST_REGION, "--wait", "1s"];
    assert_output(&domain_key(&cluster, &begin).await, FAILS, &["version 3"]);
    cluster.command(&["restart", "us-east-1/3"]).await;
    let output = domain_key(&cluster, &["rotate", "--region", FIRST_REGION]).await;
    assert!(output.status.success() && !combined_output(&output).contains("version 5"), "{output:?}");
    // The first command covered both Regions, and had finished in one of them.
    let done = "eu-west-1: an earlier run of this command already rotated the domain key to version 2";
    assert_output(&domain_key(&cluster, &["rotate"]).await, SUCCEEDS, &[done]);
}

/// Catches another Region's key file that is backed up as a Region's own, and such a file that a restore from a backup
/// cannot repair.
async fn check_swapped_key_files(cluster: &Cluster) {
    let path = |name: &str| cluster.dir().join(name).display().to_string();
    let back_up = async |name: &str| {
        let args = ["backup", "--plain", "--region", SECOND_REGION, "--output", &path(name)];
        domain_key(cluster, &args).await
    };
    assert_output(&back_up("own").await, SUCCEEDS, &["version 1"]);
    for name in ["region.key", "domain.key"] {
        // Overwrite the second Region's file with the first Region's.
        let [foreign_file, file] = [FIRST_REGION, SECOND_REGION].map(|region| cluster.data().join(region).join(name));
        let own = fs::read(&file).unwrap();
        fs::write(&file, fs::read(&foreign_file).unwrap()).unwrap();
        // The first letters are omitted, because the messages differ in capitalization.
        let changes_nothing = ["othing was changed", "ove it away"];
        assert_output(&back_up("other").await, FAILS, &changes_nothing);
        let restore = ["restore", "--from", &path("own")];
        assert_output(&domain_key(cluster, &restore).await, FAILS, &changes_nothing);
        fs::remove_file(&file).unwrap();
        assert_output(&domain_key(cluster, &restore).await, SUCCEEDS, &["restored the"]);
        assert_eq!(fs::read(&file).unwrap(), own);
    }
}

/// Catches a Region that was locked but is reported as unlocked, so that the operator discards its shares. Also catches
/// a Region that is not locked because locking another Region failed.
#[tokio::test(flavor = "multi_thread")]
async fn lock_reports_the_result_of_each_region() {
    let spec = ClusterSpec {
        regions: vec![(FIRST_REGION, 1), (SECOND_REGION, 1), ("ap-south-1", 1)],
        ..ClusterSpec::one_region(1)
    };
    let mut cluster = Cluster::up(&spec).await;
    cluster.stop().await;
    check_swapped_key_files(&cluster).await;
    let out = cluster.dir().join("shares");
    fs::create_dir(&out).unwrap();
    // An existing share file makes locking fail for the second Region only.
    fs::write(out.join("eu-west-1-share-1.txt"), "of another time").unwrap();
    let args = ["lock", "--shares", "2/3", "--shares-dir", out.to_str().unwrap()];
    let output = domain_key(&cluster, &args).await;
    assert_output(
        &output,
        FAILS,
        &[
            "us-east-1: the domain key is locked",
            "ap-south-1: the domain key is locked",
            "eu-west-1: nothing was changed",
            "Choose another directory with --shares-dir",
            "us-east-1, ap-south-1: the domain key was locked successfully, so keep its passphrase or shares",
        ],
    );
    let locked = |region: &str| {
        let text = fs::read_to_string(key_file(&cluster, region)).unwrap();
        text.contains("\nlock ")
    };
    assert_eq!([FIRST_REGION, SECOND_REGION, "ap-south-1"].map(locked), [true, false, true]);
    let shares = fs::read_dir(&out).unwrap().count();
    assert_eq!(shares, 7, "three shares per locked Region, plus the existing file");
}
