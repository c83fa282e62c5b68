//! The rule of a liveness phase, which the `served` check reports: while a majority can talk, its requests succeed.
//!
//! A *core* is a majority whose nodes are sound, and whose links and disks are at most as slow as the manual supports. The
//! other nodes may have any fault. The simulator sends *probes* to every node, and only their responses are judged:
//!
//! - In every [window](Delays::window_ms), some node of a core acknowledges a write.
//! - If a core has had the same leader [for a while](Delays::settling_ms), every probe at its nodes succeeds.
//!
//! For example, a leader with a round trip of 500 ms is in a core, and must serve. A leader with a link of 64 kbit/s is
//! not, but its two followers are a core, so it must commit in time or give way.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_consensus::{Ballot, PROPOSE_TIMEOUT, Timing, UNFIT_LEADER_MAX};
use keyrum_types::NodeId;

use super::Finding;
use super::served::{self, connected_quorums};
use crate::formatting::{list, millis};

const CHECK: &str = "served";

/// How long a request may wait for links and disks. The rest of its time is a margin for its other steps.
const WAITS_MS_MAX: u64 = PROPOSE_TIMEOUT.as_millis() as u64 - 500;

/// The window of a core without delays. A leader that cannot commit gives way, and the core then elects another.
const WINDOW_MS: u64 = UNFIT_LEADER_MAX.as_millis() as u64 + served::limit_ms(0);

/// How many round trips and syncs are added to the window.
const WINDOW_WAITS: u64 = 20;

/// The longest round trip and the slowest sync among some nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Delays {
    /// The round trip.
    pub round_trip_ms: u64,
    /// The sync.
    pub sync_ms: u64,
}

impl Delays {
    /// Returns for how long a core may acknowledge no write.
    pub const fn window_ms(self) -> u64 {
        WINDOW_MS + WINDOW_WAITS * (self.round_trip_ms + self.sync_ms)
    }

    /// Returns how long a core and its leader must have lasted before every probe must succeed.
    pub const fn settling_ms(self) -> u64 {
        served::limit_ms(self.round_trip_ms + self.sync_ms)
    }

    fn longest(self, other: Self) -> Self {
        Self { round_trip_ms: self.round_trip_ms.max(other.round_trip_ms), sync_ms: self.sync_ms.max(other.sync_ms) }
    }

    /// Returns whether a heartbeat returns in time, and so does a forwarded write that waits for no other.
    fn allow_progress(self, timing: Timing) -> bool {
        self.round_trip_ms <= millis(timing.election_timeout()) * 9 / 10
            && 3 * self.round_trip_ms + 2 * self.sync_ms <= WAITS_MS_MAX
    }

    /// Returns whether a write returns in time even if it waits for an earlier batch, and for the leader's lease.
    fn allow_every_write(self, timing: Timing) -> bool {
        let timeout_ms = millis(timing.election_timeout());
        let can_lease_lapse = 2 * self.round_trip_ms + millis(timing.heartbeat()) > timeout_ms;
        let lease_ms = if can_lease_lapse { 2 * timeout_ms } else { 0 };
        4 * self.round_trip_ms + 3 * self.sync_ms + lease_ms <= WAITS_MS_MAX
    }
}

/// A request that the simulator has sent to a node, and its outcome.
#[derive(Debug)]
pub struct ProbeResult {
    /// The node.
    pub node: NodeId,
    /// Whether it was a write, or a linearizable read.
    pub is_write: bool,
    /// When it was sent.
    pub sent_ms: u64,
    /// Why it failed, if it did.
    pub error: Option<String>,
}

/// What is known about a core, for as long as it has been one without interruption.
#[derive(Debug)]
struct Core {
    since_ms: u64,
    /// The longest delays since then.
    delays: Delays,
    /// When one of its nodes last acknowledged a write, or else `since_ms`.
    last_write_ms: u64,
}

/// Judges the probes of one Region.
#[derive(Debug)]
pub struct ProgressCheck {
    timing: Timing,
    /// Extra time for nodes with a long election timeout, in milliseconds.
    allowance_ms: u64,
    cores: BTreeMap<BTreeSet<NodeId>, Core>,
    /// The newest leader, and since when it leads.
    leader: Option<(Ballot, u64)>,
    /// How many probes had to succeed, and did.
    pub required_successes: u64,
}

impl ProgressCheck {
    /// Creates the check, with extra time for a long election timeout.
    pub fn new(timing: Timing, allowance_ms: u64) -> Self {
        Self { timing, allowance_ms, cores: BTreeMap::new(), leader: None, required_successes: 0 }
    }

    /// Returns the shortest window of the Region's cores, or `None` if it has no core.
    pub fn window_ms(&self) -> Option<u64> {
        self.cores.values().map(|core| core.delays.window_ms() + self.allowance_ms).min()
    }

    /// Notes the Region's cores and leader at `now_ms`, and fails if a core has acknowledged no write for too long.
    ///
    /// `delays_between` is `None` unless both nodes are sound and their link has no fault but a delay. It is also asked
    /// about a node and itself.
    pub fn observe(
        &mut self,
        now_ms: u64,
        voters: &[NodeId],
        leader: Option<Ballot>,
        delays_between: impl Fn(NodeId, NodeId) -> Option<Delays>,
    ) -> Result<(), Finding> {
        self.leader.take_if(|(known, _)| Some(*known) != leader);
        self.leader = self.leader.or(leader.map(|ballot| (ballot, now_ms)));

        let mut earlier = std::mem::take(&mut self.cores);
        for nodes in connected_quorums(voters, |one, other| delays_between(one, other).is_some()) {
            let pairs = nodes.iter().flat_map(|one| nodes.range(one..).map(move |other| (*one, *other)));
            let delays = pairs.filter_map(|(one, other)| delays_between(one, other)).reduce(Delays::longest);
            let Some(delays) = delays.filter(|delays| delays.allow_progress(self.timing)) else { continue };

            let core = earlier.remove(&nodes).unwrap_or(Core { since_ms: now_ms, delays, last_write_ms: now_ms });
            self.cores.insert(nodes, Core { delays: core.delays.longest(delays), ..core });
        }

        for (nodes, core) in &self.cores {
            let (waited_ms, limit_ms) = (now_ms - core.last_write_ms, core.delays.window_ms() + self.allowance_ms);
            if waited_ms > limit_ms {
                let message = format!(
                    "nodes {} form a quorum that can talk, but none has acknowledged a write for {waited_ms} ms; the \
                     limit is {limit_ms} ms",
                    list(nodes)
                );
                return Err(Finding::new(CHECK, message));
            }
        }
        Ok(())
    }

    /// Notes a probe that has ended by `now_ms`, and fails if it had to succeed but did not.
    pub fn record(&mut self, now_ms: u64, probe: &ProbeResult) -> Result<(), Finding> {
        if probe.is_write && probe.error.is_none() {
            let own = self.cores.iter_mut().filter(|(nodes, _)| nodes.contains(&probe.node));
            own.for_each(|(_, core)| core.last_write_ms = now_ms);
        }

        let Some((leader, led_since_ms)) = self.leader else { return Ok(()) };
        let Some((nodes, core)) = self.cores.iter().find(|(nodes, core)| {
            let settled_ms = core.since_ms.max(led_since_ms) + core.delays.settling_ms() + self.allowance_ms;
            nodes.contains(&probe.node)
                && nodes.contains(&leader.candidate)
                && core.delays.allow_every_write(self.timing)
                && probe.sent_ms >= settled_ms
        }) else {
            return Ok(());
        };

        let Some(error) = &probe.error else {
            self.required_successes += 1;
            return Ok(());
        };
        let message = format!(
            "a {} on node {} failed, although nodes {} form a quorum with round trips of up to {} ms and syncs of up to \
             {} ms, and node {} has led it for {} ms: {error}",
            if probe.is_write { "write" } else { "linearizable read" },
            probe.node,
            list(nodes),
            core.delays.round_trip_ms,
            core.delays.sync_ms,
            leader.candidate,
            now_ms - core.since_ms.max(led_since_ms),
        );
        Err(Finding::new(CHECK, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which the check first fails. Node 1 of three leads, and has links with this round trip.
    /// Each second, every node gets a write, which `succeeds` decides by its node and second.
    fn fails_at(round_trip_ms: u64, succeeds: impl Fn(NodeId, u64) -> bool) -> Option<u64> {
        let delays_between = |one, other| {
            let is_slow = one != other && (one == 1 || other == 1);
            Some(Delays { round_trip_ms: if is_slow { round_trip_ms } else { 0 }, sync_ms: 0 })
        };
        let leader = Some(Ballot { term: 1, candidate: 1 });

        let mut check = ProgressCheck::new(Timing::default(), 0);
        (0..100).find(|&second| {
            let sent_ms = second * 1_000;
            let observed = check.observe(sent_ms, &[1, 2, 3], leader, delays_between);
            let recorded = (1..=3).try_for_each(|node| {
                let error = (!succeeds(node, second)).then(String::new);
                check.record(sent_ms, &ProbeResult { node, is_write: true, sent_ms, error })
            });
            observed.and(recorded).is_err()
        })
    }

    /// Catches a slow link that excuses a failed write, and a failure that counts before the core has settled.
    #[test]
    fn a_core_with_the_leader_serves_every_write() {
        assert_eq!(fails_at(500, |_, _| true), None);
        assert_eq!(fails_at(500, |_, second| second >= 14), None);
        assert_eq!(fails_at(500, |node, second| (node, second) != (3, 14)), Some(14));
    }

    /// Catches a leader outside of every core that excuses its followers, or whose own failures count.
    #[test]
    fn a_core_without_the_leader_serves_some_writes() {
        assert_eq!(fails_at(700, |node, second| node == 2 && second % 29 == 0), None);
        assert_eq!(fails_at(700, |node, _| node == 1), Some(31));
    }
}
