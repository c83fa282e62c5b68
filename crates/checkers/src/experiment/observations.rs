//! What a run saw of the nodes, and clients cannot see: leaders, the states of multi-Region keys, and Raft logs.

use std::borrow::Cow;

use keyrum_types::NodeId;
use serde::{Deserialize, Serialize};

/// An observation of which leader a node follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderObservation {
    /// The time from which the observation holds.
    pub at_us: u64,
    /// The node's Region.
    pub region: String,
    /// The observed node, which need not be the leader.
    pub node: NodeId,
    /// The node's term.
    pub term: u64,
    /// The leader, or `None` if the node knows no leader or is down.
    pub leader: Option<NodeId>,
}

/// An observed state of a multi-Region primary or replica key, according to its own Region's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberObservation {
    /// The time from which the observation holds.
    pub at_us: u64,
    /// The ID of the multi-Region key.
    pub key: String,
    /// The key's Region.
    pub region: String,
    /// The key state as DescribeKey names it, or `None` once the key is deleted.
    pub state: Option<Cow<'static, str>>,
    /// Whether the key is the primary.
    pub primary: bool,
}

/// A summary of one Region's Raft log: the changes of primary keys, and the messages between Regions. The messages
/// establish an order between the logs of different Regions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionLog {
    /// The Region's name.
    pub region: String,
    /// The index of the first entry that was read, which is 1 for a complete log.
    pub begins: u64,
    /// The events, in log order.
    pub steps: Vec<LogStep>,
}

/// One event of a [`RegionLog`] with its log index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogStep {
    /// The index of the log entry.
    pub index: u64,
    /// What the entry changed.
    #[serde(rename = "what")]
    pub event: LogEvent,
}

/// An event in a [`RegionLog`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogEvent {
    /// The Region's key with this ID is the primary from here on.
    Primary(String),
    /// The Region's key with this ID is not the primary from here on.
    NotPrimary(String),
    /// The Region sent a message to the named Region. The messages to each Region are numbered from 1, in order.
    Sent(String),
    /// The Region applied a message from another Region.
    #[serde(rename = "taken")]
    Applied {
        /// The sending Region.
        from: String,
        /// The message's number.
        number: u64,
    },
}
