//! The types with which Keyrum instantiates openraft.

use std::fmt;
use std::sync::Arc;

use keyrum_state::Applied;
use keyrum_types::{NodeId, byte_string};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::raft::runtime::NodeRuntime;

/// openraft's async runtime: tokio, with randomness from a seed that is scoped to the task. Production draws the seed
/// from its entropy and the simulator fixes it, so both run the same code.
pub(crate) type Runtime = openraft_rt::deterministic_rng::DeterministicRng<NodeRuntime>;

openraft::declare_raft_types!(
    /// Keyrum's types for openraft.
    pub(crate) TypeConfig:
        D = EncodedProposal,
        R = ApplyResult,
        NodeId = NodeId,
        Node = Peer,
        AsyncRuntime = Runtime,
);

/// A term and a node ID, ordered by term first. A node may vote again in the same term for a candidate with a higher
/// ID, so one term can have several leaders. Never compare terms alone.
pub(crate) type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<NodeId, Peer>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
/// A receiver for openraft's most recently published metrics.
pub(crate) type Metrics = openraft::type_config::alias::WatchReceiverOf<TypeConfig, openraft::RaftMetrics<TypeConfig>>;

/// A proposal as `keyrum_state::codec` encodes it.
///
/// The node that received the request encodes it once. The log, the peer connections and the disk carry these bytes,
/// and each node decodes them once, when it applies them. Trade-off: openraft's trace output cannot show the contents
/// of commands, which hinders debugging but cannot leak secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EncodedProposal(#[serde(with = "byte_string")] pub(crate) Arc<[u8]>);

/// Shows only the length, because a proposal may contain text from a client, which must not appear in a trace.
impl fmt::Debug for EncodedProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncodedProposal({} bytes)", self.0.len())
    }
}

impl fmt::Display for EncodedProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying a log entry, which is `None` for openraft's own entries. If spans are recorded, the second
/// field is the time at which this node began to apply the committed entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ApplyResult(pub(crate) Option<Applied>, pub(crate) Option<Instant>);

impl fmt::Display for ApplyResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.0 {
            None => "nothing",
            Some(Applied { outcome: Ok(_), .. }) => "done",
            Some(Applied { outcome: Err(_), .. }) => "refused",
        })
    }
}

/// The address on which a member of the group listens for its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peer {
    /// `HOST:PORT` as of when the node joined. An address in a node's own configuration overrides it.
    pub(crate) addr: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.addr)
    }
}
