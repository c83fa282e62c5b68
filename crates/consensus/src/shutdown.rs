//! Stopping in order.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_types::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use tokio::time::timeout;

use crate::config::StopReason;
use crate::group::{Group, Inner};
use crate::types::TypeConfig;

/// How long a leader that stops waits for another to take over.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(700);

/// How long a follower may take to start its election before the next one is asked. It may be shutting down too.
const CANDIDACY_TIMEOUT: Duration = Duration::from_millis(300);

impl Group {
    /// Stops the node: hands leadership over if it leads, then ends its tasks and closes its
    /// store. Requests under way get their answers as far as they can.
    pub async fn shutdown(&self) {
        if self.inner.stop_reason().is_none() {
            let _ = timeout(HANDOVER_TIMEOUT, self.inner.hand_over()).await;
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
}

impl Inner {
    /// Transfers leadership, if this node has it, and waits until another node leads.
    ///
    /// A follower that is down can have the longest log, so only those that acknowledge a new heartbeat are asked.
    async fn hand_over(&self) -> Option<()> {
        let me = self.config.node;
        let mut metrics = self.raft.metrics();
        let mut leaders = self.leader.subscribe();
        let mut candidates: BTreeSet<NodeId> = self.voters();
        candidates.remove(&me);
        if *leaders.borrow() != Some(me) || candidates.is_empty() {
            return None;
        }
        let (begun, last_log) = (TypeConfig::now(), metrics.borrow_watched().last_log_index);
        self.raft.trigger().heartbeat().await.ok()?;
        let find_successor = async {
            loop {
                let successor = {
                    let metrics = metrics.borrow_and_update();
                    let acknowledged = metrics.heartbeat.as_ref()?;
                    let responds = |node| acknowledged.get(node)?.filter(|sent| **sent >= begun);
                    let logs = metrics.replication.iter().flatten();
                    logs.filter(|(node, _)| candidates.contains(node) && responds(node).is_some())
                        .map(|(node, matched)| (matched.map(|id| id.index), *node))
                        .filter(|(matched, _)| *matched >= last_log)
                        .max()
                };
                let Some((_, successor)) = successor else {
                    metrics.changed().await.ok()?;
                    continue;
                };
                candidates.remove(&successor);
                self.handing_over.store(true, Ordering::Release);
                self.raft.trigger().transfer_leader(successor).await.ok()?;
                tokio::time::sleep(CANDIDACY_TIMEOUT).await;
            }
        };
        let deposed = leaders.wait_for(|leader| *leader != Some(me));
        tokio::select! {
            biased;
            () = async { drop(deposed.await) } => {}
            None::<()> = find_successor => {}
        }
        leaders.wait_for(Option::is_some).await.ok().map(drop)
    }
}
