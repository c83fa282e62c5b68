//! Service: where a majority of a Region's nodes reach each other, one that a majority reaches leads.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::NodeId;

use super::Finding;
use crate::wording::list;

/// How long a Region may be without such a leader: the former one notices that nobody follows it, its last
/// follower forgets it, and two nodes that stand for election at once do so again.
const WITHOUT_MS_MAX: u64 = 8_000;

/// One of a Region's nodes, as the run sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    /// The nodes that it certainly reaches, itself included if it is sound: nothing is wrong with them, or with
    /// the links between.
    pub reaches: BTreeSet<NodeId>,
    /// Those that it may reach, though slowly or not each time.
    pub may_reach: BTreeSet<NodeId>,
    /// Whether it takes itself for the leader.
    pub leads: bool,
}

/// Since when each connected majority of a Region has been without a leader.
#[derive(Debug, Default)]
pub struct Served {
    since: BTreeMap<BTreeSet<NodeId>, u64>,
    /// Extra time for nodes with a long election timeout, in milliseconds.
    pub allowance_ms: u64,
}

impl Served {
    /// Takes how a Region's nodes stand at a time.
    pub fn note(&mut self, now_ms: u64, nodes: &BTreeMap<NodeId, Standing>) -> Result<(), Finding> {
        let is_majority = |some: &BTreeSet<NodeId>| some.len() > nodes.len() / 2;
        let is_led = nodes
            .values()
            .any(|node| node.leads && is_majority(&node.may_reach));
        if is_led {
            self.since.clear();
            return Ok(());
        }
        let connected = connected_majorities(nodes);
        self.since.retain(|group, _| connected.contains(group));
        for group in connected {
            self.since.entry(group).or_insert(now_ms);
        }
        let waits = |since: &u64| now_ms - since > WITHOUT_MS_MAX + self.allowance_ms;
        match self.since.iter().find(|(_, since)| waits(since)) {
            None => Ok(()),
            Some((group, since)) => Err(Finding::new(
                "served",
                format_args!(
                    "nodes {} form a quorum and have been connected for {} ms, but there is no \
                     leader that a quorum can reach",
                    list(group),
                    now_ms - since
                ),
            )),
        }
    }
}

/// Every smallest majority whose nodes all reach each other. A Region has few nodes.
fn connected_majorities(nodes: &BTreeMap<NodeId, Standing>) -> BTreeSet<BTreeSet<NodeId>> {
    let mut groups = BTreeSet::from([BTreeSet::new()]);
    for _ in 0..nodes.len() / 2 + 1 {
        let mut larger = BTreeSet::new();
        for group in &groups {
            for (node, standing) in nodes {
                let reached = |other: &NodeId| standing.reaches.contains(other);
                if group.last().is_none_or(|last| node > last)
                    && reached(node)
                    && group.iter().all(reached)
                {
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

    /// Five nodes, 4 down; 1 reaches only 3; 2, 3 and 5 reach each other.
    fn cut(leader: NodeId) -> BTreeMap<NodeId, Standing> {
        let reached = [
            (1, vec![1, 3]),
            (2, vec![2, 3, 5]),
            (3, vec![1, 2, 3, 5]),
            (4, vec![]),
            (5, vec![2, 3, 5]),
        ];
        let standing = |(node, reaches): (NodeId, Vec<NodeId>)| {
            let reaches: BTreeSet<_> = reaches.into_iter().collect();
            let standing = Standing {
                may_reach: reaches.clone(),
                reaches,
                leads: node == leader,
            };
            (node, standing)
        };
        reached.into_iter().map(standing).collect()
    }

    /// Catches a check that is content with a leader whom no majority reaches, and one that wants a leader
    /// where there can be none.
    #[test]
    fn a_connected_majority_wants_a_leader() {
        let mut served = Served::default();
        assert_eq!(served.note(0, &cut(1)), Ok(()));
        assert_eq!(served.note(WITHOUT_MS_MAX, &cut(1)), Ok(()));
        assert!(served.note(WITHOUT_MS_MAX + 1, &cut(1)).is_err());
        assert_eq!(served.note(WITHOUT_MS_MAX + 2, &cut(3)), Ok(()));
        assert_eq!(served.note(WITHOUT_MS_MAX + 3, &cut(1)), Ok(()));

        let mut nobody = cut(1);
        nobody.remove(&3);
        nobody.insert(3, Standing::default());
        // A leader whose links are bad still leads.
        let mut slow = cut(1);
        let leader = slow.get_mut(&1).unwrap();
        leader.may_reach = BTreeSet::from([1, 2, 3]);
        let mut served = Served::default();
        assert_eq!(served.note(0, &slow), Ok(()));
        assert_eq!(served.note(10 * WITHOUT_MS_MAX, &slow), Ok(()));

        let mut served = Served::default();
        assert_eq!(served.note(0, &nobody), Ok(()));
        assert_eq!(served.note(10 * WITHOUT_MS_MAX, &nobody), Ok(()));
    }
}
