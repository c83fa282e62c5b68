//! The `ballots` check: a node never forgets its Raft vote.
//!
//! A *ballot* is a vote: a term and a candidate. Once a node has voted, it must never cast or report an older vote (by
//! term, then by candidate), however often it crashes in between. A forgotten vote could lead to two leaders that both
//! have a quorum.

use std::collections::BTreeMap;

use keyrum_consensus::Ballot;
use keyrum_types::NodeId;

use super::Finding;

const CHECK: &str = "ballots";

/// Tracks the latest vote of each node of one Region.
#[derive(Debug, Default)]
pub struct BallotCheck {
    last: BTreeMap<NodeId, Ballot>,
}

impl BallotCheck {
    /// Records the vote that a node reports. Fails if the vote is older than the node's previous one.
    pub fn observe(&mut self, node: NodeId, ballot: Ballot) -> Result<(), Finding> {
        let last = self.last.entry(node).or_insert(ballot);
        if *last <= ballot {
            *last = ballot;
            return Ok(());
        }
        let describe = |ballot: Ballot| format!("node {} in term {}", ballot.candidate, ballot.term);
        let previous = describe(*last);
        let current = describe(ballot);
        let message = format_args!("node {node} voted for {previous}, but later reported an older vote, for {current}");
        Err(Finding::new(CHECK, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a check that overlooks a forgotten vote, from an earlier term or within one term, or that confuses the
    /// votes of different nodes.
    #[test]
    fn a_vote_regression_is_detected() {
        let mut ballots = BallotCheck::default();
        let voter = 1;
        let other_voter = 2;
        let mut accepts = |node, ballot| ballots.observe(node, ballot).is_ok();
        assert!(accepts(voter, Ballot { term: 2, candidate: 3 }));
        assert!(accepts(voter, Ballot { term: 2, candidate: 3 }));
        assert!(accepts(voter, Ballot { term: 4, candidate: 1 }));
        assert!(accepts(other_voter, Ballot { term: 1, candidate: 2 }));
        assert!(!accepts(voter, Ballot { term: 2, candidate: 3 }), "a vote from an earlier term was accepted");
        assert!(accepts(voter, Ballot { term: 5, candidate: 2 }));
        assert!(
            !accepts(voter, Ballot { term: 5, candidate: 1 }),
            "a vote for a lower candidate in the same term was accepted"
        );
    }
}
