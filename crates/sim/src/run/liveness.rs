//! Checks that each Region makes progress while faults are active: it commits entries and compacts its logs.
//!
//! Progress is required only where the faults allow it. For example, if a partition isolates one of three nodes, the
//! other two are a *connected quorum*, and must get a leader that commits entries. If one of those two also has a
//! failing disk, nothing is required. This module derives from the active faults which nodes can reach each other. The
//! checks in `keyrum_lab::state_checks` measure how long progress takes.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use keyrum_consensus::{NodeStatus, Role};
use keyrum_lab::formatting::millis;
use keyrum_lab::scenario::effect::{Effect, RegionChange};
use keyrum_lab::state_checks::Finding;
use keyrum_lab::state_checks::log_size::{FollowerState, LogStatus};
use keyrum_lab::state_checks::served::NodeProgress;
use keyrum_types::{LogIndex, NodeId};

use super::Run;
use super::health::Statuses;
use crate::cluster::NodeLocation;
use crate::network::link_faults::LinkFault;
use crate::network::tcp::LATENCY_MS_MAX;

/// How long a leader's disk may hang before the `served` check requires another leader.
const HUNG_LEADER_MS_MAX: u64 = 15_000;

impl Run {
    /// Runs two checks: `log-size`, that every node keeps compacting its log, and `served`, that a connected quorum
    /// gets a leader that commits entries. The `served` check skips a Region during a membership change, which changes
    /// its quorums. Also runs the periodic checks of `health.rs`: of elections, readiness and delivery between Regions.
    pub(crate) fn check_liveness(&mut self) -> Result<(), Finding> {
        let now_ms = self.time.ms();
        let is_stable = self.instability().is_none();
        for region in 0..self.monitors.len() {
            let statuses = self.statuses(region);

            // Gather the inputs. An empty one exempts the Region from a check. Both are empty while a fault changes the
            // rate of a node's clock: a fast node may keep deposing its leader, and a slow one may purge its log late.
            let has_clock_rate_fault = statuses.keys().any(|node| self.has_clock_rate_fault(*node));
            let logs = if has_clock_rate_fault { BTreeMap::new() } else { self.log_statuses(&statuses) };
            let must_serve = is_stable
                && !has_clock_rate_fault
                && !self.is_changing_membership(region)
                && !self.has_expired_certificates(region);
            let progress = if must_serve { self.progress_by_node(region, &statuses) } else { BTreeMap::new() };

            // Pass them to the checks, which the Region's monitor keeps between calls.
            let in_region = |finding: Finding| finding.in_region(self.inventory.region(region));
            let monitor = &mut self.monitors[region];
            monitor.served.observe(now_ms, &progress).map_err(in_region)?;
            monitor.log_size.observe(now_ms, &logs).map_err(in_region)?;
            self.check_health(region, &statuses)?;
        }
        Ok(())
    }

    /// Returns whether a Region's certificates have expired. Its nodes can then open no connection, which an election
    /// needs.
    pub(super) fn has_expired_certificates(&self, region: usize) -> bool {
        self.active_faults()
            .filter(|(_, injected)| injected.region == region)
            .flat_map(|(_, injected)| &injected.effects)
            .any(|effect| matches!(effect, Effect::Region(_, RegionChange::ExpireCertificates)))
    }

    /// Returns why the scenario's Regions cannot be expected to keep a leader, if they cannot.
    pub(crate) fn instability(&self) -> Option<String> {
        self.scenario.as_ref()?.topology.unstable_leader_reason()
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

    /// Returns the input of the `served` check for each member of a Region.
    fn progress_by_node(&self, region: usize, statuses: &Statuses) -> BTreeMap<NodeId, NodeProgress> {
        self.inventory
            .nodes_in(region)
            .into_iter()
            .map(|member| (member.node, self.progress(member, statuses)))
            .collect()
    }

    /// Returns a node's progress, and which peers it can reach. A node that is down reaches none.
    fn progress(&self, member: NodeLocation, statuses: &Statuses) -> NodeProgress {
        let Some(status) = statuses.get(&member) else {
            return NodeProgress::default();
        };

        // A leader whose disk hangs must transfer its leadership. If it takes too long, report it as no leader, so that
        // the `served` check requires another one.
        let hung_for_ms = self.health.as_ref().map_or(0, |checks| checks.hung_for_ms(member, self.time.ms()));
        let mut progress = NodeProgress {
            is_leader: status.role == Role::Leader && hung_for_ms <= HUNG_LEADER_MS_MAX,
            last_log: status.last_log,
            committed: status.committed,
            ..NodeProgress::default()
        };

        // `may_reach` has the nodes that an RPC might reach, and `reaches` those that it reliably does. The loop
        // includes `member` itself, because a node counts toward its own quorum.
        for &other in statuses.keys() {
            if !self.is_partitioned(member, other) {
                progress.may_reach.insert(other.node);
            }
            if let Some(delay_ms) = self.tolerable_delay_ms(member, other) {
                progress.reaches.insert(other.node);
                progress.delay_ms = progress.delay_ms.max(delay_ms);
            }
        }
        progress
    }

    /// Returns how much faults delay an RPC between two nodes that waits for a disk. Returns `None` if Raft cannot
    /// rely on such an RPC, because it may fail or take more than 90% of the election timeout.
    fn tolerable_delay_ms(&self, one: NodeLocation, other: NodeLocation) -> Option<u64> {
        if !self.has_working_disk(one) || !self.has_working_disk(other) {
            return None;
        }

        // Any link fault other than a delay makes the RPC unreliable.
        let latency_ms = self.pure_delay_ms(one, other)?;
        // The request and the response each cross the link.
        let delay_ms = 2 * latency_ms + self.disk_latency_ms(one).max(self.disk_latency_ms(other));

        // The limit also covers the time that the RPC takes without faults: the scenario's round trip, and the
        // simulated network's own latency in each direction. The result leaves that time out.
        let round_trip_ms = self.scenario.as_ref().map_or(0, |scenario| scenario.topology.node_round_trip_ms);
        let timeout = self.machine(one).cluster.timing.election_timeout();
        let total_ms = delay_ms + u64::from(round_trip_ms) + 2 * LATENCY_MS_MAX;
        (total_ms <= millis(timeout) * 9 / 10).then_some(delay_ms)
    }

    /// Returns the input of the `log-size` check for each running node whose disk works and does not hang.
    fn log_statuses(&self, statuses: &Statuses) -> BTreeMap<NodeId, LogStatus> {
        statuses
            .iter()
            .filter(|(member, _)| self.has_responsive_disk(**member))
            .map(|(member, status)| (member.node, self.log_status(*member, status, statuses)))
            .collect()
    }

    fn log_status(&self, member: NodeLocation, status: &NodeStatus, statuses: &Statuses) -> LogStatus {
        let applied = status.applied.unwrap_or(0);

        // Only a leader reports on its followers, with the greatest of their states. That is `CatchingUp`, above
        // `Unreachable`, because the leader keeps the entries that such a follower needs.
        let worst_follower = if status.role == Role::Leader {
            self.inventory
                .peers_of(member)
                .map(|follower| self.follower_state(member, applied, follower, statuses))
                .max()
        } else {
            None
        };

        LogStatus {
            applied,
            purged: status.purged.unwrap_or(0),
            keys: status.keys,
            disk_ms: self.disk_latency_ms(member),
            followers: worst_follower.unwrap_or_default(),
        }
    }

    /// Returns how well a follower keeps up with a leader that has applied its log up to `leader_applied`.
    fn follower_state(
        &self,
        leader: NodeLocation,
        leader_applied: LogIndex,
        follower: NodeLocation,
        statuses: &Statuses,
    ) -> FollowerState {
        let Some(status) = statuses.get(&follower) else {
            return FollowerState::Unreachable;
        };
        if self.is_partitioned(leader, follower) {
            return FollowerState::Unreachable;
        }

        // A follower lags if it is further behind than the entries that a node keeps after compacting its log.
        let kept_entries = self.monitors[leader.region].log_size.kept_entries();
        let lags = status.applied.unwrap_or(0) + kept_entries < leader_applied;
        let has_link_fault = self.link_faults.between(&leader.host(), &follower.host()).count() > 0;
        if lags || has_link_fault || self.disk_latency_ms(follower) > 0 {
            FollowerState::CatchingUp
        } else {
            FollowerState::CaughtUp
        }
    }

    /// Returns whether a fault blocks the traffic between two nodes, in at least one direction.
    pub(super) fn is_partitioned(&self, one: NodeLocation, other: NodeLocation) -> bool {
        self.link_faults.between(&one.host(), &other.host()).any(LinkFault::blocks_traffic)
    }

    /// Returns whether a node's disk is neither failing nor damaged. It may be slow.
    pub(super) fn has_working_disk(&self, location: NodeLocation) -> bool {
        !self.failing_disks.contains_key(&location) && !self.damaged_disks.contains_key(&location)
    }

    /// Returns whether a node's disk works, and does not hang.
    pub(super) fn has_responsive_disk(&self, location: NodeLocation) -> bool {
        self.has_working_disk(location) && !self.machine(location).disk_latency.is_hung()
    }

    /// Returns the latency that a fault adds to a node's disk.
    pub(super) fn disk_latency_ms(&self, location: NodeLocation) -> u64 {
        self.machine(location).disk_latency.ms.load(Ordering::Relaxed)
    }
}
