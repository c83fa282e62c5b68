//! Saves the state of a test cluster in memory, and restores it. These test snapshots are unrelated to Raft snapshots.
//!
//! All nodes stop while their files are read or replaced. A snapshot is therefore a consistent cut of all Regions,
//! including the messages between them, and a restore can use the nodes' normal startup code. The `rewind` module
//! avoids that restart where it can.
//!
//! Trade-off: the restart would clear node faults and revive killed nodes, so a snapshot is rejected in those states.

use std::sync::Arc;

use futures_util::future::join_all;
use keyrum_runtime::lock;
use keyrum_types::hex;

use super::Supervisor;
use super::error::{SNAPSHOT_BYTES_MAX, SupervisorError};
use super::startup::RestartMode;
use crate::host::ProcessState;

impl Supervisor {
    /// Takes a snapshot and returns its handle.
    pub(super) async fn snapshot(self: &Arc<Self>) -> Result<String, SupervisorError> {
        // Only a test cluster has API faults.
        if self.settings.api_faults.is_none() {
            return Err(SupervisorError::NotATestCluster);
        }
        if !self.is_ready() {
            return Err(SupervisorError::Busy);
        }

        // Restarting the nodes would clear their faults and revive those that are down.
        let nodes = self.node_names();
        let checks = nodes.iter().map(|node| async move {
            self.process_state(node).await == Some(ProcessState::Running)
                // A node does not respond while it restarts itself after a full disk.
                && self.wait_until_up(node).await.is_ok()
                && self
                    .admin(node)
                    .faults()
                    .await
                    .is_ok_and(|faults| faults.is_empty())
        });
        let mut checked = nodes.iter().zip(join_all(checks).await);
        if let Some((node, _)) = checked.find(|(_, is_healthy)| !is_healthy) {
            return Err(SupervisorError::SnapshotWithFault { node: node.clone() });
        }

        let saved_bytes: u64 = lock(&self.snapshots).values().map(|snapshot| snapshot.bytes()).sum();
        if saved_bytes + self.data_dir().snapshot_bytes() > SNAPSHOT_BYTES_MAX {
            return Err(SupervisorError::SnapshotsTooLarge);
        }

        // Stopping the nodes would lose any domain key or Region key that exists only in their memory.
        let all_regions = None;
        let hint = "restore the key file first";
        self.check_keys_saved(all_regions, hint).await?;
        for node in &nodes {
            self.check_can_restart(node).await?;
        }

        let mut random = [0; 12];
        self.world.entropy.fill(&mut random);
        let handle = hex(&random);
        match self.restart_all(RestartMode::Save(&handle)).await {
            Ok(()) => Ok(handle),
            Err(SupervisorError::Reset(cause)) => {
                // The caller never receives the handle.
                let _ = self.discard(&handle);
                Err(SupervisorError::SnapshotFailed(cause))
            }
            Err(error) => Err(error),
        }
    }

    /// Restores the cluster to a snapshot, and clears all faults.
    pub(super) async fn restore(self: &Arc<Self>, handle: &str) -> Result<(), SupervisorError> {
        let snapshot = lock(&self.snapshots).get(handle).cloned().ok_or(SupervisorError::NoSuchSnapshot)?;
        if !self.data_dir().has_nodes_of(&snapshot) {
            return Err(SupervisorError::SnapshotOfOtherNodes);
        }
        self.restart_all(RestartMode::Restore(handle, &snapshot)).await
    }

    pub(super) fn discard(&self, handle: &str) -> Result<(), SupervisorError> {
        self.rewind_cache.remove(handle);
        let removed = lock(&self.snapshots).remove(handle);
        removed.map(drop).ok_or(SupervisorError::NoSuchSnapshot)
    }
}
