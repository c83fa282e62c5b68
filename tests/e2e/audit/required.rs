//! Tests `--audit-required`, with which a request succeeds only if its audit record is written, and the handling of an
//! unwritable audit file.

use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::Path;

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Dev, wait};

/// Makes every write to the audit file in `dir` fail. A node locks its audit file, and there is only one `/dev/full`, so
/// these tests take turns: hold the returned lock until the node has stopped.
fn link_to_full_device(dir: &Path) -> File {
    let turn = File::open(std::env::current_exe().unwrap()).unwrap();
    turn.lock().unwrap();
    symlink("/dev/full", dir.join("us-east-1-1.jsonl")).unwrap();
    turn
}

/// Catches a request that succeeds although its record cannot be written, or that is executed although the node already
/// knows that it cannot write records.
#[tokio::test(flavor = "multi_thread")]
async fn requests_fail_if_their_record_cannot_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let _turn = link_to_full_device(dir.path());
    let path = dir.path().to_str().unwrap();
    let args = ["--ephemeral", "--regions", FIRST_REGION, "--nodes", "1"];
    let args = [&args[..], &["--audit", path, "--audit-required"]].concat();
    let dev = Dev::start(&args).await;
    let url = &dev.ready.endpoint;
    let send = async |operation: &str| RawRequest::kms(operation, "{}").send(url).await.unwrap();

    // The first request fails before or after its execution, depending on whether the node already knows of the error.
    let first = send("CreateKey").await;
    assert_eq!(first.status.as_u16(), 500);
    let message = first.json()["message"].as_str().unwrap().to_owned();
    let rejected_before_execution = message.starts_with("The request was rejected because the audit record");
    if !rejected_before_execution {
        assert_eq!(first.header("x-keyrum-outcome"), Some("unknown"));
        assert!(message.starts_with("The request was executed, but the audit record"), "{message}");
    }
    // Later requests are rejected before their execution.
    for operation in ["CreateKey", "ListKeys", "GenerateRandom"] {
        let rejected = send(operation).await;
        assert_eq!(rejected.status.as_u16(), 500);
        let body = rejected.json();
        assert_eq!(body["__type"], "DependencyTimeoutException");
        let message = body["message"].as_str().unwrap();
        assert!(message.ends_with("Nothing was changed."), "{message}");
        assert_eq!(rejected.header("x-keyrum-outcome"), None);
    }
}

/// Catches a health endpoint that reports no problem while records are optional and cannot be written.
#[tokio::test(flavor = "multi_thread")]
async fn health_reports_that_records_cannot_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let _turn = link_to_full_device(dir.path());
    let path = dir.path().to_str().unwrap();
    let args = ["--ephemeral", "--regions", FIRST_REGION, "--nodes", "1", "--audit", path];
    let dev = Dev::start(&args).await;
    let created = RawRequest::kms("CreateKey", "{}").send(&dev.ready.endpoint).await;
    assert!(created.unwrap().status.is_success());
    let audit_error = wait::until("degraded health status", wait::LONG, async || {
        let health = dev.health().await;
        (health["status"] == "degraded").then(|| health["regions"][FIRST_REGION]["audit"]["1"].to_string())
    })
    .await;
    assert!(audit_error.contains("cannot be written (No space left"), "{audit_error}");
}

/// Catches a response that is sent before its record is in the file, although records are required.
#[tokio::test(flavor = "multi_thread")]
async fn the_record_is_written_before_the_response() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let args = ["--ephemeral", "--regions", FIRST_REGION, "--audit", path, "--audit-required"];
    let dev = Dev::start(&args).await;
    let url = &dev.ready.endpoint;
    let created = RawRequest::kms("CreateKey", "{}").send(url).await.unwrap().json();
    let key = &created["KeyMetadata"]["KeyId"];
    let key_request = serde_json::json!({ "KeyId": key }).to_string();
    // These cover a read, writes, a write that changes nothing, and a request that fails.
    for operation in ["DescribeKey", "DisableKey", "DisableKey", "Encrypt", "EnableKey"] {
        let response = RawRequest::kms(operation, key_request.clone()).send(url).await.unwrap();
        let id = response.header("x-amzn-requestid").unwrap().to_owned();
        let records = super::trail::read_records(dir.path());
        let matching = records.iter().filter(|record| record["requestID"] == id.as_str());
        let matching: Vec<_> = matching.collect();
        assert_eq!(matching.len(), 1, "{operation}");
        assert_eq!(matching[0]["eventName"], operation);
        assert_eq!(matching[0]["errorCode"].is_null(), response.status.is_success());
    }
}

/// Catches a node that keeps serving requests while it writes their records to a deleted file. Also catches a node that
/// still rejects requests after its missing audit directory has returned.
#[tokio::test(flavor = "multi_thread")]
async fn auditing_recovers_from_a_removed_file_or_directory() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("audit");
    let path = dir.to_str().unwrap();
    let args = ["--ephemeral", "--regions", FIRST_REGION, "--nodes", "1"];
    let args = [&args[..], &["--audit", path, "--audit-required"]].concat();
    let dev = Dev::start(&args).await;
    let url = &dev.ready.endpoint;
    let send = async |operation: &str| RawRequest::kms(operation, "{}").send(url).await.unwrap();
    let has_record = |id: &str| {
        let records = super::trail::read_records(&dir);
        let mut records = records.iter();
        records.any(|record| record["requestID"] == id)
    };
    assert!(send("CreateKey").await.status.is_success());
    // The node recreates a removed file.
    std::fs::remove_file(dir.join("us-east-1-1.jsonl")).unwrap();
    for operation in ["GenerateRandom", "CreateKey", "ListKeys"] {
        let response = send(operation).await;
        assert!(has_record(response.header("x-amzn-requestid").unwrap()), "{operation}");
    }

    // Requests fail while the directory is missing, and succeed once it is back.
    std::fs::rename(&dir, parent.path().join("unmounted")).unwrap();
    wait::until_true("rejected request", wait::SHORT, async || !send("ListKeys").await.status.is_success()).await;
    std::fs::rename(parent.path().join("unmounted"), &dir).unwrap();
    let response = wait::until("successful request", wait::SHORT, async || {
        let response = send("ListKeys").await;
        response.status.is_success().then_some(response)
    })
    .await;
    assert!(has_record(response.header("x-amzn-requestid").unwrap()));
}
