//! Stores changes to identities, and replicates them from the home Region to the others.
//!
//! Only the *home Region* changes identities (accounts, users, roles and session keys), and it numbers each change with
//! a *revision*. When its leader discovers another Region, it proposes `ShareIdentities`, which queues all identities
//! for that Region and subscribes it to later updates. A message carries a whole identity or its tombstone, and
//! replaces an older message about the same identity that is still queued. A Region that joins late or returns from an
//! outage therefore receives only the latest version of each identity. It keeps the version with the highest revision.
//!
//! A Region accepts identities only from the first Region that sent it any, and then rejects local changes to them. It
//! may lag behind the home, but `catch_up` keeps it from using a mix of revisions. A Region below
//! feature level 4 (the version of its state machine rules) does not accept identities, so they stay queued in the home
//! Region.
//!
//! Deleting an identity leaves a tombstone with its name and revision, so that a restart does not recreate it from the
//! identity file, and the name never falls back to a root user. From [`Feature::ReplicatedTombstones`] on, tombstones
//! are replicated like identities, so that any Region can become the home. From [`Feature::PermanentTombstones`] on,
//! none is ever discarded.

use std::sync::Arc;

use keyrum_types::Region;

use super::changes::{DELETED_IDENTITIES_MAX, next_revision};
use super::merge;
use crate::data::group::Group;
use crate::data::identity::{Identity, IdentityName, IdentityReplicationState, IdentityRow, IdentityUpdate, User};
use crate::data::row::{Row, RowName};
use crate::legacy::identity_merge;
use crate::messaging::outbox::send;
use crate::{Event, Feature, Message, State};

/// The message that requests the home Region to resend everything. No real change has revision 0, so a Region below
/// [`Feature::ReplicatedTombstones`] ignores it. A new kind of message would instead block the channel until that
/// Region was upgraded.
const RESEND_REQUEST: IdentityUpdate = IdentityUpdate::deletion(IdentityName::SessionKey(0), 0);

/// Below [`Feature::ReplicatedTombstones`], a resend skips this many revisions, and so overwrites every other Region's
/// versions.
const REVISIONS_SKIPPED: u64 = 1 << 32;

fn replicates_tombstones(state: &State) -> bool {
    state.has(Feature::ReplicatedTombstones)
}

/// Returns the events that replicate the tombstones from before [`Feature::ReplicatedTombstones`], when a Region
/// reaches that level. The home sends them, and every other Region requests them, so the order of the Regions' upgrades
/// does not matter.
pub(crate) fn share_earlier_deletions(state: &State) -> Vec<Event> {
    let Some(replication) = state.identity_replication() else {
        return Vec::new();
    };
    if replication.home != *state.region() {
        let sent = vec![(replication.home.clone(), Message::Identity(Arc::new(RESEND_REQUEST)))];
        return vec![Event::MessagesSent { sent }];
    }
    let others = replication.subscribers.iter().cloned();
    others.flat_map(|subscriber| reshare_if_any_tombstones(state, subscriber)).collect()
}

/// Returns the event that sends all identities and tombstones to `subscriber`, or `None` if there are no
/// tombstones.
fn reshare_if_any_tombstones(state: &State, subscriber: Region) -> Option<Event> {
    (state.identity_table().deleted_count() > 0).then_some(Event::IdentitiesShared { with: subscriber })
}

/// Returns the events that another Region's message about an identity causes. Only the home's messages change an
/// identity, and the first Region that sends one is the home. A duplicate or stale message causes none.
pub(crate) fn receive_update(state: &State, from: &Region, update: &Arc<IdentityUpdate>) -> Vec<Event> {
    // The sender is not the home Region, so the only message that has an effect is a resend request.
    if let Some(replication) = state.identity_replication().filter(|replication| replication.home != *from) {
        let must_resend =
            replicates_tombstones(state) && replication.home == *state.region() && **update == RESEND_REQUEST;
        if !must_resend {
            return Vec::new();
        }
        if state.has(Feature::AtomicIdentities) {
            return vec![Event::IdentitiesShared { with: from.clone() }];
        }
        return Vec::from_iter(reshare_if_any_tombstones(state, from.clone()));
    }
    if is_known(state, update) {
        return Vec::new();
    }
    vec![Event::IdentityReplicated { from: from.clone(), update: Arc::clone(update) }]
}

/// Returns whether `from` is the home Region, or would become it with its first identity message.
pub(super) fn accepts_from(state: &State, from: &Region) -> bool {
    let replication = state.identity_replication();
    replication.is_none_or(|replication| replication.home == *from)
}

/// Returns whether this version of an identity, or a later one, is already in effect.
pub(super) fn is_known(state: &State, update: &IdentityUpdate) -> bool {
    match state.identity(&update.name) {
        Some(existing) => existing.revision >= update.revision,
        None if replicates_tombstones(state) => state.deletion_revision(&update.name).unwrap_or(0) >= update.revision,
        None => update.identity.is_none(),
    }
}

/// Stores an update from the home Region. Below [`Feature::ReplicatedTombstones`], a deletion leaves no tombstone here.
pub(super) fn apply_update(state: &mut State, home: &Region, update: &IdentityUpdate) {
    match &update.identity {
        _ if replicates_tombstones(state) => store(state, update),
        Some(identity) => {
            state.put(Row::Identity(Arc::new(IdentityRow { revision: update.revision, identity: identity.clone() })))
        }
        None => state.remove(RowName::Identity(&update.name)),
    }
    follow(state, home, update.revision);
}

/// Records that another Region is the home, and that this Region has reached at least `revision`.
pub(super) fn follow(state: &mut State, home: &Region, revision: u64) {
    state.put(Row::IdentityReplication(IdentityReplicationState {
        home: home.clone(),
        revision: replication_or_default(state).revision.max(revision),
        subscribers: Default::default(),
    }));
}

/// Applies an identity event to the state.
pub(crate) fn evolve(state: &mut State, event: &Event) {
    match event {
        Event::IdentityPut { row } => {
            let update = IdentityUpdate::of(row);
            identity_merge::record_edit(state, &update);
            publish(state, update);
        }
        Event::IdentityDeleted { name, revision } => {
            let update = IdentityUpdate::deletion(name.clone(), *revision);
            identity_merge::record_edit(state, &update);
            publish(state, update);
        }
        Event::IdentityMerged { update, through, .. } => {
            if *through != merge::ADOPTED {
                identity_merge::record_merge(state, &update.name, *through);
            }
            publish(state, IdentityUpdate::clone(update));
        }
        Event::IdentitiesShared { with: subscriber } => share(state, subscriber),
        Event::IdentityReplicated { from, update } => apply_update(state, from, update),
        other => unreachable!("not an event of an identity: {other:?}"),
    }
}

/// Requests all identities from `peer`, if that is the home Region.
pub(crate) fn request_full_copy(state: &mut State, peer: &Region) {
    let replication = state.identity_replication();
    let is_home = replication.is_some_and(|replication| replication.home == *peer);
    if is_home && state.has(Feature::AtomicIdentities) {
        send(state, peer, &Message::Identity(Arc::new(RESEND_REQUEST)));
    }
}

/// Sends all identities to other Regions again, if this Region is their home.
pub(crate) fn resend(state: &mut State, others: &[Region]) {
    let is_home = |replication: &&IdentityReplicationState| replication.home == *state.region();
    let Some(mut replication) = state.identity_replication().filter(is_home).cloned() else {
        return;
    };
    if replicates_tombstones(state) {
        return others.iter().for_each(|subscriber| share(state, subscriber));
    }
    // Below `Feature::ReplicatedTombstones`, every identity is published again under a much higher revision. Publishing
    // reaches all subscribers.
    let Some(first_region) = others.first() else {
        return;
    };
    replication.subscribers.insert(first_region.clone());
    replication.revision += REVISIONS_SKIPPED;
    state.put(Row::IdentityReplication(replication));
    let all: Vec<_> = state.identities().cloned().collect();
    for row in all {
        let revision = next_revision(state);
        publish(state, IdentityUpdate { revision, ..IdentityUpdate::of(&row) });
    }
}

/// Queues all identities for a Region, and subscribes it to later changes.
fn share(state: &mut State, subscriber: &Region) {
    let mut replication = replication_or_default(state);
    replication.subscribers.insert(subscriber.clone());
    state.put(Row::IdentityReplication(replication));
    let all = state.all_identity_updates();
    let mut all: Vec<_> = all.filter(|update| update.identity.is_some() || replicates_tombstones(state)).collect();
    if state.has(Feature::PermanentTombstones) {
        // A Region that receives only a part then has the tombstones that precede each version.
        all.sort_by_key(|update| update.revision);
    }
    for update in all {
        send(state, subscriber, &Message::Identity(Arc::new(update)));
    }
}

/// Stores a version, and queues it for the subscribed Regions.
fn publish(state: &mut State, update: IdentityUpdate) {
    store(state, &update);
    let mut replication = replication_or_default(state);
    replication.revision = replication.revision.max(update.revision);
    state.put(Row::IdentityReplication(replication.clone()));
    let message = Message::Identity(Arc::new(update));
    for to in &replication.subscribers {
        send(state, to, &message);
    }
}

/// Replaces an identity or its tombstone, and deletes the versions of a user or group that its unique ID's tombstone voids.
fn store(state: &mut State, update: &IdentityUpdate) {
    replace(state, update);
    let id = match (&update.name, &update.identity) {
        (IdentityName::AccessKey(id), _)
        | (_, Some(Identity::User(User { id, .. }) | Identity::Group(Group { id, .. }))) => id,
        _ => return,
    };
    if state.has(Feature::PermanentTombstones) {
        for row in state.identity_table().voided(id) {
            // This is the lowest revision that the name's real tombstone can have, so a later user of the name wins.
            replace(state, &IdentityUpdate::deletion(row.identity.name(), row.revision + 1));
        }
    }
}

fn replace(state: &mut State, update: &IdentityUpdate) {
    let (name, revision) = (update.name.lowercased(), update.revision);
    state.remove(RowName::DeletedIdentity(&name));
    if let Some(identity) = update.identity.clone() {
        return state.put(Row::Identity(Arc::new(IdentityRow { revision, identity })));
    }
    state.remove(RowName::Identity(&name));
    if !state.has(Feature::PermanentTombstones)
        && state.identity_table().deleted_count() >= DELETED_IDENTITIES_MAX
        && let Some(oldest) = state.identity_table().oldest_deleted().cloned()
    {
        state.remove(RowName::DeletedIdentity(&oldest));
    }
    state.put(Row::DeletedIdentity { name, revision });
}

/// Returns the replication state, or a new one with this Region as the home.
fn replication_or_default(state: &State) -> IdentityReplicationState {
    let new =
        || IdentityReplicationState { home: state.region().clone(), revision: 0, subscribers: Default::default() };
    state.identity_replication().cloned().unwrap_or_else(new)
}
