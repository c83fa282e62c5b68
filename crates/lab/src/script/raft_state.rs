//! The members of a node's Raft state that a script can read, as in `$old.term`.

use keyrum_consensus::{NodeStatus, Role};
use serde_json::{Value, json};

use super::expectation::Comparison;
use super::values::unknown_name_error;

/// The role of a node that is not running or does not respond.
const DOWN: &str = "down";

/// A member of a node's Raft state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftMember {
    /// The node's role, as the node itself sees it.
    Role,
    /// The node's current term.
    Term,
    /// The index of the last log entry that the node knows to be committed.
    CommitIndex,
    /// Whether the node leads under a lease.
    Lease,
}

const MEMBERS: [(&str, RaftMember); 4] = [
    ("role", RaftMember::Role),
    ("term", RaftMember::Term),
    ("commit_index", RaftMember::CommitIndex),
    ("lease", RaftMember::Lease),
];

impl RaftMember {
    pub(super) fn parse(name: &str) -> Result<Self, String> {
        let known = MEMBERS.iter().find(|(known, _)| *known == name);
        let error = || unknown_name_error("node member", name, MEMBERS.map(|(name, _)| name));
        known.map(|(_, member)| *member).ok_or_else(error)
    }

    /// Returns the words that the member's value can be, or `None` if it is a number.
    pub(super) fn choices(self) -> Option<&'static [&'static str]> {
        match self {
            Self::Role => Some(&["leader", "follower", "candidate", "learner", DOWN]),
            Self::Lease => Some(&["true", "false"]),
            Self::Term | Self::CommitIndex => None,
        }
    }

    /// Checks that the member can be compared with a literal word.
    pub(super) fn check_literal(self, comparison: Comparison, word: &str) -> Result<(), String> {
        match (self.choices(), comparison) {
            (_, Comparison::Contains) => Err("`~` cannot compare a node's member".to_owned()),
            (None, _) if word.parse::<u64>().is_ok() => Ok(()),
            (None, _) => Err(format!("expected a number, but found `{word}`")),
            (Some(choices), _) if !choices.contains(&word) => {
                Err(unknown_name_error("value", word, choices.iter().copied()))
            }
            (Some(_), Comparison::Equal | Comparison::Unequal) => Ok(()),
            (Some(_), _) => Err("a role or a lease can be compared only with = or !=".to_owned()),
        }
    }

    /// Returns the member's value. `status` is `None` for a node that is down.
    pub fn value(self, status: Option<&NodeStatus>) -> Result<Value, String> {
        Ok(match (self, status.filter(|status| status.role != Role::Stopped)) {
            (Self::Role, None) => json!(DOWN),
            (Self::Role, Some(status)) => json!(status.role),
            (Self::Lease, status) => {
                json!(status.is_some_and(|status| status.holds_lease).to_string())
            }
            (Self::Term, Some(status)) => json!(status.term),
            (Self::CommitIndex, Some(status)) => json!(status.committed.unwrap_or(0)),
            (Self::Term | Self::CommitIndex, None) => return Err("the node is down".to_owned()),
        })
    }
}
