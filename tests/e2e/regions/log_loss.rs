//! Tests a Region that lost part of its log because all of its nodes were restored from an older copy, while the other
//! Regions kept their data.

use std::fs;
use std::process::Command;

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};

fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    let status = Command::new("cp").arg("-r").arg(from).arg(to).status();
    assert!(status.unwrap().success());
}

/// Catches a Region that went back in time without being reported by every status, a ReplicateKey that is acknowledged but never takes
/// effect, and a log that grows with rejected messages. Also catches Regions that cannot resume after
/// `cluster reconcile`, or that lose data which one of them still has.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_restored_from_an_older_copy_is_reported_and_reconciled() {
    let spec = ClusterSpec { regions: vec![(FIRST_REGION, 1), (SECOND_REGION, 1)], ..ClusterSpec::one_region(1) };
    let mut cluster = Cluster::up(&spec).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let key_in_copy = sdk::create_replicated_key(&kms, SECOND_REGION).await;
    cluster.wait_until_settled().await;
    cluster.stop().await;
    let (region_dir, older_copy) = (cluster.data().join(SECOND_REGION), cluster.dir().join("older"));
    copy_dir(&region_dir, &older_copy);
    // The copy lacks these writes: a replica, a primary and a rotation.
    cluster.start().await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let lost_replica = sdk::create_replicated_key(&kms, SECOND_REGION).await;
    let second_region_kms = sdk::client(cluster.endpoint(), SECOND_REGION, "test");
    let lost_primary = sdk::create_replicated_key(&second_region_kms, FIRST_REGION).await;
    let rotated = kms.rotate_key_on_demand().key_id(&key_in_copy).send().await;
    rotated.unwrap();
    wait::until_true("the rotation in the second Region", wait::LONG, async || {
        let listed = second_region_kms.list_key_rotations().key_id(&key_in_copy).send().await;
        listed.is_ok_and(|listed| listed.rotations().len() == 1)
    })
    .await;
    cluster.wait_until_settled().await;
    let encrypted = kms.encrypt().key_id(&key_in_copy).plaintext(Blob::new("new"));
    let encrypted = encrypted.send().await.unwrap().ciphertext_blob.unwrap();

    // Restore the second Region from the copy. The status reports it, and replication fails in both directions.
    cluster.stop().await;
    fs::remove_dir_all(&region_dir).unwrap();
    copy_dir(&older_copy, &region_dir);
    cluster.start().await;

    let mut reports = vec![cluster.output()];
    for (command, args) in
        [("cluster", &["status"][..]), ("status", &[]), ("log", &["show", "--region", SECOND_REGION])]
    {
        reports.push(keyrum_tests::combined_output(&cluster.run_keyrum(command, args).await));
    }
    for printed in reports {
        assert!(
            printed.contains("eu-west-1 has lost writes") && printed.contains("restore the newest data"),
            "{printed}"
        );
        assert!(printed.matches("reconcile").count() == 1 && !printed.contains("is complete"), "{printed}");
    }
    for (from, to) in [(FIRST_REGION, SECOND_REGION), (SECOND_REGION, FIRST_REGION)] {
        let kms = sdk::client(cluster.endpoint(), from, "test");
        let created = kms.create_key().multi_region(true).send().await.unwrap();
        let key = created.key_metadata.unwrap().key_id;
        let replicate = kms.replicate_key().key_id(&key).replica_region(to);
        let error = replicate.send().await.unwrap_err().into_service_error();
        let message = error.to_string();
        assert!(error.is_kms_internal_exception(), "{message}");
        assert!(message.contains("have diverged"), "{message}");
    }

    // The other Region resends the lost replica, the lost primary and the lost key material.
    cluster.command(&["reconcile", SECOND_REGION]).await;
    let second_region_kms = sdk::client(cluster.endpoint(), SECOND_REGION, "test");
    for key in [&key_in_copy, &lost_replica, &lost_primary] {
        wait::until_true("the recovery of a lost key", wait::LONG, async || {
            let described = second_region_kms.describe_key().key_id(key).send().await;
            described.is_ok_and(|described| described.key_metadata.is_some_and(|key| key.enabled))
        })
        .await;
    }
    wait::until_true("the recovery of the lost material", wait::LONG, async || {
        let decrypted = second_region_kms.decrypt().ciphertext_blob(encrypted.clone()).send().await;
        decrypted.is_ok_and(|decrypted| decrypted.plaintext.is_some_and(|text| text.as_ref() == b"new"))
    })
    .await;
    for (from, to) in [(FIRST_REGION, SECOND_REGION), (SECOND_REGION, FIRST_REGION)] {
        let kms = sdk::client(cluster.endpoint(), from, "test");
        sdk::create_replicated_key(&kms, to).await;
    }
    cluster.wait_until_settled().await;
}

/// Catches a reconciliation that leaves a replica and its primary with different material, discards material that was
/// used for encryption, or stops at a Region that is down. Also catches a status that does not name the diverged key.
#[tokio::test(flavor = "multi_thread")]
async fn diverged_material_is_merged() {
    const DOWN: &str = "ap-south-1";
    let spec =
        ClusterSpec { regions: vec![(FIRST_REGION, 1), (DOWN, 1), (SECOND_REGION, 1)], ..ClusterSpec::one_region(1) };
    let mut cluster = Cluster::up(&spec).await;
    let client = |cluster: &Cluster, region| sdk::client(cluster.endpoint(), region, "test");
    let created = client(&cluster, FIRST_REGION).create_key().multi_region(true).send().await;
    let key = created.unwrap().key_metadata.unwrap().key_id;
    let rotate_and_encrypt = async |cluster: &Cluster| {
        let kms = client(cluster, FIRST_REGION);
        kms.rotate_key_on_demand().key_id(&key).send().await.unwrap();
        let rotations = async || kms.list_key_rotations().key_id(&key).send().await.unwrap().rotations().len();
        wait::until_true("the rotation", wait::LONG, async || rotations().await == 1).await;
        let encrypted = kms.encrypt().key_id(&key).plaintext(Blob::new("x")).send().await;
        encrypted.unwrap().ciphertext_blob.unwrap()
    };
    // Copy the primary's Region, and then replicate and rotate the key.
    cluster.stop().await;
    let (region_dir, older_copy) = (cluster.data().join(FIRST_REGION), cluster.dir().join("older"));
    copy_dir(&region_dir, &older_copy);
    cluster.start().await;
    client(&cluster, FIRST_REGION).replicate_key().key_id(&key).replica_region(SECOND_REGION).send().await.unwrap();
    let ciphertext_before_restore = rotate_and_encrypt(&cluster).await;
    cluster.wait_until_settled().await;

    // Restore the copy and rotate again, so that the two members have different material.
    cluster.stop().await;
    fs::remove_dir_all(&region_dir).unwrap();
    copy_dir(&older_copy, &region_dir);
    cluster.start().await;
    let ciphertext_after_restore = rotate_and_encrypt(&cluster).await;
    // The reconciliation fails because a third Region is down, but it still repairs the key.
    cluster.fault(&["kill", "ap-south-1/1"]).await;

    let status = async || String::from_utf8(cluster.command(&["status"]).await.stdout).unwrap();
    assert!(status().await.contains(&key), "{}", status().await);
    let output = cluster.try_command(&["reconcile", FIRST_REGION]).await;
    let [printed, error] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(printed.contains(&key) && error.contains(DOWN) && !output.status.success(), "{output:?}");
    assert!(!status().await.contains(&key));
    for (region, encrypted) in [
        (FIRST_REGION, &ciphertext_before_restore),
        (FIRST_REGION, &ciphertext_after_restore),
        (SECOND_REGION, &ciphertext_before_restore),
        (SECOND_REGION, &ciphertext_after_restore),
    ] {
        client(&cluster, region).decrypt().ciphertext_blob(encrypted.clone()).send().await.unwrap();
    }
}
