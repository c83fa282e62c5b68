//! What a Region tells another one again that has lost a part of its log. All of it is said as always, so that what the
//! other Region knows already changes nothing there.

use keyrum_types::{MultiRegionRole, Region};

use super::{changed, confirm_own, hearing};
use crate::event::FamilyChange;
use crate::records::family::{Family, Message, Transit, held};
use crate::records::rotation::Rotation;
use crate::rotation_steps::rotation_of;
use crate::{Event, Key, KeyRef, Outcome, State};

/// Tells another Region again how these keys are that both have, with all of their material.
pub(crate) fn tell_again(state: &State, to: &Region, keys: &[KeyRef]) -> Outcome {
    let told = keys.iter().filter_map(|name| {
        let family = state.family(*name)?;
        family.roster.get(to)?;
        told(state, to, state.key(*name)?, Family::clone(family))
    });
    Ok(told.collect())
}

fn told(state: &State, to: &Region, key: &Key, mut family: Family) -> Option<Event> {
    let (own, rotation) = (state.region(), rotation_of(state, key.reference()));
    let leads = family.is_led_by(own);
    // A move under way is named by its record's stamp.
    if leads && family.transit != Transit::Settled {
        return None;
    }
    let entry = family.entry_mut(to)?;
    entry.confirmed.clear();
    if leads {
        // It may lack the whole key, and is waited for like a new replica.
        entry.initial = Some(entry.initial.take().unwrap_or_default());
        family.stamp = family.stamp.next();
        let sent = family.records(key, &rotation, own);
        let change = FamilyChange::ReplicaAdded { region: to.clone() };
        return Some(changed(key.reference(), change, family, key.state, sent));
    }
    let mut sent = vec![(to.clone(), family.record_message(key, &rotation, to))];
    if family.primary == *to {
        let confirmation = Message::Confirmation {
            key: key.reference(),
            incarnation: family.incarnation,
            materials: held(key, &rotation),
        };
        sent.push((to.clone(), confirmation));
    }
    Some(Event::MessagesSent { sent })
}

/// A primary that its own Region has lost comes back, as a member tells of it.
pub(super) fn primary_again(
    own: &Region,
    mut key: Key,
    mut family: Family,
    rotation: Rotation,
) -> Event {
    key.multi_region = Some(MultiRegionRole::Primary);
    key.state = hearing::settled(key.has_all_material());
    family.stamp = family.stamp.next();
    confirm_own(&mut family, own, &key, &rotation);
    let sent = family.records(&key, &rotation, own);
    Event::KeyReplicated {
        key,
        family,
        rotation,
        sent,
    }
}
