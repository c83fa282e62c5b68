//! Completes the rotations that a `hold` fault with the option `pending_rotations` has kept pending.
//!
//! Under such a hold, RotateKeyOnDemand proposes `StartHeldRotation`, so the pending rotation is in the log, although
//! the fault is not. The leader completes every such rotation that no hold covers. No rotation therefore outlives its
//! hold, whether that is cleared, expires, or is lost in a restart or a restore.
//!
//! [Required waits](crate::RequiredWaits) start every on-demand rotation in this way, and delay its completion.

use std::sync::atomic::Ordering;

use keyrum_consensus::ReadMode;
use keyrum_state::{KeyRef, ROTATE_KEYS_MAX, command};
use keyrum_types::MaterialId;

use super::Scheduler;
use crate::ServiceError;

impl Scheduler {
    /// Completes the rotations that no hold covers, without waiting for the leader to notice them. Afterwards this node
    /// no longer reports a past rotation as in progress.
    pub async fn finish_rotations(&self) -> Result<(), ServiceError> {
        self.group.read(ReadMode::Linearizable).await?;
        let released = self.faults.released_rotations(&self.group.state());
        self.complete_rotations(&released).await?;
        let settled_at = &self.faults.hold().settled_at_ms;
        settled_at.fetch_max(self.group.state().clock().0, Ordering::Relaxed);
        Ok(())
    }

    /// Completes, on the leader, the rotations whose required wait has been cut short, before its next poll would.
    pub async fn complete_awaited_rotations(&self) -> Result<(), ServiceError> {
        if self.faults.required_waits().is_some() && self.group.is_leader() {
            self.complete_released_rotations().await?;
        }
        Ok(())
    }

    /// Completes the held rotations in this node's state that neither a hold nor a required wait covers. Returns how
    /// many are in a required wait.
    pub(super) async fn complete_released_rotations(&self) -> Result<usize, ServiceError> {
        let released = self.faults.released_rotations(&self.group.state());
        let elapsed = self.faults.hold().elapsed_rotations(&self.group.state(), &released);
        self.complete_rotations(&elapsed).await?;
        Ok(released.len() - elapsed.len())
    }

    /// Completes pending rotations, and waits until this node has applied that.
    async fn complete_rotations(&self, rotations: &[(KeyRef, MaterialId)]) -> Result<(), ServiceError> {
        for batch in rotations.chunks(ROTATE_KEYS_MAX) {
            let complete = command::CompleteRotations { rotations: batch.to_vec() };
            self.log.propose_as_region(complete.into()).await?;
            self.group.read(ReadMode::Linearizable).await?;
        }
        Ok(())
    }
}
