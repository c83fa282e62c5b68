//! Coordinates the imported key material of a multi-Region key. The bytes of imported material never cross Regions, so
//! a caller must import each version into every member.
//!
//! [`Family`](crate::Family) defines the terms for a multi-Region key.
//!
//! A version that was imported into the primary for the next rotation is *awaited*: every member knows its ID, and
//! lacks its bytes until they are imported there. A replica sends the primary an `ImportReport` when it gains or loses
//! those bytes. It also sends one when a definition is wrong about them, so that a new primary learns of reports that
//! reached the previous primary too late.
//!
//! RotateKeyOnDemand is accepted once every member in the roster has reported the bytes. The usual two phases of a
//! multi-Region rotation follow. The definition that starts the rotation makes the version a permanent part of every
//! member, even one that has lost the bytes in the meantime. The last confirmation then makes the version current.

use std::collections::BTreeMap;

use keyrum_types::{Origin, Region};

use super::{family_changed, has_replicas, primary_with_family, state_after};
use crate::data::family::{AwaitedImport, Family, FamilyDefinition, Message, SharedImports, Stamp};
use crate::event::FamilyChange;
use crate::multi_region::shared_imports::{imports_of, shared_import_details};
use crate::operations::rotation_steps::rotation_of;
use crate::{Event, ImportDetails, Imports, Key, KeyRef, MaterialVersion, Refusal, State};

/// Returns the imported version that RotateKeyOnDemand makes current, or fails if any member lacks it. For a key with
/// replicas, the result has only the version's ID and no bytes.
pub(crate) fn next_imported_material(state: &State, key: KeyRef) -> Result<MaterialVersion, Refusal> {
    let pending = imports_of(state, key).pending.as_ref();
    let pending = pending.ok_or(Refusal::NoMaterialToRotateTo { key })?;
    if !has_replicas(state, key) {
        // The bytes are missing only if this key became the primary, and lost all replicas, before they were imported.
        return if pending.has_bytes() { Ok(pending.clone()) } else { Err(Refusal::NoMaterialToRotateTo { key }) };
    }
    let all_members_have = |awaited: &AwaitedImport| {
        let family = state.family(key);
        family.is_some_and(|family| awaited.is_everywhere(family))
    };
    if state.awaited_import(key).is_some_and(|awaited| all_members_have(&awaited)) {
        Ok(MaterialVersion::without_bytes(pending.id))
    } else {
        Err(Refusal::ReplicasLackMaterial { key })
    }
}

/// Appends the messages for the other members to the events of an import or a deletion of material. A primary sends its
/// updated definition, and a replica reports whether it has the awaited version.
pub(crate) fn announce_imports(state: &State, key: KeyRef, mut events: Vec<Event>) -> Vec<Event> {
    let Some(family) = state.family(key) else {
        return events;
    };
    let own_region = state.region();
    let next_state = state_after(state, &events);
    let imports = Imports::clone(imports_of(&next_state, key));

    if !family.is_primary_in(own_region) {
        // A replica reports only if it has just gained or lost the bytes of the awaited version.
        let had_bytes = has_pending_bytes(imports_of(state, key));
        if had_bytes != has_pending_bytes(&imports)
            && let Some(awaited) = state.awaited_import(key)
        {
            events.push(Event::MessagesSent { sent: vec![import_report(key, family, &imports, &awaited)] });
        }
        return events;
    }

    // The primary sends a new definition only if the shared import details have changed.
    let Some((primary_key, mut family)) = primary_with_family(&next_state, key) else {
        return events;
    };
    let before = shared_import_details(state, key);
    let mut updated = shared_import_details(&next_state, key);
    family.stamp = family.stamp.next();

    // The pending version is awaited until the rotation to it starts. If it was already awaited, the replicas' reports
    // stay valid. Otherwise a new wait starts at this stamp.
    updated.awaited = match &imports.pending {
        Some(pending) if state.rotating_to(key) != Some(pending.id) => {
            let is_for_pending = |awaited: &AwaitedImport| awaited.material == pending.id;
            let already_awaited = before.awaited.clone().filter(is_for_pending);
            let mut awaited = Some(already_awaited.unwrap_or_else(|| AwaitedImport {
                material: pending.id,
                since: family.stamp,
                held_by: BTreeMap::new(),
            }));
            record_own_import(&mut awaited, own_region, family.incarnation, &imports);
            awaited
        }
        _ => None,
    };
    if updated == before {
        return events;
    }

    events.push(Event::ImportsShared { key, imports, awaited: updated.awaited });
    let sent = family.definition_messages(&primary_key, &rotation_of(&next_state, key), own_region);
    let change = FamilyChange::ImportsChanged;
    events.push(family_changed(key, change, family, primary_key.state, sent));
    events
}

/// Returns whether this member has the bytes of the pending version.
fn has_pending_bytes(imports: &Imports) -> bool {
    let pending = imports.pending.as_ref();
    pending.is_some_and(MaterialVersion::has_bytes)
}

/// Records whether the primary itself has the awaited version. It needs no `ImportReport` for that.
pub(super) fn record_own_import(
    awaited: &mut Option<AwaitedImport>,
    own_region: &Region,
    incarnation: Stamp,
    imports: &Imports,
) {
    if let Some(awaited) = awaited {
        if has_pending_bytes(imports) {
            _ = awaited.held_by.insert(own_region.clone(), incarnation)
        } else {
            _ = awaited.held_by.remove(own_region)
        }
    }
}

/// Returns the `ImportReport` that tells the primary whether this member has the awaited version.
fn import_report(key: KeyRef, family: &Family, imports: &Imports, awaited: &AwaitedImport) -> (Region, Message) {
    let report = Message::ImportReport {
        key,
        incarnation: family.incarnation,
        epoch: family.stamp.epoch,
        since: awaited.since,
        has_material: has_pending_bytes(imports),
    };
    (family.primary.clone(), report)
}

/// Returns an `ImportReport` if the primary's definition is wrong about whether this member has the awaited version.
pub(super) fn correcting_report(
    key: KeyRef,
    own_region: &Region,
    family: &Family,
    imports: &Imports,
    awaited: Option<&AwaitedImport>,
) -> Option<(Region, Message)> {
    let awaited = awaited?;
    let is_listed = awaited.held_by.get(own_region) == Some(&family.incarnation);
    (is_listed != has_pending_bytes(imports)).then(|| import_report(key, family, imports, awaited))
}

/// Handles an `ImportReport` in the primary's Region. `since` is the stamp at which the reported version was announced.
/// The replicas get a new definition only if the report changes whether all members have the version. Returns `None`
/// for a stale or duplicate report.
pub(super) fn receive_report(
    state: &State,
    key: &Key,
    mut family: Family,
    from: &Region,
    since: Stamp,
    has_material: bool,
) -> Option<Vec<Event>> {
    let key_ref = key.reference();
    let mut awaited = state.awaited_import(key_ref).filter(|awaited| awaited.since == since)?;
    let was_everywhere = awaited.is_everywhere(&family);
    let incarnation = family.roster.get(from)?.incarnation;
    let is_changed = if has_material {
        awaited.held_by.insert(from.clone(), incarnation) != Some(incarnation)
    } else {
        awaited.held_by.remove(from).is_some()
    };
    if !is_changed {
        return None;
    }

    let mut sent = Vec::new();
    if awaited.is_everywhere(&family) != was_everywhere {
        family.stamp = family.stamp.next();
        sent = family.definition_messages(key, &rotation_of(state, key_ref), state.region());
    }

    let change = FamilyChange::ImportReported { region: from.clone() };
    Some(vec![
        Event::ImportsShared {
            key: key_ref,
            imports: Imports::clone(imports_of(state, key_ref)),
            awaited: Some(awaited),
        },
        family_changed(key_ref, change, family, key.state, sent),
    ])
}

/// Returns a member's import details and awaited version after it applies a definition. The versions and their
/// descriptions come from the definition, but the member keeps its own bytes and expiry dates.
pub(super) fn imports_after_definition(
    state: &State,
    definition: &FamilyDefinition,
    shared: &SharedImports,
) -> (Imports, Option<AwaitedImport>) {
    let current = imports_of(state, definition.key);
    if definition.origin != Origin::External {
        return (Imports::clone(current), None);
    }

    // The pending version is the target of a rotation in progress, or else the awaited version.
    let rotating_to = definition.rotation.pending.map(|(id, ..)| id);
    let awaited = shared.awaited.as_ref();
    let pending_id = rotating_to.or(awaited.map(|awaited| awaited.material));
    let announced_at = |awaited: Option<&AwaitedImport>| awaited.map(|awaited| awaited.since);
    // A version that was deleted and reimported on the primary must be imported here again too.
    let is_same_import =
        rotating_to.is_some() || announced_at(state.awaited_import(definition.key).as_ref()) == announced_at(awaited);
    let pending = pending_id.map(|id| {
        current
            .pending
            .clone()
            .filter(|pending| pending.id == id && is_same_import)
            .unwrap_or_else(|| MaterialVersion::without_bytes(id))
    });

    // A pending version whose bytes this member lacks has no expiry date.
    let id_without_bytes = pending.as_ref().filter(|pending| !pending.has_bytes()).map(|pending| pending.id);
    // A version gets an entry if it already has one here, or if the definition has a description for it.
    let versions = definition.materials.iter().copied().chain(pending_id);
    let details = versions.filter_map(|id| {
        let current_details = current.details.get(&id);
        let description = shared.descriptions.get(&id).cloned();
        let expires = match current_details {
            Some(details) if Some(id) != id_without_bytes => details.expires,
            _ => None,
        };
        let details = ImportDetails { expires, description };
        (current_details.is_some() || details.description.is_some()).then_some((id, details))
    });

    let imports = Imports { details: details.collect(), pending };
    (imports, shared.awaited.clone())
}

/// Returns the event that stores `imports` and `awaited`, or `None` if the state already has these values.
pub(super) fn event_if_changed(
    state: &State,
    key: KeyRef,
    imports: Imports,
    awaited: Option<AwaitedImport>,
) -> Option<Event> {
    let is_unchanged = imports == **imports_of(state, key) && awaited == state.awaited_import(key);
    (!is_unchanged).then_some(Event::ImportsShared { key, imports, awaited })
}
