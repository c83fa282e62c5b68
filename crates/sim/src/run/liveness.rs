//! Checks that each Region makes progress while faults are active: it commits entries and compacts its logs.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use keyrum_consensus::{NodeStatus, Role};
use keyrum_lab::formatting::millis;
use keyrum_lab::state_checks::Finding;
use keyrum_lab::state_checks::log_size::{FollowerState, LogStatus};
use keyrum_lab::state_checks::served::NodeProgress;
use keyrum_types::NodeId;

use super::health::Statuses;
use super::{Run, in_region};
use crate::cluster::NodeLocation;
use crate::network::link_faults::LinkFault;
use crate::network::tcp::LATENCY_MS_MAX;

/// How long a leader's disk may hang before the `served` check requires another leader.
const HUNG_LEADER_MS_MAX: u64 = 15_000;

impl Run {
    /// Runs two checks: `log-size`, that every node keeps compacting its log, and `served`, that a connected quorum
    /// gets a leader that commits entries. The `served` check skips a Region during a membership change, which changes
    /// its quorums.
    pub(crate) fn check_liveness(&mut self) -> Result<(), Finding> {
        let (now_ms, is_stable) = (self.time.ms(), self.instability().is_none());
        for region in 0..self.monitors.len() {
            let statuses = self.statuses(region);
            let mut logs = self.log_statuses(region, &statuses);
            // A node whose timeouts run fast may keep deposing its leader, and a slow one may purge its log late.
            let has_drift = statuses.keys().any(|node| self.has_clock_rate(*node));
            if has_drift {
                logs.clear();
            }
            let progress = if is_stable && !has_drift && !self.is_changing_membership(region) {
                self.node_progress(region, &statuses)
            } else {
                BTreeMap::new()
            };
            let monitor = &mut self.monitors[region];
            let checked = monitor.served.observe(now_ms, &progress);
            let checked = checked.and_then(|()| monitor.log_size.observe(now_ms, &logs));
            checked.map_err(|finding| in_region(region, finding))?;
            self.check_health(region, &statuses)?;
        }
        Ok(())
    }

    /// Returns why the scenario's Regions cannot be expected to keep a leader, if they cannot.
    pub(crate) fn instability(&self) -> Option<String> {
        self.scenario.as_ref()?.topology.unstable_leader_reason()
    }

    pub(super) fn statuses(&self, region: usize) -> Statuses {
        let status = |location: NodeLocation| {
            let process = self.machine(location).process.borrow();
            let running = process.running.as_ref().filter(|_| process.exit.is_none())?;
            // Leases and readiness depend on the node's own clock.
            let status = self.hosts.with_clock_of(&location.host(), || running.group.status());
            Some((location, status))
        };
        let members = self.roster.nodes_in(region).into_iter();
        members.filter_map(status).collect()
    }

    /// Returns the input of the `served` check: each node's progress, and which peers it can reach.
    fn node_progress(&self, region: usize, statuses: &Statuses) -> BTreeMap<NodeId, NodeProgress> {
        let progress = |member: NodeLocation| {
            let Some(status) = statuses.get(&member) else {
                return NodeProgress::default();
            };
            let is_hung = self
                .health
                .as_ref()
                .is_some_and(|checks| checks.hung_for_ms(member, self.time.ms()) > HUNG_LEADER_MS_MAX);
            let mut progress = NodeProgress {
                is_leader: status.role == Role::Leader && !is_hung,
                last_log: status.last_log,
                committed: status.committed,
                ..NodeProgress::default()
            };
            for &other in statuses.keys() {
                // `may_reach` has the peers that an RPC might reach, and `reaches` those that it reliably does.
                if !self.is_partitioned(member, other) {
                    progress.may_reach.insert(other.node);
                }
                if let Some(delay_ms) = self.tolerable_delay_ms(member, other) {
                    progress.reaches.insert(other.node);
                    progress.delay_ms = progress.delay_ms.max(delay_ms);
                }
            }
            progress
        };
        let members = self.roster.nodes_in(region).into_iter();
        members.map(|member| (member.node, progress(member))).collect()
    }

    /// Returns how much faults delay an RPC between two nodes that waits for a disk. Returns `None` if Raft cannot
    /// rely on such an RPC, because it may fail or take more than 90% of the election timeout.
    fn tolerable_delay_ms(&self, one: NodeLocation, other: NodeLocation) -> Option<u64> {
        if !self.has_working_disk(one) || !self.has_working_disk(other) {
            return None;
        }
        let mut latency_ms = 0;
        for fault in self.link_faults.between(&one.host(), &other.host()) {
            let LinkFault::Slow { by_ms, jitter_ms } = fault else {
                return None;
            };
            latency_ms = latency_ms.max(by_ms + jitter_ms);
        }
        let delay_ms = 2 * latency_ms + self.disk_latency_ms(one).max(self.disk_latency_ms(other));
        let topology = self.scenario.as_ref().map(|scenario| &scenario.topology);
        let round_trip_ms = topology.map_or(0, |topology| topology.node_round_trip_ms);
        let timeout = self.machine(one).cluster.timing.election_timeout();
        let total_ms = delay_ms + u64::from(round_trip_ms) + 2 * LATENCY_MS_MAX;
        (total_ms <= millis(timeout) * 9 / 10).then_some(delay_ms)
    }

    /// Returns the input of the `log-size` check for each running node with a working disk.
    fn log_statuses(&self, region: usize, statuses: &Statuses) -> BTreeMap<NodeId, LogStatus> {
        let retained_entries = self.monitors[region].log_size.kept_entries();
        let log = |(&member, status): (&NodeLocation, &NodeStatus)| {
            let applied = status.applied.unwrap_or(0);
            let follower_state = |other: NodeLocation| {
                let Some(peer) = statuses.get(&other).filter(|_| !self.is_partitioned(member, other)) else {
                    return FollowerState::Unreachable;
                };
                let has_link_fault = self.link_faults.between(&member.host(), &other.host()).count() > 0;
                let lags = peer.applied.unwrap_or(0) + retained_entries < applied;
                if lags || has_link_fault || self.disk_latency_ms(other) > 0 {
                    FollowerState::CatchingUp
                } else {
                    FollowerState::CaughtUp
                }
            };
            // Only a leader reports on its followers, with the state of the one that is worst off.
            let followers = self.roster.peers_of(member);
            let followers = followers.filter(|_| status.role == Role::Leader);
            let log = LogStatus {
                applied,
                purged: status.purged.unwrap_or(0),
                keys: status.keys,
                disk_ms: self.disk_latency_ms(member),
                followers: followers.map(follower_state).max().unwrap_or_default(),
            };
            (member.node, log)
        };
        let working = |(location, _): &(&NodeLocation, _)| self.has_working_disk(**location);
        statuses.iter().filter(working).map(log).collect()
    }

    pub(super) fn is_partitioned(&self, one: NodeLocation, other: NodeLocation) -> bool {
        let (one, other) = (one.host(), other.host());
        self.link_faults.between(&one, &other).any(LinkFault::blocks_traffic)
    }

    pub(super) fn has_working_disk(&self, location: NodeLocation) -> bool {
        !self.failing_disks.contains_key(&location) && !self.damaged_disks.contains_key(&location)
    }

    /// Returns the latency that a fault adds to a node's disk.
    pub(super) fn disk_latency_ms(&self, location: NodeLocation) -> u64 {
        self.machine(location).disk_latency.ms.load(Ordering::Relaxed)
    }
}
