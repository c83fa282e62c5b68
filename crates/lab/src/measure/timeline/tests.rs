//! Tests availabilities and outages on generated histories of 20 seconds, whose answers are known.

use crate::experiment::{Call, Experiment, FaultWindow, LeaderObservation};
use crate::measure::metrics::tests::call;
use crate::measure::{Measurements, impacts};

const READ: &str = "Encrypt";
const WRITE: &str = "TagResource";
const REGION: &str = "us-east-1";
const RUN_MS: u64 = 20_000;
/// The period of the fault.
const FAULT_MS: std::ops::Range<u64> = 8_000..12_000;

/// Returns a run with one fault of this kind. Each client repeats its operations with pauses of `pause_ms`, and starts
/// again after a failure. `respond` maps a client, an operation and a start time to the end time and to whether the
/// call succeeds.
fn run(
    kind: &'static str,
    clients: &[&[&str]],
    pause_ms: u64,
    respond: impl Fn(usize, &str, u64) -> (u64, bool),
) -> Experiment {
    let mut calls = Vec::new();
    for (client, operations) in clients.iter().enumerate() {
        let mut at_ms = 7 * client as u64;
        let mut step = 0;
        while at_ms < RUN_MS {
            let operation = operations[step % operations.len()];
            let (end_ms, succeeds) = respond(client, operation, at_ms);
            let words = [operation, if succeeds { "ok" } else { "fails" }];
            calls.push(Call { client, ..call(at_ms * 1_000, end_ms * 1_000, None, &words) });
            step = if succeeds { step + 1 } else { 0 };
            at_ms = end_ms + pause_ms;
        }
    }
    calls.sort_by_key(|call| call.start_us);

    let fault = FaultWindow {
        kind: kind.into(),
        region: Some(REGION.to_owned()),
        from_us: FAULT_MS.start * 1_000,
        until_us: Some(FAULT_MS.end * 1_000),
        ..FaultWindow::default()
    };
    Experiment { calls, faults: vec![fault], load_until_us: RUN_MS * 1_000, ..Experiment::default() }
}

/// Responds in 10 ms, but not before the fault's end if the call `is_affected`.
fn hang(is_affected: bool, at_ms: u64) -> (u64, bool) {
    (if is_affected && FAULT_MS.contains(&at_ms) { FAULT_MS.end } else { at_ms + 10 }, true)
}

/// Asserts that each metric has its value, to within one percent of the run.
#[track_caller]
fn assert_measures(experiment: &Experiment, expected: &[(&str, f64)]) {
    let measured = Measurements::of(experiment).values;
    for (name, value) in expected {
        let tolerance = if name.ends_with("_ms") { RUN_MS as f64 / 100.0 } else { 1.0 };
        assert!((measured[*name] - value).abs() <= tolerance, "{name} is not {value}: {measured:?}");
    }
}

/// Catches a write outage that blocked or failing reads hide, and an availability that depends on the clients' mix.
#[test]
fn a_region_that_is_down_for_4_of_20_seconds_is_80_percent_available() {
    let clients: [&[&str]; 2] = [&[READ, WRITE], &[READ, READ, WRITE]];
    let hanging = run("outage", &clients, 20, |_, operation, at_ms| hang(operation == READ, at_ms));
    let failing = run("outage", &clients, 20, |_, _, at_ms| (at_ms + 10, !FAULT_MS.contains(&at_ms)));
    let blocked_writes = run("outage", &clients, 20, |_, operation, at_ms| hang(operation == WRITE, at_ms));
    for experiment in [hanging, failing, blocked_writes] {
        let expected = [
            ("read_availability_percent", 80.0),
            ("write_availability_percent", 80.0),
            ("read_outage_max_ms", 4_000.0),
            ("write_outage_max_ms", 4_000.0),
            ("write_unobserved_percent", 0.0),
        ];
        assert_measures(&experiment, &expected);
    }
}

/// Catches an outage, or an outage of zero, for a kind of call that no client sent meanwhile.
#[test]
fn a_call_that_nobody_sent_is_unobserved() {
    let clients: [&[&str]; 1] = [&[READ, WRITE]];
    let reads_hang = run("answer", &clients, 20, |_, operation, at_ms| hang(operation == READ, at_ms));
    assert_measures(&reads_hang, &[("write_availability_percent", 100.0), ("write_unobserved_percent", 20.0)]);
    assert_eq!(impacts(&reads_hang)[0].write_outage_ms, None);
    assert!(!Measurements::of(&reads_hang).values.contains_key("write_outage_max_ms"));

    let writes_hang = run("hung-disk", &clients, 20, |_, operation, at_ms| hang(operation == WRITE, at_ms));
    assert_measures(&writes_hang, &[("read_availability_percent", 100.0), ("read_unobserved_percent", 20.0)]);
    assert_eq!(impacts(&writes_hang)[0].read_outage_ms, None);
}

/// Catches a longest outage of zero although nobody called the Region during its fault.
#[test]
fn a_fault_that_nobody_observed_has_no_longest_outage() {
    let mut experiment = run("blackout", &[&[READ, WRITE]], 20, |_, _, at_ms| (at_ms + 10, true));
    experiment.calls.retain(|call| !FAULT_MS.contains(&(call.start_us / 1_000)));
    assert_eq!(Measurements::of(&experiment).values.get("longest_outage_ms"), None);

    // A pause of the clients says nothing about a fault in another Region.
    experiment.faults[0].region = Some("eu-west-1".to_owned());
    assert_measures(&experiment, &[("longest_outage_ms", 0.0)]);
}

/// Catches an outage of zero for an election that happened while the clients paused.
#[test]
fn an_election_between_two_calls_is_unobserved() {
    let mut experiment = run("crash", &[&[WRITE]], 1_490, |_, _, at_ms| (at_ms + 10, true));
    let leader =
        |(at_us, node)| LeaderObservation { at_us, region: REGION.into(), node, term: node, leader: Some(node) };
    experiment.leaders = [(0, 1), (8_700_000, 2)].map(leader).into();

    let measured = Measurements::of(&experiment).values;
    assert!(!measured.contains_key("write_outage_max_ms") && !measured.contains_key("longest_outage_ms"));
    assert_eq!(impacts(&experiment)[0].cells()[6], "unobserved");
}

/// Catches an availability that hides the clients that are blocked while others are served.
#[test]
fn a_region_that_serves_half_of_its_clients_is_half_available() {
    let experiment = run("isolate", &[&[READ], &[READ]], 20, |client, _, at_ms| hang(client == 0, at_ms));
    assert_measures(&experiment, &[("read_availability_percent", 90.0), ("read_outage_max_ms", 0.0)]);
}

/// Catches slow responses that count as outages, and rare calls whose pauses count for nothing.
#[test]
fn slow_and_rare_calls_are_served() {
    let slow = run("slow", &[&[WRITE]], 20, |_, _, at_ms| (at_ms + 600, true));
    assert_measures(
        &slow,
        &[("write_availability_percent", 100.0), ("longest_outage_ms", 0.0), ("write_p50_ms", 600.0)],
    );

    let rare = run("outage", &[&[READ]], 2_100, |_, _, at_ms| hang(true, at_ms));
    assert!(Measurements::of(&rare).values["read_availability_percent"] > 70.0);
}

/// Catches calls that succeed after more than a second, and count as outages although nothing stopped the Region.
#[test]
fn a_slowdown_is_no_outage() {
    let mut experiment = run("slow-disk", &[&[WRITE]], 20, |_, _, at_ms| {
        (at_ms + if FAULT_MS.contains(&at_ms) { 1_320 } else { 10 }, true)
    });
    let expected = [("longest_outage_ms", 0.0), ("write_availability_percent", 80.0), ("max_ms", 1_320.0)];
    assert_measures(&experiment, &expected);

    experiment.faults.clear();
    assert_measures(&experiment, &expected);
}

/// Catches a fault whose latency is lost among the many calm calls, and percentiles that leave out failed calls.
#[test]
fn a_fault_has_its_own_latency() {
    let slow = run("slow-disk", &[&[WRITE], &[READ]], 20, |_, operation, at_ms| {
        (at_ms + if operation == WRITE && FAULT_MS.contains(&at_ms) { 600 } else { 10 }, true)
    });
    let measured = Measurements::of(&slow).values;
    let names = ["write_p50_ms", "calm_write_p99_ms", "fault_write_p50_ms", "fault_read_p99_ms"];
    assert_eq!(names.map(|name| measured[name]), [10.0, 10.0, 600.0, 10.0]);
    let impact = &impacts(&slow)[0];
    assert_eq!((impact.writes.p50_ms, impact.calm_writes.p50_ms), (Some(600.0), Some(10.0)));

    // One client in three fails quickly, which must not make the fault look fast.
    let failing = run("isolate", &[&[READ], &[READ], &[READ]], 20, |client, _, at_ms| {
        (at_ms + 10, client > 0 || !FAULT_MS.contains(&at_ms))
    });
    assert_eq!(impacts(&failing)[0].reads.cells()[3..5], ["10 ms", "failed"]);
    assert!(Measurements::of(&failing).to_string().contains("in-fault read p99 failed"));
}

/// Catches a row that charges its fault with the outage of another one, without saying so.
#[test]
fn overlapping_faults_are_named() {
    let mut experiment = run("crash", &[&[WRITE]], 20, |_, _, at_ms| hang(true, at_ms));
    assert!(!impacts(&experiment)[0].cells()[0].contains("other"));

    experiment.faults.push(FaultWindow { from_us: 10_000_000, ..experiment.faults[0].clone() });
    assert!(impacts(&experiment)[0].cells()[0].ends_with("(and 1 other fault)"));
}

/// Catches a wait for another Region that counts as an outage of the caller's Region, whether it succeeds or fails.
#[test]
fn a_wait_for_another_region_is_no_outage() {
    for (kind, succeeds) in [("crash", true), ("sever", false)] {
        let experiment = run(kind, &[&[WRITE, "ReplicateKey"]], 20, |_, operation, at_ms| {
            let waits = operation != WRITE && FAULT_MS.contains(&at_ms);
            if waits { (at_ms + 4_500, succeeds) } else { (at_ms + 10, true) }
        });
        assert_measures(&experiment, &[("write_availability_percent", 100.0), ("write_unobserved_percent", 22.5)]);
        assert_eq!(Measurements::of(&experiment).values.get("write_outage_max_ms"), None);
        assert_eq!(impacts(&experiment)[0].cells()[6], "unobserved");
    }

    // Such calls do show that their own Region is down.
    let down = run("outage", &[&["ReplicateKey"]], 20, |_, _, at_ms| (at_ms + 10, !FAULT_MS.contains(&at_ms)));
    assert_measures(&down, &[("write_outage_max_ms", 4_000.0)]);
}

/// Catches an outage that looks complete although only the end of the run cut it short.
#[test]
fn an_outage_at_the_end_of_a_run_is_a_lower_bound() {
    let mut endless = run("outage", &[&[WRITE]], 20, |_, _, at_ms| (at_ms + 10, at_ms < FAULT_MS.start));
    endless.faults[0].until_us = None;
    assert!(impacts(&endless)[0].cells()[6].ends_with(" ms or more"));

    let healed = run("outage", &[&[WRITE]], 20, |_, _, at_ms| (at_ms + 10, !FAULT_MS.contains(&at_ms)));
    assert!(impacts(&healed)[0].cells()[6].ends_with(" ms"));
}

/// Catches a failover that is charged to a fault that merely overlaps its cause.
#[test]
fn a_failover_belongs_to_the_fault_that_deposed_the_leader() {
    // Node 1 leads, and serves writes until second 8. Node 2 is elected at second 9.
    let mut experiment = run("crash", &[&[WRITE]], 20, |_, _, at_ms| hang(true, at_ms));
    let leader =
        |(at_us, node)| LeaderObservation { at_us, region: REGION.into(), node, term: node, leader: Some(node) };
    experiment.leaders = [(0, 1), (9_000_000, 2)].map(leader).into();
    let template = experiment.faults[0].clone();

    // Each row has two faults, each as its kind, its node and its start in milliseconds, and then the cause's index.
    for (faults, cause) in [
        ([("crash", Some(1), 8_000), ("crash", Some(3), 8_500)], Some(0)),
        ([("disk-full", Some(1), 8_000), ("crash", Some(3), 8_500)], Some(0)),
        ([("one-way", Some(1), 8_000), ("crash", Some(1), 8_500)], Some(0)),
        ([("halves", None, 8_000), ("crash", Some(3), 8_500)], Some(0)),
        ([("slow", Some(1), 8_000), ("crash", Some(3), 8_500)], Some(0)),
        ([("slow-disk", Some(1), 7_500), ("crash", Some(1), 8_000)], Some(1)),
        ([("halves", None, 1_000), ("crash", Some(3), 8_000)], Some(1)),
        ([("crash", Some(2), 7_000), ("crash", Some(3), 8_000)], Some(1)),
        ([("answer", None, 8_000), ("sever", None, 8_500)], None),
    ] {
        let window = |(kind, node, from_ms): (&'static str, Option<u64>, u64)| FaultWindow {
            kind: kind.into(),
            nodes: Vec::from_iter(node),
            from_us: from_ms * 1_000,
            ..template.clone()
        };
        experiment.faults = faults.map(window).into();
        let charged = impacts(&experiment).iter().position(|impact| impact.failover_ms.is_some());
        assert_eq!(charged, cause, "{faults:?}");

        let expected_ms = cause.map(|index| (9_000 - faults[index].2) as f64);
        assert_eq!(Measurements::of(&experiment).values.get("failover_ms").copied(), expected_ms, "{faults:?}");
    }
}
