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

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use keyrum_control::faults::{self, FaultInjector, FaultsByNode, StoreFault, effect_count};
use keyrum_control::supervisor::protocol::{Corruption, PowerLoss, Reply, Request};
use keyrum_control::{Failure, clock, propagation};
use keyrum_endpoint::api_faults::ApiFaults;
use keyrum_node::output;
use keyrum_peers::NodeName;
use keyrum_peers::faults::Fault;
use keyrum_server::admin::bodies::AdvanceClockRequest;
use keyrum_types::{NodeId, Region};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::fault_schedule::{FaultSchedule, FaultTransition};
use super::packets::{self, NodeAddresses, PacketFilter};
use super::processes;
use super::program_faults::{ProgramFaults, StopKind};

use super::observer::{self, Observations};
use crate::experiment::FaultWindow;
use crate::scenario::{FaultKind, FaultPlan, Origin, Unsynced, cut_links};
use crate::script::ControlRequest;
use crate::seeded_rng::SeededRng;
use crate::workload::recorder::Recorder;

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
        /// The nodes that the fault was injected on.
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
    /// Resume the node that was paused.
    Resume(NodeName),
    /// Restart the node, and replace it if it fails to start.
    Replace(NodeName),
    /// Clear the fault with this number in the mock key stores.
    ClearKeyStore(u64),
}

impl Undo {
    /// Returns the fault numbers of all parts that this action clears.
    fn fault_numbers(&self) -> Vec<u64> {
        match self {
            Self::ClearParts {
                node_fault_numbers,
                api_fault_number,
                ..
            } => node_fault_numbers
                .iter()
                .chain(api_fault_number)
                .copied()
                .collect(),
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
pub(super) struct ScenarioInjector {
    data_dir: PathBuf,

    recorder: Recorder,
    observations: Observations,
    /// The API faults of the endpoint that the clients call.
    api_faults: Arc<ApiFaults>,
    /// Implements network faults by dropping packets. If it is `None`, the nodes emulate them.
    packets: Option<Rc<PacketFilter>>,
    program_faults: ProgramFaults,
    windows: Vec<FaultWindow>,
    /// The active faults by index in the plan. Each has its index in `windows`, and the action that ends it.
    active: BTreeMap<usize, (usize, Undo)>,
    /// Chooses how writes are torn.
    rng: SeededRng,
    seed: u64,
    /// The errors that occurred while faults were cleared, such as a node that failed to restart after a power loss.
    cleanup_errors: Vec<String>,

    /// The indexes in `windows` of the power losses.
    power_losses: BTreeSet<usize>,
}

impl ScenarioInjector {
    pub(super) fn new(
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

            power_losses: BTreeSet::new(),
        }
    }

    /// Returns the errors that occurred while faults were cleared, if there were any. The cluster cannot recover from
    /// these.
    pub(super) fn cleanup_errors(&self) -> Option<String> {
        (!self.cleanup_errors.is_empty()).then(|| self.cleanup_errors.join("; "))
    }

    /// Returns whether any random fault took effect.
    pub(super) fn has_random_effect(&self) -> bool {
        self.windows
            .iter()
            .any(|window| !window.scheduled && window.effects > Some(0))
    }

    /// Removes and returns the records of all faults so far.
    pub(super) fn take_windows(&mut self) -> Vec<FaultWindow> {
        // A power loss stops its nodes even if they have no unsynced writes, so it is enough that one power loss of the
        // run lost writes. The other power losses are then optional, as random faults always are.
        let has_lost_writes = self
            .power_losses
            .iter()
            .any(|window_index| self.windows[*window_index].effects > Some(0));
        for (window_index, window) in self.windows.iter_mut().enumerate() {
            let is_random = !window.scheduled;
            let is_optional =
                is_random || (has_lost_writes && self.power_losses.contains(&window_index));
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
    pub(super) async fn run_next_transition(
        &mut self,
        schedule: &mut FaultSchedule,
        now: impl Fn() -> Duration,
    ) -> Result<(), Failure> {
        match schedule.pending.pop_first() {
            Some((_, FaultTransition::Begin(plan_index))) => {
                let fault = &schedule.plan[plan_index];
                if schedule.must_wait(plan_index, self.active.keys().copied()) {
                    schedule
                        .pending
                        .insert((now() + RETRY_INTERVAL, FaultTransition::Begin(plan_index)));
                    return Ok(());
                }
                let first_attempt = *schedule
                    .first_attempts
                    .entry(plan_index)
                    .or_insert_with(&now);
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
                    (false, _) => {
                        Some((now() + RETRY_INTERVAL, FaultTransition::Begin(plan_index)))
                    }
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
    pub(super) async fn execute_script_request(
        &mut self,
        request: ControlRequest,
        schedule: &mut FaultSchedule,
        now: impl Fn() -> Duration,
    ) -> Result<Value, Failure> {
        match request {
            ControlRequest::Inject(fault) => {
                let plan_index = schedule.plan.len();
                self.begin(plan_index, &fault).await?;
                schedule.pending.extend(
                    fault
                        .lasts
                        .map(|lasts| (now() + lasts, FaultTransition::End(plan_index))),
                );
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
            ControlRequest::Settle => {
                propagation::settle(&processes::injector(&self.data_dir)?).await?
            }
            ControlRequest::ReadRaft(node, member) => {
                let status = observer::node_status(&self.data_dir, &node).await;
                return Ok(member.value(status.as_ref())?);
            }
            ControlRequest::AwaitEvent(..) | ControlRequest::Inspect(_) => {
                unreachable!("the parser accepts these only for a simulation")
            }
        }
        Ok(Value::Null)
    }

    /// Clears the faults that the program left active, and restarts or resumes the nodes that it stopped. Returns
    /// whether there were any.
    pub(super) async fn clear_program_faults(&mut self) -> Result<bool, Failure> {
        let healed = faults::heal(&processes::injector(&self.data_dir)?, None).await?;
        self.cleanup_errors.extend(healed.failed);
        Ok(!healed.done.is_empty())
    }

    /// Ends all active faults.
    pub(super) async fn clear_all(&mut self) {
        while let Some(plan_index) = self.active.keys().next().copied() {
            self.end_or_report(plan_index).await;
        }
    }

    /// Ends a fault, if it is active. A failure is reported and recorded instead of returned, so that the run's history
    /// is not lost.
    async fn end_or_report(&mut self, plan_index: usize) {
        if !self.active.contains_key(&plan_index) {
            return;
        }
        if let Err(failure) = self.end(plan_index).await {
            output::print_stderr(&format!(
                "the cluster did not fully recover after a fault was cleared: {failure}"
            ));
            self.cleanup_errors.push(failure.to_string());
        }
        self.observations
            .record_fault_cleared(self.recorder.now_us());
    }

    /// Injects a fault and records its start. After an error, no part of the fault is active.
    async fn begin(&mut self, plan_index: usize, fault: &FaultPlan) -> Result<(), Failure> {
        let (injector, region) = (processes::injector(&self.data_dir)?, fault.region());
        let members: Vec<NodeId> = injector
            .nodes_of(&region)
            .iter()
            .map(|node| node.id)
            .collect();
        let fault = fault.resolve_nodes(&members, self.observations.leader(region.as_str()))?;
        let ended_by_kill = self.faults_ended_by(&fault, &injector).await;
        let mut window = fault.window(self.recorder.now_us());
        let regions = injector.regions().into_iter();
        let nodes: Vec<NodeName> = regions
            .flat_map(|region| injector.nodes_of(region))
            .collect();
        window.cut_links = cut_links(&fault.node_faults(&nodes)?, &nodes);
        let applied = self.apply(plan_index, &injector, &fault).await;
        // These faults end only after the kill. Otherwise a partitioned leader could reach its quorum in between.
        for (ended_index, effects) in ended_by_kill {
            let window_index = self.active[&ended_index].0;
            self.end_or_report(ended_index).await;
            let recorded = &mut self.windows[window_index].effects;
            *recorded = Some(effects).max(*recorded);
        }
        match applied? {
            Some(undo) => {
                let stopped = match &undo {
                    Undo::Restart(nodes) => &nodes[..],
                    Undo::Resume(node) | Undo::Replace(node) => std::slice::from_ref(node),
                    Undo::RestorePower(power_cut) => &power_cut.nodes[..],
                    Undo::ClearParts { .. } | Undo::ClearKeyStore(_) => &[],
                };
                // Record the stop immediately, because a script's next line may need the leader before the observer
                // polls again.
                stopped.iter().for_each(|node| {
                    self.observations
                        .record_status(node, None, self.recorder.now_us())
                });
                // Stopping nodes counts as one effect. The effects of other faults are counted when they end.
                window.effects = (!stopped.is_empty()).then_some(1);
                if let Undo::RestorePower(power_cut) = &undo {
                    window.effects = power_cut.lost_changes;
                    self.power_losses.insert(self.windows.len());
                }
                self.active.insert(plan_index, (self.windows.len(), undo));
            }
            None => {
                // The fault is instantaneous, so it is already over.
                let now_us = self.recorder.now_us();
                (window.effects, window.until_us) = (Some(1), Some(now_us));
                self.observations.record_fault_cleared(now_us);
            }
        }
        self.windows.push(window);
        Ok(())
    }

    /// Returns the plan index and the effect count of each fault that exists only in processes that `kill` is about to
    /// stop, because the counts vanish with those processes. Notes the kill in the description of each affected fault.
    async fn faults_ended_by(
        &mut self,
        kill: &FaultPlan,
        injector: &FaultInjector,
    ) -> Vec<(usize, u64)> {
        let kills_nodes = matches!(
            kill.kind,
            FaultKind::Crash
                | FaultKind::Blackout
                | FaultKind::BitFlip
                | FaultKind::Tear
                | FaultKind::LostWrites
                | FaultKind::TornWrites
        );
        if !kills_nodes {
            return Vec::new();
        }
        let is_killed = |node: &NodeName| {
            node.region == kill.region() && kill.node_id().is_none_or(|id| id == node.id)
        };
        let mut ended = Vec::new();
        for (plan_index, (window_index, undo)) in &self.active {
            if let Undo::ClearParts {
                node_fault_numbers,
                targets,
                drops_packets,
                nodes_to_restart,
                api_fault_number,
            } = undo
                && !node_fault_numbers.is_empty()
                && nodes_to_restart.is_empty()
                && targets.iter().any(is_killed)
            {
                let description = &mut self.windows[*window_index].description;
                output::print_stderr(&format!(
                    "killing a node also clears its part of this fault: {description}"
                ));
                *description += ", until a kill cleared it";
                let is_fully_cleared =
                    targets.iter().all(is_killed) && !drops_packets && api_fault_number.is_none();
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

    /// Applies a fault to the cluster, and returns the action that ends it. Returns `None` for an instantaneous fault,
    /// such as a membership change.
    async fn apply(
        &mut self,
        plan_index: usize,
        injector: &FaultInjector,
        fault: &FaultPlan,
    ) -> Result<Option<Undo>, Failure> {
        if let Some(power_cut) = self.cut_power(injector, fault).await? {
            return Ok(Some(Undo::RestorePower(power_cut)));
        }
        if let FaultKind::Store(store_fault) = fault.kind {
            let fault_number = injector.allocate_number(&[]).await?;
            self.program_faults.register_lab_fault(fault_number);
            let mock_fault = store_fault.to_key_store_fault(fault.latency.unwrap_or_default());
            injector
                .stores
                .inject(fault_number, &mock_fault, None, None)?;
            return Ok(Some(Undo::ClearKeyStore(fault_number)));
        }
        let region = fault.region();
        let node = NodeName {
            region: region.clone(),
            id: fault.node_id().unwrap_or_default(),
        };
        // These kinds are requests to the supervisor, or to the Region's leader.
        match fault.kind {
            FaultKind::Crash => {
                self.request_for_node(|node| Request::Kill { node, for_ms: None }, &node)
                    .await?;
                return Ok(Some(Undo::Restart(vec![node])));
            }
            FaultKind::Blackout => {
                let nodes = injector.nodes_of(&region);
                self.kill_all_or_none(&nodes).await?;
                return Ok(Some(Undo::Restart(nodes)));
            }
            FaultKind::Pause => {
                self.request_for_node(|node| Request::Pause { node, for_ms: None }, &node)
                    .await?;
                return Ok(Some(Undo::Resume(node)));
            }
            FaultKind::BitFlip | FaultKind::Tear => {
                self.corrupt_journal(fault.kind, &node).await?;
                return Ok(Some(Undo::Replace(node)));
            }
            FaultKind::MemberAdded => {
                let node = new_node_name(injector, &region);
                self.request_for_node(|node| Request::Add { node }, &node)
                    .await?;
                return Ok(None);
            }
            FaultKind::MemberRemoved => {
                self.request_for_node(|node| Request::Remove { node }, &node)
                    .await?;
                return Ok(None);
            }
            FaultKind::TimePasses => {
                self.advance_clock(injector, fault).await?;
                return Ok(None);
            }
            _ => {}
        }
        let undo = self.inject_parts(plan_index, injector, fault, node).await?;
        Ok(Some(undo))
    }

    /// Kills `nodes`. If one of them cannot be killed, restarts those that were.
    async fn kill_all_or_none(&self, nodes: &[NodeName]) -> Result<(), Failure> {
        for (nth, node) in nodes.iter().enumerate() {
            let kill = |node| Request::Kill { node, for_ms: None };
            if let Err(failure) = self.request_for_node(kill, node).await {
                for killed in &nodes[..nth] {
                    self.request_for_node(|node| Request::Restart { node }, killed)
                        .await?;
                }
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Kills a node, and tears its journal or flips a bit in it. Restarts the node if the corruption fails.
    async fn corrupt_journal(&self, kind: FaultKind, node: &NodeName) -> Result<(), Failure> {
        self.request_for_node(|node| Request::Kill { node, for_ms: None }, node)
            .await?;
        let corrupt = |node| Request::Damage {
            node,
            corruption: match kind {
                FaultKind::Tear => Corruption::Tear,
                _ => Corruption::Flip,
            },
            file: "journal".to_owned(),
        };
        if let Err(failure) = self.request_for_node(corrupt, node).await {
            self.request_for_node(|node| Request::Restart { node }, node)
                .await?;
            return Err(failure);
        }
        Ok(())
    }

    /// Advances the clock of the fault's Region through its leader.
    async fn advance_clock(
        &self,
        injector: &FaultInjector,
        fault: &FaultPlan,
    ) -> Result<(), Failure> {
        let (region, by_ms) = (fault.region(), fault.advance_ms());
        let leader = self.observations.leader(region.as_str());
        let id = leader.ok_or("the Region has no leader")?;
        self.program_faults
            .register_lab_clock_advance(region.as_str(), by_ms);
        if !fault.is_record_only {
            let leader = NodeName { region, id };
            let request = AdvanceClockRequest {
                by_ms,
                is_step: false,
            };
            injector.nodes[&leader].advance_clock(request).await?;
        }
        Ok(())
    }

    /// Injects a fault that consists of parts on the nodes, a part on the endpoint, or both. `node` is its target.
    async fn inject_parts(
        &self,
        plan_index: usize,
        injector: &FaultInjector,
        fault: &FaultPlan,
        node: NodeName,
    ) -> Result<Undo, Failure> {
        let faults = fault.node_faults(&Vec::from_iter(injector.nodes.keys().cloned()))?;
        let stops_node = faults.iter().any(|(_, fault)| fault.stops_node());
        let nodes_to_restart = if stops_node { vec![node] } else { Vec::new() };
        let targets = faults.iter().map(|(node, _)| node.clone()).collect();
        let (drops_packets, fault_numbers) = self
            .inject_node_faults(plan_index, faults, injector)
            .await?;
        let mut api_fault_number = None;
        // The fault number 0 is a placeholder until the control plane has assigned one.
        if let Some(mut api_fault) = fault.api_fault(0, self.seed)? {
            api_fault.number = injector.allocate_number(&[]).await?;
            let number = self.api_faults.inject(api_fault)?;
            self.program_faults.register_lab_fault(number);
            api_fault_number = Some(number);
        }
        Ok(Undo::ClearParts {
            node_fault_numbers: fault_numbers,
            targets,
            drops_packets,
            nodes_to_restart,
            api_fault_number,
        })
    }

    /// Injects either all of these node faults or none. Returns whether packets are dropped for any of them, and the
    /// fault numbers of the parts that the nodes implement themselves.
    async fn inject_node_faults(
        &self,
        plan_index: usize,
        faults: Vec<(NodeName, Fault)>,
        injector: &FaultInjector,
    ) -> Result<(bool, Vec<u64>), Failure> {
        let (packet_faults, emulated_faults): (Vec<_>, Vec<_>) = faults
            .into_iter()
            .partition(|(_, fault)| self.packets.is_some() && packets::supports(fault));
        let mut node_fault_numbers = Vec::new();
        for batch in batch_by_node(emulated_faults) {
            let injection = async {
                let number = injector.allocate_number(&batch).await?;
                self.program_faults.register_lab_fault(number);
                injector.inject_parts(number, &batch, None).await?;
                Ok::<_, Failure>(number)
            };
            match injection.await {
                Ok(number) => node_fault_numbers.push(number),
                Err(error) => {
                    clear_node_faults(injector, &node_fault_numbers).await;
                    return Err(error);
                }
            }
        }
        let Some(packets) = self.packets.as_ref().filter(|_| !packet_faults.is_empty()) else {
            return Ok((false, node_fault_numbers));
        };
        let nodes = NodeAddresses::find(&self.data_dir)?;
        if let Err(failure) = packets.inject(plan_index, &packet_faults, &nodes).await {
            clear_node_faults(injector, &node_fault_numbers).await;
            return Err(failure);
        }
        Ok((true, node_fault_numbers))
    }

    /// Cuts the power of the fault's nodes if the fault loses or tears unsynced writes. Returns `None` for other
    /// faults.
    async fn cut_power(
        &mut self,
        injector: &FaultInjector,
        fault: &FaultPlan,
    ) -> Result<Option<PowerCut>, Failure> {
        let torn = match (fault.kind, fault.unsynced) {
            (FaultKind::LostWrites, _) | (_, Some(Unsynced::Lost)) => false,
            (FaultKind::TornWrites, _) | (_, Some(Unsynced::Torn)) => true,
            _ => return Ok(None),
        };
        let mut nodes = injector.nodes_of(&fault.region());
        nodes.retain(|node| fault.node_id().is_none_or(|id| id == node.id));
        let at_sync = matches!(fault.kind, FaultKind::LostWrites | FaultKind::TornWrites);
        let loss = PowerLoss {
            torn_by: torn.then(|| self.rng.between(1, u64::from(u32::MAX)) as u32),
            after_syncs: at_sync.then(|| fault.after_syncs.unwrap_or(0)),
        };
        let lost_changes = self.request_power_loss(&nodes, loss).await?;
        Ok(Some(PowerCut {
            nodes,
            loss,
            lost_changes,
        }))
    }

    /// Requests a power loss from the supervisor. Returns the number of changes that the nodes lost, or `None` if they
    /// have not lost power yet.
    async fn request_power_loss(
        &self,
        nodes: &[NodeName],
        loss: PowerLoss,
    ) -> Result<Option<u64>, Failure> {
        let nodes: BTreeSet<String> = nodes.iter().map(NodeName::to_string).collect();
        for node in &nodes {
            self.program_faults
                .register_lab_stop(node, StopKind::Killed);
        }
        match processes::request(&self.data_dir, Request::CutPower { nodes, loss }).await? {
            Reply::PowerLost {
                undone: lost_changes,
            } => Ok(Some(lost_changes)),
            Reply::Failed(cause) => Err(cause.into()),
            _ => Ok(None),
        }
    }

    /// Clears an active fault, restarts the nodes that it stopped, and records its end and its effect count.
    async fn end(&mut self, plan_index: usize) -> Result<(), Failure> {
        let Some((window_index, undo)) = self.active.remove(&plan_index) else {
            return Ok(());
        };
        let all_fault_numbers = undo.fault_numbers();
        match undo {
            Undo::ClearParts {
                node_fault_numbers,
                drops_packets,
                nodes_to_restart,
                api_fault_number,
                ..
            } => {
                // Clear the parts on the endpoint, in nftables and on the nodes, and add up their effect counts.
                let cleared = api_fault_number
                    .into_iter()
                    .flat_map(|number| self.api_faults.clear(Some(number)));
                let mut effects_total = cleared.map(|fault| fault.answered).sum();
                if let Some(packets) = self.packets.as_ref().filter(|_| drops_packets) {
                    effects_total += packets.clear(plan_index).await?;
                }
                if !node_fault_numbers.is_empty() {
                    effects_total += clear_node_faults(
                        &processes::injector(&self.data_dir)?,
                        &node_fault_numbers,
                    )
                    .await;
                }
                let stopped = !nodes_to_restart.is_empty();
                // A node that stopped because of the fault cannot report its effect count, so count at least one
                // effect.
                self.windows[window_index].effects = Some(if stopped {
                    1.max(effects_total)
                } else {
                    effects_total
                });
                self.restart(nodes_to_restart).await?;
            }
            Undo::Restart(nodes) => self.restart(nodes).await?,
            Undo::RestorePower(power_cut) => self.restore_power(window_index, power_cut).await?,
            Undo::Resume(node) => {
                for node in self.restartable(vec![node])? {
                    self.request_for_node(|node| Request::Resume { node }, &node)
                        .await?;
                }
            }
            Undo::Replace(node) => self.restart_or_replace(&node).await?,
            Undo::ClearKeyStore(fault_number) => {
                let cleared = processes::injector(&self.data_dir)?
                    .stores
                    .clear(Some(fault_number))?;
                let calls = cleared.iter().map(StoreFault::calls).sum();
                self.windows[window_index].effects = Some(calls);
            }
        }
        self.program_faults
            .unregister_lab_faults(&all_fault_numbers);
        self.windows[window_index].until_us = Some(self.recorder.now_us());
        Ok(())
    }

    /// Restarts those of `nodes` that are [restartable](Self::restartable).
    async fn restart(&self, nodes: Vec<NodeName>) -> Result<(), Failure> {
        for node in self.restartable(nodes)? {
            self.request_for_node(|node| Request::Restart { node }, &node)
                .await?;
        }
        Ok(())
    }

    /// Restarts the nodes that lost power. A node that fails to start is recorded as a cleanup error.
    async fn restore_power(
        &mut self,
        window_index: usize,
        mut power_cut: PowerCut,
    ) -> Result<(), Failure> {
        let restart_request = |node| Request::Restart { node };
        power_cut.nodes = self.restartable(power_cut.nodes)?;
        if power_cut.lost_changes.is_none() {
            // The sync that should trigger the power loss may never have happened, so cut the power immediately.
            let immediate_loss = PowerLoss {
                after_syncs: None,
                ..power_cut.loss
            };
            self.windows[window_index].effects = self
                .request_power_loss(&power_cut.nodes, immediate_loss)
                .await?;
        }
        for node in power_cut.nodes {
            if let Err(error) = self.request_for_node(restart_request, &node).await {
                output::print_stderr(&format!(
                    "{node} failed to restart after the power loss: {error}"
                ));
                self.cleanup_errors.push(error.to_string());
            }
        }
        Ok(())
    }

    /// Returns those of `nodes` that are still members of their group, and that no other active fault keeps down.
    fn restartable(&self, mut nodes: Vec<NodeName>) -> Result<Vec<NodeName>, Failure> {
        let injector = processes::injector(&self.data_dir)?;
        let is_kept_down = |node: &NodeName| {
            self.active.values().any(|(_, undo)| match undo {
                Undo::Restart(nodes) | Undo::RestorePower(PowerCut { nodes, .. }) => {
                    nodes.contains(node)
                }
                _ => false,
            })
        };
        nodes.retain(|node| injector.nodes.contains_key(node) && !is_kept_down(node));
        Ok(nodes)
    }

    /// Restarts a node whose disk was corrupted. If it fails to start, replaces it with a new node.
    async fn restart_or_replace(&self, node: &NodeName) -> Result<(), Failure> {
        let restarted = self
            .request_for_node(|node| Request::Restart { node }, node)
            .await;
        let Err(error) = restarted else { return Ok(()) };
        output::print_stderr(&format!(
            "replacing {node}, which failed to restart: {error}"
        ));
        let injector = processes::injector(&self.data_dir)?;
        self.request_with_retries(|node| Request::Remove { node }, node)
            .await?;
        let next = new_node_name(&injector, &node.region);
        self.request_with_retries(|node| Request::Add { node }, &next)
            .await
    }

    /// Requests a membership change. The change needs a leader, so it is retried for up to [`RETRY_TIMEOUT`].
    async fn request_with_retries(
        &self,
        request: impl Fn(String) -> Request,
        node: &NodeName,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.request_for_node(&request, node).await {
                Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
                result => return result,
            }
        }
    }

    /// Sends a request about one node to the supervisor. Kills and pauses are registered as the lab's own, so that they
    /// are not attributed to the program.
    async fn request_for_node(
        &self,
        request: impl FnOnce(String) -> Request,
        node: &NodeName,
    ) -> Result<(), Failure> {
        let request = request(node.to_string());
        match &request {
            Request::Kill { node, .. } => self
                .program_faults
                .register_lab_stop(node, StopKind::Killed),
            Request::Pause { node, .. } => self
                .program_faults
                .register_lab_stop(node, StopKind::Paused),
            _ => {}
        }
        processes::request(&self.data_dir, request)
            .await?
            .into_message()?;
        Ok(())
    }
}

/// Splits faults into batches with at most one fault per node, because a node holds only one fault for each fault
/// number.
fn batch_by_node(faults: Vec<(NodeName, Fault)>) -> Vec<Vec<(NodeName, Fault)>> {
    let mut batches: Vec<Vec<(NodeName, Fault)>> = Vec::new();
    for (node, fault) in faults {
        let lacks_node =
            |batch: &&mut Vec<(NodeName, Fault)>| batch.iter().all(|(other, _)| *other != node);
        match batches.iter_mut().find(lacks_node) {
            Some(batch) => batch.push((node, fault)),
            None => batches.push(vec![(node, fault)]),
        }
    }
    batches
}

/// Clears the faults with these numbers on all nodes, and returns their total effect count.
async fn clear_node_faults(injector: &FaultInjector, fault_numbers: &[u64]) -> u64 {
    let mut effects_total = 0;
    for fault_number in fault_numbers {
        let cleared_by_node = injector.clear(Some(*fault_number)).await;
        effects_total += total_effects(&cleared_by_node, fault_numbers);
    }
    effects_total
}

/// Returns the total effect count of the faults with these numbers.
fn total_effects(faults_by_node: &FaultsByNode, fault_numbers: &[u64]) -> u64 {
    let faults = faults_by_node.values().flatten().flatten();
    faults
        .filter(|fault| fault_numbers.contains(&fault.number))
        .map(|fault| effect_count(&fault.effects))
        .sum()
}

/// Returns the name for a new node of a Region, whose ID follows the highest current ID.
fn new_node_name(injector: &FaultInjector, region: &Region) -> NodeName {
    let ids = injector.nodes_of(region).into_iter().map(|node| node.id);
    NodeName {
        region: region.clone(),
        id: ids.max().unwrap_or(0) + 1,
    }
}
