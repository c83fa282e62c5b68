//! Resends multi-Region keys to a Region that lost part of its log. This is the repair that is used below the feature
//! level `Feature::Reconciliation`; from that level on, `reconcile` replaces it.
//!
//! Only ordinary protocol messages are sent, so the receiver ignores whatever it already has.
//!
//! A definition is sent with all material that its receiver has not confirmed. [`Family`] explains these terms.

use keyrum_types::{MultiRegionRole, Region};

use super::{confirm_own_material, family_changed, receive};
use crate::data::family::{Family, Message, Transition, held_material_ids};
use crate::data::rotation::Rotation;
use crate::event::FamilyChange;
use crate::operations::rotation_steps::rotation_of;
use crate::{Event, Key, KeyRef, Outcome, State};

/// Decides `ResendKeys`: resends the definition and all material of each of `keys` that has a member in the Region
/// `to`.
pub(crate) fn resend_keys(state: &State, to: &Region, keys: &[KeyRef]) -> Outcome {
    let events = keys.iter().filter_map(|key_ref| {
        let family = state.family(*key_ref)?;
        family.roster.get(to)?;
        resend_key(state, to, state.key(*key_ref)?, Family::clone(family))
    });
    Ok(events.collect())
}

/// Returns the event that resends one key. A primary sends a new definition. A replica sends its copy of the
/// definition, and also confirms its material again if `to` is the primary Region.
fn resend_key(state: &State, to: &Region, key: &Key, mut family: Family) -> Option<Event> {
    let own_region = state.region();
    let rotation = rotation_of(state, key.reference());
    let is_primary = family.is_primary_in(own_region);
    // A change of primary Region that is in progress is identified by the definition's stamp, so the stamp must not
    // change.
    if is_primary && family.transition != Transition::Settled {
        return None;
    }

    let entry = family.entry_mut(to)?;
    entry.confirmed.clear();
    if is_primary {
        // The Region may have lost the whole key, so it is treated like a new replica that has not confirmed yet.
        entry.initial_settings = Some(entry.initial_settings.take().unwrap_or_default());
        family.stamp = family.stamp.next();
        let sent = family.definition_messages(key, &rotation, own_region);
        let change = FamilyChange::ReplicaAdded { region: to.clone() };
        return Some(family_changed(key.reference(), change, family, key.state, sent));
    }

    let mut sent = vec![(to.clone(), family.definition_message(key, &rotation, to))];
    if family.primary == *to {
        let confirmation = Message::Confirmation {
            key: key.reference(),
            incarnation: family.incarnation,
            materials: held_material_ids(key, &rotation),
        };
        sent.push((to.clone(), confirmation));
    }
    Some(Event::MessagesSent { sent })
}

/// Returns the event that recreates a primary key which this Region lost, from the definition that a replica sent.
pub(super) fn recreate_primary(own_region: &Region, mut key: Key, mut family: Family, rotation: Rotation) -> Event {
    key.multi_region = Some(MultiRegionRole::Primary);
    key.state = receive::ready_state(key.has_all_material());
    family.stamp = family.stamp.next();
    confirm_own_material(&mut family, own_region, &key, &rotation);
    let sent = family.definition_messages(&key, &rotation, own_region);
    Event::KeyReplicated { key, family, rotation, sent }
}
