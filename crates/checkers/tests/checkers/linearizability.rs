//! Tests of the checkers `linearizable`, `linearizable-all` (which includes reads that may be stale) and `durable` on
//! handwritten histories.
//!
//! The `span` of a call, such as `(1, 2)`, is its start and end time. The last argument of `assert_fails` lists the
//! calls of the expected counterexample, by their position in the history.

use serde_json::{Value, json};

use super::*;

const KEY: &str = "k1";

/// Returns a correct history of one key's lifecycle, which ends with the key disabled.
fn lifecycle() -> Vec<Call> {
    vec![
        create_key((1, 2), KEY),
        key_call((3, 4), "DisableKey", KEY),
        describe_key((5, 6), KEY, "Disabled"),
        key_call((7, 8), "EnableKey", KEY),
        key_call((9, 10), "ScheduleKeyDeletion", KEY),
        key_call((11, 12), "CancelKeyDeletion", KEY),
        describe_key((13, 14), KEY, "Disabled"),
    ]
}

/// Catches a key state model that rejects a correct history, or that overlooks a read of an outdated state.
#[test]
fn key_state_changes_are_checked() {
    assert_holds("linearizable", lifecycle());
    let mut stale = lifecycle();
    stale.push(describe_key((15, 16), KEY, "Enabled"));
    // The counterexample has the key's creation, the last EnableKey, a later write, and the read.
    assert_fails("linearizable", stale, &[0, 3, 4, 7]);
    let mut deleted = lifecycle();
    deleted.push(key_call((15, 16), "ScheduleKeyDeletion", KEY));
    let not_found = format!("Key '{}' does not exist", arn(KEY));
    deleted.push(rejected(key_call((17, 18), "DescribeKey", KEY), "NotFoundException", &not_found));
    assert_holds("linearizable", deleted.clone());
    deleted.push(describe_key((19, 20), KEY, "PendingDeletion"));
    assert_eq!(
        run_checker("linearizable", deleted).verdict,
        CheckVerdict::False,
        "a deleted key that reappeared was not reported"
    );
}

/// Catches a checker that imposes an order on concurrent calls, or that ignores the order of calls that do not overlap.
#[test]
fn concurrent_calls_may_take_effect_in_either_order() {
    let history = |read_span: (u64, u64), state| {
        vec![
            create_key((1, 2), KEY),
            key_call((3, 10), "DisableKey", KEY),
            by_client(1, describe_key(read_span, KEY, state)),
        ]
    };
    assert_holds("linearizable", history((5, 6), "Enabled"));
    assert_holds("linearizable", history((5, 6), "Disabled"));
    assert_holds("linearizable", history((10, 12), "Enabled"));
    assert_fails("linearizable", history((11, 12), "Enabled"), &[0, 1, 2]);
}

/// Catches a checker that treats an unknown outcome as a known one.
#[test]
fn a_call_with_an_unknown_outcome_takes_effect_late_or_never() {
    let calls = |states: &[&str]| {
        let mut calls = vec![create_key((1, 2), KEY), unknown(by_client(1, key_call((3, 4), "DisableKey", KEY)))];
        for (nth, state) in (5..).zip(states) {
            calls.push(describe_key((nth * 10, nth * 10 + 1), KEY, state));
        }
        calls
    };
    assert_holds("linearizable", calls(&["Enabled", "Enabled"]));
    assert_holds("linearizable", calls(&["Enabled", "Disabled", "Disabled"]));
    assert_fails("linearizable", calls(&["Disabled", "Enabled"]), &[0, 1, 2, 3]);
}

/// Catches errors that are not treated as reads of the state that caused them.
#[test]
fn errors_count_as_reads() {
    let message = format!("{} is disabled.", arn(KEY));
    let encrypt = |span| key_call(span, "Encrypt", KEY);
    let rejection = |span| rejected(encrypt(span), "DisabledException", &message);
    let calls = |last: Call| vec![create_key((1, 2), KEY), key_call((3, 4), "DisableKey", KEY), last];
    assert_holds("linearizable", calls(rejection((5, 6))));
    assert_fails("linearizable", calls(encrypt((5, 6))), &[0, 1, 2]);
    assert_fails("linearizable", vec![create_key((1, 2), KEY), rejection((5, 6))], &[0, 1]);
    // This error reveals nothing about the key's state.
    let denied = rejected(encrypt((5, 6)), "AccessDeniedException", "no");
    assert_holds("linearizable", calls(denied));
}

/// Catches tags or descriptions that are not modeled, and counterexamples that are not minimal or that omit the write
/// that a read observed.
#[test]
fn registers_hold_what_was_written() {
    let tagging = |observed| {
        vec![
            create_key((1, 2), KEY),
            tag_key((3, 4), KEY, "1"),
            list_tags((5, 6), KEY, Some("1")),
            tag_key((7, 8), KEY, "2"),
            tag_key((9, 10), KEY, "3"),
            list_tags((11, 12), KEY, Some(observed)),
        ]
    };
    assert_holds("linearizable", tagging("3"));
    assert_fails("linearizable", tagging("1"), &[1, 4, 5]);
    assert_fails("linearizable", tagging("never"), &[0, 5]);
    let describing = |observed: &str| {
        let input = json!({ "KeyId": KEY, "Description": "new" });
        let mut read = describe_key((5, 6), KEY, "Enabled");
        let Outcome::Done(response) = &mut read.outcome else {
            unreachable!("`describe_key` returns a successful call")
        };
        response["KeyMetadata"]["Description"] = json!(observed);
        vec![create_key((1, 2), KEY), succeeded((3, 4), "UpdateKeyDescription", input, Value::Null), read]
    };
    assert_holds("linearizable", describing("new"));
    // `create_key` uses the key ID as the initial description.
    assert_fails("linearizable", describing(KEY), &[1, 2]);
}

/// Catches a model that ignores an alias's target, or whether an operation requires the alias to exist.
#[test]
fn alias_targets_and_existence_are_checked() {
    let set_alias = |span, operation: &str, target: &str| {
        succeeded(span, operation, json!({ "AliasName": "alias/a", "TargetKeyId": target }), Value::Null)
    };
    let resolve_alias = |span, target: &str| {
        let metadata = json!({ "KeyId": target, "KeyState": "Enabled", "Description": target });
        succeeded(span, "DescribeKey", json!({ "KeyId": "alias/a" }), json!({ "KeyMetadata": metadata }))
    };
    let after_alias_update = |last: Call| {
        vec![
            create_key((1, 2), KEY),
            create_key((3, 4), "k2"),
            set_alias((5, 6), "CreateAlias", KEY),
            set_alias((7, 8), "UpdateAlias", "k2"),
            last,
        ]
    };
    // The alias must resolve to its new target.
    assert_holds("linearizable", after_alias_update(resolve_alias((9, 10), "k2")));
    assert_fails("linearizable", after_alias_update(resolve_alias((9, 10), KEY)), &[2, 3, 4]);
    // Creating the alias again must fail.
    let already_exists = format!("An alias with the name {} already exists", "arn:aws:kms:us-east-1:0:alias/a");
    let create_again = |span| set_alias(span, "CreateAlias", KEY);
    assert_holds(
        "linearizable",
        after_alias_update(rejected(create_again((9, 10)), "AlreadyExistsException", &already_exists)),
    );
    assert_fails("linearizable", after_alias_update(create_again((9, 10))), &[3, 4]);
    // A complete listing must include the alias.
    let listed = |aliases: Value| {
        succeeded((9, 10), "ListAliases", json!({}), json!({ "Aliases": aliases, "Truncated": false }))
    };
    let entry = |target: &str| json!([{ "AliasName": "alias/a", "TargetKeyId": target }]);
    assert_holds("linearizable", after_alias_update(listed(entry("k2"))));
    assert_fails("linearizable", after_alias_update(listed(json!([]))), &[3, 4]);
}

/// Catches grants that are not modeled.
#[test]
fn a_revoked_grant_must_not_be_listed() {
    let granted = succeeded((3, 4), "CreateGrant", json!({ "KeyId": KEY }), json!({ "GrantId": "g" }));
    let revoked = succeeded((5, 6), "RevokeGrant", json!({ "KeyId": KEY, "GrantId": "g" }), Value::Null);
    let listed = |grants: Value| {
        let response = json!({ "Grants": grants, "Truncated": false });
        succeeded((7, 8), "ListGrants", json!({ "KeyId": KEY }), response)
    };
    let calls = |last: Call| vec![create_key((1, 2), KEY), granted.clone(), revoked.clone(), last];
    assert_holds("linearizable", calls(listed(json!([]))));
    assert_fails("linearizable", calls(listed(json!([{ "GrantId": "g" }]))), &[1, 2, 3]);
}

/// Catches a `linearizable` checker that includes weak reads, and a `linearizable-all` checker that omits them.
#[test]
fn only_linearizable_all_checks_weak_reads() {
    let mut calls = lifecycle();
    calls.push(local_read(2, describe_key((15, 16), KEY, "Enabled")));
    assert_holds("linearizable", calls.clone());
    assert_fails("linearizable-all", calls, &[0, 3, 4, 7]);
}

/// Catches a lost write that goes undetected, and a read before the last write that is treated as a final read.
#[test]
fn acknowledged_writes_must_be_visible_at_the_end() {
    let calls = |observed: &str| {
        vec![
            create_key((1, 2), KEY),
            tag_key((3, 4), KEY, "1"),
            list_tags((5, 6), KEY, None),
            tag_key((7, 8), KEY, "2"),
            list_tags((9, 10), KEY, Some(observed)),
        ]
    };
    assert_holds("durable", calls("2"));
    assert_fails("durable", calls("1"), &[1, 3, 4]);
    assert_eq!(run_checker("durable", vec![tag_key((3, 4), KEY, "1")]).verdict, CheckVerdict::Unknown);
}

/// Catches a checker that expects an order across Regions. A primary and its replica have independent states, which can
/// change without a call.
#[test]
fn a_primary_and_its_replica_have_independent_states() {
    let key = "mrk-1";
    let describe_replica = |span, state| Call { region: "eu-west-1".to_owned(), ..describe_key(span, key, state) };
    let calls = |last: Call| {
        vec![
            create_key((1, 2), key),
            succeeded((3, 4), "ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": "eu-west-1" }), Value::Null),
            describe_replica((5, 6), "Creating"),
            describe_replica((7, 8), "Enabled"),
            key_call((9, 10), "DisableKey", key),
            last,
        ]
    };
    assert_holds("linearizable", calls(describe_replica((11, 12), "Enabled")));
    // Only a move of the primary makes a key `Updating`.
    let updating = calls(describe_replica((11, 12), "Updating"));
    assert_eq!(run_checker("linearizable", updating).verdict, CheckVerdict::False);
    assert_fails("linearizable", calls(describe_replica((11, 12), "Creating")), &[3, 5]);
}

/// Catches an unknown operation, member or error that passes as checked, and a checked response that is counted.
#[test]
fn unchecked_responses_are_counted() {
    let mut experiment = experiment(vec![
        create_key((1, 2), KEY),
        succeeded((3, 4), "GenerateRandom", json!({}), json!({ "Plaintext": "#1" })),
        succeeded((5, 6), "GenerateRandom", json!({}), json!({ "Luck": 7 })),
        succeeded((7, 8), "Teleport", json!({}), json!({})),
        rejected(key_call((9, 10), "RotateKeyOnDemand", KEY), "ConflictException", ""),
        rejected(key_call((11, 12), "RotateKeyOnDemand", KEY), "NewException", ""),
        key_call((13, 14), "Encrypt", "alias/app"),
    ]);
    keyrum_checkers::run_checkers(&keyrum_checkers::CHECKERS, &mut experiment, Default::default());
    assert_eq!(
        keyrum_checkers::experiment::describe_unchecked(&experiment.unchecked).unwrap(),
        "1 Encrypt (KeyId); 1 GenerateRandom (Luck); 2 RotateKeyOnDemand (ConflictException, NewException); \
         1 Teleport (an unknown operation)"
    );
}

/// Catches a violation that does not begin with its plain sentence, or that names the wrong write, time or fault.
#[test]
fn a_violation_begins_with_a_plain_sentence() {
    let stale = Call { node: Some(1), ..key_call((4_100_000, 4_200_000), "Decrypt", KEY) };
    let disable = key_call((3_800_000, 3_900_000), "DisableKey", KEY);
    let mut experiment = experiment(vec![create_key((1, 2), KEY), disable, stale]);
    experiment.faults.push(keyrum_checkers::experiment::FaultWindow {
        kind: "isolate".into(),
        nodes: vec![1],
        from_us: 3_000_000,
        ..Default::default()
    });
    let result = checker_by_name("linearizable").unwrap().check(&experiment);
    let (sentence, _) = result.findings[0].finding.message.split_once(" (").unwrap();
    assert_eq!(
        sentence,
        "Node 1 decrypted at 4.2 s as if the key had not been disabled at 3.9 s; it had been cut off from its quorum \
         since 3.0 s. Observed: Enabled or Updating; allowed: Disabled."
    );
}

/// Catches a key that is deleted, or whose material expires, before the Region's clock has reached the date.
#[test]
fn nothing_happens_before_its_date() {
    let response = json!({ "KeyState": "PendingDeletion", "DeletionDate": 2_000 });
    let deletion = succeeded((3, 4), "ScheduleKeyDeletion", json!({ "KeyId": KEY }), response);
    let import = succeeded((3, 4), "ImportKeyMaterial", json!({ "KeyId": KEY, "ValidTo": 2_000 }), json!({}));
    for (write, read) in [(deletion, list_keys((5, 6), &[])), (import, describe_key((5, 6), KEY, "PendingImport"))] {
        let mut experiment = experiment(vec![create_key((1, 2), KEY), write, read]);
        let verdicts = [Some(1_999_999), Some(2_000_000), None].map(|clock_reached_ms| {
            experiment.clock_reached_ms = clock_reached_ms;
            checker_by_name("linearizable").unwrap().check(&experiment).verdict
        });
        assert_eq!(verdicts, [CheckVerdict::False, CheckVerdict::True, CheckVerdict::True]);
    }
}

/// Catches a response without a use that another node has shown to be in the log, and a checker that expects a use which
/// only the serving node may know.
#[test]
fn a_committed_use_is_never_forgotten() {
    let on_node = |node, call| Call { node: Some(node), ..call };
    let last_use = |span, node, usage: Value| {
        let response = json!({ "KeyLastUsage": usage });
        on_node(node, succeeded(span, "GetKeyLastUsage", json!({ "KeyId": KEY }), response))
    };
    let calls = |reporter| {
        vec![
            on_node(1, key_call((1, 2), "Encrypt", KEY)),
            last_use((3, 4), reporter, json!({ "Operation": "Encrypt", "Timestamp": 1.5 })),
            last_use((5, 6), 3, json!({})),
        ]
    };
    assert_holds("linearizable", calls(1));
    assert_eq!(run_checker("linearizable", calls(2)).verdict, CheckVerdict::False);
}

fn create_named_grant(span: (u64, u64), name: &str, operation: &str) -> Call {
    let input = json!({ "KeyId": KEY, "Name": name, "Operations": [operation] });
    succeeded(span, "CreateGrant", input, json!({ "GrantId": "g" }))
}

fn list_named_grant(span: (u64, u64)) -> Call {
    let response = json!({ "Grants": [{ "GrantId": "g" }], "Truncated": false });
    succeeded(span, "ListGrants", json!({ "KeyId": KEY }), response)
}

/// Catches a false violation when a grant is listed between a CreateGrant with an unknown outcome and its retry, and an
/// unknown call with another name or other terms that excuses a grant.
#[test]
fn a_retried_grant_may_exist_since_its_first_attempt() {
    let calls = |name: &str, operation: &str| {
        vec![
            create_key((1, 2), KEY),
            unknown(create_named_grant((3, 4), name, operation)),
            list_named_grant((5, 6)),
            create_named_grant((7, 8), "retried", "Encrypt"),
        ]
    };
    for checker in ["linearizable", "lists"] {
        assert_holds(checker, calls("retried", "Encrypt"));
        for calls in [calls("another", "Encrypt"), calls("retried", "Decrypt")] {
            let result = run_checker(checker, calls);
            assert_eq!(result.verdict, CheckVerdict::False, "{result:#?}");
        }
    }
}

/// Catches a false violation when a named grant is created again after its revocation, which returns the same ID.
#[test]
fn a_revoked_grant_can_be_created_again() {
    let revoke = json!({ "KeyId": KEY, "GrantId": "g" });
    let calls = vec![
        create_key((1, 2), KEY),
        create_named_grant((3, 4), "again", "Encrypt"),
        succeeded((5, 6), "RevokeGrant", revoke, Value::Null),
        create_named_grant((7, 8), "again", "Encrypt"),
        list_named_grant((9, 10)),
    ];
    for checker in ["linearizable", "lists"] {
        assert_holds(checker, calls.clone());
    }
}

/// Catches an earlier import's expiry that excuses a stale `PendingImport` after an import without an expiry.
#[test]
fn material_without_an_expiry_never_expires() {
    let import = |span, input: Value| succeeded(span, "ImportKeyMaterial", input, json!({}));
    let mut calls = vec![
        create_key((1, 2), KEY),
        import((3, 4), json!({ "KeyId": KEY, "ValidTo": 2_000 })),
        describe_key((5, 6), KEY, "PendingImport"),
        import((7, 8), json!({ "KeyId": KEY })),
    ];
    assert_holds("linearizable", calls.clone());
    calls.push(describe_key((9, 10), KEY, "PendingImport"));
    assert_eq!(run_checker("linearizable", calls).verdict, CheckVerdict::False);
}
