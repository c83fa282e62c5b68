//! The background task that reacts to changes in openraft's metrics.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use crate::group::Inner;
use crate::snapshot::compaction::Compaction;

/// Publishes the current leader, records members' addresses and drives compaction, until the node closes. Stops the
/// node after a fatal error in openraft, and shuts openraft down once the node has stopped itself.
pub(crate) async fn monitor(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let mut metrics = inner.raft.metrics();
    let mut stop = inner.shutdown.watch_stop();
    let mut known_membership = None;
    let mut snapshot_requested = inner.snapshots.watch_requests();
    let mut snapshot_damage = inner.shared.snapshot_damage.watch();
    let mut compaction = Compaction::default();

    loop {
        // Read the metrics, and record the members' addresses if the membership has changed.
        let (leader, fatal, latest_snapshot) = {
            let metrics = metrics.borrow_watched();
            let membership = &metrics.membership_config;
            if membership.log_id() != &known_membership {
                known_membership = *membership.log_id();
                for (node, peer) in membership.membership().nodes() {
                    inner.directory.learn_addr(*node, &peer.addr);
                }
            }

            let fatal = metrics.running_state.as_ref().err().map(ToString::to_string);
            (inner.leadership.votes().leader(&metrics), fatal, metrics.snapshot.map(|id| id.index))
        };
        inner.leadership.set_leader(leader);

        if let Some(fatal) = fatal {
            if !inner.shutdown.is_closing() {
                // Prefer the store's own error, because it is written for operators.
                let failure = inner.store.failure();
                inner.stop(failure.map_or(fatal, |failure| failure.to_string()));
            }
            return;
        }

        // Only a leader learns of a lost vote, and its metrics change with every heartbeat.
        inner.stop_if_vote_was_lost().await;

        let retry_at = compaction.step(&inner, latest_snapshot).await;

        // Wait for the next change, or until compaction needs another step.
        let retry = async {
            match retry_at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        let stopped = async { stop.wait_for(Option::is_some).await.is_ok() };
        let closed = async { closing.wait_for(|closing| *closing).await.is_ok() };
        tokio::select! {
            _ = closed => return,
            _ = stopped => {
                // A stopped node must neither lead nor stand for election.
                let _ = inner.raft.shutdown().await;
                return;
            }
            changed = metrics.changed() => if changed.is_err() { return },
            _ = snapshot_requested.changed() => {}
            _ = snapshot_damage.changed() => {}
            () = retry => {}
        }
    }
}
