//! The wire and disk formats of Raft's types.
//!
//! openraft changes the layout of its types between versions, so they are never serialized directly: its `serde`
//! feature is off. Each type converts to a layout defined here. These layouts are released and must not change.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_peers::codec::{self, CodecError};
use keyrum_types::{LogIndex, NodeId};
use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::raft::types::{
    EncodedProposal, Entry, LeaderId, LogId, Membership, Peer, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};

/// A type with a fixed serialized layout.
pub(crate) trait Format: Sized {
    type Layout: Serialize + DeserializeOwned;

    fn to_layout(&self) -> Self::Layout;

    fn from_layout(layout: Self::Layout) -> Result<Self, CodecError>;
}

/// The serialized layout of `T`.
type Layout<T> = <T as Format>::Layout;

/// Encodes a value with its format version.
pub(crate) fn encode<T: Format>(value: &T) -> Vec<u8> {
    codec::encode(&value.to_layout())
}

/// Decodes a value written by [`encode`].
pub(crate) fn decode<T: Format>(bytes: &[u8]) -> Result<T, CodecError> {
    T::from_layout(codec::decode(bytes)?)
}

/// Decodes the request of an append, and returns whether it is timed. See the `pacer` module.
pub(crate) fn decode_append(bytes: &[u8]) -> Result<(AppendEntriesRequest<TypeConfig>, bool), CodecError> {
    let (layout, is_timed) = codec::decode(bytes).map(|layout| (layout, false)).or_else(|_| codec::decode(bytes))?;
    Ok((AppendEntriesRequest::from_layout(layout)?, is_timed))
}

/// Serializes a field marked `#[serde(with = "format")]`.
pub(crate) fn serialize<T: Format, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    value.to_layout().serialize(to)
}

/// Deserializes a field marked `#[serde(with = "format")]`.
pub(crate) fn deserialize<'de, T: Format, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::from_layout(T::Layout::deserialize(from)?).map_err(serde::de::Error::custom)
}

/// Makes each listed type its own layout.
macro_rules! unchanged {
    ($($type:ty),+) => {$(
        impl Format for $type {
            type Layout = Self;

            fn to_layout(&self) -> Self {
                *self
            }

            fn from_layout(layout: Self) -> Result<Self, CodecError> {
                Ok(layout)
            }
        }
    )+};
}

/// Lays a struct out as the listed fields, in the listed order.
macro_rules! fields {
    ($type:ty { $($field:ident: $of:ty),+ $(,)? }) => {
        impl Format for $type {
            type Layout = ($(Layout<$of>,)+);

            fn to_layout(&self) -> Self::Layout {
                ($(self.$field.to_layout(),)+)
            }

            fn from_layout(($($field,)+): Self::Layout) -> Result<Self, CodecError> {
                Ok(Self { $($field: Format::from_layout($field)?),+ })
            }
        }
    };
}

type Payload = EntryPayload<EncodedProposal, Membership>;

unchanged!(bool, u64, AppendResponse);
fields! { LeaderId { term: u64, node_id: NodeId } }
fields! { LogId { leader_id: LeaderId, index: LogIndex } }
fields! { Vote { leader_id: LeaderId, committed: bool } }
fields! { Entry { log_id: LogId, payload: Payload } }
fields! { AppendEntriesRequest<TypeConfig> {
    vote: Vote,
    prev_log_id: Option<LogId>,
    entries: Vec<Entry>,
    leader_commit: Option<LogId>,
} }
fields! { VoteResponse<TypeConfig> { vote: Vote, vote_granted: bool, last_log_id: Option<LogId> } }
fields! { SnapshotResponse<TypeConfig> { vote: Vote } }

impl<T: Format> Format for Option<T> {
    type Layout = Option<T::Layout>;

    fn to_layout(&self) -> Self::Layout {
        self.as_ref().map(T::to_layout)
    }

    fn from_layout(layout: Self::Layout) -> Result<Self, CodecError> {
        layout.map(T::from_layout).transpose()
    }
}

impl<T: Format> Format for Vec<T> {
    type Layout = Vec<T::Layout>;

    fn to_layout(&self) -> Self::Layout {
        self.iter().map(T::to_layout).collect()
    }

    fn from_layout(layout: Self::Layout) -> Result<Self, CodecError> {
        layout.into_iter().map(T::from_layout).collect()
    }
}

impl Format for Membership {
    /// The voter sets (two during a membership change), then every node with its address.
    type Layout = (Vec<BTreeSet<NodeId>>, BTreeMap<NodeId, Peer>);

    fn to_layout(&self) -> Self::Layout {
        let nodes = self.nodes().map(|(node, peer)| (*node, peer.clone()));
        (self.get_joint_config().clone(), nodes.collect())
    }

    fn from_layout((voters, nodes): Self::Layout) -> Result<Self, CodecError> {
        if voters.is_empty() && nodes.is_empty() {
            return Ok(Self::default());
        }
        Self::new(voters, nodes).map_err(|error| CodecError::Corrupt(error.to_string()))
    }
}

/// The layout of a log entry's payload.
#[derive(Serialize, Deserialize)]
pub(crate) enum PayloadLayout {
    Blank,
    Proposal(EncodedProposal),
    Membership(Layout<Membership>),
}

impl Format for Payload {
    type Layout = PayloadLayout;

    fn to_layout(&self) -> PayloadLayout {
        match self {
            Self::Blank => PayloadLayout::Blank,
            Self::Normal(proposal) => PayloadLayout::Proposal(proposal.clone()),
            Self::Membership(members) => PayloadLayout::Membership(members.to_layout()),
        }
    }

    fn from_layout(layout: PayloadLayout) -> Result<Self, CodecError> {
        Ok(match layout {
            PayloadLayout::Blank => Self::Blank,
            PayloadLayout::Proposal(proposal) => Self::Normal(proposal),
            PayloadLayout::Membership(members) => Self::Membership(Format::from_layout(members)?),
        })
    }
}

impl Format for SnapshotMeta {
    /// The last entry, the last membership entry, that membership, and an unused snapshot id.
    type Layout = (Layout<Option<LogId>>, Layout<Option<LogId>>, Layout<Membership>, String);

    fn to_layout(&self) -> Self::Layout {
        (
            self.last_log_id.to_layout(),
            self.last_membership.log_id().to_layout(),
            self.last_membership.membership().to_layout(),
            String::new(),
        )
    }

    fn from_layout((last, membership_log_id, members, _): Self::Layout) -> Result<Self, CodecError> {
        let membership_log_id = Format::from_layout(membership_log_id)?;
        let members = Format::from_layout(members)?;
        Ok(Self {
            last_log_id: Format::from_layout(last)?,
            last_membership: StoredMembership::new(membership_log_id, members),
        })
    }
}

impl Format for VoteRequest<TypeConfig> {
    /// The vote, the candidate's last entry, and whether a leader is transferring its leadership to the candidate.
    type Layout = (Layout<Vote>, Layout<Option<LogId>>, bool);

    fn to_layout(&self) -> Self::Layout {
        let is_transfer = self.leadership_transfer_from.is_some();
        (self.vote.to_layout(), self.last_log_id.to_layout(), is_transfer)
    }

    fn from_layout((vote, last, is_transfer): Self::Layout) -> Result<Self, CodecError> {
        let last_log_id: Option<LogId> = Format::from_layout(last)?;
        // A successor campaigns only once it has its leader's whole log, so that leader wrote its last entry.
        let leader = if is_transfer { last_log_id.map(|id| id.leader_id) } else { None };
        Ok(Self {
            vote: Format::from_layout(vote)?,
            last_log_id,
            leadership_transfer_from: leader.map(|id| Vote::new_committed(id.term, id.node_id)),
        })
    }
}

/// A response to `AppendEntries`. Unlike openraft's result, it does not repeat the request's log IDs.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    PartialSuccess(#[serde(with = "self")] Option<LogId>),
    Conflict,
    HigherVote(#[serde(with = "self")] Vote),
}

impl From<AppendResult<TypeConfig>> for AppendResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl Format for TransferLeaderRequest<TypeConfig> {
    type Layout = (Layout<Vote>, NodeId, Layout<Option<LogId>>);

    fn to_layout(&self) -> Self::Layout {
        let last = self.last_log_id().map(Format::to_layout);
        (self.from_leader().to_layout(), *self.to_node_id(), last)
    }

    fn from_layout((from, to, last): Self::Layout) -> Result<Self, CodecError> {
        Ok(Self::new(Format::from_layout(from)?, to, Format::from_layout(last)?))
    }
}

/// The layout of a failed leadership transfer. Each variant holds the expected value, then the actual one.
#[derive(Serialize, Deserialize)]
pub(crate) enum TransferErrorLayout {
    VoteChanged(Layout<Vote>, Layout<Vote>),
    LogNotFlushed(Layout<Option<LogId>>, Layout<Option<LogId>>),
}

impl Format for TransferLeaderResponse<TypeConfig> {
    type Layout = Result<(), TransferErrorLayout>;

    fn to_layout(&self) -> Self::Layout {
        self.as_ref().copied().map_err(|error| match error {
            TransferLeaderError::VoteChanged { expected, actual } => {
                TransferErrorLayout::VoteChanged(expected.to_layout(), actual.to_layout())
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                TransferErrorLayout::LogNotFlushed(expected.to_layout(), actual.to_layout())
            }
        })
    }

    fn from_layout(layout: Self::Layout) -> Result<Self, CodecError> {
        let Err(error) = layout else {
            return Ok(Ok(()));
        };
        Ok(Err(match error {
            TransferErrorLayout::VoteChanged(expected, actual) => TransferLeaderError::VoteChanged {
                expected: Format::from_layout(expected)?,
                actual: Format::from_layout(actual)?,
            },
            TransferErrorLayout::LogNotFlushed(expected, actual) => TransferLeaderError::LogNotFlushed {
                expected: Format::from_layout(expected)?,
                actual: Format::from_layout(actual)?,
            },
        }))
    }
}

#[cfg(test)]
mod tests;
