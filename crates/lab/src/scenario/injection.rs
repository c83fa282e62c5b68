//! Resolves the targets of a scenario's fault, and translates it into [`Effect`]s, for real and simulated nodes alike.

mod command;

use std::time::Duration;

use keyrum_control::discovery::leader::OrLeader;
use keyrum_control::faults::{self, FaultSpec, OutageMode};
use keyrum_control::supervisor::protocol::Corruption;
use keyrum_endpoint::api_faults::{ApiFault, ApiFaultEffect, ApiFaultInjection};
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Fault, FaultScope, NodeOrRegion, PartitionShape};
use keyrum_types::{NodeId, Region};

use super::effect::{ClockChange, DiskChange, Effect, Link, LinkChange, StopMode};
use super::{FaultKind, FaultPlan, NodeChoice, Origin, Setting, Unsynced};
use crate::experiment::FaultWindow;
use crate::node_choice::next_node;

impl FaultPlan {
    /// Returns the fault's Region. The planner sets one for every fault that does not wait for an event.
    pub fn region(&self) -> Region {
        let Some(name) = &self.region else {
            return crate::names::region(0);
        };
        name.parse().expect("Region names were validated when the scenario was parsed")
    }

    /// Returns the ID of the fault's node. A role such as `leader` has an ID only after [`Self::resolve_nodes`].
    pub fn node_id(&self) -> Option<NodeId> {
        match self.node? {
            NodeChoice::Number(node) => Some(node),
            NodeChoice::Leader | NodeChoice::Follower(_) => None,
        }
    }

    /// Returns whether the fault affects one particular node.
    pub fn has_node(&self) -> bool {
        if self.spec.is_some() {
            return self.node.is_some();
        }
        self.kind.settings().contains(&Setting::Node) && self.between_regions != Some(true)
    }

    /// Returns a copy of the fault with node IDs in place of roles, given the current members and leaders.
    /// If a random fault names a node that was removed, the next node is chosen instead.
    pub fn resolve_nodes(
        &self,
        all: &[NodeName],
        leader_of: impl Fn(&Region) -> Option<NodeId>,
    ) -> Result<Self, String> {
        let ids_of = |region: &Region| Vec::from_iter(members_of(all, region).iter().map(|node| node.id));
        let mut resolved = self.with_node_ids(|region, node| node.select_from(&ids_of(region), leader_of(region)))?;
        let (nodes, leader) = (&ids_of(&self.region()), leader_of(&self.region()));
        if !self.has_node() {
            return Ok(resolved);
        }
        let node = match self.node.unwrap_or(NodeChoice::Leader) {
            NodeChoice::Number(removed) if self.origin == Origin::Random && !nodes.contains(&removed) => {
                next_node(nodes, removed)
            }
            choice => choice.select_from(nodes, leader)?,
        };
        let peer = match self.peer {
            Some(peer) => Some(peer.select_from(nodes, leader)?),
            None => (self.kind == FaultKind::CutPair && self.spec.is_none()).then(|| next_node(nodes, node)),
        };
        (resolved.node, resolved.peer) = (Some(NodeChoice::Number(node)), peer.map(NodeChoice::Number));
        Ok(resolved)
    }

    /// Returns a copy in which each node that a fault of `keyrum fault` names has the ID that `select` returns.
    pub(super) fn with_node_ids(
        &self,
        mut select: impl FnMut(&Region, NodeChoice) -> Result<NodeId, String>,
    ) -> Result<Self, String> {
        let mut resolved = self.clone();
        if self.parties().iter().all(|(_, node)| node.is_none()) {
            return Ok(resolved);
        }
        for word in &mut resolved.words {
            let parts = word.split_once('/');
            if let Some((Ok(region), Ok(node))) = parts.map(|(region, node)| (region.parse(), node.parse())) {
                *word = format!("{region}/{}", select(&region, node)?);
            }
        }
        resolved.spec = Self::from_words(&resolved.words, self.origin)?.spec;
        Ok(resolved)
    }

    /// Returns whether the fault also covers real nodes that are down, restart or join, as a fault of `keyrum fault` that
    /// names no node does. In a released script, a kill ends a node's part of a plain `cut`.
    pub fn is_rule(&self) -> bool {
        let has_option = self.words.iter().any(|word| word.starts_with("--"));
        let is_released = self.kind == FaultKind::Sever && self.origin == Origin::Script && !has_option;
        self.spec.is_some() && !is_released && self.parties().iter().all(|(_, node)| node.is_none())
    }

    /// Returns the record of a fault that starts at `from_us`. Its nodes must already be resolved.
    pub fn window(&self, from_us: u64) -> FaultWindow {
        let is_everywhere =
            self.spec.is_some() && self.parties().is_empty() && !matches!(self.kind, FaultKind::Store(_));
        FaultWindow {
            kind: self.kind.name().into(),
            description: self.to_string(),
            region: (!is_everywhere).then(|| self.region().to_string()),
            nodes: Vec::from_iter(self.node_id()),
            from_us,
            scheduled: self.origin != Origin::Random,
            ..FaultWindow::default()
        }
    }

    /// Returns what a fault does, once its nodes are resolved. `nodes` are the members of all Regions, and `seed`
    /// selects the requests that an API fault affects.
    pub fn effects(&self, nodes: &[NodeName], seed: u64) -> Result<Vec<Effect>, String> {
        use FaultKind as Kind;
        if let Some(spec) = &self.spec {
            return self.command_effects(spec, nodes, seed);
        }
        let (region, id) = (self.region(), self.node_id().unwrap_or_default());
        let node = NodeName { region: region.clone(), id };
        let members = members_of(nodes, &region);
        let links = |change| self.link_effects(nodes, None, change);
        let shaped = |shape| self.link_effects(nodes, Some(shape), LinkChange::Cut);
        let with_partition = |effect| Ok([links(LinkChange::Cut)?, vec![effect]].concat());
        let (percent, after_syncs) = (self.percent.unwrap_or(100), self.after_syncs.unwrap_or(0));
        let (by_ms, offset_ms) = (self.latency_ms(), self.by.map_or(0, |by| by.0));
        let effect = match self.kind {
            Kind::Isolate | Kind::OneWay | Kind::CutPair | Kind::CutCourier | Kind::Sever => {
                return links(LinkChange::Cut);
            }
            Kind::Halves => return shaped(PartitionShape::Halves),
            Kind::Minority => return shaped(PartitionShape::Minority),
            Kind::Bridge => return shaped(PartitionShape::Bridge),
            Kind::Ring => return shaped(PartitionShape::Ring),
            Kind::Delay => return links(LinkChange::Hold),
            Kind::Slow | Kind::Distant => {
                return links(LinkChange::Delay { by_ms, jitter_ms: 0 });
            }
            Kind::Lose => return links(LinkChange::Lose(self.share())),
            Kind::Repeat => return links(LinkChange::Duplicate(percent)),
            Kind::Reorder => return links(LinkChange::Reorder(percent)),
            Kind::Bandwidth => {
                return links(LinkChange::Limit(self.rate.ok_or("this fault requires `rate`")?));
            }
            Kind::CutClient => self.client_links(node, LinkChange::Cut),
            Kind::Stall if nodes.len() == 1 => self.client_links(node, LinkChange::Hold),
            Kind::Stall => {
                let clients = self.client_links(node, LinkChange::Hold);
                return Ok([links(LinkChange::Hold)?, vec![clients]].concat());
            }
            Kind::Outage => {
                let api = self.api_effect(OutageMode::Unavailable.api_effect(), seed)?;
                if members.len() < nodes.len() {
                    return with_partition(api);
                }
                api
            }
            Kind::Away => return with_partition(Effect::AdvanceClocksAtEnd(self.advance_ms())),
            Kind::Answer => self.answer_effect(seed)?,
            Kind::Lag | Kind::Hold | Kind::ReadFails => {
                return Err("write this fault with the words of `keyrum fault`".to_owned());
            }
            Kind::HalfOpen => Effect::HalfOpen(node),
            Kind::CertificatesEnd => Effect::ExpireCertificates(region),
            Kind::Crash => Effect::Stop(vec![node], self.stop_mode()),
            Kind::Blackout => Effect::Stop(members, self.stop_mode()),
            Kind::Pause => Effect::Stop(vec![node], StopMode::Pause),
            Kind::LostWrites | Kind::TornWrites => {
                let how =
                    StopMode::PowerLoss { is_torn: self.kind == Kind::TornWrites, after_syncs: Some(after_syncs) };
                Effect::Stop(vec![node], how)
            }
            Kind::SyncFails => Effect::Disk(node, DiskChange::SyncFails(after_syncs)),
            Kind::DiskFull => Effect::Disk(node, DiskChange::Full(0)),
            Kind::SlowDisk => Effect::Disk(node, DiskChange::Slow(by_ms)),
            Kind::BitFlip => Effect::Corrupt(node, Corruption::Flip, None),
            Kind::Tear => Effect::Corrupt(node, Corruption::Tear, None),
            Kind::OldDisk => Effect::RestoreDisk(node),
            Kind::LostDisk => Effect::EraseDisk(node),
            Kind::ClockOff => Effect::Clock(node, ClockChange::Offset(offset_ms)),
            Kind::ClockJump => Effect::Clock(node, ClockChange::Jump(offset_ms)),
            Kind::ClockDrift => Effect::Clock(node, ClockChange::Drift(offset_ms)),
            Kind::ClockRate => Effect::Clock(node, ClockChange::Rate(self.speed.unwrap_or(1.0))),
            Kind::TimePasses if self.is_record_only => Effect::RecordClockAdvance(region, self.advance_ms()),
            Kind::TimePasses => Effect::AdvanceClock(region, self.advance_ms()),
            Kind::MemberAdded => Effect::AddMember(region),
            Kind::MemberRemoved => Effect::RemoveMember(node),
            Kind::SnapshotNow => Effect::Snapshot(node),
            Kind::PurgeNow => Effect::Purge(node),
            Kind::SecondStart => Effect::SecondStart(node),
            Kind::DomainKeyTurns => Effect::RotateDomainKey(region),
            Kind::Store(fault) => Effect::KeyStore(fault.to_key_store_fault(Duration::from_millis(by_ms)), None),
        };
        Ok(vec![effect])
    }

    /// Returns how a crash stops its nodes.
    fn stop_mode(&self) -> StopMode {
        let is_torn = match self.unsynced {
            None | Some(Unsynced::Kept) => return StopMode::Kill,
            Some(Unsynced::Lost) => false,
            Some(Unsynced::Torn) => true,
        };
        StopMode::PowerLoss { is_torn, after_syncs: None }
    }

    /// Applies a change to the links that the fault's targets, or a shape around its node, select.
    fn link_effects(
        &self,
        nodes: &[NodeName],
        shape: Option<PartitionShape>,
        change: LinkChange,
    ) -> Result<Vec<Effect>, String> {
        // A partition shape puts the first nodes into its minority, and makes the middle node its bridge. Rotate the
        // nodes so that the target node has that position.
        let region = self.region();
        let mut ordered = members_of(nodes, &region);
        let target = ordered.iter().position(|node| Some(node.id) == self.node_id());
        ordered.rotate_left(target.unwrap_or(0));
        let region_size = ordered.len();
        if shape == Some(PartitionShape::Bridge) {
            ordered.rotate_right(region_size / 2);
        }
        ordered.extend(nodes.iter().filter(|node| node.region != region).cloned());
        let selection = FaultSpec::Cut {
            targets: shape.map_or_else(|| self.targets(), |_| vec![self.target_in_region(None)]),
            direction: self.direction.unwrap_or_default(),
            clients: false,
            shape,
        };
        let mut effects = change_links(selection, &ordered, change)?;
        // Also cut the clients off from the target node, or from the whole minority.
        if self.clients == Some(true) {
            ordered.truncate(shape.map_or(1, |_| (region_size - 1) / 2));
            effects.extend(ordered.into_iter().map(|node| self.client_links(node, change)));
        }
        Ok(effects)
    }

    /// Applies a change to the links between a node and its clients.
    fn client_links(&self, node: NodeName, change: LinkChange) -> Effect {
        Effect::Link(Link {
            node,
            scope: FaultScope::Clients,
            client: self.client,
            direction: self.direction.unwrap_or_default(),
            change,
        })
    }

    /// Returns the fault's node or Region, followed by the other end of the affected links if the fault names one.
    fn targets(&self) -> Vec<OrLeader<NodeOrRegion>> {
        let other_end = match (self.peer, &self.to) {
            (Some(NodeChoice::Number(peer)), _) => Some(self.target_in_region(Some(peer))),
            (_, Some(to)) => to.parse().ok().map(OrLeader::Named),
            _ => None,
        };
        let target = self.target_in_region(self.node_id());
        [target].into_iter().chain(other_end).collect()
    }

    /// Names one node of the fault's Region, or the whole Region for `None`.
    fn target_in_region(&self, node: Option<NodeId>) -> OrLeader<NodeOrRegion> {
        OrLeader::Named(NodeOrRegion { region: self.region(), node })
    }

    /// Returns `percent` as a fraction, which is 1 by default.
    fn share(&self) -> f64 {
        self.percent.unwrap_or(100) as f64 / 100.0
    }

    /// Returns the effect of an `answer` fault.
    pub(super) fn answer_effect(&self, seed: u64) -> Result<Effect, String> {
        let text = self.answer.as_deref().unwrap_or_default();
        let answer = text.parse().map_err(|error| format!("invalid `answer` {text:?}: {error}"))?;
        self.api_effect(answer, seed)
    }

    /// Applies `answer` to the requests that the fault's settings select.
    fn api_effect(&self, answer: ApiFaultEffect, seed: u64) -> Result<Effect, String> {
        let fault = ApiFault {
            after_change: self.after_change.unwrap_or(false),
            operations: self.operations.clone().unwrap_or_default(),
            share: self.share(),
            seed,
            ..ApiFault::for_region(answer, Some(self.region()))
        };
        checked_api_effect(fault, self.times)
    }
}

/// Returns those of `nodes` that belong to a Region.
fn members_of(nodes: &[NodeName], region: &Region) -> Vec<NodeName> {
    Vec::from_iter(nodes.iter().filter(|node| node.region == *region).cloned())
}

/// Validates an API fault that affects at most `times` requests.
fn checked_api_effect(fault: ApiFault, times: Option<u64>) -> Result<Effect, String> {
    fault.check().map_err(|error| error.to_string())?;
    Ok(Effect::Api(ApiFaultInjection { number: 1, fault, times, for_ms: None }))
}

/// Applies a change to the links that a network fault of `keyrum fault` selects.
fn change_links(selection: FaultSpec, nodes: &[NodeName], change: LinkChange) -> Result<Vec<Effect>, String> {
    let parts = faults::node_faults(selection, nodes).map_err(|error| error.cause())?;
    let to_effect = |(node, part)| {
        let (with, direction) = Fault::links(&part).ok_or("this is not a network fault")?;
        Ok(Effect::Link(Link { node, scope: with.clone(), client: None, direction, change }))
    };
    parts.into_iter().map(to_effect).collect()
}
