//! The purposes of RPCs between nodes, by which the lab's diagrams select messages.

use serde::{Deserialize, Serialize};

/// What an RPC is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RpcTopic {
    /// An AppendEntries request with entries.
    Entries,
    /// An AppendEntries request without entries.
    Heartbeat,
    /// A pre-vote.
    PreVote,
    /// A RequestVote request.
    Vote,
    /// A leader's query whether a node still follows it.
    LeadershipCheck,
    /// A command that a follower forwards to its leader.
    Proposal,
    /// Messages for another Region.
    Delivery,
}
