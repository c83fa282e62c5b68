//! The main loop of a simulation, from the start of the nodes to the verdict.
//!
//! `keyrum lab sim` and the tests call [`run`] or [`record`]. Both create a `Run`, which holds all state of one run. It
//! advances simulated time in *steps* of 2 ms. After each step it checks the *invariants*, which are rules about the
//! nodes' internal state, such as that no vote goes back. The submodules add setup, fault injection and the checks.
//!
//! A run may follow a *scenario*, a TOML file whose optional *script* lists requests, faults and expectations. Without
//! one, the seed draws the faults. Either way, the *plan* is the list of faults, and the run has three phases:
//!
//! 1. In the *fault phase*, clients send requests while the faults are injected and cleared.
//! 2. All faults are cleared, and the cluster must *heal*, which means recover fully.
//! 3. In the *final reads*, the clients read back their data. The checks of the final state follow.
//!
//! A run produces an `Experiment`, which records its requests and faults. The *checkers* examine it afterwards, and the
//! HTML report shows it. The result is a `Verdict`, with a *finding* for each violated check. The *trace* is a text log
//! of everything that happened.

mod clocks;
mod disaster;
mod disk_damage;
mod domain_key;
mod final_checks;
mod health;
mod inject;
mod liveness;
mod membership;
mod multi_region;
mod node_observer;
mod recording;
mod script;
mod seeding;
mod setup;
mod triggers;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;

use keyrum_lab::experiment::{CheckResult, CheckVerdict, Experiment, Status};
use keyrum_lab::formatting::list;
use keyrum_lab::history_checks;
use keyrum_lab::measure::{Measurements, impacts};
use keyrum_lab::scenario::{ExecutionMode, FaultPlan, Scenario};
use keyrum_lab::script::timeline::timeline;
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_lab::state_checks::exercised::RunMetrics;
use keyrum_lab::state_checks::healed::{MemberStatus, Recovery};
use keyrum_lab::state_checks::one_history::NodeHistory;
use keyrum_lab::state_checks::{Finding, healed, no_self_stop};
use keyrum_lab::workload::cluster_map::ClusterMap;
use keyrum_lab::workload::{ClientProgress, Phase, Workload};
use keyrum_types::{NodeId, planted};

use crate::clock_and_entropy::SimTime;
use crate::cluster::{Inventory, NodeLocation};
use crate::fault_effects::EffectCounts;
use crate::hosts::Hosts;
use crate::key_stores::MockKeyStores;
use crate::network::SharedNetwork;
use crate::network::certificates::Certificates;
use crate::network::link_faults::LinkFaultTable;
use crate::node::{ExitReason, Machine};
use crate::operator::Operator;
use crate::plant::PlantedBug;
use crate::switchboard::SwitchedOff;
use crate::trace::{Trace, TraceSubscriber};
use crate::{CAN_RUN, NODES_MAX, REGIONS_MAX, STEP_MS, SimOptions, Verdict, cluster};
use disk_damage::DiskDamage;
use health::HealthChecks;
use inject::InjectedFault;
use membership::ChangeQueue;
use multi_region::{PendingOperation, RegionMonitor};
use node_observer::NodeObserver;
use recording::Recording;
use script::ActiveScript;
use setup::RunSetup;

/// How long the Raft groups may take to heal once all faults are cleared. A client's request in flight ends within 9 s,
/// and after another 5 s it has either been applied or never will be. An election, catching up and the delivery of
/// messages between Regions take a few seconds more.
const HEAL_MS_MAX: u64 = 25_000;

/// How long the clients may take for their final reads.
const FINAL_READS_MS_MAX: u64 = 60_000;

/// How many times `Run::settling_allowance_ms` is added to `FINAL_READS_MS_MAX`. The final reads are many requests in
/// sequence, and a slow cluster delays each of them.
const FINAL_READS_ALLOWANCES: u64 = 20;

/// How often the run checks that the Raft groups make progress, and whether they have healed.
const CHECK_EVERY_MS: u64 = 50;

/// The resolution of the reported recovery time.
const RECOVERY_EVERY_MS: u64 = 10;

/// The shortest fault phase of a run without a scenario. It leaves time for the crash and the isolation of a node that
/// such a run always includes.
const MINUTES_MIN: f64 = 0.25;

/// The name under which a report shows the checks on the nodes' internal state.
const INVARIANTS: &str = "invariants";

/// The check name for findings that belong to no specific checker, such as a panic.
pub(crate) const RUN: &str = "run";

/// Runs a simulation. A panic in the code under test becomes a finding.
///
/// Only the first run of a process is deterministic. Panics unless this build [can run simulations](crate::CAN_RUN).
pub fn run(options: SimOptions) -> Verdict {
    let records_messages = false;
    let (verdict, _) = run_and_check(options, records_messages);
    verdict
}

/// Like [`run`], and also returns the experiment, with the messages in flight for the report's replay.
pub fn record(options: SimOptions) -> (Verdict, Experiment) {
    let records_messages = true;
    run_and_check(options, records_messages)
}

/// Runs a simulation and its checkers. `records_messages` enables the recording of network messages for the report.
fn run_and_check(mut options: SimOptions, records_messages: bool) -> (Verdict, Experiment) {
    if !CAN_RUN {
        panic!("the simulation is deterministic only when built with `--cfg tokio_unstable`");
    }

    resolve_options(&mut options);
    let scenario = options.scenario.as_ref().map(|(_, scenario)| scenario);
    let time = SimTime::default();
    let trace = Trace::new(time.clone(), options.trace.take());
    let mut verdict = initial_verdict(&options);

    // A planted bug is a deliberate defect that the checks must detect. Its switches turn on the defective code for as
    // long as the guard lives.
    let switches = options.planted_bug.map(PlantedBug::switches).unwrap_or_default();
    let planted_bug_guard = planted::plant(&switches);
    if planted_bug_guard.is_none() && !switches.is_empty() {
        let message = "planted bugs are available only in debug builds; build without --release";
        verdict.findings.push(Finding::new(RUN, message));
        return (verdict, Experiment::default());
    }

    // Gather the run's inputs. The deployment names the Regions, the account, and the initial keys and identities,
    // which `provision` installs. `adopt` makes this thread use the deployment's Regions and account.
    let deployment = seeding::deployment_of(&options);
    keyrum_lab::names::adopt(&deployment);
    let setup = RunSetup {
        deployment: &deployment,
        provision: options.provision.as_ref(),
        seed: options.seed,
        regions: options.regions,
        nodes: options.nodes,
        scenario,
        minutes: options.minutes,
        time: &time,
        trace: &trace,
        without: &options.without,
        space_time: options.space_time,
        planted_bug: options.planted_bug,
        faults: options.faults.as_ref(),
        workloads: &options.workloads,
        records_messages,
        measures: options.measure,
        inspections: &options.inspections,
    };

    // Simulate, check the recorded history, and complete the verdict.
    let mut experiment = simulate_catching_panics(&mut verdict, &setup);
    check_history(&mut experiment, std::mem::take(&mut verdict.findings), scenario);
    verdict.simulated_ms = time.ms();
    verdict.unchecked.clone_from(&experiment.unchecked);
    conclude(&mut verdict, &mut experiment, &trace);
    if options.measure {
        verdict.measurements = Some(Measurements::of(&experiment));
        verdict.impacts = impacts(&experiment);
    }

    // Label the experiment for its report.
    let seed = options.seed;
    experiment.title = match scenario {
        Some(scenario) => format!("{}, seed {seed}, simulated", scenario.title),
        None => format!("Seed {seed}, simulated"),
    };
    if !options.without.is_empty() {
        experiment.title += &format!(" without {}", list(&options.without));
    }
    if let Some(scenario) = scenario {
        experiment.about.clone_from(&scenario.about);
    }
    experiment.replay = verdict.replay_command();
    (verdict, experiment)
}

/// Brings the options within their limits, and adds the built-in workloads, which generate the clients' requests. A
/// scenario overrides the numbers of Regions and nodes, and supplies the workloads.
fn resolve_options(options: &mut SimOptions) {
    let scenario = options.scenario.as_ref().map(|(_, scenario)| scenario);
    let topology = scenario.map(|scenario| &scenario.topology);
    if !options.deployment.regions.is_empty() {
        options.regions = options.deployment.regions.len();
    }
    let regions = topology.map_or(options.regions, |topology| topology.regions().len());
    let nodes = topology.map_or(options.nodes, |topology| topology.nodes());
    options.regions = regions.clamp(1, REGIONS_MAX);
    options.nodes = nodes.clamp(1, NODES_MAX);

    // `without` lists the mechanisms, which are safety features, that the run switches off.
    options.without.extend(scenario.into_iter().flat_map(Scenario::without));
    options.workloads.extend(match scenario {
        Some(scenario) => scenario.built_in_workloads(ExecutionMode::Simulation),
        None => seeding::standard_workloads(options.regions, &options.deployment),
    });
    // Without a scenario, every fourth seed has custom key stores.
    if scenario.is_none() && options.seed % 4 == 2 {
        options.workloads.push(Workload::key_stores());
    }

    if !options.minutes.is_finite() {
        options.minutes = MINUTES_MIN;
    } else if scenario.is_none() {
        options.minutes = options.minutes.max(MINUTES_MIN);
    }
}

/// Returns the verdict of a run that has not started. It counts as failed until the checks have reached a conclusion.
fn initial_verdict(options: &SimOptions) -> Verdict {
    Verdict {
        seed: options.seed,
        minutes: options.minutes,
        regions: options.regions,
        nodes: options.nodes,
        // In a swarm run, the seed draws the whole scenario. There is no file to name, only the choices it made.
        scenario: options.scenario.as_ref().filter(|_| options.swarm.is_none()).map(|(name, _)| name.clone()),
        swarm: options.swarm.is_some(),
        randomized: options.swarm.clone().unwrap_or_default(),
        settings: options
            .scenario
            .iter()
            .flat_map(|(_, scenario)| &scenario.overrides)
            .map(ToString::to_string)
            .collect(),
        deployment: options.deployment.flags().iter().map(|flag| flag.to_string_lossy().into_owned()).collect(),
        disaster: options.disaster,
        // Each count is how often the mechanism would have acted.
        without: options.without.iter().map(|mechanism| (*mechanism, 0)).collect(),
        status: Status::Failed,
        measurements: None,
        impacts: Vec::new(),
        timeline: Vec::new(),
        plan: Vec::new(),
        faults: options.faults.clone(),
        findings: Vec::new(),
        unchecked: BTreeMap::new(),
        figures: RunMetrics::default(),
        // The number of lines, and their checksum.
        trace: (0, 0),
        healed_after_ms: None,
        simulated_ms: 0,
    }
}

/// Simulates, with the nodes' log output going to the trace. A panic becomes a finding of the verdict.
fn simulate_catching_panics(verdict: &mut Verdict, setup: &RunSetup<'_>) -> Experiment {
    let subscriber = TraceSubscriber(setup.trace.log_buffer());
    let simulate_or_unwind = || catch_unwind(AssertUnwindSafe(|| simulate(verdict, setup)));
    tracing::subscriber::with_default(subscriber, simulate_or_unwind).unwrap_or_else(|panic| {
        let text = panic_message(panic);
        verdict.findings.push(Finding::new(RUN, format_args!("the code panicked: {text}")));
        Experiment::default()
    })
}

/// Adds the findings of the simulation to the experiment, and runs the checkers on its history. Here, unlike in the
/// glossary, that is the record of the clients' requests.
fn check_history(experiment: &mut Experiment, findings: Vec<Finding>, scenario: Option<&Scenario>) {
    let results = &mut experiment.check_results;
    results.push(CheckResult::from_findings(INVARIANTS, findings));
    results.extend(scenario.and_then(Scenario::check_faults_are_reachable));

    // A scenario can state the outcome that it expects of each check, where `True` means passed. `LIVE_CHECKS` need a
    // running cluster, so the history cannot show that they passed. Drop that expectation: the `INVARIANTS` result
    // already covers the checks made during the simulation.
    let mut expected = scenario.map(Scenario::expected).unwrap_or_default();
    expected.retain(|name, outcome| {
        let is_covered = *outcome == CheckVerdict::True && history_checks::LIVE_CHECKS.contains(&name.as_str());
        !is_covered
    });
    history_checks::run_checkers(experiment, expected);
}

/// Finishes the trace, and stores the run's conclusion in the verdict and the experiment.
fn conclude(verdict: &mut Verdict, experiment: &mut Experiment, trace: &Trace) {
    for finding in experiment.conclusion().reasons {
        trace.line("verdict", finding);
    }
    match trace.finish() {
        Ok(lines_and_checksum) => verdict.trace = lines_and_checksum,
        Err(error) => {
            let finding = Finding::new(RUN, format_args!("cannot write the trace: {error}"));
            experiment.check_results.push(CheckResult::from_findings("trace", vec![finding]));
        }
    }

    // An error in writing the trace is one more finding, so compute the conclusion again.
    let conclusion = experiment.conclusion();
    experiment.status = Some(conclusion.status);
    verdict.status = conclusion.status;
    verdict.findings = conclusion.reasons;
    verdict.timeline = timeline(experiment);
}

/// Returns the text of a panic's payload.
fn panic_message(panic: Box<dyn Any + Send>) -> String {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let literal = panic.downcast_ref::<&str>().copied();
    formatted.or(literal).unwrap_or("no message").to_owned()
}

/// Formats a fault as a line of the plan.
fn describe(fault: &FaultPlan) -> String {
    format!("at {} ms: {fault}", fault.at.as_millis())
}

/// Runs all phases of a simulation and its optional disaster, and fills in the verdict's findings and metrics.
fn simulate(verdict: &mut Verdict, setup: &RunSetup<'_>) -> Experiment {
    let mut run = Run::new(setup);
    verdict.plan = run.plan.iter().map(describe).collect();
    // Report the node settings that the seed chose. They belong to the cluster, so any machine has them.
    verdict.randomized.extend(run.machines[0].cluster.tuning.randomized.clone());

    let result = run.install_deployment(setup.provision).and_then(|()| run.run_phases());
    if let Err(finding) = result {
        run.add_violation(finding);
    }
    let mut experiment = run.take_experiment();

    // A disaster is a deliberate loss of data, followed by a recovery. It loses acknowledged writes, which the checkers
    // would reject, so it comes after the experiment has been taken.
    if let Some(disaster) = verdict.disaster
        && run.findings.is_empty()
    {
        run.health = None;
        let recovered = run.run_disaster(disaster, setup.seed);
        run.findings.extend(recovered.err());
    }

    run.complete_verdict(verdict, &mut experiment);
    experiment
}

/// Whether an entry of the schedule injects or clears its fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FaultAction {
    Inject,
    Clear,
}

/// The state of one simulation run.
///
/// A fault is identified by its number, which is its index in `plan`. A Region is identified by its index too.
pub(crate) struct Run {
    // The simulated world.
    pub(crate) seed: u64,
    /// The scenario, or `None` for the standard faults and workloads.
    pub(crate) scenario: Option<Scenario>,
    /// Runs the tasks of the simulated hosts, one step at a time.
    pub(crate) hosts: Hosts,
    pub(crate) time: SimTime,
    pub(crate) trace: Trace,
    pub(crate) network: Arc<SharedNetwork>,
    /// One machine for each node. A machine and its disk outlast the node's crashes.
    pub(crate) machines: Vec<Rc<Machine>>,
    /// The current nodes of all Regions.
    pub(crate) inventory: Inventory,
    /// The number of nodes with which each Region began.
    pub(crate) initial_nodes: NodeId,
    pub(crate) operator: Operator,
    /// The safety mechanisms that `--without` has turned off.
    pub(crate) switched_off: Arc<SwitchedOff>,
    /// The keys and identities that were installed before the run began.
    seeded: seeding::Seeded,

    // The clients.
    /// The progress of the workloads' clients.
    pub(crate) clients: Vec<Rc<ClientProgress>>,
    pub(crate) script: Option<ActiveScript>,
    /// The phase of the run, which tells the clients what to do.
    pub(crate) phase: Rc<Cell<Phase>>,
    /// The API addresses of the nodes to which the clients send requests.
    pub(crate) cluster_map: Rc<ClusterMap>,
    /// A shared copy of `machines`, through which clients find the leader.
    pub(crate) shared_machines: Rc<RefCell<Vec<Rc<Machine>>>>,
    /// The factor by which the pauses of the multi-Region clients are lengthened.
    pub(crate) multi_region_pause_factor: u64,

    // The faults, and the things that they break.
    pub(crate) plan: Vec<FaultPlan>,
    /// The faults that have been injected, by number, including those that have been cleared since.
    pub(crate) injected: BTreeMap<usize, InjectedFault>,
    /// The pending injections and clearings: the time in milliseconds, the fault's number and the action.
    pub(crate) schedule: BTreeSet<(u64, usize, FaultAction)>,
    /// The event-triggered faults whose time has come and that wait for their event.
    pub(crate) armed: Vec<usize>,
    /// When the fault phase ends. It is `u64::MAX` while a script runs.
    pub(crate) faults_until_ms: u64,
    pub(crate) link_faults: LinkFaultTable,
    /// How often each fault has taken effect, such as how many writes to a connection a partition dropped or held.
    pub(crate) effects: EffectCounts,
    /// The machines that are down, each with the number of the fault that caused it.
    pub(crate) down: BTreeMap<NodeLocation, usize>,
    /// The machines whose disk is failing, each with the number of the fault. Their nodes may stop themselves.
    pub(crate) failing_disks: BTreeMap<NodeLocation, usize>,
    /// The nodes whose disk was corrupted, wiped or restored from an old copy.
    pub(crate) damaged_disks: BTreeMap<NodeLocation, DiskDamage>,
    /// The mock backends of custom key stores, if the run uses any.
    pub(crate) key_stores: Option<MockKeyStores>,
    /// The TLS certificates, if the run has a fault that makes them expire.
    pub(crate) certificates: Option<Rc<Certificates>>,
    /// Each Region's pending membership changes.
    pub(crate) membership_changes: Vec<ChangeQueue>,
    /// The changes of primary Region and the rotations that were in progress when a partition between Regions began,
    /// each with the partition's fault number.
    pub(crate) interrupted: Vec<(usize, PendingOperation)>,
    /// Decides which unsynced writes a crash loses, and which bit a corruption flips.
    pub(crate) rng: SeededRng,
    pub(crate) planted_bug: Option<PlantedBug>,
    /// The earliest time at which the planted `ClaimedDelivery` bug may strike again.
    pub(crate) next_planted_bug_ms: u64,

    // The checks and their results.
    /// Each Region's invariant checks and latest state.
    pub(crate) monitors: Vec<RegionMonitor>,
    /// The checks of elections, readiness, leases and delivery between Regions. `None` during a disaster, whose faults
    /// are not in the plan, and whose recovery may lose changes.
    health: Option<HealthChecks>,
    /// Extra time to heal for a cluster with long timeouts or slow links.
    pub(crate) settling_allowance_ms: u64,
    /// For each Region, the event histories of its removed nodes.
    pub(crate) archived_histories: Vec<Vec<NodeHistory>>,
    /// Records the nodes' changes, if the report charts them and their messages over time.
    node_observer: Option<NodeObserver>,
    /// Measures how long after the last fault every node runs, follows its leader and has caught up. Unlike healing,
    /// this does not wait for the clients.
    pub(crate) recovery: Recovery,
    /// The requests, faults and leader changes so far, which become the experiment.
    pub(crate) recording: Recording,
    pub(crate) metrics: RunMetrics,
    pub(crate) findings: Vec<Finding>,
}

impl Run {
    /// Injects and clears the faults whose time has come.
    fn run_due_fault_actions(&mut self) {
        while let Some((at_ms, number, action)) = self.schedule.pop_first() {
            if at_ms > self.time.ms() {
                self.schedule.insert((at_ms, number, action));
                break;
            }

            let fault = self.plan[number].clone();
            match (action, fault.when) {
                // Ignore the error, because the fault's record has the reason for skipping it.
                (FaultAction::Inject, None) => drop(self.inject_fault(number, &fault)),
                // A fault with a `when` is only armed now, and begins once that event occurs.
                (FaultAction::Inject, Some(event)) => self.arm(number, event),
                (FaultAction::Clear, _) => self.clear_fault(number),
            }
        }
    }

    /// Adds the finding of a check that runs during the simulation, unless that check has failed before.
    fn add_violation(&mut self, finding: Finding) {
        if self.findings.iter().any(|known| known.check == finding.check) {
            return;
        }
        if let Some(observer) = &mut self.node_observer {
            observer.record_violation(self.time.ms(), &finding);
        }
        self.findings.push(finding);
    }

    /// Runs the fault phase, the healing phase and the final checks. Stops at the first finding that makes the rest
    /// pointless.
    fn run_phases(&mut self) -> Result<(), Finding> {
        self.run_fault_phase()?;
        // The script ran on past a violated invariant. That finding is already recorded, so there is none to return.
        if !self.findings.is_empty() {
            return Ok(());
        }

        self.end_fault_phase();
        self.wait_until_healed()?;
        self.run_final_reads()?;
        self.check_final_state();
        Ok(())
    }

    /// Injects and clears faults until the script ends, or without a script until `faults_until_ms`.
    fn run_fault_phase(&mut self) -> Result<(), Finding> {
        while !self.is_script_over().unwrap_or(self.time.ms() >= self.faults_until_ms) {
            self.run_due_fault_actions();
            // Do what the script has asked for since the last step, such as injecting a fault.
            self.serve_script();
            match self.step() {
                // If a mechanism is off, the script continues, to show what a violated invariant means for clients.
                Err(finding) if self.script.is_some() && !self.switched_off.is_empty() => self.add_violation(finding),
                result => result?,
            }
        }
        Ok(())
    }

    /// Clears the active faults, cancels those that have not begun, and makes the clients stop sending requests.
    fn end_fault_phase(&mut self) {
        self.faults_until_ms = self.faults_until_ms.min(self.time.ms());
        self.schedule.clear();
        let active: Vec<usize> = self.active_faults().map(|(number, _)| number).collect();
        for number in active {
            self.clear_fault(number);
        }
        self.armed.clear();

        self.trace.line("run", "every fault is lifted");
        self.phase.set(Phase::Quiesce);
    }

    /// Advances time until the cluster has healed. At the deadline, returns the reason why it has not.
    fn wait_until_healed(&mut self) -> Result<(), Finding> {
        let mut health = Ok(());
        let deadline = self.time.ms() + HEAL_MS_MAX + self.settling_allowance_ms;
        while self.time.ms() < deadline {
            self.step()?;
            if self.time.ms().is_multiple_of(CHECK_EVERY_MS) {
                health = self.check_healed();
                if health.is_ok() {
                    break;
                }
            }
        }
        health
    }

    /// Makes the clients read back their data, and advances time until all of them have finished.
    fn run_final_reads(&mut self) -> Result<(), Finding> {
        self.recording.final_reads_from_us = Some(self.recording.recorder.now_us());
        self.trace.line("run", "the group has healed");
        self.phase.set(Phase::FinalReads);

        let deadline = self.time.ms() + FINAL_READS_MS_MAX + self.settling_allowance_ms * FINAL_READS_ALLOWANCES;
        while !self.clients.iter().all(|client| client.is_finished.get()) {
            if self.time.ms() > deadline {
                return Err(Finding::new("healed", "the clients did not finish their final checks in time"));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Advances simulated time by one step, without any checks. Traces the traffic checksum once per simulated second.
    fn advance(&mut self) {
        if self.time.ms().is_multiple_of(1000) {
            let counts = self.network.counts();
            let sum = counts.checksum.value();
            self.trace.line(
                "network",
                format_args!("{} segments, {} bytes, checksum {sum:016x}", counts.segments, counts.bytes),
            );
        }

        self.hosts.step(|| self.network.tcp.deliver());
        for machine in &self.machines {
            machine.has_run.set(machine.tasks.take_has_run());
        }
        self.trace.flush();
        self.time.set_ms(self.time.ms() + STEP_MS);
    }

    /// Advances simulated time by one step, runs the checks, and begins the armed faults whose event has occurred.
    /// Returns the first finding.
    fn step(&mut self) -> Result<(), Finding> {
        self.advance();
        self.skew_clocks();
        self.observe_nodes();

        // Check the invariants. Every check runs even if an earlier one has failed, because `and` evaluates its
        // argument. `poll_raft_events` checks the read leases, and also begins the faults that wait for a Raft event.
        let mut checked = self.check_nodes();
        self.record_policy_enforcement_start();
        checked = checked.and(self.check_damaged_nodes());
        checked = checked.and(self.poll_raft_events());
        if let Some(finding) = self.monitors.iter_mut().find_map(|monitor| monitor.clock_regression.take()) {
            checked = checked.and(Err(finding));
        }

        // The liveness checks must also see a fault that is shorter than their interval.
        let has_new_fault = self.active_faults().any(|(_, injected)| injected.since_ms + STEP_MS >= self.time.ms());
        if has_new_fault || self.time.ms().is_multiple_of(CHECK_EVERY_MS) {
            checked = checked.and(self.check_liveness());
        }

        // Drive the membership changes, and measure the recovery from the last fault.
        self.poll_membership_changes();
        if self.time.ms().is_multiple_of(RECOVERY_EVERY_MS)
            && self.recovery.is_pending()
            && self.check_membership_settled().is_ok()
        {
            self.recovery.observe(self.time.ms() * 1_000, &self.members_by_region());
        }
        checked
    }

    /// Returns the status of every node, grouped by Region index.
    pub(crate) fn members_by_region(&self) -> Vec<Vec<MemberStatus>> {
        let mut regions = vec![Vec::new(); self.monitors.len()];
        for machine in &self.machines {
            regions[machine.location.region].push(member_status(machine));
        }
        regions
    }

    /// Checks each node's vote, state digest (a hash of its state) and reason for stopping, and traces its leader and
    /// applied index. Then checks across the Regions if any of them has applied a new entry. Finally, crashes the
    /// machines whose node has exited because of a failing disk.
    fn check_nodes(&mut self) -> Result<(), Finding> {
        let mut leader_changed = false;
        let mut has_advanced = false;
        let mut result = Ok(());
        for machine in &self.machines {
            let location = machine.location;
            let monitor = &mut self.monitors[location.region];
            let mut process = machine.process.borrow_mut();
            let recorder = &self.network.message_recorder;
            recorder.record_role(self.time.ms(), location, &process);

            let has_exited = process.exit.is_some();
            // A node cannot have changed unless one of its tasks ran in this step.
            if machine.has_run.get()
                && let Some(running) = &mut process.running
            {
                // Note a change of leader. An error means that the node has stopped, which `check_exit` covers.
                if running.leader.has_changed().unwrap_or(false) {
                    let leader = *running.leader.borrow_and_update();
                    self.trace.line(&location.host(), format_args!("follows {leader:?}"));
                    let term = running.group.status().term;
                    self.recording.record_leader(location, term, leader);
                    leader_changed = true;
                }

                // The node's vote must never go back, with two exceptions. If the node has exited or its disk is
                // failing, a vote may not have been persisted, but then it was never sent. And a node on a replaced
                // disk shows that disk's vote until it detects the loss.
                let has_replaced_disk = self.damaged_disks.get(&location).is_some_and(DiskDamage::is_disk_swapped);
                if !has_exited && !has_replaced_disk && !self.failing_disks.contains_key(&location) {
                    let checked = monitor.ballots.observe(location.node, running.group.ballot());
                    result = result.and(checked.map_err(|finding| in_region(location.region, finding)));
                }

                // All nodes of a Region must have the same state digest at the same log index.
                if running.applied.has_changed().unwrap_or(false) {
                    let index = *running.applied.borrow_and_update();
                    let state = running.group.state();
                    let digest = state.digest();
                    self.trace.line(&location.host(), format_args!("applied {index}, digest {digest}"));
                    self.metrics.last_index = self.metrics.last_index.max(index);
                    let checked = monitor.digests.observe(location.node, index, digest);
                    result = result.and(checked.map_err(|finding| in_region(location.region, finding)));
                    has_advanced |= monitor.advance(index, state);
                }

                // A node that exited may have applied an entry without updating `applied`, if the disk failed while it
                // stored the entry's events. The entry is committed, and its messages may have reached other Regions,
                // so the Region's latest state must include it. `digest_index` is that state's log index.
                if has_exited {
                    let status = running.group.status();
                    has_advanced |= monitor.advance(status.digest_index, running.group.state());
                }
            }
            result = result.and(self.check_exit(location, process.exit.as_ref()));
        }

        if leader_changed {
            (0..self.monitors.len()).for_each(|region| self.track_leader(region));
        }
        // With several Regions, check the multi-Region keys (families), and that no Region has skipped a change to the
        // identities.
        if has_advanced && self.has_families() {
            result = result.and(self.check_families()).and(self.check_identity_order());
        }
        self.crash_exited_machines();
        result
    }

    /// Checks why a node has exited, if it has. Only a disk fault excuses a node that fails to start or stops itself.
    fn check_exit(&self, location: NodeLocation, exit: Option<&ExitReason>) -> Result<(), Finding> {
        let has_disk_fault = self.damaged_disks.contains_key(&location) || self.failing_disks.contains_key(&location);
        let checked = match exit {
            // `Refused` means that the node did not start. It is unrelated to the refusal of a command.
            Some(ExitReason::Refused(reason)) if !has_disk_fault => {
                let message = format!("node {location} failed to start: {reason}");
                Err(Finding::new(RUN, message))
            }
            Some(ExitReason::Stopped(reason)) => no_self_stop::check(location, reason, has_disk_fault),
            _ => Ok(()),
        };
        checked.map_err(|finding| in_region(location.region, finding))
    }

    /// Crashes the machines whose node has exited because of a failing disk. A node whose disk is merely full is left
    /// up, because a real one keeps its connections while it waits for space.
    fn crash_exited_machines(&mut self) {
        let exited: Vec<_> = self
            .failing_disks
            .iter()
            .filter(|(node, _)| {
                let machine = self.machine(**node);
                machine.process.borrow().exit.is_some() && !machine.awaits_disk_space()
            })
            .map(|(node, fault)| (*node, *fault))
            .collect();

        for (node, fault) in exited {
            let exit = self.machine(node).process.borrow().exit.clone();
            self.trace.line("fault", format_args!("#{fault} brought node {node} down: {exit:?}"));
            self.crash(node, fault);
        }
    }

    /// Traces and counts a leader change once a majority of a Region's nodes follows a new leader.
    fn track_leader(&mut self, region: usize) {
        let mut follower_counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for machine in self.machines.iter().filter(|machine| machine.location.region == region) {
            let process = machine.process.borrow();
            if let Some(leader) = process.running.as_ref().and_then(|running| *running.leader.borrow()) {
                *follower_counts.entry(leader).or_default() += 1;
            }
        }

        let majority = self.inventory.nodes_in(region).len() / 2 + 1;
        let elected = follower_counts.into_iter().find(|(_, followers)| *followers >= majority);
        let last_leader = &mut self.monitors[region].leader;
        if let Some((node, _)) = elected
            && *last_leader != Some(node)
        {
            self.metrics.leader_changes += u64::from(last_leader.is_some());
            *last_leader = Some(node);
            let leader = NodeLocation { region, node };
            self.trace.line("run", format_args!("node {leader} leads"));
        }
    }

    /// Checks that the clients are idle, every Raft group has healed, and all background work has finished.
    fn check_healed(&self) -> Result<(), Finding> {
        if !self.clients.iter().all(|client| client.is_idle.get()) {
            return Err(Finding::new("healed", "a workload call did not complete"));
        }

        self.check_membership_settled()?;
        for (region, members) in self.members_by_region().iter().enumerate() {
            healed::check(members)
                // Uniform means that no node is still in a joint configuration.
                .and_then(|()| self.check_ready_and_uniform(region))
                .map_err(|finding| in_region(region, finding))?;
        }

        self.check_domain_keys_settled()?;
        if self.has_families() { self.check_families_converged() } else { Ok(()) }
    }
}

/// Returns a node's input to the `healed` check: whether it runs, its leader, and its last and applied log indexes.
fn member_status(machine: &Machine) -> MemberStatus {
    let process = machine.process.borrow();
    let running = match (&process.exit, &process.running) {
        (Some(ExitReason::Refused(reason) | ExitReason::Stopped(reason)), _) => Err(reason.clone()),
        (None, None) => Err("the node has not started".to_owned()),
        (None, Some(_)) => Ok(()),
    };

    let (leader, log) = match &process.running {
        None => (None, (None, None)),
        Some(node) => {
            let status = node.group.status();
            (status.leader, (status.last_log, status.applied))
        }
    };
    MemberStatus { node: machine.location.node, running, leader, log }
}

/// Adds the name of a Region to a finding.
pub(crate) fn in_region(region: usize, finding: Finding) -> Finding {
    finding.in_region(cluster::region(region))
}
