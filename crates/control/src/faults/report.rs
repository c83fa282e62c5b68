//! Lists and clears a cluster's faults.
//!
//! A fault's *holder* is the component that stores and applies it: a node, the endpoint or a mock key store. A fault
//! can have a *part* on each of several holders, and all parts share the fault's number.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_endpoint::api_faults::ActiveApiFault;
use keyrum_node::fault_rules::FaultRule;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{ActiveNodeFault, Effects, Fault};
use keyrum_runtime::World;
use keyrum_types::UnixMillis;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error::FaultError;
use super::injector::{FaultInjector, rejection};
use super::key_stores::StoreFault;
use super::request::{FaultAction, FaultRequest, FaultSpec};
use super::{describe, plan};
use crate::ControlError;
use crate::process_state::ProcessState;
use crate::supervisor::protocol::{ApiFaultRequest, HealReport, Reply, Request};

/// The active faults, and the state of each node.
#[derive(Debug, Serialize, Deserialize)]
pub struct FaultReport {
    /// One entry for each holder of each fault.
    pub faults: Vec<ActiveFault>,
    /// Every node.
    pub nodes: Vec<NodeFaults>,
}

/// An active fault as a whole, whatever its number of holders.
#[derive(Debug, Serialize)]
pub struct FaultSummary {
    /// The number with which the fault can be cleared.
    pub number: u64,
    /// One line that describes the fault and its holders.
    pub description: String,
    /// The time since the fault was injected, in milliseconds.
    pub since_ms: u64,
    /// The time until the fault is cleared automatically, in milliseconds.
    pub left_ms: Option<u64>,
    /// A description of the fault's effects on all holders.
    pub effects: String,
}

impl FaultReport {
    /// Returns one summary for each active fault, ordered by number.
    pub fn summaries(&self) -> Vec<FaultSummary> {
        let nodes = Vec::from_iter(self.nodes.iter().map(|node| node.node.clone()));
        let mut all_parts = Vec::from_iter(&self.faults);
        all_parts.sort_by_key(|part| (part.number, part.holder != ActiveFault::ENDPOINT));

        let summarize = |parts: &[&ActiveFault]| {
            let first = parts[0];
            let labelled = parts.iter().map(|part| (part.holder.clone(), part.description.clone()));
            let on_nodes = Vec::from_iter(parts.iter().filter_map(|part| part.on_node()).map(|part| part.effects));
            // Only an outage has parts at the endpoint and on nodes.
            let (description, effects) = match (first.holder == ActiveFault::ENDPOINT, &on_nodes[..]) {
                (true, []) => (first.description.clone(), first.effects.clone()),
                (true, effects) => {
                    let at_endpoint = (first.effect_count > 0).then(|| first.effects.clone());
                    let effects = describe::outage_effects(at_endpoint, &describe::sum_effects(effects.iter()));
                    (describe::outage(&first.description), effects.unwrap_or_else(|| first.effects.clone()))
                }
                (false, []) => {
                    let calls = parts.iter().map(|part| part.effect_count).sum();
                    (describe::parts(labelled, &nodes), describe::store_effects(calls))
                }
                (false, effects) => {
                    let sum = describe::sum_effects(effects.iter());
                    (describe::parts(labelled, &nodes), describe::node_effects(&sum))
                }
            };

            FaultSummary {
                number: first.number,
                description,
                since_ms: first.since_ms,
                left_ms: first.left_ms,
                effects,
            }
        };
        all_parts.chunk_by(|one, other| one.number == other.number).map(summarize).collect()
    }

    /// Returns the number of an active fault without a time limit that does to the responding nodes exactly what `spec`
    /// would do. Returns `None` for a fault that has no part on those nodes.
    pub fn number_of(&self, spec: &FaultSpec) -> Option<u64> {
        let nodes = Vec::from_iter(self.nodes.iter().map(|node| node.node.clone()));
        let request = FaultRequest { spec: spec.clone(), for_ms: None };
        let mut wanted = match request.into_action().ok()? {
            FaultAction::Regions(region, fault, _) => plan::region_faults(&nodes, region.as_ref(), &fault),
            _ => plan::node_faults(spec.clone(), &nodes).ok()?,
        };
        wanted.retain(|(name, _)| self.nodes.iter().any(|node| node.node == *name && node.responds));

        let mut lasting: BTreeMap<u64, Vec<(NodeName, Fault)>> = BTreeMap::new();
        for part in self.faults.iter().filter(|part| part.left_ms.is_none()) {
            if let Ok(node) = part.holder.parse()
                && let Some(active) = part.on_node()
            {
                lasting.entry(part.number).or_default().push((node, active.fault));
            }
        }
        lasting.into_iter().find(|(_, parts)| *parts == wanted).map(|(number, _)| number)
    }
}

/// The state of a node's process, and how often it was killed or paused.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeFaults {
    /// The node, as `REGION/ID`.
    pub node: NodeName,
    /// The state of the node's process, such as `running` or `killed`.
    pub process: ProcessState,
    /// Whether the node is neither paused nor down.
    pub running: bool,
    /// Whether the node responded to the request for its faults.
    pub responds: bool,
    /// How often the node was killed.
    pub kills: u64,
    /// How often the node was paused.
    pub pauses: u64,
}

/// One holder's part of an active fault.
#[derive(Debug, Serialize, Deserialize)]
pub struct ActiveFault {
    /// The number with which the fault can be cleared.
    pub number: u64,
    /// The fault's kind, as in the `fault` field of a request.
    pub fault: String,
    /// A node, `endpoint`, a mock key store, or `cluster` while none of the fault's nodes is running.
    pub holder: String,
    /// A description of the fault for the user.
    pub description: String,
    /// The time since the fault was injected, in milliseconds.
    pub since_ms: u64,
    /// The time until the fault is cleared automatically, in milliseconds.
    pub left_ms: Option<u64>,
    /// How many requests, connections, bytes or disk operations the fault has affected.
    pub effect_count: u64,
    /// A description of the fault's effects for the user.
    pub effects: String,
    /// The fault's settings and counters, as `keyrum fault status --json` prints them.
    pub details: Value,
}

impl ActiveFault {
    /// The value of `holder` for API faults.
    pub const ENDPOINT: &str = "endpoint";

    /// Returns the settings and counters of a part that a node applies, or will apply when it runs again.
    pub fn on_node(&self) -> Option<ActiveNodeFault> {
        ActiveNodeFault::deserialize(&self.details).ok()
    }

    /// Returns the settings and counters of a part that the endpoint holds.
    pub fn at_endpoint(&self) -> Option<ActiveApiFault> {
        ActiveApiFault::deserialize(&self.details).ok()
    }

    fn from_node(holder: String, active: &ActiveNodeFault) -> Self {
        let details = json!(active);
        Self {
            number: active.number,
            fault: kind(&details),
            holder,
            description: active.fault.describe(),
            since_ms: active.since_ms,
            left_ms: active.left_ms,
            effect_count: active.effects.total(),
            effects: describe::node_effects(&active.effects),
            details,
        }
    }

    /// Describes a rule that no running node applies.
    fn from_rule(rule: &FaultRule, now: UnixMillis) -> Option<Self> {
        let active = ActiveNodeFault {
            number: rule.number,
            fault: rule.parts.first()?.1.clone(),
            since_ms: now.0.saturating_sub(rule.since.0),
            left_ms: rule.left_ms(now),
            effects: Effects::default(),
        };
        Some(Self::from_node("cluster".to_owned(), &active))
    }

    fn from_api(active: &ActiveApiFault) -> Self {
        Self {
            number: active.number,
            fault: "answer".to_owned(),
            holder: Self::ENDPOINT.to_owned(),
            description: describe::api_fault(active),
            since_ms: active.since_ms,
            left_ms: active.left_ms,
            // A share may spare every matching request by chance, which must not make the fault look misdirected.
            effect_count: active.answered.max(active.met.min(1)),
            effects: describe::api_effects(active),
            details: json!(active),
        }
    }

    fn from_store(active: &StoreFault) -> Self {
        let mut details = json!(active.kind());
        details["number"] = json!(active.number());
        details["since_ms"] = json!(active.since_ms());
        details["left_ms"] = json!(active.left_ms());
        details["effects"] = json!({ "calls": active.calls() });
        Self {
            number: active.number(),
            fault: kind(&details),
            holder: active.store.name().to_owned(),
            description: describe::store_fault(active.kind()),
            since_ms: active.since_ms(),
            left_ms: active.left_ms(),
            effect_count: active.calls(),
            effects: describe::store_effects(active.calls()),
            details,
        }
    }
}

fn kind(details: &Value) -> String {
    details["fault"].as_str().unwrap_or_default().to_owned()
}

/// Returns the active faults of nodes, the endpoint and the mock key stores.
pub async fn list(injector: &FaultInjector) -> Result<FaultReport, ControlError> {
    let processes = injector.cluster.processes().await?;
    let mut faults = Vec::new();
    let mut nodes = Vec::new();
    for (node, listed) in injector.list().await {
        if let Some(error) = rejection(&listed) {
            return Err(ControlError::conflict(error));
        }
        let process = processes.get(&node);
        let down = process.filter(|process| !process.is_running());
        nodes.push(NodeFaults {
            node: node.clone(),
            process: down.map_or(injector.cluster.running_state(), |p| p.condition.clone()),
            running: down.is_none(),
            responds: listed.is_ok(),
            kills: process.map_or(0, |process| process.kills),
            pauses: process.map_or(0, |process| process.pauses),
        });
        let active = listed.iter().flatten();
        faults.extend(active.map(|active| ActiveFault::from_node(node.to_string(), active)));
    }

    // A fault that no node reported is listed from its rule. An outage thus stays one while its nodes are down.
    let now = World::real().clock.now();
    for rule in injector.rules.active(now) {
        if faults.iter().all(|fault| fault.number != rule.number) {
            faults.extend(ActiveFault::from_rule(&rule, now));
        }
    }

    let api_faults = injector.api_faults(ApiFaultRequest::List).await?;
    faults.extend(api_faults.iter().map(ActiveFault::from_api));
    faults.extend(injector.stores.active()?.iter().map(ActiveFault::from_store));
    Ok(FaultReport { faults, nodes })
}

/// Clears one fault. Without a number, clears all faults, restarts killed nodes and resumes paused ones.
pub async fn heal(injector: &FaultInjector, number: Option<u64>) -> Result<HealReport, ControlError> {
    let mut report = HealReport::default();

    // Delete the rules first, so that nodes that start from here on do not inject them.
    let mut rules = injector.rules.active(World::real().clock.now());
    rules.retain(|rule| number.is_none_or(|number| number == rule.number));
    injector.rules.clear(number).map_err(FaultError::Rules)?;

    if number.is_none() && injector.cluster.has_reachable_supervisor() {
        match injector.cluster.request(Request::Heal).await? {
            Reply::Healed(healed) => report = healed,
            other => report.done.push(other.into_message().map_err(ControlError::Conflict)?),
        }
    }

    let (mut node_parts, unreachable) = clear_on_nodes(injector, number).await?;
    let api_faults = injector.api_faults(ApiFaultRequest::Clear(number)).await?;
    rules.retain(|rule| {
        !node_parts.contains_key(&rule.number) && api_faults.iter().all(|fault| fault.number != rule.number)
    });
    // An outage has parts on the nodes and a part at the endpoint. Report them together.
    let at_endpoint = Vec::from_iter(api_faults.iter().map(|fault| match node_parts.remove(&fault.number) {
        Some(parts) => describe::cleared_outage(fault, &parts),
        None => describe::cleared_in_api(fault),
    }));

    // Describe each cleared fault. The mock key stores are cleared last.
    let done = &mut report.done;
    done.extend(node_parts.iter().map(|(number, parts)| describe::cleared_on_nodes(*number, parts)));
    done.extend(rules.iter().map(|rule| describe::cleared_rule(rule.number)));
    done.extend(at_endpoint);
    let mut store_parts = injector.stores.clear(number)?;
    store_parts.sort_by_key(StoreFault::number);
    let store_faults = store_parts.chunk_by(|one, other| one.number() == other.number());
    done.extend(store_faults.map(describe::cleared_in_stores));

    // No holder had the requested fault, so list the active faults in the error.
    if let Some(number) = number
        && done.is_empty()
    {
        let active = list(injector).await?.faults;
        return Err(no_such_fault(number, &active, unreachable).into());
    }

    // Report the unreachable nodes, unless the supervisor has already explained which nodes it could not start.
    if report.failed.is_empty() {
        report.failed = unreachable;
    }
    Ok(report)
}

/// The nodes' parts of faults, grouped by fault number.
type NodeParts = BTreeMap<u64, Vec<(NodeName, ActiveNodeFault)>>;

/// Clears the nodes' parts of one fault or of all. Returns those parts, and a message for each unreachable node.
async fn clear_on_nodes(
    injector: &FaultInjector,
    number: Option<u64>,
) -> Result<(NodeParts, Vec<String>), ControlError> {
    let mut node_parts = NodeParts::new();
    let mut unreachable = Vec::new();
    let processes = injector.cluster.processes().await?;
    // A node without a process has lost its faults, so failing to reach it is not an error.
    let is_down = |node: &NodeName| processes.get(node).is_some_and(|process| process.pid.is_none());
    for (node, cleared) in injector.clear(number).await {
        match cleared {
            Ok(faults) => {
                for fault in faults {
                    let parts = node_parts.entry(fault.number).or_default();
                    parts.push((node.clone(), fault));
                }
            }
            Err(_) if number.is_some() && is_down(&node) => {}
            Err(error) => unreachable.push(format!("{node}: {error}")),
        }
    }
    Ok((node_parts, unreachable))
}

/// Returns the error for an unknown fault number, which lists the active faults and the unreachable nodes.
fn no_such_fault(number: u64, active: &[ActiveFault], unreachable: Vec<String>) -> FaultError {
    let numbers: BTreeSet<_> = active.iter().map(|fault| fault.number).collect();
    let numbers: Vec<_> = numbers.iter().map(u64::to_string).collect();
    let active_faults = if numbers.is_empty() {
        "no fault is active".to_owned()
    } else {
        format!("the active faults are {}", numbers.join(", "))
    };
    let active_faults = [vec![active_faults], unreachable].concat().join("; ");
    FaultError::NoSuchFault { number, active_faults }
}
