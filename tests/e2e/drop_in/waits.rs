//! Tests the default of the required waits. The Python package's `test_waits.py` tests the waits themselves.

use keyrum_tests::{Dev, wait};
use serde_json::{Value, json};

use super::{DEFAULT_REGION, call, call_ok, control};

/// Starts a cluster whose waits only these flags decide.
async fn start(flags: &[&str]) -> Dev {
    let unset = [("KEYRUM_REQUIRE_WAITS".to_owned(), String::new())];
    Dev::start_with(&unset, &[&["--ephemeral", "--nodes=1"], flags].concat()).await
}

async fn create_key(dev: &Dev, input: Value) -> Value {
    call_ok(dev, DEFAULT_REGION, "CreateKey", input).await["KeyMetadata"]["KeyId"].take()
}

/// Catches a forgotten wait that passes by default, a failure that says nothing about its remedy, and a switch that
/// leaves the waits on.
#[tokio::test]
async fn waits_are_required_unless_they_are_turned_off() {
    let dev = start(&["--hold-transient=5m"]).await;
    let key = create_key(&dev, json!({ "MultiRegion": true })).await;
    call_ok(&dev, DEFAULT_REGION, "ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": "eu-west-1" })).await;
    let encrypt = json!({ "KeyId": key, "Plaintext": "aGk=" });
    assert_eq!(call(&dev, "eu-west-1", "Encrypt", encrypt.clone()).await.status, 400);
    wait::until_true("the advice", wait::SHORT, async || dev.output().contains("--require-waits=false")).await;
    control(&dev, "POST", "settle", json!({})).await;
    call_ok(&dev, "eu-west-1", "Encrypt", encrypt).await;

    for flag in ["--require-waits=false", "--hold-transient=0s"] {
        let dev = start(&[flag]).await;
        let key = json!({ "KeyId": create_key(&dev, json!({})).await });
        call_ok(&dev, DEFAULT_REGION, "RotateKeyOnDemand", key.clone()).await;
        let listed = call_ok(&dev, DEFAULT_REGION, "ListKeyRotations", key).await;
        assert_eq!(listed["Rotations"].as_array().unwrap().len(), 1, "{flag}");
    }
}
