//! Tests the rules that need only the calls. `tests/e2e/control/reports.rs` tests those that compare the Regions.

use serde_json::{Value, json};

use super::*;

const KEY: &str = "arn:aws:kms:us-east-1:000000000000:key/mrk-1";

/// Returns a call in us-east-1 that has used [`KEY`], with these further members.
fn call(operation: &str, error: Option<&str>, members: Value) -> LoggedCall {
    let mut call = json!({
        "number": 0,
        "operation": operation,
        "region": "us-east-1",
        "status": if error.is_some() { 400 } else { 200 },
        "error": error,
        "decision": { "key_arn": KEY },
    });
    for (name, value) in members.as_object().unwrap() {
        call[name] = value.clone();
    }
    serde_json::from_value(call).unwrap()
}

fn diagnose(calls: impl IntoIterator<Item = LoggedCall>, outage: Option<&Outage>) -> Vec<String> {
    let calls = calls.into_iter().zip(1..).map(|(call, number)| LoggedCall { number, ..call }).collect();
    causes(&CallList { calls, ..CallList::default() }, outage, None)
}

/// Catches a foreign ARN that goes unnamed, and a line about a failure that an injected fault caused or a retry overcame.
#[test]
fn only_a_lasting_rejection_is_explained() {
    let foreign = |error| call("Decrypt", error, json!({ "region": "eu-west-1", "key": KEY }));
    let failed = foreign(Some("NotFoundException"));

    let lines = diagnose([failed.clone(), failed.clone()], None);
    let expected = "Decrypt in eu-west-1 (call 2) failed with NotFoundException: its ARN names us-east-1";
    assert!(lines.len() == 1 && lines[0].starts_with(expected), "{lines:?}");

    assert!(diagnose([failed.clone(), foreign(None)], None).is_empty());
    assert!(diagnose([LoggedCall { fault: Some(1), ..failed }], None).is_empty());
}

/// Catches a changed encryption context that goes unnamed, and blame on a context that the test has encrypted with.
#[test]
fn another_encryption_context_is_named() {
    let context = |tenant| json!({ "encryption_context": { "tenant": tenant } });
    let encrypt = |tenant| call("GenerateDataKey", None, context(tenant));
    let decrypt = call("Decrypt", Some("InvalidCiphertextException"), context("b"));

    let lines = diagnose([encrypt("a"), encrypt("c"), decrypt.clone()], None);
    assert!(lines[0].contains(r#"is {"tenant":"b"}, but"#), "{lines:?}");
    assert!(lines[0].contains(r#"only under {"tenant":"a"} and {"tenant":"c"}"#), "{lines:?}");

    let re_encrypt = call("ReEncrypt", None, json!({ "decision": { "destination_key_arn": KEY } }));
    assert!(diagnose([encrypt("a"), re_encrypt, decrypt.clone()], None).is_empty());
    assert!(diagnose([encrypt("b"), encrypt("a"), decrypt], None).is_empty());
}

/// Catches a client that is said not to fail over although it did, and a call from before the outage that hides one.
#[test]
fn a_missing_failover_is_named() {
    let outage = Outage { region: "us-east-1".parse().unwrap(), calls: 2..4, failed_requests: 1 };
    let lost = call("Decrypt", Some("ServiceUnavailable"), json!({ "fault": 1 }));
    let elsewhere = call("Decrypt", None, json!({ "region": "eu-west-1" }));

    assert_eq!(
        diagnose([elsewhere.clone(), lost.clone()], Some(&outage)),
        ["The outage of us-east-1 failed 1 request, and no KMS request reached another Region."]
    );
    assert!(diagnose([elsewhere.clone(), lost, elsewhere], Some(&outage)).is_empty());
}

/// Catches a diagnosis that buries its first lines, or drops the others silently.
#[test]
fn a_diagnosis_has_at_most_ten_lines() {
    let missed_waits = (1..=12).map(|number| format!("line {number}")).collect();
    let lines = causes(&CallList { missed_waits, ..CallList::default() }, None, None);
    assert_eq!(lines[8..], ["line 9", "(3 more findings are not shown)"]);
}
