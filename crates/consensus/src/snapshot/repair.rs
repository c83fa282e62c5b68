//! Reacts to files that are deleted or damaged while the node runs.
//!
//! A snapshot is only a copy of the state in memory, so the node replaces it. The damage is found when the file is read
//! for a follower, or when a periodic check misses the file. The `compaction` module then takes a snapshot, even at the
//! same log index. Until that has been written and read back, the node is not ready, because it could neither restart
//! nor help a follower to catch up.
//!
//! The log holds votes and entries that are not in that state. Its loss or damage therefore stops the node.

use keyrum_store::{Store, StoreError};
use tokio::sync::watch;

/// What is wrong with a node's latest snapshot file, until the file is replaced.
#[derive(Default)]
pub(crate) struct SnapshotDamage(watch::Sender<Option<String>>);

impl SnapshotDamage {
    /// Records and logs that the snapshot cannot be read. Does nothing if the whole store has failed or is closed.
    pub(crate) fn report(&self, store: &Store, error: &StoreError) {
        if store.failure().is_none() && self.0.send_replace(Some(error.summary())).is_none() {
            tracing::warn!(problem = %error.summary(),
                "a node cannot read its snapshot, and is replacing it from its state; check the node's disk");
        }
    }

    /// Records that the snapshot has been replaced.
    pub(crate) fn clear(&self) {
        self.0.send_replace(None);
    }

    pub(crate) fn is_reported(&self) -> bool {
        self.0.borrow().is_some()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Option<String>> {
        self.0.subscribe()
    }

    /// Returns why the damage makes the node unready, if there is any.
    pub(crate) fn not_ready_reason(&self) -> Option<String> {
        let problem = self.0.borrow().clone()?;
        Some(format!(
            "it cannot read its snapshot ({problem}), and is writing a new one, for which a lagging follower has to \
             wait; check this node's disk, and do not restart the node until it is ready"
        ))
    }
}
