//! Resumes the supervisor's work after a full disk.
//!
//! A running node restarts itself once there is free space. The supervisor completes the rest: it starts the nodes that
//! could not start, updates the files that locate the cluster, and repeats an interrupted reset or restore. It does so
//! periodically and before each request that changes the cluster, so a command can be rerun as soon as there is space.
//!
//! An interrupted reset leaves all nodes stopped, so that its repetition cannot erase an acknowledged write.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_node::data::DataSnapshot;
use keyrum_runtime::lock;
use keyrum_terminal::output;

use super::Supervisor;
use super::error::SupervisorError;
use super::slot::has_free_space;
use super::startup::RestartMode;

/// How often unfinished work is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// An operation that replaces the cluster's data.
#[derive(Clone)]
pub(super) enum UnfinishedReset {
    Erase,
    Restore(String, Arc<DataSnapshot>),
}

impl Supervisor {
    /// Retries unfinished work until the future is dropped.
    pub(super) async fn resume_periodically(self: &Arc<Self>) {
        loop {
            self.world.sleep_aligned(RETRY_INTERVAL).await;
            match self.resume_after_full_disk().await {
                Ok(())
                | Err(SupervisorError::ResetAwaitsSpace | SupervisorError::Busy | SupervisorError::DirectoryLost(_)) => {
                }
                Err(error) => output::print_stderr(&format!("keyrum: {error}")),
            }
        }
    }

    /// Completes the work that a full disk has interrupted, as far as there is free space. Fails if a reset remains
    /// unfinished.
    pub(super) async fn resume_after_full_disk(self: &Arc<Self>) -> Result<(), SupervisorError> {
        let _one_at_a_time = self.resume_lock.lock().await;
        self.check_directory_present()?;

        let unfinished = lock(&self.unfinished_reset).clone();
        if let Some(reset) = unfinished {
            if self.is_disk_full() {
                return Err(SupervisorError::ResetAwaitsSpace);
            }
            let mode = match &reset {
                UnfinishedReset::Erase => RestartMode::Erase,
                UnfinishedReset::Restore(handle, snapshot) => RestartMode::Restore(handle, snapshot),
            };
            self.restart_all(mode).await?;
        }

        // Start the nodes that await free space.
        for slot in self.all_slots() {
            // A locked slot is being changed by another operation.
            let Ok(mut slot) = slot.try_lock() else {
                continue;
            };
            let Some(started) = slot.start_if_space_was_freed().await else {
                continue;
            };
            let node = slot.name.clone();
            drop(slot);

            self.has_stale_addresses.store(true, Ordering::SeqCst);
            let is_up = async {
                started?;
                self.wait_until_up(&node).await
            };
            output::print_stderr(&match is_up.await {
                Ok(()) => format!("keyrum: node {node} has restarted"),
                Err(error) => format!("keyrum: node {node} cannot restart: {error}"),
            });
        }

        if self.has_stale_addresses.swap(false, Ordering::SeqCst) {
            // A failure sets the flag again.
            let _ = self.write_address_files();
        }
        Ok(())
    }

    /// Arranges for the cluster to resume after a restart of all nodes, which may have failed. Returns the reset to
    /// repeat, if any.
    pub(super) async fn plan_resumption(&self, mode: RestartMode<'_>, has_failed: bool) -> Option<UnfinishedReset> {
        let reset = match mode {
            RestartMode::Keep | RestartMode::Save(_) => None,
            RestartMode::Erase => Some(UnfinishedReset::Erase),
            RestartMode::Restore(handle, _) => {
                let snapshot = lock(&self.snapshots).get(handle).cloned();
                Some(UnfinishedReset::Restore(handle.to_owned(), snapshot?))
            }
        };

        if has_failed && reset.is_some() {
            if !self.is_disk_full() {
                return None;
            }
            self.stop_nodes().await;
            return reset;
        }
        if has_failed {
            // Some nodes may still be starting, and fail only now.
            let nodes = self.node_names();
            join_all(nodes.iter().map(|node| self.wait_until_up(node))).await;
            self.host.open().await;
        }

        // The data is complete, so each node can start on its own.
        for slot in self.all_slots() {
            slot.lock().await.await_space_if_down();
        }
        None
    }

    /// Returns whether the data directory lacks the space that a node needs to start.
    pub(super) fn is_disk_full(&self) -> bool {
        // The lock of the data directory keeps two test writes apart.
        !has_free_space(self.data_dir().root())
    }
}
