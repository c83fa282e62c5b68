//! Compares what clients see in a simulation and on real processes, for each kind of fault that both support.
//!
//! A rejected call counts as available. For a key store fault, the comparison thus shows only that no call is blocked.

use std::process::Command;

use keyrum_lab::experiment::{Experiment, Status};
use keyrum_lab::measure::Measurements;
use keyrum_lab::scenario::{Component, ExecutionMode, FaultKind, Scenario, Setting};
use keyrum_tests::keyrum;

use crate::lab::run::run_scenario;

/// The largest accepted difference between the median availabilities, in percentage points.
const AVAILABILITY_TOLERANCE_POINTS: f64 = 10.0;
/// The largest accepted difference between the median lengths of the longest outage.
const OUTAGE_TOLERANCE_MS: f64 = 2_500.0;

/// The number of clients. One whose write reaches a partitioned leader waits for a third of the run, so with a few
/// clients, chance would decide the availability.
const CLIENTS: usize = 24;
/// The number of runs of each fault in a simulation, and on real processes.
const SIMULATIONS: u64 = 5;
const REAL_RUNS: u64 = 3;

/// What clients saw, as medians over several runs.
struct Medians {
    availability_percent: f64,
    /// `None` if no run saw an outage, and all may have missed one.
    outage_ms: Option<f64>,
    /// Why runs cannot be compared: a check failed, or the fault had no effect.
    problems: Vec<String>,
}

impl Medians {
    fn of(runs: impl Iterator<Item = Experiment>) -> Self {
        let mut problems = Vec::new();
        let runs = runs.inspect(|run| {
            let conclusion = run.conclusion();
            if conclusion.status == Status::Failed || run.faults.iter().all(|fault| fault.effects == Some(0)) {
                problems.push(format!("{}: {}", run.replay, conclusion.format_reasons()));
            }
        });
        let runs = Vec::from_iter(runs.map(|run| Measurements::of(&run).values));
        let median = |metric: &str| {
            let mut values = Vec::from_iter(runs.iter().filter_map(|run| run.get(metric).copied()));
            values.sort_by(f64::total_cmp);
            values.get(values.len() / 2).copied()
        };
        let availability_percent = median("availability_percent").expect("the clients made calls");
        Self { availability_percent, outage_ms: median("longest_outage_ms"), problems }
    }

    fn format_outage(&self) -> String {
        self.outage_ms.map_or_else(|| "unobserved".to_owned(), |ms| format!("{:.1} s", ms / 1e3))
    }
}

/// Returns a scenario with one fault of this kind on the first Region's leader, for 5 of 12 seconds.
fn scenario(kind: FaultKind) -> String {
    // An account has few key stores, and each client needs its own.
    let (regions, workload, clients) = match kind.component() {
        Component::Courier => (2, "primary-moves", CLIENTS),
        _ if kind == FaultKind::Hold => (2, "primary-moves", CLIENTS),
        Component::KeyStores => (1, "key-stores", 4),
        _ => (1, "counters", CLIENTS),
    };
    let reads = if kind == FaultKind::Lag { "reads = 'eventual'\n" } else { "" };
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
         [[workload]]\nkind = '{workload}'\nclients = {clients}\n{reads}[[fault]]\nkind = '{kind}'\nat = '3s'\n{}",
        settings.collect::<String>()
    )
}

fn simulate(text: &str, seed: u64) -> Experiment {
    let directory = tempfile::tempdir().unwrap();
    let [file, history] = ["scenario.toml", "history.json"].map(|name| directory.path().join(name));
    std::fs::write(&file, text).unwrap();
    let mut command = Command::new(keyrum());
    command.args(["lab", "sim", "--measure", "--seed", &seed.to_string()]).arg(file).arg("--history").arg(&history);
    let output = command.output().unwrap();
    serde_json::from_slice(&std::fs::read(history).unwrap_or_else(|_| panic!("{output:?}"))).unwrap()
}

/// Catches a simulated fault that affects clients differently than the real fault does. Prints the comparison that
/// `docs/development/parity.md` summarizes. `KEYRUM_LAB_KINDS` selects some kinds, separated by spaces.
#[test]
#[ignore = "about 40 minutes: part of make test-long"]
fn a_simulation_predicts_real_processes() {
    let modes = [ExecutionMode::Simulation, ExecutionMode::Processes { power_loss: false }];
    let (mut compared, mut differing) = (0, Vec::new());
    let selection = std::env::var("KEYRUM_LAB_KINDS").unwrap_or_default();
    let selected = Vec::from_iter(selection.split_whitespace());
    let is_selected = |kind: &FaultKind| selected.is_empty() || selected.contains(&kind.name());
    for kind in FaultKind::ALL.into_iter().filter(is_selected) {
        let text = scenario(kind);
        if modes.iter().any(|mode| Scenario::parse("t".as_ref(), &text, *mode).is_err()) {
            continue;
        }
        let real = Medians::of((1..=REAL_RUNS).map(|seed| run_scenario(&text, &["--seed", &seed.to_string()]).1));
        let simulated = Medians::of((1..=SIMULATIONS).map(|seed| simulate(&text, seed)));
        println!(
            "| `{kind}` | {:.0}%, {:.0}% | {}, {} |",
            simulated.availability_percent,
            real.availability_percent,
            simulated.format_outage(),
            real.format_outage()
        );
        compared += 1;
        let problems = [simulated.problems, real.problems].concat();
        print!("{}", problems.concat());
        if !problems.is_empty()
            || (simulated.availability_percent - real.availability_percent).abs() > AVAILABILITY_TOLERANCE_POINTS
            || (simulated.outage_ms.unwrap_or(0.0) - real.outage_ms.unwrap_or(0.0)).abs() > OUTAGE_TOLERANCE_MS
        {
            differing.push(kind);
        }
    }
    assert!(
        (compared > 30 || compared == selected.len().max(1)) && differing.is_empty(),
        "{compared} kinds; these differ or cannot be compared: {differing:?}"
    );
}
