//! What a node's readers share with its state machine.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use arc_swap::ArcSwapOption;
use keyrum_runtime::lock;
use keyrum_state::{Digest, State};
use keyrum_types::{LogIndex, NodeId};
use tokio::sync::watch;

use crate::past::Past;
use crate::types::{LogId, StoredMembership};
use crate::view::View;

/// How many of the latest digests are kept for comparison with other nodes.
const DIGESTS_KEPT: usize = 8192;

/// What a node's readers share with its state machine.
pub(crate) struct Shared {
    /// What is applied. Held while entries are, never across an await.
    live: Mutex<Live>,
    /// Whether entries are being applied.
    applying: AtomicBool,
    /// A clone of `live`, made by the first reader after a change: while nobody reads, entries
    /// change the maps in place instead of copying what a view still holds.
    view: ArcSwapOption<View>,
    /// The log index that `live` reflects, known before anybody can see any of it.
    index: AtomicU64,
    /// The id of that entry, for whoever must not wait while others are applied.
    last_applied: Mutex<Option<LogId>>,
    /// What eventual reads see instead, if they lag behind.
    pub(crate) past: OnceLock<Past>,
    /// The index of the last entry that readers may see; they wait on it.
    pub(crate) shown: watch::Sender<LogIndex>,
    /// The index of the last entry applied: told after `shown`, once history has it.
    pub(crate) applied: watch::Sender<LogIndex>,
    /// Counts when a message for another Region may have come to wait; couriers wait on it.
    pub(crate) outbox: watch::Sender<u64>,
    /// Counts the snapshots from peers, each of which leaves a gap in the history.
    pub(crate) snapshots_installed: watch::Sender<u64>,
    /// How many keys there are.
    pub(crate) keys: AtomicU64,
    /// Whether there are identities.
    pub(crate) identities: AtomicBool,
    /// Which node this is, and its newest start that the state knows of; 0 for none.
    node: NodeId,
    pub(crate) own_boot: AtomicU64,
    /// How far the Region's clock was moved ahead, in milliseconds.
    pub(crate) clock_offset_ms: AtomicU64,
    digests: Mutex<VecDeque<(LogIndex, Digest)>>,
    /// Log index of the latest snapshot, 0 for none.
    pub(crate) snapshot_index: watch::Sender<LogIndex>,
    /// Held while a snapshot file is written. openraft may install a snapshot while it builds one.
    pub(crate) snapshot_writer: tokio::sync::Mutex<()>,
}

/// The state machine's own state.
pub(crate) struct Live {
    pub(crate) state: State,
    pub(crate) last_applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
}

impl Live {
    /// The log index the state reflects.
    pub(crate) fn index(&self) -> LogIndex {
        self.last_applied.map_or(0, |id| id.index)
    }
}

/// `live`, while it is changed.
pub(crate) struct Changing<'s> {
    live: MutexGuard<'s, Live>,
    shared: &'s Shared,
}

impl Deref for Changing<'_> {
    type Target = Live;

    fn deref(&self) -> &Live {
        &self.live
    }
}

impl DerefMut for Changing<'_> {
    fn deref_mut(&mut self) -> &mut Live {
        &mut self.live
    }
}

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        // The lock goes after this.
        *lock(&self.shared.last_applied) = self.live.last_applied;
        self.shared.index.store(self.live.index(), Ordering::SeqCst);
        self.shared.applying.store(false, Ordering::Release);
    }
}

impl Shared {
    /// For a node that has come so far.
    pub(crate) fn new(live: Live, node: NodeId) -> Arc<Self> {
        let index = live.index();
        let digest = live.state.digest();
        let shared = Arc::new(Self {
            last_applied: Mutex::new(live.last_applied),
            live: Mutex::new(live),
            applying: AtomicBool::new(false),
            view: ArcSwapOption::empty(),
            index: AtomicU64::new(index),
            past: OnceLock::new(),
            shown: watch::Sender::new(index),
            applied: watch::Sender::new(index),
            outbox: watch::Sender::new(0),
            snapshots_installed: watch::Sender::new(0),
            keys: AtomicU64::new(0),
            identities: AtomicBool::new(false),
            node,
            own_boot: AtomicU64::new(0),
            clock_offset_ms: AtomicU64::new(0),
            digests: Mutex::new(VecDeque::new()),
            snapshot_index: watch::Sender::new(index),
            snapshot_writer: tokio::sync::Mutex::default(),
        });
        shared.note_figures(&shared.live());
        shared.note_digest(index, digest);
        shared
    }

    /// What is applied now. Entries wait while it is held.
    pub(crate) fn live(&self) -> MutexGuard<'_, Live> {
        lock(&self.live)
    }

    /// The latest state, which later entries leave alone.
    pub(crate) fn view(&self) -> Arc<View> {
        if let Some(view) = self.view.load_full() {
            return view;
        }
        self.view_of(&self.live())
    }

    /// The latest state, but usually nothing while entries are being applied: for whoever can wait for them
    /// without a thread that others want too.
    pub(crate) fn view_at_once(&self) -> Option<Arc<View>> {
        let view = self.view.load_full();
        if view.is_none() && self.applying.load(Ordering::Acquire) {
            return None;
        }
        Some(view.unwrap_or_else(|| self.view()))
    }

    /// The log index that the latest state reflects. Nobody has been told of a later entry, or shown what it
    /// did, by this node.
    pub(crate) fn index(&self) -> LogIndex {
        self.index.load(Ordering::SeqCst)
    }

    /// The last entry that this node has carried out.
    pub(crate) fn last_applied(&self) -> Option<LogId> {
        *lock(&self.last_applied)
    }

    /// The view of `live`, which is held: nothing changes.
    pub(crate) fn view_of(&self, live: &Live) -> Arc<View> {
        // Another reader may have been here.
        if let Some(view) = self.view.load_full() {
            return view;
        }
        let view = Arc::new(View {
            state: Arc::new(live.state.clone()),
            index: live.index(),
        });
        self.view.store(Some(view.clone()));
        view
    }

    /// `live`, to change it.
    pub(crate) fn changing(&self) -> Changing<'_> {
        let live = self.live();
        self.applying.store(true, Ordering::Release);
        if let Some(past) = self.past.get() {
            past.keep(|| self.view_of(&live));
        }
        self.view.store(None);
        Changing { live, shared: self }
    }

    /// The digest right after an entry, if it is still known.
    pub(crate) fn digest_at(&self, index: LogIndex) -> Option<Digest> {
        let digests = lock(&self.digests);
        let first = digests.front()?.0;
        let offset = usize::try_from(index.checked_sub(first)?).ok()?;
        digests
            .get(offset)
            .filter(|(at, _)| *at == index)
            .map(|(_, digest)| *digest)
    }

    pub(crate) fn note_figures(&self, live: &Live) {
        let state = &live.state;
        self.keys.store(state.total_keys(), Ordering::Relaxed);
        self.identities
            .store(state.identity_book().is_some(), Ordering::Relaxed);
        self.clock_offset_ms
            .store(state.clock_offset_ms(), Ordering::Relaxed);
        self.own_boot
            .store(state.newest_boot(self.node), Ordering::Relaxed);
    }

    pub(crate) fn note_digest(&self, index: LogIndex, digest: Digest) {
        let mut digests = lock(&self.digests);
        if digests.back().is_some_and(|(last, _)| last + 1 != index) {
            // A snapshot was installed: what came before cannot be compared in sequence.
            digests.clear();
        }
        if digests.len() == DIGESTS_KEPT {
            digests.pop_front();
        }
        digests.push_back((index, digest));
    }
}
