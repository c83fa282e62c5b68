//! Tests the record of what the node decided about each call, and who can see it.

use aws_sdk_kms::config::Credentials;
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Cluster, ClusterSpec};
use serde_json::{Value, json};

use super::controlled_cluster::{ControlledCluster, RunMode};
use super::http::IDENTITIES;

const ACCOUNT: &str = "111122223333";
const SECRET: &str = "c2VjcmV0";

/// Catches a record that follows the request's headers or the current policies instead of what the node used.
#[tokio::test(flavor = "multi_thread")]
async fn dev_records_what_the_node_used() {
    check_records(&ControlledCluster::start(RunMode::Dev).await).await;
}

/// Catches a record that the proxy loses or passes to the client, and a denied write that a follower cannot explain.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_up_records_what_the_node_used() {
    check_records(&ControlledCluster::start(RunMode::ClusterUp).await).await;
}

/// Sends a call, and returns its response and its record.
async fn decide(
    cluster: &ControlledCluster,
    operation: &str,
    body: &Value,
    headers: &[(&'static str, &str)],
) -> (Value, Value) {
    let mut request = RawRequest::kms(operation, body.to_string()).with_dummy_signature(ACCOUNT, FIRST_REGION);
    for (name, value) in headers {
        request = request.header(name, value);
    }
    let response = request.send(&cluster.endpoint).await.unwrap();
    assert_eq!(response.header("x-keyrum-decision"), None);
    let log = RawRequest::keyrum_route("GET", "calls").send(&cluster.endpoint).await.unwrap();
    assert!(!log.text().contains(SECRET));
    let decision = log.json()["calls"].as_array().unwrap().last().unwrap()["decision"].clone();
    (serde_json::from_str(&response.text()).unwrap_or_default(), decision)
}

#[track_caller]
fn assert_has(record: &Value, expected: &Value) {
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(record[name], *value, "{name} of {record:#}");
    }
}

async fn check_records(cluster: &ControlledCluster) {
    // The Deny follows more statements than an explanation lists.
    let allow = json!({ "Effect": "Allow", "Principal": { "AWS": ACCOUNT }, "Action": "kms:*", "Resource": "*" });
    let mut statements = vec![allow.clone(); 60];
    statements.push(
        json!({ "Sid": "Keep", "Effect": "Deny", "Principal": "*", "Action": "kms:DisableKey", "Resource": "*" }),
    );
    let other_key = "arn:aws:kms:eu-west-1:111122223333:key/*";
    let sns = json!({ "Service": "sns.amazonaws.com" });
    statements.push(json!({ "Effect": "Allow", "Principal": sns, "Action": "kms:Encrypt", "Resource": other_key }));
    let policy = |statements: Value| json!({ "Version": "2012-10-17", "Statement": statements }).to_string();
    let (created, record) = decide(cluster, "CreateKey", &json!({ "Policy": policy(statements.into()) }), &[]).await;
    let arn = created["KeyMetadata"]["Arn"].as_str().unwrap();
    let root = format!("arn:aws:iam::{ACCOUNT}:root");
    assert_has(&record, &json!({ "principal": root, "key_arn": arn, "denial": null }));
    let alias = |key: &Value| json!({ "AliasName": "alias/a", "TargetKeyId": key });
    decide(cluster, "CreateAlias", &alias(&json!(arn)), &[]).await;
    cluster.run("test settle").await;

    let encrypt = json!({ "KeyId": "alias/a", "Plaintext": SECRET });
    let headers = [("x-keyrum-consistency", "local"), ("x-keyrum-via-service", "s3")];
    let (_, record) = decide(cluster, "Encrypt", &encrypt, &headers).await;
    assert_has(&record, &json!({ "key_arn": arn, "read_mode": "local", "via_service": "s3.us-east-1.amazonaws.com" }));
    let as_sns = [("x-keyrum-service-principal", "sns.amazonaws.com")];
    let (_, record) = decide(cluster, "Encrypt", &encrypt, &as_sns).await;
    assert_eq!(record["principal"], "sns.amazonaws.com");
    assert_has(&record["denial"], &json!({ "policy": "key policy", "statement": null }));

    // The proxy spreads these writes over the nodes, because one has a fault.
    cluster.run("fault slow-disk 1ms us-east-1/1").await;
    let key = json!({ "KeyId": arn });
    let by_keep = json!({ "action": "kms:DisableKey", "policy": "key policy", "statement": 61, "sid": "Keep" });
    for _ in 0..3 {
        let (_, record) = decide(cluster, "DisableKey", &key, &headers).await;
        assert_has(&record, &json!({ "key_arn": arn, "read_mode": "linearizable" }));
        assert_has(&record["denial"], &by_keep);
    }

    // A lag keeps the old policy and the alias's old key, but does not affect a write that passes or a new ciphertext.
    let second = &cluster.call_until_ok("CreateKey", &json!({})).await["KeyMetadata"]["Arn"];
    cluster.run("fault lag").await;
    decide(cluster, "PutKeyPolicy", &json!({ "KeyId": arn, "Policy": policy(allow) }), &[]).await;
    let (_, record) = decide(cluster, "UpdateAlias", &alias(second), &[]).await;
    assert_has(&record, &json!({ "key_arn": second, "lag": false }));
    let lagging = json!({ "key_arn": arn, "read_mode": "eventual", "lag": true });
    assert_has(&decide(cluster, "Encrypt", &encrypt, &[]).await.1, &lagging);
    let (_, record) = decide(cluster, "DisableKey", &key, &[]).await;
    assert_has(&record, &lagging);
    assert_has(&record["denial"], &by_keep);
    check_new_ciphertext(cluster).await;

    let printed = cluster.run("test calls").await;
    for text in [
        "by statement 61 (Keep) of the key policy",
        "on the old state of a lag",
        &format!("other resources: {other_key}"),
    ] {
        assert!(printed.contains(text), "{text}: {printed}");
    }

    // A call that a fault fails has a record only if it was executed.
    cluster.run("fault answer ThrottlingException ListKeys").await;
    assert_eq!(decide(cluster, "ListKeys", &json!({}), &[]).await.1, Value::Null);
    cluster.run("fault answer KMSInternalException CreateKey --after-change").await;
    let (response, record) = decide(cluster, "CreateKey", &json!({}), &[]).await;
    assert!(response["__type"].is_string() && record["key_arn"].is_string(), "{record}");
}

/// Checks that the ciphertext of a key that a lag hides is decrypted on the latest state, and recorded so.
async fn check_new_ciphertext(cluster: &ControlledCluster) {
    let arn = &cluster.call_until_ok("CreateKey", &json!({})).await["KeyMetadata"]["Arn"];
    let latest = [("x-keyrum-consistency", "linearizable")];
    let (encrypted, _) = decide(cluster, "Encrypt", &json!({ "KeyId": arn, "Plaintext": SECRET }), &latest).await;
    let ciphertext = json!({ "CiphertextBlob": encrypted["CiphertextBlob"] });
    let (_, record) = decide(cluster, "Decrypt", &ciphertext, &[]).await;
    assert_has(&record, &json!({ "key_arn": arn, "read_mode": "linearizable", "lag": false }));
}

/// Catches a record that reaches a caller of a cluster with declared credentials, or of one that is not for tests.
#[tokio::test(flavor = "multi_thread")]
async fn callers_of_a_guarded_cluster_get_no_record() {
    let ada = Credentials::new("AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", None, None, "test");
    for (credentials, test_clock) in [("declared", true), ("any", false)] {
        let cluster = Cluster::up(&ClusterSpec {
            credentials,
            test_clock,
            extra_config: format!("identities = {IDENTITIES:?}"),
            ..ClusterSpec::one_region(1)
        })
        .await;
        for url in [cluster.endpoint(), &cluster.ready().nodes().next().unwrap().api] {
            let request = RawRequest::kms("ListKeys", "{}")
                .signed_with(&ada, (url, FIRST_REGION, "kms"))
                .header("x-keyrum-asks-decision", "full")
                .header("x-keyrum-forwarded", "- - - - - 1");
            let response = request.send(url).await.unwrap();
            assert_eq!(response.status, 200, "{}", response.text());
            assert_eq!(response.header("x-keyrum-decision"), None, "{credentials}");

            // Neither a failed call nor a request for its names returns the caller that a rerun needs.
            let request = RawRequest::kms("DescribeKey", r#"{"KeyId":"alias/missing"}"#);
            let request = request.signed_with(&ada, (url, FIRST_REGION, "kms"));
            let failed = request.send(url).await.unwrap();
            assert_eq!((failed.status.as_u16(), failed.header("x-keyrum-decision")), (400, None));
            let names = request.header("x-keyrum-asks-names", "1").send(url).await.unwrap();
            assert!(names.json()["caller"].is_null(), "{}", names.text());
        }
        let log = RawRequest::keyrum_route("GET", "calls").send(cluster.endpoint()).await;
        assert_eq!(log.unwrap().status, 403);
        let diagnosis = RawRequest::keyrum_route("POST", "diagnosis").send(cluster.endpoint()).await;
        assert_eq!(diagnosis.unwrap().status, 403);
        // The owner of a test cluster's data directory does see it.
        if test_clock {
            let printed = cluster.run_keyrum("test", &["calls"]).await.stdout;
            assert!(String::from_utf8_lossy(&printed).contains("user/engineering/ada"));
        }
    }
}
