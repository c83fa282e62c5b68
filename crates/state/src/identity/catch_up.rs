//! Keeps a Region's identities equal to the home Region's at some revision, however many deliveries a backlog takes.
//!
//! The outbox holds only the newest version of each identity, which bounds it. A part of it can therefore be a state
//! that never existed. Suppose that a group loses `kms:Decrypt` (message 1), then gets a member (2), and then gets an
//! unrelated policy (3, which replaces 1). After message 2 alone, the member could decrypt.
//!
//! Each batch therefore comes with an [`IdentityBacklog`], which here says that message 3 is the last. The receiver
//! starts a *catch-up*: it *stages* the versions, where no request reads them, and *switches* to all of them in the log
//! entry that applies message 3. It stages at most one version of each identity.
//!
//! - A catch-up ends at the highest `last` of any batch. A late batch from an older outbox thus cannot end it before
//!   the replacement of a skipped message has arrived.
//! - A *full copy*, a backlog with every identity and tombstone, starts the catch-up over. The home Region sends one
//!   after each log loss, which removes the staged versions and message numbers that it has forgotten.
//! - A Region that has missed messages for good, through its own log loss or a change of home, waits for a full copy.
//!
//! Trade-off: a revocation in a backlog takes effect only when the whole backlog has arrived. Sending every revision in
//! order would avoid that, but the outbox would then grow without bound during a partition.
//!
//! A home Region below [`Feature::AtomicIdentities`] describes no backlog, so its messages take effect one by one.

use std::sync::Arc;

use keyrum_types::{CodeProbe, Region};

use super::replication::{accepts_from, apply_update, follow, is_known};
use crate::data::catch_up::{CatchUp, IdentityBacklog};
use crate::data::identity::IdentityUpdate;
use crate::data::row::{Row, RowName};
use crate::{Event, Feature, Message, State};

/// The end of a catch-up that waits for a full copy. No message has this number.
const UNTIL_FULL_COPY: u64 = u64::MAX;

/// Returns the events that start, extend or restart a catch-up, before a batch of `messages` is applied.
pub(crate) fn prepare(
    state: &State,
    from: &Region,
    backlog: IdentityBacklog,
    messages: &[(u64, Message)],
) -> Vec<Event> {
    let (cursor, through) = (state.channel(from).cursor, backlog.last);
    if through <= cursor || !accepts_from(state, from) {
        return Vec::new();
    }
    let awaited = Event::IdentitiesAwaited { from: from.clone(), through };
    match state.staging().catch_up(from) {
        None if arrives_at_once(messages, through) => Vec::new(),
        Some(_) if backlog.full_copy_from > Some(cursor) => {
            vec![Event::StagedIdentitiesDiscarded { from: from.clone() }, awaited]
        }
        Some(catch_up) if catch_up.through >= through => Vec::new(),
        Some(_) | None => vec![awaited],
    }
}

/// Returns whether a batch reaches the identity message `last` with no other message among its identity messages. Such a
/// message could be authorized against a part of them.
fn arrives_at_once(messages: &[(u64, Message)], last: u64) -> bool {
    let is_identity = |(_, message): &&(u64, Message)| matches!(message, Message::Identity(_));
    let from_first = messages.iter().skip_while(|entry| !is_identity(entry));
    from_first.take_while(is_identity).any(|(number, _)| *number == last)
}

/// Returns the events of an identity message during a catch-up. `is_last` is whether the message completes it.
pub(crate) fn receive(state: &State, from: &Region, update: &Arc<IdentityUpdate>, is_last: bool) -> Vec<Event> {
    let staged =
        (!is_known(state, update)).then(|| Event::IdentityStaged { from: from.clone(), update: Arc::clone(update) });
    CodeProbe::IdentitiesStaged.hit_if(|| !is_last);
    let switched = is_last.then(|| Event::IdentitiesSwitched { from: from.clone() });
    staged.into_iter().chain(switched).collect()
}

/// Returns the number of the message that completes the catch-up with `from`, if one is in progress.
pub(crate) fn awaited(state: &State, from: &Region) -> Option<u64> {
    let catch_up = state.staging().catch_up(from)?;
    accepts_from(state, from).then_some(catch_up.through)
}

/// Keeps the identities as they are until a full copy has arrived from `from`, if that Region is or may be the home.
pub(crate) fn await_full_copy(state: &mut State, from: &Region) {
    if state.has(Feature::AtomicIdentities) && from != state.region() && accepts_from(state, from) {
        set_end(state, from, UNTIL_FULL_COPY);
    }
}

/// Ends the catch-up with a Region, and returns the staged versions without applying them, oldest first.
pub(crate) fn end(state: &mut State, from: &Region) -> Vec<Arc<IdentityUpdate>> {
    state.remove(RowName::CatchUp(from));
    take_staged(state, from)
}

fn take_staged(state: &mut State, from: &Region) -> Vec<Arc<IdentityUpdate>> {
    let versions = state.staging().versions_from(from);
    for update in &versions {
        state.remove(RowName::StagedIdentity(from, &update.name));
    }
    versions
}

fn set_end(state: &mut State, from: &Region, through: u64) {
    let after = state.identities_applied_through(from);
    state.put(Row::CatchUp { from: from.clone(), catch_up: CatchUp { after, through } });
}

/// Applies an event of a catch-up to the state.
pub(crate) fn evolve(state: &mut State, event: &Event) {
    match event {
        Event::IdentitiesAwaited { from, through } => {
            // A new Region must know that identities exist, although it has no revision of them yet.
            follow(state, from, 0);
            set_end(state, from, *through);
        }
        Event::IdentityStaged { from, update } => {
            state.put(Row::StagedIdentity { from: from.clone(), update: Arc::clone(update) })
        }
        Event::StagedIdentitiesDiscarded { from } => _ = take_staged(state, from),
        Event::IdentitiesSwitched { from } => {
            for update in end(state, from) {
                if !is_known(state, &update) {
                    apply_update(state, from, &update);
                }
            }
        }
        other => unreachable!("not an event of a catch-up: {other:?}"),
    }
}
