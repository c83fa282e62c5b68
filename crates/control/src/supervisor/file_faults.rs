//! Injects the faults that change a node's files: power loss and file corruption.

use std::collections::BTreeSet;
use std::time::Duration;

use keyrum_peers::NodeName;
use keyrum_store::{self as store, FileCorruption, StoreError};
use tokio::time::Instant;

use super::Supervisor;
use super::error::SupervisorError;
use crate::supervisor::protocol::{Corruption, PowerLoss, Reply};

/// How long a power cut waits for a target node to sync, before it happens anyway.
const SYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// How often the target nodes are polled for the first power loss. The other nodes lose power at most this much later.
const POWER_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Supervisor {
    /// Cuts the power of several nodes at the same moment, and waits until they have exited. The power loss is
    /// emulated: each process undoes its unsynced writes and exits.
    ///
    /// The cut happens just before one of the nodes syncs its files, because at a random moment there is usually no
    /// unsynced data to lose. If no node syncs within [`SYNC_TIMEOUT`], the cut happens anyway.
    ///
    /// With `loss.after_syncs`, this only schedules the cut and returns. A later call without that field reports the
    /// losses.
    pub(super) async fn cut_power(
        &self,
        nodes: &BTreeSet<NodeName>,
        loss: PowerLoss,
    ) -> Result<Reply, SupervisorError> {
        let mut locked = Vec::new();
        for node in nodes {
            let slot = self.slot(node)?;
            locked.push((node.clone(), slot.lock_owned().await));
        }

        // Schedule the cut on every node: for its next sync, unless the request allows more syncs.
        let at_sync = PowerLoss { after_syncs: Some(loss.after_syncs.unwrap_or(0)), ..loss };
        for (_, node_slot) in &mut locked {
            node_slot.cut_power(at_sync)?;
        }
        if loss.after_syncs.is_some() {
            return Ok(Reply::Done("the power loss is scheduled".to_owned()));
        }

        let deadline = Instant::now() + SYNC_TIMEOUT;
        while !locked.iter_mut().any(|(_, node_slot)| node_slot.has_lost_power()) && Instant::now() < deadline {
            tokio::time::sleep(POWER_POLL_INTERVAL).await;
        }
        // One node has lost power, or the wait timed out. Cut the power of the others immediately.
        for (_, node_slot) in &mut locked {
            node_slot.cut_power(loss)?;
        }

        // Wait for every node, even if one fails, and add up the changes that they undid.
        let mut undone = 0;
        let mut outcome = Ok(());
        for (name, mut node_slot) in locked {
            match node_slot.wait_for_power_loss().await {
                Ok(changes) => undone += changes,
                Err(error) => {
                    outcome = Err(SupervisorError::PowerLossFailed { node: name, error });
                }
            }
        }

        self.write_run_file()?;
        outcome.map(|()| Reply::PowerLost { undone })
    }

    /// Corrupts a file of a node that is down, and returns a message for the user.
    pub(super) async fn corrupt_file(
        &self,
        node: &NodeName,
        corruption: Corruption,
        file: &str,
    ) -> Result<String, SupervisorError> {
        // Keep the node's slot (the supervisor's entry for it) locked, so that the node cannot be started in the
        // meantime.
        let mut slot = self.slot(node)?.lock_owned().await;
        slot.refresh();
        if slot.state.is_up() {
            return Err(SupervisorError::NodeStillUp { node: node.clone(), condition: slot.state.clone() });
        }

        let store_dir = self.data_dir().store(node);
        let file = file.to_owned();
        let entropy = self.world.entropy.clone();
        let kind = match corruption {
            Corruption::Flip => FileCorruption::Flip,
            Corruption::Tear => FileCorruption::Tear,
        };
        let dir = store_dir.clone();
        let work = move || store::corrupt_file(&dir, &file, kind, &*entropy);
        let outcome = self
            .world
            .blocking
            .run(work)
            .await
            .map_err(|error: StoreError| SupervisorError::CorruptionFailed { node: node.clone(), error })?;

        let path = store_dir.join(&outcome.file);
        let description = match corruption {
            Corruption::Flip => format!("flipped one bit of byte {}", outcome.offset),
            Corruption::Tear => format!("discarded {} bytes starting at offset {}", outcome.bytes, outcome.offset),
        };
        Ok(format!(
            "{}: {description}; the other nodes still have every acknowledged write. Run `keyrum cluster restart {node}` \
             to see how the node handles the corruption. `keyrum fault heal` does not repair the file: if the node \
             fails to start, run `keyrum cluster remove {node}`, and add a node with a new ID using `keyrum \
             cluster add`",
            path.display()
        ))
    }
}
