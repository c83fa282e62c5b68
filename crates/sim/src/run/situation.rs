//! The true situation of a Region at one instant, which only the simulator knows.
//!
//! A [`Situation`] holds the facts about each node and link, such as a disk's latency or a partition. It judges nothing:
//! each check in `liveness`, `liveness_phase` and `health` has its own idea of which nodes are sound enough.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use keyrum_consensus::{NodeStatus, Timing};
use keyrum_lab::formatting::millis;
use keyrum_lab::scenario::effect::{ClockChange, Effect, NodeChange, RegionChange};
use keyrum_types::{Clock as _, NodeId, UnixMillis};

use super::{CHECK_EVERY_MS, Run};
use crate::cluster::NodeLocation;
use crate::network::link_faults::LinkFault;

/// The statuses of a Region's running nodes.
pub(super) type Statuses = BTreeMap<NodeLocation, NodeStatus>;

/// The facts about one Region.
pub(super) struct Situation {
    pub(super) now_ms: u64,
    /// The Region's index.
    pub(super) region: usize,
    /// All members, including those that are down.
    pub(super) members: Vec<NodeId>,
    /// The running nodes.
    pub(super) nodes: BTreeMap<NodeId, NodeFacts>,
    /// The links between running nodes, and from each to itself. The lower ID comes first.
    links: BTreeMap<(NodeId, NodeId), LinkFacts>,
    /// Each member's system time.
    pub(super) system_times: BTreeMap<NodeId, UnixMillis>,
    pub(super) has_wrong_wall_clock: bool,
    pub(super) is_changing_membership: bool,
    /// Whether the nodes' certificates have expired, so that they can open no connection.
    pub(super) has_expired_certificates: bool,
    /// Whether the election timeout is too short for the scenario's latency.
    pub(super) is_unstable: bool,
    pub(super) timing: Timing,
    /// Extra time for a long election timeout.
    pub(super) allowance_ms: u64,
    /// The round trip and the sync that the scenario gives the nodes without any fault.
    pub(super) usual_round_trip_ms: u64,
    pub(super) usual_sync_ms: u64,
}

/// The facts about a running node.
pub(super) struct NodeFacts {
    pub(super) status: NodeStatus,
    /// Whether it leads, but rejects writes until the others have replaced it.
    pub(super) is_giving_way: bool,
    /// Whether its disk is neither failing nor damaged. It may be slow.
    pub(super) has_working_disk: bool,
    /// Whether its disk also does not hang.
    pub(super) has_responsive_disk: bool,
    /// The latency that a fault adds to its disk.
    pub(super) disk_ms: u64,
    /// Whether a fault affects either of its clocks.
    pub(super) has_clock_fault: bool,
    /// Whether a fault changes the rate of its monotonic clock.
    pub(super) has_clock_rate_fault: bool,
    pub(super) is_half_open: bool,
    pub(super) log_bytes: u64,
    pub(super) snapshot_bytes: u64,
}

/// The facts about the link between two nodes.
#[derive(Clone, Copy)]
pub(super) struct LinkFacts {
    pub(super) has_fault: bool,
    /// Whether a fault blocks the traffic in at least one direction.
    pub(super) is_partitioned: bool,
    /// The one-way delay that faults add, or `None` if the link has any other fault.
    pub(super) pure_delay_ms: Option<u64>,
    /// Whether a half-open connection has lost data since the last check. That fault ends at once, but each connection
    /// stays dead until a node has used it and given it up.
    pub(super) has_just_lost_data: bool,
}

impl Situation {
    /// Returns the link between two running nodes.
    pub(super) fn link(&self, one: NodeId, other: NodeId) -> LinkFacts {
        self.links[&(one.min(other), one.max(other))]
    }

    /// Returns whether the Region may be unable to form a quorum, although its nodes are sound and connected.
    pub(super) fn is_quorum_uncertain(&self) -> bool {
        self.is_changing_membership || self.has_expired_certificates
    }
}

impl Run {
    /// Returns the facts about a Region now.
    pub(super) fn situation(&self, region: usize) -> Situation {
        let members = self.inventory.nodes_in(region);
        let statuses = self.statuses(region);
        let mut links = BTreeMap::new();
        for &one in statuses.keys() {
            for (&other, _) in statuses.range(one..) {
                links.insert((one.node, other.node), self.link_facts(one, other));
            }
        }

        let expires_certificates = |effect: &Effect| matches!(effect, Effect::Region(name, RegionChange::ExpireCertificates) if self.inventory.index_of(name) == region);
        let topology = &self.scenario.topology;
        Situation {
            now_ms: self.time.ms(),
            region,
            members: members.iter().map(|member| member.node).collect(),
            nodes: statuses.into_iter().map(|(node, status)| (node.node, self.node_facts(node, status))).collect(),
            links,
            system_times: members.iter().map(|member| (member.node, self.machine(*member).clock.now())).collect(),
            has_wrong_wall_clock: self.has_wrong_wall_clock_in(region),
            is_changing_membership: self.is_changing_membership(region),
            has_expired_certificates: self.active_effects().any(expires_certificates),
            is_unstable: topology.unstable_leader_reason().is_some(),
            timing: topology.timing(),
            allowance_ms: millis(topology.election_allowance()),
            usual_round_trip_ms: topology.node_round_trip_ms.into(),
            usual_sync_ms: self.scenario.limits().sync_ms,
        }
    }

    /// Returns the Raft status of each running node of a Region. A node that is down or has exited has no entry.
    pub(super) fn statuses(&self, region: usize) -> Statuses {
        let mut statuses = Statuses::new();
        for location in self.inventory.nodes_in(region) {
            let process = self.machine(location).process.borrow();
            if let (Some(running), None) = (&process.running, &process.exit) {
                // Leases and readiness depend on the node's own clock.
                let status = self.hosts.with_clock_of(&location.host(), || running.group.status());
                statuses.insert(location, status);
            }
        }
        statuses
    }

    fn node_facts(&self, node: NodeLocation, status: NodeStatus) -> NodeFacts {
        let changes = Vec::from_iter(self.active_effects().filter_map(|effect| match effect {
            Effect::Node(name, change) if self.inventory.location_of(name) == node => Some(change),
            _ => None,
        }));
        let machine = self.machine(node);
        let process = machine.process.borrow();
        let group = &process.running.as_ref().expect("a node with a status is running").group;

        NodeFacts {
            status,
            is_giving_way: group.is_giving_way(),
            has_working_disk: self.has_working_disk(node),
            has_responsive_disk: self.has_working_disk(node) && !machine.disk_latency.is_hung(),
            disk_ms: machine.disk_latency.ms.load(Ordering::Relaxed),
            has_clock_fault: changes.iter().any(|change| matches!(change, NodeChange::Clock(_))),
            has_clock_rate_fault: changes
                .iter()
                .any(|change| matches!(change, NodeChange::Clock(ClockChange::Rate(_)))),
            is_half_open: changes.contains(&&NodeChange::HalfOpen),
            log_bytes: group.log_bytes(),
            snapshot_bytes: group.snapshot_bytes(),
        }
    }

    /// Returns the facts about the link between two nodes, which may be in different Regions.
    pub(super) fn link_facts(&self, one: NodeLocation, other: NodeLocation) -> LinkFacts {
        let [one, other] = [one.host(), other.host()];
        let faults = Vec::from_iter(self.link_faults.between(&one, &other));
        let last_loss_ms = self.network.last_half_open_loss_ms(&one, &other);

        LinkFacts {
            has_fault: !faults.is_empty(),
            is_partitioned: faults.iter().any(|fault| fault.blocks_traffic()),
            pure_delay_ms: faults.iter().try_fold(0, |longest_ms: u64, fault| match fault {
                LinkFault::Slow { by_ms, jitter_ms } => Some(longest_ms.max(by_ms + jitter_ms)),
                _ => None,
            }),
            has_just_lost_data: last_loss_ms.is_some_and(|at_ms| at_ms + CHECK_EVERY_MS >= self.time.ms()),
        }
    }

    /// Returns whether a node's disk is neither failing nor damaged. It may be slow.
    pub(super) fn has_working_disk(&self, location: NodeLocation) -> bool {
        !self.failing_disks.contains_key(&location) && !self.damaged_disks.contains_key(&location)
    }

    pub(super) fn active_effects(&self) -> impl Iterator<Item = &Effect> {
        self.active_faults().flat_map(|(_, injected)| &injected.effects)
    }
}
