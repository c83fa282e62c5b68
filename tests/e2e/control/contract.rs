//! Runs every control operation and fault in every run mode.
//!
//! The contract is that each operation either has an effect that a client can observe, or is rejected with an error
//! that explains why the run mode does not support it. The run modes are `keyrum dev`, `keyrum cluster up`,
//! `keyrum lab run`, and standalone nodes, which have no supervisor process that starts and stops them.

use std::time::Duration;

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::wait;
use serde_json::{Value, json};

use super::controlled_cluster::{ControlledCluster, RunMode};

/// Part of the error with which standalone nodes reject an operation that needs a supervisor.
const NEEDS_SUPERVISOR: &str = "requires `keyrum dev` or `keyrum cluster up`";
/// The error with which `keyrum lab run` rejects an operation that would break its history.
const UNSUPPORTED_IN_LAB: &str = "under `keyrum lab run`, your application cannot stop the cluster, reset it or add a Region, \
                      because the lab checks one continuous history";

/// Catches an operation that `keyrum dev` accepts without an effect.
#[tokio::test(flavor = "multi_thread")]
async fn dev_keeps_the_contract() {
    check_contract(RunMode::Dev).await;
}

/// Catches an operation that `keyrum cluster up` accepts without an effect.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_up_keeps_the_contract() {
    check_contract(RunMode::ClusterUp).await;
}

/// Catches an operation that standalone nodes accept without an effect.
#[tokio::test(flavor = "multi_thread")]
async fn standalone_nodes_keep_the_contract() {
    check_contract(RunMode::Standalone).await;
}

/// Catches an operation that an application under `keyrum lab run` requests, but that has no effect on that
/// application.
#[tokio::test(flavor = "multi_thread")]
async fn lab_run_keeps_the_contract() {
    check_contract(RunMode::Lab).await;
}

/// Catches a control that misses a Region that starts on first use or a node that restarts, and a fault that returns
/// after it was cleared.
#[tokio::test(flavor = "multi_thread")]
async fn first_use_regions_keep_the_contract() {
    let cluster = ControlledCluster::start(RunMode::DevWithFirstUse).await;
    cluster.assert_rejected("fault outage us-wesst-2", "there is no Region us-wesst-2").await;
    cluster.run("clock advance 31d").await;

    // A replica in a new Region is held, also after that Region's only node has restarted.
    cluster.run("fault hold").await;
    let key = cluster.call_until_ok("CreateKey", &json!({ "MultiRegion": true })).await;
    let key_id = &key["KeyMetadata"]["KeyId"];
    let replicate = json!({ "KeyId": key_id, "ReplicaRegion": "us-west-2" });
    let key = json!({ "KeyId": key_id });
    wait::until_true("the replica", wait::LONG, async || {
        cluster.call("ReplicateKey", &replicate).await;
        cluster.call_in("us-west-2", "DescribeKey", &key).await.status == 200
    })
    .await;
    cluster.run("cluster restart us-west-2/1").await;
    let replica = cluster.call_until_ok_in("us-west-2", "DescribeKey", &key).await;
    assert_eq!(replica["KeyMetadata"]["KeyState"], "Creating");
    assert!(cluster.run("fault status").await.contains("us-west-2/1"));
    assert!(cluster.run("clock level").await.starts_with("no Region's clock is behind"));
    cluster.heal().await;

    // A new Region lags. After a restart, it still hides the same writes.
    cluster.run("fault lag").await;
    let hidden = assert_new_keys_are_hidden(&cluster, "sa-east-1").await;
    cluster.run("cluster restart sa-east-1/1").await;
    assert_new_keys_are_hidden(&cluster, "sa-east-1").await;
    let response = cluster.call_in("sa-east-1", "DescribeKey", &hidden).await;
    assert_eq!(response.json()["__type"], "NotFoundException");
    cluster.heal().await;

    // A fault can name a Region that has not started.
    cluster.run("fault outage ap-south-1").await;
    let response = cluster.call_in("ap-south-1", "ListKeys", &json!({})).await;
    assert_eq!(response.json()["__type"], "ServiceUnavailable");

    // A fault whose only node is down can be listed and cleared, and a reset clears the other faults for good.
    cluster.run("fault kill sa-east-1/1").await;
    let injected = cluster.run("fault cut sa-east-1").await;
    let (number, _) = injected.trim_start_matches("fault ").split_once(':').unwrap();
    assert!(cluster.run("fault status").await.contains("cut from"));
    cluster.run(&format!("fault heal {number}")).await;
    let reset = RawRequest::keyrum_route("POST", "reset");
    assert_eq!(reset.send(&cluster.endpoint).await.unwrap().status, 200);
    assert_eq!(cluster.run("fault status").await, "no active faults\n");
}

/// Asserts that a Region does not find a key that it has just created. Returns the input that names the key.
async fn assert_new_keys_are_hidden(cluster: &ControlledCluster, region: &str) -> Value {
    let key = cluster.call_until_ok_in(region, "CreateKey", &json!({})).await;
    let key = json!({ "KeyId": key["KeyMetadata"]["KeyId"] });
    let response = cluster.call_in(region, "DescribeKey", &key).await;
    assert_eq!(response.json()["__type"], "NotFoundException");
    key
}

/// Catches a membership change that is sent to a partitioned follower although the leader is reachable.
#[tokio::test]
async fn the_leader_is_removed_while_a_follower_is_partitioned() {
    let cluster = ControlledCluster::start(RunMode::ClusterUp).await;
    cluster.run("cluster add us-east-1/4").await;
    cluster.run("fault cut us-east-1/4").await;
    cluster.run("cluster remove us-east-1/leader").await;
    cluster.wait_until_writable().await;
}

/// Starts a cluster in `mode`, and runs all checks in order. Later checks depend on the nodes and Regions that earlier
/// ones add.
async fn check_contract(mode: RunMode) {
    let mut cluster = ControlledCluster::start(mode).await;
    // The quick operations run both with `--data` and with `--endpoint`. Both flags lead to the same code, so the slow
    // operations run with only one of them.
    for over_http in [false, true] {
        cluster.over_http = over_http;
        check_api_faults(&cluster).await;
        cluster.wait_until_writable().await;
        let (passed, printed) = cluster.try_run("failover check").await;
        assert!(!passed && printed.contains("has no replica"), "{printed}");
        check_key_store_faults(&cluster).await;
        check_clock(&cluster).await;
    }
    for over_http in [false, true] {
        cluster.over_http = over_http;
        check_test_controls(&cluster).await;
    }
    check_client_faults(&cluster).await;
    check_partitions(&cluster).await;
    check_process_faults(&cluster).await;
    check_disk_faults(&cluster).await;
    cluster.over_http = false;
    check_console_heal_all(&cluster).await;
    check_corruption_and_membership(&cluster).await;
    check_add_region(&cluster).await;
    check_copy(&cluster).await;
    check_reset(&cluster).await;
    check_stop(&cluster).await;
}

/// Sends a KMS request, and returns the name of its error, or null if it succeeds.
async fn error_of(cluster: &ControlledCluster, operation: &str, body: &Value) -> Value {
    cluster.call(operation, body).await.json()["__type"].take()
}

async fn check_api_faults(cluster: &ControlledCluster) {
    if cluster.mode == RunMode::Standalone {
        return cluster.assert_rejected("fault answer ThrottlingException", NEEDS_SUPERVISOR).await;
    }
    let mut keys = Vec::new();
    for _ in 0..2 {
        let key = cluster.call_until_ok("CreateKey", &json!({})).await;
        keys.push(json!({ "KeyId": key["KeyMetadata"]["KeyId"] }));
    }
    let id = keys[0]["KeyId"].as_str().unwrap();
    let injected = cluster.run(&format!("fault answer ThrottlingException DescribeKey --key {id}")).await;
    assert!(injected.starts_with("fault ") && !injected.contains("warning"), "{injected}");
    let (number, _) = injected.trim_start_matches("fault ").split_once(':').unwrap();
    wait::until_true("throttling", wait::LONG, async || {
        error_of(cluster, "DescribeKey", &keys[0]).await == "ThrottlingException"
    })
    .await;
    cluster.call_until_ok("DescribeKey", &keys[1]).await;
    assert!(cluster.run("fault status").await.contains("ThrottlingException"));
    cluster.run(&format!("fault heal {number}")).await;
    cluster.call_until_ok("DescribeKey", &keys[0]).await;
    cluster.assert_rejected(&format!("fault heal {number}"), &format!("there is no fault {number}")).await;
}

/// Catches a misspelled key or Region that selects nothing without a warning, and a warning about one that exists.
#[tokio::test(flavor = "multi_thread")]
async fn a_selector_that_matches_nothing_warns() {
    let cluster = ControlledCluster::start(RunMode::Dev).await;
    let key = cluster.call_until_ok("CreateKey", &json!({})).await;
    let arn = key["KeyMetadata"]["Arn"].as_str().unwrap();
    let alias = json!({ "AliasName": "alias/apps", "TargetKeyId": arn });
    cluster.call_until_ok("CreateAlias", &alias).await;
    for (fault, warns) in [
        ("answer reset --key alias/apps", false),
        ("answer reset --key alias/app", true),
        ("answer reset --key alias/aws/s3", false),
        ("answer reset --key alias/aws/s4", true),
        ("answer reset Decrypt --key alias/apps", false),
        ("answer reset ListKeys --key alias/apps", true),
        (&format!("answer reset --key {arn}"), false),
        (&format!("answer reset --key {}", arn.replace(FIRST_REGION, SECOND_REGION)), true),
        (&format!("hold --key {arn}"), false),
        ("hold --key 11111111-1111-4111-8111-111111111111", true),
        ("store-forgets no-such-key", true),
    ] {
        let printed = cluster.run(&format!("fault {fault}")).await;
        assert_eq!(printed.contains("\nwarning: "), warns, "{fault}: {printed}");
    }
    for (region, warns) in [(FIRST_REGION, false), ("us-west-2", true)] {
        let printed = cluster.run(&format!("test calls --json --region {region}")).await;
        assert_eq!(printed.contains("\"warning\""), warns, "{printed}");
    }
}

async fn check_key_store_faults(cluster: &ControlledCluster) {
    if cluster.mode == RunMode::Standalone {
        return cluster.assert_rejected("fault store-garbage", "no mock key stores").await;
    }
    let transport = if cluster.over_http { "http" } else { "data" };
    let store = json!({
        "CustomKeyStoreName": transport, "CustomKeyStoreType": "EXTERNAL_KEY_STORE",
        "XksProxyConnectivity": "PUBLIC_ENDPOINT",
        "XksProxyUriEndpoint": "https://xks.keyrum.internal", "XksProxyUriPath": format!("/{transport}/kms/xks/v1"),
        "XksProxyAuthenticationCredential": {
            "AccessKeyId": "KEYRUMSTANDINPROXY22",
            "RawSecretAccessKey": "TheStandInProxyOfKeyrumTakesThisSecretFromEverybody",
        },
    });
    cluster.run("fault store-refuses AccessDeniedException").await;
    let error = error_of(cluster, "CreateCustomKeyStore", &store).await;
    assert!(error.as_str().unwrap().starts_with("XksProxy"), "{error}");
    cluster.heal().await;
    cluster.call_until_ok("CreateCustomKeyStore", &store).await;
}

/// Checks the controls for deterministic tests: `lag`, `hold`, `outage` and the `keyrum test` commands.
async fn check_test_controls(cluster: &ControlledCluster) {
    // `lag` freezes the state that reads see, and `hold` queues the messages between Regions.
    cluster.run("fault lag").await;
    let key = cluster.call_until_ok("CreateKey", &json!({})).await;
    let key = json!({ "KeyId": key["KeyMetadata"]["KeyId"] });
    assert_eq!(error_of(cluster, "DescribeKey", &key).await, "NotFoundException");
    cluster.assert_rejected("test settle", "(lag in us-east-1) is active").await;
    cluster.run("fault hold").await;
    assert_eq!(cluster.run("test step").await, "no message is waiting\n");
    cluster.heal().await;
    cluster.run("test settle").await;
    let key_id = key["KeyId"].as_str().unwrap();
    let history = cluster.run(&format!("log show --region us-east-1 --key-id {key_id}")).await;
    assert!(history.contains("KeyCreated"), "{history}");
    if cluster.mode == RunMode::Standalone {
        for line in ["test calls", "test snapshot", "fault outage us-east-1"] {
            cluster.assert_rejected(line, NEEDS_SUPERVISOR).await;
        }
        return;
    }
    cluster.run("fault outage us-east-1").await;
    assert_eq!(error_of(cluster, "DescribeKey", &key).await, "ServiceUnavailable");
    assert!(cluster.run("test calls DescribeKey").await.contains("ServiceUnavailable (fault "));
    cluster.heal().await;
    if cluster.mode == RunMode::Lab {
        cluster.assert_rejected("test snapshot", UNSUPPORTED_IN_LAB).await;
    }
}

async fn check_clock(cluster: &ControlledCluster) {
    let key = cluster.call_until_ok("CreateKey", &json!({})).await;
    let key = json!({ "KeyId": key["KeyMetadata"]["KeyId"] });
    cluster.call_until_ok("ScheduleKeyDeletion", &key).await;
    assert!(cluster.run("clock advance 31d").await.contains("1 key deleted"));
    assert_eq!(error_of(cluster, "DescribeKey", &key).await, "NotFoundException");
    assert_eq!(cluster.run("clock level").await, "no Region's clock is behind; nothing was changed\n");
}

async fn check_client_faults(cluster: &ControlledCluster) {
    // Each of these faults delays a request by at least 200 ms.
    for fault in ["delay 200ms", "bandwidth 8kbit", "lose 100%"] {
        cluster.run(&format!("fault {fault} {FIRST_REGION} --clients")).await;
        let latency = cluster.latency("ListKeys").await;
        assert!(latency >= Duration::from_millis(200), "{fault}: {latency:?}");
        cluster.heal().await;
    }
    cluster.run("fault cut us-east-1/1 --clients").await;
    cluster.wait_until_writable().await;
    cluster.run(&format!("fault cut {FIRST_REGION} --clients")).await;
    cluster.assert_writes_fail("the Region is partitioned from its clients").await;
    assert_eq!(cluster.health_status().await, 503);
    cluster.heal().await;
}

async fn check_partitions(cluster: &ControlledCluster) {
    cluster.run("fault cut us-east-1/1").await;
    cluster.run("fault cut us-east-1/2 us-east-1/3").await;
    cluster.assert_writes_fail("no two nodes are connected").await;
    cluster.heal().await;
}

async fn check_process_faults(cluster: &ControlledCluster) {
    if cluster.mode == RunMode::Standalone {
        for line in ["fault kill", "fault pause", "cluster restart", "cluster resume"] {
            cluster.assert_rejected(&format!("{line} us-east-1/1"), NEEDS_SUPERVISOR).await;
        }
        return;
    }
    cluster.run("fault kill us-east-1/1").await;
    cluster.run("fault pause us-east-1/2").await;
    cluster.assert_writes_fail("only one node is running").await;
    cluster.run("cluster resume us-east-1/2").await;
    cluster.wait_until_writable().await;
    cluster.run("cluster restart us-east-1/1").await;
    cluster.run("fault pause us-east-1/3 --for 300ms").await;
    cluster.wait_until_ready().await;
}

async fn check_disk_faults(cluster: &ControlledCluster) {
    for id in 1..=3 {
        cluster.run(&format!("fault slow-disk 300ms us-east-1/{id}")).await;
    }
    assert!(cluster.latency("CreateKey").await >= Duration::from_millis(300));
    cluster.heal().await;
    for id in [1, 2] {
        cluster.run(&format!("fault disk-full us-east-1/{id}")).await;
    }
    // The log file has preallocated space, so writes fail only once that space is used up.
    let large = json!({ "Description": "x".repeat(8000) });
    wait::until_true("failed write", wait::LONG, async || {
        cluster.call("CreateKey", &large).await.status.is_server_error()
    })
    .await;
    // With free space again, each stopped node soon restarts itself, and does not respond meanwhile.
    cluster.run("fault heal").await;
    cluster.wait_until_ready().await;
    assert_eq!(cluster.run("fault status").await, "no active faults\n");
    // A failed sync stops a node's process, and only a supervisor restarts it.
    if cluster.mode == RunMode::Standalone {
        return;
    }
    for id in [1, 2] {
        cluster.run(&format!("fault sync-fails us-east-1/{id}")).await;
    }
    cluster.assert_writes_fail("two disks fail").await;
    wait::until_true("exit of both nodes", wait::LONG, async || {
        let status = cluster.run("cluster status").await;
        // Under `keyrum dev`, nodes are not separate processes.
        cluster.mode == RunMode::Dev || status.matches(" ended (").count() == 2
    })
    .await;
    cluster.heal().await;
}

async fn check_console_heal_all(cluster: &ControlledCluster) {
    if !matches!(cluster.mode, RunMode::Dev | RunMode::ClusterUp) {
        return;
    }
    for fault in ["answer ThrottlingException", "store-garbage", "cut us-east-1/1", "kill us-east-1/2"] {
        cluster.run(&format!("fault {fault}")).await;
    }
    let page = RawRequest::keyrum_route("GET", "console/").send(&cluster.endpoint).await.unwrap();
    let page = page.text();
    let (_, token) = page.split_once(r#"name="keyrum-token" content=""#).unwrap();
    let token_length = 64;
    // The Calls page lists a request that a fault has failed, although no node has received it.
    cluster.call("ListGrants", &json!({ "KeyId": "alias/app" })).await;
    let calls = RawRequest::keyrum_route("GET", "console/calls?operation=ListGrants")
        .header("x-keyrum-console", &token[..token_length]);
    let calls = calls.send(&cluster.endpoint).await.unwrap().json();
    let call = &calls["calls"][0];
    assert!(call["error"] == "ThrottlingException" && call["key"] == "alias/app" && call["fault"].is_u64(), "{calls}");
    let mut heal = RawRequest::keyrum_route("POST", "console/nodes").header("x-keyrum-console", &token[..token_length]);
    heal.body = br#"{"do":"heal"}"#.into();
    let healed = heal.send(&cluster.endpoint).await.unwrap();
    assert_eq!(healed.status, 200, "{}", healed.text());
    assert_eq!(cluster.run("fault status").await, "no active faults\n");
    cluster.wait_until_ready().await;
}

async fn check_corruption_and_membership(cluster: &ControlledCluster) {
    if cluster.mode == RunMode::Standalone {
        for line in ["cluster add us-east-1/4", "cluster remove us-east-1/3", "fault flip us-east-1/3"] {
            cluster.assert_rejected(line, NEEDS_SUPERVISOR).await;
        }
        return;
    }
    // Only a stopped node's files can be corrupted. `mark` is one of the files in its store.
    cluster.assert_rejected("fault flip us-east-1/3", "nothing was corrupted").await;
    cluster.run("fault kill us-east-1/3").await;
    let mark = cluster.data.join(FIRST_REGION).join("node-3/store/mark");
    for corruption in ["flip", "tear"] {
        let before = std::fs::read(&mark).unwrap();
        cluster.run(&format!("fault {corruption} us-east-1/3 mark")).await;
        assert_ne!(std::fs::read(&mark).unwrap(), before, "{corruption}");
    }
    cluster.wait_until_writable().await;
    cluster.run("cluster remove us-east-1/3").await;
    cluster.run("cluster add us-east-1/4").await;
    // Only the new node can complete the quorum.
    cluster.run("fault kill us-east-1/1").await;
    cluster.wait_until_writable().await;
    cluster.heal().await;
}

async fn check_add_region(cluster: &ControlledCluster) {
    let add = format!("cluster add-region {SECOND_REGION} --nodes 1");
    match cluster.mode {
        RunMode::Standalone => cluster.assert_rejected(&add, NEEDS_SUPERVISOR).await,
        RunMode::Lab => cluster.assert_rejected(&add, UNSUPPORTED_IN_LAB).await,
        RunMode::Dev | RunMode::DevWithFirstUse | RunMode::ClusterUp => {
            let outage = format!("fault outage {SECOND_REGION}");
            cluster.assert_rejected(&outage, "there is no Region").await;
            // The new Region joins although the only other Region is down, and gets the fault of the whole cluster.
            cluster.run("fault lag").await;
            cluster.run(&format!("fault outage {FIRST_REGION}")).await;
            cluster.run(&add).await;
            assert_new_keys_are_hidden(cluster, SECOND_REGION).await;
            cluster.heal().await;
            assert_eq!(cluster.call_in(SECOND_REGION, "CreateKey", &json!({})).await.status, 200);
            // The new Region starts with the clock that `check_clock` advanced.
            assert_eq!(cluster.run("clock level").await, "no Region's clock is behind; nothing was changed\n");
        }
    }
}

async fn check_copy(cluster: &ControlledCluster) {
    let destination = cluster.fixture.dir().join("copy");
    let copy = format!("cluster backup --output {}", destination.display());
    match cluster.mode {
        RunMode::Dev | RunMode::DevWithFirstUse | RunMode::Standalone => {
            cluster.run(&copy).await;
            assert!(destination.join(FIRST_REGION).join("node-1/restored.state").is_file());
        }
        RunMode::ClusterUp | RunMode::Lab => {
            cluster.run(&copy).await;
            assert!(destination.join(FIRST_REGION).join("node-4/store").is_dir());
        }
    }
}

async fn check_reset(cluster: &ControlledCluster) {
    let supported = matches!(cluster.mode, RunMode::Dev | RunMode::ClusterUp);
    if supported {
        for fault in ["answer ThrottlingException", "store-garbage", "kill us-east-1/2"] {
            cluster.run(&format!("fault {fault}")).await;
        }
    }
    let response = RawRequest::keyrum_route("POST", "reset").send(&cluster.endpoint).await.unwrap();
    let text = response.text();
    assert_eq!(response.status, if supported { 200 } else { 409 }, "{text}");
    if !supported {
        assert!(text.contains(NEEDS_SUPERVISOR) || text.contains(UNSUPPORTED_IN_LAB), "{text}");
        return;
    }
    for region in [FIRST_REGION, SECOND_REGION] {
        let keys = cluster.call_in(region, "ListKeys", &json!({})).await;
        assert_eq!(keys.json()["Keys"], json!([]), "{}", keys.text());
    }
    assert_eq!(cluster.run("fault status").await, "no active faults\n");
    // The node that was added earlier is still a member after the reset.
    cluster.wait_until_ready().await;
}

async fn check_stop(cluster: &ControlledCluster) {
    match cluster.mode {
        RunMode::Standalone => cluster.assert_rejected("cluster stop", NEEDS_SUPERVISOR).await,
        RunMode::Lab => cluster.assert_rejected("cluster stop", UNSUPPORTED_IN_LAB).await,
        RunMode::Dev | RunMode::DevWithFirstUse | RunMode::ClusterUp => {
            cluster.run("cluster stop").await;
            let request = RawRequest::keyrum_route("GET", "live");
            assert!(request.send(&cluster.endpoint).await.is_err());
        }
    }
}
