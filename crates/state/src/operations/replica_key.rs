//! Decides ReplicateKey and UpdatePrimaryRegion. Each takes the first step of an exchange between Regions, which the
//! `multi_region` module completes. [`Family`](crate::Family) defines the terms for a multi-Region key.

use std::sync::Arc;

use keyrum_types::{KeyState, MultiRegionRole, Region};

use crate::authorization::access::{Call, KeyInRegion};
use crate::authorization::condition_keys::{CreatedReplica, NewKey};
use crate::command::ReplicateKey;
use crate::data::family::{Family, Message, ReplicaSettings, RosterEntry, Transition};
use crate::event::FamilyChange;
use crate::multi_region::{family_changed, family_of, require_not_creating, require_not_moving};
use crate::operations::policy;
use crate::operations::rotation_steps::rotation_of;
use crate::{Feature, Key, KeyRef, Outcome, Refusal, legacy};

pub(crate) fn require_enabled(key: &Key) -> Result<(), Refusal> {
    match key.state {
        KeyState::Enabled => Ok(()),
        state => Err(Refusal::WrongState { key: key.reference(), state }),
    }
}

/// Decides ReplicateKey: adds the replica to the roster, and sends the new definition to all replicas.
pub(crate) fn replicate(call: &Call<'_>, replica: &ReplicateKey) -> Outcome {
    let (key, region) = (replica.key, &replica.region);
    let target = call.permit_key(key)?;
    let primary_key = target.key();
    let own_region = call.state.region();
    let described = NewKey {
        region,
        spec: primary_key.spec,
        usage: primary_key.usage,
        origin: primary_key.origin,
        role: Some(MultiRegionRole::Replica),
        tags: &replica.tags,
        bypass_lockout_check: replica.bypass_lockout_check,
    };
    let subject = KeyInRegion { key, region, conditions: &described, stored: None };

    if call.state.has(Feature::ReplicaConditions) {
        call.permit_creation(subject, !replica.tags.is_empty())?;
    } else {
        legacy::replica_checks::permit_creation(call, replica)?;
    }
    let mut family = check_can_replicate(call, primary_key, region)?;

    let accept = |text| {
        if !call.state.has(Feature::ReplicaConditions) {
            return legacy::replica_checks::accept_policy(call, replica, primary_key, text);
        }
        let created = KeyInRegion { conditions: &CreatedReplica(&described), ..subject };
        policy::accept(call, created, text, replica.bypass_lockout_check)
    };
    let policy = replica.policy.as_deref().map(accept).transpose()?;
    let tags = crate::operations::tag::validate(&replica.tags)?;
    crate::operations::tag::check_count(tags.len())?;

    // All checks have passed. Add the replica to the roster under a new stamp.
    family.stamp = family.stamp.next();
    let entry = RosterEntry {
        incarnation: family.stamp,
        confirmed: Default::default(),
        initial_settings: Some(Arc::new(ReplicaSettings {
            description: replica.description.clone(),
            policy: policy.map(Arc::from),
            tags,
        })),
    };
    Arc::make_mut(&mut family.roster).insert(region.clone(), entry);
    let change = FamilyChange::ReplicaAdded { region: region.clone() };
    let messages = family.definition_messages(primary_key, &rotation_of(call.state, key), own_region);
    let messages = messages.into_iter().map(|(to, message)| {
        // The new replica's Region gets the definition together with the creation date that ReplicateKey returns.
        let message = if call.state.has(Feature::ReplicaCreationDate) && to == *region {
            message.with_creation_date(call.at)
        } else {
            message
        };
        (to, message)
    });
    let sent = messages.collect();
    Ok(vec![family_changed(key, change, family, primary_key.state, sent)])
}

/// Checks that a key can get a replica in `region`, and returns the key's family.
fn check_can_replicate(call: &Call<'_>, primary_key: &Key, region: &Region) -> Result<Family, Refusal> {
    let key = primary_key.reference();
    require_not_moving(call.state, primary_key)?;
    // AWS's table of key states rejects a new replica as Creating, but the service rejects it as a replica.
    // Source: LocalStack's recording of AWS KMS, directly after a replication.
    if !call.state.has(Feature::ReplicaErrorFirst) {
        require_not_creating(primary_key)?;
    }
    match primary_key.multi_region {
        None => return Err(Refusal::NotMultiRegion { key }),
        Some(MultiRegionRole::Replica) => return Err(Refusal::NotPrimary { key }),
        Some(MultiRegionRole::Primary) => {}
    }

    // A replica cannot be created in the primary's own Region.
    if region == call.state.region() {
        return Err(Refusal::ReplicaInPrimaryRegion { key });
    }
    if call.state.is_removed(region) {
        let region = region.clone();
        return Err(Refusal::RegionRemoved { region });
    }

    if call.state.has(Feature::KeyStateErrorFirst) {
        // As in AWS KMS, a wrong key state takes precedence over the errors below.
        require_enabled(primary_key)?;
    }
    let family = family_of(call.state, primary_key);
    if family.roster.contains_key(region) {
        return Err(Refusal::ReplicaExists { key, region: region.clone() });
    }
    // The original rules check the key state only at this point.
    require_enabled(primary_key)?;
    Ok(family)
}

/// Decides UpdatePrimaryRegion: the primary enters the Updating state, and sends a `MoveRequest` to the Region `to`.
pub(crate) fn request_move(call: &Call<'_>, key: KeyRef, to: &Region) -> Outcome {
    let target = call.permit_key(key)?;
    let primary_key = target.key();
    require_not_moving(call.state, primary_key)?;
    require_not_creating(primary_key)?;
    match primary_key.multi_region {
        None => return Err(Refusal::NotMultiRegion { key }),
        Some(MultiRegionRole::Replica) => return Err(Refusal::NoPrimaryToMove { key }),
        Some(MultiRegionRole::Primary) => {}
    }

    if to == call.state.region() {
        return Ok(vec![]);
    }
    let mut family = family_of(call.state, primary_key);
    let entry = match family.roster.get(to) {
        Some(entry) if !call.state.is_removed(to) => entry,
        _ => return Err(Refusal::NoSuchReplica { key, region: to.clone() }),
    };
    require_enabled(primary_key)?;
    // A replica that has confirmed no material is still being created.
    if entry.confirmed.is_empty() {
        return Err(Refusal::ReplicaIsCreating { key, region: to.clone() });
    }

    // The family's current stamp identifies this move, and the replica's response repeats it.
    let request_stamp = family.stamp;
    family.transition = Transition::Requested { to: to.clone(), at: request_stamp };
    family.rejected_move = None;

    let rotation = rotation_of(call.state, key);
    let (definition, materials) = family.definition_for(primary_key, &rotation, to);
    let request = Message::MoveRequest { definition, materials, caller: call.caller.to_message_form(call.state) };
    let change = FamilyChange::MoveRequested { to: to.clone() };
    let sent = vec![(to.clone(), request)];
    Ok(vec![family_changed(key, change, family, KeyState::Updating, sent)])
}
