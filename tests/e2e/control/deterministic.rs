//! Tests the controls that let a user's tests run without sleeping: `hold`, `step`, `settle`, `lag`, `outage`, broken
//! connections and snapshots.
//!
//! `hold` queues the messages between Regions, and `step` delivers one of them. `settle` waits until all pending work
//! has finished. `lag` freezes the state that reads see, and `outage` makes a Region reject all requests.
//!
//! No test in this module polls, so each assertion must hold immediately.

use keyrum_tests::Dev;
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use serde_json::{Value, json};

use super::controlled_cluster::{ControlledCluster, RunMode};

const ACCOUNT: &str = "111122223333";

/// The URL of an endpoint that serves both test Regions.
struct Endpoint(String);

impl Endpoint {
    /// Sends a request to the control API, and returns the response body.
    async fn control(&self, method: &'static str, path: &str, body: Value) -> Value {
        let mut request = RawRequest::keyrum_route(method, path);
        request.body = body.to_string().into();
        request.send(&self.0).await.unwrap().json()
    }

    /// Sends a control request that must succeed, and returns the response body.
    async fn post(&self, path: &str) -> Value {
        let response = self.control("POST", path, json!({})).await;
        assert!(response["error"].is_null(), "{path}: {response}");
        response
    }

    /// Sends a control request that must fail with an error that contains `cause`.
    async fn post_fails(&self, path: &str, cause: &str) {
        let response = self.control("POST", path, json!({})).await;
        assert!(response["error"].to_string().contains(cause), "{path}: {response}");
    }

    /// Injects a fault, and returns its number.
    async fn inject(&self, fault: Value) -> u64 {
        let response = self.control("POST", "faults", fault).await;
        response["number"].as_u64().unwrap_or_else(|| panic!("{response}"))
    }

    async fn clear(&self, number: u64) {
        let response = self.control("DELETE", &format!("faults/{number}"), json!({})).await;
        assert!(response["error"].is_null(), "{response}");
    }

    /// Sends a KMS request, and returns the response body. A connection error is returned as an error of the type
    /// `broken`.
    async fn call(&self, region: &str, operation: &str, body: Value) -> Value {
        let request = RawRequest::kms(operation, body.to_string()).with_dummy_signature(ACCOUNT, region);
        match request.send(&self.0).await {
            Ok(response) => serde_json::from_slice(&response.body).unwrap_or_default(),
            Err(error) => json!({ "__type": "broken", "message": error }),
        }
    }

    /// Sends a KMS request to the first Region that must succeed, and returns the response body.
    async fn call_ok(&self, operation: &str, body: Value) -> Value {
        let response = self.call(FIRST_REGION, operation, body).await;
        assert!(response["__type"].is_null(), "{operation}: {response}");
        response
    }

    /// Sends a KMS request to the first Region, and returns the name of its error.
    async fn call_error(&self, operation: &str, body: Value) -> Value {
        self.call(FIRST_REGION, operation, body).await["__type"].take()
    }

    async fn create_key(&self, request: Value) -> Value {
        self.call_ok("CreateKey", request).await["KeyMetadata"]["KeyId"].take()
    }

    /// Returns the `KeyState` of a multi-Region key in the first and the second Region.
    async fn key_states(&self, key: &Value) -> [Value; 2] {
        let state = async |region| {
            self.call(region, "DescribeKey", json!({ "KeyId": key })).await["KeyMetadata"]["KeyState"].take()
        };
        [state(FIRST_REGION).await, state(SECOND_REGION).await]
    }

    async fn key_count(&self) -> usize {
        self.call_ok("ListKeys", json!({})).await["Keys"].as_array().unwrap().len()
    }
}

async fn start_dev(extra_args: &[&str]) -> (Dev, Endpoint) {
    let dev = Dev::start(&[&["--ephemeral"], extra_args].concat()).await;
    let endpoint = Endpoint(dev.ready.endpoint.clone());
    (dev, endpoint)
}

/// Catches a control of `keyrum dev` that takes effect late, or not at all.
#[tokio::test]
async fn dev_is_deterministic() {
    for nodes in ["1", "3"] {
        let (_dev, endpoint) = start_dev(&["--nodes", nodes]).await;
        check_all_controls(&endpoint).await;
    }
}

/// Catches a control that works only if all nodes share one process and the leader receives every request.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_up_is_deterministic() {
    let cluster = ControlledCluster::start(RunMode::ClusterUp).await;
    cluster.run(&format!("cluster add-region {SECOND_REGION}")).await;
    check_all_controls(&Endpoint(cluster.endpoint.clone())).await;
    let snapshot = cluster.run("test snapshot").await;
    cluster.run("cluster add us-east-1/4").await;
    cluster.assert_rejected(&format!("test restore {}", snapshot.trim()), "nodes were added or removed").await;
}

async fn check_all_controls(endpoint: &Endpoint) {
    let key = check_hold(endpoint).await;
    check_keys_are_independent(endpoint).await;
    check_lag(endpoint).await;
    check_outage(endpoint).await;
    check_broken_connections(endpoint).await;
    check_snapshots(endpoint, &key).await;
}

/// Steps through a replication, a rotation and a primary move under a `hold` fault, and returns the multi-Region key's
/// ID.
async fn check_hold(endpoint: &Endpoint) -> Value {
    endpoint.post_fails("step", "no hold is active").await;
    let key = endpoint.create_key(json!({ "MultiRegion": true })).await;
    let single_region_key = json!({ "KeyId": endpoint.create_key(json!({})).await });
    let hold = endpoint.inject(json!({ "fault": "hold" })).await;
    let step = async || endpoint.post("step").await["delivered"]["message"].take();

    // A replication needs two more messages: the replica's confirmation, and the primary's updated record of the key.
    endpoint.call_ok("ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": SECOND_REGION })).await;
    endpoint.post_fails("settle", "(hold) is active").await;
    for message in ["confirmation", "record"] {
        assert_eq!(endpoint.key_states(&key).await, ["Enabled", "Creating"]);
        assert_eq!(step().await, message);
    }
    assert_eq!(endpoint.key_states(&key).await, ["Enabled", "Enabled"]);
    assert_eq!(step().await, Value::Null);

    // Steps complete the rotation of the multi-Region key. The single-Region key's rotation waits until the hold ends.
    let multi_region_key = json!({ "KeyId": key });
    let rotations = async |key: &Value| {
        endpoint.call_ok("ListKeyRotations", key.clone()).await["Rotations"].as_array().unwrap().len()
    };
    for key in [&single_region_key, &multi_region_key] {
        endpoint.call_ok("RotateKeyOnDemand", key.clone()).await;
        assert_eq!(rotations(key).await, 0);
    }
    for message in ["record", "confirmation", "record"] {
        assert_eq!(step().await, message);
    }
    assert_eq!(rotations(&single_region_key).await, 0);
    assert_eq!(rotations(&multi_region_key).await, 1);

    // In a move of the primary, one step enables the new primary.
    endpoint.call_ok("UpdatePrimaryRegion", json!({ "KeyId": key, "PrimaryRegion": SECOND_REGION })).await;
    assert_eq!(endpoint.key_states(&key).await, ["Updating", "Updating"]);
    step().await;
    assert_eq!(endpoint.key_states(&key).await, ["Updating", "Enabled"]);
    endpoint.clear(hold).await;
    endpoint.post("settle").await;
    assert_eq!(endpoint.key_states(&key).await, ["Enabled", "Enabled"]);
    assert_eq!(rotations(&single_region_key).await, 1);
    assert!(endpoint.call_ok("GetKeyRotationStatus", single_region_key).await["OnDemandRotationStartDate"].is_null());
    key
}

/// Checks that a held key delays no other key, that a move has its real result under a hold, and that a hold can be
/// limited to one key.
async fn check_keys_are_independent(endpoint: &Endpoint) {
    let replicate = async || {
        let key = endpoint.create_key(json!({ "MultiRegion": true })).await;
        let request = json!({ "KeyId": key, "ReplicaRegion": SECOND_REGION });
        endpoint.call_ok("ReplicateKey", request).await;
        key
    };
    let move_primary = async |key: &Value| {
        let request = json!({ "KeyId": key, "PrimaryRegion": SECOND_REGION });
        endpoint.call_error("UpdatePrimaryRegion", request).await
    };
    let (moved, disabled) = (replicate().await, replicate().await);
    endpoint.post("settle").await;

    // Messages are held in both directions: two records, and the confirmation of a new replica.
    let hold = endpoint.inject(json!({ "fault": "hold" })).await;
    for key in [&moved, &disabled] {
        endpoint.call_ok("EnableKeyRotation", json!({ "KeyId": key })).await;
    }
    let new = replicate().await;
    endpoint.call(SECOND_REGION, "DisableKey", json!({ "KeyId": disabled })).await;
    assert_eq!(move_primary(&disabled).await, "DisabledException");
    assert_eq!(move_primary(&moved).await, Value::Null);
    assert_eq!(endpoint.key_states(&moved).await, ["Updating", "Updating"]);
    assert_eq!(endpoint.key_states(&new).await, ["Enabled", "Creating"]);
    endpoint.clear(hold).await;
    endpoint.post("settle").await;

    // Under a hold of one key, `settle` finishes the other keys, and a step delivers the held key's first message.
    let hold = endpoint.inject(json!({ "fault": "hold", "key": new })).await;
    assert_eq!(move_primary(&new).await, Value::Null);
    let other = replicate().await;
    endpoint.post("settle").await;
    assert_eq!(endpoint.key_states(&other).await, ["Enabled", "Enabled"]);
    assert_eq!(endpoint.key_states(&new).await, ["Updating", "Updating"]);
    assert_eq!(endpoint.post("step").await["delivered"]["key"], new);
    assert_eq!(endpoint.key_states(&new).await, ["Updating", "Enabled"]);
    endpoint.clear(hold).await;
    endpoint.post("settle").await;
}

async fn check_lag(endpoint: &Endpoint) {
    let old = endpoint.create_key(json!({})).await;
    let lag = endpoint.inject(json!({ "fault": "lag", "region": FIRST_REGION })).await;
    let new = endpoint.create_key(json!({})).await;
    let alias = json!({ "AliasName": "alias/new", "TargetKeyId": new });
    // Repeat three times, so that every node of `cluster up` responds once.
    for _ in 0..3 {
        assert_eq!(endpoint.call_error("DescribeKey", json!({ "KeyId": new })).await, "NotFoundException");
        assert_eq!(endpoint.call_error("CreateAlias", alias.clone()).await, "NotFoundException");
    }
    // The stale state would allow DisableKey, but writes are checked against the current state.
    endpoint.call_ok("ScheduleKeyDeletion", json!({ "KeyId": old })).await;
    assert_eq!(endpoint.key_states(&old).await[0], "Enabled");
    assert_eq!(endpoint.call_error("DisableKey", json!({ "KeyId": old })).await, "KMSInvalidStateException");
    endpoint.post_fails("snapshots", "has an injected fault").await;
    endpoint.clear(lag).await;
    endpoint.call_ok("CreateAlias", alias).await;
}

async fn check_outage(endpoint: &Endpoint) {
    let mut fault_numbers = Vec::new();
    for (mode, error) in [("503", "ServiceUnavailable"), ("refused", "broken")] {
        let outage = endpoint.inject(json!({ "fault": "outage", "region": FIRST_REGION, "mode": mode })).await;
        assert_eq!(endpoint.call_error("ListKeys", json!({})).await, error);
        assert!(endpoint.call(SECOND_REGION, "ListKeys", json!({})).await["Keys"].is_array());
        endpoint.post_fails("settle", "outage of us-east-1").await;
        endpoint.clear(outage).await;
        fault_numbers.push(outage);
    }
    assert!(
        fault_numbers[0] < fault_numbers[1],
        "fault numbers must not be reused, or clearing an old fault could clear a new one"
    );
    endpoint.post("settle").await;
}

async fn check_broken_connections(endpoint: &Endpoint) {
    // Columns: how the connection breaks, whether that is delayed until after the write, and the keys that result.
    for (break_mode, after_change, created) in [("reset", false, 0), ("reset", true, 1), ("truncate", false, 1)] {
        let before = endpoint.key_count().await;
        let fault = json!({ "fault": "answer", "answer": break_mode, "after_change": after_change, "times": 1 });
        endpoint.inject(fault).await;
        assert_eq!(endpoint.call_error("CreateKey", json!({})).await, "broken");
        assert_eq!(endpoint.key_count().await, before + created, "{break_mode}");
    }
}

async fn check_snapshots(endpoint: &Endpoint, key: &Value) {
    let encrypt = json!({ "KeyId": key, "Plaintext": "c2VjcmV0", "EncryptionContext": { "tenant": "a" } });
    let ciphertext = endpoint.call_ok("Encrypt", encrypt).await["CiphertextBlob"].take();
    let calls = async || endpoint.control("GET", "calls?operation=Encrypt", json!({})).await;
    let before = endpoint.key_count().await;
    let snapshot = endpoint.post("snapshots").await["snapshot"].take();
    let snapshot = format!("snapshots/{}", snapshot.as_str().unwrap());
    // The list of calls has the encryption context, but not the plaintext.
    let listed = calls().await;
    assert_eq!(listed["calls"].as_array().unwrap().len(), 1);
    assert_eq!(listed["calls"][0]["encryption_context"]["tenant"], "a");
    assert!(!listed.to_string().contains("c2VjcmV0"));

    // A reset generates new domain keys, so the restore must bring back the old ones.
    endpoint.post("reset").await;
    endpoint.inject(json!({ "fault": "outage", "region": SECOND_REGION })).await;
    endpoint.post(&format!("{snapshot}/restore")).await;
    assert_eq!(calls().await["calls"], json!([]));
    assert_eq!(endpoint.key_count().await, before);
    let decrypt = json!({ "CiphertextBlob": ciphertext, "EncryptionContext": { "tenant": "a" } });
    assert_eq!(endpoint.call(SECOND_REGION, "Decrypt", decrypt).await["Plaintext"], "c2VjcmV0");
    // The Regions' message counters must still agree, so a primary move must succeed.
    let moved = endpoint
        .call(SECOND_REGION, "UpdatePrimaryRegion", json!({ "KeyId": key, "PrimaryRegion": FIRST_REGION }))
        .await;
    assert!(moved["__type"].is_null(), "{moved}");
    endpoint.control("DELETE", &snapshot, json!({})).await;
    endpoint.post_fails(&format!("{snapshot}/restore"), "no such snapshot").await;
}

/// Catches a `settle` that leaves writes hidden by a propagation delay, and a Region that keeps its keys through a
/// restore because it started after the snapshot.
#[tokio::test]
async fn settle_ends_the_delay_and_restore_empties_later_regions() {
    let (_dev, endpoint) = start_dev(&["--nodes", "1", "--propagation-delay", "5m"]).await;
    let key = endpoint.create_key(json!({ "MultiRegion": true })).await;
    endpoint.post("settle").await;
    assert_eq!(endpoint.key_count().await, 1);
    let snapshot = endpoint.post("snapshots").await["snapshot"].take();
    for _ in 0..2 {
        endpoint.call_ok("ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": "ap-south-1" })).await;
        endpoint.post(&format!("snapshots/{}/restore", snapshot.as_str().unwrap())).await;
        assert_eq!(endpoint.key_count().await, 1);
        assert_eq!(endpoint.call("ap-south-1", "ListKeys", json!({})).await["Keys"], json!([]));
    }
}

/// Catches a restarted node that holds a message again although `step` has delivered it.
#[tokio::test]
async fn a_restart_repeats_no_step() {
    let (_dev, endpoint) = start_dev(&["--nodes", "1"]).await;
    endpoint.inject(json!({ "fault": "hold" })).await;
    let replicate = async |from: &str, to: &str| {
        let created = endpoint.call(from, "CreateKey", json!({ "MultiRegion": true })).await;
        let request = json!({ "KeyId": created["KeyMetadata"]["KeyId"], "ReplicaRegion": to });
        let replicated = endpoint.call(from, "ReplicateKey", request).await;
        assert!(replicated["__type"].is_null(), "{replicated}");
    };
    replicate(FIRST_REGION, SECOND_REGION).await;
    endpoint.post("step").await;
    let restart = json!({ "do": "restart", "node": format!("{SECOND_REGION}/1") });
    let restarted = endpoint.control("POST", "nodes", restart).await;
    assert!(restarted["error"].is_null(), "{restarted}");
    endpoint.post("step").await;

    // The second key's record follows the delivered confirmation. That key needs only its own two steps.
    replicate(SECOND_REGION, FIRST_REGION).await;
    for _ in 0..2 {
        assert!(!endpoint.post("step").await["delivered"].is_null());
    }
    assert_eq!(endpoint.post("step").await["delivered"], Value::Null);
}

/// Catches a new grant that, under a `lag` fault, works without its grant token or fails with it.
#[tokio::test]
async fn under_a_lag_a_new_grant_needs_its_token() {
    let (_dev, endpoint) = start_dev(&["--nodes", "1"]).await;
    let arn = endpoint.call_ok("CreateKey", json!({})).await["KeyMetadata"]["Arn"].take();
    endpoint.inject(json!({ "fault": "lag" })).await;
    let grant =
        json!({ "KeyId": arn, "GranteePrincipal": "arn:aws:iam::444455556666:root", "Operations": ["Encrypt"] });
    let token = endpoint.call_ok("CreateGrant", grant).await["GrantToken"].take();
    for (tokens, status) in [(json!([]), 400), (json!([token]), 200)] {
        let body = json!({ "KeyId": arn, "Plaintext": "AAAA", "GrantTokens": tokens });
        let request = RawRequest::kms("Encrypt", body.to_string()).with_dummy_signature("444455556666", FIRST_REGION);
        assert_eq!(request.send(&endpoint.0).await.unwrap().status, status);
    }
    endpoint.call_ok("RetireGrant", json!({ "GrantToken": token })).await;
}
