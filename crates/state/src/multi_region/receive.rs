//! Decides which events a message from another Region causes.
//!
//! Receiving never fails. A duplicate or stale message does not change the key, so the sender can safely resend it.
//!
//! Terms:
//!
//! - [`Family`] defines the terms for a multi-Region key. A deleted member leaves a *tombstone*.
//! - A stamp's epoch includes a *family ID*, which distinguishes unrelated families that have the same key ID.
//! - A *move* is a change of primary Region: the old primary *steps down*, and then the new one *steps up*.
//! - A family is *recovering* while an operator repairs it after a Region has lost part of its log. It then has no
//!   primary, and its definitions have version 0.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyrum_types::Mechanism;
use keyrum_types::planted::{self, Bug};
use keyrum_types::{CodeProbe, KeyState, MaterialId, MultiRegionRole, Origin, Region, UnixMillis};

use super::{
    Primary, confirm_own_material, family_changed, imports, primary_with_family, reconcile, resend, state_after,
};
use crate::authorization::condition_keys::NewPrimaryConditions;
use crate::data::family::{
    Family, FamilyDefinition, Message, RosterEntry, SharedImports, Stamp, Transition, held_material_ids, held_materials,
};
use crate::data::rotation::Rotation;
use crate::event::FamilyChange;
use crate::operations::key_state;
use crate::operations::replica_key::require_enabled;
use crate::operations::rotation_steps::rotation_of;
use crate::{Caller, Event, Feature, Key, KeyRef, MaterialVersion, Refusal, State, StoredPolicy, identity, permit_key};

/// Returns the events that a message from another Region causes.
pub(crate) fn receive_message(state: &State, from: &Region, message: &Message, at: UnixMillis) -> Vec<Event> {
    let mut events = direct_effects(state, from, message, at);
    if let Some(key) = message.key()
        && !events.is_empty()
    {
        // A pending rotation may have been waiting for this confirmation, replica deletion or change of primary.
        if let Some(primary) = Primary::after_events(state, key, &events) {
            events.extend(primary.complete_rotation(state.region(), at));
        }
    }
    events
}

/// Returns the direct effects of a message, without the rotation that it may complete.
fn direct_effects(state: &State, from: &Region, message: &Message, at: UnixMillis) -> Vec<Event> {
    match message {
        Message::Definition { definition, materials } => {
            let no_imports = SharedImports::default();
            receive_definition(state, definition, materials, &no_imports, at, at)
        }
        Message::FirstDefinition { definition, materials, imports, created } => {
            receive_definition(state, definition, materials, imports, *created, at)
        }
        // The definition of a key with imported material. If `request` has a caller, this is also a `MoveRequest`.
        Message::ImportedDefinition { definition, imports, request } => {
            let events = receive_definition(state, definition, &[], imports, at, at);
            match request {
                Some(caller) => with_move_decision(state, events, from, definition, caller, at),
                None => events,
            }
        }
        // A replica reports whether it has imported the material for the next rotation.
        Message::ImportReport { key, incarnation, epoch, since, has_material } => primary_with_family(state, *key)
            .filter(|(_, family)| is_current_member(family, from, *incarnation))
            .filter(|(_, family)| family.stamp.epoch == *epoch)
            .and_then(|(key, family)| imports::receive_report(state, &key, family, from, *since, *has_material))
            .unwrap_or_default(),
        Message::Confirmation { key, incarnation, materials } => primary_with_family(state, *key)
            .filter(|(_, family)| is_current_member(family, from, *incarnation))
            .and_then(|(key, family)| receive_confirmation(state, &key, family, from, materials))
            .into_iter()
            .collect(),
        // `Tombstone` and its successor `Ended` both report that a replica was deleted.
        Message::Tombstone { key, incarnation } => receive_deletion(state, from, *key, *incarnation, at),
        // The Regions' clocks can differ, and the replica was usable until its deletion by its own Region's clock.
        Message::Ended { key, incarnation, at: deleted_at } => {
            let wait_start = if planted::is(Bug::WaitFromDeletion) { *deleted_at } else { at.max(*deleted_at) };
            receive_deletion(state, from, *key, *incarnation, wait_start)
        }
        Message::MoveRequest { definition, materials, caller } => {
            let no_imports = SharedImports::default();
            let events = receive_definition(state, definition, materials, &no_imports, at, at);
            with_move_decision(state, events, from, definition, caller, at)
        }
        // In this message and in the transition, `at` is not a time but the stamp that identifies the move. A response
        // to any other move than the one in progress is ignored.
        Message::MoveResponse { key, at, refusal } => state
            .key(*key)
            .zip(state.family(*key))
            .filter(|(_, family)| {
                matches!(&family.transition,
                    Transition::Requested { to, at: requested } if to == from && requested == at)
            })
            .map(|(key, family)| {
                let family = Family::clone(family);
                receive_move_response(state, key, family, from, refusal.clone())
            })
            .into_iter()
            .collect(),
        Message::Identity(update) => identity::receive_update(state, from, update),
        // A member of a recovering family sends its definition and material to the future primary.
        Message::Contribution { definition, materials } => {
            reconcile::receive_contribution(state, definition, materials, at)
        }
    }
}

/// Appends the decision on a move request to `events`, which are the effects of the request's definition.
fn with_move_decision(
    state: &State,
    mut events: Vec<Event>,
    from: &Region,
    definition: &FamilyDefinition,
    caller: &Caller,
    at: UnixMillis,
) -> Vec<Event> {
    let requester = caller.to_local_form(state, at);
    let next_state = state_after(state, &events);
    events.push(decide_move_request(&next_state, from, definition, &requester));
    events
}

/// Returns whether the roster lists this incarnation as the member in `region`. Other incarnations are stale.
fn is_current_member(family: &Family, region: &Region, incarnation: Stamp) -> bool {
    let entry = family.roster.get(region);
    entry.is_some_and(|entry| entry.incarnation == incarnation)
}

/// Records in the primary's roster that the replica in `from` stores `materials`. Returns `None` if that is not new.
fn receive_confirmation(
    state: &State,
    key: &Key,
    mut family: Family,
    from: &Region,
    materials: &BTreeSet<MaterialId>,
) -> Option<Event> {
    if materials.is_subset(&family.roster.get(from)?.confirmed) {
        return None;
    }

    let entry = family.entry_mut(from)?;
    let was_creating = entry.confirmed.is_empty();
    entry.confirmed.extend(materials.iter().copied());
    entry.initial_settings = None;

    let mut sent = Vec::new();
    // A replica leaves the Creating state only when a definition shows its first confirmation, so send one.
    if was_creating {
        family.stamp = family.stamp.next();
        let rotation = rotation_of(state, key.reference());
        sent = family.definition_messages(key, &rotation, state.region());
    }

    let change = FamilyChange::Confirmed { region: from.clone() };
    Some(family_changed(key.reference(), change, family, key.state, sent))
}

/// Handles the report that a replica was deleted. If it was the last replica of a primary in PendingReplicaDeletion,
/// the primary's waiting period starts at `wait_start`.
fn receive_deletion(
    state: &State,
    from: &Region,
    key: KeyRef,
    incarnation: Stamp,
    wait_start: UnixMillis,
) -> Vec<Event> {
    primary_with_family(state, key)
        .filter(|(_, family)| is_current_member(family, from, incarnation))
        .map_or_default(|(key, family)| remove_replica(state, &key, family, from, wait_start))
}

/// Removes a deleted replica from the roster, and starts the primary's waiting period if it waited for this replica.
fn remove_replica(state: &State, key: &Key, mut family: Family, region: &Region, wait_start: UnixMillis) -> Vec<Event> {
    Arc::make_mut(&mut family.roster).remove(region);
    family.stamp = family.stamp.next();
    let is_only_member = family.roster.len() == 1;
    let wait = if is_only_member { family.wait_days.take() } else { None };
    let rotation = rotation_of(state, key.reference());
    let sent = family.definition_messages(key, &rotation, state.region());
    let change = FamilyChange::ReplicaDeleted { region: region.clone() };
    let key_ref = key.reference();
    let mut events = vec![family_changed(key_ref, change, family, key.state, sent)];
    if let Some(wait_days) = wait {
        CodeProbe::PrimaryOutlivesReplicas.hit();
        events.push(Event::KeyDeletionScheduled {
            key: key_ref,
            due: wait_start.plus_days(wait_days.into()),
            wait_days,
        });
    }
    events
}

/// Checks that a caller may make this Region's replica the primary, and that the replica is enabled.
fn check_new_primary(state: &State, caller: &Caller, key: KeyRef) -> Result<(), Refusal> {
    let conditions = NewPrimaryConditions(state.region());
    let target = permit_key(state, caller, key, "UpdatePrimaryRegion", &conditions)?;
    require_enabled(target.key())
}

impl State {
    /// Returns how this Region would respond to a caller's `MoveRequest` that arrives at the system time `now`.
    pub fn preview_move_request(&self, caller: &Caller, key: KeyRef, now: UnixMillis) -> Result<(), Refusal> {
        let mut received = caller.to_message_form(self).to_local_form(self, self.region_time(now));
        // A what-if question can set the condition keys that a message derives, such as the time.
        received.conditions.extend(caller.conditions.clone());
        check_new_primary(self, &received, key)
    }
}

/// Decides whether this replica accepts a `MoveRequest`, and returns the event that sends the response. `state` must
/// already include the request's definition.
fn decide_move_request(state: &State, from: &Region, definition: &FamilyDefinition, caller: &Caller) -> Event {
    let key_ref = definition.key;
    let response = |refusal| {
        let message = Message::MoveResponse { key: key_ref, at: definition.stamp, refusal };
        vec![(from.clone(), message)]
    };

    let allowed = check_new_primary(state, caller, key_ref).and_then(|()| {
        let family = state.family(key_ref).filter(|family| {
            // Rejects an outdated request, such as one from a previous primary.
            family.primary == *from && family.stamp == definition.stamp
        });
        match family {
            Some(family) => Ok(Family::clone(family)),
            None => Err(Refusal::NotPrimary { key: key_ref }),
        }
    });

    match allowed {
        Ok(mut family) if state.switches.skips(Mechanism::StepDownFirst) => {
            family.primary = state.region().clone();
            family_changed(key_ref, FamilyChange::SteppedUp, family, KeyState::Enabled, response(None))
        }
        Ok(mut family) => {
            family.transition = Transition::Reserved { from: from.clone() };
            let change = FamilyChange::MoveReserved { from: from.clone() };
            family_changed(key_ref, change, family, KeyState::Updating, response(None))
        }
        Err(refusal) => Event::MessagesSent { sent: response(Some(refusal)) },
    }
}

/// Returns the state that a key enters when it leaves Creating or Updating.
pub(super) fn ready_state(has_all_material: bool) -> KeyState {
    if has_all_material { KeyState::Enabled } else { KeyState::PendingImport }
}

/// Handles the response to a `MoveRequest`. The primary steps down if the replica accepted, and otherwise stays
/// primary.
fn receive_move_response(state: &State, key: &Key, mut family: Family, to: &Region, refusal: Option<Refusal>) -> Event {
    let key_ref = key.reference();
    if let Some(refusal) = refusal {
        let Transition::Requested { at: request_stamp, .. } = std::mem::take(&mut family.transition) else {
            unreachable!("the caller checked that a move was requested");
        };
        CodeProbe::MoveRejected.hit();
        family.rejected_move = Some((request_stamp, refusal));
        let change = FamilyChange::MoveRejected { to: to.clone() };
        let key_state = ready_state(key_state::has_all_versions(state, key));
        return family_changed(key_ref, change, family, key_state, Vec::new());
    }
    family.transition = Transition::SteppedDown;
    family.stamp = family.stamp.next_epoch();
    family.primary = to.clone();
    // This is the last definition that this Region writes, and it goes only to the new primary.
    let rotation = rotation_of(state, key_ref);
    confirm_own_material(&mut family, state.region(), key, &rotation);
    let sent = vec![(to.clone(), family.definition_message(key, &rotation, to))];
    let change = FamilyChange::SteppedDown { to: to.clone() };
    family_changed(key_ref, change, family, KeyState::Updating, sent)
}

/// Returns the events that a family definition causes. If the definition creates the replica, `created` is its creation
/// date.
fn receive_definition(
    state: &State,
    definition: &FamilyDefinition,
    new_materials: &[MaterialVersion],
    shared_imports: &SharedImports,
    created: UnixMillis,
    at: UnixMillis,
) -> Vec<Event> {
    let Some(entry) = definition.roster.get(state.region()) else {
        return Vec::new();
    };

    let incarnation = entry.incarnation;
    let newest_tombstone = state.member_tombstone(definition.key, incarnation.family_id());
    let tombstone = newest_tombstone.filter(|tombstone| tombstone.incarnation >= incarnation);
    let own_family = local_family(state, definition);
    if tombstone.is_some() || has_unrelated_key(state, definition, entry, own_family.as_ref()) {
        // The member is deleted or cannot be created, but the definition still lists it. Report that to the primary.
        if definition.primary == *state.region() {
            return Vec::new();
        }
        CodeProbe::DefinitionForDeletedReplica.hit();
        // This report replaces a queued one, and may be the only one that a new primary gets.
        let deleted_at = tombstone.and_then(|tombstone| tombstone.deleted_at).unwrap_or(at);
        let deletion_report = Message::replica_deleted(state, definition.key, incarnation, deleted_at);
        return vec![Event::MessagesSent { sent: vec![(definition.primary.clone(), deletion_report)] }];
    }

    match state.key(definition.key).zip(own_family.as_ref()) {
        None => {
            let creation = create_member(state, definition, entry, new_materials, created);
            let (imports, awaited) = imports::imports_after_definition(state, definition, shared_imports);
            let imports_event = imports::event_if_changed(state, definition.key, imports, awaited);
            std::iter::once(creation).chain(imports_event).collect()
        }
        Some((_, family)) if !is_newer(state, definition, family) => {
            CodeProbe::OutdatedFamilyDefinition.hit_if(|| definition.stamp < family.stamp);
            Vec::new()
        }
        Some((key, family)) => apply_definition(state, key, family, definition, entry, new_materials, shared_imports),
    }
}

/// Returns whether a definition is newer than this Region's copy of the family.
fn is_newer(state: &State, definition: &FamilyDefinition, family: &Family) -> bool {
    definition.stamp > family.stamp
        || definition.stamp.epoch != family.stamp.epoch && state.switches.skips(Mechanism::Epochs)
}

/// Returns whether an unrelated key in this Region has the family's key ID, which can happen when callers choose IDs.
/// The replica is then reported as deleted, so that the primary removes it from the roster.
fn has_unrelated_key(
    state: &State,
    definition: &FamilyDefinition,
    entry: &RosterEntry,
    own_family: Option<&Arc<Family>>,
) -> bool {
    let related = |family: &Arc<Family>| family.incarnation == entry.incarnation;
    state.key(definition.key).is_some() && !own_family.is_some_and(related)
}

/// Returns this Region's copy of the family of a definition's key.
///
/// After a log loss, a primary may have no family row although it has replicas, one of which may even have become the
/// primary. In that case, this returns a new family for the key.
fn local_family(state: &State, definition: &FamilyDefinition) -> Option<Arc<Family>> {
    if let Some(family) = state.family(definition.key) {
        return Some(Arc::clone(family));
    }
    // With a family ID, the caller can verify that the key belongs to the definition's family. Without one, assume so
    // only if the definition names this Region as the primary Region. Each rule applies from its own feature level.
    let has_family_id = state.has(Feature::MaterialMerge) && definition.stamp.family_id() != 0;
    let may_be_lost = has_family_id || state.has(Feature::PrimaryRecreation) && definition.primary == *state.region();
    if !may_be_lost {
        return None;
    }
    let key = state.key(definition.key)?;
    let is_primary = key.multi_region == Some(MultiRegionRole::Primary);
    is_primary.then(|| Arc::new(Family::without_replicas(state, key)))
}

/// Returns the event that creates this Region's member from a definition. That is normally a replica in the Creating
/// state, but a primary that this Region lost is recreated as the primary.
pub(super) fn create_member(
    state: &State,
    definition: &FamilyDefinition,
    entry: &RosterEntry,
    new_materials: &[MaterialVersion],
    created: UnixMillis,
) -> Event {
    let initial = entry.initial_settings.as_deref().cloned().unwrap_or_default();
    let key = Key {
        account: definition.key.account,
        id: definition.key.id,
        spec: definition.spec,
        usage: definition.usage,
        origin: definition.origin,
        state: KeyState::Creating,
        multi_region: Some(MultiRegionRole::Replica),
        created,
        deletion: None,
        description: initial.description.into(),
        policy: initial.policy.as_deref().map(StoredPolicy::from),
        tags: initial.tags,
        materials: materials_in_definition_order(definition, new_materials.iter()),
    };

    let family = Family {
        stamp: definition.stamp,
        primary: definition.primary.clone(),
        roster: definition.roster.clone(),
        incarnation: entry.incarnation,
        // Only the definitions of a recovering family have version 0.
        transition: match definition.stamp.version {
            0 => Transition::Recovering { since: Stamp::default() },
            _ => Transition::Settled,
        },
        rejected_move: None,
        wait_days: None,
    };
    let rotation = rotation_from_definition(definition, new_materials);

    if family.is_primary_in(state.region()) && state.has(Feature::PrimaryRecreation) {
        return resend::recreate_primary(state.region(), key, family, rotation);
    }
    let sent = missing_confirmation(state, &key, &rotation, &family);
    Event::KeyReplicated { key, family, rotation, sent: sent.into_iter().collect() }
}

/// Returns the rotation that a definition describes, with the pending version taken from `held`. For imported material,
/// the pending version has no bytes.
fn rotation_from_definition(definition: &FamilyDefinition, held: &[MaterialVersion]) -> Rotation {
    match (definition.origin, definition.rotation.pending) {
        (Origin::External, Some((id, ..))) => {
            let id_only = MaterialVersion::without_bytes(id);
            definition.rotation.with_material(std::iter::once(&id_only))
        }
        _ => definition.rotation.with_material(held.iter()),
    }
}

/// Returns the versions in `held` that the definition lists, in the definition's order. A version of imported material
/// that is not in `held` is included without its bytes.
fn materials_in_definition_order<'m>(
    definition: &FamilyDefinition,
    held: impl Iterator<Item = &'m MaterialVersion>,
) -> Vec<MaterialVersion> {
    let by_id: BTreeMap<_, _> = held.map(|material| (material.id, material)).collect();
    let version = |id: &MaterialId| match (by_id.get(id), definition.origin) {
        (Some(version), _) => Some((*version).clone()),
        (None, Origin::External) => Some(MaterialVersion::without_bytes(*id)),
        (None, Origin::AwsKms | Origin::AwsCloudhsm | Origin::ExternalKeyStore) => None,
    };
    definition.materials.iter().filter_map(version).collect()
}

/// Returns a `Confirmation` for the primary, if the roster does not list all of this replica's material as confirmed.
fn missing_confirmation(state: &State, key: &Key, rotation: &Rotation, family: &Family) -> Option<(Region, Message)> {
    let own_entry = family.roster.get(state.region())?;
    let held = held_material_ids(key, rotation);
    if family.is_primary_in(state.region()) || family.is_recovering() || held.is_subset(&own_entry.confirmed) {
        return None;
    }
    let confirmation = Message::Confirmation { key: key.reference(), incarnation: family.incarnation, materials: held };
    Some((family.primary.clone(), confirmation))
}

/// Returns the events that update this Region's member to a newer definition. If the definition names this Region as
/// the primary Region, the member steps up.
pub(super) fn apply_definition(
    state: &State,
    key: &Key,
    family: &Family,
    definition: &FamilyDefinition,
    entry: &RosterEntry,
    new_materials: &[MaterialVersion],
    shared_imports: &SharedImports,
) -> Vec<Event> {
    let own_region = state.region();
    let mut key = key.clone();
    let current_rotation = rotation_of(state, definition.key);

    let can_recover = repairs_log_loss(state);
    // A definition can lack a version that this member has only if the primary lost part of its log.
    let merged = if can_recover { definition.merged_with(&family.definition(&key, &current_rotation)) } else { None };
    let definition = merged.as_ref().unwrap_or(definition);
    let known_ids: Vec<_> = key.materials.iter().map(|material| material.id).collect();
    let was_recovering = family.is_recovering();

    let rotation = rebuild_materials(state, &mut key, &current_rotation, definition, new_materials);
    let (imports, mut awaited) = imports::imports_after_definition(state, definition, shared_imports);
    let mut family = family_after_definition(family, definition, can_recover);

    // Step up if the definition names this Region as the primary Region, and otherwise stay a replica.
    let change = if family.is_primary_in(own_region) {
        // The old primary has stepped down in favor of this Region, which steps up in the same log entry.
        family.transition = Transition::Settled;
        family.stamp = family.stamp.next();
        confirm_own_material(&mut family, own_region, &key, &rotation);
        imports::record_own_import(&mut awaited, own_region, family.incarnation, &imports);
        if was_recovering { FamilyChange::Recovered } else { FamilyChange::SteppedUp }
    } else {
        if family.transition == Transition::SteppedDown {
            family.transition = Transition::Settled;
        }
        FamilyChange::DefinitionApplied
    };

    let rotating_to = rotation.pending.as_ref().map(|pending| pending.material.id);
    let has_all_bytes = key_state::has_all_versions_with(&key, rotating_to, Some(&imports));
    update_key_state(state, &mut key, &mut family, definition, entry, has_all_bytes);

    // A new primary sends its first definition. A replica sends whatever the primary does not know about its material.
    let sent = if family.is_primary_in(own_region) {
        family.definition_messages(&key, &rotation, own_region)
    } else {
        let confirmation_message = missing_confirmation(state, &key, &rotation, &family);
        let report = imports::correcting_report(definition.key, own_region, &family, &imports, awaited.as_ref());
        confirmation_message.into_iter().chain(report).collect()
    };

    let (added, reordered) = material_changes(&key, &known_ids, can_recover);
    let changed = Event::FamilyChanged {
        key: key.reference(),
        change,
        family,
        state: key.state,
        materials: added,
        rotation: (rotation != current_rotation).then_some(rotation),
        sent,
    };

    // The import details come first, because the messages of `FamilyChanged` include them when they are queued.
    let imports_event = imports::event_if_changed(state, definition.key, imports, awaited);
    imports_event.into_iter().chain(reordered).chain([changed]).collect()
}

/// Returns whether a member repairs the effects of a log loss instead of just following the definition.
fn repairs_log_loss(state: &State) -> bool {
    state.has(Feature::MaterialMerge) && !planted::is(Bug::ReconcileOnlyResends)
}

/// Returns a member's family with the stamp, primary and roster of a newer definition.
fn family_after_definition(family: &Family, definition: &FamilyDefinition, can_recover: bool) -> Family {
    // A definition with version 0 starts or continues a recovery. Any other definition ends it, and a later epoch also
    // ends a move that this member took part in.
    let transition = match definition.stamp.version {
        0 => Transition::Recovering { since: family.last_written() },
        _ if family.is_recovering() || can_recover && definition.stamp.epoch > family.stamp.epoch => {
            Transition::Settled
        }
        _ => family.transition.clone(),
    };
    Family {
        stamp: definition.stamp,
        primary: definition.primary.clone(),
        roster: definition.roster.clone(),
        transition,
        ..family.clone()
    }
}

/// Rebuilds the key's material in the definition's order, from the versions that it has and those in the message.
/// Returns the rotation that the definition describes.
fn rebuild_materials(
    state: &State,
    key: &mut Key,
    current_rotation: &Rotation,
    definition: &FamilyDefinition,
    new_materials: &[MaterialVersion],
) -> Rotation {
    let imported = state.imports(definition.key).and_then(|row| row.pending.as_ref());
    let held = held_materials(key, current_rotation).chain(new_materials).chain(imported);
    let available: Vec<MaterialVersion> = held.cloned().collect();
    key.materials = materials_in_definition_order(definition, available.iter());
    rotation_from_definition(definition, &available)
}

/// Sets the key state of a member whose material and family already follow `definition`.
fn update_key_state(
    state: &State,
    key: &mut Key,
    family: &mut Family,
    definition: &FamilyDefinition,
    entry: &RosterEntry,
    has_all_bytes: bool,
) {
    let can_recover = repairs_log_loss(state);
    // After a log loss, the member can lack versions that the definition lists, because the primary does not resend
    // versions that this Region once confirmed.
    let has_listed_versions = !can_recover || key.materials.len() == definition.materials.len();
    let creation_is_confirmed = key.state == KeyState::Creating && !entry.confirmed.is_empty() && has_listed_versions;
    let regained_lost_material =
        can_recover && has_listed_versions && key.state == KeyState::PendingImport && key.origin != Origin::External;
    let move_is_finished = key.state == KeyState::Updating && family.transition == Transition::Settled;
    let is_replica = can_recover && family.primary != *state.region() && !family.is_recovering();

    if is_replica && family.wait_days.take().is_some() {
        // Only a primary waits for its replicas, so the deletion is canceled.
        key.state = if has_all_bytes { KeyState::Disabled } else { KeyState::PendingImport };
    } else if creation_is_confirmed || move_is_finished || regained_lost_material {
        key.state = ready_state(has_all_bytes);
    } else if !has_all_bytes && key.origin == Origin::External {
        // The member lacks the bytes of a version, such as one that this definition's rotation has made permanent.
        key.state = key_state::state_after_material_loss(key.state);
    }
}

/// Returns the versions that the key has gained since it had `known_ids`. `FamilyChanged` can only append versions, so
/// if a merge has reordered them, this instead returns a `MaterialsMerged` that replaces the whole list.
fn material_changes(key: &Key, known_ids: &[MaterialId], can_recover: bool) -> (Vec<MaterialVersion>, Option<Event>) {
    let added = key.materials.iter().filter(|m| !known_ids.contains(&m.id));
    let mut added: Vec<_> = added.cloned().collect();
    let is_appended = key.materials.iter().map(|material| &material.id).take(known_ids.len()).eq(known_ids);
    let reordered = (can_recover && !is_appended).then(|| {
        added.clear();
        Event::MaterialsMerged { key: key.reference(), materials: key.materials.clone() }
    });
    (added, reordered)
}
