//! A key's rotation settings, history and due date.

use keyrum_types::{KeyState, MaterialId, MultiRegionRole, RotationDays, RotationKind, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::records::key::{Key, NewMaterial};

/// A date that a clock at its end leads to. It never comes: no later one could follow it.
pub(crate) const NEVER: UnixMillis = UnixMillis(u64::MAX);

/// What a key's rotation is set to, and what it has done.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// Set while automatic rotation is on, whatever the key's state.
    pub automatic: Option<AutomaticRotation>,
    /// How many rotations were asked for by RotateKeyOnDemand, in the key's life; at most
    /// [`ON_DEMAND_ROTATIONS_MAX`](crate::ON_DEMAND_ROTATIONS_MAX).
    pub on_demand_count: u8,
    /// Oldest first.
    pub rotations: Vec<CompletedRotation>,
    /// The rotation under way. Always `None` for a key without replicas, whose rotations take no
    /// time.
    pub pending: Option<PendingRotation>,
}

/// Automatic rotation that is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomaticRotation {
    /// From one rotation to the next.
    pub period: RotationDays,
    /// When the next one is due, by the Region's clock. In the past if the key could not be
    /// rotated on that date.
    pub next: UnixMillis,
}

/// A rotation that has happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedRotation {
    /// The version that it made current.
    pub material: MaterialId,
    /// When, by the Region's clock.
    pub at: UnixMillis,
    /// Why.
    pub kind: RotationKind,
}

/// A rotation whose material is not current yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRotation {
    /// The version that will be current. Imported material without its bytes, which are in
    /// [`crate::Imports::pending`].
    pub material: NewMaterial,
    /// When it began, by the Region's clock.
    pub started: UnixMillis,
    /// Why.
    pub kind: RotationKind,
}

/// When a key is to be rotated; `None` while nothing of the kind is to happen. What the index of
/// due rotations holds, and what a RotateKeys must name.
pub(crate) fn due_date(key: &Key, rotation: &Rotation) -> Option<UnixMillis> {
    let automatic = rotation.automatic.as_ref()?;
    let can_be = key.state == KeyState::Enabled
        && key.multi_region != Some(MultiRegionRole::Replica)
        && key.current_material().is_some()
        && rotation.pending.is_none();
    (can_be && automatic.next != NEVER).then_some(automatic.next)
}
