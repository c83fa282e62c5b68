//! Tests Regions that start on first use.

use futures_util::future::join_all;
use keyrum_tests::http::RawRequest;
use keyrum_tests::{Dev, wait};
use serde_json::json;

use super::{DEFAULT_REGION, call, call_ok, small_cluster, unsigned_request, write_file};

/// Returns the names of the running Regions.
async fn running_regions(dev: &Dev) -> Vec<String> {
    let health = dev.health().await;
    health["regions"].as_object().unwrap().keys().cloned().collect()
}

/// Catches concurrent first requests that fail or bootstrap two Raft groups. Also catches a Region that is lost when
/// the process is killed, and a new Region whose clock is behind the others.
#[tokio::test]
async fn a_region_starts_once_and_stays() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--data", dir.path().to_str().unwrap()];
    let dev = Dev::start(&args).await;
    // Advance the clocks by 100 days. The new Regions' keys must not be older than one that is created now.
    let advance = unsigned_request("POST", "/_keyrum/clock/advance", r#"{"by_ms":8640000000}"#);
    let advanced = advance.send(&dev.ready.endpoint).await.unwrap();
    assert_eq!(advanced.status, 200, "{}", advanced.text());
    let first_key = call_ok(&dev, DEFAULT_REGION, "CreateKey", json!({})).await;
    // Send six concurrent first requests to each of two new Regions.
    let names = ["us-west-2", "cn-north-1"].into_iter().cycle().take(12);
    let keys = join_all(names.map(|region| call_ok(&dev, region, "CreateKey", json!({})))).await;
    let created = |key: &serde_json::Value| key["KeyMetadata"]["CreationDate"].as_f64().unwrap();
    assert!(keys.iter().all(|key| created(key) >= created(&first_key)), "{keys:?}");
    assert_eq!(dev.output().matches("started the Region").count(), 2);
    drop(dev);

    let dev = Dev::start(&args).await;
    assert_eq!(running_regions(&dev).await, ["cn-north-1", "eu-west-1", DEFAULT_REGION, "us-west-2"]);
    let listed = call_ok(&dev, "us-west-2", "ListKeys", json!({})).await;
    assert_eq!(listed["Keys"].as_array().unwrap().len(), 6);
}

/// Catches a ReplicateKey request or a seed file that cannot start a new Region, a rejected request that starts one, and
/// a `--default-region` that prevents other Regions from starting.
#[tokio::test]
async fn replicas_and_seeds_start_regions() {
    let dir = tempfile::tempdir().unwrap();
    let id = "bc436485-5092-42b8-92a3-0aa8b93536dc";
    let seed = write_file(&dir, "seed.yaml", &format!("keys:\n  - id: {id}\n    region: sa-east-1\n"));
    let dev = small_cluster(&["--seed-file", &seed, "--default-region", "ap-south-1"]).await;
    call_ok(&dev, "sa-east-1", "DescribeKey", json!({ "KeyId": id })).await;
    let request = RawRequest::kms("CreateKey", r#"{"MultiRegion":true}"#);
    let key = request.send(&dev.ready.endpoint).await.unwrap().json()["KeyMetadata"]["Arn"].clone();
    assert!(key.as_str().unwrap().contains(":ap-south-1:"), "{key}");
    let replicate = |replica_region: &str| json!({ "KeyId": key, "ReplicaRegion": replica_region });
    let replica = call_ok(&dev, "ap-south-1", "ReplicateKey", replicate("eu-north-1")).await;
    let replica = json!({ "KeyId": replica["ReplicaKeyMetadata"]["Arn"] });
    call_ok(&dev, "eu-north-1", "DescribeKey", replica).await;
    for invalid_region in ["cn-north-1", "us-moon-1"] {
        assert_eq!(call(&dev, "ap-south-1", "ReplicateKey", replicate(invalid_region)).await.status, 400);
    }
    for (member, value, code) in [("KeyId", id, "NotFound"), ("Policy", "{}", "MalformedPolicyDocument")] {
        let mut refused = replicate("ca-central-1");
        refused[member] = value.into();
        let response = call(&dev, "ap-south-1", "ReplicateKey", refused).await;
        assert!(response.text().contains(code), "{}", response.text());
    }
    assert_eq!(running_regions(&dev).await, ["ap-south-1", "eu-north-1", "eu-west-1", "sa-east-1", DEFAULT_REGION]);
}

/// Catches a nonexistent or unlisted Region that starts, and a rejection that the log does not explain.
#[tokio::test]
async fn other_regions_are_rejected_with_a_log_line() {
    for (args, region, reason) in [
        (&[][..], "us-moon-1", "is not an AWS Region"),
        (&["--regions", DEFAULT_REGION], "us-west-2", "is not listed in --regions"),
    ] {
        let dev = small_cluster(args).await;
        // Two requests cause only one log line.
        for _ in 0..2 {
            let message = "Credential should be scoped to a valid region. ";
            let response = call(&dev, region, "ListKeys", json!({})).await;
            response.assert_api_error(400, "InvalidSignatureException", message);
        }
        assert_eq!(dev.output().matches(&format!("{region}, which {reason}")).count(), 1);
        assert!(!running_regions(&dev).await.contains(&region.to_owned()));
    }
}

/// Catches a request that creates a Region with an unlocked domain key in a cluster whose domain keys are locked.
#[tokio::test]
async fn no_region_starts_in_a_locked_cluster() {
    let (data, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let data = data.path().to_str().unwrap();
    let dev = Dev::start(&["--data", data, "--nodes", "1"]).await;
    let passphrase = write_file(&files, "passphrase", "correct horse battery staple\n");
    let mut lock = std::process::Command::new(keyrum_tests::keyrum());
    lock.args(["domain-key", "lock", "--data", data, "--passphrase-file", &passphrase]);
    assert!(lock.output().unwrap().status.success());
    assert_eq!(call(&dev, "us-west-2", "ListKeys", json!({})).await.status, 400);
    assert!(dev.output().contains("domain keys are locked"), "{}", dev.output());
}

/// Catches a new Region that serves requests before it has the declared identities, and so treats every user as a root
/// user.
#[tokio::test]
async fn a_new_region_waits_for_the_identities() {
    let dir = tempfile::tempdir().unwrap();
    let identities = write_file(&dir, "identities.toml", "[[account]]\nid = '111122223333'\n");
    let data = dir.path().join("data");
    let data = data.to_str().unwrap();
    let dev = Dev::start(&["--data", data, "--nodes", "1", "--identities", &identities]).await;
    let fault = |args: &[&str]| {
        let mut command = std::process::Command::new(keyrum_tests::keyrum());
        let output = command.arg("fault").args(args).args(["--data", data]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    // The identities come from the first Region, so they cannot arrive while it is down.
    fault(&["kill", "us-east-1/1"]);
    for _ in 0..2 {
        let response = call(&dev, "us-west-2", "ListKeys", json!({})).await;
        assert!(
            response.status.is_server_error() && response.text().contains("identities have not arrived"),
            "{}",
            response.text()
        );
    }
    fault(&["heal"]);
    let is_served = async || call(&dev, "us-west-2", "ListKeys", json!({})).await.status == 200;
    wait::until_true("response from the new Region", wait::LONG, is_served).await;
}

/// Catches a large cluster that keeps a connection between every two Regions, and a message that is not delivered
/// after its connection was closed.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_large_cluster_closes_unused_connections() {
    const LIMIT: std::time::Duration = std::time::Duration::from_secs(60);
    const REGIONS: &str = "us-east-1,us-east-2,us-west-1,us-west-2,eu-west-1,eu-west-2,eu-west-3,eu-north-1,\
                           eu-south-1,eu-south-2,ap-south-1,ap-south-2";
    let dev = small_cluster(&["--regions", REGIONS]).await;
    let key = call_ok(&dev, DEFAULT_REGION, "CreateKey", json!({ "MultiRegion": true })).await;
    let key = &key["KeyMetadata"]["KeyId"];
    for region in REGIONS.split(',').skip(1).take(2) {
        let replicate = json!({ "KeyId": key, "ReplicaRegion": region });
        call_ok(&dev, DEFAULT_REGION, "ReplicateKey", replicate).await;
        wait::until_true("enabled replica", LIMIT, async || {
            let replica = call(&dev, region, "DescribeKey", json!({ "KeyId": key })).await;
            replica.json()["KeyMetadata"]["KeyState"] == "Enabled"
        })
        .await;
    }
    // A connection between every two Regions would need 264 sockets. In addition, each node has three listening
    // sockets.
    wait::until_true("drop in open sockets", LIMIT, async || {
        let files = std::fs::read_dir(format!("/proc/{}/fd", dev.pid())).unwrap();
        let files = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
        let sockets = files.filter(|file| file.to_string_lossy().starts_with("socket:"));
        sockets.count() < 80
    })
    .await;
}
