//! Tests the rotation of domain keys while the cluster serves requests, and the destruction of old versions.
//!
//! A domain key is the versioned root key under which a Region encrypts (seals) all of its secrets. A new version goes
//! through these *stages*: `announced` while the nodes store it, `active` while it seals new secrets, and `retired`
//! once the next version has replaced it. A version's `sealings` count the secrets that are sealed under it.

use std::collections::BTreeMap;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use aws_sdk_kms::Client;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{
    AlgorithmSpec, DataKeySpec, ExpirationModelType, KeySpec, KeyUsageType, OriginType, WrappingKeySpec,
};
use keyrum_tests::import::wrap;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::writers::{self, Writers};
use keyrum_tests::{Cluster, ClusterSpec, wait};
use serde_json::Value;

// Values for the `succeeds` parameter of `assert_output`.
const SUCCEEDS: bool = true;
const FAILS: bool = false;

/// Asserts that a command succeeded or failed as `succeeds` specifies, and that its output contains all of `parts`.
#[track_caller]
fn assert_output(output: &Output, succeeds: bool, parts: &[&str]) {
    let text = [&output.stdout[..], &output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    assert_eq!(output.status.success(), succeeds, "{text}");
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

/// Runs `keyrum domain-key <args>`.
async fn domain_key(cluster: &Cluster, args: &[&str]) -> Output {
    cluster.run_keyrum("domain-key", args).await
}

/// Returns the status of each version of a Region's domain key by version number, as the Region's nodes report it.
async fn versions(cluster: &Cluster, region: &str) -> Option<BTreeMap<u64, Value>> {
    let output = domain_key(cluster, &["status", "--json", "--region", region]).await;
    let all: Value = serde_json::from_slice(&output.stdout).ok()?;
    let versions = all[region]["versions"].as_array()?.clone();
    let number = |version: &Value| version["version"].as_u64();
    let numbered = versions.into_iter().map(|version| Some((number(&version)?, version)));
    numbered.collect()
}

/// Waits until the versions of a Region's domain key, oldest first, are in `stages`, and every secret is sealed under
/// the newest version.
async fn wait_for_stages(cluster: &Cluster, region: &str, stages: &[&str]) {
    let description = format!("domain key of {region} in the stages {stages:?}");
    wait::until_true(&description, wait::LONG, async || {
        let Some(versions) = versions(cluster, region).await else {
            return false;
        };
        let actual: Vec<_> = versions.values().map(|v| v["stage"].as_str()).collect();
        let old = versions.values().rev().skip(1);
        let old_sealings: u64 = old.filter_map(|version| version["sealings"].as_u64()).sum();
        old_sealings == 0 && actual == stages.iter().map(|stage| Some(*stage)).collect::<Vec<_>>()
    })
    .await;
}

fn read_key_file(cluster: &Cluster, region: &str) -> String {
    std::fs::read_to_string(cluster.data().join(region).join("domain.key")).unwrap()
}

/// One sealed secret of every kind, with the outputs that prove that each secret is unchanged after a rotation.
struct SealedSamples {
    key: String,
    ciphertext: Blob,
    hmac_key: String,
    mac: Blob,
    /// A data key's plaintext and ciphertext.
    data_key: (Blob, Blob),
    /// A key that awaits its imported material.
    import_key: String,
    import_token: Blob,
    wrapped_material: Vec<u8>,
}

impl SealedSamples {
    async fn new(kms: &Client) -> Self {
        let created = kms.create_key().multi_region(true).send().await.unwrap();
        let key = created.key_metadata.unwrap().key_id;
        let plaintext = Blob::new("a plaintext");
        let call = kms.encrypt().key_id(&key).plaintext(plaintext);
        let ciphertext = call.send().await.unwrap().ciphertext_blob.unwrap();
        let call = kms.generate_data_key().key_id(&key);
        let data = call.key_spec(DataKeySpec::Aes256).send().await.unwrap();
        let call = kms.create_key().key_spec(KeySpec::Hmac256);
        let created = call.key_usage(KeyUsageType::GenerateVerifyMac).send().await;
        let hmac = created.unwrap().key_metadata.unwrap().key_id;
        let mac = mac(kms, &hmac).await;
        let call = kms.create_key().origin(OriginType::External);
        let imported = call.send().await.unwrap().key_metadata.unwrap().key_id;
        let call = kms.get_parameters_for_import().key_id(&imported);
        let call = call.wrapping_algorithm(AlgorithmSpec::RsaesOaepSha256);
        let call = call.wrapping_key_spec(WrappingKeySpec::Rsa2048);
        let parameters = call.send().await.unwrap();
        let public = parameters.public_key().unwrap().as_ref();
        Self {
            key,
            ciphertext,
            hmac_key: hmac,
            mac,
            data_key: (data.plaintext.unwrap(), data.ciphertext_blob.unwrap()),
            wrapped_material: wrap("RSAES_OAEP_SHA_256", public, &[9; 32]),
            import_key: imported,
            import_token: parameters.import_token.unwrap(),
        }
    }

    /// Asserts that every node still decrypts the ciphertexts and computes the same MAC.
    async fn check(&self, cluster: &Cluster) {
        for kms in cluster.clients("domain-key") {
            let call = kms.decrypt().ciphertext_blob(self.ciphertext.clone());
            let decrypted = call.send().await.unwrap().plaintext.unwrap();
            assert_eq!(decrypted.as_ref(), b"a plaintext");
            let (plaintext, blob) = &self.data_key;
            let decrypted = kms.decrypt().ciphertext_blob(blob.clone()).send().await;
            assert_eq!(decrypted.unwrap().plaintext.as_ref(), Some(plaintext));
            assert_eq!(mac(&kms, &self.hmac_key).await, self.mac);
        }
    }

    /// Imports key material with the import token that was issued before the rotation.
    async fn import(&self, kms: &Client) {
        let call = kms.import_key_material().key_id(&self.import_key);
        let call = call.import_token(self.import_token.clone());
        let call = call.encrypted_key_material(Blob::new(self.wrapped_material.clone()));
        let call = call.expiration_model(ExpirationModelType::KeyMaterialDoesNotExpire);
        call.send().await.unwrap();
    }
}

async fn mac(kms: &Client, key: &str) -> Blob {
    let call = kms.generate_mac().key_id(key).message(Blob::new("x"));
    let call = call.mac_algorithm("HMAC_SHA_256".into());
    call.send().await.unwrap().mac.unwrap()
}

/// Catches a version that becomes active before every node has it, a request that fails because of a rotation, and a
/// secret that is not resealed or that changes. Also catches a version that is destroyed while a node or a caller needs
/// it, a destroyed version that stays in a file, and a node that cannot restart without that version.
#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_waits_for_every_node_and_fails_no_request() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "domain-key");
    let samples = SealedSamples::new(&kms).await;
    let writer_client = cluster.clients("111122223333").swap_remove(0);
    let background_writers = Writers::start("rotation", 3, std::slice::from_ref(&writer_client));
    let original_key_file = read_key_file(&cluster, FIRST_REGION);

    // Wait for the newest feature level now, because it cannot be raised while a node is down.
    wait::until_true("raised feature level", wait::LONG, async || {
        let log = cluster.run_keyrum("log", &["show", "--region", FIRST_REGION]).await;
        String::from_utf8_lossy(&log.stdout).contains("FeatureLevelRaised")
    })
    .await;

    // While a node is down, the rotation must wait for it.
    let leader = cluster.leader().await;
    let nodes = ["us-east-1/1", "us-east-1/2", "us-east-1/3"];
    let down_node = *nodes.iter().find(|node| **node != leader).unwrap();
    cluster.fault(&["kill", down_node]).await;
    let down_node_id = &down_node[down_node.len() - 1..];
    let output = domain_key(&cluster, &["rotate", "--wait", "2s"]).await;
    let waiting_message = format!("is waiting for nodes {down_node_id} to store it");
    assert_output(&output, FAILS, &[&waiting_message, "continues in the background"]);
    let before = versions(&cluster, FIRST_REGION).await.unwrap();
    assert_eq!(before[&1]["stage"], "active");
    assert_eq!((&before[&2]["stage"], &before[&2]["sealings"]), (&"announced".into(), &0.into()));
    kms.create_key().send().await.unwrap();
    // Version 1 is still active, so it cannot be destroyed.
    assert_output(&domain_key(&cluster, &["destroy", "1"]).await, FAILS, &["version 1", "active"]);

    // From here on, all nodes are up, so only the rotation can make a request fail.
    cluster.command(&["restart", down_node]).await;
    cluster.wait_for_agreement().await;
    let stop = Arc::new(AtomicBool::new(false));
    let calls = Arc::new(AtomicU64::new(0));
    let caller = keyrum_runtime::spawn({
        let (kms, key, stop, calls) = (kms.clone(), samples.key.clone(), stop.clone(), calls.clone());
        async move {
            while !stop.load(Ordering::Relaxed) {
                let call = kms.encrypt().key_id(&key).plaintext(Blob::new("x"));
                let blob = call.send().await.unwrap().ciphertext_blob.unwrap();
                kms.decrypt().ciphertext_blob(blob).send().await.unwrap();
                kms.create_key().send().await.unwrap();
                calls.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    wait_for_stages(&cluster, FIRST_REGION, &["retired", "active"]).await;
    let done = calls.load(Ordering::Relaxed);
    wait::until_true("further calls after the rotation", wait::LONG, async || calls.load(Ordering::Relaxed) > done + 5)
        .await;
    stop.store(true, Ordering::Relaxed);
    caller.await.unwrap();
    samples.check(&cluster).await;
    samples.import(&kms).await;

    // A version cannot be destroyed while callers may hold import tokens that need it.
    let output = domain_key(&cluster, &["destroy", "1"]).await;
    assert_output(&output, FAILS, &["import tokens", "Nothing was changed"]);
    // Let the tokens expire. The destruction still waits for a node that is down.
    let advanced = cluster.run_keyrum("clock", &["advance", "1d"]).await;
    assert!(advanced.status.success());
    cluster.fault(&["kill", down_node]).await;
    let output = domain_key(&cluster, &["destroy", "1", "--wait", "2s"]).await;
    assert_output(&output, FAILS, &["to purge the log entries that use it", down_node_id]);
    assert!(read_key_file(&cluster, FIRST_REGION).contains("version 1 "));
    cluster.command(&["restart", down_node]).await;
    let output = domain_key(&cluster, &["destroy", "1"]).await;
    assert_output(&output, SUCCEEDS, &["version 1", "destroyed", "backups"]);
    writers::assert_no_violations(
        "after the rotation",
        &writers::check(&writer_client, &background_writers.stop().await).await,
    );

    // The destroyed version is gone from the key file, nothing needs it, and the log entries that used it are purged.
    let current_key_file = read_key_file(&cluster, FIRST_REGION);
    let secret =
        original_key_file.lines().find_map(|line| line.strip_prefix("version 1 ")?.rsplit(' ').next()).unwrap();
    assert!(
        !current_key_file.contains(secret.trim_end_matches('=')) && !current_key_file.contains("version 1 "),
        "{secret}"
    );
    samples.check(&cluster).await;
    let lines = cluster.status().await;
    assert!(lines.iter().all(|line| line.number("purged") > 10), "{lines:?}");
    // The cluster restarts without the destroyed version, and can rotate again.
    cluster.stop().await;
    cluster.start().await;
    cluster.wait_for_agreement().await;
    samples.check(&cluster).await;
    let again = domain_key(&cluster, &["rotate"]).await;
    assert_output(&again, SUCCEEDS, &["version 3", "is active", "version 2 can be destroyed after"]);
    samples.check(&cluster).await;
    // Destroying a version again succeeds, in case the first command was interrupted before it reported success.
    assert_output(&domain_key(&cluster, &["destroy", "1"]).await, SUCCEEDS, &["version 1", "destroyed"]);
    assert_output(&domain_key(&cluster, &["destroy", "9"]).await, FAILS, &["version 9", "unknown"]);
}

/// Catches a rotation that is lost when the leader that started it fails, and messages between Regions that cannot be
/// decrypted after a rotation.
#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_survives_failover_and_keeps_messages_readable() {
    let spec = ClusterSpec { regions: vec![(FIRST_REGION, 3), (SECOND_REGION, 3)], ..ClusterSpec::one_region(3) };
    let cluster = Cluster::up(&spec).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "domain-key");
    let samples = SealedSamples::new(&kms).await;
    // Messages that are queued for the other Region are sealed too.
    for id in 1..=3 {
        cluster.fault(&["pause", &format!("{SECOND_REGION}/{id}")]).await;
    }
    for _ in 0..200 {
        kms.create_key().send().await.unwrap();
    }
    // Start a rotation, and kill the leader whether or not the rotation has finished.
    let rotate = ["rotate", "--wait", "100ms", "--region", FIRST_REGION];
    domain_key(&cluster, &rotate).await;
    let leader = cluster.leader().await;
    cluster.fault(&["kill", &leader]).await;
    cluster.command(&["restart", &leader]).await;
    for id in 1..=3 {
        cluster.command(&["resume", &format!("{SECOND_REGION}/{id}")]).await;
    }
    wait_for_stages(&cluster, FIRST_REGION, &["retired", "active"]).await;
    let call = kms.replicate_key().key_id(&samples.key).replica_region(SECOND_REGION);
    call.send().await.unwrap();
    // The other Region has its own domain key, which was not rotated.
    let second_region_versions = versions(&cluster, SECOND_REGION).await.unwrap();
    assert_eq!(second_region_versions.keys().collect::<Vec<_>>(), [&1]);
    let output = domain_key(&cluster, &["rotate", "--region", SECOND_REGION]).await;
    assert_output(&output, SUCCEEDS, &[SECOND_REGION, "version 2"]);
    // With both domain keys rotated, key material still reaches the replica.
    let replica = sdk::client(cluster.endpoint(), SECOND_REGION, "domain-key");
    wait::until_true("decryption by the replica", wait::LONG, async || {
        let call = replica.decrypt().ciphertext_blob(samples.ciphertext.clone());
        call.send().await.is_ok()
    })
    .await;
    kms.rotate_key_on_demand().key_id(&samples.key).send().await.unwrap();
    wait::until_true("key rotation on the replica", wait::LONG, async || {
        let listed = replica.list_key_rotations().key_id(&samples.key).send().await;
        listed.is_ok_and(|listed| !listed.rotations().is_empty())
    })
    .await;
    samples.check(&cluster).await;
    // Invalid commands: abandoning the active version, omitting the Region, and naming an unknown Region.
    let output = domain_key(&cluster, &["abandon", "2", "--region", SECOND_REGION]).await;
    assert_output(&output, FAILS, &["version 2", "active"]);
    assert_output(&domain_key(&cluster, &["destroy", "1"]).await, FAILS, &["--region"]);
    let unknown_region = domain_key(&cluster, &["status", "--region", "ap-south-1"]).await;
    assert_output(&unknown_region, FAILS, &["no Region ap-south-1", FIRST_REGION]);
}
