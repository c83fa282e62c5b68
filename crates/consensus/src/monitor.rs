//! Keeps up with openraft.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use crate::group::Inner;

/// For how many log entries a snapshot is postponed while a follower receives the previous one.
const POSTPONED_ENTRIES_MAX: u64 = 1_000_000;

/// Follows openraft: the leader, the members' addresses, a fatal error, and when a snapshot is
/// worth it.
pub(crate) async fn monitor(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let mut metrics = inner.raft.metrics();
    let mut stop = inner.stop.subscribe();
    let mut known_membership = None;
    let mut asked_beyond = None;
    loop {
        let (leader, fatal) = {
            let metrics = metrics.borrow_watched();
            let membership = &metrics.membership_config;
            if membership.log_id() != &known_membership {
                known_membership = *membership.log_id();
                for (node, peer) in membership.membership().nodes() {
                    inner.directory.learn(*node, &peer.addr);
                }
            }
            let fatal = metrics
                .running_state
                .as_ref()
                .err()
                .map(ToString::to_string);
            (metrics.current_leader, fatal)
        };
        inner.leader.send_if_modified(|known| {
            let changed = *known != leader;
            *known = leader;
            if changed && leader.is_some() {
                inner.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
            changed
        });
        if let Some(fatal) = fatal {
            if !inner.is_closing() {
                // What the store says of itself is for people.
                let failure = inner.store.failure();
                inner.stop(failure.map_or(fatal, |failure| failure.to_string()));
            }
            return;
        }
        let index = *inner.shared.applied.borrow();
        let keys = inner.shared.keys.load(Ordering::Relaxed);
        let snapshot = inner.shared.snapshot_index.load(Ordering::Acquire);
        // A restart carries out again what came since then.
        let (behind, every) = (
            index.saturating_sub(snapshot),
            inner.config.snapshot_every.max(keys / 4),
        );
        let due = behind >= every
            && (behind - every >= POSTPONED_ENTRIES_MAX || !inner.directory.catch_up.needs_log());
        // Once for each snapshot there is: one that is being built shows when it is done.
        if due && asked_beyond != Some(snapshot) {
            asked_beyond = Some(snapshot);
            let _ = inner.raft.trigger().snapshot().await;
        }
        let stopped = async { stop.wait_for(Option::is_some).await.is_ok() };
        let closed = async { closing.wait_for(|closing| *closing).await.is_ok() };
        tokio::select! {
            _ = closed => return,
            _ = stopped => {
                // It must neither lead nor stand for election any more.
                let _ = inner.raft.shutdown().await;
                return;
            }
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}
