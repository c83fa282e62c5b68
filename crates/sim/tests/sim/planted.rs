//! Every planted bug is found by a run, and by the check that is there for it. Each run is a process of
//! its own: only the first run of a process is fixed by its seed.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use keyrum_lab::experiment::{Experiment, Status};
use keyrum_lab::judge::export;
use keyrum_lab::scenario::{Scenario, Stage};
use keyrum_sim::plant::Plant;
use keyrum_sim::{Disaster, SimOptions, Verdict, record, run};
use keyrum_types::planted::Bug;

use crate::opinion;

/// What the child process reads instead of arguments, which belong to the test harness.
const SEED: &str = "KEYRUM_LAB_SEED";
const PLANT: &str = "KEYRUM_LAB_PLANT";
const WITHOUT_BUG: &str = "KEYRUM_LAB_WITHOUT_BUG";
const WITHOUT_ITS_FAULT: &str = "KEYRUM_LAB_WITHOUT_ITS_FAULT";
const AT_RANDOM: &str = "KEYRUM_LAB_AT_RANDOM";
const JSON: &str = "KEYRUM_LAB_JSON";
const HISTORY: &str = "KEYRUM_LAB_HISTORY";

/// How many seeds may be needed.
const SEEDS_MAX: u64 = 200;

/// Most scenarios reach their bug with every seed. A few depend on a race, and need up to this many.
const DIRECTED_SEEDS_MAX: u64 = 16;

/// The check that reports each bug in its scenario, `tests/planted/BUG.toml`.
const FOUND: [(&str, &str); 30] = [
    ("acknowledge-before-sync", "replicas-agree"),
    ("vote-not-synced", "ballots"),
    ("read-without-read-index", "linearizable"),
    ("leader-restored", "linearizable"),
    ("requests-forgotten", "replicas-agree"),
    ("authorize-before-decide", "authorization-order"),
    ("digest-skipped", "replicas-agree"),
    ("lying-disks", "run"),
    ("forgetful-node", "ballots"),
    ("hash-map-in-state", "replicas-agree"),
    ("message-taken-twice", "channels"),
    ("epoch-ignored", "families"),
    ("step-up-before-step-down", "families"),
    ("rotate-unconfirmed", "families"),
    ("claimed-delivery", "channels"),
    ("candidate-at-once", "linearizable"),
    ("leader-stays", "served"),
    ("integrity-unchecked", "key-stores"),
    ("leaving-store-serves", "key-stores"),
    ("external-key-shared", "key-stores"),
    ("clock-goes-back", "clock"),
    ("loss-ignored", "replicas-agree"),
    ("silence-trusted", "healed"),
    ("folder-shared", "run"),
    ("old-messages-dropped", "channels"),
    ("renewal-unseen", "healed"),
    ("terms-compared", "no-self-stop"),
    ("reunion-only-resends", "families"),
    ("late-votes-dropped", "served"),
    ("snapshots-stop", "log-size"),
];

/// The bugs that a search without a scenario must find too.
const FOUND_AT_RANDOM: [&str; 13] = [
    "acknowledge-before-sync",
    "vote-not-synced",
    "read-without-read-index",
    "authorize-before-decide",
    "digest-skipped",
    "lying-disks",
    "forgetful-node",
    "hash-map-in-state",
    "message-taken-twice",
    "step-up-before-step-down",
    "rotate-unconfirmed",
    "claimed-delivery",
    "snapshots-stop",
];

/// Bugs that clients meet, and not only those who look at the nodes' states.
const SEEN_BY_CLIENTS: [&str; 3] = [
    "read-without-read-index",
    "leader-restored",
    "candidate-at-once",
];

/// Bugs that no fault meets but their own, and what is of one kind with that.
const NEEDS_ITS_FAULT: [(&str, &[&str]); 5] = [
    ("clock-goes-back", &["clock-off", "clock-jump"]),
    ("loss-ignored", &[]),
    ("folder-shared", &[]),
    ("old-messages-dropped", &["time-passes"]),
    ("renewal-unseen", &[]),
];
/// How many seeds of all other faults say so.
const OTHERS_SEEDS: u64 = 10;

/// Returns the scenario that is written to provoke a bug.
fn scenario(plant: Plant) -> (String, Scenario) {
    let name = match plant {
        Plant::Inside(
            Bug::IntegrityUnchecked | Bug::LeavingStoreServes | Bug::ExternalKeyShared,
        ) => "broken-stores",
        _ => plant.name(),
    };
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/planted/{name}.toml"));
    (
        name.to_owned(),
        Scenario::load(&file, Stage::Simulation).unwrap(),
    )
}

/// All faults that come by chance, but none that is about a bug of [`NEEDS_ITS_FAULT`].
fn other_faults(plant: Plant) -> (String, Scenario) {
    let name = "all-faults.toml";
    let text = include_str!("../../../../cluster-config/experiments/all-faults.toml");
    let parse = |text: &str| Scenario::parse(Path::new(name), text, Stage::Simulation).unwrap();
    let all = parse(text);
    let kinds = all
        .random
        .as_ref()
        .unwrap()
        .kinds(Stage::Simulation, &all.topology);
    let own = NEEDS_ITS_FAULT.iter().find(|(bug, _)| *bug == plant.name());
    let others = kinds
        .iter()
        .map(|kind| kind.name())
        .filter(|kind| !own.unwrap().1.contains(kind));
    let others = format!("kinds = {:?}", others.collect::<Vec<_>>());
    (
        name.to_owned(),
        parse(&text.replace("kinds = \"all\"", &others)),
    )
}

/// Not a test: one run, in the process that the others start.
#[test]
#[ignore = "started by the other tests"]
fn one_run() {
    let variable = |name| std::env::var(name).ok();
    let (Some(seed), Some(file)) = (variable(SEED), variable(JSON)) else {
        return;
    };
    let plant = Plant::named(&variable(PLANT).unwrap()).unwrap();
    let mut options = SimOptions::new(seed.parse().unwrap());
    options.regions = plant.regions();
    if plant == Plant::Inside(Bug::ReunionOnlyResends) {
        options.disaster = Some(Disaster::LogLoss);
    }
    options.scenario = match (variable(WITHOUT_ITS_FAULT), variable(AT_RANDOM)) {
        (Some(_), _) => Some(other_faults(plant)),
        (_, Some(_)) => None,
        _ => Some(scenario(plant)),
    };
    if let Some((_, scenario)) = &options.scenario {
        options.minutes = scenario.minutes();
    }
    options.plant = match variable(WITHOUT_BUG) {
        None => Some(plant),
        Some(_) => plant.without_bug(),
    };
    let verdict = match variable(HISTORY) {
        None => run(options),
        Some(history) => {
            let (verdict, experiment) = record(options);
            let mut history = std::fs::File::create(history).unwrap();
            export::write_json(&experiment, &mut history).unwrap();
            verdict
        }
    };
    std::fs::write(file, serde_json::to_vec(&verdict).unwrap()).unwrap();
    // Threads of the code under test may still run.
    std::process::exit(0);
}

/// A run under way.
struct Running {
    child: Child,
    file: tempfile::NamedTempFile,
    /// What clients saw, where that is asked for.
    history: Option<tempfile::NamedTempFile>,
}

impl Running {
    /// A run that a bug is planted in or, as `without` says, one that differs in one thing.
    fn start(plant: Plant, seed: u64, without: Option<&str>, noted: bool) -> Self {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args([
                "planted::one_run",
                "--exact",
                "--ignored",
                "--test-threads=1",
            ])
            .env(PLANT, plant.name())
            .env(SEED, seed.to_string())
            .env(JSON, file.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        if let Some(without) = without {
            command.env(without, "1");
        }
        let history = noted.then(|| tempfile::NamedTempFile::new().unwrap());
        if let Some(history) = &history {
            command.env(HISTORY, history.path());
        }
        Self {
            child: command.spawn().unwrap(),
            file,
            history,
        }
    }

    fn end(self) -> (Verdict, Option<Experiment>) {
        let output = self.child.wait_with_output().unwrap();
        let bytes = std::fs::read(self.file.path()).unwrap();
        let verdict = serde_json::from_slice(&bytes);
        let verdict = verdict.unwrap_or_else(|error| panic!("{error}: {output:?}"));
        let history = self.history.map(|file| {
            let bytes = std::fs::read(file.path()).unwrap();
            export::read_json(&bytes[..]).unwrap()
        });
        (verdict, history)
    }
}

/// The bugs are divided among three tests, so that none comes close to the time limit on a busy machine.
mod extended_every_planted_bug_is_found {
    /// Catches checks that overlook a bug.
    #[test]
    fn first_third() {
        super::find_every_third(0);
    }

    /// The same, for other bugs.
    #[test]
    fn second_third() {
        super::find_every_third(1);
    }

    /// The same, for the remaining bugs.
    #[test]
    fn last_third() {
        super::find_every_third(2);
    }
}

/// Each bug is planted in a run that must find it, by the check that is there for it, and that passes without the bug.
/// What clients saw of some is judged by another checker too.
fn find_every_third(first: usize) {
    let mut missed = Vec::new();
    let only = std::env::var(PLANT).ok();
    for plant in Plant::all().skip(first).step_by(3) {
        let name = plant.name();
        if only.as_ref().is_some_and(|only| only != name) {
            continue;
        }
        let found = FOUND.iter().find(|(known, ..)| *known == name);
        let &(_, check) = found.unwrap_or_else(|| panic!("no check for {name}"));
        let noted = SEEN_BY_CLIENTS.contains(&name);
        let is_found = |(verdict, _): &(Verdict, _)| {
            verdict.status == Status::Failed && verdict.findings[0].check == check
        };
        let mut runs =
            (1..=DIRECTED_SEEDS_MAX).map(|seed| Running::start(plant, seed, None, noted).end());
        let Some((with, seen)) = runs.find(is_found) else {
            missed.push(format!(
                "{name}: its scenario no longer reaches it, or {check} overlooks it"
            ));
            continue;
        };
        let (without, seen_without) =
            Running::start(plant, with.seed, Some(WITHOUT_BUG), noted).end();
        if !without.passed() {
            missed.push(format!(
                "{name}: its scenario fails without the bug: {without}"
            ));
            continue;
        }
        for (seen, linearizable) in [(seen, false), (seen_without, true)] {
            if let Some(seen) = seen {
                opinion::agrees(name, &seen, linearizable);
            }
        }
    }

    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

/// Catches default faults and workloads that have become too weak to find a bug. Prints the first seed that finds each.
#[test]
#[ignore = "up to 200 runs for each bug: about ten minutes"]
fn sweep() {
    let only = std::env::var(PLANT).ok();
    let mut missed = Vec::new();
    for name in FOUND_AT_RANDOM {
        if only.as_ref().is_some_and(|only| only != name) {
            continue;
        }
        let plant = Plant::named(name).unwrap();
        let run = |seed| Running::start(plant, seed, Some(AT_RANDOM), false).end().0;
        match (1..=SEEDS_MAX)
            .map(run)
            .find(|verdict| verdict.status == Status::Failed)
        {
            Some(verdict) => println!("{name}: seed {}: {}", verdict.seed, verdict.findings[0]),
            None => missed.push(name),
        }
    }
    assert!(
        missed.is_empty(),
        "not found by {SEEDS_MAX} seeds: {missed:?}"
    );
}

/// Catches a fault that others make superfluous: where all of them come but not this one, its bug stays hidden.
#[test]
#[ignore = "50 runs: some minutes"]
fn only_its_own_fault_finds_it() {
    let mut found = Vec::new();
    let only = std::env::var(PLANT).ok();
    for (name, _) in NEEDS_ITS_FAULT {
        if only.as_ref().is_some_and(|only| only != name) {
            continue;
        }
        let plant = Plant::named(name).unwrap();
        for seed in 1..=OTHERS_SEEDS {
            let run = Running::start(plant, seed, Some(WITHOUT_ITS_FAULT), false);
            let (verdict, _) = run.end();
            if !verdict.passed() {
                println!("{name}: {verdict}");
                found.push((name, seed));
            }
        }
    }
    assert_eq!(found, [], "found by other faults");
}
