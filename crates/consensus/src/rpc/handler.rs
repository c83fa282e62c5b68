//! Dispatches the RPCs that this node receives from its peers.
//!
//! Raft RPCs pass the checks for lost data and read leases before openraft sees them: `check_admitted` rejects them
//! while this node has no data and may be a voter that lost it. A stopped node fails every RPC.

use std::sync::{Arc, Weak};
use std::time::Duration;

use keyrum_peers::{RpcHandler, RpcKind, codec};
use keyrum_runtime::{BoxFuture, Span};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{LogIndex, NodeId, Region, UnixMillis};
use openraft::entry::RaftEntry;
use openraft::raft::VoteRequest;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::group::{Group, Inner};
use crate::history::rows::PEER_CHUNK_BYTES;
use crate::multi_region::rpc;
use crate::propose::ProposeResponse;
use crate::raft::format;
use crate::raft::format::{AppendResponse, Format};
use crate::raft::types::{EncodedProposal, TypeConfig};
use crate::rpc::query::{Query, QueryResponse};
use crate::snapshot::transfer::IncomingSnapshot;
use crate::state_machine::digest_check::{self, DigestResponse};

/// How long a node waits for an entry that a peer has applied already, to compare digests.
const DIGEST_WAIT: Duration = Duration::from_secs(2);
// The peer must still be waiting when this node responds that it is behind.
const _: () = assert!(DIGEST_WAIT.as_millis() < digest_check::RESPONSE_TIMEOUT.as_millis());

/// Handles the RPCs on a node's incoming connections.
pub(crate) struct NodeHandler {
    /// The reference is weak, so that open connections do not keep a dropped node alive.
    node: Weak<Inner>,
    /// The Region that the connection comes from, if that is another Region.
    remote_region: Option<Region>,
}

/// The state of a connection between RPCs: the snapshot that is being received on it, if any.
#[derive(Default)]
pub(crate) struct ConnectionState {
    incoming_snapshot: Option<IncomingSnapshot>,
}

impl NodeHandler {
    /// Returns a handler for connections from nodes of the same Region.
    pub(crate) fn new(node: Weak<Inner>) -> Self {
        Self { node, remote_region: None }
    }

    /// Reports that a connection for a leader's heartbeats or log entries has closed.
    pub(crate) fn leader_disconnected(&self, leader: NodeId) {
        if let Some(inner) = self.node.upgrade() {
            inner.leadership.contact().record_closed(leader);
        }
    }

    /// Returns a handler for a connection from another Region, which may only deliver messages.
    pub(crate) fn for_courier(&self, region: Region) -> Self {
        Self { node: self.node.clone(), remote_region: Some(region) }
    }
}

impl RpcHandler for NodeHandler {
    type Session = ConnectionState;

    fn open(&self) -> ConnectionState {
        ConnectionState::default()
    }

    fn handle(
        self: Arc<Self>,
        session: Arc<Mutex<ConnectionState>>,
        kind: RpcKind,
        body: Vec<u8>,
    ) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let inner = self.node.upgrade().ok_or("the node has shut down")?;
            if let Some(reason) = inner.shutdown.stop_reason() {
                return Err(reason);
            }

            match self.remote_region.clone() {
                Some(region) => rpc::handle_cross_region_rpc(inner, region, kind, &body).await,
                None => handle_rpc(inner, session, kind, &body).await,
            }
        })
    }
}

/// Handles an RPC from a node of the same Region, and returns the encoded response.
async fn handle_rpc(
    inner: Arc<Inner>,
    session: Arc<Mutex<ConnectionState>>,
    kind: RpcKind,
    body: &[u8],
) -> Result<Vec<u8>, String> {
    match kind {
        RpcKind::Append => handle_append(&inner, body).await,
        RpcKind::Vote => handle_vote(&inner, body).await,
        RpcKind::PreVote => handle_pre_vote(&inner, body).await,
        RpcKind::TransferLeader => {
            let request = decode_raft_request(body)?;
            encode_raft_response(inner.raft.handle_transfer_leader(request).await)
        }
        RpcKind::SnapshotBegin => begin_snapshot(&inner, &session, body).await,
        RpcKind::SnapshotChunk => receive_chunk(&inner, &session, body).await,
        RpcKind::SnapshotEnd => {
            let incoming = session.lock().await.incoming_snapshot.take();
            let incoming = incoming.ok_or("received the end of a snapshot before its start")?;
            encode_raft_response(incoming.install(&inner).await)
        }
        RpcKind::Propose => handle_propose(&inner, body).await,
        RpcKind::ReadIndex => Ok(codec::encode(&handle_query(&inner, decode_request(body)?).await)),
        RpcKind::Clock => {
            let now: UnixMillis = inner.world.clock.now();
            Ok(codec::encode(&now))
        }
        RpcKind::Digest => {
            let index: LogIndex = decode_request(body)?;
            Ok(codec::encode(&digest_at(&inner, index).await))
        }
        RpcKind::ChangeMembership => {
            // Only a change with a precondition has a second value.
            let unconditional = decode_request(body).map(|change| (change, None));
            let (change, checked) = unconditional.or_else(|_| decode_request(body))?;
            let group = Group { inner: inner.clone() };
            Ok(codec::encode(&group.change_membership_as_leader(change, checked).await))
        }
        RpcKind::SupportedFeatureLevel => Ok(codec::encode(&inner.supported_feature_level())),
        RpcKind::History => Ok(codec::encode(&inner.history_chunk(decode_request(body)?, PEER_CHUNK_BYTES).await?)),
        RpcKind::DomainKey => {
            let version: u32 = decode_request(body)?;
            let wrapped = inner.remote_regions.receiver().and_then(|receiver| receiver.domain_key(version));
            Ok(codec::encode(&wrapped))
        }
        RpcKind::LogLoss => {
            let (leader, through): (NodeId, LogIndex) = decode_request(body)?;
            if !planted::is(Bug::LossIgnored) {
                inner.handle_log_loss_notice(leader, through).await;
            }
            Ok(codec::encode(&()))
        }
        RpcKind::Voters => Ok(codec::encode(&inner.running_voters())),
        RpcKind::Presence => Ok(codec::encode(&inner.handle_presence(decode_request(body)?))),
        RpcKind::Deliver | RpcKind::Identities => {
            Err("only a node of another Region may deliver replication messages".to_owned())
        }
    }
}

/// Responds to a query. The probes are boxed, so that they do not enlarge the future of every read.
pub(crate) async fn handle_query(inner: &Inner, query: Query) -> QueryResponse {
    match query {
        Query::Index | Query::LeaseIndex => {
            let use_lease = matches!(query, Query::LeaseIndex);
            inner.serve_read_index(use_lease).await.map_or(QueryResponse::Unavailable, QueryResponse::Index)
        }
        // Respond from memory, without waiting for the disk or the state machine.
        Query::Follows(term, leader) => {
            QueryResponse::Follows(inner.leadership.votes().current_vote() == Some((term, leader)))
        }
        Query::VoteHold => QueryResponse::VoteHold(inner.config.timing.vote_hold()),
        Query::QuorumWithout(leader) => QueryResponse::Quorum(Box::pin(inner.probe_quorum_without(leader)).await),
        Query::ProbeWithout(leader) => QueryResponse::Probed(Box::pin(inner.probe_without(leader)).await),
        Query::TransmitTime(nodes) => {
            QueryResponse::TransmitTime(inner.quorum_transmit_time(&Box::pin(inner.transmit_times(nodes)).await))
        }
        Query::Ping(nodes) => QueryResponse::Probed(Box::pin(inner.ping(nodes)).await),
        Query::Abstain(term, length) => {
            inner.abstain(term, length);
            QueryResponse::Abstains
        }
        Query::DeliveryProgress(to, known) => {
            let Some(receiver) = inner.remote_regions.receiver() else {
                return QueryResponse::Unavailable;
            };
            let progress = receiver.delivery_progress(to, known).await;
            progress.map_or(QueryResponse::Unavailable, QueryResponse::DeliveryProgress)
        }
    }
}

/// Passes a leader's entries or heartbeat to openraft, unless they contradict the entries that this node has applied.
async fn handle_append(inner: &Arc<Inner>, body: &[u8]) -> Result<Vec<u8>, String> {
    inner.readiness.record_leader_message();
    inner.check_admitted()?;

    let (request, is_timed) = format::decode_append(body).map_err(|error| error.to_string())?;
    let entry_ids = request.entries.iter().map(RaftEntry::log_id);
    let ids = request.prev_log_id.into_iter().chain(entry_ids);
    inner.check_log_not_diverged(&request.vote, ids).await?;

    // Withhold this node's vote for a while, to protect the leader's read lease.
    inner.hold_vote_for(request.vote.leader_id);

    let leader = request.vote.leader_id.node_id;
    let arrived = Instant::now();
    let response = inner.raft.append_entries(request).await.map(AppendResponse::from);
    if !matches!(response, Ok(AppendResponse::HigherVote(_))) {
        inner.leadership.contact().record_accepted(leader, arrived);
    }

    let response = response.map_err(|error| error.to_string())?.to_layout();
    Ok(if is_timed { codec::encode(&(response, arrived.elapsed())) } else { codec::encode(&response) })
}

/// Passes a vote request to openraft. Fails while a leader's lease may depend on this node not voting.
async fn handle_vote(inner: &Arc<Inner>, body: &[u8]) -> Result<Vec<u8>, String> {
    inner.check_admitted()?;
    let request: VoteRequest<TypeConfig> = decode_raft_request(body)?;

    // In a leadership transfer, the leader requested this election and has given up its lease, so the vote need not be
    // withheld. That does not hold for a delayed request, if this node follows a later leader by now.
    let followed = inner.leadership.votes().current_vote();
    let transferring = request.leadership_transfer_from.map(|vote| vote.leader_id);
    if transferring.is_some_and(|leader| Some((leader.term, leader.node_id)) >= followed) {
        return encode_raft_response(inner.raft.vote(request).await);
    }

    inner.directory.gate.may_vote()?;
    let response = inner.raft.vote(request).await;
    // An append may have overtaken this request and renewed the lease.
    inner.directory.gate.may_vote()?;
    encode_raft_response(response)
}

/// Passes a pre-vote request to openraft. Fails while this node must not vote, or an election is in progress.
async fn handle_pre_vote(inner: &Arc<Inner>, body: &[u8]) -> Result<Vec<u8>, String> {
    inner.check_admitted()?;
    inner.directory.gate.may_pre_vote()?;

    let response = inner.raft.pre_vote(decode_raft_request(body)?).await;
    // Check again, because this request may have been queued behind a vote that started an election.
    inner.directory.gate.may_pre_vote()?;
    encode_raft_response(response)
}

async fn begin_snapshot(inner: &Arc<Inner>, session: &Mutex<ConnectionState>, body: &[u8]) -> Result<Vec<u8>, String> {
    inner.check_admitted()?;
    let incoming = IncomingSnapshot::begin(inner, body).await.map_err(|error| error.to_string())?;
    session.lock().await.incoming_snapshot = Some(incoming);
    Ok(codec::encode(&()))
}

async fn receive_chunk(inner: &Arc<Inner>, session: &Mutex<ConnectionState>, body: &[u8]) -> Result<Vec<u8>, String> {
    inner.readiness.record_leader_message();
    let mut session = session.lock().await;
    let incoming =
        session.incoming_snapshot.as_mut().ok_or("received a snapshot chunk before the start of the snapshot")?;
    incoming.push(body, &*inner.world.entropy).map_err(|error| error.to_string())?;
    Ok(codec::encode(&()))
}

/// Proposes a command that another node has forwarded to this leader.
async fn handle_propose(inner: &Arc<Inner>, body: &[u8]) -> Result<Vec<u8>, String> {
    // The body also carries a `traceparent` if the forwarding node records spans.
    let untraced = decode_request(body).map(|proposal: EncodedProposal| (proposal, Span::default()));
    let (proposal, span) = untraced.or_else(|_| {
        let (proposal, traceparent): (EncodedProposal, String) = decode_request(body)?;
        Ok::<_, String>((proposal, Span::from_peer(&traceparent)))
    })?;

    let deadline = None;
    let result: ProposeResponse = inner.propose_as_leader(&proposal, deadline, &span).await;
    Ok(codec::encode(&result))
}

/// Returns this node's state digest right after the entry at `index`, and waits briefly if it has not applied that
/// entry yet.
async fn digest_at(inner: &Inner, index: LogIndex) -> DigestResponse {
    let mut applied = inner.shared.applied.subscribe();
    let caught_up = applied.wait_for(|applied| *applied >= index);
    if !matches!(tokio::time::timeout(DIGEST_WAIT, caught_up).await, Ok(Ok(_))) {
        return DigestResponse::Behind;
    }
    inner.shared.digest_at(index).map_or(DigestResponse::Forgotten, DigestResponse::Digest)
}

fn decode_request<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    codec::decode(body).map_err(|error| error.to_string())
}

fn decode_raft_request<T: Format>(body: &[u8]) -> Result<T, String> {
    format::decode(body).map_err(|error| error.to_string())
}

fn encode_raft_response<T: Format, E: std::fmt::Display>(result: Result<T, E>) -> Result<Vec<u8>, String> {
    result.map(|value| format::encode(&value)).map_err(|error| error.to_string())
}
