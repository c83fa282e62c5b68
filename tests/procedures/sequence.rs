//! One sequence: a random cluster, random steps with a check after each, and the repairs that make it healthy again.

use std::cell::Cell;
use std::path::Path;
use std::process::Command;

use fastrand::Rng;
use tokio::time::Instant;

use crate::check::check;
use crate::layout::{Layout, REGIONS, Region};
use crate::ledger::Change;
use crate::load::Load;
use crate::steps::{Operator, StepKind, random_size};

/// The words with which the log reports a step's result. The parent process counts them.
pub(crate) const COMPLETED: &str = "completed";
pub(crate) const REFUSED: &str = "refused";

const STEPS: usize = 32;

/// The most steps that the final repairs may take.
const REPAIR_STEPS: usize = 24;

/// Runs the sequence of a seed, and panics if a check fails. The clusters' directories are kept in that case.
pub(crate) async fn run(seed: u64) {
    // The loopback interface then has every host's address.
    for line in ["link set lo up", "addr add 10.77.0.254/24 dev lo"] {
        let status = Command::new("ip").args(line.split(' ')).status();
        assert!(status.unwrap().success(), "ip {line}");
    }
    let directory = tempfile::tempdir().unwrap().keep();
    eprintln!("seed {seed}, in {}", directory.display());
    run_in(&directory, &mut Rng::with_seed(seed)).await;
    std::fs::remove_dir_all(directory).unwrap();
}

async fn run_in(directory: &Path, rng: &mut Rng) {
    let started = Instant::now();
    let region_count = [1, 2, 2, 2, 3][rng.usize(..5)];
    let layout = Layout {
        is_multi_host: rng.u8(..3) > 0,
        accepts_any_key: rng.u8(..3) == 0,
        regions: REGIONS.map(Region::new)[..region_count].to_vec(),
        nodes: Vec::new(),
    };
    let layout = layout.with_new_nodes(|| random_size(rng));
    let mut operator = Operator::new(directory, layout, rng.fork()).await;

    // Each sequence favors a few kinds of steps, which makes long combinations of those kinds likely.
    let biases = StepKind::ALL.map(|_| [1, 1, 4][rng.usize(..3)]);
    for _ in 0..STEPS {
        let mut weighted_kinds = Vec::new();
        for (kind, bias) in StepKind::ALL.into_iter().zip(biases) {
            weighted_kinds.extend(std::iter::repeat_n(kind, bias * operator.weight(kind)));
        }
        let mut rng = rng.fork();
        let kind = rng.choice(weighted_kinds).expect("some step is always possible");
        step(&mut operator, kind, rng, started).await;
    }
    eprintln!("The remaining steps repair the cluster.");
    operator.is_repairing = true;
    for _ in 0..REPAIR_STEPS {
        if let Some(kind) = operator.next_repair() {
            step(&mut operator, kind, rng.fork(), started).await;
        }
    }
    let unfinished = operator.next_repair();
    assert!(unfinished.is_none(), "the repair {unfinished:?} is still needed after {REPAIR_STEPS} steps");
    let must_be_healthy = true;
    check(&mut operator.site, &mut operator.ledger, rng, must_be_healthy).await;
    operator.site.shut_down().await;
}

/// Runs one step under load, and checks the cluster afterwards.
async fn step(operator: &mut Operator, kind: StepKind, mut rng: Rng, started: Instant) {
    operator.step += 1;
    operator.rng = rng.fork();
    let (number, layout) = (operator.step, &operator.site.layout);
    eprintln!("step {number} at {:.0?}: {kind:?} on{layout}", started.elapsed());
    let load = Load::new(rng.fork(), number, layout, &operator.ledger);
    let is_over = Cell::new(false);
    let procedure = async {
        let result = operator.perform(kind).await;
        is_over.set(true);
        result
    };
    let (result, promises) = tokio::join!(procedure, load.run(&is_over));
    eprintln!("  {kind:?} {}", if result.is_ok() { COMPLETED } else { REFUSED });
    operator.ledger.promises.extend(promises);
    operator.ledger.apply(result.unwrap_or(Change::None));
    let must_be_healthy = false;
    check(&mut operator.site, &mut operator.ledger, &mut rng, must_be_healthy).await;
}
