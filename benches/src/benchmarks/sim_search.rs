//! The second half of benchmark `sim`: how soon the simulator's default search finds a failure.
//!
//! **Question.** How many CPU seconds does `keyrum lab sim --without NAME` take to find a failure, for each safety
//! mechanism? The target is 300 s for all of them together.
//!
//! **Estimate.** A seed costs about 0.3 s. Most failures should show in one seed of ten, and those that need a race with
//! an election in one of fifty, so the total should be about a minute.

use std::path::Path;
use std::process::Command;

use keyrum_types::Mechanism;
use serde_json::Value;

use crate::Failure;
use crate::process::cpu_time_of_children;
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::turns::{maximum, median};

/// The first seed of each search. The time to a find varies about as much as its mean, so one search says little.
const FIRST_SEEDS: [u64; 3] = [1_000_000, 2_000_000, 3_000_000];

/// The first failure of a search.
struct Find {
    seed: u64,
    check: String,
    cpu_s: f64,
}

pub(super) fn run(keyrum: &Path, report: &mut Report) -> Result<(), Failure> {
    let mut totals = [0.0; FIRST_SEEDS.len()];
    for mechanism in Mechanism::ALL {
        let mut finds = Vec::new();
        for (first_seed, total) in FIRST_SEEDS.into_iter().zip(&mut totals) {
            let Find { seed, check, cpu_s } = search(keyrum, mechanism, first_seed)?;
            *total += cpu_s;
            check_control(keyrum, seed)?;
            finds.push(format!("{cpu_s:.1} s (seed {seed}: {check})"));
        }
        report.detail(format!("without {mechanism}: {}", finds.join(", ")));
    }

    let label = "`lab sim --without`: CPU time to find the failures of all mechanisms";
    let row = Row::new(label, "swarm runs, median of three first seeds", median(totals.to_vec()), Unit::Seconds);
    report.row(row.with("max", maximum(&totals), Unit::Seconds));
    Ok(())
}

fn search(keyrum: &Path, mechanism: Mechanism, first_seed: u64) -> Result<Find, Failure> {
    let cpu_before = cpu_time_of_children()?;
    let output = Command::new(keyrum)
        .args(["lab", "sim", "--json", "--until-failure"])
        .args(["--without", mechanism.name(), "--seed", &first_seed.to_string()])
        .output()
        .map_err(|error| format!("cannot start {}: {error}", keyrum.display()))?;
    let cpu_s = cpu_time_of_children()?.saturating_sub(cpu_before).as_secs_f64();

    let verdicts = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let find = verdicts.map_while(Result::ok).filter(|verdict| verdict["status"] == "failed").find_map(|verdict| {
        let check = verdict["findings"][0]["check"].as_str()?;
        Some(Find { seed: verdict["seed"].as_u64()?, check: check.to_owned(), cpu_s })
    });
    find.ok_or_else(|| {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let last_line = stderr.lines().last().unwrap_or_default();
        format!("the search without {mechanism} from seed {first_seed} ended before a failure: {last_line}").into()
    })
}

/// Fails unless a seed passes with every mechanism on. Otherwise its failure says nothing about the missing one.
fn check_control(keyrum: &Path, seed: u64) -> Result<(), Failure> {
    let output = Command::new(keyrum)
        .args(["lab", "sim", "--seed", &seed.to_string()])
        .output()
        .map_err(|error| format!("cannot start {}: {error}", keyrum.display()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("`keyrum lab sim --seed {seed}` does not pass even with every mechanism on").into())
}
