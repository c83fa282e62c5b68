//! Tests that an unresponsive Region exposes the bugs of the programs in `examples/`, and that their repaired versions
//! pass.

use std::path::Path;
use std::process::{Command, Output};
use std::thread;

use keyrum_tests::{combined_output, keyrum};

/// The experiment, whose outage begins at a fixed time.
const SCENARIO: &str = "cluster-config/experiments/silent-region.toml";

/// The same cluster without faults, and a wrapper that injects the same outage once a Python example is ready for it.
const UNSCHEDULED_SCENARIO: &str = "tests/e2e/lab/silent_region.toml";
const PYTHON_WRAPPER: &str = "tests/e2e/lab/silent_region.py";

/// The name of each example, and the text that it prints when its bug occurs.
const FAILURE_MESSAGES: [(&str, &str); 3] = [
    ("data_key_cache", "a record was encrypted"),
    ("failover", "failover to eu-west-1 failed"),
    ("retry", "expected one key, but found"),
];

/// Runs an example under a scenario.
fn run_example(scenario: &str, program: &[&str], repaired: bool) -> Output {
    let mut command = Command::new(keyrum());
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    command.args(["lab", "run", scenario, "--"]);
    command.args(program).args(repaired.then_some("--repaired"));
    command.output().unwrap()
}

/// Asserts that each example fails and that its repaired version passes. `program` returns an example's command line.
///
/// The two versions of an example run in parallel. The examples run one after another, because each run has six nodes.
fn assert_only_repaired_versions_pass(scenario: &str, program: impl Fn(&'static str) -> Vec<String>) {
    for (name, failure_message) in FAILURE_MESSAGES {
        let program = program(name);
        let program: Vec<&str> = program.iter().map(String::as_str).collect();
        thread::scope(|scope| {
            for repaired in [false, true] {
                let program = &program;
                scope.spawn(move || {
                    let output = run_example(scenario, program, repaired);
                    let printed = combined_output(&output);
                    assert_eq!(output.status.success(), repaired, "{name}: {printed}");
                    assert_eq!(printed.contains(failure_message), !repaired, "{name}: {printed}");
                });
            }
        });
    }
}

/// Catches a scenario that fails to expose the bugs of the Rust examples, and a repair that does not work.
#[test]
fn mistakes_in_rust_are_caught_and_repairs_are_not() {
    // The Rust examples are one binary, `silent`, whose first argument selects the example.
    let example_binary = keyrum_tests::target_dir().join("debug/examples/silent");
    // `cargo test` has already built the example, unless only this test binary was selected.
    if !example_binary.exists() {
        let mut build = Command::new(env!("CARGO"));
        build.args(["build", "--quiet", "--workspace", "--example", "silent"]);
        assert!(build.status().unwrap().success() && example_binary.exists());
    }
    assert_only_repaired_versions_pass(SCENARIO, |name| {
        vec![example_binary.to_str().unwrap().to_owned(), name.to_owned()]
    });
}

/// Catches an outage that fails to expose the bugs of the Python examples, and a repair that does not work.
#[test]
fn boto3_mistakes_are_caught_and_repairs_are_not() {
    if !keyrum_prerequisites::boto3() {
        return;
    }
    assert_only_repaired_versions_pass(UNSCHEDULED_SCENARIO, |name| {
        let binary = keyrum().display().to_string();
        vec!["python3".to_owned(), PYTHON_WRAPPER.to_owned(), binary, format!("examples/{name}.py")]
    });
}
