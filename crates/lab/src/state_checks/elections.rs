//! The `elections` check: a leader keeps its term while it has a healthy quorum, whatever happens to the other nodes.
//!
//! An election can be the late result of an earlier fault, as when a candidate returns with a higher term. The check
//! therefore protects a leader only once every node has followed it for a while without a fault.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_consensus::Ballot;
use keyrum_types::NodeId;

use super::Finding;
use crate::formatting::list;

/// How long a node must follow its leader without a fault, so that broken connections have been replaced.
const SETTLING_MS: u64 = 2_000;

/// Tracks the leader of one Region, and the nodes that support it.
#[derive(Debug, Default)]
pub struct ElectionCheck {
    leader: Option<Ballot>,
    is_protected: bool,
    /// Since when each node has followed the leader without a fault.
    supporting_since_ms: BTreeMap<NodeId, u64>,
}

/// A Region at one instant.
#[derive(Debug, Clone)]
pub struct Observation {
    /// The number of nodes, including those that are down.
    pub size: usize,
    /// The leader that each running node follows, with its term.
    pub following: BTreeMap<NodeId, Ballot>,
    /// The nodes that have no fault, and none on their link to [`ElectionCheck::leader`].
    pub healthy: BTreeSet<NodeId>,
}

impl ElectionCheck {
    /// Returns the leader of the previous observation.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader.map(|leader| leader.candidate)
    }

    /// Returns the nodes that have supported the leader for `for_ms`, if they include it and are a quorum of `size` nodes.
    pub fn stable_quorum(&self, now_ms: u64, for_ms: u64, size: usize) -> Option<Vec<NodeId>> {
        let settled = self.supporting_since_ms.iter().filter(|(_, since_ms)| now_ms - **since_ms >= for_ms);
        let nodes = Vec::from_iter(settled.map(|(node, _)| *node));
        (nodes.len() > size / 2 && nodes.contains(&self.leader()?)).then_some(nodes)
    }

    /// Fails if a protected leader has lost its term. `allowance_ms` is extra time for a long election timeout.
    pub fn observe(&mut self, now_ms: u64, allowance_ms: u64, region: &Observation) -> Result<(), Finding> {
        self.supporting_since_ms.retain(|node, _| region.healthy.contains(node));
        let quorum = self.stable_quorum(now_ms, SETTLING_MS + allowance_ms, region.size);

        let leaders = region.following.iter().filter(|(node, leader)| **node == leader.candidate);
        let leader = leaders.map(|(_, leader)| *leader).max();
        if leader != self.leader {
            let previous = std::mem::replace(self, Self { leader, ..Self::default() });
            if previous.is_protected
                && let Some(Ballot { term, candidate }) = previous.leader
                && let Some(quorum) = quorum
            {
                let message = format!(
                    "node {candidate} lost its leadership of term {term} in a needless election: nodes {} are a quorum, \
                     and had followed it without a fault",
                    list(quorum)
                );
                return Err(Finding::new("elections", message));
            }
            return Ok(());
        }

        self.is_protected = quorum.is_some_and(|quorum| self.is_protected || quorum.len() == region.size);
        for node in &region.healthy {
            if region.following.get(node) == leader.as_ref() {
                self.supporting_since_ms.entry(*node).or_insert(now_ms);
            } else if !self.is_protected {
                self.supporting_since_ms.remove(node);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a needless election that passes, and a necessary one that fails.
    #[test]
    fn only_a_leader_with_a_healthy_quorum_is_protected() {
        let region = |term, healthy: &[NodeId]| Observation {
            size: 3,
            following: (1..=3).map(|node| (node, Ballot { term, candidate: 1 })).collect(),
            healthy: healthy.iter().copied().collect(),
        };
        for (before, after, is_needless) in [
            (&[1, 2, 3][..], &[1, 2][..], true),
            (&[1, 2, 3], &[1], false),
            (&[1, 2, 3], &[2, 3], false),
            (&[1, 2], &[1, 2, 3], false),
        ] {
            let mut check = ElectionCheck::default();
            for now_ms in [0, 50, 5_000] {
                check.observe(now_ms, 0, &region(1, before)).unwrap();
            }
            assert_eq!(check.observe(5_050, 0, &region(2, after)).is_err(), is_needless);
        }
    }
}
