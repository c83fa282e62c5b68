//! Part `sim`: the speed of the simulator.
//!
//! **Question.** How many calls does `keyrum lab sim` simulate and check per CPU second, compared with a released binary?
//! Simulated time would not be comparable, because it depends on the workload.
//!
//! **Estimate.** In Keyrum 1.1.0, about half of a run goes to stepping idle machines and polling them. Without that, a
//! mixed run should be about twice as fast.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::process::cpu_time_of_children;
use crate::report::{Report, Row};
use crate::turns::turn_order;
use crate::{Failure, RunSettings};

/// The number of seeds. A seed gives different faults and a different load in each version, so only the sum over many
/// seeds is comparable.
const SEEDS: usize = 16;

/// The sums over all simulations of one binary.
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
    super::sim_search::run(&settings.keyrum, settings.released.as_deref(), report)?;
    let label = "`lab sim`, mixed run: calls per CPU second";
    let Some(released) = &settings.released else {
        report.skipped(label, "needs --released FILE");
        return Ok(());
    };
    let binaries = [&settings.keyrum, released];
    let mut totals = [Total::default(); 2];
    for seed in 1..=SEEDS {
        for index in turn_order(seed, binaries.len()) {
            totals[index].add_run(binaries[index], seed)?;
        }
    }
    let [ours, theirs] = totals;
    let ratio = ours.speed() / theirs.speed();
    report.row(&Row {
        label,
        setup: "3 x 3 simulated nodes, one thread",
        result: format!("{:.0}; released binary: {:.0}", ours.speed(), theirs.speed()),
        ratio: format!("{ratio:.2}x"),
    });
    report.detail(format!("{SEEDS} seeds made {} calls, and {} with the released binary", ours.calls, theirs.calls));
    Ok(())
}
