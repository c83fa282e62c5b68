//! Custom key stores on a data directory that an earlier release wrote.

use std::path::Path;
use std::process::Command;

use keyrum_tests::http::RawRequest;
use serde_json::json;

use super::{Fixture, blob, xks_key_request};

/// An archive whose `log` directory is the data directory of an earlier release. It is outside this repository and may
/// be missing.
const RELEASED_DATA_ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../shared/released/1bd143b/data.tar.gz");

/// Catches a cluster that predates custom key stores and cannot use them after an upgrade.
#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_cluster_supports_key_stores() {
    if !Path::new(RELEASED_DATA_ARCHIVE).exists() {
        keyrum_prerequisites::Prerequisite::Released.skip();
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.args(["-xzf", RELEASED_DATA_ARCHIVE, "-C"]).arg(dir.path()).arg("log");
    assert!(tar.status().unwrap().success());
    std::fs::rename(dir.path().join("log"), dir.path().join("data")).unwrap();
    let fixture = Fixture::start_on(dir, &[], &[]).await;
    let list_keys = RawRequest::kms("ListKeys", "{}").with_dummy_signature("000000000000", "us-east-1");
    let list_keys = list_keys.send(&fixture.dev.ready.endpoint).await.unwrap();
    let archived_keys = 52;
    assert_eq!(list_keys.json()["Keys"].as_array().unwrap().len(), archived_keys);
    let store = fixture.connected_proxy_store().await;
    let created = fixture.ok("CreateKey", xks_key_request(&store, "foo")).await;
    let encrypt = json!({ "KeyId": created["KeyMetadata"]["KeyId"], "Plaintext": blob("hello") });
    let ciphertext = fixture.ok("Encrypt", encrypt).await["CiphertextBlob"].clone();
    let decrypted = fixture.ok("Decrypt", json!({ "CiphertextBlob": ciphertext })).await;
    assert_eq!(decrypted["Plaintext"], blob("hello"));
}
