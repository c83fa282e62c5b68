//! Custom key stores on a data directory that an earlier release wrote.

use keyrum_tests::http::RawRequest;
use serde_json::json;

use super::{Fixture, blob, xks_key_request};
use crate::cluster::released_data;

/// Catches a cluster that predates custom key stores and cannot use them after an upgrade.
#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_cluster_supports_key_stores() {
    let dir = released_data::unpack("0.1.0");
    // The recording is no test cluster, which `keyrum dev` requires.
    let topology = dir.path().join("data/topology.toml");
    std::fs::write(&topology, format!("test_clock = true\n{}", std::fs::read_to_string(&topology).unwrap())).unwrap();

    let fixture = Fixture::start_on(dir, &[], &[]).await;
    let list_keys = RawRequest::kms("ListKeys", "{}").with_dummy_signature("000000000000", "us-east-1");
    let list_keys = list_keys.send(&fixture.dev.ready.endpoint).await.unwrap();
    let archived_keys = 10;
    assert_eq!(list_keys.json()["Keys"].as_array().unwrap().len(), archived_keys);
    let store = fixture.connected_proxy_store().await;
    let created = fixture.ok("CreateKey", xks_key_request(&store, "foo")).await;
    let encrypt = json!({ "KeyId": created["KeyMetadata"]["KeyId"], "Plaintext": blob("hello") });
    let ciphertext = fixture.ok("Encrypt", encrypt).await["CiphertextBlob"].clone();
    let decrypted = fixture.ok("Decrypt", json!({ "CiphertextBlob": ciphertext })).await;
    assert_eq!(decrypted["Plaintext"], blob("hello"));
}
