//! Stopping in order.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_types::NodeId;
use openraft::async_runtime::watch::WatchReceiver;

use crate::config::StopReason;
use crate::group::Group;

/// How long a leader that stops waits for another to take over.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(700);

impl Group {
    /// Stops the node: hands leadership over if it leads, then ends its tasks and closes its
    /// store. Requests under way get their answers as far as they can.
    pub async fn shutdown(&self) {
        if self.inner.stop_reason().is_none() {
            self.hand_over().await;
        }
        self.shutdown_with_all().await;
    }

    /// Stops the node as [`Group::shutdown`] does, but hands nothing over: for when all nodes of
    /// the group stop, and whoever took over would be gone too.
    pub async fn shutdown_with_all(&self) {
        self.inner.closing.send_replace(true);
        self.inner.directory.close();
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "the consensus layer did not shut down cleanly");
        }
        let store = self.inner.store.clone();
        self.inner.world.blocking.run(move || store.close()).await;
    }

    /// Ends the node as a crash would: hands nothing over, and whoever still waits here learns that it
    /// stopped. What is on its way to the disk arrives, as it does when a process is killed.
    pub async fn crash(&self) {
        let reason = StopReason("the node was killed".to_owned());
        self.inner.stop.send_replace(Some(reason));
        self.shutdown_with_all().await;
    }

    /// Asks the follower with the longest log to lead, and waits a moment until it does.
    async fn hand_over(&self) {
        let me = self.inner.config.node;
        let metrics = self.inner.raft.metrics().borrow_watched().clone();
        let voters: BTreeSet<NodeId> = metrics.membership_config.membership().voter_ids().collect();
        let Some(replication) = metrics.replication.filter(|_| self.is_leader()) else {
            return;
        };
        let best = replication
            .iter()
            .filter(|(node, _)| **node != me && voters.contains(node))
            .max_by_key(|(_, matched)| (**matched).map(|id| id.index))
            .map(|(node, _)| *node);
        let Some(best) = best else { return };
        self.inner.handing_over.store(true, Ordering::Release);
        if self
            .inner
            .raft
            .trigger()
            .transfer_leader(best)
            .await
            .is_ok()
        {
            let mut leader = self.inner.leader.subscribe();
            let other = leader.wait_for(|leader| leader.is_some_and(|leader| leader != me));
            let _ = tokio::time::timeout(HANDOVER_TIMEOUT, other).await;
        }
    }
}
