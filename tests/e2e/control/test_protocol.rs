//! Tests the four routes of the test protocol, as a package in another language uses them.

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use serde_json::{Value, json};

use super::controlled_cluster::{ControlledCluster, RunMode};

/// Sends a request to the control API, and returns the response's status and body.
async fn send(cluster: &ControlledCluster, route: &str, body: Value) -> (u16, Value) {
    let request = RawRequest { body: body.to_string().into(), ..RawRequest::keyrum_route("POST", route) };
    let response = request.send(&cluster.endpoint).await.unwrap();
    (response.status.as_u16(), response.json())
}

/// Like [`send`], for a request that must succeed.
async fn post(cluster: &ControlledCluster, route: &str, body: Value) -> Value {
    let (status, response) = send(cluster, route, body).await;
    assert_eq!(status, 200, "{route}: {response}");
    response
}

async fn begin(cluster: &ControlledCluster, body: Value) -> Value {
    post(cluster, "test/begin", body).await["test"].take()
}

/// Ends a test that has passed, and returns whether it still has, and its report.
async fn end(cluster: &ControlledCluster, test: &Value) -> (bool, String) {
    let ended = post(cluster, "test/end", json!({ "test": test, "outcome": "passed" })).await;
    (ended["passed"] == true, ended["report"].as_str().unwrap().to_owned())
}

async fn key_count(cluster: &ControlledCluster) -> usize {
    cluster.call_until_ok("ListKeys", &json!({})).await["Keys"].as_array().unwrap().len()
}

/// Catches a test that starts in the wrong state, a reset under an open test, and a failed `begin` that opens one.
async fn check_start_states(mode: RunMode) {
    let cluster = ControlledCluster::start(mode).await;
    cluster.call_until_ok("CreateKey", &json!({})).await;
    let saved_keys = key_count(&cluster).await;
    let snapshot = post(&cluster, "snapshots", json!({})).await["snapshot"].take();
    for (body, status) in
        [(json!({ "from": "ab12" }), 404), (json!({ "role": "none" }), 409), (json!({ "nam": "a" }), 400)]
    {
        assert_eq!(send(&cluster, "test/begin", body.clone()).await.0, status, "{body}");
    }

    for (from, keys) in [(snapshot, saved_keys), (json!("current"), saved_keys), (Value::Null, 0)] {
        let test = begin(&cluster, json!({ "name": "outer", "from": from, "language": "go" })).await;
        assert_eq!(key_count(&cluster).await, keys, "{from}");

        let (status, response) = send(&cluster, "test/begin", json!({})).await;
        assert!(status == 409 && response["error"].as_str().unwrap().contains("one at a time"), "{response}");
        let subtest = begin(&cluster, json!({ "from": "current" })).await;
        assert!(end(&cluster, &subtest).await.0 && end(&cluster, &test).await.0);
        assert_eq!(send(&cluster, "test/phase", json!({ "test": test, "phase": "body" })).await.0, 404);
    }
}

/// Catches the defects of [`check_start_states`] with nodes in the endpoint's process.
#[tokio::test(flavor = "multi_thread")]
async fn dev_begins_each_test_in_its_state() {
    check_start_states(RunMode::DevWithFirstUse).await;
}

/// Catches the defects of [`check_start_states`] with nodes in their own processes.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_up_begins_each_test_in_its_state() {
    check_start_states(RunMode::ClusterUp).await;
}

/// Catches a notice that a reset drops or that is repeated, and one about a fault that a failed restore has not ended.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_keeps_its_notices_for_the_end() {
    let mut cluster = ControlledCluster::start(RunMode::DevWithFirstUse).await;
    for over_http in [false, true] {
        cluster.over_http = over_http;
        let test = begin(&cluster, json!({})).await;
        cluster.run("fault answer ThrottlingException Decrypt").await;
        assert!(cluster.run("test reset --json").await.contains("affected nothing"));

        cluster.run("fault answer ThrottlingException ListKeys").await;
        assert_eq!(send(&cluster, "snapshots/ab12/restore", json!({})).await.0, 404);
        assert_eq!(cluster.call("ListKeys", &json!({})).await.status, 400);

        let (passed, report) = end(&cluster, &test).await;
        assert!(!passed && report.contains("Decrypt") && report.matches("affected nothing").count() == 1, "{report}");
    }
}

/// Catches a failover test that passes on a warm cache, and a notice although a request for any service has arrived.
#[tokio::test(flavor = "multi_thread")]
async fn an_outage_needs_a_request_while_it_lasts() {
    let cluster = ControlledCluster::start(RunMode::DevWithFirstUse).await;
    let standby = |request: RawRequest| Some(request.with_dummy_signature("111122223333", "eu-west-1"));
    for request in [
        None,
        standby(RawRequest::kms("ListKeys", "{}")),
        standby(RawRequest::kms("NoSuchOperation", "{}")),
        Some(RawRequest::sts("Action=GetCallerIdentity")),
        Some(RawRequest::sts("Version=2010-05-08&Action=ListRoles")),
    ] {
        let test = begin(&cluster, json!({})).await;
        cluster.call_until_ok("CreateKey", &json!({})).await;
        post(&cluster, "faults", json!({ "fault": "outage", "region": FIRST_REGION, "kms_only": true })).await;
        if let Some(request) = &request {
            request.send(&cluster.endpoint).await.unwrap();
        }

        let (passed, report) = end(&cluster, &test).await;
        assert_eq!(
            (passed, report.contains("no request reached any Region")),
            (request.is_some(), request.is_none()),
            "{report}"
        );
    }
}

/// Catches a report that explains another call than the error's, and a failed test that gets no report or two.
#[tokio::test(flavor = "multi_thread")]
async fn a_failure_gets_one_report() {
    let cluster = ControlledCluster::start(RunMode::DevWithFirstUse).await;
    for sends_error in [true, false] {
        let test = begin(&cluster, json!({})).await;
        cluster.call("DescribeKey", &json!({ "KeyId": "alias/missing" })).await;
        let calls = RawRequest::keyrum_route("GET", "calls").send(&cluster.endpoint).await.unwrap().json();
        key_count(&cluster).await;

        if sends_error {
            let error = json!({ "test": test, "kind": "failure", "request_ids": [calls["calls"][0]["request_id"]] });
            let response = post(&cluster, "test/error", error).await;
            assert!(response["report"].as_str().unwrap().starts_with("keyrum cause:\n  DescribeKey"), "{response}");
        }
        let ended = post(&cluster, "test/end", json!({ "test": test, "outcome": "failed" })).await;
        assert!(ended["passed"] == false && (ended["report"] == "") == sends_error, "{ended}");
    }
}

/// Catches a test of a role that runs as the root user.
#[tokio::test(flavor = "multi_thread")]
async fn a_test_begins_as_its_role() {
    let cluster = ControlledCluster::start(RunMode::DevWithFirstUse).await;
    let linked = "Version=2010-05-08&Action=CreateServiceLinkedRole&AWSServiceName=rds.amazonaws.com";
    RawRequest::sts(linked).send(&cluster.endpoint).await.unwrap();

    let begun = post(&cluster, "test/begin", json!({ "from": "current", "role": "AWSServiceRoleForRDS" })).await;
    assert!(begun["credentials"]["session_token"].is_string() && begun["regions"][0] == FIRST_REGION, "{begun}");
    let made_up = keyrum_tests::sdk::client(begun["endpoint"].as_str().unwrap(), FIRST_REGION, "test");
    let denied = made_up.create_key().send().await.unwrap_err().into_service_error();
    assert_eq!(denied.meta().code(), Some("AccessDeniedException"));
}

/// Catches a fault that gets the number of an earlier one, so that a late DELETE would clear it.
#[tokio::test(flavor = "multi_thread")]
async fn a_fault_number_is_never_reused() {
    let cluster = ControlledCluster::start(RunMode::DevWithFirstUse).await;
    for (number, fault) in (1..).zip(["answer reset", "cut us-east-1", "store-garbage", "answer reset"]) {
        assert!(cluster.run(&format!("fault {fault}")).await.starts_with(&format!("fault {number}:")), "{fault}");
        post(&cluster, "reset", json!({})).await;
    }
}
