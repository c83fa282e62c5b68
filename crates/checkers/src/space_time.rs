//! What a simulation records for a space-time diagram, which has one line per node and an arrow per message. Times are
//! in milliseconds since the start of the run, and nodes have names such as `us-east-1/1`.

use keyrum_types::RpcTopic;
use keyrum_types::{LogIndex, Mechanism, NodeId};
use serde::{Deserialize, Serialize};

use crate::animation::Role;
use crate::finding::Finding;

/// The details of one run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SpaceTime {
    /// The changes of the nodes, ordered by time.
    pub events: Vec<NodeEvent>,
    /// The messages, in the order in which they were sent.
    pub arrows: Vec<Arrow>,
    /// The violated invariants of the nodes' state, each with the time at which it was detected.
    pub violations: Vec<(u64, Finding)>,
}

/// A change of one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeEvent {
    /// When the change happened.
    pub at_ms: u64,
    /// The name of the node that changed.
    pub node: String,
    /// What changed.
    pub change: Change,
}

/// What changed on a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// The node's Raft state changed, and its log ended at this index.
    Raft(RaftState, LogIndex),
    /// The node applied an entry that changed a key, as this text describes.
    Key(String),
    /// The node did what this mechanism would have prevented.
    Skip(Mechanism),
}

/// A node's view of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftState {
    /// The node's role.
    pub role: Role,
    /// The term of the node's vote.
    pub term: u64,
    /// The node that it voted for or follows.
    pub vote: NodeId,
    /// Whether the node knows that its vote is for the leader.
    pub has_leader: bool,
    /// Whether the node leads under a lease.
    pub has_lease: bool,
}

/// A request or a response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Arrow {
    /// When the message was sent.
    pub sent_ms: u64,
    /// When the receiver read it, or `None` if it never did.
    pub arrived_ms: Option<u64>,
    /// The sending node, or `None` for a client.
    pub from: Option<String>,
    /// The receiving node, or `None` for a client.
    pub to: Option<String>,
    /// The topic of a message between nodes.
    pub topic: Option<RpcTopic>,
    /// Whether the message is a response.
    pub is_response: bool,
    /// A description in a few words, which may be empty.
    pub label: String,
}
