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
        ("sim stale-read-local", 0, "linearizable-all: false, as expected"),
        ("sim fresh-read --seeds 1", 0, "1 passed"),
        ("sweep fresh-read --vary nodes=3 --seeds 1", 0, "nodes"),
        ("compare fresh-read --without read-index", 0, "fails without it"),
        ("run lost-update", 0, "Description=a-c"),
        ("list bridge", 0, "split into two pairs"),
        ("report bridge", 1, "lab sim bridge --output"),
        ("sim brigde", 1, "such as bridge"),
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
        ("sim quorum-loss", "Description=two-down  => DependencyTimeoutException (not executed)"),
        ("sim quorum-loss", "Decrypt CiphertextBlob=$blob  => DependencyTimeoutException (not executed)"),
        ("sim quorum-loss --set nodes=5", "Description=two-down  => ok"),
        ("sim quorum-loss --minutes 5", "lasts as long as its script"),
        ("sweep quorum-loss --vary minutes=1,2 --seeds 1", "minutes has no effect"),
        ("sim quorum-loss --measure --seeds 2", "Measured over all seeds"),
    ] {
        let (code, text) = lab(directory.path(), arguments);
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
    assert_eq!(own, lab(directory, "sim quorum-loss --seed 1"));
}
