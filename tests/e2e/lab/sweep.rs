//! Tests `keyrum lab sweep`, which runs a scenario with each combination of the settings that `--vary` lists.

use std::path::Path;
use std::process::{Command, Output};

use keyrum_tests::keyrum;
use serde_json::Value;

use crate::lab::run::lossy_text;

/// Copies the sweeps of `cluster-config/sweeps` to `directory`, and runs a shell command there. In that command,
/// `keyrum` is the binary under test.
fn shell(directory: &Path, line: &str) -> Output {
    let sweeps = Path::new(env!("CARGO_MANIFEST_DIR")).join("../cluster-config/sweeps");
    for name in ["read-modes.toml", "election-timeout.toml", "primary-moves.toml"] {
        std::fs::copy(sweeps.join(name), directory.join(name)).unwrap();
    }
    let script = format!("keyrum() {{ \"$0\" \"$@\"; }}; {line}");
    Command::new("sh").args(["-c", &script]).arg(keyrum()).current_dir(directory).output().unwrap()
}

/// Runs a sweep with one seed, and returns its cells. A cell holds the results for one combination of settings.
fn run_sweep(directory: &Path, arguments: &str) -> Vec<Value> {
    let output = shell(directory, &format!("keyrum lab sweep {arguments} --seeds 1 --json"));
    assert!(output.status.success(), "{output:?}");
    let mut sweep: Value = serde_json::from_slice(&output.stdout).unwrap();
    serde_json::from_value(sweep["cells"].take()).unwrap()
}

fn median(cell: &Value, metric: &str) -> f64 {
    let median = cell["measurements"][metric]["median"].as_f64();
    median.unwrap_or_else(|| panic!("no {metric} in {cell}"))
}

/// Catches a setting that does not reach the run, output files that lack a cell, and a replay command that does not
/// reproduce its cell.
#[test]
fn a_sweep_shows_the_trade_off_of_read_modes() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let results = run_sweep(
        directory,
        "read-modes.toml --vary reads=linearizable,local --output r.html --csv r.csv --plot r.svg",
    );
    let [linearizable, local] = &results[..] else { panic!("{results:?}") };
    assert!(
        median(linearizable, "stale_reads_percent") == 0.0 && median(local, "stale_reads_percent") > 0.0,
        "{results:?}"
    );
    assert!(
        median(linearizable, "read_availability_percent") < median(local, "read_availability_percent"),
        "{results:?}"
    );

    // A cell's replay command reproduces its measurements.
    let replay = local["replay"].as_str().unwrap();
    let output = shell(directory, &format!("{replay} --json"));
    let verdict: Value = serde_json::from_str(lossy_text(&output.stdout).lines().next().unwrap()).unwrap();
    assert_eq!(verdict["measurements"]["stale_age_ms"], median(local, "stale_age_ms"));

    // The CSV file has a header and one row for each cell.
    let read = |name: &str| std::fs::read_to_string(directory.join(name)).unwrap();
    let csv = read("r.csv");
    let rows: Vec<Vec<&str>> = csv.lines().map(|line| line.split(',').collect()).collect();
    assert_eq!((rows.len(), &rows[2][..4]), (3, &["local", "1", "0", "0"][..]), "{csv}");
    assert!(rows.iter().all(|row| row.len() == rows[0].len()), "{csv}");
    // Released columns keep their positions.
    assert_eq!(rows[0][54..56], ["no_primary_max_ms_max", "replay"]);
    assert_eq!(rows[0].last(), Some(&"fallback_calls_p90"));
    assert!(read("r.html").contains(replay) && read("r.html").contains(">stale reads within a Region (%)<"));
    assert!(read("r.svg").contains(">stale reads within a Region (%)<"));

    // The report opens with the question and a few plots, in which read modes are bars.
    let report = read("r.html");
    let (opening, _) = report.split_once("<details").unwrap();
    assert!(opening.contains("<h1>How available") && opening.contains("<rect"), "{opening}");
    assert_eq!(opening.matches("<figure>").count(), 3);
}

/// Catches links, held transient states, node latency or election timeouts that a simulation accepts and ignores.
#[test]
fn latency_and_timing_settings_take_effect() {
    let directory = tempfile::tempdir().unwrap();
    // Each sweep has two cells. The metric must grow by more than `increase_ms_min` from the first to the second.
    for (arguments, metric, increase_ms_min) in [
        ("primary-moves.toml --set nodes=1 --vary round_trip_ms=0,300", "no_primary_ms", 100.0),
        ("primary-moves.toml --set nodes=1 --vary hold_transient=0s,2s", "convergence_ms", 1_000.0),
        ("election-timeout.toml --vary node_round_trip_ms=0,100", "p50_ms", 80.0),
        ("election-timeout.toml --vary election_timeout=300ms,2s", "failover_ms", 1_000.0),
    ] {
        let results = run_sweep(directory.path(), arguments);
        assert!(
            median(&results[0], metric) + increase_ms_min < median(&results[1], metric),
            "{arguments}: {results:?}"
        );
    }
}

/// Catches an invalid setting in the last cell that is detected only after the other cells have run, and errors that do
/// not name their cause.
#[test]
fn mistakes_are_rejected_before_any_run() {
    let directory = tempfile::tempdir().unwrap();
    for (arguments, exit_code, cause) in [
        ("--vary nodes=3,9", 2, "with nodes=9: a Region must have 1 to 5 nodes"),
        ("--vary nodes=3,1", 2, "has only one node"),
        ("--vary speed=1", 2, "there is no setting \"speed\"; use one of regions, "),
        ("--vary topology.speed=1", 2, "unknown field `speed`"),
        ("--vary fault.2.for=1s", 2, "a number from 1 to 1"),
        ("--vary 'fault.inject=cut us-east-1/4'", 2, "us-east-1 has no node 4"),
        ("--vary per_minute=1", 2, "no `random` table"),
        ("--vary loss=0.1", 2, "the topology has only one"),
        ("--vary nodes=3 --vary topology.nodes=5", 1, "varies twice"),
        ("--vary nodes=3 --csv none/a.csv", 1, "nothing was started"),
        ("--vary 'expect.checker=x'", 2, "no `expect` table"),
        ("--vary nodes=3 --set nodes=5", 1, "in both --set and --vary"),
        ("--vary nodes=3 --csv read-modes.toml", 1, "the input is the same file"),
        ("--vary election_timeout=300", 2, "a duration with a unit"),
        ("--vary nodes=3,3", 2, "listed twice"),
        ("--vary nodes", 2, "NAME=VALUE"),
        ("--vary values.policy=a,b", 2, "has no `policy`"),
        ("--vary policy=a,b -- true", 2, "or values.NAME"),
        ("--vary nodes=3,9 -- true", 2, "a Region must have 1 to 5 nodes"),
        ("--without pre-vote -- true", 2, "cannot be used with"),
        ("-- true", 2, "needs a setting to vary"),
    ] {
        // With this many seeds, the test would not finish if any cell ran.
        let output = shell(directory.path(), &format!("keyrum lab sweep read-modes.toml --seeds 100000 {arguments}"));
        assert_eq!(output.status.code(), Some(exit_code), "{arguments}: {output:?}");
        assert!(lossy_text(&output.stderr).contains(cause), "{arguments}: {output:?}");
    }
}

/// Catches an expectation that `--set` or `--vary` drops, and a script's value that a sweep cannot vary.
#[test]
fn expectations_hold_for_every_setting() {
    let scenario = include_str!("../../../cluster-config/experiments/stale-read-local.toml");
    let copy = tempfile::NamedTempFile::new().unwrap();
    let file = copy.path().to_str().unwrap();
    std::fs::write(file, format!("{scenario}[[expect]]\nchecker = 'linearizable-all'\nverdict = 'false'\n")).unwrap();

    let output = Command::new(keyrum())
        .args([
            "lab",
            "sweep",
            file,
            "--seeds",
            "1",
            "--json",
            "--set",
            "nodes=3",
            "--vary",
            "values.reads=local,lease",
        ])
        .output()
        .unwrap();
    let sweep: Value = serde_json::from_slice(&output.stdout).unwrap();
    // The scenario expects stale reads, which occur with `local` but not with `lease`.
    let verdicts = |cell: usize| &sweep["cells"][cell]["verdicts"];
    assert!(verdicts(0)["passed"] == 1 && verdicts(1)["failed"] == 1, "{sweep}");
}

/// Catches a sweep that hides what a script found, shows columns that do not vary, or is wider than a terminal.
#[test]
fn a_sweep_shows_the_answers_of_a_script() {
    let directory = tempfile::tempdir().unwrap();
    let scenario = "title = 't'\nscript = '''\nkey = us-east-1 CreateKey\nus-east-1 $change KeyId=$key\n\
                    us-east-1 Encrypt KeyId=$key Plaintext=a => any\nprint $key.KeySpec\n'''\n\
                    [topology]\nregions = 1\nnodes = 1\n[values]\nchange = 'EnableKey'";
    std::fs::write(directory.path().join("s.toml"), scenario).unwrap();
    let command = "keyrum lab sweep s.toml --vary values.change=EnableKey,DisableKey --seeds 1 --csv s.csv";
    let table = lossy_text(&shell(directory.path(), command).stdout);

    let row = table.lines().find(|row| row.starts_with("DisableKey")).unwrap();
    assert!(row.contains("DisabledException") && !row.contains("SYMMETRIC_DEFAULT"), "{table}");
    assert!(table.contains("in every cell: SYMMETRIC_DEFAULT"), "{table}");
    assert!(table.lines().all(|line| line.chars().count() <= 100), "{table}");

    let csv = std::fs::read_to_string(directory.path().join("s.csv")).unwrap();
    let rows = Vec::from_iter(csv.lines());
    assert!(rows[0].ends_with(",line_5,line_6") && rows[2].ends_with(",DisabledException,SYMMETRIC_DEFAULT"), "{csv}");
}

/// Catches a sweep that goes on although its application cannot start, or does not call the lab.
#[test]
fn an_application_without_calls_stops_a_sweep() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("s.toml"), "title = 't'\n[topology]\nregions = 1\nnodes = 1").unwrap();
    for (command, cause) in [("true", "made no calls"), ("./missing", "cannot start ./missing")] {
        let line = format!("keyrum lab sweep s.toml --vary values.policy=a,b --seeds 100000 -- {command}");
        let output = shell(directory.path(), &line);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(super::unwrapped(&lossy_text(&output.stderr)).contains(cause), "{output:?}");
    }
}

/// Catches an application that looks available because it crashed at its first error.
#[test]
fn a_failed_application_has_no_figures() {
    let directory = tempfile::tempdir().unwrap();
    let scenario = "title = 't'\nminutes = 0.05\n[topology]\nregions = 1\nnodes = 1";
    std::fs::write(directory.path().join("s.toml"), scenario).unwrap();
    let program = format!("{}\nexit $KEYRUM_LAB_VALUES_POLICY", super::run::CREATE_KEY);
    std::fs::write(directory.path().join("app.sh"), program).unwrap();

    let line = "keyrum lab sweep s.toml --vary values.policy=0,3 --seeds 1 --json -o r.html -- bash app.sh";
    let output = shell(directory.path(), line);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let sweep: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(median(&sweep["cells"][0], "calls"), 1.0, "{sweep}");
    assert_eq!(sweep["cells"][1]["measurements"]["calls"], Value::Null, "{sweep}");
}

/// Catches an application that looks available because it gave up early in the fault.
#[test]
fn an_application_that_stops_early_has_no_figures() {
    let directory = tempfile::tempdir().unwrap();
    let scenario = "title = 't'\nminutes = 0.06\n[topology]\nregions = 1\nnodes = 1\n\
                    [[fault]]\ninject = 'answer slow=1ms'\nat = '0s'\nfor = '3s'";
    std::fs::write(directory.path().join("s.toml"), scenario).unwrap();
    let wait_for_fault = "until \"$KEYRUM_BIN\" fault status | grep -q 1ms; do sleep 0.1; done";
    std::fs::write(directory.path().join("app.sh"), format!("{wait_for_fault}{}", super::run::CREATE_KEY)).unwrap();

    let output = shell(directory.path(), "keyrum lab sweep s.toml --vary values.a=1 --seeds 1 -- bash app.sh");
    let stdout = super::unwrapped(&lossy_text(&output.stdout));
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert!(stdout.contains("stopped calling") && !stdout.contains("availability"), "{stdout}");
}

/// Catches a value that does not reach the application, and metrics that differ from what its threads saw, because they
/// count its retries, its fallbacks or the calls of the scenario's script.
#[test]
fn extended_a_sweep_compares_the_policies_of_an_application() {
    if !keyrum_prerequisites::boto3() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let application = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/policies.py");
    // The script's clients fail often with one attempt.
    let arguments = "brown-out --set nodes=1 --set values.attempts=1 --vary values.policy=retry,fallback --seeds 1";
    let output =
        shell(directory.path(), &format!("keyrum lab sweep {arguments} --json -o r.html -- python3 '{application}'"));
    assert!(output.status.success(), "{output:?}");

    let sweep: Value = serde_json::from_slice(&output.stdout).unwrap();
    let [retry, fallback] = [0, 1].map(|cell| &sweep["cells"][cell]);
    let printed = lossy_text(&output.stderr);
    let failures = printed.lines().filter_map(|line| line.strip_prefix("failed decryptions: ")?.parse::<f64>().ok());
    assert_eq!(Vec::from_iter(failures), [retry, fallback].map(|cell| median(cell, "failed_calls")), "{sweep}");
    assert!(median(retry, "fallback_calls") == 0.0 && median(fallback, "fallback_calls") > 0.0, "{sweep}");
    assert!(median(retry, "availability_percent") + 10.0 < median(fallback, "availability_percent"), "{sweep}");

    assert!(retry["replay"].as_str().unwrap().contains("--set values.policy=retry -- python3"), "{sweep}");
    let report = std::fs::read_to_string(directory.path().join("r.html")).unwrap();
    assert!(report.contains("in another Region, within 2 s") && !report.contains("simulated"), "{report}");
}
