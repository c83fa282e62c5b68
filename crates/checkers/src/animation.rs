//! The data for the report's animation of a run: each node's Raft role and log over time, and the messages between hosts.

use serde::{Deserialize, Serialize};

/// The role changes and messages of a run. Only a simulation records them, so this is empty for a run on real
/// processes. Times are in milliseconds since the start of the run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Animation {
    /// The names of the hosts: nodes such as `us-east-1/1`, and client machines.
    pub hosts: Vec<String>,
    /// The role changes as (time, index in `hosts`, new role), ordered by time.
    pub roles: Vec<(u64, usize, Role)>,
    /// The sampled changes of the running nodes' logs, likewise.
    #[serde(default)]
    pub logs: Vec<(u64, usize, LogState)>,
    /// The sampling interval: only one in this many messages is included. It is greater than 1 for long runs.
    #[serde(rename = "each")]
    pub sampling_interval: usize,
    /// The sampled messages.
    pub messages: Messages,
}

/// Messages in the order in which they were sent, stored as columns. Index `i` of each column describes message `i`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Messages {
    /// The time since the previous message was sent.
    #[serde(rename = "after")]
    pub since_previous_ms: Vec<u64>,
    /// The time that the message was in flight, or -1 if it never arrived.
    #[serde(rename = "took")]
    pub in_flight_ms: Vec<i64>,
    /// The sender's index in [`Animation::hosts`].
    pub from: Vec<usize>,
    /// The receiver's index in [`Animation::hosts`].
    pub to: Vec<usize>,
    /// The kind of the message.
    #[serde(rename = "carries")]
    pub kinds: Vec<MessageKind>,
}

/// A node's Raft log, as the node itself knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogState {
    /// The index of the last entry.
    pub last: u64,
    /// The term of the last entry, which voters compare before its index.
    pub term: u64,
    /// The index of the last entry that the node knows to be committed.
    pub committed: u64,
    /// Whether the log's latest membership gives the node no vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
}

/// A node's role in its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The node is the leader.
    Leader,
    /// The node follows a leader, or is waiting for one.
    Follower,
    /// The node is requesting votes.
    Candidate,
    /// The node is not running.
    Down,
}

/// The kind of a message. It is serialized as its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
#[repr(u8)]
pub enum MessageKind {
    /// The response to another message.
    Response = 0,
    /// An AppendEntries request. Without entries, it is a leader's heartbeat.
    Entries = 1,
    /// A request that belongs to an election: a vote, a pre-vote or a leadership transfer.
    Vote = 2,
    /// A chunk of a snapshot or of the event history.
    Snapshot = 3,
    /// A delivery of messages from one Region to another.
    Region = 4,
    /// Any other request between nodes.
    OtherRequest = 5,
    /// A client's request.
    ClientRequest = 6,
}

impl MessageKind {
    const ALL: [Self; 7] = [
        Self::Response,
        Self::Entries,
        Self::Vote,
        Self::Snapshot,
        Self::Region,
        Self::OtherRequest,
        Self::ClientRequest,
    ];
}

impl From<MessageKind> for u8 {
    fn from(kind: MessageKind) -> Self {
        kind as Self
    }
}

impl TryFrom<u8> for MessageKind {
    type Error = String;

    fn try_from(number: u8) -> Result<Self, String> {
        let known = Self::ALL.get(usize::from(number)).copied();
        known.ok_or_else(|| format!("{number} is not a known message type"))
    }
}

impl Animation {
    /// Returns whether nothing was recorded.
    pub fn is_empty(&self) -> bool {
        self.roles.is_empty() && self.messages.since_previous_ms.is_empty()
    }
}
