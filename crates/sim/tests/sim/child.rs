//! Runs a simulation in a child process, because a seed determines only the first run of a process.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use keyrum_checkers::export;
use keyrum_lab::experiment::Experiment;
use keyrum_lab::scenario::{ExecutionMode, MixedRun, Scenario};
use keyrum_sim::plant::PlantedBug;
use keyrum_sim::{ScenarioSource, SimOptions, Verdict, record, run};
use keyrum_types::Mechanism;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

/// The environment variable that names the directory with the child's options and results. The child cannot take
/// arguments, because the test harness parses them.
const DIRECTORY_VARIABLE: &str = "KEYRUM_LAB_CHILD";

/// The values for the parameter of `Run::start`.
pub(crate) const WITH_TRACE: bool = true;
pub(crate) const WITHOUT_TRACE: bool = false;

/// The options of one simulation.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) seed: u64,
    pub(crate) regions: usize,
    pub(crate) minutes: f64,
    pub(crate) nodes: u64,
    pub(crate) scenario: Option<PathBuf>,
    /// Whether the seed draws the scenario.
    pub(crate) is_swarm: bool,
    /// The safety mechanism to switch off.
    pub(crate) without: Option<Mechanism>,
    /// The name of a planted bug, a deliberate defect, to enable.
    pub(crate) plant: Option<String>,
    /// Whether to omit the planted bug named in `plant`, while keeping the faults that provoke it.
    pub(crate) without_bug: bool,
    pub(crate) disaster: Option<String>,
    /// Injects only these faults of the plan.
    pub(crate) faults: Option<BTreeSet<usize>>,
    pub(crate) records_history: bool,
}

/// A simulation that is running.
pub(crate) struct Running {
    child: Child,
    directory: TempDir,
}

/// The results of a simulation. The trace is empty unless it was requested.
pub(crate) struct Finished {
    pub(crate) verdict: Verdict,
    pub(crate) trace: Trace,
    pub(crate) history: Option<Experiment>,
}

/// The text of a run's trace, one event per line.
pub(crate) struct Trace(pub(crate) String);

/// Not a test: the child's entry point.
#[test]
#[ignore = "started by the other tests"]
fn simulate() {
    let Some(directory) = std::env::var_os(DIRECTORY_VARIABLE).map(PathBuf::from) else {
        return;
    };
    let request = fs::read(directory.join("options")).unwrap();
    let (request, is_traced): (Run, bool) = serde_json::from_slice(&request).unwrap();
    let create = |name| BufWriter::new(File::create(directory.join(name)).unwrap());
    let base = match &request.scenario {
        Some(file) => {
            let scenario = Scenario::load(file, ExecutionMode::Simulation).unwrap_or_else(|error| panic!("{error}"));
            SimOptions::new(request.seed, scenario, ScenarioSource::File(file.display().to_string()))
        }
        None if request.is_swarm => SimOptions::swarm(request.seed),
        None => {
            SimOptions::mixed(request.seed, MixedRun::new(request.regions, request.nodes, request.minutes)).unwrap()
        }
    };
    let mut options = SimOptions {
        faults: request.faults,
        without: request.without.into_iter().collect(),
        disaster: request.disaster.map(|name| name.parse().unwrap()),
        trace: is_traced.then(|| Box::new(create("trace")) as _),
        planted_bug: request.plant.map(|name| PlantedBug::from_name(&name).unwrap()),
        ..base
    };
    if request.without_bug {
        options.planted_bug = options.planted_bug.and_then(PlantedBug::control);
    }
    let verdict = if request.records_history {
        let (verdict, experiment) = record(options);
        export::write_json(&experiment, &mut create("history")).unwrap();
        verdict
    } else {
        run(options)
    };
    serde_json::to_writer(create("verdict"), &verdict).unwrap();
    // Threads of the code under test may still be running.
    std::process::exit(0);
}

impl Run {
    pub(crate) fn new(seed: u64, regions: usize, minutes: f64) -> Self {
        Self { seed, regions, minutes, nodes: 3, ..Self::default() }
    }

    pub(crate) fn swarm(seed: u64) -> Self {
        Self { seed, is_swarm: true, ..Self::default() }
    }

    /// Returns the options for a scenario file, whose topology and duration override the defaults.
    pub(crate) fn from_scenario(seed: u64, scenario: &Path) -> Self {
        let (regions, minutes) = (3, 1.0);
        Self { scenario: Some(scenario.to_owned()), ..Self::new(seed, regions, minutes) }
    }

    /// Starts the simulation in a child process, which is this test binary running `simulate`.
    pub(crate) fn start(&self, is_traced: bool) -> Running {
        let directory = tempfile::tempdir().unwrap();
        let options = serde_json::to_vec(&(self, is_traced)).unwrap();
        fs::write(directory.path().join("options"), options).unwrap();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["child::simulate", "--exact", "--ignored", "--nocapture"])
            .env(DIRECTORY_VARIABLE, directory.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        Running { child, directory }
    }

    /// Returns the verdict and the trace of a run. `faults` lists the numbers of the planned faults to inject,
    /// separated by spaces, or is `None` for all of them.
    pub(crate) fn observe(mut self, faults: Option<&str>) -> (Verdict, Trace) {
        self.faults = faults.map(|list| list.split_whitespace().map(|number| number.parse().unwrap()).collect());
        let finished = self.start(WITH_TRACE).wait();
        (finished.verdict, finished.trace)
    }

    /// Returns the verdict and the trace of a run that must pass.
    pub(crate) fn pass(self) -> (Verdict, Trace) {
        let finished = self.start(WITH_TRACE).pass();
        (finished.verdict, finished.trace)
    }
}

impl Running {
    /// Waits for the child and reads its results. Panics with its standard error if it wrote no verdict.
    pub(crate) fn wait(self) -> Finished {
        let output = self.child.wait_with_output().unwrap();
        let read = |name| fs::read_to_string(self.directory.path().join(name)).ok();
        let verdict = read("verdict").unwrap_or_else(|| panic!("{}", String::from_utf8_lossy(&output.stderr)));
        Finished {
            verdict: serde_json::from_str(&verdict).unwrap(),
            trace: Trace(read("trace").unwrap_or_default()),
            history: read("history").map(|text| export::read_json(text.as_bytes()).unwrap()),
        }
    }

    /// Waits for a run that must pass.
    pub(crate) fn pass(self) -> Finished {
        let finished = self.wait();
        assert!(finished.verdict.passed(), "{}", finished.verdict);
        finished
    }
}

impl Trace {
    /// Returns the lines that contain `needle`: each line's time in seconds, and the text after `needle`.
    pub(crate) fn find(&self, needle: &str) -> Vec<(f64, &str)> {
        let lines = self.0.lines().filter_map(|line| {
            let time: f64 = line.split_whitespace().next()?.parse().ok()?;
            Some((time, line.split_once(needle)?.1))
        });
        lines.collect()
    }
}

/// Runs the simulations two at a time. Each must pass.
pub(crate) fn all_pass(runs: &[Run]) {
    for pair in runs.chunks(2) {
        let children: Vec<_> = pair.iter().map(|run| run.start(WITHOUT_TRACE)).collect();
        for child in children {
            child.pass();
        }
    }
}
