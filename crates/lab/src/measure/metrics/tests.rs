//! Gives each metric of a built-in answer a small run in which it moves, and a similar one in which it must not.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{METRICS, TOPICS};
use crate::catalog;
use crate::experiment::{Call, Cause, Experiment, FaultWindow, LeaderObservation, MemberObservation, Outcome};
use crate::measure::Measurements;

const REGION: &str = "us-east-1";

/// Returns a run in which node 1 leads and has created a key. Each further event, between commas, has its start and its
/// end in milliseconds, and then its words.
pub(crate) fn run_with(events: &str) -> Experiment {
    let mut run = Experiment::default();
    for event in ["0 0 elected @1", "0 10 CreateKey"].into_iter().chain(events.split(", ")) {
        let words = Vec::from_iter(event.split(' '));
        let [from_us, until_us] = [words[0], words[1]].map(|ms| ms.parse::<u64>().unwrap() * 1_000);
        let node = words.iter().find_map(|word| word.strip_prefix('@')?.parse().ok());
        let region = REGION.to_owned();
        let member = |at_us, state: &'static str, primary| MemberObservation {
            at_us,
            key: "mrk-1".to_owned(),
            region: REGION.to_owned(),
            state: Some(state.into()),
            primary,
        };

        match words[2..] {
            ["elected", _] => {
                let term = node.unwrap();
                run.leaders.push(LeaderObservation { at_us: from_us, region, node: term, term, leader: node });
            }
            ["fault", kind, ..] => run.faults.push(FaultWindow {
                kind: kind.to_owned().into(),
                region: Some(region),
                nodes: Vec::from_iter(node),
                from_us,
                until_us: Some(until_us),
                ..FaultWindow::default()
            }),
            ["Creating"] => run.members.extend([member(from_us, "Creating", true), member(until_us, "Enabled", true)]),
            ["Updating", role] => {
                run.members.extend([member(from_us, "Updating", role == "primary"), member(until_us, "Enabled", true)]);
            }
            _ => run.calls.push(call(from_us, until_us, node, &words[2..])),
        }
        run.load_until_us = run.load_until_us.max(until_us + 1);
    }
    Experiment { ended_us: run.load_until_us, ..run }
}

/// Returns a call on the key. Each node has its own client.
pub(crate) fn call(start_us: u64, end_us: u64, node: Option<u64>, words: &[&str]) -> Call {
    let state = if words.contains(&"Disabled") { "Disabled" } else { "Enabled" };
    let arn = format!("arn:aws:kms:{REGION}:000000000000:key/k");
    let outcome = match words {
        [.., "fails"] => Outcome::NotDone(Cause::other("")),
        [.., "rejected"] => Outcome::Refused { error: "ValidationException".to_owned(), message: String::new() },
        ["CreateKey" | "DescribeKey", ..] => {
            Outcome::Done(json!({ "KeyMetadata": { "KeyId": "k", "Arn": arn, "KeyState": state } }))
        }
        _ => Outcome::Done(Value::Null),
    };
    Call {
        client: node.unwrap_or(0) as usize,
        start_us,
        end_us: Some(end_us),
        region: REGION.to_owned(),
        node,
        operation: words[0].to_owned(),
        caller: None,
        role: None,
        reads: READ_MODES.into_iter().find(|mode| words.contains(mode)).map(Into::into),
        input: json!({ "KeyId": "k" }),
        outcome,
        is_retry: words.contains(&"again"),
        invocation: None,
        decision: None,
    }
}

fn measure(metric: &str, events: &str) -> Option<f64> {
    Measurements::of(&run_with(events)).values.get(metric).map(|value| value.round())
}

const READ_MODES: [&str; 4] = ["linearizable", "lease", "local", "eventual"];

const WRITE_BLOCKED: &str = "10 20 EnableKey, 20 2020 fault blackout, 20 2020 EnableKey";
const READ_BLOCKED: &str = "10 20 DescribeKey, 20 2020 fault blackout, 20 2020 DescribeKey";
const UNHARMED: &str = "15 50 fault crash @3, 20 30 EnableKey, 30 40 DescribeKey";
const SLOW_WRITE: &str = "10 20 EnableKey, 25 500 fault slow, 30 330 EnableKey, 340 350 DescribeKey";
const SLOW_READ: &str = "10 20 DescribeKey, 25 500 fault slow, 30 330 DescribeKey, 340 350 EnableKey";
const SLOW_BEFORE_FAULT: &str = "10 310 EnableKey, 400 600 fault slow, 410 420 EnableKey";
const FAILOVER: &str = "100 2000 fault crash @1, 800 800 elected @2";
const FAILURE: &str = "20 30 EnableKey fails, 40 50 EnableKey";
const RETRY: &str = "20 30 EnableKey fails, 40 50 EnableKey again";
const STALE: &str = "20 30 DisableKey, 130 140 DescribeKey local, 150 160 DescribeKey local Disabled";
const CONCURRENT: &str = "20 135 DisableKey, 130 140 DescribeKey @2 local";

/// A metric, a run with the value to which it moves, and a run with the value at which it stays.
type Control = (&'static str, &'static str, f64, &'static str, Option<f64>);

const CONTROLS: &[Control] = &[
    ("write_outage_max_ms", WRITE_BLOCKED, 2_000.0, UNHARMED, Some(0.0)),
    ("longest_outage_ms", READ_BLOCKED, 2_000.0, SLOW_READ, Some(0.0)),
    ("write_availability_percent", WRITE_BLOCKED, 0.0, SLOW_WRITE, Some(100.0)),
    ("read_availability_percent", READ_BLOCKED, 0.0, SLOW_READ, Some(100.0)),
    ("availability_percent", WRITE_BLOCKED, 0.0, SLOW_WRITE, Some(100.0)),
    ("fault_read_p99_ms", SLOW_READ, 300.0, SLOW_WRITE, Some(10.0)),
    ("fault_wait_max_ms", SLOW_WRITE, 300.0, SLOW_BEFORE_FAULT, Some(10.0)),
    ("fault_write_p50_ms", SLOW_WRITE, 300.0, SLOW_READ, Some(10.0)),
    ("fault_write_p99_ms", SLOW_WRITE, 300.0, SLOW_BEFORE_FAULT, Some(10.0)),
    ("fault_read_p50_ms", SLOW_READ, 300.0, SLOW_WRITE, Some(10.0)),
    ("calm_write_p50_ms", SLOW_BEFORE_FAULT, 300.0, SLOW_WRITE, Some(10.0)),
    ("failover_ms", FAILOVER, 700.0, "100 2000 fault answer, 800 800 elected @2", None),
    ("leader_changes", FAILOVER, 1.0, "100 2000 fault crash @3, 800 800 elected @1", Some(0.0)),
    ("calls", FAILURE, 2.0, RETRY, Some(1.0)),
    ("failed_calls", FAILURE, 1.0, RETRY, Some(0.0)),
    ("retried_calls", RETRY, 1.0, FAILURE, Some(0.0)),
    ("rejected_calls", "20 30 EnableKey rejected", 1.0, FAILURE, Some(0.0)),
    ("stale_reads_percent", STALE, 50.0, CONCURRENT, Some(0.0)),
    ("stale_age_max_ms", STALE, 100.0, CONCURRENT, None),
    ("no_primary_p50_ms", "20 60 Updating replica, 100 400 Updating replica", 40.0, "20 60 Updating primary", None),
    ("no_primary_max_ms", "20 60 Updating replica, 100 400 Updating replica", 300.0, "20 60 Updating primary", None),
    ("updating_p50_ms", "20 60 Updating primary", 40.0, "20 60 Creating", None),
];

/// Catches a metric that cannot move, one that moves for the wrong reason, and a built-in answer's untested metric.
#[test]
fn each_metric_of_an_answer_moves_only_for_its_cause() {
    for &(metric, moving, moved, resting, rested) in CONTROLS {
        assert_eq!((measure(metric, moving), measure(metric, resting)), (Some(moved), rested), "{metric}");
    }

    let tested = BTreeSet::from_iter(CONTROLS.iter().map(|(metric, ..)| *metric));
    for entry in catalog::entries() {
        let scenario: Value = toml::from_str(entry.text).unwrap();
        let items = scenario["question"]["answer"].as_array().into_iter().flatten();
        for metric in items.filter_map(|item| item["metric"].as_str()) {
            assert!(tested.contains(metric), "{} shows {metric}; add it to CONTROLS", entry.name);
        }
    }
}

/// Catches a stale read that is not counted because its mode promises a fresh one.
#[test]
fn a_stale_read_counts_in_every_mode() {
    for mode in READ_MODES.into_iter().chain(["default"]) {
        let shares = [STALE, CONCURRENT].map(|events| measure("stale_reads_percent", &events.replace("local", mode)));
        assert_eq!(shares, [Some(50.0), Some(0.0)], "{mode}");
    }
}

/// Catches a write outage during or between prompt writes, which another node's blocked calls suggest.
#[test]
fn a_prompt_write_is_no_outage() {
    let writes = "100 110 EnableKey @1, 1100 1110 EnableKey @1, 2100 2110 EnableKey @1";
    for blocked in ["40 2300 EnableKey @3 fails", "40 2300 DescribeKey @3 fails", "40 2300 EnableKey fails"] {
        let events = format!("10 20 EnableKey @3, 30 2400 fault isolate @3, {blocked}, {writes}");
        assert_eq!(measure("write_outage_max_ms", &events), Some(0.0), "{blocked}");
    }

    // A blocked client still lowers the availability.
    let one_blocked = "30 5000 fault isolate @3, 40 4500 EnableKey @3 fails, 4510 4520 EnableKey @1";
    assert_eq!(measure("write_outage_max_ms", one_blocked), Some(0.0));
    assert_eq!(measure("write_availability_percent", one_blocked), Some(10.0));

    // The old leader's write shows an outage, but only until a write to the new leader is sent.
    let failover = "30 2400 fault isolate @1, 40 2300 EnableKey @1 fails, 700 700 elected @2, 740 790 EnableKey @2, \
        2100 2110 EnableKey @2";
    assert_eq!(measure("write_outage_max_ms", failover), Some(700.0));
}

/// Catches a call that speaks for a time, a client or a kind of call about which it shows nothing.
#[test]
fn sparse_calls_show_only_what_they_saw() {
    let [reads, writes, share] = ["read_outage_max_ms", "write_outage_max_ms", "write_availability_percent"];
    for (metric, events, value) in [
        (share, "9 99 fault crash @3, 20 30 EnableKey, 30 90 DescribeKey @3 fails, 90 99 EnableKey", Some(100.0)),
        (share, "20 30 EnableKey @1, 30 9000 EnableKey @3 fails, 9000 9010 EnableKey @1", Some(0.0)),
        (share, "20 100 fault outage, 20 30 EnableKey fails, 410 420 EnableKey", Some(80.0)),
        (share, "20 900 fault answer, 20 21 EnableKey fails, 800 810 EnableKey again", Some(100.0)),
        (share, "20 1220 EnableKey, 2010 2020 EnableKey", Some(40.0)),
        (writes, "10 20 EnableKey, 25 90 fault crash @1, 30 40 DescribeKey fails, 95 99 EnableKey", Some(65.0)),
        (reads, "10 20 DescribeKey, 25 900 fault hung-disk @1, 30 800 EnableKey, 790 790 elected @2", None),
        (writes, "20 21 fault member-removed @3, 30 800 EnableKey", Some(770.0)),
        (writes, "20 900 fault hold, 30 800 EnableKey", Some(0.0)),
        (writes, "10 20 EnableKey, 25 2500 fault isolate @1, 30 2030 DescribeKey fails", Some(2_000.0)),
        (writes, "10 20 EnableKey, 200 200 elected @2, 300 310 EnableKey", None),
        (writes, "20 30 EnableKey fails, 9000 9010 EnableKey", Some(10.0)),
        (writes, "20 2400 fault isolate @3, 30 2300 EnableKey fails, 1000 1010 EnableKey", Some(0.0)),
    ] {
        assert_eq!(measure(metric, events), value, "{metric}: {events}");
    }
}

/// Catches an outage that hides that it only lasted as long as its fault, and a recovery that is credited to a fault's end.
#[test]
fn a_duration_knows_the_fault_that_it_repeats() {
    let fault_ms = |events| Measurements::of(&run_with(events)).fault_lengths_ms.get("write_outage_max_ms").copied();
    assert_eq!(fault_ms("20 4020 fault blackout, 30 4700 EnableKey"), Some(4_000.0));
    assert_eq!(fault_ms("20 4020 fault crash @1, 30 750 EnableKey, 740 740 elected @2"), None);
    assert_eq!(fault_ms("20 780 fault crash @1, 30 750 EnableKey, 740 740 elected @2"), None);
    assert_eq!(fault_ms("20 120 fault crash @1, 30 750 EnableKey, 740 740 elected @2"), None);
}

/// Catches a metric that people never see because no topic lists it, and a misspelled name in a topic.
#[test]
fn every_metric_has_one_topic() {
    let mut listed = Vec::from_iter(TOPICS.iter().flat_map(|topic| topic.names).copied());
    let mut names = METRICS.map(|metric| metric.name);
    listed.sort_unstable();
    names.sort_unstable();
    assert_eq!(listed, names);
}
