//! The small questions that the nodes of a group put to each other. They share the RPC kind `ReadIndex`, which is named
//! after the first of them. The `handler` module responds to them.

use std::collections::BTreeSet;
use std::time::Duration;

use keyrum_types::{LogIndex, NodeId, Region};
use serde::{Deserialize, Serialize};

use crate::membership::probed_node::ProbedNode;
use crate::multi_region::wire_types::DeliveryProgress;

/// The body of a `ReadIndex` RPC. Add variants only at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Requests a read index from the leader, which confirms its leadership with a quorum.
    Index,
    /// Requests a read index from the leader, which relies on its lease if it holds one.
    LeaseIndex,
    /// Queries whether a node follows this leader in this term, and has not voted for another node since.
    Follows(u64, NodeId),
    /// Queries the leader for how long its lease requires followers to withhold their votes.
    VoteHold,
    /// Queries a follower for voters that could elect a successor to this leader.
    QuorumWithout(NodeId),
    /// Makes a node probe its disk, and its links to the voters other than this leader.
    ProbeWithout(NodeId),
    /// Queries the leader for receipts from another Region that go beyond this progress.
    DeliveryProgress(Region, DeliveryProgress),
    /// Makes a node measure how fast it can transmit a batch to a quorum of these nodes.
    TransmitTime(BTreeSet<NodeId>),
    /// Asks a follower of this term's leader to start no election for this long. Zero ends an earlier abstention.
    Abstain(u64, Duration),
    /// Queries a node for those of these nodes that respond to it.
    Ping(BTreeSet<NodeId>),
}

/// The response to a [`Query`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum QueryResponse {
    Index(LogIndex),
    Unavailable,
    Follows(bool),
    VoteHold(Duration),
    Quorum(Option<BTreeSet<NodeId>>),
    Probed(ProbedNode),
    DeliveryProgress(DeliveryProgress),
    TransmitTime(Option<Duration>),
    Abstains,
}
