//! Tests of the checkers of individual properties, such as `decryptable`, `exactly-once` and `lists`, on handwritten
//! histories.
//!
//! The `span` of a call, such as `(1, 2)`, is its start and end time. The last argument of `assert_fails` lists the
//! calls of the expected counterexample, by their position in the history.

use keyrum_checkers::INSPECTOR_CLIENT;
use keyrum_checkers::experiment::{LogEvent, LogStep, MemberObservation, RegionLog};
use serde_json::{Value, json};

use super::*;

const KEY: &str = "k1";

fn encrypt(span: (u64, u64)) -> Call {
    let response = json!({ "KeyId": arn(KEY), "CiphertextBlob": "c1" });
    succeeded(span, "Encrypt", json!({ "KeyId": KEY, "Plaintext": "p1" }), response)
}

fn decrypt(span: (u64, u64), plaintext: &str) -> Call {
    let response = json!({ "KeyId": arn(KEY), "Plaintext": plaintext });
    succeeded(span, "Decrypt", json!({ "CiphertextBlob": "c1" }), response)
}

/// Catches a ciphertext that is lost, decrypts to the wrong plaintext, or is rejected without a valid reason.
#[test]
fn ciphertexts_decrypt() {
    let calls = |last: Call| vec![create_key((1, 2), KEY), encrypt((3, 4)), last];
    let failing_with = |error: &str, message: &str| calls(rejected(decrypt((5, 6), ""), error, message));
    assert_holds("decryptable", calls(decrypt((5, 6), "p1")));
    assert_fails("decryptable", calls(decrypt((5, 6), "p2")), &[1, 2]);
    assert_holds("decryptable", failing_with("DisabledException", "x is disabled."));
    assert_fails("decryptable", failing_with("InvalidCiphertextException", ""), &[1, 2]);
    // The key may be missing only if its deletion was scheduled.
    let missing = "User: u is not authorized to perform: kms:Decrypt on the resource associated with \
                   this ciphertext because the resource does not exist in this Region";
    assert_fails("decryptable", failing_with("AccessDeniedException", missing), &[1, 2]);
    let mut deleted = failing_with("AccessDeniedException", missing);
    deleted.insert(0, key_call((1, 2), "ScheduleKeyDeletion", KEY));
    assert_holds("decryptable", deleted);
    // A decryption with a different encryption context must be rejected, so it is not checked.
    let mut other = failing_with("InvalidCiphertextException", "");
    other[2].input["EncryptionContext"] = json!({ "a": "b" });
    assert_eq!(run_checker("decryptable", other).verdict, CheckVerdict::Unknown);
}

/// Catches a key that exists twice, or that exists although its creation was rejected.
#[test]
fn a_request_creates_at_most_one_key() {
    // The checker matches keys to requests by their description, which `create_key` sets to the key ID.
    let described_as = |key: &str, description: &str| {
        let mut call = describe_key((9, 10), key, "Enabled");
        let Outcome::Done(response) = &mut call.outcome else {
            unreachable!("`describe_key` returns a successful call")
        };
        response["KeyMetadata"]["Description"] = json!(description);
        call
    };
    assert_holds("exactly-once", vec![create_key((1, 2), KEY), described_as(KEY, KEY)]);
    let twice = vec![create_key((1, 2), KEY), described_as("k2", KEY)];
    assert_fails("exactly-once", twice, &[0, 1]);
    // A request with an unknown outcome may have created one key, but not two.
    let after_unknown_creation = |last: Vec<Call>| [vec![unknown(create_key((1, 2), KEY))], last].concat();
    assert_holds("exactly-once", after_unknown_creation(vec![described_as("k2", KEY)]));
    assert_fails(
        "exactly-once",
        after_unknown_creation(vec![described_as("k2", KEY), described_as("k3", KEY)]),
        &[0, 1, 2],
    );
    // A rejected request must create no key.
    let denied = rejected(create_key((1, 2), KEY), "LimitExceededException", "");
    assert_fails("exactly-once", vec![denied, described_as(KEY, KEY)], &[0, 1]);
    // Two requests must not return the same key.
    assert_fails("exactly-once", vec![create_key((1, 2), KEY), create_key((3, 4), KEY)], &[0, 1]);
    // A page must not list an item twice.
    let page = |names: &[&str]| {
        let aliases: Vec<_> = names.iter().map(|name| json!({ "AliasName": name })).collect();
        succeeded((1, 2), "ListAliases", json!({}), json!({ "Aliases": aliases, "Truncated": false }))
    };
    assert_holds("exactly-once", vec![page(&["alias/a", "alias/b"])]);
    assert_fails("exactly-once", vec![page(&["alias/a", "alias/a"])], &[0]);
}

fn alias_call(span: (u64, u64), operation: &str, name: &str) -> Call {
    succeeded(span, operation, json!({ "AliasName": name, "TargetKeyId": KEY }), Value::Null)
}

/// Returns the two ListAliases calls of a listing with two pages.
fn two_pages(first: &[&str], second: &[&str]) -> [Call; 2] {
    let list = |names: &[&str]| -> Vec<Value> {
        names.iter().map(|name| json!({ "AliasName": name, "TargetKeyId": KEY })).collect()
    };
    let response = json!({ "Aliases": list(first), "Truncated": true, "NextMarker": "m" });
    let last = json!({ "Aliases": list(second), "Truncated": false });
    [
        succeeded((21, 22), "ListAliases", json!({ "Limit": 1 }), response),
        succeeded((31, 32), "ListAliases", json!({ "Limit": 1, "Marker": "m" }), last),
    ]
}

/// Catches a listing that omits an item that existed throughout, or returns an item that never existed during the
/// listing.
#[test]
fn listings_return_the_items_that_exist() {
    let calls = |changes: Vec<Call>, pages: [Call; 2]| {
        let mut calls = vec![alias_call((1, 2), "CreateAlias", "alias/a")];
        calls.extend(changes);
        calls.extend(pages);
        calls
    };
    assert_holds("lists", calls(vec![], two_pages(&["alias/a"], &[])));
    assert_fails("lists", calls(vec![], two_pages(&["alias/x"], &[])), &[0, 1, 2]);
    let deleted = alias_call((3, 4), "DeleteAlias", "alias/a");
    assert_holds("lists", calls(vec![deleted.clone()], two_pages(&[], &[])));
    assert_fails("lists", calls(vec![deleted.clone()], two_pages(&[], &["alias/a"])), &[0, 1, 2, 3]);
    assert_holds("lists", calls(vec![unknown(deleted)], two_pages(&[], &["alias/a"])));
    // An alias that is deleted between the two pages may or may not be listed.
    let meanwhile = by_client(1, alias_call((25, 26), "DeleteAlias", "alias/a"));
    assert_holds("lists", calls(vec![meanwhile.clone()], two_pages(&[], &[])));
    assert_holds("lists", calls(vec![meanwhile], two_pages(&["alias/a"], &[])));
    // A listing is not checked if one of its pages may be stale.
    let [first, second] = two_pages(&[], &[]);
    let weak_listing = run_checker("lists", calls(vec![], [first, local_read(2, second)]));
    assert_eq!(weak_listing.verdict, CheckVerdict::Unknown);
}

/// Catches a duplicate key or grant from a retry that is not reported, and a false report of a key that its client has
/// used or that is pending deletion.
#[test]
fn orphans_from_retries_are_reported() {
    // The inspector is the lab's own client, which finds out what exists after the run.
    let inspector = 2;
    let check = |calls: Vec<Call>| {
        let mut experiment = experiment(calls);
        experiment.clients[inspector] = INSPECTOR_CLIENT.to_owned();
        checker_by_name("left-behind").unwrap().check(&experiment)
    };
    let create = |span, key: &str| {
        let mut creation = create_key(span, key);
        creation.input = json!({ "KeySpec": "SYMMETRIC_DEFAULT" });
        if let Outcome::Done(response) = &mut creation.outcome {
            response["KeyMetadata"]["KeySpec"] = json!("SYMMETRIC_DEFAULT");
        }
        creation
    };
    let inspect = |key: &str, state| {
        let mut observation = by_client(inspector, describe_key((90, 91), key, state));
        if let Outcome::Done(response) = &mut observation.outcome {
            response["KeyMetadata"]["KeySpec"] = json!("SYMMETRIC_DEFAULT");
        }
        observation
    };
    // The first attempt creates k1 without the client knowing, and the retry creates k2.
    let retried = || vec![unknown(create((1, 2), "k1")), create((3, 4), "k2")];
    let after_retry = |more: Vec<Call>| [retried(), more].concat();
    let two_keys = check(after_retry(vec![inspect("k1", "Enabled")]));
    assert_eq!(two_keys.verdict, CheckVerdict::False);
    let violation = &two_keys.findings[0];
    assert_eq!(violation.calls, [0, 1, 2]);
    let message = &violation.finding.message;
    assert!(message.contains("the retry #1 created key k2, so two exist"), "{message}");
    // A key is no orphan if it is pending deletion, or if the client has received its ID or used it.
    assert_eq!(check(after_retry(vec![inspect("k1", "PendingDeletion")])).verdict, CheckVerdict::True);
    assert_eq!(check(after_retry(vec![inspect("k2", "Enabled")])).verdict, CheckVerdict::True);
    let adopting_call = key_call((5, 6), "Encrypt", "k1");
    assert_eq!(check(after_retry(vec![adopting_call, inspect("k1", "Enabled")])).verdict, CheckVerdict::True);
    // The verdict is unknown if the inspection failed, did not run, or skipped a key.
    let failed = unknown(inspect("k1", "Enabled"));
    let only_listed = by_client(inspector, list_keys((90, 91), &["k1", "k2"]));
    for inspection in [vec![failed], vec![], vec![only_listed]] {
        assert_eq!(check(after_retry(inspection)).verdict, CheckVerdict::Unknown);
    }

    // The replica of a known key needs no inspection.
    let mut calls =
        vec![create((1, 2), "k2"), unknown(create((3, 4), "k1")), by_client(inspector, list_keys((90, 91), &["k2"]))];
    for call in &mut calls[1..] {
        call.region = "ap-south-1".into();
    }
    assert_eq!(check(calls).verdict, CheckVerdict::True);

    // A retried CreateGrant leaves an orphan in the same way.
    let operations = json!(["Encrypt"]);
    let grant = |span, id: &str| {
        let input = json!({ "KeyId": KEY, "Operations": operations });
        succeeded(span, "CreateGrant", input, json!({ "GrantId": id }))
    };
    let listed_grant = |id: &str| json!({ "GrantId": id, "Operations": operations });
    let list = json!({ "Grants": [listed_grant("g1"), listed_grant("g2")] });
    let list = by_client(inspector, succeeded((9, 10), "ListGrants", json!({ "KeyId": KEY }), list));
    let calls = vec![create_key((1, 2), KEY), unknown(grant((3, 4), "g1")), grant((5, 6), "g2"), list];
    assert_eq!(check(calls).findings[0].calls, [1, 2, 3]);
}

/// Catches two simultaneous primaries that go undetected, and a false report of two primaries that were only polled one
/// after the other.
#[test]
fn a_family_has_one_primary() {
    let (is_primary, is_replica) = (true, false);
    let (simulation, real_processes) = (true, false);
    let observation = |at_us, region: &str, primary| MemberObservation {
        at_us,
        key: "mrk-1".to_owned(),
        region: region.to_owned(),
        state: Some("Enabled".into()),
        primary,
    };
    let check = |simulated, members: &[MemberObservation]| {
        let experiment =
            Experiment { simulated, healed_at_us: Some(9), members: members.to_vec(), ..Experiment::default() };
        checker_by_name("one-primary").unwrap().check(&experiment).verdict
    };
    let initial_primary = observation(1, "a", is_primary);
    let moved = [
        initial_primary.clone(),
        observation(2, "b", is_replica),
        observation(3, "a", is_replica),
        observation(4, "b", is_primary),
    ];
    assert_eq!(check(simulation, &moved), CheckVerdict::True);
    // The order of observations with the same time does not matter.
    let together = [initial_primary.clone(), observation(3, "b", is_primary), observation(3, "a", is_replica)];
    assert_eq!(check(simulation, &together), CheckVerdict::True);
    let two_primaries = [initial_primary.clone(), observation(3, "b", is_primary), observation(4, "a", is_replica)];
    assert_eq!(check(simulation, &two_primaries), CheckVerdict::False);
    // Real processes are polled one after the other, so a brief overlap proves nothing.
    assert_eq!(check(real_processes, &two_primaries), CheckVerdict::Unknown);
    assert_eq!(
        check(real_processes, &two_primaries[..2]),
        CheckVerdict::False,
        "two primaries after the recovery were not reported"
    );
}

/// Catches a checker that accepts two primaries although no chain of messages in the Regions' logs shows that one
/// stepped down first. Also catches a definite verdict on incomplete logs.
#[test]
fn logs_prove_that_a_family_had_one_primary() {
    let primary = || LogEvent::Primary("mrk-1".to_owned());
    let not_primary = || LogEvent::NotPrimary("mrk-1".to_owned());
    let sent_to = |region: &str| LogEvent::Sent(region.to_owned());
    let applied_from = |region: &str, number| LogEvent::Applied { from: region.to_owned(), number };
    let log = |region: &str, steps: Vec<LogEvent>| RegionLog {
        region: region.to_owned(),
        begins: 1,
        steps: (1..).zip(steps).map(|(index, event)| LogStep { index, event }).collect(),
    };
    let check = |logs: Vec<RegionLog>| {
        let experiment = Experiment { logs, ..Experiment::default() };
        checker_by_name("one-primary").unwrap().check(&experiment).verdict
    };
    // The primary moves from a to b and back. The first message creates the replica.
    let a = vec![primary(), sent_to("b"), not_primary(), sent_to("b"), applied_from("b", 1), primary()];
    let b = vec![applied_from("a", 1), applied_from("a", 2), primary(), not_primary(), sent_to("a")];
    assert_eq!(check(vec![log("a", a.clone()), log("b", b.clone())]), CheckVerdict::True);
    assert_eq!(check(vec![log("b", b.clone()), log("a", a.clone())]), CheckVerdict::True);
    // Region b becomes the primary before it learns that Region a has stepped down.
    let premature = vec![applied_from("a", 1), primary(), applied_from("a", 2), not_primary(), sent_to("a")];
    assert_eq!(check(vec![log("a", a.clone()), log("b", premature)]), CheckVerdict::False);
    // Region b learns through a third Region that Region a has stepped down.
    let a_third = vec![primary(), not_primary(), sent_to("c")];
    let c = vec![applied_from("a", 1), sent_to("b")];
    let check_via_third_region = |b| check(vec![log("a", a_third.clone()), log("b", b), log("c", c.clone())]);
    assert_eq!(check_via_third_region(vec![applied_from("c", 1), primary()]), CheckVerdict::True);
    assert_eq!(check_via_third_region(vec![primary(), applied_from("c", 1)]), CheckVerdict::False);
    // Two Regions stay the primary and never exchange a message.
    assert_eq!(check(vec![log("a", vec![primary()]), log("b", vec![primary()])]), CheckVerdict::False);
    // The verdict is unknown if the start of a log, or a whole log, is missing.
    let truncated = RegionLog { begins: 3, ..log("a", a.clone()) };
    assert_eq!(check(vec![truncated, log("b", b.clone())]), CheckVerdict::Unknown);
    assert_eq!(check(vec![log("b", b)]), CheckVerdict::Unknown);
}

/// Catches a repeated counter value that goes undetected, and counters of different clients or keys that are confused.
#[test]
fn a_repeated_counter_value_is_a_lost_update() {
    let increment = |client: usize, at: u64, key: &str, value: &str| {
        let tags = json!([{ "TagKey": "lab", "TagValue": value }]);
        let input = json!({ "KeyId": key, "Tags": tags });
        by_client(client, succeeded((at, at + 1), "TagResource", input, json!({})))
    };
    let correct = vec![
        increment(0, 1, KEY, "1"),
        increment(1, 3, KEY, "1"),
        increment(0, 5, "k2", "1"),
        increment(0, 7, KEY, "2"),
    ];
    assert_holds("lost-updates", correct.clone());
    let mut repeated = correct;
    repeated.push(increment(0, 9, KEY, "2"));
    assert_fails("lost-updates", repeated.clone(), &[3, 4]);
    repeated[4] = unknown(repeated[4].clone());
    assert_holds("lost-updates", repeated);
}

/// Catches a checker that overlooks a key that its creator never managed to use, or that reports a key that became
/// usable later.
#[test]
fn a_new_key_must_eventually_be_usable() {
    let use_key = |at: u64| succeeded((at, at + 1), "Encrypt", json!({ "KeyId": KEY }), json!({}));
    let not_found = |at: u64| rejected(use_key(at), "NotFoundException", "");
    let gives_up = vec![create_key((1, 2), KEY), not_found(3)];
    assert_fails("usable", gives_up.clone(), &[0, 1]);
    let mut retries = gives_up.clone();
    retries.push(use_key(5));
    assert_holds("usable", retries);
    let mut disabled = gives_up;
    disabled[1] = rejected(use_key(3), "DisabledException", "");
    assert_eq!(run_checker("usable", disabled).verdict, CheckVerdict::Unknown);
}
