//! Runs simulations in parallel on all cores. Each simulation gets its own process, because only the first simulation
//! in a process is fully determined by its seed.

use std::path::Path;
use std::process::Stdio;

use futures_util::stream::{self, StreamExt};
use keyrum_control::signals::Signals;
use keyrum_lab::catalog;
use keyrum_lab::formatting::shell_quote;
use keyrum_sim::{ChildResult, Verdict, format_fault_numbers};
use keyrum_terminal::progress::Progress;
use tokio::process::Command;

use super::sim::first_seed;
use crate::Failure;
use crate::cli::LabSim;

/// Runs `count` simulations, shows progress, and passes each result to `on_finished` with the job's label. Returns
/// whether a signal interrupted the batch.
pub(super) async fn run_all<L>(
    scenario: Option<&Path>,
    jobs: impl Iterator<Item = (L, LabSim)>,
    count: usize,
    mut on_finished: impl FnMut(L, Result<Verdict, String>) -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let mut signals = Signals::catch()?;

    // All runs read one copy, so that an edit of the file cannot change a batch halfway.
    let scenario_copy = tempfile::NamedTempFile::new()?;
    if let Some(file) = scenario {
        if !file.is_file() && catalog::find(file).is_none() {
            return Err(format!(
                "{} is not a regular file, and each run must read the scenario; save it to a file",
                file.display()
            )
            .into());
        }
        std::fs::write(&scenario_copy, catalog::read(file)?)?;
    }
    let scenario_copy = scenario.map(|_| scenario_copy.path());

    let cores = std::thread::available_parallelism()?.get();
    let progress = Progress::new(count, "simulations finished".to_owned());
    let runs = stream::iter(jobs).map(async |(label, args)| (label, run_one(&args, scenario_copy).await));
    // Dropping this stream kills the processes that are still running.
    let mut results = runs.buffer_unordered(cores);

    let work = async {
        loop {
            let next = tokio::select! {
                () = signals.next() => return Ok(true),
                next = results.next() => next,
            };
            let Some((label, result)) = next else {
                return Ok(false);
            };
            progress.step();
            progress.clear();
            on_finished(label, result)?;
        }
    };
    progress.report_during(work).await
}

/// Runs the simulation of one seed in a child process, which reads `scenario_copy`, if given, instead of the scenario
/// file. An error explains why there is no verdict.
pub(super) async fn run_one(args: &LabSim, scenario_copy: Option<&Path>) -> Result<Verdict, String> {
    let scenario = scenario_copy.map(Path::to_owned).or(args.scenario.clone());
    // The child must run exactly this simulation, and not fall back to the mixed run.
    let swarm = args.is_swarm();
    let run = async {
        Command::new(std::env::current_exe()?)
            .args(["lab", "sim", "--json", "--for-parent"])
            .args(args.outputs.view.metrics.iter().flat_map(|metric| ["--metric", metric.name]))
            .args(sim_flags(&LabSim { scenario, swarm, ..args.clone() }))
            .stdin(Stdio::null())
            // Use a separate process group, so that Ctrl-C reaches only the parent.
            .process_group(0)
            .kill_on_drop(true)
            .output()
            .await
    };

    let (cause, stderr) = match run.await {
        Ok(output) => match serde_json::from_slice(&output.stdout).map(ChildResult::into_verdict) {
            Ok(verdict) => {
                // The child may have read a temporary copy, so name the original scenario file in the verdict.
                let scenario = args.scenario.as_ref().map(|file| file.display().to_string());
                return Ok(Verdict { scenario, ..verdict });
            }
            Err(_) => (output.status.to_string(), output.stderr),
        },
        Err(error) => (error.to_string(), Vec::new()),
    };

    let seed = first_seed(args);
    let stderr = String::from_utf8_lossy(&stderr);
    Err(format!(
        "seed {seed} ended without a verdict ({cause}); replay: {}\n{}",
        replay_command(args),
        stderr.trim_end()
    ))
}

/// Returns the shell command that runs these simulations.
pub(super) fn replay_command(args: &LabSim) -> String {
    let quoted_flags: Vec<String> = sim_flags(args).iter().map(|flag| shell_quote(flag)).collect();
    format!("keyrum lab sim {}", quoted_flags.join(" "))
}

/// Returns the arguments of `keyrum lab sim` that reproduce `args`.
pub(super) fn sim_flags(args: &LabSim) -> Vec<String> {
    let mut flags = vec!["--seed".to_owned(), first_seed(args).to_string()];
    flags.extend(args.scenario.as_ref().map(|file| file.display().to_string()));
    let mut add = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            flags.extend([name.to_owned(), value]);
        }
    };

    add("--seeds", args.seeds.map(|count| count.to_string()));
    add("--region-count", args.region_count.map(|count| count.to_string()));
    add("--nodes", args.nodes.map(|count| count.to_string()));
    add("--minutes", args.minutes.map(|minutes| minutes.to_string()));
    add("--faults", args.faults.as_ref().map(format_fault_numbers));
    add("--disaster", args.disaster.map(|disaster| disaster.to_string()));
    for setting in &args.overrides {
        add("--set", Some(setting.to_string()));
    }
    for mechanism in &args.without {
        add("--without", Some(mechanism.to_string()));
    }
    let history = args.outputs.history.as_ref();
    add("--history", history.map(|file| file.display().to_string()));
    add("--space-time", args.space_time.map(|mechanism| mechanism.to_string()));
    flags.extend(args.deployment.flags().iter().map(|flag| flag.to_string_lossy().into_owned()));
    if args.swarm {
        flags.push("--swarm".to_owned());
    }
    if args.outputs.measure {
        flags.push("--measure".to_owned());
    }
    flags
}

/// Returns the simulations of a series of seeds, each with its seed.
pub(super) fn each_seed(args: &LabSim) -> impl Iterator<Item = (u64, LabSim)> {
    (0..args.seed_count()).map(|nth| {
        let seed = first_seed(args).wrapping_add(nth);
        let seed_args = LabSim { seed: Some(seed), seeds: None, ..args.clone() };
        (seed, seed_args)
    })
}
