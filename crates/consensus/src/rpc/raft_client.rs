//! Implements openraft's network traits on the RPCs of `keyrum-peers`.
//!
//! The client also limits each batch of entries to the size that the `pacer` module chooses, and tracks acknowledgments
//! to detect a follower that has lost entries.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_peers::{AdaptiveTimeout, CallError, PeerClient, Purpose, RpcKind};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{LogIndex, Mechanism, NodeId};
use openraft::entry::RaftEntry;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::watch;

use crate::election::silence::Stage;
use crate::election::timing::Timing;
use crate::election::vote_tracker::VoteTracker;
use crate::raft::format::{AppendResponse, Format};
use crate::raft::types::{Entry, LogId, Peer, TypeConfig, Vote};
use crate::rpc::pacer::Pacer;
use crate::rpc::peer_directory::PeerDirectory;
use crate::snapshot::{Snapshot, SnapshotSource, transfer};

/// The shortest timeout for an append. See the `pacer` module.
const APPEND_TIMEOUT_MIN: Duration = Duration::from_millis(1500);

/// A voter responds only after several syncs, and its vote counts for as long as the election lasts.
const VOTE_TIMEOUT_MIN: Duration = Duration::from_secs(20);

/// The approximate encoded size of an entry without its proposal.
const ENTRY_OVERHEAD_BYTES: usize = 16;

/// Creates the clients with which openraft sends RPCs.
pub(crate) struct RaftClientFactory {
    pub(crate) directory: Arc<PeerDirectory>,
    pub(crate) vote_tracker: VoteTracker,
    pub(crate) timing: Timing,
}

impl RaftNetworkFactory<TypeConfig> for RaftClientFactory {
    type Network = RaftClient;

    async fn new_client(&mut self, target: NodeId, node: &Peer) -> RaftClient {
        self.client(target, node, Purpose::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Peer) -> RaftClient {
        self.client(target, node, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &Peer) -> RaftClient {
        self.client(target, node, Purpose::Snapshot)
    }
}

impl RaftClientFactory {
    fn client(&self, target: NodeId, node: &Peer, purpose: Purpose) -> RaftClient {
        self.directory.learn_addr(target, &node.addr);
        RaftClient {
            target,
            purpose,
            directory: self.directory.clone(),
            vote_tracker: self.vote_tracker.clone(),
            timing: self.timing,
            peer: match purpose {
                // Closing its connection frees a partly received snapshot.
                Purpose::Snapshot => self.directory.dedicated_client(target, purpose),
                _ => self.directory.shared_client(target, purpose),
            },
            pacer: Pacer::new(AdaptiveTimeout::default()),
            first_sent_index: self.directory.first_sent_index.subscribe(),
        }
    }
}

/// Sends openraft's RPCs to one node.
pub(crate) struct RaftClient {
    target: NodeId,
    purpose: Purpose,
    directory: Arc<PeerDirectory>,
    vote_tracker: VoteTracker,
    timing: Timing,
    peer: PeerClient,
    pacer: Pacer,
    first_sent_index: watch::Receiver<LogIndex>,
}

/// Returns an error after which openraft backs off.
fn unreachable_error(reason: impl ToString) -> Unreachable<TypeConfig> {
    Unreachable::new(&std::io::Error::other(reason.to_string()))
}

/// Converts the result of a call for openraft.
fn decode<A: Format>(response: Result<A::Layout, CallError>) -> Result<A, RPCError<TypeConfig>> {
    let layout = response.map_err(|error| {
        tracing::debug!(%error, "a call to a peer failed");
        match error {
            CallError::Unreachable { .. } => RPCError::Unreachable(Unreachable::new(&error)),
            CallError::NoResponse { .. } | CallError::Failed { .. } => RPCError::Network(NetworkError::new(&error)),
        }
    })?;
    A::from_layout(layout).map_err(|error| RPCError::Network(NetworkError::new(&error)))
}

/// Keeps the entries that fit `bytes_max`, at least one, and returns their size.
fn truncate_to_bytes(entries: &mut Vec<Entry>, bytes_max: usize) -> usize {
    let mut count = 0;
    let mut bytes = 0;
    for entry in &*entries {
        let size = match &entry.payload {
            EntryPayload::Normal(proposal) => ENTRY_OVERHEAD_BYTES + proposal.0.len(),
            EntryPayload::Blank | EntryPayload::Membership(_) => ENTRY_OVERHEAD_BYTES,
        };
        if count > 0 && bytes + size > bytes_max {
            break;
        }
        count += 1;
        bytes += size;
    }

    entries.truncate(count);
    bytes
}

/// Waits until the leader would rather purge the entries after `previous` than send them. See the `compaction` module.
async fn wait_until_too_far_behind(first_sent_index: &mut watch::Receiver<LogIndex>, previous: Option<LogId>) {
    let first = previous.map_or(0, |previous| previous.index + 1);
    while first_sent_index.changed().await.is_ok() && first >= *first_sent_index.borrow() {}
}

impl RaftClient {
    /// Sends an election RPC on the request connection, which followers already keep open to each other.
    async fn election_call<Q: Format, A: Format>(
        &self,
        kind: RpcKind,
        request: Q,
        timeout: Duration,
    ) -> Result<A, RPCError<TypeConfig>> {
        let peer = self.directory.request_client(self.target);
        decode(peer.call(kind, &request.to_layout(), timeout).await)
    }

    /// Sends a vote or pre-vote request. Fails while this node must withhold its own vote to protect a leader's read
    /// lease, unless that leader is transferring its leadership.
    async fn request_vote(
        &self,
        kind: RpcKind,
        request: VoteRequest<TypeConfig>,
        timeout: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if request.leadership_transfer_from.is_none() {
            self.directory.gate.may_vote().map_err(unreachable_error)?;
        }

        // The winner's first heartbeat must arrive before its voters start an election of their own.
        self.directory.shared_client(self.target, Purpose::Heartbeat).connect_in_background();
        self.election_call(kind, request, timeout).await
    }

    /// Notifies a follower that it has lost an entry that it had acknowledged. openraft assumes that this cannot
    /// happen, so the returned error reports the follower as unreachable.
    async fn notify_log_loss(&self, me: NodeId, lost_entry: LogId, timeout: Duration) -> RPCError<TypeConfig> {
        let node = self.target;
        let index = lost_entry.index;
        tracing::error!(node, index, "a node has lost log entries that it had acknowledged");

        let notice = (me, index);
        if let Err(error) = self.peer.call::<_, ()>(RpcKind::LogLoss, &notice, timeout).await {
            tracing::warn!(node, %error, "cannot notify the node that it has lost log entries");
        }
        unreachable_error("the node has lost log entries that it had acknowledged").into()
    }
}

impl RaftNetworkV2<TypeConfig> for RaftClient {
    type SnapshotData = SnapshotSource;

    async fn append_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let term = rpc.vote.leader_id.term;
        let blocking_stage = if self.purpose == Purpose::Heartbeat { Stage::NoMessages } else { Stage::NoEntries };
        if self.directory.silence.stages(term).contains(&blocking_stage) {
            return Err(unreachable_error("this leader is silent, so that another can be elected").into());
        }

        // Record the commit index before the follower can apply it, because later read indexes must cover it.
        if let Some(committed) = rpc.leader_commit {
            self.directory.sent_commit_index.fetch_max(committed.index, Ordering::SeqCst);
        }

        // Fit the batch and its timeout to the link. openraft sends the remaining entries next.
        let bytes = truncate_to_bytes(&mut rpc.entries, self.pacer.batch_bytes());
        let mut timeout = option.hard_ttl().max(APPEND_TIMEOUT_MIN);
        if self.purpose == Purpose::Heartbeat {
            timeout = timeout.max(self.timing.response_timeout());
        }

        // If the follower has acknowledged the previous entry, a conflict proves that it has lost data. Check before
        // sending, because a later acknowledgment could be recorded before this response arrives.
        let prev = rpc.prev_log_id;
        let acknowledged = &self.directory.acknowledged;
        let acknowledged_prev = prev.filter(|prev| acknowledged.has(self.target, term, *prev));

        let request = rpc.to_layout();
        let call = self.pacer.append(&self.peer, &request, bytes, timeout);
        let response = if self.purpose == Purpose::Heartbeat {
            // openraft sends the next heartbeat only after this one, which must therefore end before the follower's
            // election timeout.
            tokio::time::timeout(self.timing.response_timeout(), call)
                .await
                .map_err(|elapsed| NetworkError::new(&elapsed))?
        } else {
            // A call that is already running fails too, because it lasts for as long as the follower's disk hangs.
            tokio::select! {
                biased;
                () = wait_until_too_far_behind(&mut self.first_sent_index, prev) => {
                    return Err(unreachable_error("the node is too far behind, and gets a snapshot instead").into());
                }
                response = call => response,
            }
        };

        let me = rpc.vote.leader_id.node_id;
        let matched = match decode(response)? {
            AppendResponse::Success => rpc.entries.last().map(RaftEntry::log_id).or(prev),
            AppendResponse::PartialSuccess(last) => last,
            AppendResponse::Conflict => {
                if let Some(lost) = acknowledged_prev {
                    return Err(self.notify_log_loss(me, lost, timeout).await);
                }
                let log_id = prev.ok_or_else(|| unreachable_error("the node rejected the start of the log"))?;
                return Ok(Err(AppendError::Conflict { log_id, hint: None }));
            }
            AppendResponse::HigherVote(vote) => {
                self.vote_tracker.check_not_lost(me, &vote).map_err(unreachable_error)?;
                return Ok(Err(AppendError::HigherVote(vote)));
            }
        };
        acknowledged.record(self.target, term, matched);
        Ok(Ok(matched))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let timeout = if planted::is(Bug::LateVotesDropped) {
            option.hard_ttl()
        } else {
            option.hard_ttl().max(VOTE_TIMEOUT_MIN)
        };
        self.request_vote(RpcKind::Vote, rpc, timeout).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.directory.gate.may_campaign().map_err(unreachable_error)?;
        if self.directory.world.switches().skips(Mechanism::PreVote) {
            let last_log_id = None;
            let is_granted = true;
            return Ok(VoteResponse::new(rpc.vote, last_log_id, is_granted));
        }

        let timeout = self.timing.response_timeout();
        self.request_vote(RpcKind::PreVote, rpc, timeout).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.election_call(RpcKind::TransferLeader, request, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let last = snapshot.meta.last_log_id;
        let send = transfer::send(&self.directory, self.target, &self.peer, vote, snapshot);
        let sent = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = send => sent,
        };
        let response = sent.map_err(unreachable_error)?;
        self.vote_tracker.check_not_lost(vote.leader_id.node_id, &response.vote).map_err(unreachable_error)?;

        // The follower accepted this leader, so it has the log through the snapshot's last entry.
        if response.vote == vote {
            self.directory.acknowledged.record(self.target, vote.leader_id.term, last);
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    /// Catches an append that postpones a purge for as long as the follower's disk hangs, and one that is given up without
    /// need. Also catches a failure that repeats, because openraft sends an empty append before a snapshot.
    #[tokio::test(start_paused = true)]
    async fn a_purge_fails_one_append_of_a_follower_that_is_behind() {
        let (term, leader, follower_index) = (1, 1, 10);
        let previous = Some(LogId::new(Vote::new(term, leader).leader_id, follower_index));
        let (first_sent_index, mut updates) = watch::channel(0);
        let mut fails =
            async || timeout(Duration::from_secs(60), wait_until_too_far_behind(&mut updates, previous)).await.is_ok();

        first_sent_index.send_replace(follower_index + 1);
        assert!(!fails().await);
        first_sent_index.send_replace(follower_index + 2);
        assert_eq!([fails().await, fails().await], [true, false]);
    }
}
