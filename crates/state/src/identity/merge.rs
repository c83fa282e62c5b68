//! Adopts another Region's versions of identities, after the loss of a log or of the home Region.
//!
//! Only the *home Region* changes identities, and it numbers each change with a *revision*. After a loss, it rejects
//! changes until it has been compared with every other Region. All Regions therefore hold parts of one history, and the
//! version with the highest revision includes every earlier change to its identity. Tombstones are never discarded, so
//! that also holds for deletions. The rule does not look inside an identity, so a new field cannot break it.
//!
//! Trade-off: until the Regions are reconciled, or the unreachable ones are removed, no access can be revoked either.
//!
//! Limit: if a Region's data directory is replaced with an older copy, the loss is recorded only when the next delivery
//! between the Regions detects it. A change that was made before then competes by its revision.

use std::sync::Arc;

use keyrum_types::Region;

use crate::legacy::identity_merge;
use crate::records::identity::IdentityUpdate;
use crate::{Event, Feature, State};

/// The `through` of an [`Event::IdentityMerged`] that adopts a version unchanged.
pub(super) const ADOPTED: u64 = 0;

/// Returns the events that merge the `versions` of the Region `from` into this Region's identities.
///
/// Versions from this Region itself are deletions that the operator's command has inferred from missing identities. They
/// count only if tombstones can be missing.
pub(crate) fn merge(state: &State, from: &Region, versions: &[IdentityUpdate]) -> Vec<Event> {
    if from == state.region()
        && state.has(Feature::PermanentTombstones)
        && !state.may_lack_tombstones()
    {
        return Vec::new();
    }
    // Each version is merged into the result of the previous one.
    let (mut state, mut events) = (state.clone(), Vec::new());
    for theirs in versions {
        for (update, through) in merge_one(&state, from, theirs) {
            let (from, update) = (from.clone(), Arc::new(update));
            let event = Event::IdentityMerged {
                from,
                update,
                through,
            };
            super::evolve(&mut state, &event);
            events.push(event);
        }
    }
    events
}

fn merge_one(state: &State, from: &Region, theirs: &IdentityUpdate) -> Vec<(IdentityUpdate, u64)> {
    let own = state.identity_update(&theirs.name);
    let own_revision = own.as_ref().map_or(0, |own| own.revision);
    // Two live versions with one revision are either the same, or come from a loss that was recorded late.
    let is_tie = own_revision == theirs.revision && own.is_some_and(|own| own.identity.is_some());
    let may_have_two_histories = !state.has(Feature::SingleIdentityHistory)
        || state.log_loss().is_some_and(|loss| !loss.edits.is_empty())
        || identity_merge::spans_a_loss(state, own_revision, theirs.revision)
        || is_tie && theirs.identity.is_some();
    if may_have_two_histories {
        return identity_merge::merge(state, from, theirs);
    }
    // A deletion wins a tie.
    let is_newer = theirs.revision > own_revision || is_tie;
    Vec::from_iter(is_newer.then(|| (theirs.clone(), ADOPTED)))
}
