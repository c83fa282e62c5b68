//! Tests of the checks of single responses: `responses`, and what `decryptable` and `durable` say about server errors.

use serde_json::{Value, json};

use super::*;

const INTERNAL: &str = "KMSInternalException: An internal error occurred. See the node's log for details.";
const NO_QUORUM: &str = "DependencyTimeoutException: A quorum did not respond in time. Nothing was changed.";

fn not_done(call: Call, reason: &str) -> Call {
    Call { outcome: Outcome::NotDone(Cause::from_recorded(reason)), ..call }
}

fn encrypt(span: (u64, u64), key: &str, blob: &str) -> Call {
    let response = json!({ "KeyId": arn(key), "CiphertextBlob": blob, "EncryptionAlgorithm": "SYMMETRIC_DEFAULT" });
    succeeded(span, "Encrypt", json!({ "KeyId": "a", "Plaintext": "#1" }), response)
}

/// Catches a final read that passes without an answer, and one that fails although a later try was answered.
#[test]
fn a_final_read_needs_an_answer() {
    let verdict = |calls: Vec<Call>| {
        let calls = [vec![create_key((0, 1), "a"), describe_key((2, 3), "a", "Enabled")], calls].concat();
        let experiment = Experiment { final_reads_from_us: Some(10), ..experiment(calls) };
        checker_by_name("durable").unwrap().check(&experiment).verdict
    };
    let read = |start| describe_key((start, start + 1), "a", "Enabled");

    assert_eq!(verdict(vec![not_done(read(11), NO_QUORUM), unknown(read(13))]), CheckVerdict::False);
    assert_eq!(verdict(vec![not_done(read(11), NO_QUORUM), by_client(1, read(13))]), CheckVerdict::False);
    assert_ne!(verdict(vec![not_done(read(11), NO_QUORUM), read(13)]), CheckVerdict::False);
    assert_ne!(verdict(vec![not_done(read(5), NO_QUORUM)]), CheckVerdict::False);
}

/// Catches an internal error that passes as unavailability, and unavailability or an injected error that fails a run.
#[test]
fn an_internal_error_is_a_violation() {
    let decrypt = succeeded((2, 3), "Decrypt", json!({ "CiphertextBlob": "#2" }), Value::Null);
    let calls = |reason| vec![encrypt((0, 1), "a", "#2"), not_done(decrypt.clone(), reason)];

    assert_fails("decryptable", calls(INTERNAL), &[0, 1]);
    assert_fails("responses", calls(INTERNAL), &[1]);
    assert_holds("decryptable", calls(NO_QUORUM));
    assert_holds("responses", calls(NO_QUORUM));

    // The fault `answer` gives its error no message.
    assert_holds("responses", calls("KMSInternalException"));
}

/// Catches a wrong member of a response that no checker looks at.
#[test]
fn a_response_must_fit_its_request() {
    let call = |operation, input, response| succeeded((0, 1), operation, input, response);
    let two_keys = json!({ "Keys": [{ "KeyId": "a" }, { "KeyId": "b" }] });
    let alias_of_b = json!({ "Aliases": [{ "AliasName": "alias/b", "TargetKeyId": "b" }] });
    let undated = json!({ "KeyMetadata": { "KeyId": "a", "KeyState": "PendingDeletion", "Enabled": false } });

    for wrong in [
        encrypt((0, 1), "b", "#2"),
        call("ScheduleKeyDeletion", json!({ "PendingWindowInDays": 7 }), json!({ "PendingWindowInDays": 30 })),
        call("ListKeys", json!({ "Limit": 1 }), two_keys.clone()),
        call("ListKeys", json!({}), json!({ "Keys": [], "Truncated": true })),
        call("ListAliases", json!({ "KeyId": "a" }), alias_of_b),
        call("DescribeKey", json!({ "KeyId": "a" }), undated),
    ] {
        assert_fails("responses", vec![wrong], &[0]);
    }
    assert_holds("responses", vec![encrypt((0, 1), "a", "#2"), call("ListKeys", json!({ "Limit": 2 }), two_keys)]);
}

/// Catches a key or a grant whose fixed properties change unnoticed, and a repeated nonce.
#[test]
fn a_response_must_fit_earlier_ones() {
    let describe = |start, origin: &str| {
        let metadata = json!({ "KeyId": "a", "Arn": arn("a"), "Origin": origin });
        succeeded((start, start + 1), "DescribeKey", json!({ "KeyId": "a" }), json!({ "KeyMetadata": metadata }))
    };
    assert_holds("responses", vec![describe(0, "EXTERNAL"), describe(2, "EXTERNAL")]);
    assert_fails("responses", vec![describe(0, "EXTERNAL"), describe(2, "AWS_KMS")], &[0, 1]);

    let terms = json!({ "KeyId": "a", "Operations": ["Encrypt", "Decrypt"] });
    let create = succeeded((0, 1), "CreateGrant", terms, json!({ "GrantId": "g" }));
    let list = |operations: &[&str]| {
        let grants = json!({ "Grants": [{ "GrantId": "g", "Operations": operations }] });
        succeeded((2, 3), "ListGrants", json!({ "KeyId": "a" }), grants)
    };
    assert_holds("responses", vec![create.clone(), list(&["Decrypt", "Encrypt"])]);
    assert_fails("responses", vec![create, list(&["Decrypt"])], &[0, 1]);

    assert_fails("responses", vec![encrypt((0, 1), "a", "#2"), encrypt((2, 3), "a", "#2")], &[0, 1]);
}
