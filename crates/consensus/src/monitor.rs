//! Keeps up with openraft.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use keyrum_store::LogPressure;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use crate::group::Inner;

/// For how many log entries a snapshot is postponed while a follower receives the previous one.
const POSTPONED_ENTRIES_MAX: u64 = 1_000_000;

/// Entries kept behind a snapshot, so that a node that lags a little needs no snapshot.
const LOG_KEPT_BEHIND_SNAPSHOT: u64 = 1000;

/// Follows openraft: the leader, the members' addresses, a fatal error, when a snapshot is
/// worth it, and how much of the log that makes obsolete.
pub(crate) async fn monitor(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let mut metrics = inner.raft.metrics();
    let mut stop = inner.stop.subscribe();
    let mut known_membership = None;
    let mut asked_beyond = None;
    let mut purged_behind = None;
    loop {
        let (leader, fatal, latest_snapshot) = {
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
            (
                metrics.current_leader,
                fatal,
                metrics.snapshot.map(|id| id.index),
            )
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
        let pressure = inner.store.log_pressure(snapshot);
        let is_urgent = behind.saturating_sub(every) >= POSTPONED_ENTRIES_MAX
            || pressure == LogPressure::Critical;
        let due = (behind >= every || behind > 0 && pressure >= LogPressure::High)
            && (is_urgent || !inner.directory.catch_up.needs_log());
        // Once for each snapshot there is: one that is being built shows when it is done.
        if due && asked_beyond != Some(snapshot) {
            asked_beyond = Some(snapshot);
            let _ = inner.raft.trigger().snapshot().await;
        }
        if let Some(snapshot) = latest_snapshot.filter(|_| latest_snapshot != purged_behind) {
            purged_behind = latest_snapshot;
            let by_count = (snapshot + 1)
                .saturating_sub(LOG_KEPT_BEHIND_SNAPSHOT.min(inner.config.snapshot_every));
            let first_kept = by_count.max(inner.store.log_affordable_from(snapshot));
            if let Some(through) = first_kept.checked_sub(1) {
                // A leader postpones this while it sends those entries to a follower.
                let _ = inner.raft.trigger().purge_log(through).await;
            }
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
