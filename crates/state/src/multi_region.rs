//! The multi-Region key protocol. This file implements the primary key's part in rotation and deletion.
//! ReplicateKey and UpdatePrimaryRegion begin in `operations::replica_key`.
//!
//! `receive` handles the messages from other Regions, `imports` coordinates imported key material, and `effects`
//! applies the resulting events. `docs/concepts/multi-region-protocol.md` describes the whole protocol.
//!
//! [`Family`](crate::Family) explains the terms *family*, *member*, *definition*, *stamp* and *roster*. To *reconcile*
//! a family is to repair it after a Region has lost part of its log or has been removed.
//!
//! The protocol keeps these rules:
//!
//! - Only the primary's Region writes the family definition.
//! - A replica that receives a definition which lacks one of its confirmations sends the confirmation again.
//! - A *move*, which is a change of primary Region, has four steps. It is *requested* in the old primary's log and
//!   *reserved* in the new primary's log. The old primary then *steps down*, and the new one *steps up*.
//! - Between the last two steps the family has no primary. At no consistent cut of the logs does it have two.

mod effects;
mod imports;
mod membership;
mod receive;
mod reconcile;
mod remote_caller;
mod resend;
pub(crate) mod shared_imports;

use std::sync::Arc;

use keyrum_types::{KeyState, MultiRegionRole, Region, UnixMillis};

use crate::authorization::access::Permitted;
use crate::data::family::{Family, Message, RosterEntry, Transition, held_material_ids, held_materials};
use crate::data::rotation::Rotation;
use crate::event::FamilyChange;
use crate::operations::rotation_steps;
use crate::operations::rotation_steps::rotation_of;
use crate::{Event, Feature, Key, KeyRef, Refusal, State, evolve};

pub(crate) use effects::{cancel_replica_wait, evolve_family, remove_member};
pub(crate) use imports::{announce_imports, next_imported_material};
pub(crate) use receive::receive_message;
pub(crate) use reconcile::decide_family_step;
pub(crate) use resend::resend_keys;

/// Messages to send, each with its receiving Region.
type OutgoingMessages = Vec<(Region, Message)>;

/// Returns this Region's copy of a key's family. For a primary that never had a replica, it returns a new family whose
/// only member is that key.
pub(crate) fn family_of(state: &State, key: &Key) -> Family {
    match state.family(key.reference()) {
        Some(family) => Family::clone(family),
        None => Family::without_replicas(state, key),
    }
}

/// Returns an [`Event::FamilyChanged`] that changes neither the key's material nor its rotation.
pub(crate) fn family_changed(
    key: KeyRef,
    change: FamilyChange,
    family: Family,
    key_state: KeyState,
    sent: OutgoingMessages,
) -> Event {
    Event::FamilyChanged { key, change, family, state: key_state, materials: Vec::new(), rotation: None, sent }
}

/// Rejects a change to a shared property unless the key is a single-Region key, or a primary that is not being moved or
/// reconciled.
///
/// Deviation: AWS's table of key states allows EnableKeyRotation, DisableKeyRotation, RotateKeyOnDemand and
/// UpdatePrimaryRegion while a key is Updating. In Keyrum the family has no primary for part of that time, so all of
/// these fail because the key is Updating.
pub(crate) fn require_primary(state: &State, key: &Key, operation: &str) -> Result<(), Refusal> {
    require_not_moving(state, key)?;
    require_not_creating(key)?;
    match key.multi_region {
        Some(MultiRegionRole::Replica) => {
            Err(Refusal::ReplicaNotForOperation { key: key.reference(), operation: operation.to_owned() })
        }
        Some(MultiRegionRole::Primary) | None => Ok(()),
    }
}

/// Rejects a replica in the Creating state. This error takes precedence over the error that the key is a replica.
pub(crate) fn require_not_creating(key: &Key) -> Result<(), Refusal> {
    match key.state {
        state @ KeyState::Creating => Err(Refusal::WrongState { key: key.reference(), state }),
        _ => Ok(()),
    }
}

/// Rejects a key as Updating while its family is changing its primary Region or being reconciled.
pub(crate) fn require_not_moving(state: &State, key: &Key) -> Result<(), Refusal> {
    match state.family(key.reference()).map(|family| &family.transition) {
        None | Some(Transition::Settled) => Ok(()),
        Some(
            Transition::Requested { .. }
            | Transition::Reserved { .. }
            | Transition::SteppedDown
            | Transition::Recovering { .. },
        ) => Err(Refusal::WrongState { key: key.reference(), state: KeyState::Updating }),
    }
}

/// Returns whether the key's family has members in other Regions, including replicas that have not confirmed yet.
pub(crate) fn has_replicas(state: &State, key: KeyRef) -> bool {
    let family = state.family(key);
    family.is_some_and(|family| family.roster.len() > 1)
}

/// A primary key, with everything that is needed to build its family definition.
struct Primary {
    key: Key,
    family: Family,
    rotation: Rotation,
}

impl Primary {
    /// Returns `None` if the key has no family, or if this Region is not its primary Region.
    fn load(state: &State, key: KeyRef) -> Option<Self> {
        let (key, family) = primary_with_family(state, key)?;
        let rotation = rotation_of(state, key.reference());
        Some(Self { key: Key::clone(&key), family, rotation })
    }

    /// Returns the primary as it will be after `events`, which must all concern this key.
    ///
    /// For the common case of a single `FamilyChanged` event, it derives the result directly, because applying the
    /// events to a copy of the state is many times slower.
    fn after_events(state: &State, key_ref: KeyRef, events: &[Event]) -> Option<Self> {
        let (changes, others): (Vec<_>, Vec<_>) = events
            .iter()
            .filter(|event| !matches!(event, Event::MessagesSent { .. }))
            .partition(|event| matches!(event, Event::FamilyChanged { .. }));
        let [Event::FamilyChanged { family, state: key_state, materials, rotation, .. }] = changes[..] else {
            return Self::load(&state_after(state, events), key_ref);
        };
        if !others.is_empty() {
            return Self::load(&state_after(state, events), key_ref);
        }
        if !family.is_primary_in(state.region()) {
            return None;
        }
        let mut key = Key::clone(state.key(key_ref)?);
        key.state = *key_state;
        key.multi_region = Some(MultiRegionRole::Primary);
        key.materials.extend(materials.iter().cloned());
        let rotation = rotation.clone();
        Some(Self { key, family: family.clone(), rotation: rotation.unwrap_or_else(|| rotation_of(state, key_ref)) })
    }

    /// Appends to the events of a rotation change an event that sends the updated definition to the other members.
    fn announce_rotation(mut self, own_region: &Region, mut events: Vec<Event>) -> Vec<Event> {
        if events.is_empty() {
            return events;
        }
        for event in &events {
            if let Event::KeyRotated { material, .. } = event {
                self.key.materials.push(material.clone());
            }
            rotation_steps::update_rotation(&mut self.rotation, event);
        }
        let Self { key, mut family, rotation } = self;
        family.stamp = family.stamp.next();
        confirm_own_material(&mut family, own_region, &key, &rotation);
        let sent = family.definition_messages(&key, &rotation, own_region);
        let change = FamilyChange::RotationChanged;
        events.push(family_changed(key.reference(), change, family, key.state, sent));
        events
    }

    /// Returns the events that complete the pending rotation, if every other member has confirmed its material.
    fn complete_rotation(self, own_region: &Region, at: UnixMillis) -> Vec<Event> {
        let Some(pending) = &self.rotation.pending else {
            return Vec::new();
        };
        let mut others = self.family.roster.iter().filter(|(region, _)| *region != own_region);
        let confirmed = others.all(|(_, entry)| entry.confirmed.contains(&pending.material.id));
        if !confirmed {
            return Vec::new();
        }
        let completed = rotation_steps::completion_event(&self.key, pending, at);
        self.announce_rotation(own_region, completed.into_iter().collect())
    }
}

/// Appends to the events of a rotation change an event that sends the updated definition to the key's replicas. The
/// events of a key without a family are returned unchanged.
pub(crate) fn announce_rotation(state: &State, key: KeyRef, events: Vec<Event>) -> Vec<Event> {
    match Primary::load(state, key) {
        Some(primary) => primary.announce_rotation(state.region(), events),
        None => events,
    }
}

/// Returns a copy of the state with `events` applied.
fn state_after(state: &State, events: &[Event]) -> State {
    let mut next_state = state.clone();
    events.iter().for_each(|event| evolve(&mut next_state, event));
    next_state
}

/// Marks all of the primary's material as confirmed in its own roster entry, and clears the entry's initial settings,
/// which are needed only to create a replica. The primary needs no `Confirmation` message, because its own log holds
/// the material.
fn confirm_own_material(family: &mut Family, own_region: &Region, key: &Key, rotation: &Rotation) {
    let is_up_to_date = |entry: &RosterEntry| {
        let mut held = held_materials(key, rotation);
        entry.initial_settings.is_none() && held.all(|material| entry.confirmed.contains(&material.id))
    };
    // Check first, because `entry_mut` copies the roster if it is shared.
    if !family.roster.get(own_region).is_none_or(is_up_to_date)
        && let Some(entry) = family.entry_mut(own_region)
    {
        entry.confirmed.extend(held_material_ids(key, rotation));
        entry.initial_settings = None;
    }
}

/// Returns the event that puts a primary into PendingReplicaDeletion, or `None` if the key is not a primary with
/// replicas. Its own waiting period starts once the last replica is deleted.
pub(crate) fn schedule_deletion_after_replicas(state: &State, target: &Permitted<'_>, wait_days: u8) -> Option<Event> {
    let key = target.key();
    let mut family = Family::clone(state.family(key.reference())?);
    if !family.is_primary_in(state.region()) || family.roster.len() < 2 {
        return None;
    }
    family.wait_days = Some(wait_days);
    Some(family_changed(
        key.reference(),
        FamilyChange::DeletionWaitsForReplicas,
        family,
        KeyState::PendingReplicaDeletion,
        Vec::new(),
    ))
}

/// Returns the events that report a replica's deletion to the primary, or none if the key is not a replica.
pub(crate) fn report_deletion(state: &State, key: KeyRef, at: UnixMillis) -> Vec<Event> {
    let Some(family) = state.family(key).filter(|family| !family.is_primary_in(state.region())) else {
        return Vec::new();
    };

    let incarnation = family.incarnation;
    let ended = Message::replica_deleted(state, key, incarnation, at);
    let mut events = vec![Event::MessagesSent { sent: vec![(family.primary.clone(), ended)] }];
    if state.has(Feature::StoredDeletionTimes) {
        events.push(Event::DeletionTimeStored { key, incarnation, at });
    }
    events
}

/// Returns a key and its family, if this Region is the family's primary Region.
fn primary_with_family(state: &State, key: KeyRef) -> Option<(Arc<Key>, Family)> {
    let family = state.family(key)?;
    let existing = state.key(key)?;
    family.is_primary_in(state.region()).then(|| (Arc::clone(existing), Family::clone(family)))
}
