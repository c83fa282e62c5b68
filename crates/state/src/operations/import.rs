//! Implements ImportKeyMaterial, DeleteImportedKeyMaterial and the expiry of imported material.
//!
//! [`Key::materials`] lists every version that is permanently associated with a key of origin `EXTERNAL`: the first
//! import, and each version that the key was rotated to. A version whose bytes were deleted or have expired stays in
//! the list, and the key is PendingImport until the same bytes are imported again. One more version,
//! [`Imports::pending`], can wait for RotateKeyOnDemand. Until then it is not in the list and encrypts nothing, and
//! the key does not need its bytes.
//!
//! Each member of a [`Family`](crate::Family) has its own bytes and expiry dates, and therefore its own key state. The
//! IDs and descriptions of the versions come from the definitions that the primary sends. A version that is pending on
//! the primary is pending on every member, with or without bytes, until the primary deletes it; see
//! `multi_region::imports`. The definition that starts a rotation makes the version permanent on every member, so that
//! no member uses material that another lacks.
//!
//! Deviation: once a pending rotation has started, deleting the new material on the key or its primary does not
//! cancel it. The rotation completes, and the key waits for the bytes. In AWS KMS, the rotation lapses unless the
//! material is replaced.
//!
//! Invariant: a key of origin `EXTERNAL` is Enabled or Disabled only while it has the bytes of all its versions,
//! including the version of a rotation in progress.
//!
//! Source: AWS KMS Developer Guide, "Importing key material for AWS KMS keys"; API Reference of each operation.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyrum_types::{CodeProbe, ImportType, KeySpec, KeyState, MaterialId, MultiRegionRole, Origin, UnixMillis};

use crate::authorization::access::Permitted;
use crate::data::import::{ImportDetails, ImportTerms, Imports, expiries};
use crate::data::row::{Row, RowName};
use crate::operations::key_state::state_after_material_loss;
use crate::operations::lifecycle::TICK_KEYS_MAX;
use crate::{Event, Feature, Key, KeyRef, MaterialVersion, Outcome, Refusal, State, multi_region};

/// The maximum time until imported material expires, in days.
/// Source: AWS KMS API Reference, ImportKeyMaterial, `ValidTo`.
pub const EXPIRY_DAYS_MAX: u32 = 365;

/// Performs the checks of ImportKeyMaterial that do not depend on the material's bytes. A node calls this before it
/// unwraps the material.
pub fn check_import(key: &Key, terms: &ImportTerms, at: UnixMillis) -> Result<(), Refusal> {
    if let Some(expires) = terms.expires {
        if expires <= at {
            return Err(Refusal::ExpiryPast { expires });
        }
        if expires > at.plus_days(EXPIRY_DAYS_MAX.into()) {
            return Err(Refusal::ExpiryTooFar { expires, days_max: EXPIRY_DAYS_MAX });
        }
    }
    if terms.import_type == Some(ImportType::New) && terms.material_id.is_some() {
        return Err(Refusal::NewMaterialNamed);
    }

    check_external_origin(key)?;
    match key.state {
        KeyState::Enabled | KeyState::Disabled | KeyState::PendingImport | KeyState::Updating => {}
        state @ (KeyState::PendingDeletion
        | KeyState::PendingReplicaDeletion
        | KeyState::Unavailable
        | KeyState::Creating) => {
            let key = key.reference();
            return Err(Refusal::WrongState { key, state });
        }
    }

    let spec = key.spec;
    // Only symmetric encryption keys accept these parameters.
    let symmetric_only_parameters = [
        ("importType", terms.import_type.is_some()),
        ("keyMaterialId", terms.material_id.is_some()),
        ("keyMaterialDescription", terms.description.is_some()),
    ];
    match symmetric_only_parameters.iter().find(|(_, is_set)| *is_set) {
        Some((parameter, _)) if spec != KeySpec::SymmetricDefault => {
            let parameter = (*parameter).to_owned();
            return Err(Refusal::ImportParameterNotForSpec { parameter, spec });
        }
        _ => {}
    }

    let is_replica = key.multi_region == Some(MultiRegionRole::Replica);
    let key = key.reference();
    if is_replica && terms.import_type == Some(ImportType::New) {
        return Err(Refusal::NewMaterialOnReplica { key });
    }
    if is_replica && terms.description.is_some() {
        return Err(Refusal::DescriptionOnReplica { key });
    }
    Ok(())
}

/// Rejects a key whose origin is not `EXTERNAL`, regardless of its key state.
pub fn check_external_origin(key: &Key) -> Result<(), Refusal> {
    match key.origin {
        Origin::External => Ok(()),
        origin @ (Origin::AwsKms | Origin::AwsCloudhsm | Origin::ExternalKeyStore) => {
            let key = key.reference();
            Err(Refusal::OriginNotForOperation { key, origin })
        }
    }
}

/// Checks that the key's origin and state allow GetParametersForImport.
pub fn check_import_parameters(key: &Key) -> Result<(), Refusal> {
    check_external_origin(key)?;
    match key.state {
        KeyState::Enabled | KeyState::Disabled | KeyState::PendingImport => Ok(()),
        state @ (KeyState::PendingDeletion
        | KeyState::PendingReplicaDeletion
        | KeyState::Unavailable
        | KeyState::Creating
        | KeyState::Updating) => {
            let key = key.reference();
            Err(Refusal::WrongState { key, state })
        }
    }
}

/// Decides ImportKeyMaterial. The material is the key's first version, a reimport of an existing version, or a new
/// version that is pending rotation.
pub(crate) fn import(
    state: &State,
    target: &Permitted<'_>,
    material: &MaterialVersion,
    terms: &ImportTerms,
    at: UnixMillis,
) -> Outcome {
    let key = target.key();
    check_import(key, terms, at)?;

    let key_ref = key.reference();
    let id = material.id;
    let no_imports = Imports::default();
    let imports = state.imports(key_ref).map_or(&no_imports, Arc::as_ref);
    let rotating = state.rotating_to(key_ref);
    let pending_id = imports.pending.as_ref().map(|pending| pending.id);
    let pending = check_import_type(key, id, pending_id, terms)?;
    let is_new_pending = pending && pending_id.is_none();
    if terms.description.is_some() || is_new_pending {
        // Only the primary may add or describe material, so this must wait until a change of primary Region has
        // finished.
        multi_region::require_not_moving(state, key)?;
    }

    let previous_details = imports.details.get(&id);
    let description = terms.description.clone();
    let has_bytes_after_import = |material: &MaterialVersion| material.id == id || material.has_bytes();
    let rotation_target = if rotating.is_some() { imports.pending.as_ref() } else { None };
    // The key becomes Enabled once it has the bytes of all versions, including that of a rotation in progress. As in
    // AWS KMS, that applies to a disabled key too.
    let has_all_bytes = key.materials.iter().chain(rotation_target).all(has_bytes_after_import);
    let events = vec![Event::KeyMaterialImported {
        key: key_ref,
        material: material.clone(),
        pending,
        expires: terms.expires,
        description: description.or_else(|| previous_details?.description.clone()),
        state: match key.state {
            KeyState::Enabled | KeyState::Disabled | KeyState::PendingImport if has_all_bytes => KeyState::Enabled,
            state => state,
        },
    }];
    Ok(multi_region::announce_imports(state, key_ref, events))
}

/// Checks the material `id` against the import type, and returns whether it will be pending rotation after the import.
/// `pending_id` is the version that is pending now.
fn check_import_type(
    key: &Key,
    id: MaterialId,
    pending_id: Option<MaterialId>,
    terms: &ImportTerms,
) -> Result<bool, Refusal> {
    let key_ref = key.reference();
    let is_permanent = key.material(&id).is_some();
    let is_associated = is_permanent || pending_id == Some(id);
    let is_first = key.materials.is_empty() && pending_id.is_none();
    let default_type = if is_first { ImportType::New } else { ImportType::Existing };

    let pending = match terms.import_type.unwrap_or(default_type) {
        ImportType::New if is_first && terms.material_id.is_none() => false,
        ImportType::New if is_associated => {
            return Err(Refusal::MaterialAssociated { key: key_ref, material: id });
        }
        // New material for the next rotation. Only one version can be pending at a time.
        ImportType::New if terms.material_id.is_none() => match pending_id {
            None => true,
            Some(pending) => {
                return Err(Refusal::MaterialPendingRotation { key: key_ref, pending, new: id });
            }
        },
        // A reimport of a version that the key already has.
        ImportType::Existing if is_associated && terms.material_id.is_none_or(|requested_id| requested_id == id) => {
            !is_permanent
        }
        ImportType::New | ImportType::Existing => {
            let current = key.current_material().map(|material| material.id);
            return Err(Refusal::OtherMaterialExpected { key: key_ref, expected: terms.material_id.or(current) });
        }
    };
    Ok(pending)
}

/// Decides DeleteImportedKeyMaterial.
pub(crate) fn delete(state: &State, target: &Permitted<'_>, material: Option<MaterialId>) -> Outcome {
    let key = target.key();
    check_external_origin(key)?;
    let key_ref = key.reference();
    match key.state {
        KeyState::Enabled
        | KeyState::Disabled
        | KeyState::PendingImport
        | KeyState::PendingDeletion
        | KeyState::PendingReplicaDeletion => {}
        state @ (KeyState::Unavailable | KeyState::Creating | KeyState::Updating) => {
            return Err(Refusal::WrongState { key: key_ref, state });
        }
    }

    let current = key.current_material().map(|current| current.id);
    let Some(id) = material.or(current) else {
        // Nothing was ever imported.
        return Ok(vec![]);
    };
    let pending = state.imports(key_ref).and_then(|row| row.pending.as_ref());
    let version = key.material(&id);
    let Some(version) = version.or(pending.filter(|pending| pending.id == id)) else {
        return Err(Refusal::NoSuchMaterial { key: key_ref, material: id });
    };

    let is_permanent = key.material(&id).is_some() || state.rotating_to(key_ref) == Some(id);
    // Expired material has no bytes, but is listed as imported for as long as it has its expiry date.
    let details = state.imports(key_ref).and_then(|row| row.details.get(&id));
    let has_expiry_date = details.is_some_and(|details| details.expires.is_some());
    let is_imported = version.has_bytes() || has_expiry_date && state.has(Feature::ExpiredMaterialDeletion);
    // Without an import, only a pending version that can be dropped entirely is left to delete.
    if !is_imported && (is_permanent || stays_pending(state, key_ref, id)) {
        return Ok(vec![]);
    }

    let events = vec![Event::KeyMaterialDeleted {
        key: key_ref,
        material: id,
        state: if is_permanent { state_after_material_loss(key.state) } else { key.state },
    }];
    Ok(multi_region::announce_imports(state, key_ref, events))
}

/// Returns whether a pending version stays associated with the key when its bytes are deleted. It does on a replica,
/// and on any member while a rotation to it is in progress.
fn stays_pending(state: &State, key: KeyRef, pending: MaterialId) -> bool {
    let family = state.family(key);
    state.rotating_to(key) == Some(pending) || family.is_some_and(|family| !family.is_primary_in(state.region()))
}

/// Returns the event that deletes imported material directly after the rotation to it, if it expired while it was
/// pending.
pub(crate) fn expire_after_rotation(state: &State, key: &Key, material: MaterialId, at: UnixMillis) -> Option<Event> {
    let imports = state.imports(key.reference())?;
    let expires = imports.details.get(&material)?.expires?;
    (expires <= at).then_some(Event::KeyMaterialExpired {
        key: key.reference(),
        material,
        state: state_after_material_loss(key.state),
    })
}

/// Returns the expiry events of a `Tick`, for a bounded number of keys. Skips the keys in `deleted`, which the same
/// `Tick` deletes.
pub(crate) fn expire(state: &State, at: UnixMillis, deleted: &BTreeSet<KeyRef>) -> Vec<Event> {
    let due = state.expiring_by(at).take(TICK_KEYS_MAX);
    let due = due.filter(|key| !deleted.contains(key));
    let events = due.filter_map(|key_ref| {
        let (key, imports) = (state.key(key_ref)?, state.imports(key_ref)?);
        let expired = expiries(key, imports).filter(move |(_, date)| *date <= at);
        Some(expired.map(move |(material, _)| Event::KeyMaterialExpired {
            key: key_ref,
            material,
            state: state_after_material_loss(key.state),
        }))
    });
    events.flatten().collect()
}

/// Applies an event about imported material to the state.
pub(crate) fn evolve(state: &mut State, event: &Event) {
    match event {
        Event::KeyMaterialImported { key, material, pending, expires, description, state: key_state } => {
            edit_imports(state, *key, |imports| {
                if *pending {
                    imports.pending = Some(material.clone());
                }
                let details = ImportDetails { expires: *expires, description: description.clone() };
                imports.details.insert(material.id, details);
            });

            state.edit_key(*key, |key| {
                key.state = *key_state;
                if *pending {
                    return;
                }
                match key.materials.iter_mut().find(|version| version.id == material.id) {
                    Some(version) => *version = material.clone(),
                    None => key.materials.push(material.clone()),
                }
            });
        }
        Event::KeyMaterialDeleted { key, material, state: key_state }
        | Event::KeyMaterialExpired { key, material, state: key_state } => {
            CodeProbe::MaterialExpired.hit_if(|| matches!(event, Event::KeyMaterialExpired { .. }));
            let stays = stays_pending(state, *key, *material);
            let keeps_date =
                state.has(Feature::ExpiredMaterialDate) && matches!(event, Event::KeyMaterialExpired { .. });
            edit_imports(state, *key, |imports| {
                if let Some(details) = imports.details.get_mut(material)
                    && !keeps_date
                {
                    details.expires = None;
                }
                match &mut imports.pending {
                    Some(pending) if pending.id == *material && stays => {
                        *pending = MaterialVersion::without_bytes(*material);
                    }
                    Some(pending) if pending.id == *material => {
                        imports.pending = None;
                        imports.details.remove(material);
                    }
                    _ => {}
                }
            });

            state.edit_key(*key, |key| {
                key.state = *key_state;
                if let Some(version) = key.materials.iter_mut().find(|version| version.id == *material) {
                    *version = MaterialVersion::without_bytes(*material);
                }
            });
        }
        Event::ImportsShared { key, imports, awaited } => {
            edit_imports(state, *key, |existing| existing.clone_from(imports));
            match awaited {
                Some(awaited) => state.put(Row::AwaitedImport { key: *key, awaited: Arc::new(awaited.clone()) }),
                None => state.remove(RowName::AwaitedImport(*key)),
            }
        }
        other => unreachable!("not an imported material event: {other:?}"),
    }
}

/// Removes and returns the pending imported version, because the key was rotated to it. Returns `None` if `material` is
/// not the pending version.
pub(crate) fn take_pending(state: &mut State, key: KeyRef, material: MaterialId) -> Option<MaterialVersion> {
    let pending = state.imports(key)?.pending.as_ref();
    let pending = pending.filter(|pending| pending.id == material)?.clone();
    edit_imports(state, key, |imports| imports.pending = None);
    state.remove(RowName::AwaitedImport(key));
    Some(pending)
}

fn edit_imports(state: &mut State, key: KeyRef, edit: impl FnOnce(&mut Imports)) {
    let existing = state.imports(key);
    let mut imports = existing.map_or_default(|row| Imports::clone(row));
    edit(&mut imports);
    state.put(Row::Imports { key, imports: Arc::new(imports) });
}
