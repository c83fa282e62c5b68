//! The `replicas-agree` check: all nodes of a Region have the same state digest after the same log entry. This includes
//! a node that restarts and applies the entry a second time.
//!
//! Despite its released name, the check is about Raft nodes, not about replicas of multi-Region keys.

use std::collections::BTreeMap;

use keyrum_state::Digest;
use keyrum_types::{LogIndex, NodeId};

use super::Finding;

const CHECK: &str = "replicas-agree";

/// Stores the first digest that was reported for each log index, and compares later reports with it.
#[derive(Debug, Default)]
pub struct DigestCheck {
    first_digests: BTreeMap<LogIndex, (Digest, NodeId)>,
    compared: u64,
}

impl DigestCheck {
    /// Records the digest of a node's state right after the entry at `index`. Fails if a different digest was reported
    /// for that index before.
    pub fn observe(&mut self, node: NodeId, index: LogIndex, digest: Digest) -> Result<(), Finding> {
        let (first_digest, first_node) = *self.first_digests.entry(index).or_insert((digest, node));
        if first_node != node {
            self.compared += 1;
        }
        if first_digest == digest {
            return Ok(());
        }
        Err(Finding::new(
            CHECK,
            format_args!(
                "the nodes' states diverged at log index {index}: node {first_node} had digest \
                 {first_digest}, but node {node} has {digest}"
            ),
        ))
    }

    /// Returns how often the digests of two different nodes were compared.
    pub fn compared(&self) -> u64 {
        self.compared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a check that overlooks a node whose state diverges, either from another node's or during its own replay.
    #[test]
    fn different_digests_at_one_index_are_detected() {
        let mut check = DigestCheck::default();
        // The arguments are the node, the log index and the digest. Nodes 1 and 2 agree at index 5.
        assert!(check.observe(1, 5, Digest(50)).is_ok());
        assert!(check.observe(2, 6, Digest(60)).is_ok());
        assert!(check.observe(2, 5, Digest(50)).is_ok());
        assert_eq!(check.compared(), 1);
        // Node 3 disagrees with node 2 at index 6.
        assert!(check.observe(3, 6, Digest(61)).is_err());
        assert!(check.observe(1, 5, Digest(51)).is_err(), "a node's replay with a different digest was accepted");
    }
}
