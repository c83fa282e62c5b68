//! Tests of the checkers on histories with two accounts, and on other histories that are easy to misjudge.
//!
//! The `span` of a call, such as `(1, 2)`, is its start and end time. Calls are numbered by their position in the
//! history, from 0.

use keyrum_checkers::INSPECTOR_CLIENT;
use serde_json::{Value, json};

use super::*;

const OTHER_ACCOUNT: &str = "222222222222";

/// Returns the call as one by the second account, with that account in all of its ARNs.
fn as_other_account(call: Call) -> Call {
    let text = serde_json::to_string(&call).unwrap();
    let call = serde_json::from_str(&text.replace("000000000000", OTHER_ACCOUNT)).unwrap();
    Call { caller: Some(OTHER_ACCOUNT.to_owned()), ..call }
}

fn create_alias(span: (u64, u64), key: &str) -> Call {
    succeeded(span, "CreateAlias", json!({ "AliasName": "alias/app", "TargetKeyId": key }), Value::Null)
}

/// Catches aliases and listings that are shared between accounts, and an account that is not checked at all.
#[test]
fn accounts_have_their_own_aliases_and_keys() {
    let missing = format!("Key '{}' does not exist", arn("a"));
    let mut calls = vec![
        create_key((1, 2), "a"),
        create_alias((3, 4), "a"),
        as_other_account(create_key((5, 6), "b")),
        as_other_account(create_alias((7, 8), "b")),
        as_other_account(list_keys((9, 10), &["b"])),
        as_other_account(rejected(key_call((11, 12), "DescribeKey", "a"), "NotFoundException", &missing)),
        list_keys((13, 14), &["a"]),
    ];
    for checker in ["linearizable", "durable", "lists"] {
        assert_holds(checker, calls.clone());
    }
    // The second account's listing omits its key. The counterexample is the key's creation and that listing.
    calls.push(as_other_account(list_keys((15, 16), &[])));
    let counterexample = [2, 7];
    assert_fails("lists", calls, &counterexample);
}

/// Catches a rejected write that counts as a weak read, so that a later stale read seems to violate monotonic reads.
#[test]
fn a_rejected_write_is_not_a_weak_read() {
    let message = format!("{} is pending deletion.", arn("k"));
    let node = 1;
    let calls = vec![
        create_key((1, 2), "k"),
        key_call((3, 4), "ScheduleKeyDeletion", "k"),
        local_read(node, rejected(key_call((5, 6), "EnableKey", "k"), "KMSInvalidStateException", &message)),
        local_read(node, describe_key((7, 8), "k", "Enabled")),
    ];
    assert_holds("monotonic-reads", calls.clone());
    // The DescribeKey call is stale nevertheless.
    let stale = run_checker("linearizable-all", calls);
    assert_eq!(stale.findings[0].offender, Some(3), "{stale:#?}");
}

/// Catches a duplicate key that is overlooked because the application has described it, and a duplicate that is
/// reported although the application deleted or used it.
#[test]
fn listing_a_duplicate_key_does_not_remove_it() {
    // Both CreateKey calls get the same input, so that the second looks like a retry of the first.
    let with_same_input = |call: Call| Call { input: json!({}), ..call };
    let verdict = |cleanup: Option<Call>| {
        let mut calls = vec![
            with_same_input(unknown(create_key((1, 2), "first"))),
            with_same_input(create_key((3, 4), "second")),
            list_keys((5, 6), &["first", "second"]),
            describe_key((7, 8), "first", "Enabled"),
        ];
        calls.extend(cleanup);
        // After the run, the lab's inspector client finds that the first key still exists.
        let inspector = 2;
        calls.push(by_client(inspector, describe_key((20, 21), "first", "Enabled")));
        let mut experiment = experiment(calls);
        experiment.clients[inspector] = INSPECTOR_CLIENT.to_owned();
        checker_by_name("left-behind").unwrap().check(&experiment).verdict
    };
    assert_eq!(verdict(None), CheckVerdict::False);
    assert_eq!(verdict(Some(key_call((9, 10), "ScheduleKeyDeletion", "second"))), CheckVerdict::True);
    assert_eq!(verdict(Some(key_call((9, 10), "Encrypt", "first"))), CheckVerdict::True);
}

/// Catches an export that lacks a replica's arrival, and an export that hides a stale read by inventing a write.
#[test]
fn only_permitted_changes_are_exported_without_a_call() {
    // Returns the values of the exported writes that no call made.
    let spontaneous = |calls: Vec<Call>| {
        let mut lines = Vec::new();
        keyrum_checkers::export::porcupine(&experiment(calls), &mut lines).unwrap();
        let lines = serde_json::Deserializer::from_slice(&lines).into_iter::<Value>().map(Result::unwrap);
        Vec::from_iter(lines.filter(|line| line["spontaneous"] == true).map(|line| line["value"].clone()))
    };
    let mut calls = vec![describe_key((1, 2), "mrk-1", "Creating"), describe_key((3, 4), "mrk-1", "Enabled")];
    assert_eq!(spontaneous(calls.clone()), ["Enabled"]);
    // A disabled key cannot become enabled without a call, so this stale read adds no write.
    calls.extend([key_call((5, 6), "DisableKey", "mrk-1"), describe_key((7, 8), "mrk-1", "Enabled")]);
    assert_eq!(spontaneous(calls), ["Enabled"]);
}

/// Catches a missing destination key that is blamed on the source key, and the first use of an AWS managed alias that
/// counts as a write without a call.
#[test]
fn destination_keys_and_managed_aliases_are_not_violations() {
    let encrypted = json!({ "KeyId": arn("key-1"), "CiphertextBlob": "#1" });
    let reencrypt = json!({ "CiphertextBlob": "#1", "DestinationKeyId": "alias/none" });
    let calls = vec![
        succeeded((1, 2), "Encrypt", json!({ "KeyId": "key-1", "Plaintext": "#0" }), encrypted),
        rejected(
            succeeded((3, 4), "ReEncrypt", reencrypt, Value::Null),
            "NotFoundException",
            "Alias alias/none is not found.",
        ),
    ];
    assert_holds("decryptable", calls);
    let aliases = json!({ "Aliases": [{ "AliasName": "alias/aws/s3" }], "Truncated": false });
    let first_use = Call { input: json!({ "KeyId": "alias/aws/s3" }), ..describe_key((3, 4), "k", "Enabled") };
    assert_holds("linearizable", vec![succeeded((1, 2), "ListAliases", json!({}), aliases), first_use]);
}
