//! Injects a scenario's faults into a running cluster of processes, clears them, and records the period (*window*) in
//! which each fault was active. A window also has the fault's *effect count*, such as the number of packets that it
//! dropped.
//!
//! A fault is identified by its *plan index*, which is its position in the run's list of planned faults. A fault may
//! consist of several *parts*, which the nodes, the endpoint or the mock key stores implement. The parts are identified
//! by *fault numbers*, which the control plane assigns. The *supervisor* is the process that starts, kills and pauses
//! the nodes.
//!
//! The *program* is the user's application under test, if the run has one. It can inject faults too, so this module
//! registers its own faults with `ProgramFaults` to keep the two apart.

mod apply;
mod clear;
mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use keyrum_control::faults::{self, FaultInjector, FaultsByNode};
use keyrum_control::supervisor::protocol::{PowerLoss, Request};
use keyrum_control::{Failure, clock, fault_tolerance, propagation};
use keyrum_endpoint::api_faults::ApiFaults;
use keyrum_lab::experiment::FaultWindow;
use keyrum_lab::scenario::effect::{Effect, NodeChange, StopMode, cut_links};
use keyrum_lab::scenario::impairment::impaired_by;
use keyrum_lab::scenario::{FaultKind, FaultPlan, Origin};
use keyrum_lab::script::ControlRequest;
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_lab::workload::recorder::Recorder;
use keyrum_peers::NodeName;
use keyrum_terminal::output;
use keyrum_types::Region;
use serde_json::Value;

use crate::fault_schedule::{FaultSchedule, FaultTransition};
use crate::observer::{self, Observations};
use crate::packets::PacketFilter;
use crate::processes;
use crate::program_faults::{ProgramFaults, StopKind};

/// How long a failed injection or membership change is retried. The cause is usually temporary: a Region without a
/// leader soon elects one, and a node that another fault stopped is restarted.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The action that ends an active fault.
enum Undo {
    /// Clear the parts of a network, disk or API fault.
    ClearParts {
        /// The fault numbers of the parts that the nodes implement themselves.
        node_fault_numbers: Vec<u64>,
        /// The nodes whose part a kill would clear.
        targets: Vec<NodeName>,
        /// Whether nftables rules drop packets for the fault.
        drops_packets: bool,
        /// The nodes to restart, because the fault may have stopped them.
        nodes_to_restart: Vec<NodeName>,
        /// The fault number of the part that the endpoint implements.
        api_fault_number: Option<u64>,
    },
    /// Restart the nodes that were killed.
    Restart(Vec<NodeName>),
    /// Restart the nodes that lost power.
    RestorePower(PowerCut),
    /// Resume the nodes that were paused.
    Resume(Vec<NodeName>),
    /// Restart the node, and replace it if it fails to start.
    Replace(NodeName),
    /// Clear the fault with this number in the mock key stores.
    ClearKeyStore(u64),
}

impl Undo {
    /// Returns the nodes that do not run until this action.
    fn stopped_nodes(&self) -> &[NodeName] {
        match self {
            Self::Restart(nodes) | Self::Resume(nodes) | Self::RestorePower(PowerCut { nodes, .. }) => nodes,
            Self::Replace(node) => std::slice::from_ref(node),
            Self::ClearParts { .. } | Self::ClearKeyStore(_) => &[],
        }
    }

    /// Returns the fault numbers of all parts that this action clears.
    fn fault_numbers(&self) -> Vec<u64> {
        match self {
            Self::ClearParts { node_fault_numbers, api_fault_number, .. } => {
                node_fault_numbers.iter().chain(api_fault_number).copied().collect()
            }
            Self::ClearKeyStore(number) => vec![*number],
            _ => Vec::new(),
        }
    }
}

/// A simulated power loss on some nodes.
struct PowerCut {
    nodes: Vec<NodeName>,
    loss: PowerLoss,
    /// The number of unsynced changes that the nodes lost. `None` if the power loss waits for a sync that may not have
    /// happened yet.
    lost_changes: Option<u64>,
}

/// Injects and clears the faults of one run, and records a [`FaultWindow`] for each.
pub(crate) struct ScenarioInjector {
    data_dir: PathBuf,
    recorder: Recorder,
    observations: Observations,
    /// The API faults of the endpoint that the clients call.
    api_faults: Arc<ApiFaults>,
    /// Implements network faults by dropping packets. If it is `None`, the nodes emulate them.
    packets: Option<Rc<PacketFilter>>,
    program_faults: ProgramFaults,
    windows: Vec<FaultWindow>,
    /// The active faults by index in the plan. Each has its index in `windows`, and the actions that end it.
    active: BTreeMap<usize, (usize, Vec<Undo>)>,
    /// Chooses how writes are torn.
    rng: SeededRng,
    seed: u64,
    /// The errors that occurred while faults were cleared, such as a node that failed to restart after a power loss.
    cleanup_errors: Vec<String>,
    /// The nodes whose data is being restored. The end of a fault must not start them.
    restoring: Vec<NodeName>,
    /// The indexes in `windows` of the power losses.
    power_losses: BTreeSet<usize>,
}

impl ScenarioInjector {
    pub(crate) fn new(
        data_dir: PathBuf,
        recorder: Recorder,
        (observations, program_faults): (Observations, ProgramFaults),
        api_faults: Arc<ApiFaults>,
        packets: Option<Rc<PacketFilter>>,
        seed: u64,
    ) -> Self {
        Self {
            data_dir,
            recorder,
            observations,
            api_faults,
            packets,
            program_faults,
            windows: Vec::new(),
            active: BTreeMap::new(),
            rng: SeededRng::new(seed, "torn writes"),
            seed,
            cleanup_errors: Vec::new(),
            restoring: Vec::new(),
            power_losses: BTreeSet::new(),
        }
    }

    /// Returns the errors that occurred while faults were cleared, if there were any. The cluster cannot recover from
    /// these.
    pub(crate) fn cleanup_errors(&self) -> Option<String> {
        (!self.cleanup_errors.is_empty()).then(|| self.cleanup_errors.join("; "))
    }

    /// Returns whether any random fault took effect.
    pub(crate) fn has_random_effect(&self) -> bool {
        self.windows.iter().any(|window| !window.scheduled && window.effects > Some(0))
    }

    /// Removes and returns the windows of all faults so far.
    pub(crate) fn take_windows(&mut self) -> Vec<FaultWindow> {
        // A power loss stops its nodes even if they have no unsynced writes, so it is enough that one power loss of the
        // run lost writes. The other power losses are then optional, as random faults always are.
        let has_lost_writes =
            self.power_losses.iter().any(|window_index| self.windows[*window_index].effects > Some(0));
        for (window_index, window) in self.windows.iter_mut().enumerate() {
            let is_random = !window.scheduled;
            let is_optional = is_random || (has_lost_writes && self.power_losses.contains(&window_index));
            if is_optional && window.effects == Some(0) {
                // An optional fault that had no effect must not make the run inconclusive.
                window.effects = None;
                window.description += ", which had no effect";
            }
        }
        std::mem::take(&mut self.windows)
    }

    /// Starts or ends the next fault in the schedule. A fault that starts late still lasts for its full duration. A
    /// failed injection is retried for [`RETRY_TIMEOUT`], and then recorded as skipped.
    pub(crate) async fn run_next_transition(
        &mut self,
        schedule: &mut FaultSchedule,
        now: impl Fn() -> Duration,
    ) -> Result<(), Failure> {
        match schedule.pending.pop_first() {
            Some((_, FaultTransition::Begin(plan_index))) => {
                let fault = &schedule.plan[plan_index];
                if schedule.must_wait(plan_index, self.active.keys().copied()) {
                    schedule.pending.insert((now() + RETRY_INTERVAL, FaultTransition::Begin(plan_index)));
                    return Ok(());
                }
                let first_attempt = *schedule.first_attempts.entry(plan_index).or_insert_with(&now);
                let may_retry = now().saturating_sub(first_attempt) < RETRY_TIMEOUT;
                let is_attempt_final = match self.begin(plan_index, fault).await {
                    Ok(()) => true,
                    Err(_) if may_retry => false,
                    Err(failure) => {
                        output::print_stderr(&format!("could not inject {fault}: {failure}"));
                        let window = fault.window(self.recorder.now_us());
                        self.windows.push(FaultWindow {
                            effects: Some(0),
                            until_us: Some(window.from_us),
                            skipped: Some(failure.to_string()),
                            ..window
                        });
                        true
                    }
                };
                // Schedule the next attempt, or the fault's end.
                let next = match (is_attempt_final, fault.lasts) {
                    (false, _) => Some((now() + RETRY_INTERVAL, FaultTransition::Begin(plan_index))),
                    (true, Some(lasts)) => Some((now() + lasts, FaultTransition::End(plan_index))),
                    (true, None) => None,
                };
                schedule.pending.extend(next);
            }
            Some((_, FaultTransition::End(plan_index))) => self.end_or_report(plan_index).await,
            None => {}
        }
        Ok(())
    }

    /// Executes a request that the scenario's script sent to the runner.
    pub(crate) async fn execute_script_request(
        &mut self,
        request: ControlRequest,
        schedule: &mut FaultSchedule,
        now: impl Fn() -> Duration,
    ) -> Result<Value, Failure> {
        match request {
            ControlRequest::Inject(fault) => {
                let plan_index = schedule.plan.len();
                self.begin(plan_index, &fault).await?;
                schedule.pending.extend(fault.lasts.map(|lasts| (now() + lasts, FaultTransition::End(plan_index))));
                schedule.plan.push(*fault);
                return Ok(plan_index.into());
            }
            ControlRequest::Heal(only_index) => {
                let should_clear = |plan_index: &usize| {
                    schedule.plan[*plan_index].origin == Origin::Script
                        && only_index.is_none_or(|only_index| only_index == *plan_index)
                };
                for plan_index in Vec::from_iter(self.active.keys().copied().filter(should_clear)) {
                    self.end_or_report(plan_index).await;
                }
            }
            ControlRequest::AdvanceClocks(moves) => {
                let injector = processes::injector(&self.data_dir)?;
                let report = clock::advance_regions(&injector.cluster, moves).await;
                if let Some(problem) = report.error().or(report.warning) {
                    return Err(problem.into());
                }
            }
            ControlRequest::Settle => propagation::settle(&processes::injector(&self.data_dir)?).await?,
            ControlRequest::Check(region) => {
                let injector = processes::injector(&self.data_dir)?;
                return Ok(fault_tolerance::check_cluster_region(&injector.cluster, &region).await.problems.into());
            }
            ControlRequest::ReadRaft(node, member) => {
                let status = observer::node_status(&self.data_dir, &node).await;
                return Ok(member.value(status.as_ref())?);
            }
            ControlRequest::AwaitEvent(..) | ControlRequest::Inspect(_) => {
                unreachable!("the parser accepts these only for a simulation")
            }
            ControlRequest::Backup | ControlRequest::Restore { .. } | ControlRequest::Reconcile(_) => {
                unreachable!("`Recovery` executes these")
            }
        }
        Ok(Value::Null)
    }

    /// Clears the faults that the program left active, and restarts or resumes the nodes that it stopped. Returns
    /// whether there were any.
    pub(crate) async fn clear_program_faults(&mut self) -> Result<bool, Failure> {
        let injector = processes::injector(&self.data_dir)?;
        // The observer may not have seen the program's last fault yet.
        self.program_faults.poll(&injector, || self.recorder.now_us()).await;
        let healed = faults::heal(&injector, None).await?;
        self.cleanup_errors.extend(healed.failed);
        Ok(!healed.done.is_empty())
    }

    /// Ends all active faults.
    ///
    /// Returns the time before the first one was cleared, if any was active.
    pub(crate) async fn clear_all(&mut self) -> Option<u64> {
        let from_us = (!self.active.is_empty()).then(|| self.recorder.now_us());
        while let Some(plan_index) = self.active.keys().next().copied() {
            self.end_or_report(plan_index).await;
        }
        from_us
    }

    /// Ends a fault, if it is active. A failure is reported and recorded instead of returned, so that the run's history
    /// is not lost.
    async fn end_or_report(&mut self, plan_index: usize) {
        if !self.active.contains_key(&plan_index) {
            return;
        }
        if let Err(failure) = self.end(plan_index).await {
            output::print_stderr(&format!("the cluster did not fully recover after a fault was cleared: {failure}"));
            self.cleanup_errors.push(failure.to_string());
        }
        self.observations.record_fault_cleared(self.recorder.now_us());
    }

    /// Injects a fault and records its start. After an error, no part of the fault is active.
    async fn begin(&mut self, plan_index: usize, fault: &FaultPlan) -> Result<(), Failure> {
        let injector = processes::injector(&self.data_dir)?;
        let nodes = Vec::from_iter(injector.nodes.keys().cloned());
        let mut fault = fault.resolve_nodes(&nodes, |region| self.observations.leader(region.as_str()))?;
        if let Some(mut names) = fault.names() {
            names.resolve_names_in(&injector.cluster).await?;
            fault.set_names(names);
        }
        let effects = fault.effects(&nodes, self.seed)?;
        let ended_by_kill = self.faults_ended_by(&effects, &injector).await;
        let mut window = fault.window(self.recorder.now_us());
        window.cut_links = cut_links(&effects, &nodes);
        window.impaired = impaired_by(&effects, &nodes);
        let is_stall = matches!(fault.kind, FaultKind::Stall | FaultKind::Delay);
        window.is_holding_partition = self.packets.is_none() && !window.cut_links.is_empty() && !is_stall;
        let applied = self.apply(plan_index, &injector, effects, fault.is_rule).await;
        // These faults end only after the kill. Otherwise a partitioned leader could reach its quorum in between.
        self.end_killed(ended_by_kill).await;
        let undos = applied?;
        for undo in &undos {
            let stopped = undo.stopped_nodes();
            // Record the stop immediately, because a script's next line may need the leader before the observer
            // polls again.
            stopped.iter().for_each(|node| self.observations.record_status(node, None, self.recorder.now_us()));
            // Stopping nodes counts as one effect. The effects of other faults are counted when they end.
            if !stopped.is_empty() {
                window.effects.get_or_insert(1);
            }
            if let Undo::RestorePower(power_cut) = undo {
                window.effects = power_cut.lost_changes;
                self.power_losses.insert(self.windows.len());
            }
        }
        if undos.is_empty() {
            // The fault is instantaneous, so it is already over.
            let now_us = self.recorder.now_us();
            (window.effects, window.until_us) = (Some(1), Some(now_us));
            self.observations.record_fault_cleared(now_us);
        } else {
            self.active.insert(plan_index, (self.windows.len(), undos));
        }
        self.windows.push(window);
        Ok(())
    }

    /// Returns the plan index and the effect count of each fault that exists only in processes that `effects` are about to
    /// stop, because the counts vanish with those processes. Notes the kill in the description of each affected fault.
    async fn faults_ended_by(&mut self, effects: &[Effect], injector: &FaultInjector) -> Vec<(usize, u64)> {
        let mut killed = Vec::new();
        for effect in effects {
            if let Effect::Stop(nodes, StopMode::Kill | StopMode::PowerLoss { .. }) = effect {
                killed.extend(nodes);
            } else if let Effect::Node(node, NodeChange::Corrupt(..)) = effect {
                killed.push(node);
            }
        }
        let is_killed = |node: &NodeName| killed.contains(&node);
        let mut ended = Vec::new();
        for (plan_index, (window_index, undos)) in &self.active {
            if let [
                Undo::ClearParts {
                    node_fault_numbers, targets, drops_packets, nodes_to_restart, api_fault_number, ..
                },
            ] = &undos[..]
                && !node_fault_numbers.is_empty()
                && nodes_to_restart.is_empty()
                && targets.iter().any(is_killed)
            {
                let description = &mut self.windows[*window_index].description;
                output::print_stderr(&format!("killing a node also clears its part of this fault: {description}"));
                *description += ", until a kill cleared it";
                let is_fully_cleared = targets.iter().all(is_killed) && !drops_packets && api_fault_number.is_none();
                if is_fully_cleared {
                    let effects = total_effects(&injector.list().await, node_fault_numbers);
                    ended.push((*plan_index, effects));
                } else {
                    *description += " on some nodes";
                }
            }
        }
        ended
    }

    /// Ends the faults that [`Self::faults_ended_by`] returned, with the effect counts that they had then.
    async fn end_killed(&mut self, ended: Vec<(usize, u64)>) {
        for (plan_index, effects) in ended {
            let window_index = self.active[&plan_index].0;
            self.end_or_report(plan_index).await;
            let recorded = &mut self.windows[window_index].effects;
            *recorded = Some(effects).max(*recorded);
        }
    }

    /// Sends a request about one node to the supervisor. Kills and pauses are registered as the lab's own, so that they
    /// are not attributed to the program.
    async fn request_for_node(
        &self,
        request: impl FnOnce(NodeName) -> Request,
        node: &NodeName,
    ) -> Result<(), Failure> {
        let request = request(node.clone());
        match &request {
            Request::Kill { node, .. } => self.program_faults.register_lab_stop(node, StopKind::Killed),
            Request::Pause { node, .. } => self.program_faults.register_lab_stop(node, StopKind::Paused),
            _ => {}
        }
        processes::request(&self.data_dir, request).await?.into_message()?;
        Ok(())
    }
}

/// Clears the faults with these numbers on all nodes, and returns their total effect count.
async fn clear_node_faults(injector: &FaultInjector, fault_numbers: &[u64]) -> u64 {
    let mut effects_total = 0;
    for fault_number in fault_numbers {
        if let Err(error) = injector.rules.clear(Some(*fault_number)) {
            output::print_stderr(&format!("could not delete the rule of a fault: {error}"));
        }
        let cleared_by_node = injector.clear(Some(*fault_number)).await;
        effects_total += total_effects(&cleared_by_node, fault_numbers);
    }
    effects_total
}

/// Returns the total effect count of the faults with these numbers.
fn total_effects(faults_by_node: &FaultsByNode, fault_numbers: &[u64]) -> u64 {
    let faults = faults_by_node.values().flatten().flatten();
    faults.filter(|fault| fault_numbers.contains(&fault.number)).map(|fault| fault.effects.total()).sum()
}

/// Returns the name for a new node of a Region, whose ID follows the highest current ID.
fn new_node_name(injector: &FaultInjector, region: &Region) -> NodeName {
    let ids = injector.nodes_of(region).into_iter().map(|node| node.id);
    NodeName { region: region.clone(), id: ids.max().unwrap_or(0) + 1 }
}
