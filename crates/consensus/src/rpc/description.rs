//! Describes encoded RPCs in a few words, for the lab's space-time diagrams, which draw each message as an arrow
//! between two nodes. A description contains no key material.

use std::time::Duration;

use keyrum_peers::{RpcKind, codec};
use keyrum_state::{Message, Refusal};
use keyrum_types::RpcTopic;
use openraft::entry::RaftEntry;
use openraft::raft::{VoteRequest, VoteResponse};

use crate::multi_region::wire_types::{Delivery, Receipt};
use crate::propose::ProposeResponse;
use crate::raft::format::{self, AppendResponse};
use crate::raft::types::{EncodedProposal, TypeConfig};
use crate::rpc::query::{Query, QueryResponse};

/// Returns the topic and the description of a request, or `None` if it has none of the topics.
pub fn describe_request(kind: RpcKind, body: &[u8]) -> Option<(RpcTopic, String)> {
    let term = || {
        let request: VoteRequest<TypeConfig> = format::decode(body).ok()?;
        Some(request.vote.leader_id.term)
    };

    match kind {
        RpcKind::Append => {
            let (request, _) = format::decode_append(body).ok()?;
            let indexes: Vec<_> = request.entries.iter().map(RaftEntry::index).collect();
            Some(match indexes[..] {
                [] => (RpcTopic::Heartbeat, "heartbeat".to_owned()),
                [only] => (RpcTopic::Entries, format!("append entry {only}")),
                [first, .., last] => (RpcTopic::Entries, format!("append entries {first}–{last}")),
            })
        }
        RpcKind::PreVote => Some((RpcTopic::PreVote, format!("pre-vote for term {}?", term()?))),
        RpcKind::Vote => Some((RpcTopic::Vote, format!("vote in term {}?", term()?))),
        RpcKind::ReadIndex => match codec::decode(body).ok()? {
            Query::Follows(..) => Some((RpcTopic::LeadershipCheck, "still leader?".to_owned())),
            Query::Index
            | Query::LeaseIndex
            | Query::VoteHold
            | Query::QuorumWithout(_)
            | Query::ProbeWithout(_)
            | Query::TransmitTime(_)
            | Query::Abstain(..)
            | Query::Ping(_)
            | Query::DeliveryProgress(..) => None,
        },
        RpcKind::Propose => {
            let encoded: EncodedProposal = codec::decode(body).ok()?;
            let proposal = keyrum_state::codec::decode_proposal(&encoded.0).ok()?;
            let command = proposal.command.name();
            let request = proposal.request.sequence;
            Some((RpcTopic::Proposal, format!("forward {command}, request {request}")))
        }
        RpcKind::Deliver => {
            let (delivery, _) = Delivery::decode(body).ok()?;
            let describe = |(number, message): &(u64, Message)| format!("#{number} {}", describe_message(message));
            let shown: Vec<_> = delivery.messages.iter().take(2).map(describe).collect();
            let more = if delivery.messages.len() > shown.len() { ", …" } else { "" };
            (!shown.is_empty()).then(|| (RpcTopic::Delivery, shown.join(", ") + more))
        }
        RpcKind::TransferLeader
        | RpcKind::SnapshotBegin
        | RpcKind::SnapshotChunk
        | RpcKind::SnapshotEnd
        | RpcKind::Clock
        | RpcKind::Digest
        | RpcKind::ChangeMembership
        | RpcKind::SupportedFeatureLevel
        | RpcKind::History
        | RpcKind::DomainKey
        | RpcKind::LogLoss
        | RpcKind::Voters
        | RpcKind::Presence
        | RpcKind::Identities => None,
    }
}

/// Describes the successful response to a request of this topic. An acknowledgment has an empty description.
pub fn describe_response(topic: RpcTopic, body: &[u8]) -> Option<String> {
    let yes_or_no = |is_yes| if is_yes { "yes" } else { "no" }.to_owned();
    Some(match topic {
        RpcTopic::Entries | RpcTopic::Heartbeat => match decode_append_response(body)? {
            AppendResponse::Success | AppendResponse::PartialSuccess(_) => String::new(),
            AppendResponse::Conflict => "no: log differs".to_owned(),
            AppendResponse::HigherVote(vote) => format!("no: in term {}", vote.leader_id.term),
        },
        RpcTopic::PreVote | RpcTopic::Vote => {
            let response: VoteResponse<TypeConfig> = format::decode(body).ok()?;
            yes_or_no(response.vote_granted)
        }
        RpcTopic::LeadershipCheck => {
            let response: QueryResponse = codec::decode(body).ok()?;
            yes_or_no(response == QueryResponse::Follows(true))
        }
        RpcTopic::Proposal => match codec::decode(body).ok()? {
            ProposeResponse::Applied { index, applied } => match applied.outcome {
                _ if applied.repeated => format!("entry {index} is a duplicate"),
                Ok(_) => format!("entry {index} applied"),
                Err(Refusal::KeyExists { .. }) => format!("entry {index}: key ID is taken"),
                Err(_) => format!("entry {index} rejected"),
            },
            ProposeResponse::NotLeader | ProposeResponse::MutationsStopped { .. } => "no".to_owned(),
            ProposeResponse::Unknown => "outcome unknown".to_owned(),
        },
        RpcTopic::Delivery => match codec::decode(body).ok()? {
            Receipt::Committed(number) => format!("ack #{number}"),
            Receipt::Missing(number) => format!("gap after #{number}"),
        },
    })
}

/// Decodes the response to an append, which may be timed.
fn decode_append_response(body: &[u8]) -> Option<AppendResponse> {
    let timed = || codec::decode::<(AppendResponse, Duration)>(body).map(|(response, _)| response);
    codec::decode(body).or_else(|_| timed()).ok()
}

fn describe_message(message: &Message) -> String {
    match message {
        Message::Definition { definition, .. }
        | Message::FirstDefinition { definition, .. }
        | Message::ImportedDefinition { definition, request: None, .. } => {
            format!("key update, epoch {}", definition.stamp.primary_number())
        }
        Message::MoveRequest { .. } | Message::ImportedDefinition { .. } => "become primary?".to_owned(),
        Message::MoveResponse { refusal: None, .. } => "ready to be primary".to_owned(),
        Message::MoveResponse { .. } => "cannot be primary".to_owned(),
        Message::Confirmation { .. } | Message::ImportReport { .. } => "material confirmed".to_owned(),
        Message::Tombstone { .. } | Message::Ended { .. } => "replica deleted".to_owned(),
        Message::Identity(_) => "identity".to_owned(),
        Message::Contribution { .. } => "reconciliation".to_owned(),
    }
}
