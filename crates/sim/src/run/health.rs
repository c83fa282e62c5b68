//! Compares the nodes' behavior with their true situation, which only the simulator knows.
//!
//! For example, a node reports whether it is ready, and the simulator knows whether a partition separates it from all
//! of its peers. A node that keeps reporting that it is ready while it is alone fails the run.
//!
//! This module gathers the inputs of these checks, whose rules are mostly in `keyrum_lab::state_checks`:
//!
//! - `elections`: a leader keeps its term while it has a healthy quorum.
//! - `ready`: a node reports its readiness truthfully.
//! - `delivery`: messages keep arriving between two healthy Regions.
//! - `due-work`: a healthy Region does its scheduled work in time.
//! - `leases`: no node is elected while an earlier leader still holds its lease.
//! - `identity-order`: a Region applies the changes to accounts, users and roles in order.
//!
//! The checks are off, and `Run::health` is `None`, during a disaster.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_consensus::{Ballot, NodeStatus};
use keyrum_lab::experiment::CheckVerdict;
use keyrum_lab::formatting::{list, millis};
use keyrum_lab::scenario::Scenario;
use keyrum_lab::scenario::effect::{ClockChange, Effect, LinkChange, NodeChange, RegionChange};
use keyrum_lab::state_checks::Finding;
use keyrum_lab::state_checks::delivery::{DeliveryCheck, LinkState};
use keyrum_lab::state_checks::due_work::{self, DueWorkCheck};
use keyrum_lab::state_checks::elections::{ElectionCheck, Observation};
use keyrum_lab::state_checks::identity_order::IdentityOrderCheck;
use keyrum_lab::state_checks::readiness::{self, ReadinessCheck, Situation};
use keyrum_types::{Clock as _, NodeId};

use super::{CHECK_EVERY_MS, Run};
use crate::cluster::NodeLocation;
use crate::network::link_faults::LinkFault;

/// The statuses of a Region's running nodes.
pub(super) type Statuses = BTreeMap<NodeLocation, NodeStatus>;

/// Leases are safe while every clock runs at more than this fraction of every other clock's rate. A lease lasts
/// this fraction of the time for which the followers promise not to vote. See `consensus/src/election/timing.rs`.
const CLOCK_RATE_RATIO_MIN: f64 = 6.0 / 7.0;

/// The state of the checks. Regions are identified by their indexes.
#[derive(Default)]
pub(super) struct HealthChecks {
    elections: BTreeMap<usize, ElectionCheck>,
    readiness: BTreeMap<NodeLocation, ReadinessCheck>,
    due_work: BTreeMap<usize, DueWorkCheck>,
    /// By sending and receiving Region.
    deliveries: BTreeMap<(usize, usize), DeliveryCheck>,
    identities: IdentityOrderCheck,
}

impl HealthChecks {
    /// Returns for how long a node's disk has certainly been hanging, or 0. The `ready` check already measures this.
    pub(super) fn hung_for_ms(&self, node: NodeLocation, now_ms: u64) -> u64 {
        self.readiness.get(&node).map_or(0, |check| check.hung_for_ms(now_ms))
    }
}

impl Run {
    fn is_in_disaster(&self) -> bool {
        self.health.is_none()
    }

    /// Runs the checks `elections`, `ready`, `due-work` and `delivery` for a Region.
    pub(super) fn check_health(&mut self, region: usize, statuses: &Statuses) -> Result<(), Finding> {
        // Take the checks out until the end, so that the methods below can borrow all of `self`.
        let Some(mut checks) = self.health.take() else {
            return Ok(());
        };
        let checked = self
            .check_elections_and_readiness(&mut checks, region, statuses)
            .and_then(|()| self.check_due_work(&mut checks, region))
            .map_err(|finding| finding.in_region(self.inventory.region(region)))
            .and_then(|()| self.check_deliveries(&mut checks, region));
        self.health = Some(checks);
        checked
    }

    fn check_elections_and_readiness(
        &self,
        checks: &mut HealthChecks,
        region: usize,
        statuses: &Statuses,
    ) -> Result<(), Finding> {
        let now_ms = self.time.ms();
        let size = self.inventory.nodes_in(region).len();
        let allowance_ms = self.scenario.as_ref().map_or(0, |scenario| millis(scenario.topology.election_allowance()));

        // Report which leader each node follows, and which nodes have no reason to leave `leader`. That is the leader
        // of the previous observation, because the check asks whether it has been deposed since.
        let elections = checks.elections.entry(region).or_default();
        let follows =
            |status: &NodeStatus| Some((status.node, Ballot { term: status.term, candidate: status.leader? }));
        let leader = elections.leader().map(|node| self.inventory.location(region, node));
        let observation = Observation {
            size,
            following: statuses.values().filter_map(follows).collect(),
            healthy: leader.map_or_default(|leader| self.healthy_around(leader, statuses)),
        };
        elections.observe(now_ms, allowance_ms, &observation)?;

        // The *stable quorum* is the nodes that have supported the leader for long enough that they must be ready.
        let quorum = elections.stable_quorum(now_ms, readiness::LIMIT_MS + allowance_ms, size).unwrap_or_default();

        // The `ready` check starts over for a node of this Region that is down, or whose clock runs at a wrong rate.
        // The latter gets a new check at every call, so no time limit expires for it while the fault lasts.
        let must_start_over = |node: &NodeLocation| !statuses.contains_key(node) || self.has_clock_rate_fault(*node);
        checks.readiness.retain(|node, _| node.region != region || !must_start_over(node));
        for (&node, status) in statuses {
            // A node is also alone if all of its peers are down.
            let mut running_peers = statuses.keys().filter(|peer| **peer != node);
            let situation = Situation {
                disk_ms: self.disk_latency_ms(node),
                is_alone: status.voters.len() > 1 && running_peers.all(|peer| self.is_partitioned(node, *peer)),
                is_in_stable_quorum: quorum.contains(&node.node),
            };
            let check = checks.readiness.entry(node).or_default();
            check.observe(now_ms, allowance_ms, status, situation)?;
        }
        Ok(())
    }

    fn check_due_work(&self, checks: &mut HealthChecks, region: usize) -> Result<(), Finding> {
        let Some(state) = self.monitors[region].state() else { return Ok(()) };
        let now_ms = self.time.ms();
        let nodes = self.inventory.nodes_in(region);
        let elections = checks.elections.entry(region).or_default();

        // A leader whose clock differs from its followers' cannot make work due.
        let is_healthy = elections.stable_quorum(now_ms, due_work::SETTLING_MS, nodes.len()).is_some()
            && !self.has_wrong_wall_clock_in(region);
        let leader = nodes.iter().find(|node| Some(node.node) == elections.leader()).unwrap_or(&nodes[0]);
        let system_time = self.machine(*leader).clock.now();
        checks.due_work.entry(region).or_default().observe(now_ms, state, system_time, is_healthy)
    }

    /// Returns the nodes that have no fault, and none on their link to the leader. Returns no node if the whole Region
    /// has a reason to lose its leader.
    fn healthy_around(&self, leader: NodeLocation, statuses: &Statuses) -> BTreeSet<NodeId> {
        let has_broken_connections = self
            .active_faults()
            .filter(|(_, injected)| injected.region == leader.region)
            .flat_map(|(_, injected)| &injected.effects)
            .any(|effect| {
                matches!(
                    effect,
                    Effect::Node(_, NodeChange::HalfOpen) | Effect::Region(_, RegionChange::ExpireCertificates)
                )
            });
        if has_broken_connections || self.is_changing_membership(leader.region) || self.instability().is_some() {
            return BTreeSet::new();
        }

        let is_healthy = |node: &NodeLocation| {
            self.has_working_disk(*node)
                && !self.has_just_lost_data(*node, leader)
                && self.disk_latency_ms(*node) == 0
                && !self.has_clock_rate_fault(*node)
                && self.link_faults.between(&node.host(), &leader.host()).count() == 0
        };
        statuses.keys().copied().filter(is_healthy).map(|node| node.node).collect()
    }

    /// Returns whether a half-open connection between two nodes has lost data since the last check. That fault ends at
    /// once, but each connection stays dead until a node has used it and given it up.
    pub(super) fn has_just_lost_data(&self, one: NodeLocation, other: NodeLocation) -> bool {
        let last_loss_ms = self.network.last_half_open_loss_ms(&one.host(), &other.host());
        last_loss_ms.is_some_and(|at_ms| at_ms + CHECK_EVERY_MS >= self.time.ms())
    }

    /// Returns whether a fault changes the rate of a node's monotonic clock.
    pub(super) fn has_clock_rate_fault(&self, node: NodeLocation) -> bool {
        let is_node = |name| self.inventory.location_of(name) == node;
        self.active_faults().flat_map(|(_, injected)| &injected.effects).any(
            |effect| matches!(effect, Effect::Node(name, NodeChange::Clock(ClockChange::Rate(_))) if is_node(name)),
        )
    }

    /// Runs the `delivery` check on the messages that the Region `from` sends to each other Region.
    fn check_deliveries(&self, checks: &mut HealthChecks, from: usize) -> Result<(), Finding> {
        for to in (0..self.monitors.len()).filter(|to| *to != from) {
            if let (Some(sender), Some(receiver)) = (self.monitors[from].state(), self.monitors[to].state()) {
                let check = checks.deliveries.entry((from, to)).or_default();
                check.observe(self.time.ms(), sender, receiver, self.link_state(from, to))?;
            }
        }
        Ok(())
    }

    /// Returns the latency between two Regions, and whether anything else may keep their messages from arriving.
    fn link_state(&self, from: usize, to: usize) -> LinkState {
        // The link between the Regions' first nodes stands for all links between them.
        let [near, far] = [from, to].map(|region| self.inventory.nodes_in(region)[0].host());
        let latencies = self.link_faults.between(&near, &far).map(|fault| match fault {
            LinkFault::Slow { by_ms, jitter_ms } => by_ms + jitter_ms,
            _ => 0,
        });

        // Any other fault than a delay between Regions counts as a disruption, even if it is in a third Region. In a
        // liveness phase, one that leaves both Regions a core only extends the limit.
        let has_other_fault = self
            .active_faults()
            .any(|(_, injected)| !matches!(injected.between_regions, Some(LinkChange::Delay { .. })));
        let window_ms = if has_other_fault { self.delivery_window_ms(from, to) } else { Some(0) };
        LinkState {
            latency_ms: latencies.max().unwrap_or(0),
            is_disrupted: window_ms.is_none()
                || self.check_membership_settled().is_err()
                || self.instability().is_some(),
            allowance_ms: self.settling_allowance_ms + window_ms.unwrap_or(0),
        }
    }

    pub(super) fn check_identity_order(&mut self) -> Result<(), Finding> {
        let Some(checks) = &mut self.health else {
            return Ok(());
        };
        let mut states = self.monitors.iter().filter_map(|monitor| monitor.state());
        states.try_for_each(|state| checks.identities.observe(state))
    }

    /// Checks that no other node holds a lease at the moment at which `winner` is elected. A client would have to write
    /// and then read within milliseconds to see the stale read that this allows.
    pub(super) fn check_leases(&self, winner: NodeLocation) -> Result<(), Finding> {
        if !self.must_leases_hold() {
            return Ok(());
        }

        let statuses = self.statuses(winner.region);
        // A winner that has exited since has no status. No term is below 0, so the check then passes.
        let term = statuses.get(&winner).map_or(0, |status| status.term);
        let Some(old) = statuses.values().find(|status| status.holds_lease && status.term < term) else {
            return Ok(());
        };

        let message = format!(
            "node {} was elected for term {term} while node {} still held its lease of term {}, so lease reads can \
             miss acknowledged writes",
            winner.node, old.node, old.term
        );
        Err(Finding::new("leases", message).in_region(winner.region_name))
    }

    /// Returns whether the `leases` check applies. It does not if faults break the assumptions of leases, or if the
    /// scenario may be meant to show a stale read, because it has a script or expects a check to fail.
    pub(super) fn must_leases_hold(&self) -> bool {
        // Compare the slowest and the fastest clock of the whole plan. A clock without a fault has the rate 1.
        let rates = || self.plan.iter().filter_map(|fault| fault.clock_rate());
        let rate_ratio = rates().fold(1.0, f64::min) / rates().fold(1.0, f64::max);
        let assumptions_hold =
            rate_ratio > CLOCK_RATE_RATIO_MIN && !self.is_in_disaster() && self.damaged_disks.is_empty();

        let expected = self.scenario.as_ref().map_or_default(Scenario::expected);
        let expects_a_failure = expected.values().any(|verdict| *verdict == CheckVerdict::False);
        let accepts_a_failure =
            self.scenario.as_ref().is_some_and(|scenario| scenario.accepts_any_verdict("linearizable"));
        let may_show_stale_read = self.script.is_some() || expects_a_failure || accepts_a_failure;

        assumptions_hold && !may_show_stale_read
    }

    /// Checks that every node of a healed Region is ready, has no joint configuration, and uses the highest feature level
    /// that all of them support.
    pub(super) fn check_ready_and_uniform(&self, region: usize) -> Result<(), Finding> {
        if self.is_in_disaster() {
            return Ok(());
        }

        let statuses = self.statuses(region);
        let common_level = statuses.values().map(|status| status.supported_feature_level).min().unwrap_or_default();
        for status in statuses.values() {
            let problem = match (status.voter_sets.unfinished_change(), &status.not_ready) {
                (Some((before, after)), _) => {
                    format!("still has a joint configuration of {{{}}} and {{{}}}", list(before), list(after))
                }
                (None, Some(why)) => format!("is not ready: {}", why.reason),
                (None, None) if status.feature_level != common_level => {
                    let (used, supported) = (status.feature_level, common_level);
                    format!("uses feature level {used}, although the highest that all nodes support is {supported}")
                }
                (None, None) => continue,
            };
            return Err(Finding::new("healed", format_args!("node {} {problem}", status.node)));
        }
        Ok(())
    }
}
