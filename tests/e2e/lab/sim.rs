//! Tests `keyrum lab sim` with one seed and with a sweep over many seeds.

use std::fs::read_link;
use std::io;
use std::process::{Child, Command, Output, Stdio};

use keyrum_tests::{keyrum, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

fn sim(args: &str) -> Command {
    let mut command = Command::new(keyrum());
    command.args(["lab", "sim"]).args(args.split(' '));
    command
}

fn lossy_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Catches a nightly search that passes although its seeds never reached a rare situation.
#[test]
fn a_series_with_gaps_fails_if_everything_must_be_reached() {
    let output = sim("--seeds 2 --region-count 1 --minutes 0.1 --require-reached").output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let summary = lossy_text(&output.stdout);
    assert!(summary.contains("none failed") && summary.contains("probes never reached: "), "{summary}");
}

/// Catches a sweep that skips a seed, gets a different result for a seed than a single run does, or reports wrong
/// totals.
#[test]
fn a_sweep_matches_the_single_runs_of_its_seeds() {
    let single_run = sim("--seed 4 --region-count 1 --minutes 0.25 --json").output().unwrap();
    let sweep = sim("--seed 3 --seeds 3 --region-count 1 --minutes 0.25 --json").output().unwrap();
    let verdicts = |output: &Output| -> Vec<Value> {
        let lines = lossy_text(&output.stdout);
        let lines = lines.lines().map(serde_json::from_str::<Value>);
        lines.map(Result::unwrap).collect()
    };
    assert!(sweep.status.success(), "{sweep:?}");
    let mut per_seed = verdicts(&sweep);
    let totals = per_seed.pop().unwrap();
    assert_eq!((&totals["seeds"], &totals["passed"]), (&3.into(), &3.into()));
    per_seed.sort_by_key(|verdict| verdict["seed"].as_u64());
    let seeds: Vec<_> = per_seed.iter().map(|verdict| verdict["seed"].as_u64().unwrap()).collect();
    assert_eq!(seeds, [3, 4, 5]);
    assert_eq!(verdicts(&single_run), [per_seed[1].clone()]);
    let calls: u64 = per_seed.iter().map(|verdict| verdict["figures"]["calls"].as_u64().unwrap()).sum();
    assert_eq!(totals["figures"]["calls"], calls);
    let summary = lossy_text(&sweep.stderr);
    assert!(summary.contains("3 seeds: 3 passed, none failed\n"), "{summary}");
    assert!(summary.contains(&format!("calls: {calls} in total,")), "{summary}");
}

/// Starts a sweep of long simulations. Returns its process, and the process IDs of the first simulations that it has
/// started.
async fn start_long_sweep(seeds: &str) -> (Child, Vec<Pid>) {
    let mut command = sim(&format!("--seeds {seeds} --region-count 1 --minutes 600"));
    let sweep = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let children = format!("/proc/{0}/task/{0}/children", sweep.id());
    let mut runs = Vec::new();
    wait::until_true("the start of a simulation", wait::SHORT, async || {
        let text = std::fs::read_to_string(&children).unwrap();
        let pids = text.split_whitespace().map(|pid| pid.parse().unwrap());
        runs = pids.map(|pid| Pid::from_raw(pid).unwrap()).collect();
        !runs.is_empty()
    })
    .await;
    (sweep, runs)
}

/// Catches a simulation that ends without a verdict and is counted as passed.
#[tokio::test]
async fn a_killed_simulation_is_reported() {
    let (sweep, runs) = start_long_sweep("1").await;
    kill_process(runs[0], Signal::KILL).unwrap();
    let output = sweep.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let summary = "1 seed: 0 passed, none failed, 1 ended without a verdict (1)\n";
    assert!(lossy_text(&output.stdout).starts_with(summary), "{output:?}");
    let stderr = lossy_text(&output.stderr);
    assert!(stderr.contains("seed 1 ended without a verdict (signal: 9"), "{stderr}");
    let replay = "replay: keyrum lab sim --seed 1 --region-count 1 --minutes 600\n";
    assert!(stderr.contains(replay), "{stderr}");
}

/// Catches a sweep that ignores an interrupt or leaves simulations running.
#[tokio::test]
async fn a_sweep_can_be_interrupted() {
    let (sweep, runs) = start_long_sweep("1000").await;
    kill_process(Pid::from_child(&sweep), Signal::INT).unwrap();
    let output = sweep.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    let text = lossy_text(&output.stdout);
    assert!(text.starts_with("interrupted after 0 of 1000 seeds\n"), "{text}");
    wait::until_true("the exit of all simulations", wait::SHORT, async || {
        // `/proc/PID/exe` is unreadable once a process has exited, even if it is still a zombie.
        runs.iter().all(|run| read_link(format!("/proc/{run}/exe")).is_err())
    })
    .await;
}

/// Catches a fault that is injected although `--faults` omits it, and a run with only some of its faults that fails
/// because the others never occur. Also catches invalid options that are accepted.
#[test]
fn faults_can_be_chosen() {
    const BASE_ARGS: &str = "--seed 4 --region-count 1 --minutes 0.25";
    // `--faults` selects faults by their positions in the seed's fault plan.
    for (chosen, count) in [("none", 0), ("0", 1), ("0,2", 2)] {
        let output = sim(&format!("{BASE_ARGS} --json --faults {chosen}")).output().unwrap();
        assert!(output.status.success(), "{chosen}: {output:?}");
        let verdict: Value = serde_json::from_slice(&output.stdout).unwrap();
        let kinds = verdict["figures"]["faults"].as_object().unwrap();
        let injected: u64 = kinds.values().map(|injected| injected.as_u64().unwrap()).sum();
        assert_eq!(injected, count, "{chosen}");
    }
    // A run that passes has nothing to shrink.
    let output = sim(&format!("{BASE_ARGS} --shorten")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(lossy_text(&output.stdout).starts_with("seed 4: passed\n"), "{output:?}");
    // Invalid options are usage errors.
    for (options, expected) in [
        ("--faults 1;2", "such as 0,3,7, or none"),
        ("--faults 1 --seeds 2", "--seeds"),
        ("--shorten --trace -", "--trace"),
        ("--seeds 0", "--seeds"),
    ] {
        let output = sim(&format!("{BASE_ARGS} {options}")).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{options}");
        assert!(lossy_text(&output.stderr).contains(expected), "{options}: {output:?}");
    }
}

/// Catches a simulation that fails if the reader of its trace closes the pipe early.
#[test]
fn a_simulation_outlives_the_reader_of_its_trace() {
    let (reader, writer) = io::pipe().unwrap();
    drop(reader);
    let output = sim("--seed 2 --minutes 0.25 --trace -").stdout(writer).output().unwrap();
    let stderr = lossy_text(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert!(stderr.starts_with("seed 2: passed"), "{stderr}");
}

/// Catches a search that needs a seed, continues after its find, or prints a command that does not reproduce the find.
/// Also catches a failure that does not come first, or that reports zeros for what it never counted.
#[test]
fn a_search_stops_at_a_failure_that_replays() {
    let search = sim("--without step-down-first").output().unwrap();
    let text = lossy_text(&search.stdout);
    assert_eq!(search.status.code(), Some(1), "{search:?}");
    assert!(!text.contains("1000 seeds"), "{text}");
    let (_, replay) = text.split_once("replay: keyrum lab sim ").unwrap();
    let replayed = sim(replay.lines().next().unwrap()).output().unwrap();
    assert_eq!(replayed.status.code(), Some(1), "{replayed:?}");

    let report = lossy_text(&replayed.stdout);
    assert!(report.lines().next().unwrap().ends_with(": FAILED"), "{report}");
    assert!(report.contains("  randomized: ") && !report.contains(" 0 replicas created"), "{report}");
}

/// Catches a single seed that is inconclusive because its drawn scenario never exercises the mechanism, a series that
/// falls back to mixed runs too, and a replay command that selects the other run.
#[test]
fn extended_a_seed_that_misses_its_mechanism_falls_back_to_the_mixed_run() {
    let series = sim("--seeds 4 --without pre-vote --json").output().unwrap();
    let drawn = lossy_text(&series.stdout)
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap())
        .filter(|verdict| verdict["status"] == "inconclusive" && verdict["without"]["pre-vote"] == 0)
        .min_by_key(|verdict| verdict["seed"].as_u64())
        .expect("one of the seeds draws a scenario without an election");
    let flags = format!("--seed {} --without pre-vote", drawn["seed"]);

    let single = sim(&format!("{flags} --json")).output().unwrap();
    let mixed: Value = serde_json::from_slice(&single.stdout).unwrap();
    assert!(matches!(single.status.code(), Some(0 | 1)), "{single:?}");
    assert_eq!((&mixed["regions"], &mixed["nodes"], &mixed["minutes"]), (&3.into(), &3.into(), &1.0.into()));
    assert!(lossy_text(&single.stderr).contains("never exercises pre-vote, so its mixed run"), "{single:?}");

    let kept = sim(&format!("{flags} --swarm")).output().unwrap();
    assert_eq!(kept.status.code(), Some(3), "{kept:?}");
    assert!(lossy_text(&kept.stdout).contains(&format!("replay: keyrum lab sim {flags} --swarm\n")), "{kept:?}");
}
