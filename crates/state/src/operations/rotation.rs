//! Implements key rotation: EnableKeyRotation, DisableKeyRotation, RotateKeyOnDemand, and the `RotateKeys` command that
//! performs automatic rotations.
//!
//! A rotation appends a version to [`Key::materials`], which becomes the current one. The previous versions are kept to
//! decrypt old ciphertexts. A key's rotation settings and history are in a separate row, [`Rotation`], which exists
//! from the first of these commands until the key is deleted.
//!
//! The state machine cannot generate key material, so an automatic rotation is a command that carries the new material.
//! The command includes the date on which the rotation was due, and is skipped if the key's due date has changed since
//! it was proposed. Several missed dates, for example while the key was disabled, result in a single rotation, from
//! which the next period counts.
//!
//! Source: AWS KMS Developer Guide, "Rotate AWS KMS keys"; API Reference of each operation.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyrum_types::planted::{self, Bug};
use keyrum_types::{
    CodeProbe, KeySpec, KeyState, MaterialId, Mechanism, Origin, RotationDays, RotationKind, UnixMillis,
};

use crate::authorization::access::Permitted;
use crate::data::rotation::{NEVER, Rotation, due_date};
use crate::data::row::{Row, RowName};
use crate::operations::import;
use crate::operations::rotation_steps::{completion_event, rotation_event, rotation_of, update_rotation};
use crate::{DueRotation, Event, Feature, Key, KeyRef, MaterialVersion, Outcome, Refusal, State, multi_region};

/// The maximum number of rotations that one `RotateKeys` command performs. It bounds the size of the outcome.
pub const ROTATE_KEYS_MAX: usize = 256;

/// The maximum number of on-demand rotations in a key's lifetime.
/// Source: AWS KMS Developer Guide, "Resource quotas".
pub const ON_DEMAND_ROTATIONS_MAX: u8 = 25;

/// The time before an automatic rotation during which on-demand rotations are rejected, in milliseconds.
/// Source: AWS KMS API Reference, RotateKeyOnDemand, `ConflictException`.
const CONFLICT_WINDOW_MS: u64 = 20 * 60 * 1000;

/// How late an automatic rotation may be and still keep its schedule, in milliseconds. Every rotation is slightly late,
/// because it is proposed after its date, and that delay must not accumulate.
const ON_TIME_MS: u64 = 60 * 60 * 1000;

/// Returns the first date after `at` that is a whole number of periods after `due`.
fn next_date(due: UnixMillis, period: RotationDays, at: UnixMillis) -> UnixMillis {
    let period_ms = u64::from(period.days()) * UnixMillis::DAY_MS;
    let missed = at.0.saturating_sub(due.0) / period_ms;
    due.plus_ms((missed + 1).saturating_mul(period_ms))
}

/// Decides EnableKeyRotation. Changing the period restarts the schedule from the time `at`.
pub(crate) fn enable(state: &State, target: &Permitted<'_>, period: Option<RotationDays>, at: UnixMillis) -> Outcome {
    let key = target.reference();
    require_aws_kms_origin(target.key())?;
    multi_region::require_primary(state, target.key(), "EnableKeyRotation")?;
    require_usable(target.key())?;
    require_symmetric(target.key())?;
    let current = state.rotation(key).and_then(|rotation| rotation.automatic);
    let period = match (current, period) {
        (Some(current), Some(period)) if period != current.period => period,
        // Rotation is already enabled with this period, so the next date stays as it is.
        (Some(_), _) => return Ok(vec![]),
        (None, period) => period.unwrap_or(RotationDays::DEFAULT),
    };
    let enabled = Event::KeyRotationEnabled { key, period, next: at.plus_days(period.days().into()) };
    Ok(multi_region::announce_rotation(state, key, vec![enabled]))
}

/// Decides DisableKeyRotation. It succeeds for every key spec, because rotation is already disabled for the specs that
/// do not support it.
pub(crate) fn disable(state: &State, target: &Permitted<'_>) -> Outcome {
    let key = target.reference();
    require_aws_kms_origin(target.key())?;
    multi_region::require_primary(state, target.key(), "DisableKeyRotation")?;
    require_usable(target.key())?;
    let current = state.rotation(key).and_then(|rotation| rotation.automatic);
    let disabled = current.map(|_| Event::KeyRotationDisabled { key });
    let events = disabled.into_iter().collect();
    Ok(multi_region::announce_rotation(state, key, events))
}

/// Decides a seed file's change of automatic rotation, which is allowed in every key state. `None` disables it.
pub(crate) fn seed(state: &State, key: &Key, period: Option<RotationDays>, at: UnixMillis) -> Outcome {
    let reference = key.reference();
    let current = state.rotation(reference).and_then(|rotation| rotation.automatic);
    if current.map(|current| current.period) == period {
        return Ok(vec![]);
    }

    require_aws_kms_origin(key)?;
    multi_region::require_primary(state, key, "EnableKeyRotation")?;
    require_symmetric(key)?;
    let event = match period {
        Some(period) => Event::KeyRotationEnabled { key: reference, period, next: at.plus_days(period.days().into()) },
        None => Event::KeyRotationDisabled { key: reference },
    };
    Ok(multi_region::announce_rotation(state, reference, vec![event]))
}

/// Decides RotateKeyOnDemand.
///
/// Deviation: the rotation takes effect immediately, whereas AWS KMS needs about two minutes. A second call therefore
/// causes a second rotation, while AWS KMS would treat it as part of the first.
pub(crate) fn rotate_on_demand(
    state: &State,
    target: &Permitted<'_>,
    material: &MaterialVersion,
    at: UnixMillis,
) -> Outcome {
    let material = check_on_demand(state, target, material, at)?;
    let start = |material| start_rotation(state, target.key(), &material, at, RotationKind::OnDemand, None);
    Ok(material.map_or_default(start))
}

/// Decides `StartHeldRotation`. The key keeps its current material, as it does in AWS KMS while a rotation is in
/// progress.
pub(crate) fn start_held(state: &State, target: &Permitted<'_>, material: &MaterialVersion, at: UnixMillis) -> Outcome {
    state.require(Feature::HeldRotations)?;
    let key = target.reference();
    let Some(mut material) = check_on_demand(state, target, material, at)? else {
        return Ok(vec![]);
    };
    // Imported bytes stay in the imports row, where they can be deleted and are never sent to a later replica.
    if target.key().origin == Origin::External {
        material = MaterialVersion::without_bytes(material.id);
    }
    let started = Event::KeyRotationStarted { key, material, at, kind: RotationKind::OnDemand, next: None };
    Ok(multi_region::announce_rotation(state, key, vec![started]))
}

/// Decides `CompleteRotations`. As in AWS KMS, a rotation completes even if the key has been disabled or scheduled for
/// deletion since it started.
pub(crate) fn complete_held(state: &State, rotations: &[(KeyRef, MaterialId)], at: UnixMillis) -> Outcome {
    state.require(Feature::HeldRotations)?;
    let complete = |&(key_ref, material): &(KeyRef, MaterialId)| {
        let key = state.key(key_ref)?;
        let pending = state.held_rotation(key_ref).filter(|pending| pending.material.id == material)?;
        let completed = completion_event(key, pending, at)?;
        let mut events = multi_region::announce_rotation(state, key_ref, vec![completed]);
        events.extend(import::expire_after_rotation(state, key, material, at));
        Some(events)
    };
    let batch = BTreeSet::from_iter(rotations.iter().take(ROTATE_KEYS_MAX));
    Ok(batch.into_iter().filter_map(complete).flatten().collect())
}

/// Checks a request for an on-demand rotation. Returns the material to rotate to, or `None` if the request joins the
/// on-demand rotation that is still pending.
fn check_on_demand(
    state: &State,
    target: &Permitted<'_>,
    material: &MaterialVersion,
    at: UnixMillis,
) -> Result<Option<MaterialVersion>, Refusal> {
    let key = target.reference();
    // On-demand rotation also supports imported material. For a key in a custom key store, the call below always fails.
    match target.key().origin {
        Origin::AwsKms | Origin::External => {}
        Origin::AwsCloudhsm | Origin::ExternalKeyStore => require_aws_kms_origin(target.key())?,
    }
    multi_region::require_primary(state, target.key(), "RotateKeyOnDemand")?;
    require_usable(target.key())?;
    require_symmetric(target.key())?;

    let no_rotation = Rotation::default();
    let rotation = state.rotation(key).map_or(&no_rotation, Arc::as_ref);
    let in_progress = rotation.pending.as_ref();
    if rotation.on_demand_pending_since().is_some() {
        CodeProbe::RotationJoined.hit();
        return Ok(None);
    }

    // A key with imported material rotates to its pending import, never to generated material.
    let imported = match target.key().origin {
        Origin::External => Some(multi_region::next_imported_material(state, key)?),
        Origin::AwsKms | Origin::AwsCloudhsm | Origin::ExternalKeyStore => None,
    };
    let material = imported.as_ref().unwrap_or(material);

    if rotation.on_demand_count >= ON_DEMAND_ROTATIONS_MAX {
        return Err(Refusal::TooManyRotations { key, limit: ON_DEMAND_ROTATIONS_MAX });
    }
    let next = rotation.automatic.map(|automatic| automatic.next);
    // An automatic rotation that is in progress or about to start conflicts with this one.
    let imminent = next.filter(|next| *next != NEVER && *next <= at.plus_ms(CONFLICT_WINDOW_MS));
    if let Some(due) = in_progress.map(|pending| pending.started).or(imminent) {
        return Err(Refusal::RotationDue { key, due });
    }
    if !target.key().has_all_material() {
        return Err(Refusal::WrongState { key, state: KeyState::PendingImport });
    }

    Ok(Some(material.clone()))
}

/// Returns the events of a rotation. It completes immediately for a key without replicas, and otherwise stays pending
/// until all replicas have confirmed the material. `next` is the new date of the next automatic rotation, if that
/// changes.
fn start_rotation(
    state: &State,
    key: &Key,
    material: &MaterialVersion,
    at: UnixMillis,
    kind: RotationKind,
    next: Option<UnixMillis>,
) -> Vec<Event> {
    let waits_for_replicas =
        multi_region::has_replicas(state, key.reference()) && !state.switches.skips(Mechanism::TwoPhaseRotation);
    let event = if waits_for_replicas {
        Some(Event::KeyRotationStarted { key: key.reference(), material: material.clone(), at, kind, next })
    } else {
        rotation_event(key, material, at, kind, next)
    };
    let events = event.into_iter().collect();
    let mut events = multi_region::announce_rotation(state, key.reference(), events);

    // This event comes last, because the `FamilyChanged` event of a multi-Region key would restore the previous key
    // state. With replicas, the rotation completes later, and a `Tick` then deletes the expired material.
    if !waits_for_replicas {
        events.extend(import::expire_after_rotation(state, key, material.id, at));
    }
    events
}

/// Decides `RotateKeys`. Skips each rotation that is no longer due, because it was already performed or the key's date
/// has changed.
pub(crate) fn rotate_due(state: &State, rotations: &[DueRotation], at: UnixMillis) -> Outcome {
    let mut seen = BTreeSet::new();
    let mut events_if_due = |rotation: &DueRotation| {
        let key = state.key(rotation.key)?;
        let settings = state.rotation(rotation.key)?;
        let period = settings.automatic?.period;
        let is_due = due_date(key, settings) == Some(rotation.due) && rotation.due <= at;
        if !is_due || !seen.insert(rotation.key) {
            return None;
        }

        // Source: AWS KMS API Reference, GetKeyRotationStatus, "Disabled".
        let restarts = state.has(Feature::OverdueRotationRestartsPeriod) && at > rotation.due.plus_ms(ON_TIME_MS);
        let restarts = restarts && !planted::is(Bug::OverdueKeepsSchedule);
        let next = if restarts { at.plus_days(period.days().into()) } else { next_date(rotation.due, period, at) };
        let kind = RotationKind::Automatic;
        CodeProbe::AutomaticRotation.hit();
        Some(start_rotation(state, key, &rotation.material, at, kind, Some(next)))
    };
    let batch = rotations.iter().take(ROTATE_KEYS_MAX);
    Ok(batch.filter_map(&mut events_if_due).flatten().collect())
}

/// Rejects a key whose origin is not `AWS_KMS`, regardless of its key state.
fn require_aws_kms_origin(key: &Key) -> Result<(), Refusal> {
    match key.origin {
        Origin::AwsKms => Ok(()),
        origin @ (Origin::External | Origin::AwsCloudhsm | Origin::ExternalKeyStore) => {
            Err(Refusal::OriginNotForOperation { key: key.reference(), origin })
        }
    }
}

fn require_usable(key: &Key) -> Result<(), Refusal> {
    match key.state {
        KeyState::Enabled | KeyState::Updating => Ok(()),
        state @ (KeyState::Disabled
        | KeyState::PendingDeletion
        | KeyState::PendingReplicaDeletion
        | KeyState::PendingImport
        | KeyState::Unavailable
        | KeyState::Creating) => Err(Refusal::WrongState { key: key.reference(), state }),
    }
}

fn require_symmetric(key: &Key) -> Result<(), Refusal> {
    match key.spec {
        KeySpec::SymmetricDefault => Ok(()),
        spec => Err(Refusal::SpecNotForOperation { key: key.reference(), spec }),
    }
}

/// Applies a rotation event to the state.
pub(crate) fn evolve(state: &mut State, event: &Event) {
    let key_ref = match event {
        Event::KeyRotationEnabled { key, .. }
        | Event::KeyRotationDisabled { key }
        | Event::KeyRotated { key, .. }
        | Event::KeyRotationStarted { key, .. } => *key,
        other => unreachable!("not a rotation event: {other:?}"),
    };
    match event {
        Event::KeyRotated { material, .. } => {
            // For a multi-Region key, the event has only the ID of imported material, and the bytes are in the imports
            // row.
            let imported = import::take_pending(state, key_ref, material.id);
            let material = imported.unwrap_or_else(|| material.clone());
            state.edit_key(key_ref, |key| key.materials.push(material));
        }
        Event::KeyRotationStarted { .. } => state.remove(RowName::AwaitedImport(key_ref)),
        _ => {}
    }
    let mut rotation = rotation_of(state, key_ref);
    update_rotation(&mut rotation, event);
    state.put(Row::Rotation { key: key_ref, rotation: Arc::new(rotation) });
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use keyrum_types::{KeyId, KeyUsage, MultiRegionRole, SealedMaterial};

    use super::*;
    use crate::data::rotation::{AutomaticRotation, PendingRotation};
    use crate::{Caller, NoConditions, permit_key};

    /// Catches missed dates that cause more than one rotation, and a schedule that drifts or stops advancing.
    #[test]
    fn next_date_is_a_whole_number_of_periods_after_the_due_date() {
        let day = UnixMillis::DAY_MS;
        let period = RotationDays::new(90).unwrap();
        let due = UnixMillis(1_000 + 90 * day);
        for (late_ms, periods) in [(0, 1), (1, 1), (90 * day - 1, 1), (90 * day, 2), (400 * day, 5)] {
            let next = next_date(due, period, due.plus_ms(late_ms));
            assert_eq!(next, due.plus_days(90 * periods), "late by {late_ms} ms");
        }
        assert_eq!(next_date(due, period, NEVER), NEVER);
    }

    fn edit_rotation(state: &mut State, key: KeyRef, edit: impl FnOnce(&mut Rotation)) {
        let mut rotation = rotation_of(state, key);
        edit(&mut rotation);
        let rotation = Arc::new(rotation);
        state.put(Row::Rotation { key, rotation });
    }

    /// Catches a second rotation that starts while one is pending. A repeated on-demand rotation must succeed without
    /// effect, and an automatic rotation must wait.
    #[test]
    fn at_most_one_rotation_is_pending() {
        let account = "000000000001".parse().unwrap();
        let material_version =
            |byte| MaterialVersion { id: MaterialId([byte; 32]), sealed: SealedMaterial([byte; 8].into()) };
        let key = Key {
            account,
            id: KeyId::multi_region([1; 16]),
            spec: KeySpec::SymmetricDefault,
            usage: KeyUsage::EncryptDecrypt,
            origin: Origin::AwsKms,
            state: KeyState::Enabled,
            multi_region: Some(MultiRegionRole::Primary),
            created: UnixMillis(0),
            deletion: None,
            description: "".into(),
            policy: None,
            tags: BTreeMap::new(),
            materials: vec![material_version(1)],
        };
        let key_ref = key.reference();
        let mut state = State::new("us-east-1".parse().unwrap());
        state.put(Row::Key(Arc::new(key)));
        let caller = Caller::root(&"us-east-1".parse().unwrap(), account);
        let on_demand = |state: &State| {
            let target = permit_key(state, &caller, key_ref, "RotateKeyOnDemand", &NoConditions).unwrap();
            rotate_on_demand(state, &target, &material_version(3), UnixMillis(10))
        };
        let far_future = UnixMillis(10).plus_days(90);
        // Each case has the next automatic rotation date, the kind of the pending rotation, and the expected outcome of
        // an on-demand rotation at time 10.
        for (next, kind, expected) in [
            (far_future, RotationKind::OnDemand, Ok(vec![])),
            (far_future, RotationKind::Automatic, Err(Refusal::RotationDue { key: key_ref, due: UnixMillis(7) })),
            (UnixMillis(9), RotationKind::OnDemand, Ok(vec![])),
        ] {
            edit_rotation(&mut state, key_ref, |rotation| {
                rotation.automatic = Some(AutomaticRotation { period: RotationDays::DEFAULT, next });
                rotation.pending =
                    Some(PendingRotation { material: material_version(2), started: UnixMillis(7), kind });
            });
            assert_eq!(on_demand(&state), expected);
            assert_eq!(state.next_rotation_due(), None);
        }
        // Once no rotation is pending, the overdue automatic rotation of the last case is scheduled again.
        edit_rotation(&mut state, key_ref, |rotation| rotation.pending = None);
        assert_eq!(state.next_rotation_due(), Some(UnixMillis(9)));
        assert_eq!(state.digest(), state.recompute_digest());
    }
}
