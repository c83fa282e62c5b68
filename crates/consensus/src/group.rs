//! [`Group`], a node's handle on its Region's Raft group, and the state that all tasks of the node share.
//!
//! Other modules add their own methods to `Group` and to [`Inner`]: proposals, reads, membership changes and so on.

pub(crate) mod config;
pub(crate) mod domain_key_check;
pub(crate) mod node_identity;
mod shutdown;
mod start;
pub(crate) mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwapOption;
use keyrum_peers::{PeerClient, TlsStatus};
use keyrum_runtime::World;
use keyrum_state::State;
use keyrum_store::Store;
use keyrum_types::{LogIndex, NodeId, Region, UnixMillis};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::election::leader_contact::LeaderContact;
use crate::election::timing::VOTE_HOLD_MAX;
use crate::election::vote_tracker::VoteTracker;
use crate::history::HistoryEntry;
use crate::multi_region::wire_types::Receiver;
use crate::raft::types::{Metrics, TypeConfig};
use crate::reads::rounds::ReadRounds;
use crate::rpc::peer_directory::PeerDirectory;
use crate::state_machine::StateMachine;
use crate::state_machine::shared::SharedState;
use config::{GroupConfig, StopReason};
use node_identity::RequestIdGenerator;

/// openraft's handle for this node.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// One running node of a Region's Raft group.
///
/// Any node accepts any request: [`Group::propose`] forwards a write to the leader, and [`Group::read`] returns a state
/// that is as fresh as the read mode requires. After a storage error, data loss or a diverged state, the node stops
/// itself and rejects all requests: see [`Group::stopped`].
///
/// The handle is cheap to clone, and all clones refer to the same node.
#[derive(Clone)]
pub struct Group {
    pub(crate) inner: Arc<Inner>,
}

/// The state behind a [`Group`], shared by the node's background tasks and RPC handlers.
///
/// `world` provides time, randomness, the network and threads, and the simulator replaces it. `directory` holds the
/// addresses and RPC clients of the peers. `shared` is the state that the state machine publishes.
/// `linearizable_rounds` and `lease_rounds` let concurrent reads of each mode share one request to the leader.
pub(crate) struct Inner {
    pub(crate) config: GroupConfig,
    pub(crate) world: World,
    pub(crate) directory: Arc<PeerDirectory>,
    pub(crate) raft: Raft,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) store: Store,
    pub(crate) peer_addr: SocketAddr,
    pub(crate) request_ids: RequestIdGenerator,
    /// Whether this node is a *newcomer*: it has no data, and its peers have yet to confirm that it never had any. See
    /// the `data_loss` module.
    pub(crate) is_newcomer: AtomicBool,
    /// The highest start number, which increases with each start of a node, that each peer has reported. See the
    /// `bootstrap` module.
    pub(crate) peer_start_numbers: Mutex<BTreeMap<NodeId, u64>>,
    /// The latest time that the clocks of a majority confirmed. The lock is held while this node queries those clocks.
    pub(crate) confirmed_clock: tokio::sync::Mutex<UnixMillis>,
    /// Whether a sole voter distrusts a jump of its clock. See the `clock_guard` module.
    pub(crate) guards_clock: AtomicBool,
    pub(crate) linearizable_rounds: Arc<ReadRounds>,
    pub(crate) lease_rounds: Arc<ReadRounds>,
    /// When this node started, if it had voted in an earlier run. It withholds its vote for a while after that.
    pub(crate) restarted_at: Option<Instant>,
    /// Whether all nodes of the group were down when this node started, so that no earlier lease can still exist.
    pub(crate) is_full_restart: AtomicBool,
    /// Why this node stopped itself, if it did.
    pub(crate) stop: watch::Sender<Option<StopReason>>,
    /// Becomes true at shutdown, which ends the node's tasks.
    pub(crate) closing: watch::Sender<bool>,
    /// The leader that this node knows of.
    pub(crate) leader: watch::Sender<Option<NodeId>>,
    /// Why writes are suspended, if they are: the nodes' states differ, and no majority agrees on one.
    pub(crate) mutations_stopped: ArcSwapOption<String>,
    /// openraft's most recently published metrics.
    pub(crate) metrics: Metrics,
    pub(crate) leader_contact: LeaderContact,
    /// The node that this node votes for or follows.
    pub(crate) vote_tracker: VoteTracker,
    /// How many leadership checks to each peer are still waiting for a response.
    pub(crate) pending_leadership_checks: Arc<Mutex<BTreeMap<NodeId, u32>>>,
    /// The latest term in which this node, as leader, has applied the term's first entry; 0 if there is none.
    pub(crate) lease_term: AtomicU64,
    /// Whether this node has started to transfer its leadership.
    pub(crate) handing_over: AtomicBool,
    /// Whether this leader has lost its quorum and pauses its heartbeats. See the `heartbeat` module.
    pub(crate) heartbeats_paused: AtomicBool,
    /// How many proposals of this node are waiting for their outcome.
    pub(crate) pending_proposals: AtomicU64,
    /// How many of the proposals and deliveries that this node has sent to other nodes have had no response, and so may
    /// still reach a log. Those that were abandoned count forever.
    pub(crate) unresolved_writes: AtomicU64,
    /// How many times this node has learned of a new leader.
    pub(crate) leader_changes: AtomicU64,
    /// The highest log index for which a caller has requested a snapshot.
    pub(crate) snapshot_requested: watch::Sender<LogIndex>,
    /// How many snapshot transfers this node has begun to receive.
    pub(crate) snapshots_begun: AtomicU64,
    pub(crate) readiness: crate::readiness::ReadinessMonitor,
    /// The nodes of other Regions.
    pub(crate) remote_regions: Mutex<RemoteRegions>,
    /// The service's handler for deliveries from other Regions, once it is registered.
    pub(crate) receiver: Mutex<Option<Arc<dyn Receiver>>>,
}

/// The peer address and RPC client of each node of each other Region.
pub(crate) type RemoteRegions = BTreeMap<Region, BTreeMap<NodeId, (String, PeerClient)>>;

impl Group {
    /// Returns the address on which this node listens for its peers.
    pub fn peer_addr(&self) -> SocketAddr {
        self.inner.peer_addr
    }

    /// Returns the group's Region.
    pub fn region(&self) -> &Region {
        &self.inner.config.region
    }

    /// Returns this node's ID.
    pub fn node(&self) -> NodeId {
        self.inner.config.node
    }

    /// Reloads this node's certificate files if they have changed, and returns the resulting status. Returns `None` if
    /// the node does not use TLS.
    pub async fn reload_certificates(&self) -> Option<TlsStatus> {
        let credentials = self.inner.directory.links.credentials()?;
        Some(
            credentials
                .reload_and_report(self.inner.world.blocking)
                .await,
        )
    }

    /// Returns the latest state that this node has applied, which may be stale.
    pub fn state(&self) -> Arc<State> {
        self.inner.shared.view().state.clone()
    }

    /// Returns whether this node considers itself the leader. It may have been deposed without knowing it.
    pub fn is_leader(&self) -> bool {
        *self.inner.leader.borrow() == Some(self.inner.config.node)
    }

    /// Returns the latest term that this node knows of.
    pub fn term(&self) -> u64 {
        self.inner.metrics.borrow_watched().current_term
    }

    /// Returns how many snapshot transfers this node has begun to receive since it started.
    pub fn snapshots_begun(&self) -> u64 {
        self.inner.snapshots_begun.load(Ordering::Relaxed)
    }

    /// Returns a receiver for the leader that this node knows of.
    pub fn leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.inner.leader.subscribe()
    }

    /// Returns a receiver for the index of the last entry that this node has applied.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.inner.shared.applied.subscribe()
    }

    /// Waits until this node has stopped itself, for example because its storage failed or its state differs from the
    /// majority's. The node rejects all requests from then on.
    pub async fn stopped(&self) -> StopReason {
        let mut stop = self.inner.stop.subscribe();
        match stop.wait_for(Option::is_some).await {
            Ok(reason) => reason
                .clone()
                .expect("`wait_for` returns only once the stop reason is set"),
            Err(_) => StopReason("the node was dropped".to_owned()),
        }
    }

    /// Returns the condition under which the node can restart, such as "the disk has free space", if it stopped because
    /// of a full disk or a file size limit.
    pub fn restart_condition(&self) -> Option<&'static str> {
        self.inner.store.failure()?.restart_condition()
    }

    /// Returns the voters and learners of the group, as this node knows them.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.inner.members()
    }

    /// Returns at most `rows_max` entries of this node's event history, starting at the log index `from`.
    pub async fn history(
        &self,
        from: LogIndex,
        rows_max: usize,
    ) -> Result<Vec<HistoryEntry>, StopReason> {
        let store = self.inner.store.clone();
        let read = move || -> Result<Vec<HistoryEntry>, std::io::Error> {
            let rows = store
                .read_history(from, rows_max)
                .map_err(std::io::Error::other)?;
            rows.iter().map(HistoryEntry::from_row).collect()
        };
        self.inner
            .world
            .blocking
            .run(read)
            .await
            .map_err(|error| StopReason(error.to_string()))
    }

    /// Returns the log index at which the event history begins, if it was trimmed for lack of disk space or at startup.
    pub fn history_trimmed_early(&self) -> Option<LogIndex> {
        let store = &self.inner.store;
        store
            .history_was_trimmed_early()
            .then(|| store.history_begins())
    }

    /// Returns the log index from which this node's history has no gap.
    pub fn history_begins(&self) -> LogIndex {
        self.inner
            .store
            .history_ranges()
            .last()
            .map_or(0, |(from, _)| from)
    }
}

impl Inner {
    /// Returns a request ID that this node has never used.
    pub(crate) fn next_request(&self) -> keyrum_state::RequestId {
        let newest_start_number = self.shared.newest_start_number.load(Ordering::Relaxed);
        self.request_ids.generate(newest_start_number)
    }

    /// Fails while a leader's lease may depend on this node withholding its vote, including a lease from before a
    /// restart.
    pub(crate) fn check_may_vote(&self) -> Result<(), String> {
        let earlier_lease_may_exist = !self.is_full_restart.load(Ordering::Acquire);
        match self.restarted_at.filter(|_| earlier_lease_may_exist) {
            Some(restarted) if restarted.elapsed() < VOTE_HOLD_MAX => {
                Err("this node has just restarted and does not grant votes yet".to_owned())
            }
            _ => self.directory.vote_hold.check(),
        }
    }

    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.stop.borrow().as_ref().map(|reason| reason.0.clone())
    }

    /// Returns why this node can no longer change the log, if it has stopped itself or is shutting down.
    pub(crate) fn stop_or_shutdown_reason(&self) -> Option<String> {
        let shutdown = || {
            self.is_closing()
                .then(|| "the node is shutting down".to_owned())
        };
        self.stop_reason().or_else(shutdown)
    }

    /// Returns a receiver that changes when this node stops itself.
    pub(crate) fn stop_watch(&self) -> watch::Receiver<Option<StopReason>> {
        self.stop.subscribe()
    }

    pub(crate) fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    /// Stops this node until its next start. If it has stopped already, the first reason is kept.
    pub(crate) fn stop(&self, reason: String) {
        self.stop.send_if_modified(|stop| {
            let first = stop.is_none();
            if first {
                tracing::error!(region = %self.config.region, node = self.config.node, %reason,
                    "this node is stopping");
                *stop = Some(StopReason(reason));
            }
            first
        });
    }

    /// Returns the voters of the current membership.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.server_metrics();
        metrics
            .borrow_watched()
            .membership_config
            .membership()
            .voter_ids()
            .collect()
    }

    /// Returns the voters and learners of the current membership.
    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        nodes.map(|(node, _)| *node).collect()
    }
}
