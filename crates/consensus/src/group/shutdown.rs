//! Shuts a node down, either gracefully or as a simulated crash.

use std::time::Duration;

use tokio::time::timeout;

use crate::group::Group;

/// How long a leader that shuts down waits for another node to take over.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(700);

impl Group {
    /// Shuts the node down gracefully: transfers its leadership if it leads, then ends its tasks and closes its store.
    /// Requests in flight get their responses where possible.
    pub async fn shutdown(&self) {
        if self.inner.shutdown.stop_reason().is_none() {
            // openraft would campaign again if the successor is slow.
            self.inner.raft.runtime_config().elect(false);
            let _ = timeout(HANDOVER_TIMEOUT, self.inner.transfer_leadership(self.inner.voters())).await;
        }
        self.shutdown_without_handover().await;
    }

    /// Shuts the node down like [`Group::shutdown`], but without a leadership transfer. Use it when all nodes of the
    /// group stop, so that no successor would remain.
    pub async fn shutdown_without_handover(&self) {
        self.inner.shutdown.close();
        self.inner.directory.close();
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "the consensus layer did not shut down cleanly");
        }

        let store = self.inner.store.clone();
        self.inner.world.blocking.run(move || store.close()).await;
    }

    /// Stops the node as a crash would: it transfers no leadership, and pending requests fail. Writes that are already
    /// queued for the disk complete, as they do when a process is killed.
    pub async fn crash(&self) {
        self.inner.shutdown.kill();
        self.shutdown_without_handover().await;
    }
}
