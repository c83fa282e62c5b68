//! Runs the scripts in `tests/scenarios`, which test the KMS and its protocols on a simulated cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use keyrum_lab::experiment::Experiment;
use keyrum_server::protocol::model::Model;
use keyrum_sim::SimOptions;

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios")
}

fn pass(file: &Path) -> Experiment {
    println!("{}", file.display());
    let seed = 1;
    SimOptions::scenario(seed, &std::fs::read_to_string(file).unwrap()).pass()
}

/// Runs every scenario in a subdirectory, and panics unless all pass.
fn pass_all(name: &str) {
    let files = std::fs::read_dir(directory().join(name)).unwrap().map(|entry| entry.unwrap().path());
    let files = BTreeSet::from_iter(files);
    assert!(!files.is_empty());
    files.iter().for_each(|file| drop(pass(file)));
}

/// Catches an operation that fails on a cluster, and a new operation that the script lacks.
#[test]
fn every_operation_succeeds() {
    let experiment = pass(&directory().join("every-operation.toml"));
    for operation in Model::get().operations() {
        let mut calls = experiment.calls.iter().filter(|call| call.operation == operation.name);
        assert!(calls.any(|call| call.outcome.response().is_some()), "{}", operation.name);
    }
}

/// Catches violations of the behavior that each file's title states, for the KMS operations without faults.
#[test]
fn operations() {
    pass_all("operations");
}

/// Catches violations of the behavior that each file's title states, for one Region under faults.
#[test]
fn one_region() {
    pass_all("one-region");
}

/// Catches violations of the behavior that each file's title states, for files that are damaged while their node runs.
#[test]
fn damaged_files() {
    pass_all("files");
}

/// Catches violations of the behavior that each file's title states, for multi-Region keys under faults.
#[test]
fn multi_region() {
    pass_all("multi-region");
}

/// Catches violations of the behavior that each file's title states, for a Region that loses its leader or its quorum,
/// or restarts.
#[test]
fn extended_failover() {
    pass_all("failover");
}

/// Catches a limit of `served` that is shorter than the time in which a leader gives way.
#[test]
fn a_hung_leader_with_narrow_links_is_replaced_in_time() {
    pass(&directory().join("giving-way/hung-leader-with-narrow-links.toml"));
}

/// Catches a silence, an abstention or a head start that outlasts the quorum for which a leader gives way.
#[test]
fn extended_a_follower_is_lost_at_each_stage_of_giving_way() {
    for name in ["three-nodes", "five-nodes"] {
        let text = std::fs::read_to_string(directory().join(format!("giving-way/{name}.toml"))).unwrap();
        for (seconds, loss) in (17..=31).flat_map(|seconds| [(seconds, "kill"), (seconds, "stall")]) {
            println!("{name}: {loss} after {seconds} s");
            let text = text.replace(r#""22s""#, &format!(r#""{seconds}s""#)).replace(r#""kill""#, &format!("{loss:?}"));
            let seed = 1;
            SimOptions::scenario(seed, &text).pass();
        }
    }
}

/// Catches violations of the behavior that each file's title states, for the replication, rotation and deletion of
/// multi-Region keys.
#[test]
fn extended_replicas() {
    pass_all("replicas");
}
