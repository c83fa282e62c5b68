//! Caches the results of resets and restores, so that they can be repeated without a restart.
//!
//! A restart on erased or restored files defines what a reset or a restore does. The cache keeps the Regions' states
//! after such a restart, after the first start and after a snapshot. The next reset or restore *rewinds* the running
//! nodes to those states. If it cannot, for example because a node is down or a Region was added, it restarts them.
//!
//! Trade-off: a rewound reset does not seed again, so seeded keys keep their random material and their creation dates.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use keyrum_node::data::{DataDir, KeyFileContents};
use keyrum_runtime::lock;

use crate::host::RewindPoints;

/// The result of a reset, under `None`, and the result of restoring each snapshot, under its handle.
#[derive(Default)]
pub(super) struct RewindCache(Mutex<BTreeMap<Option<String>, Entry>>);

struct Entry {
    points: Arc<RewindPoints>,
    /// The keys under which the points' secrets are sealed.
    keys: KeyFileContents,
}

impl RewindCache {
    /// Keeps `points` as the result of restoring `snapshot`, or of a reset.
    pub(super) fn insert(&self, snapshot: Option<&str>, points: RewindPoints, data_dir: &DataDir) {
        // A reset ends all sessions, so it must generate a new session key.
        let has_session_key = points.values().any(|point| point.state().newest_session_key().is_some());
        if snapshot.is_some() || !has_session_key {
            let entry = Entry { points: Arc::new(points), keys: data_dir.key_file_contents() };
            lock(&self.0).insert(snapshot.map(str::to_owned), entry);
        }
    }

    /// Returns the result of restoring `snapshot`, or of a reset, unless the cluster's keys have changed since.
    pub(super) fn get(&self, snapshot: Option<&str>, data_dir: &DataDir) -> Option<Arc<RewindPoints>> {
        let entries = lock(&self.0);
        let entry = entries.get(&snapshot.map(str::to_owned))?;
        (entry.keys == data_dir.key_file_contents()).then(|| entry.points.clone())
    }

    /// Forgets a snapshot.
    pub(super) fn remove(&self, snapshot: &str) {
        lock(&self.0).remove(&Some(snapshot.to_owned()));
    }
}
