//! Sets up one run on real processes: its cluster, clients and observer. Afterward, assembles the experiment.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use keyrum_checkers::LEFT_BEHIND;
use keyrum_control::Failure;
use keyrum_lab::experiment::{Experiment, PROGRAM_CLIENT_PREFIX, RegionMembers};
use keyrum_lab::scenario::{ExecutionMode, Scenario};
use keyrum_lab::script::interpreter::ScriptRun;
use keyrum_lab::script::{ControlRequests, ScenarioClock};
use keyrum_lab::workload::api::RecordingClient;
use keyrum_lab::workload::recorder::Recorder;
use keyrum_lab::workload::{ClientHost, ClientProgress, ClientTask, Phase, WorkloadContext};
use keyrum_runtime::World;
use keyrum_terminal::output;
use tokio::time::Instant;

use crate::active_run::{ActiveRun, ClusterAccess, RunOutcome};
use crate::fault_schedule::FaultSchedule;
use crate::inject::ScenarioInjector;
use crate::observer::{self, Observations};
use crate::packets::PacketFilter;
use crate::processes::{self, Cluster};
use crate::program::Program;
use crate::program_faults::{Author, ProgramFaults};
use crate::recovery::Recovery;
use crate::replay::replay_command;
use crate::{RunOptions, initial_state, process_mode, topology_file};

/// How long the cluster may take to recover after the last fault. A scenario with slow links or elections gets more.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The default for how long the program may keep running after the last fault.
const DEFAULT_PROGRAM_LIMIT: Duration = Duration::from_secs(60);

/// Starts a cluster, runs the clients and faults on it, and stops it. Returns the experiment, which the history
/// checkers have not yet examined.
pub(crate) async fn run_experiment(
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
    experiment.logs = active_run.recovery.checked_logs().await;
    testbed.cluster.stop().await?;
    Ok(experiment)
}

/// A running cluster, with the state that a run's clients, faults and observer share.
struct Testbed<'a> {
    scenario: &'a Scenario,
    args: &'a RunOptions,
    mode: ExecutionMode,
    clock: ScenarioClock,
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
    recovery: Rc<Recovery>,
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
        let hosts = packets.map_or_default(PacketFilter::hosts);
        let cluster = Cluster::start(dir, &topology, power_loss, &hosts).await?;

        let deployment = scenario.topology.deployment();
        let seeded_keys = match deployment.seed_files[..] {
            [] => BTreeSet::new(),
            _ => initial_state::key_ids(&cluster.data_dir).await?,
        };

        let started_at = Instant::now();
        let now_us = move || u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        let recorder = Recorder::new(now_us, &*world.entropy);
        let clock = ScenarioClock::default();
        if !args.has_application() {
            clock.start();
        }

        let cluster_map = cluster.cluster_map(&deployment);
        cluster_map.adopt(&deployment);
        Ok(Self {
            scenario,
            args,
            mode: process_mode(power_loss),
            clock,
            recorder,
            observations: Observations::default(),
            program_faults: ProgramFaults::new(if args.is_game_day() { Author::User } else { Author::Application }),
            cluster,
            access: ClusterAccess {
                is_inspected: args.has_application() || scenario.names_checker(LEFT_BEHIND),
                world,
                cluster_map,
                seeded_keys,
            },
        })
    }

    fn has_program(&self) -> bool {
        !self.args.program.is_empty()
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
            has_wrong_wall_clocks: false,
            has_fast_clocks: false,
            is_upgrade: false,
        }
    }

    /// Returns the task that polls the nodes. It never completes.
    fn observer(&self, context: &WorkloadContext) -> impl Future<Output = ()> + use<> {
        let (host, unused_client_number) = (context.hosts[0].clone(), 0);
        let mut unrecorded_client = RecordingClient::new(host, Recorder::disabled(), unused_client_number);
        unrecorded_client.is_observer = true;
        observer::observe(
            self.observations.clone(),
            self.has_program().then(|| self.program_faults.clone()),
            self.cluster.data_dir.clone(),
            self.recorder.clone(),
            unrecorded_client,
            self.scenario.topology.regions(),
        )
    }

    /// Creates the clients, and returns them with the tasks that the caller must poll. A program starts immediately,
    /// and replaces the built-in workloads unless it is the shell of a game day.
    async fn create_clients(&self, context: WorkloadContext) -> Result<(Vec<ClientTask>, Clients), Failure> {
        let workloads =
            if self.args.has_application() { Vec::new() } else { self.scenario.built_in_workloads(self.mode) };
        let (mut tasks, progress): (Vec<ClientTask>, Vec<_>) = (1..)
            .zip(workloads)
            .flat_map(|(workload_number, workload)| workload.client_tasks(workload_number, &context))
            .map(|(_, task, progress)| (task, progress))
            .unzip();

        let start_spread_ms = 0;
        let script = ScriptRun::new(self.scenario, &context, start_spread_ms);
        if let Some((script, _)) = &script {
            script.set_clock(self.clock.clone());
            let identities = processes::identities(&self.cluster.data_dir).await?;
            for warning in script.set_principals(&identities)? {
                output::print_stderr(&format!("warning: {warning}"));
            }
        }
        tasks.extend(script.as_ref().map(|(script, _)| Box::pin(script.clone().execute()) as ClientTask));

        let deployment = self.scenario.topology.deployment();
        let (recovery, procedures) = Recovery::new(self.cluster.data_dir.clone(), &deployment, self.recorder.clone());
        tasks.push(procedures);

        let program = if self.has_program() {
            let started = Program::start(
                self.args,
                &self.access.world,
                &self.cluster,
                &self.recorder,
                self.scenario,
                &self.access.cluster_map.api_faults,
                &self.clock,
            );
            Some(started.await?)
        } else {
            None
        };
        Ok((tasks, Clients { context, progress, script, recovery, program }))
    }

    /// Returns the state of a run whose load lasts for `duration`.
    fn active_run(&self, clients: Clients, duration: Duration, packets: Option<Rc<PacketFilter>>) -> ActiveRun {
        let program_limit = self.args.program_limit.or(self.scenario.program_limit);
        ActiveRun {
            clock: self.clock.clone(),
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
            recovery: clients.recovery,
            program: clients.program,
            program_limit: program_limit.unwrap_or(DEFAULT_PROGRAM_LIMIT),
            cluster_access: self.access.clone(),
        }
    }

    /// Assembles the experiment of a finished run. Its `gaps` list what the run was meant to test but did not.
    fn record(&self, active_run: &mut ActiveRun, mut outcome: RunOutcome) -> Experiment {
        let scenario = self.scenario;
        let recorder = &self.recorder;
        let observations = &self.observations;
        let (faults_until_us, healed_at_us) = observations.recovery_times();
        let lacks_random_effect = scenario.random.is_some() && !active_run.injector.has_random_effect();
        let mut experiment = Experiment {
            title: scenario.title.clone(),
            about: scenario.about.clone(),
            replay: replay_command(self.args),
            source: Some(scenario.source(self.args.seed)),
            simulated: false,
            faults: active_run.injector.take_windows(),
            seeded_keys: self.access.seeded_keys.clone(),
            load_until_us: outcome.load_until_us,
            final_reads_from_us: if self.args.has_application() { None } else { outcome.quiesced_at_us },
            unmeasured: recorder.unmeasured(),
            faults_until_us,
            healed_at_us: outcome.quiesced_at_us.map(|quiesced_at_us| healed_at_us.unwrap_or(quiesced_at_us)),
            clock_reached_ms: outcome.quiesced_at_us.map(|_| observations.clock_bound_ms()),
            ended_us: recorder.now_us(),
            ..Experiment::default()
        };

        if lacks_random_effect {
            experiment.gaps.push("no random fault took effect".to_owned());
        }
        experiment.gaps.extend(recorder.overflow());
        (experiment.clients, experiment.calls) = recorder.take();
        // The metrics are the application's, although a script runs beside it.
        if self.args.has_application() {
            let clients = experiment.clients.iter().enumerate();
            let others = clients.filter(|(_, name)| !name.starts_with(PROGRAM_CLIENT_PREFIX));
            experiment.unmeasured.extend(others.map(|(client, _)| client));
        }
        (experiment.leaders, experiment.members) = observations.take();
        let nodes: Vec<_> = (1..=scenario.topology.nodes()).collect();
        let region = |name: &String| RegionMembers { name: name.clone(), nodes: nodes.clone() };
        experiment.regions = scenario.topology.regions().iter().map(region).collect();

        // If the scenario's timing cannot keep a leader, a failed recovery is no bug. Record it as a gap in the test,
        // which makes the run inconclusive.
        if let Some(instability) = scenario.topology.unstable_leader_reason() {
            let recovery_error = outcome.recovery_error.take();
            experiment.gaps.extend(recovery_error.map(|cause| format!("{instability}: {cause}")));
        }

        let mut findings = active_run.recovery.record(&mut experiment);
        findings.extend(active_run.client_progress.iter().flat_map(|progress| progress.findings.take()));

        // The `program` check requires that the program's calls overlapped with one of the scenario's faults. The
        // faults that the program injected itself must not count, so they are added after the check.
        experiment.check_results = outcome.check_results(observations, &experiment, findings);
        if let Some((script, _)) = &active_run.script {
            script.record(&mut experiment);
        }
        experiment.faults.extend(self.program_faults.take_windows(experiment.ended_us));
        experiment.faults.sort_by_key(|fault| fault.from_us);
        experiment.printed = outcome.program.map_or_default(|program_result| program_result.output);
        experiment
    }
}
