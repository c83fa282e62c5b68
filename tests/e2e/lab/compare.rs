//! Tests `keyrum lab compare`, and the other commands' handling of safety mechanisms that are switched off.

use std::path::Path;
use std::process::Command;

use keyrum_tests::keyrum;
use keyrum_types::Mechanism;
use serde_json::Value;

use crate::lab::run::lossy_text;

const QUIET: &str = "title = 'quiet'\nscript = '''\nkey = us-east-1 CreateKey\nus-east-1 DescribeKey KeyId=$key\n'''\n[topology]\nregions = 1\n";

/// Runs `keyrum` in a directory, and returns its exit code and its output on both streams.
fn run(directory: &Path, arguments: &str) -> (i32, String) {
    let mut command = Command::new(keyrum());
    let output = command.args(arguments.split(' ')).current_dir(directory).output().unwrap();
    (output.status.code().unwrap(), lossy_text(&[output.stdout, output.stderr].concat()))
}

fn run_json(directory: &Path, arguments: &str) -> (i32, Value) {
    let (code, text) = run(directory, &format!("{arguments} --json"));
    (code, serde_json::from_str(text.lines().next().unwrap()).unwrap())
}

/// Catches a summary without the failure or its cost, and a built-in scenario that a user cannot take elsewhere.
#[test]
fn a_comparison_shows_the_failure_and_the_cost() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (code, text) = run(directory, "lab compare --without read-index");
    assert_eq!(code, 0, "{text}");
    assert!(text.contains("decrypted at") && text.contains("Measured read p50"), "{text}");
    let (_, built_in) = run_json(directory, "lab compare --without read-index");
    let latency = |side: &str| built_in[side]["measurements"]["read_p50_ms"].as_f64().unwrap();
    assert!(latency("with") > latency("without"), "{built_in}");

    // The printed scenario gives the same runs, even if the file itself switches the mechanism off.
    let (_, scenario) = run(directory, "lab compare --without read-index --print-scenario");
    std::fs::write(directory.join("s.toml"), format!("without = ['read-index']\n{scenario}")).unwrap();
    let (_, own) = run_json(directory, "lab compare --without read-index s.toml");
    for side in ["with", "without"] {
        assert_eq!(own[side]["measurements"], built_in[side]["measurements"]);
    }
    assert_eq!(run(directory, "lab sim --seed 1 s.toml").0, 1);
    assert_eq!(run(directory, "lab sim --seed 1 s.toml --set without=none").0, 0);
    let (_, sweep) = run_json(directory, "lab sweep s.toml --without read-index --seeds 2");
    let counts = |cell: usize, word: &str| &sweep["cells"][cell]["verdicts"][word];
    assert_eq!([counts(0, "passed"), counts(1, "failed")], [2, 2], "{sweep}");

    // A mechanism that the file switches off stays off beside another one.
    assert_eq!(run(directory, "lab sweep s.toml --without pre-vote --seeds 1").0, 1);
    let (code, text) = run(directory, "lab compare --without pre-vote s.toml");
    assert!(code == 1 && text.contains("Both runs also lack read-index"), "{text}");
}

/// Catches a comparison that succeeds although it showed nothing, or that does not say why.
#[test]
fn a_scenario_that_does_not_break_says_whether_it_needed_the_mechanism() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    std::fs::write(directory.join("quiet.toml"), QUIET).unwrap();
    std::fs::write(directory.join("wrong.toml"), QUIET.replace("$key\n", "$key => KeyState=Disabled\n")).unwrap();
    for (arguments, code, outcome) in [
        ("read-index quiet.toml", 3, "nothing-broke"),
        ("pre-vote quiet.toml --seeds 2", 3, "not-exercised"),
        ("read-index wrong.toml", 1, "fails-anyway"),
    ] {
        let (actual, json) = run_json(directory, &format!("lab compare --without {arguments}"));
        assert_eq!((actual, json["outcome"].as_str().unwrap()), (code, outcome), "{json}");
    }
}

/// Catches a way to start a real node without a safety mechanism.
#[test]
fn real_nodes_cannot_run_without_a_mechanism() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    std::fs::write(directory.join("quiet.toml"), QUIET).unwrap();
    std::fs::write(directory.join("off.toml"), format!("without = ['log-sync']\n{QUIET}")).unwrap();
    std::fs::write(directory.join("topology.toml"), "without = ['log-sync']\n").unwrap();
    let no_such_flag = "unexpected argument '--without'";
    for (arguments, reason) in [
        ("lab run off.toml", "a real node has no way to run without"),
        ("lab run quiet.toml --set without=log-sync", "a real node has no way to run without"),
        ("lab run quiet.toml --without log-sync", no_such_flag),
        ("dev --without log-sync", no_such_flag),
        ("node --without log-sync", no_such_flag),
        ("cluster up --without log-sync", no_such_flag),
        ("cluster up --config topology.toml", "unknown field `without`"),
    ] {
        let (code, text) = run(directory, arguments);
        assert!(code != 0 && text.contains(reason), "{arguments}: {text}");
    }
    let switches = keyrum_runtime::World::real().switches();
    assert!(!Mechanism::ALL.into_iter().any(|mechanism| switches.is_off(mechanism)));
}

/// Catches a built-in scenario that depends on luck. `make test-long` runs this with the optimized binary.
#[test]
#[ignore = "520 simulations"]
fn every_mechanism_is_needed_with_every_seed() {
    for mechanism in Mechanism::ALL {
        let (_, json) = run_json(&std::env::temp_dir(), &format!("lab compare --without {mechanism} --seeds 20"));
        let seeds = json["seeds"].as_array().unwrap();
        assert!(seeds.len() == 20 && seeds.iter().all(|seed| seed["outcome"] == "prevented"), "{json}");
    }
}
