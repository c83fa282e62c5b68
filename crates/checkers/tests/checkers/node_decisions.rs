//! Tests of how the checkers use what a node reports about a call.

use keyrum_checkers::experiment::NodeDecision;
use serde_json::{Value, json};

use super::*;

const KEY: &str = "k1";
const ROOT: &str = "arn:aws:iam::000000000000:root";
const SNS: &str = "sns.amazonaws.com";

fn reported(principal: &str, mode: &'static str, call: Call) -> Call {
    let decision = NodeDecision {
        principal: principal.to_owned(),
        key_arn: Some(arn(KEY)),
        read_mode: Some(mode.into()),
        ..NodeDecision::default()
    };
    Call { reads: Some(mode.into()), decision: Some(Box::new(decision)), ..call }
}

/// Catches a service that is judged as the account of its credentials, or that is not judged at all.
#[test]
fn a_service_is_judged_by_the_statements_that_name_it() {
    let history = |allowed: Value, principal: &str, is_denied: bool| {
        let statement = json!({ "Effect": "Allow", "Principal": allowed, "Action": "kms:Encrypt", "Resource": "*" });
        let input = json!({ "KeyId": KEY, "Policy": json!({ "Statement": statement }).to_string() });
        let mut call = succeeded((5, 6), "Encrypt", json!({ "KeyId": "alias/a" }), json!({ "KeyId": arn(KEY) }));
        if is_denied {
            call = rejected(call, "AccessDeniedException", "no resource-based policy allows it");
        }
        vec![
            create_key((1, 2), KEY),
            succeeded((3, 4), "PutKeyPolicy", input, Value::Null),
            reported(principal, "linearizable", call),
        ]
    };
    for (allowed, principal, is_denied) in [
        (json!({ "Service": SNS }), SNS, false),
        (json!({ "Service": SNS, "AWS": "444455556666" }), SNS, false),
        (json!({ "Service": SNS }), "s3.amazonaws.com", true),
        (json!({ "Service": SNS }), ROOT, true),
        (json!({ "AWS": ROOT }), SNS, true),
    ] {
        let checker = "authorization-order";
        assert_holds(checker, history(allowed.clone(), principal, is_denied));
        let result = run_checker(checker, history(allowed, principal, !is_denied));
        let offenders: Vec<_> = result.findings.iter().map(|found| found.offender).collect();
        assert_eq!(offenders, [Some(2)], "{principal}: {result:#?}");
    }
}

/// Catches a write that a lag rejected and that counts as a lost key, and a lost key that a weak read mode excuses.
#[test]
fn only_a_rejection_on_an_old_state_may_be_stale() {
    let history = |mode| {
        let message = format!("Key '{}' does not exist", arn(KEY));
        let write = rejected(key_call((3, 4), "DisableKey", KEY), "NotFoundException", &message);
        let mut write = reported(ROOT, mode, write);
        write.reads = Some("eventual".into());
        vec![create_key((1, 2), KEY), write]
    };
    assert_holds("linearizable", history("eventual"));
    assert_fails("linearizable", history("linearizable"), &[0, 1]);
}

/// Catches an asymmetric key that a lag hides from Decrypt, and that counts as lost.
#[test]
fn only_a_symmetric_ciphertext_decrypts_on_an_old_state() {
    let history = |algorithm: &str| {
        let fields = json!({ "KeyId": arn(KEY), "EncryptionAlgorithm": algorithm, "CiphertextBlob": "#1" });
        let call = |span, operation| succeeded(span, operation, fields.clone(), fields.clone());
        let decrypt = rejected(call((3, 4), "Decrypt"), "NotFoundException", "");
        vec![call((1, 2), "Encrypt"), reported(ROOT, "eventual", decrypt)]
    };
    assert_holds("decryptable", history("RSAES_OAEP_SHA_1"));
    assert_fails("decryptable", history("SYMMETRIC_DEFAULT"), &[0, 1]);
}
