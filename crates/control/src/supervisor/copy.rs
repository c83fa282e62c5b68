//! Copies a running cluster at one consistent cut.
//!
//! The nodes are paused one after the other, and their files are copied once all are paused. The copy therefore
//! contains no effect without its cause, because a node that was paused earlier knows nothing of what other nodes did
//! later. Each Region in the copy is in the state that a power loss would leave, from which it recovers fully. No
//! message between Regions is lost or applied twice.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keyrum_node::data::{CancelFlag, PendingCopy};
use keyrum_terminal::output;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::Supervisor;
use super::error::SupervisorError;
use super::slot::NodeSlot;
use crate::host::ProcessState;

impl Supervisor {
    /// Copies the cluster to the new directory `to`, and returns a message for the user.
    pub(super) async fn copy(&self, to: &Path, cancelled: &CancelFlag) -> Result<String, SupervisorError> {
        // Pausing an in-process node freezes only its connections, not its disk writes.
        if self.host.is_in_process() {
            return Err(SupervisorError::CopyInProcess);
        }

        // Prevent Regions from being added or removed during the copy.
        let _one_at_a_time = self.region_change_lock.lock().await;
        let (copy, paused_for) = self.copy_while_paused(to, cancelled).await?;
        let shared = copy.clone();
        let finished = self.world.blocking.run(move || shared.finish()).await;
        let warnings = finished.inspect_err(|_| copy.abort())?;
        Ok(describe_copy(&copy, paused_for, &warnings))
    }

    /// Pauses all nodes, copies their files and resumes them. Returns the unfinished copy and the duration of the
    /// pause.
    async fn copy_while_paused(
        &self,
        to: &Path,
        cancelled: &CancelFlag,
    ) -> Result<(Arc<PendingCopy>, Duration), SupervisorError> {
        // Make the nodes rewrite any missing key files, so that the copy has all keys.
        let all_regions = None;
        self.keys_at_risk(all_regions).await;

        let all = self.slots().clone();
        let mut locked = Vec::new();
        for (node, slot) in all {
            // A node's slot is the supervisor's lock for that node. Holding it prevents other operations from starting,
            // stopping or resuming the node.
            locked.push((node, slot.lock_owned().await));
        }

        let started = Instant::now();
        let mut paused = PausedNodes(Vec::new());
        for (node, mut slot) in locked {
            slot.refresh();
            let is_running = slot.state == ProcessState::Running;
            // Give the slot to the guard before pausing, so that the node is resumed even if the pause fails.
            paused.0.push(slot);
            if is_running && let Some(last) = paused.0.last_mut() {
                last.node.pause().await.map_err(|error| SupervisorError::PauseFailed { node, error })?;
            }
        }

        // Read the cluster's list of nodes only now, because nodes could be added or removed until the slots were
        // locked.
        let copy = Arc::new(self.data_dir().begin_copy(to, &*self.world.entropy, cancelled.clone())?);
        let shared = copy.clone();
        let copied = self.world.blocking.run(move || shared.copy_files()).await;

        drop(paused);
        copied.inspect_err(|_| copy.abort())?;
        Ok((copy, started.elapsed()))
    }
}

/// A guard that resumes the paused nodes when it is dropped, even after an error.
struct PausedNodes(Vec<OwnedMutexGuard<NodeSlot>>);

impl Drop for PausedNodes {
    fn drop(&mut self) {
        for slot in &self.0 {
            if slot.state == ProcessState::Running
                && let Err(error) = slot.node.resume()
            {
                output::print_stderr(&format!("keyrum: cannot resume a node after the copy: {error}"));
            }
        }
    }
}

/// Returns the command that starts the cluster in a data directory on one host. `keyrum dev` has no topology file.
pub fn start_command(directory: &Path, has_topology: bool) -> String {
    let to = directory.display();
    if has_topology {
        format!("`keyrum cluster up --config {to}/topology.toml --data {to}`")
    } else {
        format!("`keyrum dev --data {to}`, plus the flags that the original cluster uses")
    }
}

/// Returns the message that describes a finished copy and how to start it.
pub fn describe_copy(copy: &PendingCopy, paused_for: Duration, warnings: &[String]) -> String {
    let to = copy.to().display();
    let paused_for = match paused_for.as_millis() {
        0 => String::new(),
        ms => format!(" The nodes were paused for {ms} ms."),
    };
    let start = start_command(copy.to(), copy.to().join("topology.toml").exists());
    let mut text = format!(
        "{to} contains a consistent copy of the whole cluster, including its domain keys and every write that was \
         acknowledged before this command started.{paused_for} To start the copy as an independent cluster, run \
         {start}"
    );
    for warning in warnings {
        text.push('\n');
        text.push_str(warning);
    }
    text
}
