//! Translates a planned fault into [`Effect`]s, for real and simulated nodes alike. This module does no I/O.
//!
//! An action says what to do, and the targets say where. For example, the action `StopRegion` with the target us-east-1
//! becomes one [`Effect::Stop`] that lists the nodes which are members of us-east-1 at that moment.

use keyrum_control::discovery::leader::OrLeader;
use keyrum_control::faults::{self, FaultSpec, MockStore, OutageMode};
use keyrum_control::logical_ids::KeyName;
use keyrum_endpoint::api_faults::{ApiFault, ApiFaultInjection};
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Fault, FaultScope, NodeOrRegion, PartitionShape};

use super::FaultPlan;
use super::effect::{Effect, Link, LinkChange};
use super::fault_plan::{Action, Answer, NodeOrder, Traffic};
use super::fault_targets::{id_of, members_of, parse_region};

impl FaultPlan {
    /// Returns what a fault does, once its nodes are resolved. `nodes` are the members of all Regions, and `run_seed`
    /// selects the requests that an API fault affects.
    pub fn effects(&self, nodes: &[NodeName], run_seed: u64) -> Result<Vec<Effect>, String> {
        let region = self.targets.region();
        let node = self.near_node();

        let effect = match self.action.clone() {
            Action::Links { change, direction, traffic } => {
                return self.link_effects(nodes, change, direction, traffic);
            }
            Action::Partition { shape, order, cuts_clients } => {
                return self.partition_effects(nodes, shape, order, cuts_clients);
            }
            Action::Stall => {
                let traffic = if nodes.len() == 1 { Traffic::Clients(None) } else { Traffic::NodesAndClients };
                return self.link_effects(nodes, LinkChange::Hold, Direction::Both, traffic);
            }
            Action::Away(by_ms) => {
                return Ok([self.sever_region(nodes)?, vec![Effect::AdvanceClocksAtEnd(by_ms)]].concat());
            }
            Action::Outage { mode, kms_only } => return self.outage_effects(nodes, mode, kms_only),
            Action::Answer(Answer { answer, operations, key, caller, share, seed, times, after_change }) => {
                let region = self.targets.only_region();
                let share = share.unwrap_or(1.0);
                let seed = seed.unwrap_or(run_seed);
                let unfiltered = ApiFault::for_region(answer, region);
                api_effect(ApiFault { after_change, operations, key, caller, share, seed, ..unfiltered }, times)?
            }
            Action::Lag if self.targets.is_everywhere => Effect::Service(nodes.to_vec(), Fault::Lag),
            Action::Lag => Effect::Service(members_of(nodes, &region), Fault::Lag),
            Action::Hold { key, pending_rotations } => {
                let key = key.map(KeyName::into_real).transpose()?;
                Effect::Service(nodes.to_vec(), Fault::Hold { key, pending_rotations })
            }
            Action::KeyStore(fault, Some(only)) if !fault.applies_to(only == MockStore::Hsm) => {
                return Err("this fault does not apply to that key store; omit --only".to_owned());
            }
            Action::KeyStore(fault, only) => Effect::KeyStore(fault, only),
            Action::Stop(how) => Effect::Stop(vec![node], how),
            Action::StopRegion(how) => Effect::Stop(members_of(nodes, &region), how),
            Action::Node(change) => Effect::Node(node, change),
            Action::Region(change) => Effect::Region(region, change),
        };
        Ok(vec![effect])
    }

    /// Returns whether a node that joins later gets its own part of the fault. A shape has no place for it.
    pub fn covers_later_nodes(&self) -> bool {
        self.is_rule && !matches!(self.action, Action::Partition { .. })
    }

    /// Returns the target node. Its ID is 0, which no node has, if the fault has no node or is not resolved yet.
    fn near_node(&self) -> NodeName {
        NodeName { region: self.targets.region(), id: self.targets.node_id().unwrap_or_default() }
    }

    /// Returns the near end, followed by the far end if the fault has one.
    fn ends(&self) -> Vec<OrLeader<NodeOrRegion>> {
        let near = NodeOrRegion { region: self.targets.region(), node: self.targets.node_id() };
        let far = self.targets.far_end.as_ref();
        let far = far.map(|far| NodeOrRegion { region: parse_region(&far.region), node: id_of(far.node) });
        [near].into_iter().chain(far).map(OrLeader::Named).collect()
    }

    /// Returns the effects of a change to the links between the fault's ends.
    fn link_effects(
        &self,
        nodes: &[NodeName],
        change: LinkChange,
        direction: Direction,
        traffic: Traffic,
    ) -> Result<Vec<Effect>, String> {
        let (clients, client) = match traffic {
            Traffic::Clients(only) => (true, only),
            Traffic::Nodes | Traffic::NodesAndClients => (false, None),
        };
        let selection = FaultSpec::Cut { targets: self.ends(), direction, clients, shape: None };
        let mut effects = change_links(selection, nodes, change, client)?;

        if traffic == Traffic::NodesAndClients {
            effects.push(change_client_links(self.near_node(), change, direction));
        }
        Ok(effects)
    }

    /// Returns the effects that partition the fault's Region from all others.
    fn sever_region(&self, nodes: &[NodeName]) -> Result<Vec<Effect>, String> {
        self.link_effects(nodes, LinkChange::Cut, Direction::Both, Traffic::Nodes)
    }

    /// Returns the effects that partition the Region's nodes into a shape.
    fn partition_effects(
        &self,
        nodes: &[NodeName],
        shape: PartitionShape,
        order: NodeOrder,
        cuts_clients: bool,
    ) -> Result<Vec<Effect>, String> {
        let region = self.targets.region();
        let target = self.near_node();
        let mut members = members_of(nodes, &region);
        let size = members.len();

        // Give each node its position in the shape.
        match order {
            NodeOrder::ById => {}
            NodeOrder::TargetFirst => members.sort_by_key(|node| *node != target),
            NodeOrder::Rotated => {
                let position = members.iter().position(|node| *node == target);
                members.rotate_left(position.unwrap_or(0));
                if shape == PartitionShape::Bridge {
                    members.rotate_right(size / 2);
                }
            }
        }

        // A shape applies to one Region. If the target node does not select a position, pass the ends on as they are
        // written, so that a node or a second end is rejected as on the command line.
        let whole_region = OrLeader::Named(NodeOrRegion { region, node: None });
        let targets = if order == NodeOrder::ById { self.ends() } else { vec![whole_region] };
        let selection = FaultSpec::Cut { targets, direction: Direction::Both, clients: false, shape: Some(shape) };
        let mut effects = change_links(selection, &members, LinkChange::Cut, None)?;

        if cuts_clients {
            let minority = members.into_iter().take((size - 1) / 2);
            effects.extend(minority.map(|node| change_client_links(node, LinkChange::Cut, Direction::Both)));
        }
        Ok(effects)
    }

    /// Returns the effects of an outage: on the links to other Regions, on the Region's nodes, and on the endpoint.
    fn outage_effects(&self, nodes: &[NodeName], mode: OutageMode, kms_only: bool) -> Result<Vec<Effect>, String> {
        let members = members_of(nodes, &self.targets.region());
        let has_other_regions = members.len() < nodes.len();
        let mut effects = if has_other_regions { self.sever_region(nodes)? } else { Vec::new() };

        let mut api_fault = ApiFault::for_region(mode.api_effect(), Some(self.targets.region()));
        api_fault.operations = vec![if kms_only { "kms:*" } else { "*" }.to_owned()];
        effects.push(Effect::Service(members, Fault::Outage { kms_only }));
        effects.push(api_effect(api_fault, None)?);
        Ok(effects)
    }
}

/// Validates an API fault that affects at most `times` requests, and returns its effect.
fn api_effect(fault: ApiFault, times: Option<u64>) -> Result<Effect, String> {
    fault.check().map_err(|error| error.to_string())?;
    Ok(Effect::Api(ApiFaultInjection { number: 1, fault, times, for_ms: None }))
}

/// Applies a change to the links that `keyrum fault` would cut for `selection`. `client` selects one client host.
fn change_links(
    selection: FaultSpec,
    nodes: &[NodeName],
    change: LinkChange,
    client: Option<usize>,
) -> Result<Vec<Effect>, String> {
    let parts = faults::node_faults(selection, nodes).map_err(|error| error.cause())?;
    let to_effect = |(node, part)| {
        let (with, direction) = Fault::links(&part).ok_or("this is not a network fault")?;
        Ok(Effect::Link(Link { node, scope: with.clone(), client, direction, change }))
    };
    parts.into_iter().map(to_effect).collect()
}

/// Applies a change to the links between a node and all clients.
fn change_client_links(node: NodeName, change: LinkChange, direction: Direction) -> Effect {
    Effect::Link(Link { node, scope: FaultScope::Clients, client: None, direction, change })
}
