//! The one answer to the question of which nodes can form a quorum.
//!
//! Running nodes are not enough. A leader commits if it reaches a quorum of voters that can store an entry. An election
//! needs more: a quorum whose nodes *all reach each other*. Only the node with the newest log can win the others' votes,
//! and that may be any of them when the leader fails.
//!
//! For example, let node 1 lead `{1, 2, 3}` while nodes 2 and 3 cannot reach each other. The Region commits, and it also
//! survives the loss of node 2 or 3. It does not survive the loss of node 1.
//!
//! `keyrum cluster status --check`, the guards of membership changes and the leadership transfer after a hung disk all
//! decide with this module, which does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::NodeId;

use super::probed_node::ProbedNode;
use super::voters::Voters;
use crate::group::status::NodeStatus;

/// The running nodes of a Region, and the links between them. A node that is not listed counts as down.
#[derive(Debug, Clone, Default)]
pub struct Connectivity(BTreeMap<NodeId, ProbedNode>);

impl FromIterator<(NodeId, ProbedNode)> for Connectivity {
    fn from_iter<I: IntoIterator<Item = (NodeId, ProbedNode)>>(members: I) -> Self {
        Self(members.into_iter().collect())
    }
}

impl Connectivity {
    /// Returns the connectivity that these nodes report.
    pub fn of<'s>(statuses: impl IntoIterator<Item = &'s NodeStatus>) -> Self {
        let member = |status: &NodeStatus| {
            (
                status.node,
                ProbedNode { can_acknowledge: status.can_acknowledge(), reaches: Some(status.reaches.clone()) },
            )
        };
        statuses.into_iter().filter(|status| status.stopped.is_none()).map(member).collect()
    }

    /// Returns the best case for these nodes, in which all links work. It needs no probe, but can only prove that there
    /// is no quorum.
    pub fn assuming_links<'s>(statuses: impl IntoIterator<Item = &'s NodeStatus>) -> Self {
        let Self(members) = Self::of(statuses);
        members.into_iter().map(|(node, member)| (node, ProbedNode { reaches: None, ..member })).collect()
    }

    /// Returns this connectivity without the acknowledgments of these nodes. Their links stay.
    #[must_use]
    pub fn without_acknowledgments(&self, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let mut rest = self.clone();
        for node in nodes {
            rest.0.entry(node).and_modify(|member| member.can_acknowledge = false);
        }
        rest
    }

    /// Returns whether a node runs, and can store log entries and votes.
    pub fn can_acknowledge(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|member| member.can_acknowledge)
    }

    /// Returns whether `to` responds to the calls of `from`.
    pub fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        let Some(caller) = self.0.get(&from) else {
            return false;
        };
        self.0.contains_key(&to) && (from == to || caller.reaches.as_ref().is_none_or(|nodes| nodes.contains(&to)))
    }

    /// Returns whether `leader` can commit an entry among these voters. Its own disk is needed only if it is part of the
    /// quorum.
    pub fn commits(&self, voters: &Voters, leader: NodeId) -> bool {
        voters.is_quorum(|node| self.can_acknowledge(node) && self.reaches(leader, node))
    }

    /// Returns voters that can elect a leader and commit without the node `lost`, or `None` if there are none.
    pub fn quorum_without(&self, voters: &Voters, lost: Option<NodeId>) -> Option<BTreeSet<NodeId>> {
        let is_available = |node: &NodeId| Some(*node) != lost && self.can_acknowledge(*node);
        let candidates = Vec::from_iter(voters.all().into_iter().filter(is_available));
        self.complete_quorum(voters, BTreeSet::new(), &candidates)
    }

    /// Extends `chosen` with `candidates` to a quorum of nodes that all reach each other. Every candidate already has
    /// links in both directions with every chosen node.
    fn complete_quorum(
        &self,
        voters: &Voters,
        chosen: BTreeSet<NodeId>,
        candidates: &[NodeId],
    ) -> Option<BTreeSet<NodeId>> {
        if !voters.is_quorum(|node| chosen.contains(&node) || candidates.contains(&node)) {
            return None;
        }
        let Some((&next, others)) = candidates.split_first() else {
            return Some(chosen);
        };

        let is_linked = |other: &NodeId| self.reaches(next, *other) && self.reaches(*other, next);
        let linked = Vec::from_iter(others.iter().copied().filter(is_linked));
        let with_next = &chosen | &BTreeSet::from([next]);
        self.complete_quorum(voters, with_next, &linked).or_else(|| self.complete_quorum(voters, chosen, others))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the nodes 1 to `size`, whose calls fail in the `blocked` directions.
    fn region(size: NodeId, blocked: &[(NodeId, NodeId)]) -> (Voters, Connectivity) {
        let member = |from| {
            let reaches = (1..=size).filter(|to| !blocked.contains(&(from, *to))).collect();
            (from, ProbedNode { can_acknowledge: true, reaches: Some(reaches) })
        };
        ((1..=size).collect(), (1..=size).map(member).collect())
    }

    /// Catches a quorum that is counted across a missing or one-way link, or around a single well-connected node whose
    /// log may be too old to win. Also catches a missing link that is reported although the Region can do without it.
    #[test]
    fn an_election_needs_nodes_that_all_reach_each_other() {
        for (size, blocked, fatal_losses) in [
            (3, &[][..], &[][..]),
            (3, &[(2, 3), (3, 2)], &[1]),
            (3, &[(3, 2)], &[1]),
            (3, &[(1, 3), (2, 3)], &[1, 2]),
            (4, &[(3, 4)], &[1, 2]),
            (5, &[(2, 3), (3, 2)], &[]),
            (5, &[(2, 3), (4, 5)], &[1]),
            (2, &[], &[1, 2]),
        ] {
            let (voters, connectivity) = region(size, blocked);
            let is_fatal = |lost: &NodeId| connectivity.quorum_without(&voters, Some(*lost)).is_none();
            assert_eq!(Vec::from_iter((1..=size).filter(is_fatal)), fatal_losses, "{size} nodes, {blocked:?}");
        }
    }

    /// Catches a hung disk that counts toward a quorum, and a leader that is thought to need its own disk or the links
    /// between its followers.
    #[test]
    fn a_leader_commits_with_the_disks_that_it_reaches() {
        let (voters, mut connectivity) = region(3, &[(2, 3), (3, 2)]);
        connectivity.0.get_mut(&1).unwrap().can_acknowledge = false;

        assert!(connectivity.commits(&voters, 1));
        assert!(!connectivity.commits(&voters.without(3).unwrap(), 1));
        assert_eq!(connectivity.quorum_without(&voters, None), None);
    }
}
