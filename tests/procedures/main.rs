//! Seeded sequences of operator procedures on real clusters, under a light write load.
//!
//! After each step, every promised ciphertext must decrypt, also from each accepted backup, and revoked access must
//! stay revoked. `keyrum cluster status --check` may succeed only if both hold. `ledger` defines the promises.
//!
//! Each sequence runs in its own process and network namespace. A seed determines the cluster and the random choices
//! but not the timing, so a replay can take another path.

mod check;
mod client;
mod command;
mod layout;
mod ledger;
mod load;
mod sequence;
mod site;
mod steps;

use std::collections::BTreeMap;
use std::process::Output;

use futures_util::{StreamExt as _, stream};
use keyrum_runtime::Blocking;
use keyrum_tests::namespace;

use crate::sequence::{COMPLETED, REFUSED};
use crate::steps::StepKind;

/// The environment variables that set the first seed and the number of sequences.
const FIRST_SEED: &str = "KEYRUM_PROCEDURES_SEED";
const SEQUENCES: &str = "KEYRUM_PROCEDURES_SEQUENCES";

/// The default number of sequences. A run of at least this length must complete every kind of step.
const FULL_RUN: u64 = 30;

/// A sequence spends most of its time waiting for elections and timeouts.
const SEQUENCES_PER_CORE: usize = 2;

fn env_number(name: &str, default: u64) -> u64 {
    let parse = |text: String| text.parse().unwrap_or_else(|error| panic!("{name}: {error}"));
    std::env::var(name).map_or(default, parse)
}

/// Catches a combination of procedures that loses a key or revives access, a backup that is accepted but incomplete,
/// a procedure that cannot be finished, and a status check that hides any of these.
#[tokio::test]
#[ignore = "takes about ten minutes; `make test-long` runs it"]
async fn no_sequence_loses_a_key_or_revives_access() {
    let (first, count) = (env_number(FIRST_SEED, 1), env_number(SEQUENCES, FULL_RUN));
    // The test reruns itself once for each seed, as a child process in a new network namespace.
    if namespace::is_inside() {
        return sequence::run(first).await;
    }
    if !namespace::is_available() {
        return;
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut runs = stream::iter(first..first + count).map(run_isolated).buffer_unordered(cores * SEQUENCES_PER_CORE);
    let (mut failed, mut logs) = (Vec::new(), String::new());
    while let Some((seed, output)) = runs.next().await {
        let log = String::from_utf8_lossy(&output.stderr);
        let has_passed = namespace::has_passed(&output);
        if !has_passed || count == 1 {
            println!("{log}");
        }
        if has_passed {
            println!("seed {seed} passed");
        } else {
            println!(
                "seed {seed} FAILED. To replay it, run:\n  {FIRST_SEED}={seed} {SEQUENCES}=1 \
                 cargo test --workspace --test procedures -- --ignored --nocapture\n"
            );
            failed.push(seed);
        }
        logs += &log;
    }
    let never_completed = print_counts(&logs);
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
    assert!(
        count < FULL_RUN || never_completed.is_empty(),
        "the run proves too little, because these steps never completed: {never_completed:?}"
    );
}

async fn run_isolated(seed: u64) -> (u64, Output) {
    let mut command = namespace::current_test();
    command.env(FIRST_SEED, seed.to_string());
    let output = Blocking::Threads.run(move || command.output()).await;
    (seed, output.expect("unshare can be started"))
}

/// Prints how often each kind of step completed and how often it was rejected. Returns the kinds that never completed.
fn print_counts(logs: &str) -> Vec<StepKind> {
    let mut lines = BTreeMap::<_, usize>::new();
    for line in logs.lines() {
        *lines.entry(line.trim()).or_default() += 1;
    }
    let count = |kind: StepKind, result: &str| {
        let line = format!("{kind:?} {result}");
        lines.get(line.as_str()).copied().unwrap_or(0)
    };
    println!("{:<20} {COMPLETED:>9} {REFUSED:>9}", "step");
    for kind in StepKind::ALL {
        let (completed, refused) = (count(kind, COMPLETED), count(kind, REFUSED));
        println!("{:<20} {completed:>9} {refused:>9}", format!("{kind:?}"));
    }
    let interrupted = logs.matches(command::INTERRUPTED).count();
    println!("{interrupted} commands were interrupted and rerun");
    let kinds = StepKind::ALL.into_iter();
    kinds.filter(|&kind| count(kind, COMPLETED) == 0).collect()
}
