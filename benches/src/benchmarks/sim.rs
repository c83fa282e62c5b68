//! Benchmark `sim`: the speed of the simulator.
//!
//! **Question.** How many calls does `keyrum lab sim` simulate and check per CPU second? Simulated time would say less,
//! because it depends on the workload.
//!
//! **Estimate.** A call takes about a millisecond on nine nodes, with its share of their heartbeats.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::process::cpu_time_of_children;
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::{Failure, RunSettings};

/// The number of seeds. A seed gives different faults and a different load in each version, so only the sum over many
/// seeds is comparable.
const SEEDS: usize = 16;

/// The sums over all simulations.
#[derive(Default, Clone, Copy)]
struct Total {
    cpu_s: f64,
    calls: f64,
}

impl Total {
    fn add_run(&mut self, keyrum: &Path, seed: usize) -> Result<(), Failure> {
        let cpu_before = cpu_time_of_children()?;
        let output = Command::new(keyrum)
            .args(["lab", "sim", "--json", "--seed", &seed.to_string()])
            .args(["--minutes", "1"])
            .output();
        let output = output.map_err(|error| format!("cannot start {}: {error}", keyrum.display()))?;
        self.cpu_s += cpu_time_of_children()?.saturating_sub(cpu_before).as_secs_f64();
        let verdict: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let Some(calls) = verdict["figures"]["calls"].as_f64() else {
            return Err(format!("{} printed no verdict for seed {seed}", keyrum.display()).into());
        };
        self.calls += calls;
        Ok(())
    }

    fn speed(self) -> f64 {
        self.calls / self.cpu_s
    }
}

pub(crate) fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    super::sim_search::run(&settings.keyrum, report)?;

    let mut total = Total::default();
    for seed in 1..=SEEDS {
        total.add_run(&settings.keyrum, seed)?;
    }
    report.row(Row::new(
        "`lab sim`, mixed run: calls per CPU second",
        "3 x 3 simulated nodes, one thread",
        total.speed(),
        Unit::Count,
    ));
    report.detail(format!("{SEEDS} seeds made {} calls", total.calls));
    Ok(())
}
