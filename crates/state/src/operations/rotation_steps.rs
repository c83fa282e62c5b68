//! The steps of a rotation that single-Region and multi-Region keys share.

use keyrum_types::{RotationKind, UnixMillis};

use crate::data::key::{Key, KeyRef, MaterialVersion};
use crate::data::rotation::{AutomaticRotation, CompletedRotation, PendingRotation, Rotation};
use crate::event::Event;
use crate::state::State;

/// Returns a copy of a key's rotation settings and history, or the default if the key has no rotation row.
pub(crate) fn rotation_of(state: &State, key: KeyRef) -> Rotation {
    let rotation = state.rotation(key);
    rotation.map_or_default(|rotation| Rotation::clone(rotation))
}

/// Returns the event that completes a pending rotation, and makes its material current.
pub(crate) fn completion_event(key: &Key, pending: &PendingRotation, at: UnixMillis) -> Option<Event> {
    rotation_event(key, &pending.material, at, pending.kind, None)
}

/// Returns the event that rotates a key to `material`, or `None` if the key has no current material. `next` is the new
/// date of the next automatic rotation, if that changes.
pub(crate) fn rotation_event(
    key: &Key,
    material: &MaterialVersion,
    at: UnixMillis,
    kind: RotationKind,
    next: Option<UnixMillis>,
) -> Option<Event> {
    Some(Event::KeyRotated {
        key: key.reference(),
        origin: key.origin,
        previous: key.current_material()?.id,
        material: material.clone(),
        at,
        kind,
        next,
    })
}

/// Applies a rotation event to a key's rotation row. For [`Event::KeyRotated`], the caller must also add the material
/// to the key.
pub(crate) fn update_rotation(rotation: &mut Rotation, event: &Event) {
    match event {
        Event::KeyRotationEnabled { period, next, .. } => {
            rotation.automatic = Some(AutomaticRotation { period: *period, next: *next });
        }
        Event::KeyRotationDisabled { .. } => rotation.automatic = None,
        Event::KeyRotated { material, at, kind, next, .. } => {
            rotation.rotations.push(CompletedRotation { material: material.id, at: *at, kind: *kind });
            if *kind == RotationKind::OnDemand {
                rotation.on_demand_count += 1;
            }
            rotation.pending = None;
            set_next_date(rotation, *next);
        }
        Event::KeyRotationStarted { material, at, kind, next, .. } => {
            rotation.pending = Some(PendingRotation { material: material.clone(), started: *at, kind: *kind });
            set_next_date(rotation, *next);
        }
        other => unreachable!("not a rotation event: {other:?}"),
    }
}

/// Sets the date of the next automatic rotation, if `next` is given and automatic rotation is enabled.
fn set_next_date(rotation: &mut Rotation, next: Option<UnixMillis>) {
    if let (Some(automatic), Some(next)) = (&mut rotation.automatic, next) {
        automatic.next = next;
    }
}
