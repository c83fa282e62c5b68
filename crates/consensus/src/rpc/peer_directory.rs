//! The addresses of the other nodes and the RPC clients for them, with the replication progress that those clients
//! share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::{AdaptiveTimeout, Links, NodeName, PeerClient, Purpose, RpcKind};
use keyrum_runtime::{World, lock};
use keyrum_types::{LogIndex, NodeId, Region};
use tokio::sync::watch;

use crate::election::gate::ElectionGate;
use crate::election::silence::Silence;
use crate::group::config::GroupConfig;
use crate::raft::types::LogId;
use crate::rpc::query::{Query, QueryResponse};
use crate::snapshot::transfer_tracker::SnapshotTransferTracker;

/// For each follower, the highest log index that it has acknowledged as durable, and the term in which this node led.
#[derive(Default)]
pub(crate) struct FollowerAcks(Mutex<BTreeMap<NodeId, (u64, LogIndex)>>);

impl FollowerAcks {
    /// Records that a follower acknowledged the log through `id` in `term`. The position never moves backwards.
    pub(crate) fn record(&self, node: NodeId, term: u64, id: Option<LogId>) {
        let Some(id) = id else { return };
        let mut all = lock(&self.0);
        let known = all.entry(node).or_default();
        *known = (*known).max((term, id.index));
    }

    /// Returns whether a follower has acknowledged this entry in this term.
    pub(crate) fn has(&self, node: NodeId, term: u64, id: LogId) -> bool {
        let all = lock(&self.0);
        all.get(&node).is_some_and(|&(in_term, index)| in_term == term && id.index <= index)
    }
}

/// The timeout of one kind of transfer with each node. It outlives a failed transfer, so the next one waits longer.
#[derive(Default)]
pub(crate) struct TransferTimeouts(Mutex<BTreeMap<NodeId, AdaptiveTimeout>>);

impl TransferTimeouts {
    pub(crate) fn get(&self, node: NodeId) -> AdaptiveTimeout {
        lock(&self.0).get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn set(&self, node: NodeId, timeout: AdaptiveTimeout) {
        lock(&self.0).insert(node, timeout);
    }
}

/// Resolves node IDs to addresses, and creates and caches the RPC clients for those nodes.
///
/// It also holds the state that openraft's RPC clients share with the rest of the node.
pub(crate) struct PeerDirectory {
    region: Region,
    /// The highest commit index that this node has sent to a follower as leader. The follower may apply that entry
    /// before this node does.
    pub(crate) sent_commit_index: AtomicU64,
    /// The log entries that each follower has acknowledged to this node.
    pub(crate) acknowledged: FollowerAcks,
    /// Each update fails one append of each follower that lacks earlier entries. See the `compaction` module.
    pub(crate) first_sent_index: watch::Sender<LogIndex>,
    pub(crate) silence: Silence,
    pub(crate) gate: ElectionGate,
    pub(crate) snapshot_transfers: SnapshotTransferTracker,
    pub(crate) snapshot_timeouts: TransferTimeouts,
    pub(crate) history_timeouts: TransferTimeouts,
    configured_addrs: BTreeMap<NodeId, String>,
    learned_addrs: Mutex<BTreeMap<NodeId, String>>,
    clients: Mutex<BTreeMap<(NodeId, Purpose), PeerClient>>,
    /// Set at shutdown, to prevent new connections. After the cluster is reset, a node of a new cluster may listen at a
    /// peer's address, and would take this node's handshake for proof that its own domain key is wrong.
    closed: AtomicBool,
    pub(crate) links: Links,
    pub(crate) world: World,
    weak_self: std::sync::Weak<PeerDirectory>,
}

impl PeerDirectory {
    pub(crate) fn new(config: &GroupConfig, links: Links, world: World) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            region: config.region.clone(),
            sent_commit_index: AtomicU64::new(0),
            acknowledged: FollowerAcks::default(),
            first_sent_index: watch::Sender::new(0),
            silence: Silence::default(),
            gate: ElectionGate::default(),
            snapshot_transfers: SnapshotTransferTracker::default(),
            snapshot_timeouts: TransferTimeouts::default(),
            history_timeouts: TransferTimeouts::default(),
            configured_addrs: config.peers.clone(),
            learned_addrs: Mutex::default(),
            clients: Mutex::default(),
            closed: AtomicBool::new(false),
            links,
            world,
            weak_self: me.clone(),
        })
    }

    /// Records a node's address from a membership entry. A configured address takes precedence over it.
    pub(crate) fn learn_addr(&self, node: NodeId, addr: &str) {
        lock(&self.learned_addrs).insert(node, addr.to_owned());
    }

    /// Prevents new connections to the other nodes of the group.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    fn addr(&self, node: NodeId) -> Option<String> {
        if self.closed.load(Ordering::Acquire) {
            return None;
        }
        self.configured_addrs.get(&node).cloned().or_else(|| lock(&self.learned_addrs).get(&node).cloned())
    }

    /// Returns a new client for one purpose, with a connection of its own.
    pub(crate) fn dedicated_client(&self, node: NodeId, purpose: Purpose) -> PeerClient {
        let me = self.weak_self.clone();
        let addr = move || me.upgrade().and_then(|directory| directory.addr(node));
        let target = NodeName { region: self.region.clone(), id: node };
        PeerClient::new(target, addr, purpose, self.links.clone(), self.world.clone())
    }

    /// Returns a new client for deliveries to a node of another Region.
    pub(crate) fn courier_client(&self, target: NodeName, addr: String) -> PeerClient {
        let addr = move || Some(addr.clone());
        PeerClient::new(target, addr, Purpose::Courier, self.links.clone(), self.world.clone())
    }

    /// Returns the shared client for forwarded requests, queries and votes.
    pub(crate) fn request_client(&self, node: NodeId) -> PeerClient {
        self.shared_client(node, Purpose::Requests)
    }

    /// Sends a query to a node. Returns `None` after an error or a timeout, neither of which reveals anything about it.
    pub(crate) async fn query(&self, node: NodeId, query: &Query, timeout: Duration) -> Option<QueryResponse> {
        self.request_client(node).call(RpcKind::ReadIndex, query, timeout).await.ok()
    }

    /// Sends a query to several nodes at once, and returns the responses that arrive.
    pub(crate) async fn query_all(
        &self,
        nodes: BTreeSet<NodeId>,
        query: &Query,
        timeout: Duration,
    ) -> BTreeMap<NodeId, QueryResponse> {
        let ask = |node| async move { Some((node, self.query(node, query, timeout).await?)) };
        join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Pings several nodes at once, and returns those that respond in time.
    pub(crate) async fn responding_nodes(&self, nodes: BTreeSet<NodeId>, timeout: Duration) -> BTreeSet<NodeId> {
        // Every version responds to this query from memory, and it changes nothing.
        self.query_all(nodes, &Query::VoteHold, timeout).await.into_keys().collect()
    }

    /// Returns the shared client for one purpose. Its connection outlives calls and terms.
    pub(crate) fn shared_client(&self, node: NodeId, purpose: Purpose) -> PeerClient {
        let mut clients = lock(&self.clients);
        clients.entry((node, purpose)).or_insert_with(|| self.dedicated_client(node, purpose)).clone()
    }
}
