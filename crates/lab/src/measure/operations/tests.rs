//! Measures small histories of an application.

use serde_json::json;

use crate::experiment::{Call, Experiment};
use crate::measure::metrics::tests::{call, run_with};
use crate::measure::{Measurements, impacts};

/// Returns a run of an application under a fault of us-east-1. Each attempt, between commas, has its start and end in
/// milliseconds, its Region's first letter, its invocation ID, its operation, its data or key, and its result.
fn application(attempts: &str) -> Experiment {
    let mut run = run_with("100 9000 fault answer");
    run.clients = vec!["script/main".to_owned(), "program-1".to_owned()];
    run.unmeasured = [0].into();
    for attempt in attempts.split(", ") {
        let [start, end, region, invocation, operation, data, result] = Vec::from_iter(attempt.split(' '))[..] else {
            panic!("{attempt}")
        };
        let [start_us, end_us] = [start, end].map(|ms| ms.parse::<u64>().unwrap() * 1_000);
        let region = match region {
            "u" => "us-east-1",
            "e" => "eu-west-1",
            _ => "ap-southeast-2",
        };
        let arn = |key: &str| format!("arn:aws:kms:{region}:000000000000:key/{key}");
        let input = match operation {
            "Encrypt" => json!({ "KeyId": arn(region), "Plaintext": data }),
            _ => json!({ "KeyId": arn(data) }),
        };
        run.calls.push(Call {
            client: 1,
            region: region.to_owned(),
            invocation: Some(invocation.to_owned()),
            input,
            ..call(start_us, end_us, None, &[operation, result])
        });
    }
    run.calls.sort_by_key(|call| call.start_us);
    run.regions = ["us-east-1", "eu-west-1"]
        .map(|name| crate::experiment::RegionMembers { name: name.to_owned(), nodes: vec![1] })
        .into();
    run
}

fn measure<const N: usize>(run: &Experiment, names: [&str; N]) -> [f64; N] {
    let values = Measurements::of(run).values;
    names.map(|name| values[name].round())
}

/// Catches a retry or a fallback that counts as a failure, and a failure that an unrelated success hides.
#[test]
fn attempts_join_by_the_stated_rule() {
    const FAILURE: &str = "200 500 u 1 Encrypt a fails";
    // Each row has the attempts after the failure, and the operations: all, failed, retried and with a fallback.
    for (later, counts) in [
        ("510 520 u 2 Encrypt b ok, 600 610 u 1 Encrypt a ok", [2, 0, 1, 0]),
        ("510 520 u 2 Encrypt a ok", [2, 1, 0, 0]),
        ("600 610 u 2 TagResource x fails, 601 610 u 2 TagResource y ok, 700 710 u 2 TagResource x ok", [3, 1, 1, 0]),
        ("510 520 e 2 Encrypt a ok", [1, 0, 0, 1]),
        ("490 499 e 2 Encrypt a ok", [1, 0, 0, 1]),
        ("300 310 e 2 Encrypt a ok", [2, 1, 0, 0]),
        ("2510 2520 e 2 Encrypt a ok", [2, 1, 0, 0]),
        ("510 520 e 2 Encrypt b ok", [2, 1, 0, 0]),
        ("510 520 e 2 DescribeKey a ok", [2, 1, 0, 0]),
        ("510 520 e 2 Encrypt a rejected", [1, 1, 0, 1]),
        ("510 520 e 2 Encrypt a fails, 530 540 e 2 Encrypt a ok", [1, 0, 1, 1]),
        ("510 520 e 2 Encrypt a fails, 530 540 a 3 Encrypt a ok", [1, 0, 0, 1]),
        ("510 520 e 2 Encrypt a fails, 530 540 u 3 Encrypt a ok", [2, 1, 0, 1]),
        ("210 505 u 2 Encrypt a fails, 510 520 e 3 Encrypt a ok", [2, 1, 0, 1]),
        ("510 520 e 2 Encrypt a ok, 530 540 e 3 Encrypt a ok", [2, 0, 0, 1]),
        ("510 520 e 2 Encrypt a ok, 530 540 a 3 Encrypt a ok", [2, 0, 0, 1]),
        ("600 610 u 2 GenerateDataKey mrk fails, 620 630 e 3 GenerateDataKey mrk ok", [2, 1, 0, 1]),
        ("600 610 u 2 GenerateDataKey one fails, 620 630 e 3 GenerateDataKey two ok", [3, 2, 0, 0]),
        ("600 610 u 2 DisableKey mrk fails, 620 630 e 3 DisableKey mrk ok", [3, 2, 0, 0]),
    ] {
        let run = application(&format!("{FAILURE}, {later}"));
        let measured = measure(&run, ["calls", "failed_calls", "retried_calls", "fallback_calls"]);
        assert_eq!(measured, counts.map(f64::from), "{later}");
    }
}

/// Catches a fallback that lowers the availability, that shortens the latency, or that hides its Region's outage.
#[test]
fn a_fallback_serves_the_application_during_an_outage() {
    let operation =
        |at: u64| format!("{at} {} u {at} Encrypt a fails, {} {} e {at}e Encrypt a ok", at + 300, at + 301, at + 320);
    let run = application(&Vec::from_iter((100..8_900).step_by(400).map(operation)).join(", "));

    let names = ["availability_percent", "read_availability_percent", "p50_ms", "fault_read_p99_ms"];
    assert_eq!(measure(&run, names), [100.0, 100.0, 320.0, 320.0]);
    assert_eq!(measure(&run, ["read_outage_max_ms"]), [8_700.0]);
    let [impact] = &impacts(&run)[..] else { panic!("every operation began in us-east-1") };
    assert_eq!((impact.calls, impact.failed, impact.read_outage_ms), (22, 0, Some(8_700.0)));
}

/// Catches an outage that weighs more if the application has more threads.
#[test]
fn availability_does_not_depend_on_the_threads() {
    for threads in [1, 4] {
        let mut attempts = Vec::new();
        for offset in (0..threads).map(|thread| thread * 20) {
            let prompt = (100 + offset..6_100).step_by(100);
            attempts.extend(prompt.map(|at| format!("{at} {} u {at} Encrypt a ok", at + 5)));
            attempts.push(format!("{0} {1} u {0} Encrypt a ok", 6_100 + offset, 8_100 + offset));
        }
        assert_eq!(measure(&application(&attempts.join(", ")), ["availability_percent"]), [75.0], "{threads}");
    }
}

/// Catches one thread's wait that counts as an outage of the whole application.
#[test]
fn a_wait_weighs_only_its_own_thread() {
    // The first thread waits for a quarter of the time.
    for (threads, percent) in [(1, 75.0), (5, 95.0), (20, 99.0)] {
        let mut attempts = vec!["3100 5100 u wait Encrypt a ok".to_owned()];
        for offset in (0..threads).map(|thread| thread * 5) {
            let prompt = (100 + offset..8_100).step_by(100).filter(|at| offset > 0 || !(3_100..5_100).contains(at));
            attempts.extend(prompt.map(|at| format!("{at} {} u {at} Encrypt a ok", at + 2)));
        }
        assert_eq!(measure(&application(&attempts.join(", ")), ["availability_percent"]), [percent], "{threads}");
    }
}

/// Catches an availability that is called partly observed because of a Region that served only the setup, or because of
/// the time after the application's exit. Also catches a first call that is not counted.
#[test]
fn an_applications_setup_and_exit_hide_nothing() {
    let mut attempts = vec!["50 60 e setup DescribeKey a ok".to_owned()];
    attempts.extend((100..9_000).step_by(100).map(|at| format!("{at} {} u {at} Encrypt a ok", at + 5)));
    let mut run = Experiment { load_until_us: 20_000_000, ..application(&attempts.join(", ")) };
    run.calls.retain(|call| call.client == 1);
    assert_eq!(measure(&run, ["read_unobserved_percent", "calls"]), [0.0, 90.0]);
}

/// Catches a hedging application that is measured by the responses that it did not wait for, and one thread's calls that
/// hide the waits of another, which uses another Region.
#[test]
fn a_hedge_ends_its_operation() {
    for original in ["ok", "fails"] {
        let operation = |at: u64| {
            format!("{at} {} u {at} Encrypt a {original}, {} {} e {at}e Encrypt a ok", at + 2_000, at + 150, at + 160)
        };
        let run = application(&Vec::from_iter((100..6_100).step_by(200).map(operation)).join(", "));
        let measured = measure(&run, ["calls", "failed_calls", "fallback_calls", "p99_ms"]);
        assert_eq!(measured, [30.0, 0.0, 30.0, 160.0], "{original}");
    }

    let slow = (100..8_100).step_by(2_000).map(|at| format!("{at} {} u {at} Encrypt a ok", at + 1_990));
    let other = (150..8_100).step_by(100).map(|at| format!("{at} {} e {at}e Encrypt a ok", at + 5));
    let run = application(&Vec::from_iter(slow.chain(other)).join(", "));
    assert_eq!(measure(&run, ["fallback_calls", "max_ms"]), [0.0, 1_990.0]);
}

/// Catches a built-in client's fallback that is not joined, and its probe of another Region that is.
#[test]
fn a_built_in_client_marks_its_fallback() {
    for (is_retry, counts) in [(true, [1.0, 0.0]), (false, [2.0, 1.0])] {
        let mut run = application("200 500 u 1 Encrypt a fails, 510 520 e 2 Encrypt a ok");
        "script/client".clone_into(&mut run.clients[1]);
        run.calls.iter_mut().for_each(|call| call.invocation = None);
        run.calls[2].is_retry = is_retry;
        assert_eq!(measure(&run, ["calls", "failed_calls"]), counts);
    }
}
