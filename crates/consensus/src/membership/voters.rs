//! The one definition of a quorum.

use std::collections::BTreeSet;

use keyrum_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::raft::types::Membership;

/// The voters of a Raft group.
///
/// They usually form one set. A *joint configuration* has the sets from before and after a membership change, and a
/// quorum then needs a majority of each. While node 1 leaves `{1, 2, 3}`, for example, nodes 1 and 2 are two of three
/// voters but no quorum, because `{2, 3}` needs both of its nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Voters(Vec<BTreeSet<NodeId>>);

impl Voters {
    pub(crate) fn of(membership: &Membership) -> Self {
        Self(membership.get_joint_config().clone())
    }

    /// Returns whether the voters that satisfy `is_present` form a quorum. Unknown voters never do.
    pub fn is_quorum(&self, is_present: impl Fn(NodeId) -> bool) -> bool {
        let has_majority =
            |set: &BTreeSet<NodeId>| set.iter().filter(|node| is_present(**node)).count() > set.len() / 2;
        !self.0.is_empty() && self.0.iter().all(has_majority)
    }

    /// Returns the voters of all sets.
    pub fn all(&self) -> BTreeSet<NodeId> {
        self.0.iter().flatten().copied().collect()
    }

    /// Returns the voters before and after the change, if this is a joint configuration.
    pub fn unfinished_change(&self) -> Option<(&BTreeSet<NodeId>, &BTreeSet<NodeId>)> {
        match &self.0[..] {
            [before, .., after] => Some((before, after)),
            [] | [_] => None,
        }
    }

    /// Returns the voters after any unfinished change and the removal of `node`, or `None` if no voter would remain.
    pub fn without(&self, node: NodeId) -> Option<Self> {
        let mut remaining = self.0.last()?.clone();
        remaining.remove(&node);
        (!remaining.is_empty()).then(|| Self(vec![remaining]))
    }
}

impl FromIterator<NodeId> for Voters {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        Self(vec![nodes.into_iter().collect()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a joint configuration that is counted as one set, and a quorum of outsiders or of no voters.
    #[test]
    fn a_quorum_needs_a_majority_of_every_set() {
        let joint = Voters(vec![[1, 2, 3].into(), [2, 3].into()]);
        let three = Voters::from_iter([1, 2, 3]);
        for (voters, present, expected) in [
            (&three, &[1, 2][..], true),
            (&three, &[1, 8, 9], false),
            (&joint, &[1, 2], false),
            (&joint, &[2, 3], true),
            (&joint.without(3).unwrap(), &[2], true),
            (&Voters::default(), &[1], false),
            (&Voters::from_iter([]), &[1], false),
        ] {
            let is_quorum = voters.is_quorum(|node| present.contains(&node));
            assert_eq!(is_quorum, expected, "{present:?} of {voters:?}");
        }
    }
}
