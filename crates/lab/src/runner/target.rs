//! Which Region and node a fault hits.

use keyrum_control::Failure;
use keyrum_control::faults::FaultInjector;
use keyrum_peers::NodeName;
use keyrum_types::{NodeId, Region};

use super::watch::Observations;
use crate::scenario::{FaultPlan, NodeChoice, Setting};

/// A Region's node with the id after the greatest.
pub(super) fn next_node(injector: &FaultInjector, region: &Region) -> NodeName {
    let ids = injector.of(region).into_iter().map(|node| node.id);
    NodeName {
        region: region.clone(),
        id: ids.max().unwrap_or(0) + 1,
    }
}

/// What a fault hits.
pub(super) struct Target {
    pub(super) region: Region,
    /// `None` if it hits no single node, or nobody leads.
    pub(super) node: Option<NodeName>,
}

impl Target {
    pub(super) fn of(
        injector: &FaultInjector,
        fault: &FaultPlan,
        first: &Region,
        seen: &Observations,
    ) -> Result<Self, Failure> {
        let region = match &fault.region {
            Some(name) => name.parse()?,
            None => first.clone(),
        };
        let takes_node = fault.kind.settings().contains(&Setting::Node);
        let name = |id: NodeId| NodeName {
            region: region.clone(),
            id,
        };
        let leader = seen.leader(region.as_str()).map(name);
        let node = match fault.node {
            _ if !takes_node || fault.between_regions == Some(true) => None,
            Some(NodeChoice::Number(id)) => Some(name(id)),
            None | Some(NodeChoice::Leader) => leader,
            Some(NodeChoice::Follower) => {
                let target = Self {
                    region: region.clone(),
                    node: None,
                };
                leader.map(|leader| target.after(injector, &leader))
            }
        };
        Ok(Self { region, node })
    }

    pub(super) fn in_words(&self, fault: &FaultPlan) -> String {
        let hit = match &self.node {
            Some(node) => node.to_string(),
            None => self.region.to_string(),
        };
        let lasts = fault
            .lasts
            .map(|lasts| format!(" for {}", humantime::format_duration(lasts)));
        format!("{} of {hit}{}", fault.kind, lasts.unwrap_or_default())
    }

    pub(super) fn leader(&self, seen: &Observations) -> Result<NodeName, &'static str> {
        let id = seen.leader(self.region.as_str());
        let id = id.ok_or("the Region currently has no leader")?;
        Ok(NodeName {
            region: self.region.clone(),
            id,
        })
    }

    pub(super) fn next_node(&self, injector: &FaultInjector) -> NodeName {
        next_node(injector, &self.region)
    }

    /// The Region's nodes with this one first, and with it in the middle.
    pub(super) fn first(&self, injector: &FaultInjector, node: &NodeName) -> Vec<NodeName> {
        let mut nodes = injector.of(&self.region);
        nodes.retain(|other| other != node);
        nodes.insert(0, node.clone());
        nodes
    }

    pub(super) fn in_the_middle(&self, injector: &FaultInjector, node: &NodeName) -> Vec<NodeName> {
        let mut nodes = injector.of(&self.region);
        nodes.retain(|other| other != node);
        nodes.insert(nodes.len().div_ceil(2), node.clone());
        nodes
    }

    pub(super) fn after(&self, injector: &FaultInjector, node: &NodeName) -> NodeName {
        let nodes = injector.of(&self.region);
        let place = nodes.iter().position(|other| other == node).unwrap_or(0);
        nodes[(place + 1) % nodes.len()].clone()
    }
}
