//! Compares what clients see in a simulation and on real processes, for each kind of fault that both support.

use std::process::Command;

use keyrum_lab::experiment::Experiment;
use keyrum_lab::measure::Measurements;
use keyrum_lab::scenario::{Component, ExecutionMode, FaultKind, Scenario, Setting};
use keyrum_tests::keyrum;

use crate::lab::run::run_scenario;

/// The largest accepted difference in availability, in percentage points. The tolerances are wide because elections are
/// random and the endpoint polls the nodes only once a second.
const AVAILABILITY_TOLERANCE_POINTS: f64 = 25.0;
/// The largest accepted difference in the length of the longest outage.
const OUTAGE_TOLERANCE_MS: f64 = 2_500.0;

/// The number of simulations of each fault. A seed decides how many writes wait for a partitioned leader, which moves
/// the availability by more than the tolerance, so the real run is compared with the nearest simulation.
const SEEDS: u64 = 5;

/// Returns a scenario with one fault of this kind on the first Region's leader, for 5 of 12 seconds.
fn scenario(kind: FaultKind) -> String {
    let (regions, workload) = match kind.component() {
        Component::Courier => (2, "primary-moves"),
        Component::KeyStores => (1, "key-stores"),
        _ => (1, "counters"),
    };
    let nodes = if kind == FaultKind::Ring { 5 } else { 3 };
    let settings = kind.settings().iter().filter_map(|setting| {
        let value = match setting {
            Setting::For => "'5s'",
            Setting::Latency => "'100ms'",
            Setting::Percent => "20",
            Setting::Rate => "'1Mbit'",
            Setting::Days => "1",
            Setting::Answer => "'KMSInternalException'",
            Setting::Direction if kind == FaultKind::OneWay => "'in'",
            Setting::To if kind == FaultKind::CutCourier => "'eu-west-1'",
            _ => return None,
        };
        Some(format!("{setting} = {value}\n"))
    });
    format!(
        "title = 't'\nminutes = 0.2\n[topology]\nregions = {regions}\nnodes = {nodes}\n\
         [[workload]]\nkind = '{workload}'\nclients = 4\n[[fault]]\nkind = '{kind}'\nat = '3s'\n{}",
        settings.collect::<String>()
    )
}

fn simulate(text: &str, seed: u64) -> Experiment {
    let directory = tempfile::tempdir().unwrap();
    let [file, history] = ["scenario.toml", "history.json"].map(|name| directory.path().join(name));
    std::fs::write(&file, text).unwrap();
    let mut command = Command::new(keyrum());
    command
        .args(["lab", "sim", "--seed", &seed.to_string(), "--scenario"])
        .arg(file)
        .arg("--history")
        .arg(&history);
    let output = command.output().unwrap();
    serde_json::from_slice(&std::fs::read(history).unwrap_or_else(|_| panic!("{output:?}")))
        .unwrap()
}

/// Catches a simulated fault that affects clients differently than the real fault does. Prints the comparison that
/// `docs/guides/lab.md` summarizes.
#[test]
#[ignore = "about ten minutes: part of make test-long"]
fn a_simulation_predicts_real_processes() {
    let modes = [
        ExecutionMode::Simulation,
        ExecutionMode::Processes { power_loss: false },
    ];
    let (mut compared, mut differing) = (0, Vec::new());
    for kind in FaultKind::ALL {
        let text = scenario(kind);
        if modes
            .iter()
            .any(|mode| Scenario::parse("t".as_ref(), &text, *mode).is_err())
        {
            continue;
        }
        let measure = |experiment: Experiment| {
            let measured = Measurements::of(&experiment).0;
            (
                measured["availability_percent"],
                measured["longest_outage_ms"],
            )
        };
        let real = measure(run_scenario(&text, &[]).1);
        let distance = |simulated: &(f64, f64)| (simulated.0 - real.0).abs();
        let simulations = (1..=SEEDS).map(|seed| measure(simulate(&text, seed)));
        let simulated = simulations
            .min_by(|one, other| distance(one).total_cmp(&distance(other)))
            .unwrap();
        let (simulated_availability, simulated_outage_ms) = simulated;
        let (real_availability, real_outage_ms) = real;
        println!(
            "| `{kind}` | {:.0} % | {:.0} % | {:.1} s | {:.1} s |",
            simulated_availability,
            real_availability,
            simulated_outage_ms / 1e3,
            real_outage_ms / 1e3
        );
        compared += 1;
        if (simulated_availability - real_availability).abs() > AVAILABILITY_TOLERANCE_POINTS
            || (simulated_outage_ms - real_outage_ms).abs() > OUTAGE_TOLERANCE_MS
        {
            differing.push(kind);
        }
    }
    assert!(
        compared > 30 && differing.is_empty(),
        "{compared} kinds; these differ: {differing:?}"
    );
}
