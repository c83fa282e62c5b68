//! One node's part in its Region's group: what all that it does shares.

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

use crate::config::{GroupConfig, StopReason};
use crate::delivery::Receiver;
use crate::directory::Directory;
use crate::history::HistoryEntry;
use crate::identity::Requests;
use crate::leader_contact::LeaderContact;
use crate::machine::Machine;
use crate::promise::Promise;
use crate::rounds::Rounds;
use crate::shared::Shared;
use crate::timing::VOTE_HOLD_MAX;
use crate::types::{Metrics, TypeConfig};

/// One Region's Raft handle.
pub(crate) type Raft = openraft::Raft<TypeConfig, Machine>;

/// One node's part in its Region's group. Cheap to clone; all clones are the same node.
#[derive(Clone)]
pub struct Group {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) config: GroupConfig,
    pub(crate) world: World,
    pub(crate) directory: Arc<Directory>,
    pub(crate) raft: Raft,
    pub(crate) shared: Arc<Shared>,
    pub(crate) store: Store,
    pub(crate) peer_addr: SocketAddr,
    pub(crate) requests: Requests,
    /// Whether this node has no data, and may have had some: see [`crate::lost`].
    pub(crate) newcomer: AtomicBool,
    /// The greatest number of a start that each other node told of: see [`crate::apart`].
    pub(crate) starts: Mutex<BTreeMap<NodeId, u64>>,
    /// The last time a majority's clocks confirmed; held while this node asks them.
    pub(crate) confirmed_clock: tokio::sync::Mutex<UnixMillis>,
    /// Whether a sole voter distrusts a jump of its clock: see [`crate::clock_guard`].
    pub(crate) guards_clock: AtomicBool,
    pub(crate) read_index: Arc<Rounds>,
    pub(crate) lease: Arc<Rounds>,
    /// When this node was started, if it has voted before; it gives no vote for a while.
    pub(crate) restarted: Option<Instant>,
    /// Whether every node of the group was down when this one started, so that no lease can rest on its promise.
    pub(crate) restarted_with_all: AtomicBool,
    /// Why this node stopped; set once.
    pub(crate) stop: watch::Sender<Option<StopReason>>,
    /// Tells the tasks to end.
    pub(crate) closing: watch::Sender<bool>,
    pub(crate) leader: watch::Sender<Option<NodeId>>,
    /// Why mutations are refused at the moment: replicas differ and no majority can judge.
    pub(crate) mutations_stopped: ArcSwapOption<String>,
    /// openraft's view of itself, as of its last step.
    pub(crate) metrics: Metrics,
    pub(crate) contact: LeaderContact,
    /// Whom this node follows.
    pub(crate) promise: Promise,
    /// How many questions to each other node have no answer yet: whether it still follows.
    pub(crate) asked: Arc<Mutex<BTreeMap<NodeId, u32>>>,
    /// The last term of which this node, leading it, has applied the first entry; 0 for none.
    pub(crate) lease_term: AtomicU64,
    /// Whether this node has asked another to lead.
    pub(crate) handing_over: AtomicBool,
    /// Whether this node leads without a majority, and lets another be elected: see [`crate::quorum`].
    pub(crate) silent: AtomicBool,
    /// How many proposals of this node have no outcome yet.
    pub(crate) proposing: AtomicU64,
    /// How often another leader has become known here.
    pub(crate) leader_changes: AtomicU64,
    /// The highest log index for which a caller has requested a snapshot.
    pub(crate) snapshot_requested: watch::Sender<LogIndex>,
    /// How many snapshot transfers this node has begun to receive.
    pub(crate) snapshots_begun: AtomicU64,
    pub(crate) readiness: crate::readiness::Monitor,
    /// The nodes of other Regions.
    pub(crate) neighbours: Mutex<Neighbours>,
    /// Who takes what their couriers bring.
    pub(crate) receiver: Mutex<Option<Arc<dyn Receiver>>>,
}

/// The nodes of other Regions: the address each is known by, and its client.
pub(crate) type Neighbours = BTreeMap<Region, BTreeMap<NodeId, (String, PeerClient)>>;

impl Group {
    /// Where this node listens for its peers.
    pub fn peer_addr(&self) -> SocketAddr {
        self.inner.peer_addr
    }

    /// The group's Region.
    pub fn region(&self) -> &Region {
        &self.inner.config.region
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.inner.config.node
    }

    /// Has this node look at its certificate's files now, and tells what came of it; `None` if its
    /// links are not protected.
    pub async fn look_at_certificates(&self) -> Option<TlsStatus> {
        let credentials = self.inner.directory.links.credentials()?;
        Some(credentials.look_and_tell(self.inner.world.blocking).await)
    }

    /// The latest state this node has applied; possibly stale.
    pub fn state(&self) -> Arc<State> {
        self.inner.shared.view().state.clone()
    }

    /// Whether identities are declared in the latest state this node has applied.
    pub fn has_identities(&self) -> bool {
        self.inner.shared.identities.load(Ordering::Relaxed)
    }

    /// Whether this node leads its group, as far as it knows.
    pub fn is_leader(&self) -> bool {
        *self.inner.leader.borrow() == Some(self.inner.config.node)
    }

    /// The newest term this node knows of.
    pub fn term(&self) -> u64 {
        self.inner.metrics.borrow_watched().current_term
    }

    /// Returns how many snapshot transfers this node has begun to receive since it started.
    pub fn snapshots_begun(&self) -> u64 {
        self.inner.snapshots_begun.load(Ordering::Relaxed)
    }

    /// The leader this node knows of; the receiver changes when that does.
    pub fn leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.inner.leader.subscribe()
    }

    /// The index of the last entry applied here; the receiver changes when that does.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.inner.shared.applied.subscribe()
    }

    /// Waits until this node has stopped by itself: its storage failed or its state differs from
    /// the majority's. It answers no request from then on.
    pub async fn stopped(&self) -> StopReason {
        let mut stop = self.inner.stop.subscribe();
        match stop.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().expect("waited for it"),
            Err(_) => StopReason("the node was dropped".to_owned()),
        }
    }

    /// If the node stopped for want of room on its disk: once what is so it can be started again.
    pub fn goes_on_once(&self) -> Option<&'static str> {
        self.inner.store.failure()?.goes_on_once()
    }

    /// All members of the group, as this node knows them: voters, and learners too.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.inner.members()
    }

    /// Events of this node's history from a log index on, at most `rows_max` entries.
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

    /// Returns where the history begins, if it was trimmed for lack of disk space or at startup.
    pub fn history_trimmed_early(&self) -> Option<LogIndex> {
        let store = &self.inner.store;
        store
            .history_was_trimmed_early()
            .then(|| store.history_begins())
    }

    /// The log index from which this node's history has no gap.
    pub fn history_begins(&self) -> LogIndex {
        self.inner
            .store
            .history_ranges()
            .last()
            .map_or(0, |(from, _)| from)
    }
}

impl Inner {
    pub(crate) fn next_request(&self) -> keyrum_state::RequestId {
        let newest = self.shared.own_boot.load(Ordering::Relaxed);
        self.requests.next(newest)
    }

    /// Says no while an answer that this node gave, also before it was restarted, may count for a lease.
    pub(crate) fn check_lease_forgotten(&self) -> Result<(), String> {
        let may_have_promised = !self.restarted_with_all.load(Ordering::Acquire);
        match self.restarted.filter(|_| may_have_promised) {
            Some(restarted) if restarted.elapsed() < VOTE_HOLD_MAX => {
                Err("this node has just restarted and does not grant votes yet".to_owned())
            }
            _ => self.directory.vote_hold.check(),
        }
    }

    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.stop.borrow().as_ref().map(|reason| reason.0.clone())
    }

    /// Changes when this node stops by itself.
    pub(crate) fn stop_watch(&self) -> watch::Receiver<Option<StopReason>> {
        self.stop.subscribe()
    }

    pub(crate) fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    /// Stops this node for good. The first reason stays.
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

    /// The voters of the membership in force.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.server_metrics();
        metrics
            .borrow_watched()
            .membership_config
            .membership()
            .voter_ids()
            .collect()
    }

    /// Everybody of the membership in force, learners included.
    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        nodes.map(|(node, _)| *node).collect()
    }
}
