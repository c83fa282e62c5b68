//! Replaces a leader whose disk does not finish its syncs.
//!
//! The other nodes commit without that disk, so requests still succeed, but the Region tolerates one failure fewer. The
//! node first stops being ready, which moves its clients elsewhere. If it leads and its disk makes no progress at all,
//! it then transfers its leadership, provided that the others can elect a successor. Otherwise it stays, because it can
//! still commit through followers that do not reach each other. It keeps running, because the disk may recover.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use keyrum_peers::RpcKind;
use keyrum_types::planted::{self, Bug};
use keyrum_types::{CodeProbe, LogIndex, NodeId};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::group::Inner;
use crate::membership::connectivity::Connectivity;
use crate::membership::probed_node::ProbedNode;
use crate::readiness::PROBE_TIMEOUT;
use crate::rpc::query::{Query, QueryResponse};

/// How long a leader's disk may finish no write before the leader transfers its leadership.
const STALL_MAX: Duration = Duration::from_secs(15);

/// How often a leader checks its disk.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long a node waits for a peer's probe.
pub(super) const PEER_PROBE_TIMEOUT: Duration = PROBE_TIMEOUT.saturating_add(INTERVAL);

/// Watches this node's disk until the node closes.
pub(crate) async fn watch(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    tokio::select! {
        biased;
        _ = closing.wait_for(|closing| *closing) => {}
        () = transfer_when_hung(&inner) => {}
    }
}

/// Transfers the leadership whenever this node leads with a hung disk, and the other nodes can do without it.
async fn transfer_when_hung(inner: &Inner) {
    while inner.wait_for_followers().await {
        // Both ends of the interval are checked, because a process that was paused finds its writes overdue too.
        let is_hung = || inner.pending_writes.stalled_for() >= STALL_MAX - INTERVAL;
        let was_hung = is_hung();
        let last_log = inner.store.log_range().last;
        inner.world.sleep_aligned(INTERVAL).await;
        if !(was_hung && is_hung()) || planted::is(Bug::HungDiskIgnored) {
            continue;
        }

        // The disk may recover while the followers probe their links.
        let successors = find_successors(inner, last_log).await;
        if !successors.is_empty() && is_hung() {
            CodeProbe::HungLeaderTransfers.hit();
            tracing::warn!(region = %inner.config.region, node = inner.config.node,
                "this leader's disk has stopped syncing, so it is transferring its leadership");
            // This node cannot save the vote for its successor, so it never sees the transfer end.
            let _ = timeout(INTERVAL, inner.transfer_leadership(successors)).await;
        }

        // openraft publishes no metrics while it waits for the disk, so the `monitor` task cannot update the leader.
        let metrics = inner.metrics.borrow_watched();
        let leadership = &inner.leadership;
        leadership.set_leader(leadership.votes().leader(&metrics));
    }
}

/// Returns followers that have synced the log through `index`, and can be elected and commit without this node.
async fn find_successors(inner: &Inner, index: Option<LogIndex>) -> BTreeSet<NodeId> {
    let followers = followers_that_keep_up(inner, index);
    &ask_for_quorum(inner, &followers).await.unwrap_or_default() & &followers
}

/// Returns voters that can elect a leader and commit without this node, if one of `followers` knows any.
///
/// The followers are asked, because their quorum may include a voter that this node does not reach. They are all
/// asked at once, because each broken link delays a response by seconds.
pub(super) async fn ask_for_quorum(inner: &Inner, followers: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
    let request = Query::QuorumWithout(inner.config.node);
    let ask = |follower: NodeId| {
        let (peer, request) = (inner.directory.request_client(follower), &request);
        async move { peer.call(RpcKind::ReadIndex, request, PEER_PROBE_TIMEOUT + INTERVAL).await }
    };
    let mut responses: FuturesUnordered<_> = followers.iter().copied().map(ask).collect();

    while let Some(response) = responses.next().await {
        if let Ok(QueryResponse::Quorum(Some(quorum))) = response {
            return Some(quorum);
        }
    }
    None
}

/// Returns the other voters that respond to heartbeats, and have synced the log through `index`.
fn followers_that_keep_up(inner: &Inner, index: Option<LogIndex>) -> BTreeSet<NodeId> {
    let mut followers = inner.voters();
    let metrics = inner.metrics.borrow_watched();
    let keeps_up = |node: NodeId| {
        let synced = (*metrics.replication.as_ref()?.get(&node)?)?;
        let silence = metrics.heartbeat.as_ref()?.get(&node)?.as_ref()?.elapsed();
        Some(Some(synced.index) >= index && silence < inner.config.timing.election_timeout())
    };

    followers.retain(|&node| node != inner.config.node && keeps_up(node) == Some(true));
    followers
}

impl Inner {
    /// Has every voter except `leader` probe itself, and returns those that can elect a leader and commit without it.
    /// Only this node and the voters that respond to it are considered.
    pub(crate) async fn probe_quorum_without(&self, leader: NodeId) -> Option<BTreeSet<NodeId>> {
        let voters = self.voter_sets();
        let peers = voters.all().into_iter().filter(|node| ![leader, self.config.node].contains(node));
        let probe_peer = |node| async move {
            let peer = self.directory.request_client(node);
            match peer.call(RpcKind::ReadIndex, &Query::ProbeWithout(leader), PEER_PROBE_TIMEOUT).await {
                Ok(QueryResponse::Probed(member)) => Some((node, member)),
                Ok(_) | Err(_) => None,
            }
        };
        let (own, peers) = tokio::join!(self.probe_without(leader), join_all(peers.map(probe_peer)));

        let mut members = Vec::from_iter(peers.into_iter().flatten());
        members.push((self.config.node, own));
        Connectivity::from_iter(members).quorum_without(&voters, Some(leader))
    }

    /// Probes this node's disk, and its links to every voter except `leader`.
    pub(crate) async fn probe_without(&self, leader: NodeId) -> ProbedNode {
        let mut peers = self.voters();
        peers.remove(&leader);
        self.probe(peers).await.into()
    }
}
