//! Describes where a planned fault applies, and resolves roles such as `leader` to node IDs.
//!
//! A fault has up to two targets. In `cut us-east-1/leader eu-west-1`, the *near end* is the leader of us-east-1, and
//! the *far end* is all of eu-west-1. Only a fault on links has a far end. If just one end is a node, it is the near
//! end.
//!
//! The targets become definite in two steps:
//!
//! 1. A fault that names no Region gets the first one, or that of the event for which it waits.
//! 2. When the fault is injected, [`FaultPlan::resolve_nodes`] replaces each role with the node that has it then.

use keyrum_control::discovery::leader::OrLeader;
use keyrum_peers::NodeName;
use keyrum_peers::faults::NodeOrRegion;
use keyrum_types::{NodeId, Region};

use super::fault_plan::Word;
use super::{FaultKind, FaultPlan, NodeChoice, Origin};
use crate::names::REGIONS;
use crate::node_choice::next_node;

/// The error for a fault whose two ends are the same.
const SAME_TARGETS: &str =
    "its two targets are the same; for the links inside a Region, name a node, or two different ones";

/// The words for the Region and the node of the event for which a fault waits.
pub(super) const EVENT_REGION: &str = "event-region";
pub(super) const EVENT_NODE: &str = "event-node";

/// The grammar of `keyrum fault` knows no events, so it gets this Region and this role in place of those two words.
const REGION_PLACEHOLDER: &str = "event-region-0";
const NODE_PLACEHOLDER: NodeChoice = NodeChoice::Follower(u8::MAX);

/// A Region, or one of its nodes.
pub(super) type Party = (Region, Option<NodeChoice>);

/// The targets of a fault. Regions are plain names, because they are checked against the topology only after parsing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Targets {
    /// The Region of the near end, once it is known.
    pub region: Option<String>,
    /// The node of the near end. If the fault `has_node`, `None` stands for the event's node, or else for the leader.
    pub(super) node: Option<NodeChoice>,
    /// The other end of the affected links. `None` stands for all other nodes, or all other Regions.
    pub(super) far_end: Option<FarEnd>,
    /// Whether the near end is one node, instead of a whole Region.
    pub(super) has_node: bool,
    /// Whether the fault affects all Regions, whatever `region` is.
    pub(super) is_everywhere: bool,
}

/// The far end of a fault on links: a Region, or one of its nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FarEnd {
    pub(super) region: String,
    pub(super) node: Option<NodeChoice>,
}

/// One of a fault's two targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Near,
    Far,
}

impl Targets {
    /// Returns the targets that up to two parties name, the first of which is the near end.
    pub(super) fn of(parties: &[Party]) -> Result<Self, String> {
        let mut targets = Self { region: None, node: None, far_end: None, has_node: false, is_everywhere: false };
        if let Some((region, node)) = parties.first() {
            targets.region = (region.as_str() != REGION_PLACEHOLDER).then(|| region.to_string());
            targets.node = node.filter(|node| *node != NODE_PLACEHOLDER);
            targets.has_node = node.is_some();
        }

        if let [near, far @ (region, node)] = parties {
            if near == far {
                return Err(SAME_TARGETS.to_owned());
            }
            if region.as_str() == REGION_PLACEHOLDER || *node == Some(NODE_PLACEHOLDER) {
                return Err("an event can supply only the first target, and a node if either target is one".to_owned());
            }
            targets.far_end = Some(FarEnd { region: region.to_string(), node: *node });
        }
        Ok(targets)
    }

    /// Returns the end whose node a word such as `us-east-1/leader` names.
    pub(super) fn end_of_node(&self, word: &str) -> Option<End> {
        let (region, node) = word.split_once('/')?;
        let name = format!("{region}/{}", node.parse::<NodeChoice>().ok()?);
        [End::Near, End::Far].into_iter().find(|end| self.name(*end).as_ref() == Some(&name))
    }

    /// Returns the Region of the near end, or a placeholder as long as none is known. Every fault has its Region by the
    /// time it is injected.
    pub fn region(&self) -> Region {
        parse_region(self.region.as_deref().unwrap_or(REGIONS[0]))
    }

    /// Returns the Region of the near end, or `None` if the fault affects all Regions.
    pub(super) fn only_region(&self) -> Option<Region> {
        (!self.is_everywhere).then(|| self.region())
    }

    /// Returns the Region of the far end, if it differs from that of the near end.
    pub fn other_region(&self) -> Option<&str> {
        let far_region = self.far_end.as_ref()?.region.as_str();
        (Some(far_region) != self.region.as_deref()).then_some(far_region)
    }

    /// Returns the ID of the near end. A role such as `leader` has an ID only after [`FaultPlan::resolve_nodes`].
    pub(super) fn node_id(&self) -> Option<NodeId> {
        id_of(self.node)
    }

    /// Returns whether the near end is a node that only its role identifies, so that the Region needs a leader.
    pub(crate) fn has_role(&self) -> bool {
        self.has_node && self.node_id().is_none()
    }

    /// Aims the fault at the Region of its event and, unless the fault names a node, at the event's node. A fault that
    /// names another Region keeps its targets.
    pub fn follow_event(&mut self, region: &Region, node: Option<NodeId>) {
        if self.region.as_deref().is_some_and(|own| own != region.as_str()) {
            return;
        }
        self.region = Some(region.to_string());
        if self.has_node {
            self.node = self.node.or(node.map(NodeChoice::Number));
        }
    }

    /// Returns the name of an end, such as `us-east-1/leader`, or `None` if nothing is known about it.
    pub(super) fn name(&self, end: End) -> Option<String> {
        let (region, node) = match end {
            End::Near => (self.region.as_ref(), self.node),
            End::Far => self.far_end.as_ref().map(|far| (Some(&far.region), far.node))?,
        };
        match (region, node) {
            (Some(region), Some(node)) => Some(format!("{region}/{node}")),
            (None, Some(node)) => Some(node.to_string()),
            (region, None) => region.cloned(),
        }
    }

    /// Replaces the node of each end with the ID that `select` returns for it.
    pub(super) fn select_nodes(
        &mut self,
        mut select: impl FnMut(End, &Region, NodeChoice) -> Result<NodeId, String>,
    ) -> Result<(), String> {
        if self.has_node {
            let id = select(End::Near, &self.region(), self.node.unwrap_or(NodeChoice::Leader))?;
            self.node = Some(NodeChoice::Number(id));
        }
        if let Some(FarEnd { region, node: Some(node) }) = &mut self.far_end {
            *node = NodeChoice::Number(select(End::Far, &parse_region(region), *node)?);
        }
        Ok(())
    }
}

impl FaultPlan {
    /// Gives a fault that names no Region this one, unless it will take the Region of its event. An `answer` fault
    /// for all Regions never does.
    pub(super) fn default_to_region(&mut self, first_region: &str) {
        if self.when.is_none() || self.kind == FaultKind::Answer && self.targets.is_everywhere {
            self.targets.region.get_or_insert_with(|| first_region.to_owned());
        }
    }

    /// Returns a copy of the fault with node IDs in place of roles, given the current members and leaders. A random
    /// fault moves from a removed node to the next one.
    pub fn resolve_nodes(
        &self,
        all: &[NodeName],
        leader_of: impl Fn(&Region) -> Option<NodeId>,
    ) -> Result<Self, String> {
        let ids_of = |region: &Region| Vec::from_iter(members_of(all, region).iter().map(|node| node.id));
        let may_move = self.origin == Origin::Random;

        let mut targets = self.targets.clone();
        targets.select_nodes(|end, region, choice| match (choice, ids_of(region)) {
            (NodeChoice::Number(removed), ids) if may_move && end == End::Near && !ids.contains(&removed) => {
                Ok(next_node(&ids, removed))
            }
            (choice, ids) => choice.select_from(&ids, leader_of(region)),
        })?;
        if targets.far_end.is_some() && targets.name(End::Near) == targets.name(End::Far) {
            return Err(SAME_TARGETS.to_owned());
        }

        // A pair that names only one node includes the next one.
        if let (FaultKind::CutPair, Some(id), None) = (self.kind, targets.node_id(), &targets.far_end) {
            let region = targets.region();
            let next = NodeChoice::Number(next_node(&ids_of(&region), id));
            targets.far_end = Some(FarEnd { region: region.to_string(), node: Some(next) });
        }

        // From now on, the description shows the IDs.
        let mut resolved = Self { targets, ..self.clone() };
        for word in &mut resolved.text {
            if let Word::Target { written, .. } = word {
                *written = None;
            }
        }
        Ok(resolved)
    }
}

/// Returns the Region and the node that a target names.
pub(super) fn party<T: Clone + Into<NodeOrRegion>>(target: &OrLeader<T>) -> Party {
    match target {
        OrLeader::Role(region, role) => (region.clone(), Some(*role)),
        OrLeader::Named(named) => {
            let NodeOrRegion { region, node } = named.clone().into();
            (region, node.map(NodeChoice::Number))
        }
    }
}

/// Returns whether an event supplies a part of this target, as in `event-node` or `event-region/leader`.
pub(crate) fn is_event_target(word: &str) -> bool {
    word.split('/').any(|segment| segment == EVENT_REGION || segment == EVENT_NODE)
}

/// Returns a word with placeholders for what an event supplies, which [`Targets::of`] removes again.
pub(super) fn with_placeholders(word: &str) -> String {
    if word == EVENT_NODE {
        format!("{REGION_PLACEHOLDER}/{NODE_PLACEHOLDER}")
    } else if is_event_target(word) {
        word.replace(EVENT_REGION, REGION_PLACEHOLDER).replace(EVENT_NODE, &NODE_PLACEHOLDER.to_string())
    } else {
        word.to_owned()
    }
}

/// Returns an error message with the user's words in place of their placeholders.
pub(super) fn without_placeholders(message: &str) -> String {
    let message = message.replace(&with_placeholders(EVENT_NODE), EVENT_NODE);
    message.replace(REGION_PLACEHOLDER, EVENT_REGION).replace(&NODE_PLACEHOLDER.to_string(), EVENT_NODE)
}

/// Returns those of `nodes` that belong to a Region.
pub(super) fn members_of(nodes: &[NodeName], region: &Region) -> Vec<NodeName> {
    Vec::from_iter(nodes.iter().filter(|node| node.region == *region).cloned())
}

/// Returns the ID of a node that is named by its ID.
pub(super) fn id_of(node: Option<NodeChoice>) -> Option<NodeId> {
    match node? {
        NodeChoice::Number(id) => Some(id),
        NodeChoice::Leader | NodeChoice::Follower(_) => None,
    }
}

/// Returns the Region that a target of a validated fault names.
pub(super) fn parse_region(name: &str) -> Region {
    name.parse().expect("Region names were validated when the scenario was parsed")
}
