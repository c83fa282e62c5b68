//! Tests a power loss during a reset of `keyrum dev`.

use std::path::Path;

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::http::RawRequest;
use keyrum_tests::power_switch::PowerSwitch;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Dev, wait};
use serde_json::Value;

/// Returns whether `cluster.json` records that the reset has started, which invalidates the directory's previous data.
fn has_reset_started(data: &Path) -> bool {
    let record = std::fs::read(data.join("cluster.json")).unwrap();
    let record: Value = serde_json::from_slice(&record).unwrap();
    record["regions"][0]["founded"] == false
}

/// Catches a power loss during a reset that leaves a data directory which cannot be started, only some of the keys, or
/// unusable keys.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_survives_a_power_loss() {
    let dir = tempfile::tempdir().unwrap();
    let switch = PowerSwitch::new(dir.path());
    let data = dir.path().join("data");
    let ignore_sync = false;
    let envs = switch.environment(&data, ignore_sync);
    let arguments = ["--regions", FIRST_REGION, "--data", data.to_str().unwrap()];
    let (mut rounds_with_keys, mut rounds_without_keys) = (0, 0);
    let mut dev = Dev::start_with(&envs, &arguments).await;
    // Each round cuts the power after this many file changes. These points span the whole reset: stopping the nodes,
    // deleting their files and starting new nodes.
    for changes in [1, 15, 30, 45, 60, 75, 90, 105, 120] {
        let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
        let key = kms.create_key().send().await.unwrap().key_metadata.unwrap();
        let encrypt = kms.encrypt().key_id(key.key_id());
        let encrypt = encrypt.plaintext(Blob::new("secret"));
        let blob = encrypt.send().await.unwrap().ciphertext_blob.unwrap();
        switch.cut_before_change(changes);
        let response = RawRequest::keyrum_route("POST", "reset").send(&dev.ready.endpoint).await;
        assert!(response.is_err(), "the reset finished before file change {changes}: {response:?}");
        let ended = async || dev.child().try_wait().unwrap();
        wait::until("the exit of `keyrum dev`", wait::SHORT, ended).await;
        let reset_started = has_reset_started(&data);
        drop(dev);
        // After the restart, either all keys are gone or the old key still works.
        switch.turn_on();
        dev = Dev::start_with(&envs, &arguments).await;
        let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
        let keys = kms.list_keys().send().await.unwrap();
        let context = format!("power lost before change {changes}");
        assert_eq!(keys.keys().is_empty(), reset_started, "{context}: {keys:?}");
        if reset_started {
            rounds_without_keys += 1;
        } else {
            rounds_with_keys += 1;
            let decrypted = kms.decrypt().ciphertext_blob(blob).send().await.unwrap();
            assert_eq!(decrypted.plaintext().unwrap().as_ref(), b"secret", "{context}");
        }
    }
    assert!(rounds_with_keys > 0 && rounds_without_keys > 0, "{rounds_with_keys}, {rounds_without_keys}");
}
