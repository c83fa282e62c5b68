//! [`Group`], a node's handle on its Region's Raft group, and the state that all tasks of the node share.
//!
//! Other modules add their own methods to `Group` and to [`Inner`]: proposals, reads, membership changes and so on.

pub(crate) mod config;
pub(crate) mod domain_key_check;
mod file_check;
pub(crate) mod node_identity;
mod shutdown;
mod start;
pub(crate) mod status;
pub(crate) mod stop_signals;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use keyrum_peers::TlsStatus;
use keyrum_runtime::World;
use keyrum_state::State;
use keyrum_store::Store;
use keyrum_types::{LogIndex, NodeId, Region};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use crate::bootstrap::progress::Bootstrap;
use crate::election::leadership::Leadership;
use crate::election::silence::Stage;
use crate::history::HistoryEntry;
use crate::membership::voters::Voters;
use crate::multi_region::remote_regions::RemoteRegions;
use crate::propose::proposer::Proposer;
use crate::raft::pending_writes::PendingWrites;
use crate::raft::purges::Purges;
use crate::raft::types::{Metrics, TypeConfig};
use crate::readiness::evidence::ReadinessMonitor;
use crate::reads::rounds::Reads;
use crate::rpc::peer_directory::PeerDirectory;
use crate::snapshot::activity::Snapshots;
use crate::state_machine::StateMachine;
use crate::state_machine::shared::SharedState;
use config::{GroupConfig, StopReason};
use stop_signals::Shutdown;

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
/// addresses and RPC clients of the peers. `shared` is the state that the state machine publishes. The fields from
/// `readiness` on each keep the private state of one concern.
pub(crate) struct Inner {
    pub(crate) config: GroupConfig,
    pub(crate) world: World,
    pub(crate) directory: Arc<PeerDirectory>,
    pub(crate) raft: Raft,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) store: Store,
    pub(crate) peer_addr: SocketAddr,
    /// openraft's most recently published metrics.
    pub(crate) metrics: Metrics,
    pub(crate) readiness: ReadinessMonitor,
    pub(crate) proposer: Proposer,
    pub(crate) reads: Reads,
    pub(crate) leadership: Leadership,
    pub(crate) bootstrap: Bootstrap,
    pub(crate) snapshots: Snapshots,
    pub(crate) purges: Purges,
    pub(crate) pending_writes: PendingWrites,
    pub(crate) shutdown: Shutdown,
    pub(crate) remote_regions: RemoteRegions,
}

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
        Some(credentials.reload_and_report(self.inner.world.blocking).await)
    }

    /// Returns the latest state that this node has applied, which may be stale.
    pub fn state(&self) -> Arc<State> {
        self.inner.shared.view().state.clone()
    }

    /// Returns the log index that [`state`](Self::state) reflects. The history may not have that entry yet.
    pub fn state_index(&self) -> LogIndex {
        self.inner.shared.view().index
    }

    /// Returns whether this node considers itself the leader. It may have been deposed without knowing it.
    pub fn is_leader(&self) -> bool {
        self.inner.leads()
    }

    /// Returns the latest term that this node knows of.
    pub fn term(&self) -> u64 {
        self.inner.metrics.borrow_watched().current_term
    }

    /// Returns how many snapshot transfers this node has begun to receive since it started.
    pub fn snapshots_begun(&self) -> u64 {
        self.inner.snapshots.transfers_begun()
    }

    /// Returns a receiver for the leader that this node knows of.
    pub fn leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.inner.leadership.watch_leader()
    }

    /// Returns a receiver for the index of the last entry that this node has applied.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.inner.shared.applied.subscribe()
    }

    /// Waits until this node has stopped itself, for example because its storage failed or its state differs from the
    /// majority's. The node rejects all requests from then on.
    pub async fn stopped(&self) -> StopReason {
        let mut stop = self.inner.shutdown.watch_stop();
        match stop.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().expect("`wait_for` returns only once the stop reason is set"),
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
    pub async fn history(&self, from: LogIndex, rows_max: usize) -> Result<Vec<HistoryEntry>, StopReason> {
        let read = move |store: &Store| -> Result<Vec<HistoryEntry>, std::io::Error> {
            let rows = store.read_history(from, rows_max).map_err(std::io::Error::other)?;
            rows.iter().map(HistoryEntry::from_row).collect()
        };
        self.inner.read_history(read).await.map_err(|error| StopReason(error.to_string()))
    }

    /// Returns the log index at which the event history begins, if it was trimmed for lack of disk space or at startup.
    pub fn history_trimmed_early(&self) -> Option<LogIndex> {
        let store = &self.inner.store;
        store.history_was_trimmed_early().then(|| store.history_begins())
    }

    /// Returns the size of the frames in this node's Raft log.
    pub fn log_bytes(&self) -> u64 {
        self.inner.store.log_bytes_from(0)
    }

    /// Returns whether this node leads, but has stopped sending entries so that the other nodes can replace it.
    pub fn is_giving_way(&self) -> bool {
        self.is_leader() && self.inner.directory.silence.stages(self.ballot().term).contains(&Stage::NoEntries)
    }

    /// Returns the size of this node's latest snapshot, or 0.
    pub fn snapshot_bytes(&self) -> u64 {
        self.inner.store.snapshot_bytes()
    }

    /// Returns the log index from which this node's history has no gap.
    pub fn history_begins(&self) -> LogIndex {
        self.inner.store.history_ranges().last().map_or(0, |(from, _)| from)
    }
}

impl Inner {
    /// Returns a request ID that this node has never used.
    pub(crate) fn next_request(&self) -> keyrum_state::RequestId {
        let newest_start_number = self.shared.newest_start_number.load(Ordering::Relaxed);
        self.proposer.next_request(newest_start_number)
    }

    /// Stops this node until its next start. If it has stopped already, the first reason is kept.
    pub(crate) fn stop(&self, reason: String) {
        self.shutdown.stop(reason, |reason| {
            tracing::error!(region = %self.config.region, node = self.config.node, %reason, "this node is stopping");
        });
    }

    /// Returns the voter sets of the current membership.
    pub(crate) fn voter_sets(&self) -> Voters {
        let metrics = self.raft.server_metrics();
        Voters::of(metrics.borrow_watched().membership_config.membership())
    }

    /// Returns the voters of the current membership.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.voter_sets().all()
    }

    /// Returns the voters other than this node.
    pub(crate) fn other_voters(&self) -> BTreeSet<NodeId> {
        let mut voters = self.voters();
        voters.remove(&self.config.node);
        voters
    }

    /// Returns the highest feature level that this node supports.
    pub(crate) fn supported_feature_level(&self) -> u32 {
        self.world.switches().feature_level_max(keyrum_state::FEATURE_LEVEL_SUPPORTED)
    }

    /// Returns the voters and learners of the current membership.
    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(node, _)| *node).collect()
    }
}
