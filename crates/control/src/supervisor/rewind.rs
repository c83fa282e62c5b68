//! Caches the results of resets and restores, so that they can be repeated without a restart.
//!
//! A restart on erased or restored files defines what a reset or a restore does. The cache keeps the Regions' states
//! after such a restart, after the first start and after a snapshot. The next reset or restore *rewinds* the running
//! nodes to those states. If it cannot, for example because a node is down or a Region was added, it restarts them.
//!
//! Trade-off: a rewound reset does not seed again, so seeded keys keep their random material and their creation dates.
//! Only the session key is replaced, because a reset ends all sessions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_node::data::{DataDir, KeyFileContents};
use keyrum_runtime::lock;
use keyrum_service::Service;
use keyrum_types::Region;
use tokio::time::timeout;

use crate::host::RewindPoints;

/// How long a new session key may take to reach every node. A restart follows otherwise.
const SESSION_KEY_TIMEOUT: Duration = Duration::from_secs(5);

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
        let entry = Entry { points: Arc::new(points), keys: data_dir.key_file_contents() };
        lock(&self.0).insert(snapshot.map(str::to_owned), entry);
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

/// Replaces the session key that seeding has created, if any, and waits until no node has it. Returns whether that
/// succeeded.
pub(super) async fn end_sessions(services: &[Service], first_region: &Region) -> bool {
    let is_first_leader = |service: &&Service| service.group().region() == first_region && service.group().is_leader();
    let replace = async {
        let leader = services.iter().find(is_first_leader)?;
        let Some(old_version) = leader.group().state().newest_session_key().map(|key| key.version) else {
            return Some(());
        };
        leader.identities().rotate_session_key().await.ok()?;

        for group in services.iter().map(Service::group) {
            let has_new_key = || group.state().session_keys().next().is_some_and(|oldest| oldest.version > old_version);
            let mut applied = group.applied();
            while !has_new_key() {
                applied.changed().await.ok()?;
            }
        }
        Some(())
    };
    matches!(timeout(SESSION_KEY_TIMEOUT, replace).await, Ok(Some(())))
}
