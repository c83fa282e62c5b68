//! Checks that each Region makes progress while faults are active: it commits entries and compacts its logs.
//!
//! Progress is required only where the faults allow it. For example, if a partition isolates one of three nodes, the
//! other two are a *connected quorum*, and must get a leader that commits entries. If one of those two also has a
//! failing disk, nothing is required. This module derives from a [`Situation`] which nodes can reach each other. The
//! checks in `keyrum_lab::state_checks` measure how long progress takes.

use std::collections::BTreeMap;

use keyrum_consensus::{Role, UNFIT_LEADER_MAX};
use keyrum_lab::formatting::millis;
use keyrum_lab::state_checks::Finding;
use keyrum_lab::state_checks::log_size::{FollowerState, LogStatus};
use keyrum_lab::state_checks::served::NodeProgress;
use keyrum_types::{LogIndex, NodeId};

use super::Run;
use super::situation::Situation;
use crate::network::tcp::LATENCY_MS_MAX;

/// How long a leader's disk may hang before the `served` check requires another leader.
const HUNG_LEADER_MS_MAX: u64 = UNFIT_LEADER_MAX.as_millis() as u64;

impl Run {
    /// Runs two checks: `log-size`, that every node keeps compacting its log, and `served`, that a connected quorum
    /// gets a leader that commits entries. The `served` check skips a Region during a membership change, which changes
    /// its quorums. Also runs the periodic checks of `health.rs`: of elections, readiness and delivery between Regions.
    pub(crate) fn check_liveness(&mut self) -> Result<(), Finding> {
        for region in 0..self.monitors.len() {
            let situation = self.situation(region);
            self.check_region_liveness(&situation)
                .map_err(|finding| finding.in_region(self.inventory.region(region)))?;
            self.check_deliveries(&situation)?;
        }
        Ok(())
    }

    fn check_region_liveness(&mut self, situation: &Situation) -> Result<(), Finding> {
        let monitor = &mut self.monitors[situation.region];
        let health = self.health.as_mut().map(|checks| checks.regions.entry(situation.region).or_default());
        let hung_for_ms = |node| health.as_ref().map_or(0, |health| health.hung_for_ms(node, situation.now_ms));

        // Gather the inputs. An empty one exempts the Region from a check. Both are empty while a fault changes the
        // rate of a node's clock: a fast node may keep deposing its leader, and a slow one may purge its log late.
        let mut progress = BTreeMap::new();
        let mut logs = BTreeMap::new();
        if !situation.nodes.values().any(|node| node.has_clock_rate_fault) {
            logs = log_statuses(situation, monitor.log_size.kept_entries());
            if !situation.is_unstable && !situation.is_quorum_uncertain() {
                let members = situation.members.iter();
                progress.extend(members.map(|&node| (node, progress_of(situation, node, hung_for_ms(node)))));
            }
        }

        monitor.served.observe(situation.now_ms, &progress)?;
        monitor.log_size.observe(situation.now_ms, &logs)?;
        health.map_or(Ok(()), |health| health.observe(situation, monitor.state()))
    }
}

/// Returns a member's progress, and which peers it can reach. A node that is down reaches none.
fn progress_of(situation: &Situation, member: NodeId, hung_for_ms: u64) -> NodeProgress {
    let Some(node) = situation.nodes.get(&member) else {
        return NodeProgress::default();
    };

    // A leader whose disk hangs must transfer its leadership. If it takes too long, report it as no leader, so that
    // the `served` check requires another one.
    let mut progress = NodeProgress {
        is_leader: node.status.role == Role::Leader && hung_for_ms <= HUNG_LEADER_MS_MAX,
        is_giving_way: node.is_giving_way,
        last_log: node.status.last_log,
        committed: node.status.committed,
        ..NodeProgress::default()
    };

    // `may_reach` has the nodes that an RPC might reach, and `reaches` those that it reliably does. The loop
    // includes `member` itself, because a node counts toward its own quorum.
    for &other in situation.nodes.keys() {
        if !situation.link(member, other).is_partitioned {
            progress.may_reach.insert(other);
        }
        if let Some(delay_ms) = tolerable_delay_ms(situation, member, other) {
            progress.reaches.insert(other);
            progress.delay_ms = progress.delay_ms.max(delay_ms);
        }
    }
    progress
}

/// Returns how much faults delay an RPC between two running nodes that waits for a disk. Returns `None` if Raft cannot
/// rely on such an RPC, because it may fail or take more than 90% of the election timeout.
fn tolerable_delay_ms(situation: &Situation, one: NodeId, other: NodeId) -> Option<u64> {
    let [near, far] = [one, other].map(|node| &situation.nodes[&node]);
    if !near.has_working_disk || !far.has_working_disk {
        return None;
    }

    // Any link fault other than a delay makes the RPC unreliable. The request and the response each cross the link.
    let delay_ms = 2 * situation.link(one, other).pure_delay_ms? + near.disk_ms.max(far.disk_ms);

    // The limit also covers the time that the RPC takes without faults: the scenario's round trip, and the
    // simulated network's own latency in each direction. The result leaves that time out.
    let total_ms = delay_ms + situation.usual_round_trip_ms + 2 * LATENCY_MS_MAX;
    (total_ms <= millis(situation.timing.election_timeout()) * 9 / 10).then_some(delay_ms)
}

/// Returns the input of the `log-size` check for each running node whose disk works and does not hang. `kept_entries`
/// is the number of entries that a node keeps after compacting its log.
fn log_statuses(situation: &Situation, kept_entries: u64) -> BTreeMap<NodeId, LogStatus> {
    let mut logs = BTreeMap::new();
    for (&id, node) in situation.nodes.iter().filter(|(_, node)| node.has_responsive_disk) {
        let applied = node.status.applied.unwrap_or(0);

        // Only a leader reports on its followers, with the greatest of their states. That is `CatchingUp`, above
        // `Unreachable`, because the leader keeps the entries that such a follower needs.
        let mut followers = FollowerState::default();
        if node.status.role == Role::Leader {
            let oldest_kept = applied.saturating_sub(kept_entries);
            let peers = situation.members.iter().filter(|peer| **peer != id);
            followers = peers.map(|peer| follower_state(situation, id, *peer, oldest_kept)).max().unwrap_or_default();
        }

        let purged = node.status.purged.unwrap_or(0);
        logs.insert(id, LogStatus { applied, purged, keys: node.status.keys, disk_ms: node.disk_ms, followers });
    }
    logs
}

/// Returns how well a follower keeps up with its leader. It lags if it has not applied the entry `oldest_kept`.
fn follower_state(situation: &Situation, leader: NodeId, follower: NodeId, oldest_kept: LogIndex) -> FollowerState {
    let Some(node) = situation.nodes.get(&follower) else {
        return FollowerState::Unreachable;
    };

    let link = situation.link(leader, follower);
    if link.is_partitioned {
        FollowerState::Unreachable
    } else if node.status.applied.unwrap_or(0) < oldest_kept || link.has_fault || node.disk_ms > 0 {
        FollowerState::CatchingUp
    } else {
        FollowerState::CaughtUp
    }
}
