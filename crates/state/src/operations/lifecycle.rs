//! Implements a key's lifecycle: CreateKey, EnableKey, DisableKey, ScheduleKeyDeletion, CancelKeyDeletion, and the
//! `Tick` command that deletes keys and imported material when they are due.
//!
//! Invariants:
//! - A key has a [`Deletion`] exactly while it is PendingDeletion.
//! - Deleting a key also deletes its aliases, grants, rotation, imports and last use.
//! - An account never has more than [`KEYS_PER_ACCOUNT_MAX`] customer managed keys.
//!
//! Source of the operations that each state allows: AWS KMS Developer Guide, "Key states of AWS KMS keys".

use std::collections::BTreeSet;
use std::sync::Arc;

use keyrum_types::planted::{self, Bug};
use keyrum_types::{AliasName, CodeProbe, KeyState, MultiRegionRole, Origin, UnixMillis, WaitingDays};

use crate::authorization::access::{Call, KeyInRegion, Permitted};
use crate::authorization::condition_keys::NewKey;
use crate::command::CreateKey;
use crate::data::row::{Row, RowName};
use crate::operations::{grant, import, key_state, key_store, policy, tag};
use crate::{
    Deletion, Event, Feature, Key, KeyRef, MaterialVersion, Outcome, Refusal, State, StoredPolicy, multi_region,
};

/// The maximum number of keys of an account in a Region, counting all key states.
/// Source: AWS KMS Developer Guide, "Resource quotas".
pub const KEYS_PER_ACCOUNT_MAX: u32 = 100_000;

/// The maximum number of keys that one `Tick` deletes, and of keys whose expired material it deletes. The rest stay due
/// for the next `Tick`.
pub const TICK_KEYS_MAX: usize = 256;

/// The maximum number of aliases that one `Tick` deletes with its keys, which bounds the size of the outcome. The first
/// key is always deleted. A key has at most 50 aliases.
pub const TICK_ALIASES_MAX: usize = 1024;

/// The maximum number of grants that one `Tick` deletes with its keys, which bounds the time to apply it. The first key
/// is always deleted, with up to [`GRANTS_PER_KEY_MAX`](crate::GRANTS_PER_KEY_MAX) grants.
pub const TICK_GRANTS_MAX: usize = 8192;

/// Decides CreateKey.
///
/// This does not check that the key's spec and usage are compatible, because existing logs contain incompatible
/// combinations and must replay with the same result. The `service` crate checks that before it generates key material.
pub(crate) fn create(call: Call<'_>, new: &CreateKey) -> Outcome {
    let account = call.caller.account;
    let key = KeyRef { account, id: new.key };
    let described = NewKey {
        region: call.state.region(),
        spec: new.spec,
        usage: new.usage,
        origin: new.origin,
        role: new.key.is_multi_region().then_some(MultiRegionRole::Primary),
        tags: &new.tags,
        bypass_lockout_check: new.bypass_lockout_check,
    };
    let subject = KeyInRegion { key, region: described.region, conditions: &described, stored: None };

    call.permit_creation(subject, !new.tags.is_empty())?;
    if new.key.is_multi_region() {
        call.permit_service_linked_role()?;
    }

    // Generated IDs are random, so a duplicate is a second command for the same key, not a collision.
    if call.state.key(key).is_some() {
        return Err(Refusal::KeyExists { key });
    }
    let accept = |text| policy::accept(&call, subject, text, new.bypass_lockout_check);
    let policy = new.policy.as_deref().map(accept).transpose()?;
    let tags = tag::validate(&new.tags)?;
    tag::check_count(tags.len())?;
    if call.state.key_count(account) >= KEYS_PER_ACCOUNT_MAX {
        return Err(Refusal::TooManyKeys { limit: KEYS_PER_ACCOUNT_MAX });
    }

    let is_import = new.origin == Origin::External && call.state.has(Feature::CreateWithImport);
    let (generated, imported) = if is_import { (None, new.material.as_ref()) } else { (new.material.as_ref(), None) };
    let created = Event::KeyCreated {
        key: Key {
            account,
            id: new.key,
            spec: new.spec,
            usage: new.usage,
            origin: new.origin,
            state: match generated {
                Some(_) => KeyState::Enabled,
                None => KeyState::PendingImport,
            },
            multi_region: described.role,
            created: call.at,
            deletion: None,
            description: new.description.as_str().into(),
            policy: policy.map(StoredPolicy::from),
            tags,
            materials: generated.cloned().into_iter().collect(),
        },
    };
    let imported = imported.map(|material| first_import(key, material));
    Ok([created].into_iter().chain(imported).collect())
}

/// Returns the event that gives a new key of origin `EXTERNAL` material that does not expire.
pub(crate) fn first_import(key: KeyRef, material: &MaterialVersion) -> Event {
    Event::KeyMaterialImported {
        key,
        material: material.clone(),
        pending: false,
        expires: None,
        description: None,
        state: KeyState::Enabled,
    }
}

pub(crate) fn enable(target: &Permitted<'_>) -> Outcome {
    let key = target.reference();
    match target.key().state {
        // Unavailable is never stored. A key keeps its own state while its custom key store is not connected.
        KeyState::Enabled | KeyState::Unavailable => Ok(vec![]),
        KeyState::Disabled => Ok(vec![Event::KeyEnabled { key }]),
        state @ (KeyState::PendingDeletion
        | KeyState::PendingReplicaDeletion
        | KeyState::PendingImport
        | KeyState::Creating
        | KeyState::Updating) => Err(Refusal::WrongState { key, state }),
    }
}

pub(crate) fn disable(target: &Permitted<'_>) -> Outcome {
    let key = target.reference();
    match target.key().state {
        KeyState::Disabled | KeyState::Unavailable => Ok(vec![]),
        KeyState::Enabled => Ok(vec![Event::KeyDisabled { key }]),
        KeyState::Updating if planted::is(Bug::UpdatingKeyDisabled) => Ok(vec![Event::KeyDisabled { key }]),
        state @ (KeyState::PendingDeletion
        | KeyState::PendingReplicaDeletion
        | KeyState::PendingImport
        | KeyState::Creating
        | KeyState::Updating) => Err(Refusal::WrongState { key, state }),
    }
}

/// Decides ScheduleKeyDeletion. A primary with replicas enters PendingReplicaDeletion instead of PendingDeletion.
pub(crate) fn schedule_deletion(state: &State, target: &Permitted<'_>, wait: WaitingDays, at: UnixMillis) -> Outcome {
    let key = target.reference();
    match target.key().state {
        KeyState::Enabled
        | KeyState::Disabled
        | KeyState::PendingImport
        | KeyState::Unavailable
        | KeyState::Creating => {
            let wait_for_replicas = multi_region::schedule_deletion_after_replicas(state, target, wait.days());
            let start_waiting_period =
                Event::KeyDeletionScheduled { key, due: at.plus_days(wait.days().into()), wait_days: wait.days() };
            Ok(vec![wait_for_replicas.unwrap_or(start_waiting_period)])
        }
        state @ (KeyState::PendingDeletion | KeyState::PendingReplicaDeletion | KeyState::Updating) => {
            Err(Refusal::WrongState { key, state })
        }
    }
}

pub(crate) fn cancel_deletion(state: &State, target: &Permitted<'_>) -> Outcome {
    let key = target.reference();
    match target.key().state {
        KeyState::PendingDeletion | KeyState::PendingReplicaDeletion => {
            let state = if key_state::has_all_versions(state, target.key()) {
                KeyState::Disabled
            } else {
                KeyState::PendingImport
            };
            Ok(vec![Event::KeyDeletionCanceled { key, state }])
        }
        KeyState::Enabled
        | KeyState::Disabled
        | KeyState::PendingImport
        | KeyState::Unavailable
        | KeyState::Creating
        | KeyState::Updating => Err(Refusal::NotPendingDeletion { key }),
    }
}

/// Decides `Tick`: deletes the keys and the imported material that are due at the time `at`, up to the `TICK_*` limits.
pub(crate) fn tick(state: &State, at: UnixMillis) -> Outcome {
    let mut events = Vec::new();
    let mut deleted = BTreeSet::new();
    let (mut aliases_deleted, mut grants_deleted) = (0, 0);
    for key in state.deletions_due_by(at).take(TICK_KEYS_MAX) {
        let aliases: Vec<AliasName> = state.aliases_of(key, None).map(|(name, _)| name.clone()).collect();
        aliases_deleted += aliases.len();
        grants_deleted += state.grant_count(key) as usize;
        let is_over_limit = aliases_deleted > TICK_ALIASES_MAX || grants_deleted > TICK_GRANTS_MAX;
        if is_over_limit && !deleted.is_empty() {
            break;
        }
        events.extend(multi_region::report_deletion(state, key, at));
        events.extend(key_store::schedule_backing_key_cleanup(state, key));
        CodeProbe::KeyDeletedWithAliases.hit_if(|| !aliases.is_empty());
        CodeProbe::KeyDeletedWithGrants.hit_if(|| state.grant_count(key) > 0);
        events.push(Event::KeyDeleted { key, aliases });
        deleted.insert(key);
    }
    events.extend(import::expire(state, at, &deleted));
    Ok(events)
}

/// Applies a lifecycle event to the state.
pub(crate) fn evolve(state: &mut State, event: &Event) {
    match event {
        Event::KeyCreated { key } => state.put(Row::Key(Arc::new(key.clone()))),
        Event::KeyEnabled { key } => state.edit_key(*key, |key| key.state = KeyState::Enabled),
        Event::KeyDisabled { key } => state.edit_key(*key, |key| key.state = KeyState::Disabled),
        Event::KeyDeletionScheduled { key, due, wait_days } => state.edit_key(*key, |key| {
            key.state = KeyState::PendingDeletion;
            key.deletion = Some(Deletion { due: *due, wait_days: *wait_days });
        }),
        Event::KeyDeletionCanceled { key, state: restored_state } => {
            state.edit_key(*key, |key| {
                key.state = *restored_state;
                key.deletion = None;
            });
            multi_region::cancel_replica_wait(state, *key);
        }
        Event::KeyDeleted { key, aliases } => {
            for alias in aliases {
                state.remove(RowName::Alias(key.account, alias));
            }
            state.remove(RowName::Rotation(*key));
            state.remove(RowName::LastUse(*key));
            state.remove(RowName::Imports(*key));
            state.remove(RowName::AwaitedImport(*key));
            grant::remove_all(state, *key);
            multi_region::remove_member(state, *key);
            key_store::remove_key_link(state, *key);
            state.remove(RowName::Key(*key));
        }
        other => unreachable!("not a key lifecycle event: {other:?}"),
    }
}
