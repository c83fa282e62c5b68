//! Compares the nodes' behavior with their true situation, which only the simulator knows. This module runs the checks
//! `elections`, `ready`, `leases`, `delivery` and `identity-order`.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_consensus::{Ballot, NodeStatus};
use keyrum_lab::experiment::CheckVerdict;
use keyrum_lab::formatting::{list, millis};
use keyrum_lab::scenario::Scenario;
use keyrum_lab::scenario::effect::{ClockChange, Effect, LinkChange};
use keyrum_lab::state_checks::Finding;
use keyrum_lab::state_checks::delivery::{DeliveryCheck, LinkState};
use keyrum_lab::state_checks::elections::{ElectionCheck, Observation};
use keyrum_lab::state_checks::identity_order::IdentityOrderCheck;
use keyrum_lab::state_checks::readiness::{self, ReadinessCheck, Situation};
use keyrum_types::NodeId;

use super::{Run, in_region};
use crate::cluster::{NodeLocation, location_of};
use crate::network::link_faults::LinkFault;

/// The statuses of a Region's running nodes.
pub(super) type Statuses = BTreeMap<NodeLocation, NodeStatus>;

/// Leases are safe while every clock runs at more than this fraction of every other clock's rate.
const CLOCK_RATE_RATIO_MIN: f64 = 6.0 / 7.0;

/// The state of the checks. Regions are identified by their indexes.
#[derive(Default)]
pub(super) struct HealthChecks {
    elections: BTreeMap<usize, ElectionCheck>,
    readiness: BTreeMap<NodeLocation, ReadinessCheck>,
    deliveries: BTreeMap<(usize, usize), DeliveryCheck>,
    identities: IdentityOrderCheck,
}

impl HealthChecks {
    /// Returns for how long a node's disk has certainly been hanging.
    pub(super) fn hung_for_ms(&self, node: NodeLocation, now_ms: u64) -> u64 {
        self.readiness.get(&node).map_or(0, |check| check.hung_for_ms(now_ms))
    }
}

impl Run {
    /// Runs the checks `elections`, `ready` and `delivery` for a Region.
    pub(super) fn check_health(&mut self, region: usize, statuses: &Statuses) -> Result<(), Finding> {
        let Some(mut checks) = self.health.take() else {
            return Ok(());
        };
        let checked = self
            .check_members(&mut checks, region, statuses)
            .map_err(|finding| in_region(region, finding))
            .and_then(|()| self.check_deliveries(&mut checks, region));
        self.health = Some(checks);
        checked
    }

    fn check_members(&self, checks: &mut HealthChecks, region: usize, statuses: &Statuses) -> Result<(), Finding> {
        let (now_ms, size) = (self.time.ms(), self.roster.nodes_in(region).len());
        let scenario = self.scenario.as_ref();
        let allowance_ms = scenario.map_or(0, |scenario| millis(scenario.topology.election_allowance()));
        let elections = checks.elections.entry(region).or_default();
        let follows =
            |status: &NodeStatus| Some((status.node, Ballot { term: status.term, candidate: status.leader? }));
        let leader = elections.leader().map(|node| NodeLocation { region, node });
        let observation = Observation {
            size,
            following: statuses.values().filter_map(follows).collect(),
            healthy: leader.map(|leader| self.healthy_around(leader, statuses)).unwrap_or_default(),
        };
        elections.observe(now_ms, allowance_ms, &observation)?;
        let quorum = elections.stable_quorum(now_ms, readiness::LIMIT_MS + allowance_ms, size).unwrap_or_default();
        checks
            .readiness
            .retain(|node, _| node.region != region || statuses.contains_key(node) && !self.has_clock_rate(*node));
        for (&node, status) in statuses {
            let mut peers = statuses.keys().filter(|peer| **peer != node);
            let situation = Situation {
                disk_ms: self.disk_latency_ms(node),
                is_alone: status.voters.len() > 1 && peers.all(|peer| self.is_partitioned(node, *peer)),
                is_in_stable_quorum: quorum.contains(&node.node),
            };
            let check = checks.readiness.entry(node).or_default();
            check.observe(now_ms, allowance_ms, status, situation)?;
        }
        Ok(())
    }

    /// Returns the nodes that have no fault, and none on their link to the leader.
    fn healthy_around(&self, leader: NodeLocation, statuses: &Statuses) -> BTreeSet<NodeId> {
        let breaks_connections = self.active_faults().any(|(_, injected)| {
            injected.region == leader.region
                && injected
                    .effects
                    .iter()
                    .any(|effect| matches!(effect, Effect::HalfOpen(_) | Effect::ExpireCertificates(_)))
        });
        if breaks_connections || self.is_changing_membership(leader.region) || self.instability().is_some() {
            return BTreeSet::new();
        }
        let is_healthy = |node: &NodeLocation| {
            self.has_working_disk(*node)
                && self.disk_latency_ms(*node) == 0
                && !self.has_clock_rate(*node)
                && self.link_faults.between(&node.host(), &leader.host()).count() == 0
        };
        statuses.keys().copied().filter(is_healthy).map(|node| node.node).collect()
    }

    /// Returns whether a fault changes the rate of a node's monotonic clock.
    pub(super) fn has_clock_rate(&self, node: NodeLocation) -> bool {
        let mut effects = self.active_faults().flat_map(|(_, injected)| &injected.effects);
        effects.any(|effect| matches!(effect, Effect::Clock(name, ClockChange::Rate(_)) if location_of(name) == node))
    }

    fn check_deliveries(&self, checks: &mut HealthChecks, from: usize) -> Result<(), Finding> {
        for to in (0..self.monitors.len()).filter(|to| *to != from) {
            if let Some((sender, receiver)) = self.monitors[from].state().zip(self.monitors[to].state()) {
                let check = checks.deliveries.entry((from, to)).or_default();
                check.observe(self.time.ms(), sender, receiver, self.link_state(from, to))?;
            }
        }
        Ok(())
    }

    fn link_state(&self, from: usize, to: usize) -> LinkState {
        let [near, far] = [from, to].map(|region| self.roster.nodes_in(region)[0].host());
        let latencies = self.link_faults.between(&near, &far).map(|fault| match fault {
            LinkFault::Slow { by_ms, jitter_ms } => by_ms + jitter_ms,
            _ => 0,
        });
        LinkState {
            latency_ms: latencies.max().unwrap_or(0),
            is_disrupted: self
                .active_faults()
                .any(|(_, injected)| !matches!(injected.between_regions, Some(LinkChange::Delay { .. })))
                || self.check_membership_settled().is_err()
                || self.instability().is_some(),
            allowance_ms: self.settling_allowance_ms,
        }
    }

    /// Runs the `identity-order` check on each Region's latest state.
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
        let term = statuses.get(&winner).map_or(0, |status| status.term);
        let Some(old) = statuses.values().find(|status| status.holds_lease && status.term < term) else {
            return Ok(());
        };
        let message = format!(
            "node {} was elected for term {term} while node {} still held its lease of term {}, so lease reads can miss \
             acknowledged writes",
            winner.node, old.node, old.term
        );
        Err(in_region(winner.region, Finding::new("leases", message)))
    }

    /// Returns whether the run stays within the assumptions of leases, and does not set out to show a stale read itself.
    fn must_leases_hold(&self) -> bool {
        let speeds = || self.plan.iter().filter_map(|fault| fault.speed);
        let expected = self.scenario.as_ref().map(Scenario::expected).unwrap_or_default();
        speeds().fold(1.0, f64::min) / speeds().fold(1.0, f64::max) > CLOCK_RATE_RATIO_MIN
            && self.health.is_some()
            && self.damaged_disks.is_empty()
            && self.script.is_none()
            && !expected.values().any(|verdict| *verdict == CheckVerdict::False)
    }

    /// Checks that every node of a healed Region is ready, and has no joint configuration.
    pub(super) fn check_ready_and_uniform(&self, region: usize) -> Result<(), Finding> {
        for status in self.statuses(region).values().filter(|_| self.health.is_some()) {
            let problem = match (status.voter_sets().unfinished_change(), &status.not_ready) {
                (Some((before, after)), _) => {
                    format!("still has a joint configuration of {{{}}} and {{{}}}", list(before), list(after))
                }
                (None, Some(why)) => format!("is not ready: {}", why.reason),
                (None, None) => continue,
            };
            return Err(Finding::new("healed", format_args!("node {} {problem}", status.node)));
        }
        Ok(())
    }
}
