//! Tests that the lab's commands run the built-in experiments outside a checkout.

use std::path::Path;
use std::process::Command;

use keyrum_tests::keyrum;
use serde_json::Value;

/// Runs `keyrum lab` in a directory, and returns its exit code and all of its output.
fn lab(directory: &Path, arguments: &str) -> (i32, String) {
    let output = Command::new(keyrum()).arg("lab").args(arguments.split(' ')).current_dir(directory).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Catches a command that needs a file or a seed, including those that start a process for each simulation.
#[test]
fn every_command_takes_a_name() {
    let directory = tempfile::tempdir().unwrap();
    for (arguments, exit_code, expected) in [
        ("sim stale-read-local --verbose", 0, "linearizable-all: false, only observed"),
        ("sim fresh-read --seeds 1", 0, "1 passed"),
        ("sweep fresh-read --vary nodes=3 --seeds 1", 0, "nodes"),
        ("compare fresh-read --without read-index", 0, "fails without it"),
        ("run lost-update", 0, "Description=a-c"),
        ("list", 0, "(run: --power-loss)"),
        ("list bridge", 0, "split into two pairs"),
        ("list bridge", 0, "keyrum lab sim bridge --without pre-vote --seed 1"),
        ("list bridge", 0, "The returning pair forces an election."),
        ("report bridge", 1, "lab sim bridge --output"),
        ("sim brigde", 2, "such as bridge"),
        ("sweep bridge", 2, "--vary"),
    ] {
        let (code, text) = lab(directory.path(), arguments);
        assert!(code == exit_code && text.contains(expected), "{arguments}: {code}: {text}");
    }

    let list: Value = serde_json::from_str(&lab(directory.path(), "list --json").1).unwrap();
    let silent = list["experiments"].as_array().unwrap().iter().find(|entry| entry["name"] == "silent-region");
    assert_eq!(silent.unwrap()["commands"], serde_json::json!(["run"]));
}

/// Catches answers that a reader would quote wrongly: a quorum that five nodes seem to lose, a setting that is accepted
/// without effect, and figures of single seeds without their summary.
#[test]
fn an_answer_states_its_limits() {
    let directory = tempfile::tempdir().unwrap();
    for (arguments, expected) in [
        ("sim quorum-loss --verbose", "Description=two-down  => DependencyTimeoutException (not executed)"),
        ("sim quorum-loss --verbose", "Decrypt CiphertextBlob=$blob  => DependencyTimeoutException (not executed)"),
        ("sim quorum-loss --set nodes=5 --verbose", "Description=two-down  => ok"),
        ("sim quorum-loss --measure --seeds 2 --verbose", "Measured over all seeds"),
    ] {
        let (code, text) = lab(directory.path(), arguments);
        let text = super::unwrapped(&text);
        assert!(code == 0 && text.contains(expected), "{arguments}: {code}: {text}");
    }
}

/// Catches a built-in experiment that hides the user's file of the same name, or that a directory hides.
#[test]
fn a_file_takes_precedence_over_a_name() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    std::fs::create_dir(directory.join("quorum-loss")).unwrap();
    let (_, copy) = lab(directory, "sim quorum-loss --print-scenario");
    std::fs::write(directory.join("bridge"), copy).unwrap();

    let own = lab(directory, "sim bridge");
    assert!(own.1.contains("Description=two-down"), "{own:?}");
    assert_eq!(lab(directory, "sim bridge --verbose"), lab(directory, "sim quorum-loss --seed 1 --verbose"));
}

/// Catches an answer that ignores the run's settings, a label that loses its line in an edited copy, a caveat that a
/// sweep drops, and a misspelled metric that is accepted.
#[test]
fn the_answer_comes_from_the_run() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (_, copy) = lab(directory, "sim quorum-loss --print-scenario");
    let (before_healing, _) = copy.split_once("fault heal").unwrap();
    for (name, text) in [
        ("moved.toml", copy.replace("settle\n", "settle\nprint $key.KeySpec\n")),
        ("endless.toml", format!("{before_healing}'''\n[topology]\nregions = 1")),
        ("predicted.toml", copy.replace("ok or unavailable", "unavailable")),
        ("resultless.toml", copy.replace("fault heal", "fault heal # answer: healed")),
        ("wrong.toml", copy.replace("{ checker = \"durable\"", "{ metric = \"failover\"")),
    ] {
        std::fs::write(directory.join(name), text).unwrap();
    }

    for (arguments, exit_code, expected) in [
        ("sim quorum-loss", 0, "two down: write DependencyTimeoutException"),
        ("sim quorum-loss --set nodes=5", 0, "two down: write ok"),
        ("sim quorum-loss --metric failed_writes --seeds 2", 0, "failed writes 1"),
        ("sim moved.toml", 0, "$key.KeySpec SYMMETRIC_DEFAULT one down: write ok"),
        ("sweep endless.toml --vary nodes=3 --seeds 1 --metric write_outage_max_ms", 0, " s or more"),
        ("sim fresh-read --without read-index --seed 1", 1, "--without read-index Can a partitioned leader"),
        ("sim quorum-loss --set nodes=5", 0, "two of three? (changed: nodes=5)"),
        ("sweep lost-update --vary values.reads=lease --seeds 1", 0, "Description=a-b-c"),
        ("sweep predicted.toml --vary nodes=5 --seeds 1", 1, "ok (unexpected)"),
        ("sim quorum-loss --without epochs --seed 1", 3, "one down: write ok"),
        ("sim fresh-read --set nodes=2", 3, "read on the cut-off leader not reached"),
        ("sim event-faults --minutes 0.1 --faults none", 0, "did not reach the question"),
        ("sim bit-flip --seeds 1", 0, "the damaged node detected it"),
        ("sim quorum-loss --minutes 1", 2, "lasts as long as its script"),
        ("sim quorum-loss --set minutes=5", 2, "lasts as long as its script"),
        ("sweep quorum-loss --vary minutes=1,2 --seeds 1", 2, "lasts as long as its script"),
        ("sim resultless.toml", 2, "this line has no result"),
        ("sim wrong.toml", 2, "did you mean failover_ms"),
        ("sim quorum-loss --metric failover", 2, "did you mean failover_ms"),
    ] {
        let (code, text) = lab(directory, arguments);
        let words = Vec::from_iter(text.split_whitespace()).join(" ");
        assert!(code == exit_code && words.contains(expected), "{arguments}: {code}: {text}");
    }
}
