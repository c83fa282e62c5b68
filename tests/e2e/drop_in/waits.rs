//! Tests the default of the required waits. The Python package's `test_waits.py` tests the waits themselves.

use keyrum_tests::{Cluster, ClusterSpec, Dev, sdk, wait};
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

/// Catches a forgotten wait that passes on the processes of `keyrum cluster up`, and one that `settle` does not end there.
#[tokio::test]
async fn a_test_topology_requires_waits() {
    let regions = vec![(DEFAULT_REGION, 1), ("eu-west-1", 1)];
    let extra_config = "hold_transient = '5m'".to_owned();
    let cluster =
        Cluster::up(&ClusterSpec { regions, require_waits: None, extra_config, ..ClusterSpec::one_region(1) }).await;
    let kms = sdk::client(cluster.endpoint(), DEFAULT_REGION, "test");
    let key = kms.create_key().multi_region(true).send().await.unwrap().key_metadata.unwrap().key_id;
    kms.replicate_key().key_id(&key).replica_region("eu-west-1").send().await.unwrap();
    cluster.run_keyrum("test", &["settle"]).await;

    let rotations = async || kms.list_key_rotations().key_id(&key).send().await.unwrap().rotations().len();
    let single = kms.create_key().send().await.unwrap().key_metadata.unwrap().key_id;
    for key in [&key, &single] {
        kms.rotate_key_on_demand().key_id(key).send().await.unwrap();
    }
    assert!(kms.list_key_rotations().key_id(&single).send().await.unwrap().rotations().is_empty());
    assert_eq!(rotations().await, 0);
    cluster.run_keyrum("test", &["settle"]).await;
    assert_eq!(rotations().await, 1);
}

/// Catches healthy Regions that count as diverged because a waiting message has been replaced.
#[tokio::test]
async fn a_replaced_message_is_no_lost_write() {
    let regions = vec![(DEFAULT_REGION, 1), ("eu-west-1", 1)];
    let extra_config = "hold_transient = '5m'".to_owned();
    let cluster =
        Cluster::up(&ClusterSpec { regions, require_waits: None, extra_config, ..ClusterSpec::one_region(1) }).await;
    let kms = sdk::client(cluster.endpoint(), DEFAULT_REGION, "test");
    let key = kms.create_key().multi_region(true).send().await.unwrap().key_metadata.unwrap().key_id;
    kms.replicate_key().key_id(&key).replica_region("eu-west-1").send().await.unwrap();
    cluster.run_keyrum("test", &["settle"]).await;

    cluster.fault(&["hold"]).await;
    kms.enable_key_rotation().key_id(&key).send().await.unwrap();
    kms.rotate_key_on_demand().key_id(&key).send().await.unwrap();
    let status = String::from_utf8(cluster.try_command(&["status"]).await.stdout).unwrap();
    assert!(status.contains("waiting for delivery"), "{status}");
    assert!(!status.contains("diverged") && !status.contains("repair"), "{status}");
}
