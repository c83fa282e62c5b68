//! Tests backups, including their restore to a cluster with different nodes.

use std::process::Output;

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};

/// Returns the specification of a cluster with two Regions of `nodes` nodes each.
fn two_regions(nodes: u64) -> ClusterSpec {
    ClusterSpec { regions: vec![(FIRST_REGION, nodes), (SECOND_REGION, nodes)], ..ClusterSpec::one_region(nodes) }
}

/// Asserts that a command failed and that its standard error contains `part`.
#[track_caller]
fn assert_fails_with(output: &Output, part: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(part), "{output:?}");
}

/// Catches a corrupt or wrongly decrypted backup whose restore leaves files behind, and readable secrets in an
/// encrypted backup. Also catches a restored cluster that lacks a key, cannot replicate, or does not survive a restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_verified_and_restored_on_other_nodes() {
    let mut original = Cluster::up(&two_regions(1)).await;
    let kms = sdk::client(original.endpoint(), FIRST_REGION, "test");
    let key = sdk::create_replicated_key(&kms, SECOND_REGION).await;
    let ciphertext = kms.encrypt().key_id(&key).plaintext(Blob::new("x")).send().await;
    let ciphertext = ciphertext.unwrap().ciphertext_blob.unwrap();
    // Back up the running cluster to an encrypted file, and the stopped cluster to a directory. The passphrase file has
    // a byte order mark and a Windows line ending.
    let path = |name: &str| original.dir().join(name).to_str().unwrap().to_owned();
    let [file, corrupted, directory, passphrase, wrong_passphrase] =
        ["file", "damaged", "directory", "passphrase", "wrong"].map(path);
    std::fs::write(&passphrase, "\u{feff}twelve or more characters\r\n").unwrap();
    std::fs::write(&wrong_passphrase, "another long passphrase").unwrap();
    original.command(&["backup", "--output", &file, "--passphrase-file", &passphrase]).await;
    original.stop().await;
    original.command(&["backup", "--output", &directory]).await;
    // The file reveals no domain key. Create a copy of it with one flipped bit.
    let mut bytes = std::fs::read(&file).unwrap();
    assert!(!String::from_utf8_lossy(&bytes).contains("keyrum-domain-key"));
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&corrupted, bytes).unwrap();

    for backup in [&file, &directory] {
        let mut restored = Cluster::prepare(&two_regions(3));
        let config = restored.config().to_str().unwrap().to_owned();
        let restore = async |backup: &str, passphrase: &str| {
            restored.try_command(&["restore", backup, "--config", &config, "--passphrase-file", passphrase]).await
        };
        assert_fails_with(&restore(&corrupted, &passphrase).await, "damaged");
        assert_fails_with(&restore(&file, &wrong_passphrase).await, "the passphrase is wrong");
        assert!(!restored.data().exists());
        let output = restore(backup, &passphrase).await;
        assert!(output.status.success(), "{output:?}");
        assert_fails_with(&restore(backup, &passphrase).await, "is not empty");
        // The restored cluster works, also after a restart.
        for _ in 0..2 {
            restored.start().await;
            let second_region = sdk::client(restored.endpoint(), SECOND_REGION, "test");
            let decrypts = async || second_region.decrypt().ciphertext_blob(ciphertext.clone()).send().await.is_ok();
            wait::until_true("decryption with the restored replica", wait::LONG, decrypts).await;
            sdk::create_replicated_key(&second_region, FIRST_REGION).await;
            restored.wait_until_settled().await;
            assert_eq!(restored.wait_for_agreement().await.len(), 6);
            restored.stop().await;
        }
    }
}

/// Catches a Region without a quorum that prevents any backup, and a partial backup that is accepted as complete or
/// cannot be restored.
#[tokio::test(flavor = "multi_thread")]
async fn a_partial_backup_keeps_what_remains() {
    const THIRD_REGION: &str = "ap-south-1";
    let regions = vec![(FIRST_REGION, 1), (SECOND_REGION, 3), (THIRD_REGION, 1)];
    let original = Cluster::up(&ClusterSpec { regions, ..two_regions(1) }).await;
    let second_region = sdk::client(original.endpoint(), SECOND_REGION, "test");
    sdk::create_replicated_key(&second_region, FIRST_REGION).await;
    sdk::create_replicated_key(&second_region, THIRD_REGION).await;
    original.wait_until_settled().await;
    original.wait_for_agreement().await;
    // Destroy the second Region's quorum and the third Region's only node.
    for node in ["eu-west-1/1", "eu-west-1/2", "ap-south-1/1"] {
        original.fault(&["kill", node]).await;
    }
    for node in ["eu-west-1/node-1", "eu-west-1/node-2", "ap-south-1/node-1"] {
        std::fs::remove_dir_all(original.data().join(node)).unwrap();
    }
    // In both formats, the backup and the restore each require `--partial`.
    for (name, format) in [("file", &["--archive"][..]), ("directory", &[])] {
        let backup = original.dir().join(name);
        let backup = backup.to_str().unwrap();
        let copy = [&["backup", "--output", backup], format].concat();
        assert_fails_with(&original.try_command(&copy).await, "nothing was copied");
        original.command(&[&copy[..], &["--partial"]].concat()).await;
        let mut restored =
            Cluster::prepare(&ClusterSpec { regions: vec![(FIRST_REGION, 1), (SECOND_REGION, 1)], ..two_regions(1) });
        let config = restored.config().to_str().unwrap().to_owned();
        for flags in [&["--check"][..], &["--config", &config]] {
            assert_fails_with(
                &restored.try_command(&[&["restore", backup], flags].concat()).await,
                "not a complete backup",
            );
            let output = restored.command(&[&["restore", backup, "--partial"], flags].concat()).await;
            let text = String::from_utf8(output.stdout).unwrap();
            for part in ["eu-west-1 (2 keys)", "eu-west-1 had no quorum", "ap-south-1 is omitted"] {
                assert!(text.contains(part), "{text}");
            }
        }
        restored.start().await;
        restored.command(&["remove-region", THIRD_REGION, "--lost", "--yes"]).await;
        restored.command(&["status", "--check"]).await;
    }
}

/// Catches a backup that is written or accepted although its domain key is outdated or belongs to another Region, and a
/// node that reports ready without the active domain key version.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_must_unseal_its_keys() {
    let mut cluster = Cluster::up(&two_regions(1)).await;
    for region in [FIRST_REGION, SECOND_REGION] {
        sdk::client(cluster.endpoint(), region, "test").create_key().send().await.unwrap();
    }
    let [first_key_file, second_key_file] =
        [FIRST_REGION, SECOND_REGION].map(|region| cluster.data().join(region).join("domain.key"));
    let outdated = std::fs::read(&first_key_file).unwrap();
    assert!(cluster.run_keyrum("domain-key", &["rotate", "--region", FIRST_REGION]).await.status.success());
    cluster.stop().await;
    // Remove the record of the active version, so that the files alone do not reveal that the domain key is outdated.
    std::fs::remove_file(first_key_file.with_file_name(".domain.key.seals")).unwrap();
    std::fs::write(&first_key_file, &outdated).unwrap();
    // Give the second Region a domain key of the first.
    let second_key = std::fs::read(&second_key_file).unwrap();
    std::fs::write(&second_key_file, &outdated).unwrap();
    let _ = std::fs::remove_file(second_key_file.with_file_name(".domain.key.seals"));

    // Both the backup and its check report both problems, and succeed only with `--partial`.
    let backup = cluster.dir().join("backup");
    let backup = backup.to_str().unwrap();
    let problems = ["us-east-1 lacks version 2", "eu-west-1 lacks version 1"];
    for format in [&["--archive"][..], &[]] {
        let output = cluster.try_command(&[&["backup", "--output", backup], format].concat()).await;
        problems.iter().for_each(|problem| assert_fails_with(&output, problem));
    }
    cluster.command(&["backup", "--output", backup, "--archive", "--partial"]).await;
    let check = cluster.try_command(&["restore", backup, "--check"]).await;
    problems.iter().for_each(|problem| assert_fails_with(&check, problem));
    cluster.command(&["restore", backup, "--check", "--partial"]).await;

    // Repair only the second Region. The first one's node is then not ready, and an online backup fails too.
    std::fs::write(&second_key_file, second_key).unwrap();
    cluster.start().await;
    let is_reported = async || {
        let status = cluster.try_command(&["status", "--check"]).await;
        !status.status.success() && String::from_utf8_lossy(&status.stdout).contains("no:domain-key")
    };
    wait::until_true("report of the missing domain key", wait::LONG, is_reported).await;
    let online = format!("{backup}.online");
    assert_fails_with(&cluster.try_command(&["backup", "--output", &online, "--archive"]).await, "version 2");
}

/// Catches another Region's locked domain key that is accepted as the right one, and a restore that generates a missing
/// domain key or binds the data to a wrong one.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_never_replaces_a_domain_key() {
    let mut cluster = Cluster::up(&two_regions(1)).await;
    let path = |name: &str| cluster.dir().join(name).to_str().unwrap().to_owned();
    let [backup, passphrase] = ["backup", "passphrase"].map(path);
    std::fs::write(&passphrase, "twelve or more characters").unwrap();
    let locked = cluster.run_keyrum("domain-key", &["lock", "--passphrase-file", &passphrase]).await;
    assert!(locked.status.success(), "{locked:?}");
    cluster.stop().await;
    // The first Region gets the second Region's domain key, and the second has none.
    let key_file = |cluster: &Cluster, region| cluster.data().join(region).join("domain.key");
    std::fs::rename(key_file(&cluster, SECOND_REGION), key_file(&cluster, FIRST_REGION)).unwrap();
    let output = cluster.try_command(&["backup", "--output", &backup, "--archive"]).await;
    assert_fails_with(&output, "a different domain key");
    assert_fails_with(&output, "domain.key of eu-west-1 is missing");
    cluster.command(&["backup", "--output", &backup, "--archive", "--partial"]).await;
    let restored = Cluster::prepare(&two_regions(1));
    restored.command(&["restore", &backup, "--partial"]).await;
    for region in [FIRST_REGION, SECOND_REGION] {
        assert!(!key_file(&restored, region).exists(), "{region}");
    }
}
