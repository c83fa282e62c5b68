//! Tests `keyrum lab run FILE -- bash`, in which the user injects the faults.

use std::fs::File;
use std::process::Command;

use keyrum_lab::experiment::Experiment;
use keyrum_lab::measure::Measurements;
use keyrum_tests::{combined_output, keyrum};

use crate::lab::run::{CREATE_KEY, run_scenario};

/// Its `minutes` end long before the shell does.
const SCENARIO: &str = "title = 'game day'\nminutes = 0.05\nprogram_limit = '100ms'\n\
    [topology]\nregions = 1\n[[workload]]\nkind = 'counters'\nclients = 1\n";

/// The clients meet the first fault, which a pass needs. They may miss the last one, which is still active at the exit.
/// The last command fails.
const COMMANDS: &str =
    "keyrum fault kill us-east-1/follower\nsleep 4\nkeyrum fault heal\nkeyrum fault kill us-east-1\nfalse\n";

/// Catches a shell that is timed out or judged like an application, a game day without clients or without its last fault,
/// and a report that is not written or that overwrites an earlier one.
#[test]
fn a_shell_gets_the_checked_history_and_the_report() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    for (name, text) in [("day.toml", SCENARIO), ("commands", COMMANDS), ("game-day.html", "earlier")] {
        std::fs::write(path(name), text).unwrap();
    }

    let mut lab = Command::new(keyrum());
    lab.args(["lab", "run", "day.toml", "--", "bash"]).current_dir(dir.path()).env("PATH", "/usr/bin:/bin");
    let output = lab.stdin(File::open(path("commands")).unwrap()).output().unwrap();
    assert!(output.status.success(), "{}", combined_output(&output));

    let read = |name: &str| std::fs::read_to_string(path(name)).unwrap();
    let experiment: Experiment = serde_json::from_str(&read("game-day-2.json")).unwrap();
    let faults = Vec::from_iter(experiment.faults.iter().map(|fault| &fault.description));
    assert!(faults.len() == 2 && faults.iter().all(|fault| fault.ends_with("by the user")), "{faults:?}");
    assert!(experiment.check_results.iter().any(|result| result.checker == "durable"), "{}", combined_output(&output));
    assert!(read("game-day-2.html").contains("by the user"));
    assert_eq!(read("game-day.html"), "earlier");
}

/// Catches a partition by hand to which the metrics attribute no election.
#[test]
fn a_leader_that_is_cut_off_by_hand_has_a_failover() {
    let program = format!("{CREATE_KEY}\n\"$KEYRUM_BIN\" fault cut us-east-1/leader");
    let scenario = "title = 't'\nminutes = 0.1\n[topology]\nregions = 1";
    let (output, experiment, _) = run_scenario(scenario, &["--", "bash", "-c", &program]);

    let [cut] = &experiment.faults[..] else { panic!("{output:?}") };
    assert!(cut.kind == "isolate" && cut.cut_links.len() == 4, "{cut:?}");
    assert!(Measurements::of(&experiment).values.contains_key("failover_ms"), "{:?}", experiment.leaders);
}
