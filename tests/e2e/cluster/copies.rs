//! Tests `keyrum cluster backup` to a directory, and clusters that are started from such a copy.

use std::collections::BTreeSet;
use std::path::Path;

use aws_sdk_kms::Client;
use aws_sdk_kms::primitives::Blob;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::steady_load::SteadyLoad;
use keyrum_tests::{Cluster, ClusterSpec, combined_output, wait};

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

fn two_regions() -> ClusterSpec {
    ClusterSpec { regions: vec![(FIRST_REGION, 3), (SECOND_REGION, 3)], ..ClusterSpec::one_region(3) }
}

/// Starts a cluster of the given spec that uses `copy` as its data directory.
async fn start_copy(spec: &ClusterSpec, copy: &Path) -> Cluster {
    let mut cluster = Cluster::prepare(spec);
    std::fs::rename(copy, cluster.data()).unwrap();
    cluster.start().await;
    cluster
}

fn client_for(cluster: &Cluster) -> Client {
    sdk::client(cluster.endpoint(), FIRST_REGION, "test")
}

async fn list_key_ids(kms: &Client) -> BTreeSet<String> {
    let mut pages = kms.list_keys().into_paginator().items().send();
    let mut key_ids = BTreeSet::new();
    while let Some(key) = pages.next().await {
        key_ids.extend(key.unwrap().key_id);
    }
    key_ids
}

/// Catches a copy of a cluster under load that lacks acknowledged writes, has diverged nodes or Regions, or cannot
/// accept new writes. Also catches a copy that is mistaken for the original cluster while both run.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_a_complete_and_independent_cluster() {
    let spec = two_regions();
    let cluster = Cluster::up(&spec).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let load = SteadyLoad::start(cluster.clients("load").into_iter().take(2).collect());
    load.wait_for_calls(20).await;
    // Create multi-Region keys under load, so that the copy may be taken while their replication is in flight.
    let mut replicated_keys = Vec::new();
    for _ in 0..5 {
        replicated_keys.push(sdk::create_replicated_key(&kms, SECOND_REGION).await);
    }
    let blob = kms.encrypt().key_id(&replicated_keys[0]).plaintext(Blob::new("x"));
    let blob = blob.send().await.unwrap().ciphertext_blob.unwrap();
    let keys_before_copy = list_key_ids(&kms).await;

    // The copy must not need this file, because the nodes have the domain key in memory.
    std::fs::remove_file(cluster.data().join(FIRST_REGION).join("domain.key")).unwrap();
    let copy_dir = cluster.dir().join("copy");
    let args = ["backup", "--output", copy_dir.to_str().unwrap()];
    let printed = combined_output(&cluster.command(&args).await);
    assert_contains(&printed, &["a consistent copy", "cluster up --config"]);
    // A second copy to the same directory is rejected.
    assert_contains(&combined_output(&cluster.try_command(&args).await), &["nothing was copied"]);
    load.wait_for_calls(20).await;
    let (calls, failures) = load.stop().await;
    assert!(failures.is_empty(), "of {calls} calls: {failures:#?}");
    let key_after_copy = kms.create_key().send().await.unwrap().key_metadata.unwrap();

    // Start the copy while the original keeps running.
    let copy = start_copy(&spec, &copy_dir).await;
    copy.wait_for_agreement().await;
    copy.wait_until_settled().await;
    let copy_client = sdk::client(copy.endpoint(), FIRST_REGION, "test");
    let copied_keys = list_key_ids(&copy_client).await;
    assert!(keys_before_copy.is_subset(&copied_keys), "{:?}", &keys_before_copy - &copied_keys);
    assert!(!copied_keys.contains(&key_after_copy.key_id));
    // In the copy, every replica becomes enabled, and the first one decrypts the original's ciphertext.
    let replicas = sdk::client(copy.endpoint(), SECOND_REGION, "test");
    for key in &replicated_keys {
        wait::until_true("usable replica key", wait::LONG, async || {
            let call = replicas.decrypt().key_id(key).ciphertext_blob(blob.clone());
            let enabled = replicas.describe_key().key_id(key).send().await;
            let enabled = enabled.is_ok_and(|key| key.key_metadata.is_some_and(|key| key.enabled));
            enabled && (*key != replicated_keys[0] || call.send().await.is_ok())
        })
        .await;
    }
    // The copy accepts writes, and they do not reach the original.
    let key_in_copy = copy_client.create_key().send().await.unwrap().key_metadata.unwrap();
    sdk::create_replicated_key(&copy_client, SECOND_REGION).await;
    copy.wait_until_settled().await;
    assert!(!list_key_ids(&kms).await.contains(&key_in_copy.key_id));
    cluster.wait_for_agreement().await;
    copy.wait_for_agreement().await;
}

/// Catches a copy of a stopped cluster that differs from the original, and a copied node that is mistaken for the
/// original node because it responds on the same ports.
#[tokio::test(flavor = "multi_thread")]
async fn a_copied_node_is_not_mistaken_for_the_original() {
    let spec = ClusterSpec::one_region(3);
    let mut cluster = Cluster::up(&spec).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let key = kms.create_key().send().await.unwrap().key_metadata.unwrap();
    cluster.stop().await;
    let copy_dir = cluster.dir().join("copy");
    let args = ["backup", "--output", copy_dir.to_str().unwrap()];
    // A stopped cluster can be copied only if its domain key file is present.
    let file = cluster.data().join(FIRST_REGION).join("domain.key");
    let aside = cluster.dir().join("key");
    std::fs::rename(&file, &aside).unwrap();
    assert_contains(&combined_output(&cluster.try_command(&args).await), &["domain.key is missing"]);
    std::fs::rename(&aside, &file).unwrap();
    assert_contains(&combined_output(&cluster.command(&args).await), &["cluster up --config"]);
    cluster.start().await;

    // Create a twin of the node with `cp`, so that it has the same name, token and certificates.
    cluster.fault(&["kill", "us-east-1/2"]).await;
    let twin = cluster.dir().join("twin");
    let mut cp = std::process::Command::new("cp");
    let cp_status = cp.arg("-r").arg(cluster.data()).arg(&twin).status().unwrap();
    assert!(cp_status.success());
    let mut node = std::process::Command::new(keyrum_tests::keyrum());
    node.args(["node", "--region", FIRST_REGION, "--node", "2", "--config"]);
    node.arg(cluster.config()).arg("--data").arg(&twin);
    node.stdout(std::process::Stdio::null());
    let mut node = node.spawn().unwrap();
    let twin_listens = async || {
        let reports = cluster.status().await;
        let api = reports[1].api.trim_start_matches("http://").to_owned();
        let world = keyrum_runtime::World::real();
        world.network.connect(&api).await.is_ok()
    };
    wait::until_true("connection to the twin", wait::LONG, twin_listens).await;
    // Wait until the twin has a write that the original node lacks. That must not change the error with which the
    // original's restart fails.
    let reports = cluster.status().await;
    let twin = sdk::client(&reports[1].api, FIRST_REGION, "test");
    let key_after_copy = client_for(&cluster).create_key().send().await.unwrap();
    let key_after_copy = key_after_copy.key_metadata.unwrap();
    wait::until_true("new key on the twin", wait::LONG, async || {
        let describe = twin.describe_key().key_id(key_after_copy.key_id());
        describe.send().await.is_ok()
    })
    .await;
    let output = cluster.try_command(&["restart", "us-east-1/2"]).await;
    node.kill().unwrap();
    node.wait().unwrap();
    assert!(!output.status.success(), "{}", combined_output(&output));
    assert_contains(&combined_output(&output), &["us-east-1/2", "cannot listen"]);
    // The twin may have acknowledged entries that the original node lacks. The original is then too outdated to rejoin,
    // so remove it.
    cluster.command(&["remove", "us-east-1/2"]).await;
    cluster.wait_for_agreement().await;

    // The copy that was taken at the beginning has the first key, and accepts writes.
    let copy = start_copy(&spec, &copy_dir).await;
    let kms = sdk::client(copy.endpoint(), FIRST_REGION, "test");
    kms.describe_key().key_id(key.key_id()).send().await.unwrap();
    kms.create_key().send().await.unwrap();
    copy.wait_for_agreement().await;
}
