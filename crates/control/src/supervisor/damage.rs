//! Faults that change a node's files: power loss and corruption.

use std::collections::BTreeSet;
use std::time::Duration;

use keyrum_peers::NodeName;
use keyrum_store::{self as store, Damage, StoreError};
use tokio::time::Instant;

use super::Supervisor;
use super::error::SupervisorError;
use crate::protocol::{Corruption, PowerLoss, Reply};

/// How long power waits for a sync that it could go at.
const SYNC_LIMIT: Duration = Duration::from_millis(500);

/// How much later than the first node the others lose their power.
const POWER_LOOK_EVERY: Duration = Duration::from_millis(1);

impl Supervisor {
    /// Takes the power of nodes away at one moment, and waits until they have ended: in the middle of their
    /// work, so when the first of them is about to sync something, if one soon is. After some syncs:
    /// does not wait, and the same without them tells later what was lost.
    pub(super) async fn cut_power(
        &self,
        nodes: &BTreeSet<String>,
        loss: PowerLoss,
    ) -> Result<Reply, SupervisorError> {
        let mut held = Vec::new();
        for node in nodes {
            let name = self.parse(node)?;
            let slot = self.slot(&name)?;
            held.push((name, slot.lock_owned().await));
        }
        let at_sync = PowerLoss {
            after_syncs: Some(loss.after_syncs.unwrap_or(0)),
            ..loss
        };
        for (_, process) in &mut held {
            process.cut_power(at_sync)?;
        }
        if loss.after_syncs.is_some() {
            return Ok(Reply::Done("the power loss is scheduled".to_owned()));
        }
        let deadline = Instant::now() + SYNC_LIMIT;
        while !held.iter_mut().any(|(_, process)| process.lost_power()) && Instant::now() < deadline
        {
            tokio::time::sleep(POWER_LOOK_EVERY).await;
        }
        for (_, process) in &mut held {
            process.cut_power(loss)?;
        }
        let (mut undone, mut failed) = (0, Ok(()));
        for (name, mut process) in held {
            match process.wait_for_power_loss().await {
                Ok(changes) => undone += changes,
                Err(error) => {
                    failed = Err(SupervisorError::KeptPower { node: name, error });
                }
            }
        }
        self.write_run_file()?;
        failed.map(|()| Reply::Dark { undone })
    }

    /// Damages a file of a node that has no process.
    pub(super) async fn damage(
        &self,
        node: &NodeName,
        harm: Corruption,
        file: &str,
    ) -> Result<String, SupervisorError> {
        // Held all the time, so that it is not started meanwhile.
        let mut process = self.slot(node)?.lock_owned().await;
        process.poll_exit();
        if process.condition.is_up() {
            return Err(SupervisorError::HasProcess {
                node: node.clone(),
                condition: process.condition.clone(),
            });
        }
        let folder = self.folder().store(node);
        let (file, entropy) = (file.to_owned(), self.world.entropy.clone());
        let how = match harm {
            Corruption::Flip => Damage::Flip,
            Corruption::Tear => Damage::Tear,
        };
        let at = folder.clone();
        let work = move || store::damage(&at, &file, how, &*entropy);
        let done = self.world.blocking.run(work).await;
        let done = done.map_err(|error: StoreError| SupervisorError::Undamaged {
            node: node.clone(),
            error,
        })?;
        let path = folder.join(&done.file);
        let what = match harm {
            Corruption::Flip => format!("flipped one bit of byte {}", done.offset),
            Corruption::Tear => format!(
                "discarded {} bytes starting at offset {}",
                done.bytes, done.offset
            ),
        };
        Ok(format!(
            "{}: {what}; the other nodes still have every acknowledged write. Run `keyrum cluster restart {node}` \
             to see how the node handles the corruption. `keyrum fault heal` does not repair the file: if the node \
             fails to start, run `keyrum cluster remove {node}`, and add a node with a new ID using `keyrum \
             cluster add`",
            path.display()
        ))
    }
}
