//! Tests the rules that need only the calls. `tests/e2e/control/reruns.rs` tests the reruns.

use serde_json::{Value, json};

use super::*;

/// Returns a call in us-east-1 with these further members.
fn call(operation: &str, error: Option<&str>, members: Value) -> LoggedCall {
    let mut call = json!({
        "number": 0,
        "operation": operation,
        "region": "us-east-1",
        "status": if error.is_some() { 400 } else { 200 },
        "error": error,
    });
    for (name, value) in members.as_object().unwrap() {
        call[name] = value.clone();
    }
    serde_json::from_value(call).unwrap()
}

/// Numbers calls, and gives each its number as the request ID.
fn log_of(calls: &[&LoggedCall]) -> CallList {
    let numbered = |(call, number): (&&LoggedCall, u64)| LoggedCall {
        number,
        request_id: number.to_string().into(),
        ..(*call).clone()
    };
    CallList { calls: calls.iter().zip(1..).map(numbered).collect(), ..CallList::default() }
}

/// Returns the title, the numbers of the chosen calls, and that of the repetition.
fn chosen(calls: &[&LoggedCall], request_ids: &[&str]) -> (&'static str, Vec<u64>, Option<u64>) {
    let log = log_of(calls);
    let choice = Choice::new(&log.calls, &Vec::from_iter(request_ids.iter().map(ToString::to_string)));
    (choice.title, choice.calls.iter().map(|call| call.number).collect(), choice.repetition.map(|call| call.number))
}

/// Catches an expected error that is called the cause, also in place of another service's error.
#[test]
fn only_a_request_id_makes_a_call_the_cause() {
    let failed = &call("Decrypt", Some("InvalidCiphertextException"), json!({}));
    let succeeded = &call("Decrypt", None, json!({}));

    assert_eq!(chosen(&[failed, failed, succeeded, failed], &["2", "3", "1"]), ("cause", vec![2, 1], None));
    assert_eq!(chosen(&[failed], &["of S3"]), ("cause", vec![], None));
    assert_eq!(chosen(&[succeeded, failed], &[]), ("last request", vec![2], None));
    assert_eq!(chosen(&[failed, succeeded], &[]), ("last request", vec![], None));
}

/// Catches a failover that goes unnamed because its ARN differs, and another request that is taken for a repetition.
#[test]
fn a_repetition_of_the_last_request_is_named() {
    let members =
        |region, key| json!({ "region": region, "key": format!("arn:aws:kms:{region}:000000000000:key/{key}") });
    let failed = &call("Encrypt", Some("DisabledException"), members("us-east-1", "mrk-1"));

    let standby = &call("Encrypt", None, members("eu-west-1", "mrk-1"));
    assert_eq!(chosen(&[failed, standby], &[]), ("last request", vec![1], Some(2)));
    let other_key = &call("Encrypt", None, members("eu-west-1", "mrk-2"));
    assert_eq!(chosen(&[failed, other_key], &[]), ("last request", vec![], None));
}

/// Catches a client that is said not to fail over although it did, and a call from before the outage that hides one.
#[test]
fn a_missing_failover_is_named() {
    let outage = Outage { region: "us-east-1".parse().unwrap(), calls: 2..4, failed_requests: 1 };
    let lost = &call("Decrypt", Some("ServiceUnavailable"), json!({ "fault": 1 }));
    let elsewhere = &call("Decrypt", None, json!({ "region": "eu-west-1" }));

    assert_eq!(
        outage.facts(&log_of(&[elsewhere, lost])),
        ["The outage of us-east-1 failed 1 request, and no KMS request reached another Region."]
    );
    assert!(outage.facts(&log_of(&[elsewhere, lost, elsewhere])).is_empty());
}

/// Catches a fact that the failed call has not met under the title "cause", and a section that drops lines silently.
#[test]
fn other_facts_have_their_own_section() {
    let missed_waits = (1..=12).map(|number| format!("line {number}")).collect();
    let log = CallList { missed_waits, ..log_of(&[&call("Encrypt", Some("DisabledException"), json!({}))]) };
    let sections = explaining_sections("cause", &[(&log.calls[0], Vec::new())], &log, None);

    assert_eq!(sections[0].lines, ["Encrypt in us-east-1 (call 1) failed with DisabledException."]);
    assert_eq!(sections[1].title, "findings");
    assert_eq!(sections[1].lines[8..], ["line 9", "(3 more lines are not shown)"]);
}

/// Catches a list without the encryption context or a repetition's count, and a message in the explorer's form.
#[test]
fn equal_calls_are_listed_once() {
    let members = json!({ "key": "alias/a", "encryption_context": { "a": "b" }, "message": "Not found." });
    let failed = &call("Encrypt", Some("NotFoundException"), members);
    let log = log_of(&[failed, failed]);

    let line = r#"us-east-1 Encrypt alias/a {"a":"b"} -> 400 NotFoundException"#;
    let full = listing::calls(&log, &Form::Full { explained: Vec::new() });
    assert_eq!(full, [format!("  1  {line} (2 times, until call 2)"), "       Not found.".to_owned()]);
    assert_eq!(listing::calls(&log, &Form::Brief), [format!("  1  {line}"), format!("  2  {line}")]);
}
