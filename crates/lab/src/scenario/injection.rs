//! Translates a scenario's fault into the faults of `keyrum fault`, for real and simulated nodes alike.
//!
//! One fault of a scenario, such as a partition, becomes several *parts*, each of which one node applies to its own
//! connections or disk.

use std::collections::BTreeSet;

use keyrum_control::discovery::leader::OrLeader;
use keyrum_control::faults::{self, FaultSpec, OutageMode};
use keyrum_endpoint::api_faults::{ApiFault, ApiFaultEffect, ApiFaultInjection};
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Fault, FaultScope, NodeOrRegion, PartitionShape};
use keyrum_types::{NodeId, Region};

use super::{FaultKind, FaultPlan, NodeChoice, Origin, REGIONS, Setting};
use crate::experiment::FaultWindow;
use crate::formatting::millis;
use crate::node_choice::next_node;

impl FaultPlan {
    /// Returns the fault's Region. The planner sets one for every fault that does not wait for an event.
    pub fn region(&self) -> Region {
        let name = self.region.as_deref().unwrap_or(REGIONS[0]);
        name.parse()
            .expect("Region names were validated when the scenario was parsed")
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
        self.kind.settings().contains(&Setting::Node) && self.between_regions != Some(true)
    }

    /// Returns a copy of the fault with node IDs in place of roles, given the current members and leader of its Region.
    /// If a random fault names a node that was removed, the next node is chosen instead.
    pub fn resolve_nodes(&self, nodes: &[NodeId], leader: Option<NodeId>) -> Result<Self, String> {
        let mut resolved = self.clone();
        if !self.has_node() {
            return Ok(resolved);
        }
        let node = match self.node.unwrap_or(NodeChoice::Leader) {
            NodeChoice::Number(removed)
                if self.origin == Origin::Random && !nodes.contains(&removed) =>
            {
                next_node(nodes, removed)
            }
            choice => choice.select_from(nodes, leader)?,
        };
        let peer = match self.peer {
            Some(peer) => Some(peer.select_from(nodes, leader)?),
            None => (self.kind == FaultKind::CutPair).then(|| next_node(nodes, node)),
        };
        (resolved.node, resolved.peer) =
            (Some(NodeChoice::Number(node)), peer.map(NodeChoice::Number));
        Ok(resolved)
    }

    /// Returns the record of a fault that starts at `from_us`. Its nodes must already be resolved.
    pub fn window(&self, from_us: u64) -> FaultWindow {
        FaultWindow {
            kind: self.kind.name().into(),
            description: self.to_string(),
            region: Some(self.region().to_string()),
            nodes: Vec::from_iter(self.node_id()),
            from_us,
            scheduled: self.origin != Origin::Random,
            ..FaultWindow::default()
        }
    }

    /// Returns each node's part of a network or disk fault whose nodes are resolved, and nothing for other kinds.
    /// `nodes` are the members of all Regions. For `repeat` and `reorder`, each part is a loss fault that only
    /// specifies the affected links and the share.
    pub fn node_faults(&self, nodes: &[NodeName]) -> Result<Vec<(NodeName, Fault)>, String> {
        let region = self.region();
        // A partition shape puts the first nodes into its minority, and makes the middle node its bridge. Rotate the
        // nodes so that the target node has that position.
        let mut ordered_nodes: Vec<NodeName> = nodes
            .iter()
            .filter(|node| node.region == region)
            .cloned()
            .collect();
        let target_index = ordered_nodes
            .iter()
            .position(|node| Some(node.id) == self.node_id())
            .unwrap_or(0);
        ordered_nodes.rotate_left(target_index);
        let region_size = ordered_nodes.len();
        if self.kind == FaultKind::Bridge {
            ordered_nodes.rotate_right(region_size / 2);
        }
        let mut specs = match self.kind {
            // A single node has no other nodes to be cut off from, and a single Region has no other Regions.
            FaultKind::Stall if nodes.len() == 1 => Vec::new(),
            FaultKind::Outage if nodes.len() == region_size => Vec::new(),
            _ => self.fault_specs()?,
        };
        // Also cut the clients off from the target node, or from the whole minority.
        if self.clients == Some(true)
            || matches!(self.kind, FaultKind::Stall | FaultKind::CutClient)
        {
            let count = if self.kind == FaultKind::Minority {
                (region_size - 1) / 2
            } else {
                1
            };
            let cut_from_clients = ordered_nodes.iter().take(count);
            specs.extend(cut_from_clients.map(|node| FaultSpec::Cut {
                targets: vec![self.target_in_region(Some(node.id))],
                direction: self.direction.unwrap_or_default(),
                clients: true,
                shape: None,
            }));
        }
        // Split each command into the parts of the individual nodes.
        ordered_nodes.extend(nodes.iter().filter(|node| node.region != region).cloned());
        let parts = specs
            .into_iter()
            .map(|spec| faults::node_faults(spec, &ordered_nodes));
        Ok(parts
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| error.to_string())?
            .concat())
    }

    /// Expresses the fault as the equivalent `keyrum fault` commands, apart from those that cut off clients.
    fn fault_specs(&self) -> Result<Vec<FaultSpec>, String> {
        let targets = self.targets();
        let direction = self.direction.unwrap_or_default();
        let partition = |targets, shape| FaultSpec::Cut {
            targets,
            direction,
            clients: false,
            shape,
        };
        let node = OrLeader::Named(NodeName {
            region: self.region(),
            id: self.node_id().unwrap_or_default(),
        });
        let shaped = |shape| vec![partition(vec![self.target_in_region(None)], Some(shape))];
        Ok(match self.kind {
            FaultKind::Isolate
            | FaultKind::OneWay
            | FaultKind::Stall
            | FaultKind::CutPair
            | FaultKind::CutCourier
            | FaultKind::Sever
            | FaultKind::Delay
            | FaultKind::Away
            | FaultKind::Outage => {
                vec![partition(targets, None)]
            }
            FaultKind::Halves => shaped(PartitionShape::Halves),
            FaultKind::Minority => shaped(PartitionShape::Minority),
            FaultKind::Bridge => shaped(PartitionShape::Bridge),
            FaultKind::Ring => shaped(PartitionShape::Ring),
            FaultKind::Slow | FaultKind::Distant => vec![FaultSpec::Delay {
                targets,
                direction,
                clients: false,
                by_ms: self.latency_ms(),
                jitter_ms: 0,
            }],
            FaultKind::Lose | FaultKind::Repeat | FaultKind::Reorder => vec![FaultSpec::Lose {
                targets,
                direction,
                clients: false,
                share: self.share(),
            }],
            FaultKind::Bandwidth => {
                let bits_per_second = self.rate.ok_or("this fault requires `rate`")?;
                vec![FaultSpec::Bandwidth {
                    targets,
                    direction,
                    clients: false,
                    bits_per_second,
                }]
            }
            FaultKind::SyncFails => vec![FaultSpec::SyncFails {
                node,
                after: self.after_syncs.unwrap_or(0),
            }],
            FaultKind::DiskFull => vec![FaultSpec::DiskFull { node, after: 0 }],
            FaultKind::SlowDisk => vec![FaultSpec::SlowDisk {
                node,
                by_ms: self.latency_ms(),
            }],
            _ => Vec::new(),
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
        OrLeader::Named(NodeOrRegion {
            region: self.region(),
            node,
        })
    }

    /// Returns `percent` as a fraction, which is 1 by default.
    fn share(&self) -> f64 {
        self.percent.unwrap_or(100) as f64 / 100.0
    }

    /// Returns the API fault that the endpoint injects for an `answer` or `outage` fault, and `None` for other kinds.
    /// `number` is its fault number, and `seed` determines which requests it affects.
    pub fn api_fault(&self, number: u64, seed: u64) -> Result<Option<ApiFaultInjection>, String> {
        let answer = match (self.kind, self.answer.as_deref()) {
            (FaultKind::Outage, _) => OutageMode::Unavailable.api_effect(),
            (_, None) => return Ok(None),
            (_, Some("silence")) => ApiFaultEffect::Silence,
            (_, Some(answer)) => {
                match answer.strip_prefix("slow=").map(humantime::parse_duration) {
                    Some(Ok(by)) => ApiFaultEffect::SlowMs(millis(by)),
                    Some(Err(error)) => {
                        return Err(format!("invalid duration in `answer` {answer:?}: {error}"));
                    }
                    None => ApiFaultEffect::Error(answer.to_owned()),
                }
            }
        };
        let fault = ApiFault {
            after_change: self.after_change.unwrap_or(false),
            operations: self.operations.clone().unwrap_or_default(),
            share: self.share(),
            seed,
            ..ApiFault::for_region(answer, Some(self.region()))
        };
        fault.check().map_err(|error| error.to_string())?;
        Ok(Some(ApiFaultInjection {
            number,
            fault,
            times: self.times,
            for_ms: None,
        }))
    }
}

/// Returns the links between `nodes` that the parts of a fault block, for [`FaultWindow::cut_links`].
pub fn cut_links(parts: &[(NodeName, Fault)], nodes: &[NodeName]) -> BTreeSet<(String, String)> {
    let mut links = BTreeSet::new();
    for (node, part) in parts {
        let Fault::Cut { with, direction } = part else {
            continue;
        };
        let others = nodes.iter().filter(|other| *other != node);
        let (near, far): (Vec<_>, Vec<_>) = others.partition(|other| other.region == node.region);
        let regions = far.iter().map(|other| other.region.to_string());
        let ends: Vec<String> = match with {
            FaultScope::Nodes => near
                .iter()
                .map(ToString::to_string)
                .chain(regions)
                .collect(),
            FaultScope::OtherRegions => regions.collect(),
            FaultScope::These(ends) => ends.iter().map(ToString::to_string).collect(),
            FaultScope::Clients => Vec::new(),
        };
        for end in ends {
            if *direction != Direction::In {
                links.insert((node.to_string(), end.clone()));
            }
            if *direction != Direction::Out {
                links.insert((end, node.to_string()));
            }
        }
    }
    links
}
