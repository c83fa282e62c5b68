//! Executes a fault's effects on real processes.

use std::collections::BTreeSet;

use keyrum_control::Failure;
use keyrum_control::faults::{FaultInjector, check_caller};
use keyrum_control::supervisor::protocol::{Corruption, PowerLoss, Reply, Request};
use keyrum_endpoint::api_faults::ApiFaultInjection;
use keyrum_lab::scenario::effect::{Effect, NodeChange, RegionChange, StopMode};
use keyrum_node::fault_rules::FaultRule;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Fault, NodeOrRegion};
use keyrum_runtime::World;
use keyrum_server::admin::bodies::AdvanceClockRequest;
use keyrum_types::Region;

use super::{PowerCut, ScenarioInjector, StopKind, Undo, clear_node_faults, new_node_name, processes};
use crate::packets::{self, NodeAddresses};

const ONLY_SIMULATED: &str = "real processes do not support this fault; use `keyrum lab sim`";

impl ScenarioInjector {
    /// Executes a fault's effects, and returns the actions that end them. There are none for an instantaneous fault,
    /// such as a membership change. With `is_rule`, nodes that start later inject their parts too.
    pub(super) async fn apply(
        &mut self,
        plan_index: usize,
        injector: &FaultInjector,
        effects: Vec<Effect>,
        is_rule: bool,
    ) -> Result<Vec<Undo>, Failure> {
        let mut parts = Vec::new();
        let mut api_faults = Vec::new();
        let mut undos = Vec::new();
        for effect in effects {
            match effect {
                Effect::Link(link) => parts.push((link.node.clone(), link.node_fault().ok_or(ONLY_SIMULATED)?)),
                Effect::Node(node, NodeChange::Disk(change)) => parts.push((node, change.node_fault())),
                Effect::Service(nodes, fault) => parts.extend(nodes.into_iter().map(|node| (node, fault.clone()))),
                Effect::Api(injection) => {
                    // An unknown caller needs no warning, because a fault without effect makes the run inconclusive.
                    if let Some(caller) = &injection.fault.caller {
                        check_caller(&injector.cluster, caller).await?;
                    }
                    api_faults.push(injection);
                }
                Effect::Stop(nodes, how) => undos.push(self.stop(nodes, how).await?),
                Effect::Node(node, NodeChange::Corrupt(corruption, file)) => {
                    self.corrupt(&node, corruption, file).await?;
                    undos.push(Undo::Replace(node));
                }
                Effect::KeyStore(fault, only) => {
                    let number = injector.allocate_number(&[]).await?;
                    self.program_faults.register_lab_fault(number);
                    injector.stores.inject(number, &fault, only, None)?;
                    undos.push(Undo::ClearKeyStore(number));
                }
                Effect::Region(region, RegionChange::AddMember) => {
                    let node = new_node_name(injector, &region);
                    self.request_for_node(|node| Request::Add { node }, &node).await?;
                }
                Effect::Node(node, NodeChange::RemoveMember) => {
                    self.request_for_node(|node| Request::Remove { node }, &node).await?
                }
                Effect::Region(region, RegionChange::AdvanceClock(by_ms)) => {
                    let leader = self.record_clock_advance(region, by_ms)?;
                    let request = AdvanceClockRequest { by_ms, is_step: false };
                    injector.nodes[&leader].advance_clock(request).await?;
                }
                Effect::Region(region, RegionChange::RecordClockAdvance(by_ms)) => {
                    self.record_clock_advance(region, by_ms)?;
                }
                Effect::AdvanceClocksAtEnd(_)
                | Effect::Region(_, RegionChange::ExpireCertificates | RegionChange::RotateDomainKey)
                | Effect::Node(
                    _,
                    NodeChange::HalfOpen
                    | NodeChange::DamageFiles(..)
                    | NodeChange::RestoreDisk
                    | NodeChange::EraseDisk
                    | NodeChange::Clock(_)
                    | NodeChange::Snapshot
                    | NodeChange::Purge
                    | NodeChange::SecondStart,
                ) => return Err(ONLY_SIMULATED.into()),
            }
        }

        while !parts.is_empty() || !api_faults.is_empty() {
            let parts = std::mem::take(&mut parts);
            undos.push(self.inject_parts(plan_index, injector, parts, api_faults.pop(), is_rule).await?);
        }
        Ok(undos)
    }

    /// Stops nodes, and returns the action that lets them run again.
    async fn stop(&mut self, nodes: Vec<NodeName>, how: StopMode) -> Result<Undo, Failure> {
        Ok(match how {
            StopMode::Kill => {
                self.kill_all_or_none(&nodes).await?;
                Undo::Restart(nodes)
            }
            StopMode::Pause => {
                for node in &nodes {
                    self.request_for_node(|node| Request::Pause { node, for_ms: None }, node).await?;
                }
                Undo::Resume(nodes)
            }
            StopMode::PowerLoss { is_torn, after_syncs } => {
                let torn_by = is_torn.then(|| self.rng.between(1, u64::from(u32::MAX)) as u32);
                let loss = PowerLoss { torn_by, after_syncs };
                let lost_changes = self.request_power_loss(&nodes, loss).await?;
                Undo::RestorePower(PowerCut { nodes, loss, lost_changes })
            }
        })
    }

    /// Kills `nodes`. If one of them cannot be killed, restarts those that were.
    pub(super) async fn kill_all_or_none(&self, nodes: &[NodeName]) -> Result<(), Failure> {
        for (nth, node) in nodes.iter().enumerate() {
            let kill = |node| Request::Kill { node, for_ms: None };
            if let Err(failure) = self.request_for_node(kill, node).await {
                for killed in &nodes[..nth] {
                    self.request_for_node(|node| Request::Restart { node }, killed).await?;
                }
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Kills a node, and corrupts a file, by default its journal. Restarts the node if the corruption fails.
    async fn corrupt(&self, node: &NodeName, corruption: Corruption, file: Option<String>) -> Result<(), Failure> {
        // As on the command line, an earlier fault may have killed the node.
        let was_up = !self.restartable(vec![node.clone()])?.is_empty();
        if was_up {
            self.kill_all_or_none(std::slice::from_ref(node)).await?;
        }
        let corrupt = |node| Request::Damage { node, corruption, file: file.unwrap_or_else(|| "journal".to_owned()) };
        if let Err(failure) = self.request_for_node(corrupt, node).await {
            self.restart(vec![node.clone()]).await?;
            return Err(failure);
        }
        Ok(())
    }

    /// Registers a clock advance as the lab's own, and returns the Region's leader.
    fn record_clock_advance(&self, region: Region, by_ms: u64) -> Result<NodeName, Failure> {
        let leader = self.observations.leader(region.as_str());
        let id = leader.ok_or("the Region has no leader")?;
        self.program_faults.register_lab_clock_advance(region.as_str(), by_ms);
        Ok(NodeName { region, id })
    }

    /// Injects a fault that consists of parts on the nodes, a part on the endpoint, or both.
    async fn inject_parts(
        &self,
        plan_index: usize,
        injector: &FaultInjector,
        faults: Vec<(NodeName, Fault)>,
        api_fault: Option<ApiFaultInjection>,
        is_rule: bool,
    ) -> Result<Undo, Failure> {
        let nodes_to_restart =
            faults.iter().filter(|(_, fault)| fault.stops_node()).map(|(node, _)| node.clone()).collect();
        let targets = if is_rule { Vec::new() } else { faults.iter().map(|(node, _)| node.clone()).collect() };
        let (drops_packets, fault_numbers) = self.inject_node_faults(plan_index, faults, injector, is_rule).await?;

        let mut api_fault_number = None;
        if let Some(mut api_fault) = api_fault {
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
        is_rule: bool,
    ) -> Result<(bool, Vec<u64>), Failure> {
        let (packet_faults, emulated_faults): (Vec<_>, Vec<_>) =
            faults.into_iter().partition(|(_, fault)| self.packets.is_some() && packets::supports(fault));

        let mut node_fault_numbers = Vec::new();
        for batch in batch_by_node(emulated_faults) {
            let injection = async {
                if is_rule {
                    return self.inject_rule(injector, batch).await;
                }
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

        if packet_faults.is_empty() {
            return Ok((false, node_fault_numbers));
        }
        let packets = self.packets.as_ref().expect("only a run with a packet filter has packet faults");
        let nodes = NodeAddresses::find(&self.data_dir)?;
        if let Err(failure) = packets.inject(plan_index, &packet_faults, &nodes).await {
            clear_node_faults(injector, &node_fault_numbers).await;
            return Err(failure);
        }
        Ok((true, node_fault_numbers))
    }

    /// Injects the parts of the running nodes, and stores all parts for nodes that start later. Returns their number.
    async fn inject_rule(&self, injector: &FaultInjector, mut parts: Vec<(NodeName, Fault)>) -> Result<u64, Failure> {
        let rule_part = |(node, fault): &(NodeName, Fault)| {
            // A part that a whole Region shares also covers the nodes that join it.
            let mut members = injector.nodes_of(&node.region).into_iter();
            let is_shared = members.all(|member| parts.contains(&(member, fault.clone())));
            let target = NodeOrRegion { region: node.region.clone(), node: (!is_shared).then_some(node.id) };
            (Some(target), fault.clone())
        };
        let rule_parts = parts.iter().map(rule_part).collect();
        let running = injector.cluster.running_nodes().await?;
        parts.retain(|(node, _)| running.contains(node));
        let number = injector.allocate_number(&parts).await?;
        self.program_faults.register_lab_fault(number);
        let rule = FaultRule { number, parts: rule_parts, since: World::real().clock.now(), for_ms: None };
        injector.inject_rule(&rule, &parts).await?;
        Ok(number)
    }

    /// Requests a power loss from the supervisor. Returns the number of changes that the nodes lost, or `None` if they
    /// have not lost power yet.
    pub(super) async fn request_power_loss(&self, nodes: &[NodeName], loss: PowerLoss) -> Result<Option<u64>, Failure> {
        let nodes: BTreeSet<NodeName> = nodes.iter().cloned().collect();
        for node in &nodes {
            self.program_faults.register_lab_stop(node, StopKind::Killed);
        }
        match processes::request(&self.data_dir, Request::CutPower { nodes, loss }).await? {
            Reply::PowerLost { undone: lost_changes } => Ok(Some(lost_changes)),
            Reply::Failed(cause) => Err(cause.into()),
            _ => Ok(None),
        }
    }
}

/// Splits faults into batches with at most one fault per node, because a node holds only one fault for each fault
/// number.
fn batch_by_node(faults: Vec<(NodeName, Fault)>) -> Vec<Vec<(NodeName, Fault)>> {
    let mut batches: Vec<Vec<(NodeName, Fault)>> = Vec::new();
    for (node, fault) in faults {
        let lacks_node = |batch: &&mut Vec<(NodeName, Fault)>| batch.iter().all(|(other, _)| *other != node);
        match batches.iter_mut().find(lacks_node) {
            Some(batch) => batch.push((node, fault)),
            None => batches.push(vec![(node, fault)]),
        }
    }
    batches
}
