//! Applies the events of multi-Region keys to the state.
//!
//! [`Family`](crate::Family) defines the terms for a multi-Region key.

use std::sync::Arc;

use keyrum_types::{MultiRegionRole, Region};

use crate::data::family::{Family, Subject};
use crate::data::rotation::Rotation;
use crate::data::row::{Row, RowName};
use crate::messaging::outbox::send;
use crate::{Event, KeyRef, State};

/// Applies a family event to the state, and queues the messages that it carries.
pub(crate) fn evolve_family(state: &mut State, event: &Event) {
    let outgoing = match event {
        Event::FamilyChanged { key, family, state: key_state, materials, rotation, sent: outgoing, change: _ } => {
            let role = role_in(family, state.region());
            state.edit_key(*key, |key| {
                key.state = *key_state;
                key.multi_region = Some(role);
                key.materials.extend(materials.iter().cloned());
            });
            put_family(state, *key, family);
            if let Some(rotation) = rotation {
                put_rotation(state, *key, rotation);
            }
            outgoing
        }
        Event::KeyReplicated { key, family, rotation, sent: outgoing } => {
            state.put(Row::Key(Arc::new(key.clone())));
            if *rotation != Rotation::default() {
                put_rotation(state, key.reference(), rotation);
            }
            put_family(state, key.reference(), family);
            outgoing
        }
        Event::MessagesSent { sent: outgoing } => outgoing,
        Event::MaterialsMerged { key, materials } => {
            return state.edit_key(*key, |key| key.materials.clone_from(materials));
        }
        &Event::DeletionTimeStored { key, incarnation, at } => {
            return state.put(Row::MemberTombstoneWithTime { key, incarnation, deleted_at: at });
        }
        other => unreachable!("not a family event: {other:?}"),
    };

    for (to, message) in outgoing {
        send(state, to, message);
    }
}

fn role_in(family: &Family, own_region: &Region) -> MultiRegionRole {
    if family.is_primary_in(own_region) { MultiRegionRole::Primary } else { MultiRegionRole::Replica }
}

fn put_rotation(state: &mut State, key: KeyRef, rotation: &Rotation) {
    state.put(Row::Rotation { key, rotation: rotation.clone().into() });
}

fn put_family(state: &mut State, key: KeyRef, family: &Family) {
    state.put(Row::Family { key, family: family.clone().into() });
}

/// Removes the family of a deleted key, and its queued definitions, which carry the deleted material. Leaves a
/// permanent tombstone, so that a late message cannot recreate the member.
pub(crate) fn remove_member(state: &mut State, key: KeyRef) {
    let Some(family) = state.family(key).cloned() else {
        return;
    };

    // `DeletionTimeStored` may have just written this member's tombstone.
    let incarnation = family.incarnation;
    let newest_tombstone = state.member_tombstone(key, incarnation.family_id());
    if newest_tombstone.is_none_or(|tombstone| tombstone.incarnation != incarnation) {
        state.put(Row::MemberTombstone { key, incarnation });
    }

    let queued: Vec<(Region, u64)> = state
        .peer_regions()
        .filter_map(|to| {
            let number = state.queued_number(to, Subject::Definition(key))?;
            Some((to.clone(), number))
        })
        .collect();
    for (to, number) in queued {
        state.remove(RowName::QueuedMessage(&to, number));
    }
    state.remove(RowName::Family(key));
}

/// Stops a primary from waiting for the deletion of its replicas, because its own deletion was canceled.
pub(crate) fn cancel_replica_wait(state: &mut State, key: KeyRef) {
    if let Some(family) = state.family(key).filter(|f| f.wait_days.is_some()) {
        let family = Family { wait_days: None, ..Family::clone(family) };
        put_family(state, key, &family);
    }
}
