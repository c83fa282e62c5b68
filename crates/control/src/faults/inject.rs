//! Executes a fault request: resolves its targets, allocates a fault number and injects the fault.
//!
//! A fault is injected into nodes, into the API endpoint or into the mock key stores. A fault on several nodes has one
//! *part* for each node, which is the fault as that node applies it. All parts share one number, with which the user
//! later clears the fault. The supervisor, which runs the nodes, executes kills, pauses and file corruption.
//!
//! An `outage` is two faults with one number: an API fault at the endpoint, and a partition on the Region's nodes.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use keyrum_endpoint::api_faults::{ApiFault, ApiFaultInjection};
use keyrum_node::fault_rules::FaultRule;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Fault, NodeOrRegion, PartitionShape};
use keyrum_runtime::World;
use keyrum_types::Region;
use serde::{Deserialize, Serialize};

use super::error::FaultError;
use super::injector::FaultInjector;
use super::key_stores::MockStore;
use super::ledger::{InjectedFault, LedgerKind};
use super::plan::{self, AffectedLinks};
use super::request::{FaultAction, FaultRequest};
use super::{describe, no_effect, unknown_caller, unknown_key};
use crate::ControlError;
use crate::discovery::leader::{OrLeader, leader};
use crate::supervisor::protocol::{ApiFaultRequest, Corruption, LedgerRequest, Request};

/// The file that is corrupted unless the request names another. It is an alias for the newest file of the Raft log.
const DEFAULT_FILE: &str = "journal";

/// The parts of a fault that involves no node.
const NO_NODE_PARTS: &[(NodeName, Fault)] = &[];

/// The parts of a [`FaultRule`].
type RuleParts = Vec<(Option<NodeOrRegion>, Fault)>;

/// The result of injecting a fault.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct InjectionResult {
    /// The number with which the fault can be cleared. Kills, pauses and file corruption have no number.
    pub number: Option<u64>,
    /// One line that describes the fault to the user.
    pub message: String,
    /// Why the fault may never take effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Why the fault, or one of its options, cannot have the expected effect in this cluster. Unlike `warning`, no
    /// released test package raises it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The node that was killed or paused, or the Region whose nodes were killed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeOrRegion>,
}

/// Injects a fault on all of its targets, or on none.
pub async fn inject(injector: &FaultInjector, mut request: FaultRequest) -> Result<InjectionResult, ControlError> {
    request.validate()?;
    request.spec.resolve_names_in(&injector.cluster).await?;

    let warnings = [
        unknown_key::warning(injector, &request.spec).await,
        unknown_caller::warning(&injector.cluster, &request.spec).await?,
    ];
    let warning = warnings.into_iter().flatten().reduce(|first, second| format!("{first}; {second}"));
    let note = no_effect::lone_node(injector, &request.spec);
    let usual_reason = no_effect::usual_reason(&request.spec).map(str::to_owned);
    let idle_reason = note.clone().or(warning.clone()).or(usual_reason);

    let requires_upstream = matches!(request.spec, super::FaultSpec::Outage { all_services: Some(true), .. });
    let injection = Injection { injector, for_ms: request.for_ms, idle_reason, requires_upstream };
    let injected = execute(&injection, request).await?;
    Ok(InjectionResult { warning, note: note.or(injected.note), ..injected })
}

async fn execute(injection: &Injection<'_>, request: FaultRequest) -> Result<InjectionResult, ControlError> {
    let injector = injection.injector;
    let mut nodes: Vec<NodeName> = injector.nodes.keys().cloned().collect();

    match request.into_action()? {
        FaultAction::Links { targets, direction, clients, fault } => {
            let resolved_targets = injection.resolve_targets(&targets).await?;
            let links = AffectedLinks { targets: resolved_targets, direction, clients };
            let parts = plan::link_faults(&nodes, &links, &*fault)?;
            // Between Regions, all nodes of the first Region have the same part.
            let names_node = links.targets.iter().any(|target| target.node.is_some());
            let rule_parts = match parts.first() {
                Some((_, fault)) if !names_node => Some(vec![(links.targets.first().cloned(), fault.clone())]),
                _ => None,
            };
            injection.inject_into_nodes(parts, rule_parts).await
        }
        FaultAction::Shape(targets, shape) => {
            let resolved_targets = injection.resolve_targets(&targets).await?;
            // This shape takes its minority from the first nodes, so move the leader to the front to isolate it.
            if let (PartitionShape::Minority, [target]) = (shape, &resolved_targets[..]) {
                let Ok(leader) = leader(&injector.cluster, &target.region).await else {
                    let problem = format!(
                        "the minority shape isolates the leader, but {target} has no leader; try again after an election"
                    );
                    return Err(FaultError::Invalid(problem).into());
                };
                nodes.sort_by_key(|node| *node != leader);
            }
            let parts = plan::partition_faults(&nodes, &resolved_targets, shape)?;
            let rule_parts = parts.iter().cloned().map(|(node, fault)| (Some(node.into()), fault)).collect();
            injection.inject_into_nodes(parts, Some(rule_parts)).await
        }
        FaultAction::Node(node, fault) => {
            let node = injection.resolve_node(&node).await?;
            injection.inject_into_nodes(vec![(node, fault)], None).await
        }
        FaultAction::Regions(region, fault, api_fault) => injection.inject_into_regions(region, fault, api_fault).await,
        FaultAction::Api(fault, times) => injection.inject_into_api(fault, times).await,
        FaultAction::Kill(target) => injection.kill(target).await,
        FaultAction::Pause(node) => {
            let node = injection.resolve_node(&node).await?;
            let request = Request::Pause { node: node.clone(), for_ms: injection.for_ms };
            Ok(injection.describe_stop(&injector.cluster.execute(request).await?, node.into()))
        }
        FaultAction::Stores(fault, only_store) => {
            let number = injector.allocate_number(NO_NODE_PARTS).await?;
            let stores = injector.stores.inject(number, &fault, only_store, injection.for_ms)?;
            let part = |store: &MockStore| (store.name().to_owned(), describe::store_fault(&fault));
            let description = describe::parts(stores.iter().map(part), &[]);
            Ok(injection.record(injection.describe_fault(number, LedgerKind::Stores, description)).await)
        }
        FaultAction::File(node, corruption, file) => injection.inject_into_file(&node, corruption, file).await,
    }
}

/// The context of one fault request. Each `inject_*` method injects one kind of [`FaultAction`]. `for_ms` is the
/// fault's duration in milliseconds, or `None` if the fault lasts until it is cleared.
struct Injection<'i> {
    injector: &'i FaultInjector,
    for_ms: Option<u64>,
    /// The likely reason, should the fault affect nothing.
    idle_reason: Option<String>,
    /// Whether the request names the forwarded services explicitly.
    requires_upstream: bool,
}

impl Injection<'_> {
    /// Resolves a target to a node name, and checks that the node exists.
    async fn resolve_node(&self, node: &OrLeader<NodeName>) -> Result<NodeName, ControlError> {
        let node = node.resolve(&self.injector.cluster).await?;
        self.injector.cluster.check_node(&node)?;
        Ok(node)
    }

    /// Resolves the targets of a network fault, and checks that they exist.
    async fn resolve_targets(&self, targets: &[OrLeader<NodeOrRegion>]) -> Result<Vec<NodeOrRegion>, ControlError> {
        let (cluster, mut resolved_targets) = (&self.injector.cluster, Vec::new());
        for target in targets {
            let resolved = target.resolve(cluster).await?;
            let region = resolved.region.clone();
            match resolved.node {
                Some(id) => cluster.check_node(&NodeName { region, id })?,
                None => cluster.check_region(&region)?,
            }
            resolved_targets.push(resolved);
        }
        Ok(resolved_targets)
    }

    /// Describes the parts of a fault on nodes.
    fn describe(&self, parts: &[(NodeName, Fault)]) -> String {
        let nodes = Vec::from_iter(self.injector.nodes.keys().cloned());
        let parts = parts.iter().map(|(node, fault)| (node.to_string(), fault.describe()));
        describe::parts(parts, &nodes)
    }

    /// Returns the rule of a fault that is injected now.
    fn rule(&self, number: u64, parts: RuleParts) -> FaultRule {
        FaultRule { number, parts, since: World::real().clock.now(), for_ms: self.for_ms }
    }

    /// Injects each node's part of a fault. With `rule_parts`, the fault also applies to nodes that start later.
    async fn inject_into_nodes(
        &self,
        parts: Vec<(NodeName, Fault)>,
        rule_parts: Option<RuleParts>,
    ) -> Result<InjectionResult, ControlError> {
        for (_, fault) in &parts {
            fault.check().map_err(|error| FaultError::Invalid(error.to_string()))?;
        }

        let injector = self.injector;
        let mut parts_now = parts.clone();
        if rule_parts.is_some() {
            // A node that is down gets its part from the rule when it starts.
            let processes = injector.cluster.processes().await?;
            parts_now.retain(|(node, _)| processes.get(node).is_none_or(|process| process.pid.is_some()));
        }

        let number = injector.allocate_number(&parts_now).await?;
        match rule_parts.map(|rule_parts| self.rule(number, rule_parts)) {
            Some(rule) => injector.inject_rule(&rule, &parts_now).await?,
            None => injector.inject_parts(number, &parts_now, self.for_ms).await?,
        }

        let injected = self.describe_fault(number, LedgerKind::Nodes, self.describe(&parts));
        Ok(self.record(InjectedFault { nodes: nodes_of(&parts_now), ..injected }).await)
    }

    /// Injects `fault` into the nodes of one Region, or of all Regions for `None`. With `api_fault`, also
    /// injects an API fault under the same number, which is rolled back if a node rejects its part.
    async fn inject_into_regions(
        &self,
        region: Option<Region>,
        fault: Fault,
        api_fault: Option<ApiFault>,
    ) -> Result<InjectionResult, ControlError> {
        let cluster = &self.injector.cluster;
        if let Some(region) = &region {
            cluster.check_region(region)?;
        }

        let nodes = Vec::from_iter(self.injector.nodes.keys().cloned());
        let mut parts = plan::region_faults(&nodes, region.as_ref(), &fault);
        // A node that is down or paused gets its part from the rule when it runs again.
        let all_parts = parts.clone();
        let running = cluster.running_nodes().await?;
        parts.retain(|(node, _)| running.contains(node));

        let number = self.injector.allocate_number(&parts).await?;
        let kind = if fault == Fault::Lag { LedgerKind::Lag } else { LedgerKind::Nodes };
        let mut injected = self.describe_fault(number, kind, self.describe(&all_parts));
        injected.nodes = nodes_of(&parts);
        let target = region.map(|region| NodeOrRegion { region, node: None });
        let rule = self.rule(number, vec![(target, fault)]);

        // Inject the endpoint's fault first, and the nodes' parts after it.
        if let Some(api_fault) = api_fault {
            let api_injection = ApiFaultInjection { number, fault: api_fault, times: None, for_ms: self.for_ms };
            let active = self.injector.api_faults(ApiFaultRequest::Inject(api_injection)).await?;
            if let Some(active) = active.first() {
                injected.kind = active.fault.region.clone().map_or(LedgerKind::Answer(None), LedgerKind::Outage);
                injected.description = describe::outage(&describe::api_fault(active));
                if self.requires_upstream && !active.has_upstream {
                    injected.void_option = Some(no_effect::NO_UPSTREAM.to_owned());
                }
            }
        }

        if let Err(error) = self.injector.inject_rule(&rule, &parts).await {
            self.injector.api_faults(ApiFaultRequest::Clear(Some(number))).await?;
            return Err(error.into());
        }

        Ok(self.record(injected).await)
    }

    /// Injects an API fault at the endpoint. `times` limits how many requests the fault affects.
    async fn inject_into_api(&self, fault: ApiFault, times: Option<u64>) -> Result<InjectionResult, ControlError> {
        if let Some(region) = &fault.region {
            self.injector.cluster.check_region(region)?;
        }
        let api_injection = ApiFaultInjection {
            number: self.injector.allocate_number(NO_NODE_PARTS).await?,
            fault,
            times,
            for_ms: self.for_ms,
        };
        let checked = api_injection.check();
        checked.map_err(|error| FaultError::Invalid(error.to_string()))?;
        let active = self.injector.api_faults(ApiFaultRequest::Inject(api_injection)).await?;
        let active = active
            .first()
            .ok_or_else(|| ControlError::conflict("the fault expired immediately; inject it with a longer duration"))?;
        let kind = LedgerKind::Answer(active.fault.region.clone());
        Ok(self.record(self.describe_fault(active.number, kind, describe::api_fault(active))).await)
    }

    /// Makes the supervisor kill a node, or all nodes of a Region.
    async fn kill(&self, target: OrLeader<NodeOrRegion>) -> Result<InjectionResult, ControlError> {
        let cluster = &self.injector.cluster;
        let target = self.resolve_targets(&[target]).await?.remove(0);
        let mut nodes = cluster.nodes_of(&target.region);
        nodes.retain(|node| target.node.is_none_or(|id| id == node.id));

        // The requests are concurrent, so that the last nodes have no time to elect a leader.
        let kills = nodes.into_iter().map(|node| cluster.execute(Request::Kill { node, for_ms: self.for_ms }));
        for killed in join_all(kills).await {
            killed?;
        }

        let subject = if target.node.is_some() { target.to_string() } else { format!("every node of {target}") };
        Ok(self.describe_stop(&format!("{subject} is killed"), target))
    }

    /// Returns the result of a kill or a pause.
    fn describe_stop(&self, message: &str, target: NodeOrRegion) -> InjectionResult {
        let until = match self.for_ms {
            None => "until `keyrum fault heal`".to_owned(),
            Some(ms) => format!("for {}", describe::duration(ms)),
        };
        InjectionResult { message: format!("{message} {until}"), node: Some(target), ..InjectionResult::default() }
    }

    /// Makes the supervisor corrupt a file of a killed node.
    async fn inject_into_file(
        &self,
        node: &OrLeader<NodeName>,
        corruption: Corruption,
        file: Option<String>,
    ) -> Result<InjectionResult, ControlError> {
        let node = self.resolve_node(node).await?;
        let file = file.unwrap_or_else(|| DEFAULT_FILE.to_owned());
        let request = Request::Damage { node, corruption, file };
        Ok(InjectionResult { message: self.injector.cluster.execute(request).await?, ..InjectionResult::default() })
    }

    /// Returns the ledger's description of a fault that has no part on a node.
    fn describe_fault(&self, number: u64, kind: LedgerKind, description: String) -> InjectedFault {
        let idle_reason = self.idle_reason.clone();
        InjectedFault { number, kind, nodes: BTreeSet::new(), description, idle_reason, void_option: None }
    }

    /// Reserves an injected fault's number, enters the fault in the supervisor's ledger, and returns the result of its
    /// injection. A rejected fault thus uses up no number.
    async fn record(&self, fault: InjectedFault) -> InjectionResult {
        let result = InjectionResult {
            number: Some(fault.number),
            message: describe::injected(fault.number, &fault.description, self.for_ms),
            note: fault.void_option.clone(),
            ..InjectionResult::default()
        };

        // Standalone nodes have no supervisor.
        let _ = self.injector.reserve(fault.number).await;
        let _ = self.injector.cluster.request(Request::Ledger { request: LedgerRequest::Add(fault) }).await;
        result
    }
}

fn nodes_of(parts: &[(NodeName, Fault)]) -> BTreeSet<NodeName> {
    parts.iter().map(|(node, _)| node.clone()).collect()
}
