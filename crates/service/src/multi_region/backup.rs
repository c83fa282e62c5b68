//! Implements a node's part in an online backup: it pauses deliveries from other Regions, pins a state, and streams it.
//!
//! A pinned state is an immutable view, so writes continue while it is read. Pausing the deliveries, which are the
//! replication messages from other Regions, lets the backup pin states of all Regions that are consistent with each
//! other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_consensus::{ReadMode, StateSummary};
use keyrum_runtime::lock;
use keyrum_state::codec::encode_state;
use keyrum_state::{Channel, State};
use keyrum_types::{LogIndex, Region};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::ServiceError;
use crate::multi_region::Replication;

/// How long deliveries stay paused if the backup command dies. This is shorter than ReplicateKey waits for a delivery,
/// so a pause does not make it fail.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// How long a state stays pinned while nobody reads it.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// A receiver that yields the chunks of an encoded state, and then `None`.
type Chunks = Arc<tokio::sync::Mutex<mpsc::Receiver<Option<Vec<u8>>>>>;

/// The backups in progress on a node.
#[derive(Default)]
pub(crate) struct Backups {
    paused_until: Mutex<Option<Instant>>,
    pinned: Mutex<BTreeMap<u64, Chunks>>,
}

impl Backups {
    pub(crate) fn are_deliveries_paused(&self) -> bool {
        lock(&self.paused_until).is_some_and(|until| Instant::now() < until)
    }
}

/// A state that a node keeps for a backup.
#[derive(Debug, Serialize, Deserialize)]
pub struct PinnedState {
    /// Identifies the pinned state on its node.
    pub handle: u64,
    /// A summary of the pinned state.
    pub summary: StateSummary,
    /// The state's message counters, which show whether it is consistent with another Region's state.
    pub channels: BTreeMap<Region, Channel>,
}

impl Replication {
    /// Briefly stops accepting messages from other Regions, or resumes.
    pub fn pause_deliveries(&self, is_paused: bool) {
        *lock(&self.backups.paused_until) = is_paused.then(|| Instant::now() + PAUSE_MAX);
    }

    /// Pins a state that has every write acknowledged so far.
    pub async fn pin_state(self: &Arc<Self>) -> Result<PinnedState, ServiceError> {
        let group = &self.group;
        let state = group.read(ReadMode::Linearizable).await?;
        Ok(self.pin(state, *group.applied().borrow()))
    }

    /// Replays this node's whole log and pins the resulting state. This needs no quorum, and may miss acknowledged
    /// writes.
    pub async fn pin_log(self: &Arc<Self>) -> Result<PinnedState, String> {
        let (state, index) = self.group.replay_log().await.map_err(|error| error.to_string())?;
        Ok(self.pin(Arc::new(state), index))
    }

    /// Keeps `state` under a new random handle, and starts the task that streams it. The handle is removed when the
    /// stream ends or stays unread for `IDLE_MAX`.
    fn pin(self: &Arc<Self>, state: Arc<State>, index: LogIndex) -> PinnedState {
        let world = &self.world;
        let mut random = [0; 8];
        world.entropy.fill(&mut random);
        let pinned = PinnedState {
            handle: u64::from_le_bytes(random),
            summary: StateSummary::of(&state, index),
            channels: state.channels(),
        };

        let (sender, receiver) = mpsc::channel(1);
        lock(&self.backups.pinned).insert(pinned.handle, Arc::new(receiver.into()));
        let replication = Arc::downgrade(self);
        let handle = pinned.handle;
        world.tasks.spawn_background(async move {
            stream(&state, &sender).await;
            if let Some(replication) = replication.upgrade() {
                lock(&replication.backups.pinned).remove(&handle);
            }
        });
        pinned
    }

    /// Returns the next chunk of a pinned state, or `None` after the last.
    pub async fn next_chunk(&self, handle: u64) -> Result<Option<Vec<u8>>, &'static str> {
        const GONE: &str =
            "the node no longer has the state of this backup, because it restarted or the command stalled";
        let chunks = lock(&self.backups.pinned).get(&handle).cloned().ok_or(GONE)?;
        chunks.lock().await.recv().await.ok_or(GONE)
    }
}

/// Sends the encoded state in chunks, and encodes each chunk only after the previous one has been read.
async fn stream(state: &State, sender: &mpsc::Sender<Option<Vec<u8>>>) {
    let mut chunks = encode_state(state).map(Some).chain([None]);
    while let Ok(Ok(slot)) = timeout(IDLE_MAX, sender.reserve()).await
        && let Some(chunk) = chunks.next()
    {
        slot.send(chunk);
    }
}
