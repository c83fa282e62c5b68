//! A key's rotation settings, history and due date.

use keyrum_types::{KeyState, MaterialId, MultiRegionRole, RotationDays, RotationKind, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::data::key::{Key, MaterialVersion};

/// The date that a rotation gets when date arithmetic saturates. It is never due, because no later date could follow
/// it.
pub(crate) const NEVER: UnixMillis = UnixMillis(u64::MAX);

/// A key's rotation settings and history.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The automatic rotation settings. Set while automatic rotation is enabled, regardless of the key state.
    pub automatic: Option<AutomaticRotation>,
    /// The number of completed on-demand rotations in the key's lifetime, at most
    /// [`ON_DEMAND_ROTATIONS_MAX`](crate::ON_DEMAND_ROTATIONS_MAX).
    pub on_demand_count: u8,
    /// The completed rotations, oldest first.
    pub rotations: Vec<CompletedRotation>,
    /// The rotation in progress. A key without replicas has one only if a test holds it.
    pub pending: Option<PendingRotation>,
}

impl Rotation {
    /// Returns the start of the pending rotation, if it is on demand.
    pub fn on_demand_pending_since(&self) -> Option<UnixMillis> {
        let pending = self.pending.as_ref()?;
        (pending.kind == RotationKind::OnDemand).then_some(pending.started)
    }
}

/// The schedule of a key's automatic rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomaticRotation {
    /// The time between two rotations.
    pub period: RotationDays,
    /// When the next rotation is due, by the Region's clock. This is in the past if the key could not be rotated on
    /// that date.
    pub next: UnixMillis,
}

/// A completed rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedRotation {
    /// The version that the rotation made current.
    pub material: MaterialId,
    /// When the rotation completed, by the Region's clock.
    pub at: UnixMillis,
    /// Whether the rotation is automatic or on demand.
    pub kind: RotationKind,
}

/// A rotation that is waiting for the replicas to confirm its material, or for a test to release it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRotation {
    /// The version that will become current. For imported material it has no bytes, which are in
    /// [`crate::Imports::pending`] instead.
    pub material: MaterialVersion,
    /// When the rotation started, by the Region's clock.
    pub started: UnixMillis,
    /// Whether the rotation is automatic or on demand.
    pub kind: RotationKind,
}

/// Returns the date of a key's next automatic rotation, or `None` while the key cannot be rotated automatically. The
/// index of due rotations holds this date, and a `RotateKeys` command must match it.
pub(crate) fn due_date(key: &Key, rotation: &Rotation) -> Option<UnixMillis> {
    let automatic = rotation.automatic.as_ref()?;
    let can_rotate = key.state == KeyState::Enabled
        && key.multi_region != Some(MultiRegionRole::Replica)
        && key.current_material().is_some()
        && rotation.pending.is_none();
    (can_rotate && automatic.next != NEVER).then_some(automatic.next)
}
