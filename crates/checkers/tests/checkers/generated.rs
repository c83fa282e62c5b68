//! Tests of the consistency checkers on generated histories of a linearizable mock service with randomly overlapping
//! calls, with and without an injected flaw.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;

/// The delay of a call that never takes effect. It leaves room to add a time without overflow.
const NEVER: u64 = u64::MAX / 2;

/// A key of the mock service.
#[derive(Clone)]
struct Key {
    state: &'static str,
    description: String,
    tag: Option<String>,
}

/// A call and the time at which it takes effect.
struct PlannedCall {
    call: Call,
    at: u64,
}

/// Returns the calls of [`calls_in_effect_order`], ordered by start time.
fn history(seed: u64, call_count: usize, key_count: usize, unknown_percent: u64) -> Vec<Call> {
    let mut calls = calls_in_effect_order(seed, call_count, key_count, unknown_percent);
    calls.sort_by_key(|call| call.start_us);
    calls
}

/// Returns random calls to a service that executes each call at one instant, in the order in which they take effect.
/// `unknown_percent` of them have an unknown outcome, and take effect immediately, late or never.
fn calls_in_effect_order(seed: u64, call_count: usize, key_count: usize, unknown_percent: u64) -> Vec<Call> {
    const CLIENTS: usize = 8;
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut idle_from = [0_u64; CLIENTS];
    // Create the keys first, one after another.
    let mut calls: Vec<Call> =
        (0..key_count).map(|key| create_key((2 * key as u64, 2 * key as u64 + 1), &format!("k{key}"))).collect();
    let keys_created_at = 2 * key_count as u64;
    idle_from.fill(keys_created_at);
    let mut planned = Vec::new();
    let mut at = keys_created_at;
    // Plan calls that take effect in roughly ascending order. Each starts after its client's previous call has ended.
    for number in 0..call_count {
        at += 1 + rng.u64(..20);
        let client = usize::try_from(rng.u64(..CLIENTS as u64)).unwrap();
        let earliest_start = idle_from[client] + 1;
        let latest_start = at.max(earliest_start);
        let start = (earliest_start + rng.u64(..30)).min(latest_start);
        let effect_at = at.max(start);
        let end = effect_at + rng.u64(..120);
        idle_from[client] = end;
        let key = format!("k{}", rng.u64(..key_count as u64));
        let value = format!("v{number}");
        let span = (start, end);
        let call = match rng.u64(..10) {
            0 => key_call(span, "DisableKey", &key),
            1 => key_call(span, "EnableKey", &key),
            2 | 3 => tag_key(span, &key, &value),
            4 => {
                let input = json!({ "KeyId": key, "Description": value });
                succeeded(span, "UpdateKeyDescription", input, Value::Null)
            }
            5 => key_call(span, "Encrypt", &key),
            6 | 7 => list_tags(span, &key, None),
            _ => describe_key(span, &key, "Enabled"),
        };
        let mut call = by_client(client, call);
        let mut delay = 0;
        if rng.u64(..100) < unknown_percent {
            call = super::unknown(call);
            // The call takes effect on time, late or never.
            let delays = [0, rng.u64(..2_000), NEVER];
            delay = delays[usize::try_from(rng.u64(..3)).unwrap()];
        }
        planned.push(PlannedCall { call, at: effect_at + delay });
    }
    planned.sort_by_key(|planned| planned.at);
    // Execute the calls in the order in which they take effect, to obtain their responses.
    let new_key = |key: usize| Key { state: "Enabled", description: format!("k{key}"), tag: None };
    let mut service: BTreeMap<String, Key> = (0..key_count).map(|key| (format!("k{key}"), new_key(key))).collect();
    for PlannedCall { mut call, at } in planned {
        if at < NEVER {
            take_effect(&mut service, &mut call);
        }
        calls.push(call);
    }
    calls
}

/// Executes a call on the mock service, and fills in its response unless its outcome is unknown.
fn take_effect(service: &mut BTreeMap<String, Key>, call: &mut Call) {
    let id = call.input["KeyId"].as_str().unwrap().to_owned();
    let key = service.get_mut(&id).unwrap();
    let span = (call.start_us, call.end_us.unwrap());
    let mut outcome = None;
    match call.operation.as_str() {
        "DisableKey" => key.state = "Disabled",
        "EnableKey" => key.state = "Enabled",
        "TagResource" => key.tag = call.input["Tags"][0]["TagValue"].as_str().map(str::to_owned),
        "UpdateKeyDescription" => {
            key.description = call.input["Description"].as_str().unwrap().to_owned();
        }
        "Encrypt" if key.state == "Disabled" => {
            let message = format!("{} is disabled.", arn(&id));
            outcome = Some(rejected(call.clone(), "DisabledException", &message).outcome);
        }
        "ListResourceTags" => outcome = Some(list_tags(span, &id, key.tag.as_deref()).outcome),
        "DescribeKey" => {
            let Outcome::Done(mut response) = describe_key(span, &id, key.state).outcome else {
                unreachable!("`describe_key` returns a successful call")
            };
            response["KeyMetadata"]["Description"] = json!(key.description);
            outcome = Some(Outcome::Done(response));
        }
        _ => {}
    }
    if !matches!(call.outcome, Outcome::Unknown(_))
        && let Some(outcome) = outcome
    {
        call.outcome = outcome;
    }
}

/// Catches a checker that reports a violation for a linearizable service, and one that overlooks a read of a value that
/// an acknowledged write had replaced.
#[test]
fn a_linearizable_service_passes_and_a_stale_read_does_not() {
    for seed in 1..150 {
        let call_count = 60 + usize::try_from(seed).unwrap();
        let (key_count, unknown_percent) = (3, seed % 30);
        let calls = history(seed, call_count, key_count, unknown_percent);
        assert_holds("linearizable", calls.clone());
        assert_holds("linearizable-all", calls.clone());
        // Append two writes, and a read that returns the value of the first.
        let later = calls.iter().filter_map(|call| call.end_us).max().unwrap() + 1;
        let mut stale = calls;
        let first = stale.len();
        stale.push(tag_key((later, later + 1), "k0", "before"));
        stale.push(tag_key((later + 2, later + 3), "k0", "after"));
        stale.push(list_tags((later + 4, later + 5), "k0", Some("before")));
        assert_fails("linearizable", stale, &[first, first + 1, first + 2]);
    }
}

/// Catches a counterexample that blames correct reads instead of including the only wrong one, and a counterexample
/// that is not a violation on its own.
#[test]
fn the_counterexample_includes_the_wrong_read() {
    let mut violation_count = 0;
    for seed in 1..200 {
        let (call_count, key_count, unknown_percent) = (120, 1, seed % 10);
        let mut calls = history(seed, call_count, key_count, unknown_percent);
        // Flip the key state that one read returned.
        let is_read = |call: &Call| call.operation == "DescribeKey" && matches!(call.outcome, Outcome::Done(_));
        let reads: Vec<usize> = (0..calls.len()).filter(|index| is_read(&calls[*index])).collect();
        let corrupted = reads[reads.len() * 2 / 3];
        let Outcome::Done(response) = &mut calls[corrupted].outcome else {
            unreachable!("`reads` has only successful calls")
        };
        let state = &mut response["KeyMetadata"]["KeyState"];
        *state = json!(if state == "Enabled" { "Disabled" } else { "Enabled" });
        // A concurrent write may explain the flipped state, so not every seed has a violation.
        let experiment = experiment(calls);
        for checker in ["linearizable", "linearizable-all", "durable"] {
            let result = checker_by_name(checker).unwrap().check(&experiment);
            for violation in &result.findings {
                assert!(violation.calls.contains(&corrupted), "seed {seed}: {violation:#?}");
                assert!(keyrum_checkers::is_self_contained(&experiment, violation), "{violation:#?}");
                assert!(violation.calls.len() < 9, "{violation:#?}");
                violation_count += 1;
            }
        }
    }
    assert!(violation_count > 50, "{violation_count}");
}

/// Catches a checker that rejects a lagging node's reads although they never go back in time, and one that accepts a
/// read that does go back.
#[test]
fn a_lagging_node_passes_unless_its_reads_go_back() {
    for seed in 1..60 {
        let (call_count, key_count, unknown_percent) = (200, 3, 5);
        let mut calls = calls_in_effect_order(seed, call_count, key_count, unknown_percent);
        let ended_us = calls.iter().filter_map(|call| call.end_us).max().unwrap();
        // After all calls have ended, a lagging node returns the result of each read again, in the same order.
        let reads = calls
            .iter()
            .filter(|call| call.operation == "ListResourceTags" && matches!(call.outcome, Outcome::Done(_)));
        let replay = |(at, call): (u64, &Call)| Call {
            start_us: ended_us + 10 * at,
            end_us: Some(ended_us + 10 * at + 1),
            client: 0,
            ..local_read(1, call.clone())
        };
        let stale_reads: Vec<Call> = (1..).zip(reads).map(replay).collect();
        calls.extend(stale_reads.clone());
        calls.sort_by_key(|call| call.start_us);
        assert_holds("linearizable", calls.clone());
        assert_holds("monotonic-reads", calls.clone());
        // The node returns a new value, and then an older one.
        let end = ended_us + 10 * (stale_reads.len() as u64 + 1);
        calls.push(tag_key((end, end + 1), "k0", "new"));
        let read = |at: u64, value| local_read(1, list_tags((at, at + 1), "k0", value));
        calls.push(read(end + 2, Some("new")));
        assert_holds("monotonic-reads", calls.clone());
        calls.push(read(end + 4, None));
        assert_eq!(run_checker("monotonic-reads", calls).verdict, CheckVerdict::False, "seed {seed}");
    }
}

/// Catches a checker that is too slow for a run of ten thousand calls, so that a search reaches its step limit.
#[test]
fn ten_thousand_calls_are_checked_within_the_step_limit() {
    let (seed, call_count, key_count, unknown_percent) = (7, 10_000, 17, 3);
    let calls = history(seed, call_count, key_count, unknown_percent);
    let experiment = experiment(calls);
    let result = checker_by_name("linearizable").unwrap().check(&experiment);
    assert_eq!(result.verdict, CheckVerdict::True, "{result:#?}");
    // Each of the 17 keys has three objects: its state, its description and its tag.
    assert!(result.about.ends_with(" on 51 objects"), "{}", result.about);
}

/// Catches a window that the search cannot decide, and that then hides a later violation of the same or another object.
#[test]
fn a_violation_after_an_undecided_window_is_found() {
    let alias_call = |span, operation, key: u64| {
        let input = json!({ "AliasName": "alias/a", "TargetKeyId": format!("k{key}") });
        succeeded(span, operation, input, Value::Null)
    };
    // Forty concurrent conditional writes of different values have too many orders to rule out.
    let mut calls = vec![alias_call((1, 2), "CreateAlias", 0)];
    calls.extend((1..=40).map(|key| alias_call((10, 100), "UpdateAlias", key)));
    calls.push(alias_call((200, 201), "UpdateAlias", 41));
    let response = json!({ "KeyId": arn("k1") });
    calls.push(succeeded((202, 203), "Encrypt", json!({ "KeyId": "alias/a" }), response));
    calls.extend([tag_key((204, 205), "k", "new"), list_tags((206, 207), "k", None)]);
    let result = run_checker("linearizable", calls);
    let offenders = result.findings.iter().map(|violation| violation.offender);
    assert_eq!(Vec::from_iter(offenders), [Some(44), Some(42)], "{result:#?}");
    assert!(result.about.contains("step limit"), "{}", result.about);
}
