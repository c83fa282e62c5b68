//! The `served` check: while a quorum of a Region's nodes is connected, the Region gets a leader that commits entries
//! within a bounded time. A Region with such a leader is called *served*.
//!
//! The check reads the nodes' state and not the clients' responses, because a client can fail for reasons that do not
//! concern the quorum, such as its own partition. Trade-off: the check does not measure how soon clients find a new
//! leader, and it does not run on real processes. In a liveness phase, [`progress`](super::progress) adds a rule about
//! responses, which also covers slow faults.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::{LogIndex, NodeId};

use super::Finding;
use crate::formatting::list;

/// How long a Region may be unserved. This allows for the old leader to notice that it has no quorum, for its last
/// follower to time out, and for a second election after a split vote.
const UNSERVED_MS_MAX: u64 = 8_000;

/// How many RPCs and disk syncs in sequence an election and its first commit may take, with one retry.
const SEQUENTIAL_WAITS: u64 = 12;

/// Returns the time limit for the default election timeout, if faults delay each RPC by up to `delay_ms`.
pub const fn limit_ms(delay_ms: u64) -> u64 {
    UNSERVED_MS_MAX + SEQUENTIAL_WAITS * delay_ms
}

/// The connectivity and Raft progress of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeProgress {
    /// The nodes that this node reaches reliably and within an election timeout. The set includes the node itself,
    /// unless its disk is too slow or failing.
    pub reaches: BTreeSet<NodeId>,
    /// The longest delay that slow disks and links add to an RPC to one of those nodes, in milliseconds.
    pub delay_ms: u64,
    /// The nodes that this node may reach, even if only slowly or unreliably.
    pub may_reach: BTreeSet<NodeId>,
    /// Whether the node considers itself the leader.
    pub is_leader: bool,
    /// Whether it rejects writes, because it waits for the other nodes to replace it.
    pub is_giving_way: bool,
    /// The last index in the node's log.
    pub last_log: Option<LogIndex>,
    /// The last index that the node knows to be committed.
    pub committed: Option<LogIndex>,
}

/// Tracks how long each connected quorum of a Region has been without a leader that commits entries.
#[derive(Debug, Default)]
pub struct ServedCheck {
    unserved_since_ms: BTreeMap<BTreeSet<NodeId>, u64>,
    /// The longest delay of an RPC since the Region was last served.
    delay_ms: u64,
    /// The highest commit index that any node has reported.
    committed: Option<LogIndex>,
    /// Extra time for nodes with a long election timeout, in milliseconds.
    allowance_ms: u64,
}

impl ServedCheck {
    /// Creates the check, with extra time for a long election timeout.
    pub fn new(allowance_ms: u64) -> Self {
        Self { allowance_ms, ..Self::default() }
    }

    /// Checks the status of a Region's nodes at `now_ms`. Fails if a connected quorum has been unserved for too long.
    pub fn observe(&mut self, now_ms: u64, nodes: &BTreeMap<NodeId, NodeProgress>) -> Result<(), Finding> {
        let is_quorum = |node_ids: &BTreeSet<NodeId>| node_ids.len() > nodes.len() / 2;
        let serves = |node: &NodeProgress| {
            // A leader commits if its commit index has advanced, or if it has nothing left to commit. Neither helps
            // while it rejects new writes.
            let commits = !node.is_giving_way && (node.committed > self.committed || node.committed == node.last_log);
            // Nothing bounds the progress of a leader that has only unreliable links to its quorum.
            node.is_leader && is_quorum(&node.may_reach) && (commits || !is_quorum(&node.reaches))
        };
        let is_served = nodes.values().any(serves);

        for node in nodes.values() {
            self.committed = self.committed.max(node.committed);
            self.delay_ms = self.delay_ms.max(node.delay_ms);
        }
        if is_served {
            self.unserved_since_ms.clear();
            self.delay_ms = 0;
            return Ok(());
        }

        let connected = connected_quorums(&Vec::from_iter(nodes.keys().copied()), |one, other| {
            nodes[&one].reaches.contains(&other)
        });
        self.unserved_since_ms.retain(|group, _| connected.contains(group));
        for group in connected {
            self.unserved_since_ms.entry(group).or_insert(now_ms);
        }

        let limit_ms = limit_ms(self.delay_ms) + self.allowance_ms;
        match self.unserved_since_ms.iter().find(|(_, since)| now_ms - **since > limit_ms) {
            None => Ok(()),
            Some((group, since)) => Err(Finding::new(
                "served",
                format_args!(
                    "nodes {} form a quorum and have been connected for {} ms, but no leader has committed an \
                     entry in that time; the limit is {limit_ms} ms",
                    list(group),
                    now_ms - since
                ),
            )),
        }
    }
}

/// Returns every minimal quorum in which each node `reaches` itself and the others. Enumerating them is cheap, because a
/// Region has few nodes.
pub(super) fn connected_quorums(
    nodes: &[NodeId],
    reaches: impl Fn(NodeId, NodeId) -> bool,
) -> BTreeSet<BTreeSet<NodeId>> {
    // Grow the groups by one node per round, in ascending order of node IDs, until they have the size of a quorum.
    let mut groups = BTreeSet::from([BTreeSet::new()]);
    for _ in 0..nodes.len() / 2 + 1 {
        let mut larger = BTreeSet::new();
        for group in &groups {
            for node in nodes {
                let reached = |other: &NodeId| reaches(*node, *other);
                if group.last().is_none_or(|last| node > last) && reached(node) && group.iter().all(reached) {
                    let mut group = group.clone();
                    group.insert(*node);
                    larger.insert(group);
                }
            }
        }
        groups = larger;
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns five partitioned nodes: node 4 is down, node 1 reaches only node 3, and nodes 2, 3 and 5 reach each
    /// other.
    ///
    /// The node `leader` considers itself the leader. Node 3 has a quorum for that, and node 1 does not.
    fn partitioned(leader: NodeId) -> BTreeMap<NodeId, NodeProgress> {
        let reached = [(1, vec![1, 3]), (2, vec![2, 3, 5]), (3, vec![1, 2, 3, 5]), (4, vec![]), (5, vec![2, 3, 5])];
        let progress = |(node, reaches): (NodeId, Vec<NodeId>)| {
            let reaches: BTreeSet<_> = reaches.into_iter().collect();
            let progress = NodeProgress {
                may_reach: reaches.clone(),
                reaches,
                is_leader: node == leader,
                ..NodeProgress::default()
            };
            (node, progress)
        };
        reached.into_iter().map(progress).collect()
    }

    /// Catches a check that accepts a leader without a quorum, and a check that requires a leader when no quorum is
    /// connected.
    #[test]
    fn a_connected_quorum_must_have_a_leader() {
        // A leader without a quorum fails the check once the limit has passed.
        let mut check = ServedCheck::default();
        assert_eq!(check.observe(0, &partitioned(1)), Ok(()));
        assert_eq!(check.observe(UNSERVED_MS_MAX, &partitioned(1)), Ok(()));
        assert!(check.observe(UNSERVED_MS_MAX + 1, &partitioned(1)).is_err());
        // A leader with a quorum resets the timer.
        assert_eq!(check.observe(UNSERVED_MS_MAX + 2, &partitioned(3)), Ok(()));
        assert_eq!(check.observe(UNSERVED_MS_MAX + 3, &partitioned(1)), Ok(()));

        // A leader with unreliable links to its quorum still counts.
        let mut slow = partitioned(1);
        let leader = slow.get_mut(&1).unwrap();
        leader.may_reach = BTreeSet::from([1, 2, 3]);
        let mut check = ServedCheck::default();
        assert_eq!(check.observe(0, &slow), Ok(()));
        assert_eq!(check.observe(10 * UNSERVED_MS_MAX, &slow), Ok(()));

        // With node 3 down too, no quorum is connected, so no leader is required.
        let mut no_quorum = partitioned(1);
        no_quorum.insert(3, NodeProgress::default());
        let mut check = ServedCheck::default();
        assert_eq!(check.observe(0, &no_quorum), Ok(()));
        assert_eq!(check.observe(10 * UNSERVED_MS_MAX, &no_quorum), Ok(()));
    }

    /// Catches a check that accepts a leader which commits nothing, or that rejects a busy leader whose log is always
    /// ahead of its commit index.
    #[test]
    fn a_leader_must_commit() {
        let state = |committed, last_log| {
            let mut nodes = partitioned(3);
            let leader = nodes.get_mut(&3).unwrap();
            (leader.committed, leader.last_log) = (Some(committed), Some(last_log));
            nodes
        };
        let mut check = ServedCheck::default();
        for step in 0..4 {
            let busy = state(step, step + 1);
            assert_eq!(check.observe(step * UNSERVED_MS_MAX, &busy), Ok(()));
        }
        // The commit index now stays at 3, while the log keeps growing.
        assert_eq!(check.observe(4 * UNSERVED_MS_MAX, &state(3, 4)), Ok(()));
        assert!(check.observe(5 * UNSERVED_MS_MAX + 1, &state(3, 9)).is_err());
    }

    /// Catches a leader that counts as serving because it has nothing to commit, although that is because it rejects writes.
    #[test]
    fn a_leader_that_gives_way_does_not_serve() {
        let mut nodes = partitioned(3);
        nodes.get_mut(&3).unwrap().is_giving_way = true;
        let mut check = ServedCheck::default();
        assert_eq!(check.observe(0, &nodes), Ok(()));
        assert!(check.observe(limit_ms(0) + 1, &nodes).is_err());
    }

    /// Catches a slow node that suspends the check, and a limit that shrinks when the node recovers during an election.
    #[test]
    fn a_slow_node_extends_the_limit() {
        let mut slow = partitioned(1);
        slow.get_mut(&2).unwrap().delay_ms = 400;
        let mut check = ServedCheck::default();
        assert_eq!(check.observe(0, &slow), Ok(()));
        assert_eq!(check.observe(limit_ms(400), &partitioned(1)), Ok(()));
        assert!(check.observe(limit_ms(400) + 1, &slow).is_err());
    }
}
