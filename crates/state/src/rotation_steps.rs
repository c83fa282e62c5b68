//! The steps of a rotation that single keys and multi-Region families share.

use keyrum_types::{RotationKind, UnixMillis};

use crate::contents::State;
use crate::event::Event;
use crate::records::key::{Key, KeyRef, NewMaterial};
use crate::records::rotation::{AutomaticRotation, CompletedRotation, PendingRotation, Rotation};

/// What a key's rotation is set to and has done; nothing if nobody has done anything about it.
pub(crate) fn rotation_of(state: &State, key: KeyRef) -> Rotation {
    let rotation = state.rotation(key);
    rotation
        .map(|rotation| Rotation::clone(rotation))
        .unwrap_or_default()
}

/// The end of a family's rotation: its material is current from now on.
pub(crate) fn completed(key: &Key, pending: &PendingRotation, at: UnixMillis) -> Option<Event> {
    rotated(key, &pending.material, at, pending.kind, None)
}

/// `None` if the key has no material to be followed by another.
pub(crate) fn rotated(
    key: &Key,
    material: &NewMaterial,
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

/// What an event of a key's rotation makes of the rotation's row. [`Event::KeyRotated`] also adds
/// its material to the key.
pub(crate) fn change(rotation: &mut Rotation, event: &Event) {
    match event {
        Event::KeyRotationEnabled { period, next, .. } => {
            rotation.automatic = Some(AutomaticRotation {
                period: *period,
                next: *next,
            });
        }
        Event::KeyRotationDisabled { .. } => rotation.automatic = None,
        Event::KeyRotated {
            material,
            at,
            kind,
            next,
            ..
        } => {
            rotation.rotations.push(CompletedRotation {
                material: material.id,
                at: *at,
                kind: *kind,
            });
            if *kind == RotationKind::OnDemand {
                rotation.on_demand_count += 1;
            }
            rotation.pending = None;
            follow(rotation, *next);
        }
        Event::KeyRotationStarted {
            material,
            at,
            kind,
            next,
            ..
        } => {
            rotation.pending = Some(PendingRotation {
                material: material.clone(),
                started: *at,
                kind: *kind,
            });
            follow(rotation, *next);
        }
        other => unreachable!("not an event of a key's rotation: {other:?}"),
    }
}

fn follow(rotation: &mut Rotation, next: Option<UnixMillis>) {
    if let (Some(automatic), Some(next)) = (&mut rotation.automatic, next) {
        automatic.next = next;
    }
}
