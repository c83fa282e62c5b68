//! Runs a scenario on real processes (`keyrum lab run`).
//!
//! A run goes through these steps:
//!
//! 1. Start a cluster with `keyrum cluster up` in a child process.
//! 2. Start the clients: the built-in workloads or the user's application (called the *program*), and the scenario's
//!    script.
//! 3. Inject and clear the planned faults, while an observer polls the nodes. With a program, their times count from its
//!    first call.
//! 4. Clear all faults, stop the load, reconcile any restored Region, and wait for the cluster to recover.
//! 5. Let the clients make their final reads, then stop the cluster and check the recorded history.
//!
//! The seed fixes the fault plan, but not the timing of the processes, so two runs with one seed can differ.
//!
//! The public modules start a program, record its calls and inspect its cluster. `keyrum-explorer` uses them too.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod active_run;
mod fault_schedule;
mod game_day;
mod hosts;
pub mod initial_state;
mod inject;
mod namespace;
mod observer;
mod packets;
pub mod processes;
pub mod program;
mod program_faults;
pub mod program_output;
pub mod recording_endpoint;
mod recovery;
mod region_logs;
mod replay;
pub mod sweep;
mod testbed;
mod topology_file;

use std::ffi::OsString;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use keyrum_checkers::LEFT_BEHIND;
use keyrum_control::Failure;
use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_lab::conclusion::SeedTally;
use keyrum_lab::experiment::{Experiment, Status};
use keyrum_lab::history_checks;
use keyrum_lab::outputs::{self, Outputs};
use keyrum_lab::scenario::{ExecutionMode, Override, Scenario};
use keyrum_node::deployment::Deployment;
use keyrum_terminal::output;
use tokio::time::sleep;

use packets::PacketFilter;
use replay::replay_command;
use testbed::run_experiment;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The options of `keyrum lab run`. The fields have the names of its flags and arguments.
#[derive(Debug, Clone)]
pub struct RunOptions {
    /// The scenario file.
    pub file: PathBuf,
    /// The settings that replace those of the file.
    pub overrides: Vec<Override>,
    /// The first seed.
    pub seed: u64,
    /// How many seeds to run.
    pub seeds: Option<NonZeroU64>,
    /// The files to write.
    pub outputs: Outputs,
    /// Whether to implement partitions and loss by dropping real packets.
    pub packets: bool,
    /// Whether the nodes run on separate hosts, each of which is a network namespace.
    pub hosts: bool,
    /// The directory in which to keep the cluster's data.
    pub keep: Option<PathBuf>,
    /// The library that simulates power loss.
    pub power_loss: Option<PathBuf>,
    /// How long the program may run after the last fault.
    pub program_limit: Option<Duration>,
    /// The program that replaces the workloads, with its arguments. A shell without a script runs beside them instead.
    pub program: Vec<OsString>,
}

/// Runs a scenario, once or with several seeds. Returns the exit code of the worst status.
/// `check_deployment` reads the seed files before anything starts.
pub async fn run(
    args: &RunOptions,
    check_deployment: fn(&Deployment) -> Result<(), Failure>,
) -> Result<ExitCode, Failure> {
    let args = &args.for_game_day()?;
    args.outputs.check()?;
    let power_loss = args.power_loss.as_deref().map(power_loss_library).transpose()?;
    let scenario = load_scenario(args, power_loss.as_deref())?;
    if scenario.random.as_ref().is_some_and(|random| !random.events(&scenario.topology).is_empty()) {
        output::print_stderr(
            "`events = \"all\"` selects no events when the scenario runs on real processes; use \
             `keyrum lab sim` for event-triggered faults",
        );
    }

    // This must happen before anything is started, because it may re-execute this process in a network namespace.
    let packets = if args.hosts {
        hosts::check_scenario(&scenario, process_mode(None))?;
        Some(PacketFilter::open_hosts(&scenario.topology)?)
    } else {
        args.packets.then(PacketFilter::open).transpose()?
    };
    let packets = packets.map(Rc::new);
    outputs::print_warnings(&scenario);
    check_deployment(&scenario.topology.deployment())?;

    let mut signals = Signals::catch()?;
    let Some(count) = args.seeds else {
        return match run_seed(args, &scenario, power_loss.as_deref(), packets, &mut signals).await? {
            None => Ok(ExitCode::from(INTERRUPTED)),
            Some(status) => Ok(ExitCode::from(status.exit_code())),
        };
    };
    run_seeds(args, count, &scenario, power_loss.as_deref(), packets.as_ref(), &mut signals).await
}

/// Runs a scenario with `count` seeds in turn, and summarizes their statuses. Returns the exit code of the worst.
async fn run_seeds(
    args: &RunOptions,
    count: NonZeroU64,
    scenario: &Scenario,
    power_loss: Option<&Path>,
    packets: Option<&Rc<PacketFilter>>,
    signals: &mut Signals,
) -> Result<ExitCode, Failure> {
    let mut tally = SeedTally::default();
    for nth in 0..count.get() {
        let seed = args.seed.wrapping_add(nth);
        let args = RunOptions { seed, seeds: None, outputs: args.outputs.for_seed(seed), ..args.clone() };
        match run_seed(&args, scenario, power_loss, packets.cloned(), signals).await? {
            None => {
                output::print_stderr(&format!("interrupted after {nth} of {count} seeds"));
                return Ok(ExitCode::from(INTERRUPTED));
            }
            Some(status) => {
                tally.add(seed, Some(status));
                let text = match status {
                    Status::Passed => format!("seed {seed} passed\n\n"),
                    _ => format!("seed {seed} {status}; replay: {}\n\n", replay_command(&args)),
                };
                if !output::is_json() {
                    output::report_line(&outputs::tone_of(status).paint_first_line(&text), "")?;
                }
            }
        }
    }

    let summary = serde_json::json!({
        "seeds": tally.runs(), "status": tally.status(), "passed": tally.passed,
        "inconclusive": tally.inconclusive, "failed": tally.failed,
    });
    output::report_line(&(outputs::tone_of(tally.status()).paint(&tally) + "\n"), &summary.to_string())?;
    Ok(ExitCode::from(tally.status().exit_code()))
}

/// Runs a scenario with one seed, checks it and prints the verdicts. Returns `None` if it was interrupted.
async fn run_seed(
    args: &RunOptions,
    scenario: &Scenario,
    power_loss: Option<&Path>,
    packets: Option<Rc<PacketFilter>>,
    signals: &mut Signals,
) -> Result<Option<Status>, Failure> {
    let Some(experiment) = run_checked(args, scenario, power_loss, packets, signals).await? else {
        return Ok(None);
    };
    let asking = (!args.has_application()).then_some(scenario);
    let status = outputs::print_and_write(&experiment, asking, args.seed, &args.outputs)?;
    if let Some(keep_dir) = &args.keep {
        output::print_stderr(&format!("the cluster's data is in {}", keep_dir.display()));
    }
    Ok(Some(status))
}

/// Runs a scenario with one seed, and returns its checked experiment, or `None` if it was interrupted.
async fn run_checked(
    args: &RunOptions,
    scenario: &Scenario,
    power_loss: Option<&Path>,
    packets: Option<Rc<PacketFilter>>,
    signals: &mut Signals,
) -> Result<Option<Experiment>, Failure> {
    let dir = tempfile::Builder::new().prefix("keyrum-lab-").tempdir()?;
    let dir = match &args.keep {
        None => RunDirectory::Temporary(dir),
        Some(keep_dir) => {
            let keep_error = |error| format!("--keep {}: {error}", keep_dir.display());
            std::fs::create_dir_all(keep_dir).map_err(keep_error)?;
            if std::fs::read_dir(keep_dir)?.next().is_some() {
                return Err(format!(
                    "--keep {}: the directory is not empty; specify a new or empty directory",
                    keep_dir.display()
                )
                .into());
            }
            RunDirectory::Kept(keep_dir.clone())
        }
    };

    let nodes = scenario.topology.nodes() * scenario.topology.regions().len() as u64;
    let node_count = keyrum_lab::formatting::count(nodes as usize, "node", "nodes");
    output::print_stderr(&format!("{}: starting {node_count}", scenario.title));
    // The power-loss library identifies files by their canonical paths.
    let root = dir.path().canonicalize()?;
    let completed = tokio::select! {
        completed = run_experiment(scenario, &root, power_loss, args, packets) => {
            Some(completed?)
        }
        () = signals.next() => None,
    };
    let Some(mut experiment) = completed else {
        // Nodes that are still exiting can create files while their directory is being removed.
        if matches!(dir, RunDirectory::Temporary(_)) {
            let removal_attempts = 20;
            for _ in 0..removal_attempts {
                sleep(POLL_INTERVAL).await;
                if std::fs::remove_dir_all(&root).is_ok() {
                    break;
                }
            }
        }
        output::print_stderr("interrupted: the cluster was stopped, and no checks were run");
        return Ok(None);
    };

    // A scenario's expectations describe its built-in clients. If a program replaces them, only the expectation for
    // `left-behind` applies, because that checker is meant for programs.
    let mut expected = scenario.expected();
    experiment.observed = scenario.observed();
    if !args.has_application() {
        experiment.gaps.extend(history_checks::untested_settings(scenario, &experiment));
    } else {
        expected.retain(|checker, _| checker == LEFT_BEHIND);
        experiment.observed.retain(|checker| checker == LEFT_BEHIND && scenario.accepts_any_verdict(checker));
    }
    history_checks::run_checkers(&mut experiment, expected);
    Ok(Some(experiment))
}

/// Reads the scenario of a run.
fn load_scenario(args: &RunOptions, power_loss: Option<&Path>) -> Result<Scenario, Failure> {
    let load = if args.program.is_empty() { Scenario::load_with } else { Scenario::load_for_application };
    Ok(load(&args.file, process_mode(power_loss), &args.overrides)?)
}

/// Returns the execution mode of a run on real processes, with or without the power-loss library.
fn process_mode(power_loss: Option<&Path>) -> ExecutionMode {
    ExecutionMode::Processes { power_loss: power_loss.is_some() }
}

/// Validates the `--power-loss` library, and returns its canonical path for the dynamic loader to preload.
fn power_loss_library(requested: &Path) -> Result<PathBuf, Failure> {
    let error_message = |cause: &str| {
        let requested = requested.display();
        format!("--power-loss {requested}: {cause}; nothing was started")
    };
    if !cfg!(all(target_os = "linux", target_env = "gnu")) {
        return Err(error_message("this option requires Linux with glibc").into());
    }
    let build_hint = "build target/debug/libkeyrum_powerloss.so with `cargo build --package keyrum-powerloss`";
    let path = requested.canonicalize().map_err(|error| error_message(&format!("{error}; {build_hint}")))?;
    let has_expected_name = path.file_name().is_some_and(|name| name == "libkeyrum_powerloss.so");
    if !has_expected_name || !path.is_file() {
        return Err(error_message(&format!("this file is not the power-loss library; {build_hint}")).into());
    }
    // The dynamic loader ignores a preloaded library that it cannot find, and it splits paths at spaces and colons.
    if path.to_str().is_none_or(|path| path.contains([' ', ':'])) {
        let cause = "the dynamic loader does not accept a path with a space or a colon; copy the library \
             to another directory";
        return Err(error_message(cause).into());
    }
    Ok(path)
}

/// The directory of a run's cluster. It is removed after the run, unless the user specified it with `--keep`.
enum RunDirectory {
    Temporary(tempfile::TempDir),
    Kept(PathBuf),
}

impl RunDirectory {
    fn path(&self) -> &Path {
        match self {
            Self::Temporary(dir) => dir.path(),
            Self::Kept(dir) => dir,
        }
    }
}
