//! Runs a scenario on real processes (`keyrum lab run`).
//!
//! A run goes through these steps:
//!
//! 1. Start a cluster with `keyrum cluster up` in a child process.
//! 2. Start the clients: the built-in workloads or the user's application (called the *program*), and the scenario's
//!    script.
//! 3. Inject and clear the planned faults, while an observer polls the nodes.
//! 4. Clear all faults, stop the load, and wait for the cluster to recover.
//! 5. Let the clients make their final reads, then stop the cluster and check the recorded history.
//!
//! The seed fixes the fault plan, but not the timing of the processes, so two runs with one seed can differ.
//!
//! The public submodules start a program, record its calls and inspect its cluster. `keyrum-explorer` uses them too.

mod fault_schedule;
mod hosts;
pub mod initial_state;
mod inject;
pub mod left_behind;
mod namespace;
mod packets;
pub mod processes;
pub mod program;
mod program_faults;
pub mod program_output;
pub mod recording_endpoint;
mod region_logs;
mod replay;

mod observer;
mod topology_file;

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use keyrum_checkers::LEFT_BEHIND;
use keyrum_control::Failure;
use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_node::deployment::Deployment;
use keyrum_node::output;
use keyrum_runtime::World;

use tokio::time::{Instant, sleep, sleep_until};

use crate::conclusion::SeedTally;
use crate::experiment::{CheckResult, Experiment, RegionMembers, Status};
use crate::history_checks;
use crate::outputs::{self, Outputs};
use crate::scenario::{ExecutionMode, Override, Scenario};
use crate::script::ControlRequests;
use crate::script::interpreter::ScriptRun;
use crate::state_checks::Finding;
use crate::workload::api::RecordingClient;
use crate::workload::cluster_map::ClusterMap;
use crate::workload::recorder::Recorder;
use crate::workload::{ClientHost, ClientProgress, ClientTask, Phase, WorkloadContext};
use fault_schedule::FaultSchedule;
use inject::ScenarioInjector;
use observer::Observations;
use packets::PacketFilter;
use processes::Cluster;
use program::{Program, ProgramResult};
use program_faults::ProgramFaults;
use replay::replay_command;

/// How long the clients may take to finish their last calls and become idle (*quiesce*). A call takes up to 9 s, and
/// after another 5 s it is certain whether the call was applied.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the cluster may take to recover after the last fault. A scenario with slow links or elections gets more.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the clients may take for their final reads.
const FINAL_READS_TIMEOUT: Duration = Duration::from_secs(90);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The default for how long the program may keep running after the last fault.
const DEFAULT_PROGRAM_LIMIT: Duration = Duration::from_secs(60);

/// The options of `keyrum lab run`. The fields have the names of its flags.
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
    /// The program that replaces the workloads, with its arguments.
    pub command: Vec<OsString>,
}

/// Runs a scenario, once or with several seeds. Returns the exit code of the worst status.
/// `check_deployment` reads the seed files before anything starts.
pub async fn run(
    args: &RunOptions,
    check_deployment: fn(&Deployment) -> Result<(), Failure>,
) -> Result<ExitCode, Failure> {
    args.outputs.check()?;
    let power_loss = args
        .power_loss
        .as_deref()
        .map(power_loss_library)
        .transpose()?;
    let scenario = Scenario::load_with(
        &args.file,
        process_mode(power_loss.as_deref()),
        &args.overrides,
    )?;
    if scenario
        .random
        .as_ref()
        .is_some_and(|random| !random.events(&scenario.topology).is_empty())
    {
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
    check_deployment(&scenario.topology.deployment())?;
    let mut signals = Signals::catch()?;
    let Some(count) = args.seeds else {
        return match run_seed(
            args,
            &scenario,
            power_loss.as_deref(),
            packets,
            &mut signals,
        )
        .await?
        {
            None => Ok(ExitCode::from(INTERRUPTED)),
            Some(status) => Ok(ExitCode::from(status.exit_code())),
        };
    };
    run_seeds(
        args,
        count,
        &scenario,
        power_loss.as_deref(),
        packets.as_ref(),
        &mut signals,
    )
    .await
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
        let args = RunOptions {
            seed,
            seeds: None,
            outputs: args.outputs.for_seed(seed),
            ..args.clone()
        };
        let result = run_seed(&args, scenario, power_loss, packets.cloned(), signals);
        match result.await? {
            None => {
                output::print_stderr(&format!("interrupted after {nth} of {count} seeds"));
                return Ok(ExitCode::from(INTERRUPTED));
            }
            Some(status) => {
                tally.add(seed, Some(status));
                let text = match status {
                    Status::Passed => format!("seed {seed} passed\n\n"),
                    _ => format!(
                        "seed {seed} {status}; replay: {}\n\n",
                        replay_command(&args)
                    ),
                };
                if !output::is_json() {
                    output::report_line(&text, "")?;
                }
            }
        }
    }
    let summary = serde_json::json!({
        "seeds": tally.runs(), "status": tally.status(), "passed": tally.passed,
        "inconclusive": tally.inconclusive, "failed": tally.failed,
    });
    output::report_line(&format!("{tally}\n"), &summary.to_string())?;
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
    let node_count = crate::formatting::count(nodes as usize, "node", "nodes");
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
    if args.command.is_empty() {
        experiment
            .check_results
            .extend(scenario.check_faults_are_reachable());
        experiment
            .gaps
            .extend(history_checks::untested_settings(scenario, &experiment));
    } else {
        expected.retain(|checker, _| checker == LEFT_BEHIND)
    }
    history_checks::run_checkers(&mut experiment, expected);
    let status = outputs::print_and_write(&experiment, args.seed, &args.outputs)?;
    if let RunDirectory::Kept(keep_dir) = &dir {
        output::print_stderr(&format!("the cluster's data is in {}", keep_dir.display()));
    }
    Ok(Some(status))
}

/// Returns the execution mode of a run on real processes, with or without the power-loss library.
fn process_mode(power_loss: Option<&Path>) -> ExecutionMode {
    ExecutionMode::Processes {
        power_loss: power_loss.is_some(),
    }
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
    let build_hint =
        "build target/debug/libkeyrum_powerloss.so with `cargo build --package keyrum-powerloss`";
    let path = requested
        .canonicalize()
        .map_err(|error| error_message(&format!("{error}; {build_hint}")))?;
    let has_expected_name = path
        .file_name()
        .is_some_and(|name| name == "libkeyrum_powerloss.so");
    if !has_expected_name || !path.is_file() {
        return Err(error_message(&format!(
            "this file is not the power-loss library; {build_hint}"
        ))
        .into());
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

/// Starts a cluster, runs the clients and faults on it, and stops it. Returns the record of the run, which the history
/// checkers have not yet examined.
async fn run_experiment(
    scenario: &Scenario,
    dir: &Path,
    power_loss: Option<&Path>,
    args: &RunOptions,
    packets: Option<Rc<PacketFilter>>,
) -> Result<Experiment, Failure> {
    let testbed = Testbed::start(scenario, dir, power_loss, args, packets.as_deref()).await?;
    let context = testbed.workload_context();
    let observer = testbed.observer(&context);
    let (client_tasks, clients) = testbed.create_clients(context).await?;
    // Plan the faults.
    let duration = Duration::from_secs_f64(scenario.minutes() * 60.0);
    let schedule = FaultSchedule::new(scenario.plan(args.seed, testbed.mode, duration));
    let mut active_run = testbed.active_run(clients, duration, packets);
    // The observer never returns, so only `drive` ends this. The second branch runs the clients and the observer
    // meanwhile.
    let outcome = tokio::select! {
        biased;
        outcome = active_run.drive(schedule) => outcome?,
        _ = join(join_all(client_tasks), observer) => RunOutcome::default(),
    };
    let mut experiment = testbed.record(&mut active_run, outcome);
    experiment.logs = region_logs::read(&testbed.cluster.data_dir).await;
    testbed.cluster.stop().await?;
    Ok(experiment)
}

/// A running cluster, with the state that a run's clients, faults and observer share.
struct Testbed<'a> {
    scenario: &'a Scenario,
    args: &'a RunOptions,
    mode: ExecutionMode,
    started_at: Instant,
    recorder: Recorder,
    observations: Observations,
    /// The faults that the program injects itself with `keyrum fault`. The observer detects them.
    program_faults: ProgramFaults,
    cluster: Cluster,
    access: ClusterAccess,
}

/// The clients of a run: the built-in workloads, the script and the program.
struct Clients {
    context: WorkloadContext,
    progress: Vec<Rc<ClientProgress>>,
    script: Option<(Rc<ScriptRun>, ControlRequests)>,
    program: Option<Program>,
}

impl<'a> Testbed<'a> {
    /// Starts the cluster in `dir`, and then the recorder of the history.
    async fn start(
        scenario: &'a Scenario,
        dir: &Path,
        power_loss: Option<&Path>,
        args: &'a RunOptions,
        packets: Option<&PacketFilter>,
    ) -> Result<Self, Failure> {
        let world = World::real();
        let topology = topology_file::generate(scenario, args.hosts, args.packets);
        let hosts = packets.map(PacketFilter::hosts).unwrap_or_default();
        let cluster = Cluster::start(dir, &topology, power_loss, &hosts).await?;
        let deployment = scenario.topology.deployment();
        crate::names::adopt(&deployment);
        let seeded_keys = match deployment.seed_files[..] {
            [] => BTreeSet::new(),
            _ => initial_state::key_ids(&cluster.data_dir).await?,
        };
        let started_at = Instant::now();
        let now_us = move || u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        let recorder = Recorder::new(now_us, &*world.entropy);
        let cluster_map = cluster.cluster_map(&scenario.topology.regions());
        cluster_map
            .has_quotas
            .set(deployment.request_quotas.is_some());
        Ok(Self {
            scenario,
            args,
            mode: process_mode(power_loss),
            started_at,
            recorder,
            observations: Observations::default(),
            program_faults: ProgramFaults::default(),
            cluster,
            access: ClusterAccess {
                is_inspected: !args.command.is_empty()
                    || scenario.expected().contains_key(LEFT_BEHIND),
                world,
                cluster_map,
                seeded_keys,
            },
        })
    }

    fn has_program(&self) -> bool {
        !self.args.command.is_empty()
    }

    /// Creates the context that all clients share.
    fn workload_context(&self) -> WorkloadContext {
        let host = ClientHost::new(self.access.world.clone(), self.access.cluster_map.clone());
        let (observations, regions) = (self.observations.clone(), self.scenario.topology.regions());
        WorkloadContext {
            seed: self.args.seed,
            hosts: vec![host],
            recorder: self.recorder.clone(),
            phase: Rc::new(Cell::new(Phase::Load)),
            leader_of: Rc::new(move |region| observations.leader(&regions[region])),
        }
    }

    /// Returns the task that polls the nodes. It never completes.
    fn observer(&self, context: &WorkloadContext) -> impl Future<Output = ()> + use<> {
        let (host, unused_client_number) = (context.hosts[0].clone(), 0);
        let unrecorded_client =
            RecordingClient::new(host, Recorder::disabled(), unused_client_number);
        observer::observe(
            self.observations.clone(),
            self.has_program().then(|| self.program_faults.clone()),
            self.cluster.data_dir.clone(),
            self.recorder.clone(),
            unrecorded_client,
            self.scenario.topology.regions(),
        )
    }

    /// Creates the clients, and returns them with the tasks that the caller must poll. A program replaces the built-in
    /// workloads, and starts immediately.
    async fn create_clients(
        &self,
        context: WorkloadContext,
    ) -> Result<(Vec<ClientTask>, Clients), Failure> {
        let workloads = self
            .scenario
            .built_in_workloads(self.mode)
            .into_iter()
            .filter(|_| !self.has_program());
        let (mut tasks, progress): (Vec<ClientTask>, Vec<_>) = (1..)
            .zip(workloads)
            .flat_map(|(workload_number, workload)| {
                workload.client_tasks(workload_number, &context)
            })
            .map(|(_, task, progress)| (task, progress))
            .unzip();
        let script = ScriptRun::new(self.scenario, &context);
        if let Some((script, _)) = &script {
            let identities = processes::identities(&self.cluster.data_dir).await?;
            for warning in script.set_principals(&identities)? {
                output::print_stderr(&format!("warning: {warning}"));
            }
        }
        tasks.extend(
            script
                .as_ref()
                .map(|(script, _)| Box::pin(script.clone().execute()) as ClientTask),
        );
        let program = if self.has_program() {
            let started = Program::start(
                &self.args.command,
                &self.access.world,
                &self.cluster,
                &self.recorder,
                &self.scenario.topology,
                self.args.seed,
                &self.access.cluster_map.api_faults,
            );
            Some(started.await?)
        } else {
            None
        };
        Ok((
            tasks,
            Clients {
                context,
                progress,
                script,
                program,
            },
        ))
    }

    /// Returns the state of a run whose load lasts for `duration`.
    fn active_run(
        &self,
        clients: Clients,
        duration: Duration,
        packets: Option<Rc<PacketFilter>>,
    ) -> ActiveRun {
        let program_limit = self.args.program_limit.or(self.scenario.program_limit);
        ActiveRun {
            started_at: self.started_at,
            duration,
            recovery_timeout: RECOVERY_TIMEOUT + self.scenario.settling_allowance(),
            observations: self.observations.clone(),
            context: clients.context,
            client_progress: clients.progress,
            script: clients.script,
            injector: ScenarioInjector::new(
                self.cluster.data_dir.clone(),
                self.recorder.clone(),
                (self.observations.clone(), self.program_faults.clone()),
                self.access.cluster_map.api_faults.clone(),
                packets,
                self.args.seed,
            ),
            program: clients.program,
            program_limit: program_limit.unwrap_or(DEFAULT_PROGRAM_LIMIT),
            cluster_access: self.access.clone(),
        }
    }

    /// Assembles the record of a finished run. Its `gaps` list what the run was meant to test but did not.
    fn record(&self, active_run: &mut ActiveRun, mut outcome: RunOutcome) -> Experiment {
        let (scenario, recorder, observations) =
            (self.scenario, &self.recorder, &self.observations);
        let (faults_until_us, healed_at_us) = observations.recovery_times();
        let client_progress = active_run.client_progress.iter();
        let client_findings = client_progress
            .flat_map(|progress| progress.findings.take())
            .collect();
        let mut experiment = Experiment {
            title: scenario.title.clone(),
            about: scenario.about.clone(),
            replay: replay_command(self.args),
            simulated: false,
            gaps: Vec::from_iter(
                (scenario.random.is_some() && !active_run.injector.has_random_effect())
                    .then(|| "no random fault took effect".to_owned()),
            ),
            faults: active_run.injector.take_windows(),
            seeded_keys: self.access.seeded_keys.clone(),
            load_until_us: outcome.load_until_us,
            final_reads_from_us: outcome.quiesced_at_us.filter(|_| !self.has_program()),
            unmeasured: recorder.unmeasured(),
            faults_until_us,
            healed_at_us: outcome
                .quiesced_at_us
                .map(|quiesced_at_us| healed_at_us.unwrap_or(quiesced_at_us)),
            clock_reached_ms: outcome
                .quiesced_at_us
                .map(|_| observations.clock_bound_ms()),
            ended_us: recorder.now_us(),
            ..Experiment::default()
        };
        experiment.gaps.extend(recorder.overflow());
        (experiment.clients, experiment.calls) = recorder.take();
        (experiment.leaders, experiment.members) = observations.take();
        let nodes: Vec<_> = (1..=scenario.topology.nodes()).collect();
        let region = |name: &String| RegionMembers {
            name: name.clone(),
            nodes: nodes.clone(),
        };
        experiment.regions = scenario.topology.regions().iter().map(region).collect();
        // If the scenario's timing cannot keep a leader, a failed recovery is no bug. Record it as a gap in the test,
        // which makes the run inconclusive.
        if let Some(instability) = scenario.topology.unstable_leader_reason() {
            let recovery_error = outcome.recovery_error.take();
            experiment
                .gaps
                .extend(recovery_error.map(|cause| format!("{instability}: {cause}")));
        }
        // The `program` check requires that the program's calls overlapped with one of the scenario's faults. The
        // faults that the program injected itself must not count, so they are added after the check.
        experiment.check_results =
            outcome.check_results(observations, &experiment, client_findings);
        if let Some((script, _)) = &active_run.script {
            script.record(&mut experiment);
        }
        experiment
            .faults
            .extend(self.program_faults.take_windows(experiment.ended_us));
        experiment.faults.sort_by_key(|fault| fault.from_us);
        experiment.printed = outcome
            .program
            .map(|program_result| program_result.output)
            .unwrap_or_default();
        experiment
    }
}

/// The state of a run in progress.
struct ActiveRun {
    started_at: Instant,
    duration: Duration,
    recovery_timeout: Duration,
    observations: Observations,
    context: WorkloadContext,
    client_progress: Vec<Rc<ClientProgress>>,
    script: Option<(Rc<ScriptRun>, ControlRequests)>,
    injector: ScenarioInjector,
    program: Option<Program>,
    program_limit: Duration,
    cluster_access: ClusterAccess,
}

/// The access to the cluster that is needed to list the keys and grants that clients left behind.
#[derive(Clone)]
struct ClusterAccess {
    /// Whether the run lists them: for a program, and for a scenario that expects a verdict of `left-behind`.
    is_inspected: bool,
    world: World,
    cluster_map: Rc<ClusterMap>,
    seeded_keys: BTreeSet<String>,
}

/// The results of a run, apart from the clients' history.
#[derive(Default)]
struct RunOutcome {
    /// When the clients were told to stop.
    load_until_us: u64,
    /// When the cluster had recovered and all clients were idle. `None` if that never happened.
    quiesced_at_us: Option<u64>,
    /// Why the cluster did not recover or the clients did not finish.
    recovery_error: Option<String>,
    /// How the program exited, if there was one.
    program: Option<ProgramResult>,
}

impl ActiveRun {
    /// Drives the run through its phases: the faults, the recovery, and the final reads.
    async fn drive(&mut self, mut schedule: FaultSchedule) -> Result<RunOutcome, Failure> {
        let mut outcome = RunOutcome::default();
        self.run_faults(&mut schedule).await?;
        let recorder = self.context.recorder.clone();
        if let Some(program) = &mut self.program {
            outcome.program = Some(program.wait_or_terminate(self.program_limit).await?);
            // Clear any faults that the program injected and left active.
            if self.injector.clear_program_faults().await? {
                self.observations.record_fault_cleared(recorder.now_us());
            }
        }
        // Stop the load, and wait until the clients are idle and the cluster has recovered.
        self.context.phase.set(Phase::Quiesce);
        outcome.load_until_us = recorder.now_us();
        let client_progress = &self.client_progress;
        // Builds a condition for `wait_until_ready` that holds once `is_done` is true for every client.
        let all_clients = |is_done: fn(&ClientProgress) -> bool| {
            move || {
                if client_progress.iter().all(|progress| is_done(progress)) {
                    None
                } else {
                    Some("a client's call has not completed".to_owned())
                }
            }
        };
        let quiesced = wait_until_ready(
            QUIESCE_TIMEOUT,
            all_clients(|progress| progress.is_idle.get()),
        )
        .await;
        let recovered = match (self.injector.cleanup_errors(), quiesced) {
            (Some(error), _) => Err(error),
            (None, Ok(())) => {
                wait_until_ready(self.recovery_timeout, || {
                    self.observations.convergence_blocker()
                })
                .await
            }
            (None, timed_out) => timed_out,
        };
        if let Err(cause) = recovered {
            outcome.recovery_error = Some(cause);
            return Ok(outcome);
        }
        outcome.quiesced_at_us = Some(recorder.now_us());
        // Make the final reads, which may include listing the keys and grants that clients left behind.
        if self.cluster_access.is_inspected {
            left_behind::inspect(
                &self.cluster_access.world,
                &self.cluster_access.cluster_map,
                &recorder,
                &self.cluster_access.seeded_keys,
            )
            .await;
        }
        self.context.phase.set(Phase::FinalReads);
        let final_reads = wait_until_ready(
            FINAL_READS_TIMEOUT,
            all_clients(|progress| progress.is_finished.get()),
        )
        .await;
        outcome.recovery_error = final_reads.err();
        Ok(outcome)
    }

    /// Injects and clears the faults while the clients apply their load, and then clears those that remain.
    async fn run_faults(&mut self, schedule: &mut FaultSchedule) -> Result<(), Failure> {
        let started_at = self.started_at;
        if self.script.is_some() {
            self.run_script(schedule).await?;
        } else {
            while let Some(at) = schedule.next_at()
                && self.run_until(at).await
            {
                self.injector
                    .run_next_transition(schedule, || started_at.elapsed())
                    .await?;
            }
            self.run_until(self.duration).await;
        }
        self.injector.clear_all().await;
        Ok(())
    }

    /// Executes the requests that the script sends to the runner, such as injecting a fault, and the planned faults.
    /// Returns when the script has ended and all `[[fault]]` tables are done. If the script stopped early, the
    /// remaining faults are skipped.
    async fn run_script(&mut self, schedule: &mut FaultSchedule) -> Result<(), Failure> {
        let started_at = self.started_at;
        let Some((script, requests)) = &mut self.script else {
            return Ok(());
        };
        while !(script.is_over() && (script.has_failed() || !schedule.has_pending_listed_fault())) {
            let due = schedule.next_at().map(|at| started_at + at);
            tokio::select! {
                Some((request, reply)) = requests.recv() => {
                    let result = self.injector.execute_script_request(request, schedule, || started_at.elapsed()).await;
                    let _ = reply.send(result.map_err(|failure| failure.to_string()));
                }
                () = sleep_until(due.unwrap_or(started_at)), if due.is_some() => self.injector.run_next_transition(schedule, || started_at.elapsed()).await?,
                () = sleep(POLL_INTERVAL) => {}
            }
        }
        Ok(())
    }

    /// Sleeps until the time `at` since the start of the run, and returns `true`. Returns `false` early if the program
    /// has exited without making any call.
    async fn run_until(&mut self, at: Duration) -> bool {
        let at = self.started_at + at;
        let Some(program) = &mut self.program else {
            sleep_until(at).await;
            return true;
        };
        tokio::select! {
            () = sleep_until(at) => true,
            () = program.wait_for_exit_without_calls() => false,
        }
    }
}

/// Polls `blocker` until it returns `None`. If that takes longer than `limit`, fails with the last reason that it
/// returned.
async fn wait_until_ready(
    limit: Duration,
    blocker: impl Fn() -> Option<String>,
) -> Result<(), String> {
    let deadline = Instant::now() + limit;
    while let Some(reason) = blocker() {
        if Instant::now() > deadline {
            return Err(format!("{reason} (timed out after {} s)", limit.as_secs()));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

impl RunOutcome {
    /// Returns the results of the checks that need the running cluster: `healed`, `digests`, `program`, and those that
    /// clients performed themselves.
    fn check_results(
        &self,
        observations: &Observations,
        experiment: &Experiment,
        client_findings: Vec<Finding>,
    ) -> Vec<CheckResult> {
        let finding = |check: &'static str, message: &String| Finding::new(check, message);
        let recovery_error = self
            .recovery_error
            .iter()
            .map(|cause| finding("healed", cause));
        let mismatches = observations.digest_mismatches();
        let mismatches = mismatches.iter().map(|message| finding("digests", message));
        let mut results = vec![
            CheckResult::from_findings("healed", recovery_error.collect()),
            CheckResult::from_findings("digests", mismatches.collect()),
        ];
        results.extend(
            self.program
                .iter()
                .map(|program_result| program_result.check(experiment)),
        );
        // Most workloads report no findings, and leave all checking to the history checkers.
        if !client_findings.is_empty() {
            let checks =
                BTreeSet::from_iter(client_findings.iter().map(|finding| finding.check.clone()));
            let result_of = |check: Cow<'static, str>| {
                CheckResult::from_findings(
                    check.clone(),
                    client_findings
                        .iter()
                        .filter(|finding| finding.check == check)
                        .cloned()
                        .collect(),
                )
            };
            results.extend(checks.into_iter().map(result_of));
        }
        results
    }
}
