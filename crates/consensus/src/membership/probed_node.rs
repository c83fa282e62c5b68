//! One node's part in the question of who can form a quorum.

use std::collections::BTreeSet;

use keyrum_types::NodeId;
use serde::{Deserialize, Serialize};

/// What is known about one running node. Nodes send it to each other, so its fields are part of the peer protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProbedNode {
    /// Whether the node can store log entries and votes.
    pub(crate) can_acknowledge: bool,
    /// The nodes that respond to its calls, or `None` if all links are assumed to work.
    pub(crate) reaches: Option<BTreeSet<NodeId>>,
}
