//! Performs the steps that reconcile a family after a log loss or the removal of a Region. [`crate::recovery`] decides
//! which steps are needed.
//!
//! [`Family`](crate::Family) defines the terms for a multi-Region key.
//!
//! First, every member *yields* at a new epoch: it gives up any primary role, and sends its definition and all of its
//! material to the future primary as a *contribution*. That member becomes the primary (it *leads*) only once all
//! members have yielded and it holds all of their material. There are thus never two primaries, and no material is
//! lost. The new primary's first definition carries the merged material to the other members.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyrum_types::{KeyState, Origin, Region, UnixMillis};

use super::receive::{apply_definition, create_member};
use super::{Primary, family_changed, family_of, primary_with_family, state_after};
use crate::data::family::{
    Family, FamilyDefinition, Message, RosterEntry, SharedImports, Stamp, Transition, held_material_ids, held_materials,
};
use crate::data::recovery::FamilyStep;
use crate::data::rotation::AutomaticRotation;
use crate::event::FamilyChange;
use crate::multi_region::shared_imports::shared_import_details;
use crate::operations::rotation_steps::rotation_of;
use crate::{Event, Key, KeyRef, MaterialVersion, State};

/// Returns the events that one reconciliation step causes for a key. An outdated step causes none.
pub(crate) fn decide_family_step(state: &State, key: KeyRef, step: &FamilyStep, at: UnixMillis) -> Vec<Event> {
    let Some(key) = state.key(key).filter(|key| key.multi_region.is_some()) else {
        return Vec::new();
    };
    let family = family_of(state, key);
    let has_yielded_to_self =
        |epoch: u64| family.stamp == Stamp::of_recovery(epoch) && family.primary == *state.region();
    match step {
        FamilyStep::Yield { to, epoch } if is_later_epoch(*epoch, &family) => {
            vec![yield_to(state, key, family, to, *epoch)]
        }
        FamilyStep::Lead { epoch, roster, automatic } if has_yielded_to_self(*epoch) => {
            become_primary(state, key, &family, roster, *automatic, at)
        }
        FamilyStep::Yield { .. } | FamilyStep::Lead { .. } => Vec::new(),
    }
}

/// Returns whether `epoch` is later than the family's epoch. An epoch includes a family ID, which must match, because
/// unrelated families can have the same key ID.
fn is_later_epoch(epoch: u64, family: &Family) -> bool {
    epoch > family.stamp.epoch && Stamp::of_recovery(epoch).family_id() == family.stamp.family_id()
}

/// Moves a member to the reconciliation's epoch, and sends its `Contribution` to the future primary in the Region `to`.
fn yield_to(state: &State, key: &Key, mut family: Family, to: &Region, epoch: u64) -> Event {
    family.transition = Transition::Recovering { since: family.last_written() };
    family.stamp = Stamp::of_recovery(epoch);
    family.primary = to.clone();
    let rotation = rotation_of(state, key.reference());
    let materials =
        if key.origin == Origin::External { Vec::new() } else { held_materials(key, &rotation).cloned().collect() };
    let contribution = Message::Contribution { definition: family.definition(key, &rotation), materials };
    let sent = if to == state.region() { Vec::new() } else { vec![(to.clone(), contribution)] };
    let change = FamilyChange::Yielded { to: to.clone() };
    family_changed(key.reference(), change, family, key.state, sent)
}

/// Merges a member's `Contribution` into the future primary, which thereby yields too. If the future primary's Region
/// has lost the key, the contribution recreates it.
pub(super) fn receive_contribution(
    state: &State,
    contribution: &FamilyDefinition,
    materials: &[MaterialVersion],
    at: UnixMillis,
) -> Vec<Event> {
    let Some(key) = state.key(contribution.key) else {
        // Recreate the key, unless this Region deleted it on purpose or is not in the roster.
        let is_deleted = state.member_tombstone(contribution.key, contribution.stamp.family_id()).is_some();
        return match contribution.roster.get(state.region()) {
            Some(entry) if !is_deleted => vec![create_member(state, contribution, entry, materials, at)],
            _ => Vec::new(),
        };
    };

    let family = family_of(state, key);
    // Ignore a contribution unless it belongs to the reconciliation in progress or starts a later one.
    let is_current_reconciliation = family.stamp == contribution.stamp && family.primary == contribution.primary;
    if !is_current_reconciliation && !is_later_epoch(contribution.stamp.epoch, &family) {
        return Vec::new();
    }

    let own_definition = FamilyDefinition {
        stamp: contribution.stamp,
        primary: contribution.primary.clone(),
        ..FamilyDefinition::clone(&family.definition(key, &rotation_of(state, contribution.key)))
    };
    let merged = own_definition.merged_with(contribution).unwrap_or(own_definition);
    // The entry has no confirmations, so a replica in the Creating state stays in it until it becomes the primary.
    let entry = RosterEntry { incarnation: family.incarnation, confirmed: Default::default(), initial_settings: None };
    apply_definition(state, key, &family, &merged, &entry, materials, &shared_imports_for(state, &merged))
}

/// Returns the details of imported material that this member shares along with `definition`. A version is *awaited*
/// while it still has to be imported into the other members. That ends once a rotation is pending or has made it
/// permanent.
fn shared_imports_for(state: &State, definition: &FamilyDefinition) -> SharedImports {
    let mut imports = shared_import_details(state, definition.key);
    let is_rotating = definition.rotation.pending.is_some();
    imports.awaited.take_if(|awaited| is_rotating || definition.materials.contains(&awaited.material));
    imports
}

/// Makes this member the primary, and sends its first definition to the members in `roster`. `automatic` becomes the
/// family's setting for automatic rotation.
fn become_primary(
    state: &State,
    key: &Key,
    family: &Family,
    roster: &BTreeMap<Region, RosterEntry>,
    automatic: Option<AutomaticRotation>,
    at: UnixMillis,
) -> Vec<Event> {
    let key_ref = key.reference();
    let own_region = state.region();
    let rotation = rotation_of(state, key_ref);
    let entry = RosterEntry {
        incarnation: family.incarnation,
        confirmed: held_material_ids(key, &rotation),
        initial_settings: None,
    };

    let mut definition = FamilyDefinition::clone(&family.definition(key, &rotation));
    let mut roster = roster.clone();
    roster.insert(own_region.clone(), entry.clone());
    definition.stamp = family.stamp.next();
    definition.roster = Arc::new(roster);
    definition.rotation.automatic = automatic;

    // The definition names this Region as the primary Region, so applying it makes this member the primary.
    let mut events =
        apply_definition(state, key, family, &definition, &entry, &[], &shared_imports_for(state, &definition));
    events.extend(adjust_deletion(&state_after(state, &events), key_ref, at));
    if let Some(primary) = Primary::load(&state_after(state, &events), key_ref) {
        events.extend(primary.complete_rotation(own_region, at));
    }
    events
}

/// Adjusts the scheduled deletion of a new primary. With replicas, the deletion waits for them. Without replicas, its
/// waiting period starts.
fn adjust_deletion(state: &State, key_ref: KeyRef, at: UnixMillis) -> Vec<Event> {
    let Some((key, mut family)) = primary_with_family(state, key_ref) else {
        return Vec::new();
    };
    let has_replicas = family.roster.len() > 1;
    if has_replicas && let Some(deletion) = key.deletion {
        family.wait_days = Some(deletion.wait_days);
        let key_state = KeyState::PendingReplicaDeletion;
        return vec![
            Event::KeyDeletionCanceled { key: key_ref, state: KeyState::Disabled },
            family_changed(key_ref, FamilyChange::DeletionWaitsForReplicas, family, key_state, Vec::new()),
        ];
    }
    if has_replicas {
        return Vec::new();
    }

    match family.wait_days.take() {
        None => Vec::new(),
        Some(wait_days) => vec![
            family_changed(key_ref, FamilyChange::Recovered, family, key.state, Vec::new()),
            Event::KeyDeletionScheduled { key: key_ref, due: at.plus_days(wait_days.into()), wait_days },
        ],
    }
}
