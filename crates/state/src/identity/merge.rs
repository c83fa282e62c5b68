//! Adopts another Region's versions of identities, after the loss of a log or of the home Region.
//!
//! Only the *home Region* changes identities, and it numbers each change with a *revision*. After a loss, it rejects
//! changes until it has been compared with every other Region. All Regions therefore hold parts of one history, and the
//! version with the highest revision includes every earlier change to its identity. Tombstones are never discarded, so
//! that also holds for deletions. The rule does not look inside an identity, so a new field cannot break it.
//!
//! A part of another Region's versions is a state that never existed. A merge that takes several log entries is therefore
//! staged like a catch-up, and its last entry adopts everything.
//!
//! Trade-off: until the Regions are reconciled, or the unreachable ones are removed, no access can be revoked either.
//!
//! Limit: if a Region's data directory is replaced with an older copy, the loss is recorded only when the next delivery
//! between the Regions detects it. A change that was made before then competes by its revision.

use std::sync::Arc;

use keyrum_types::Region;
use twox_hash::XxHash3_128;

use super::catch_up;
use crate::data::identity::IdentityUpdate;
use crate::legacy::identity_merge;
use crate::{Event, Feature, Outcome, Refusal, State};

/// The `through` of an [`Event::IdentityMerged`] that adopts a version unchanged.
pub(super) const ADOPTED: u64 = 0;

/// Returns the events that merge the `versions` of the Region `from` into this Region's identities.
///
/// Versions from this Region itself are deletions that the operator's command has inferred from missing identities. They
/// count only if tombstones can be missing.
pub(crate) fn merge(state: &State, from: &Region, versions: &[IdentityUpdate]) -> Vec<Event> {
    if from == state.region() && state.has(Feature::PermanentTombstones) && !state.may_lack_tombstones() {
        return Vec::new();
    }
    // Each version is merged into the result of the previous one.
    let (mut state, mut events) = (state.clone(), Vec::new());
    for theirs in versions {
        for (update, through) in merge_one(&state, from, theirs) {
            let (from, update) = (from.clone(), Arc::new(update));
            let event = Event::IdentityMerged { from, update, through };
            super::evolve(&mut state, &event);
            events.push(event);
        }
    }
    events
}

/// Returns a checksum of the revisions of a staged merge, in any order.
pub fn revisions_checksum(revisions: impl IntoIterator<Item = u64>) -> u128 {
    let hash = |revision: u64| XxHash3_128::oneshot(&revision.to_le_bytes());
    revisions.into_iter().map(hash).fold(0, u128::wrapping_add)
}

/// Returns the events that stage one part of a merge.
pub(crate) fn stage_merge(from: &Region, versions: &[IdentityUpdate], is_first: bool) -> Vec<Event> {
    let discarded = is_first.then(|| Event::StagedIdentitiesDiscarded { from: from.clone() });
    let staged =
        versions.iter().map(|update| Event::IdentityStaged { from: from.clone(), update: Arc::new(update.clone()) });
    discarded.into_iter().chain(staged).collect()
}

/// Decides the last step of a staged merge. Its event lists no versions, because they may not fit in a history row.
pub(crate) fn merge_staged(state: &State, from: &Region, checksum: u128) -> Outcome {
    let (staged, from) = (state.staging().versions_from(from), from.clone());
    if revisions_checksum(staged.iter().map(|update| update.revision)) != checksum {
        return Err(Refusal::MergeInterrupted { from });
    }
    Ok(vec![Event::StagedIdentitiesMerged { from }])
}

/// Merges the staged versions of the Region `from` into this Region's identities.
pub(crate) fn apply_staged_merge(state: &mut State, from: &Region) {
    let staged = catch_up::end(state, from).into_iter();
    let versions: Vec<_> = staged.map(Arc::unwrap_or_clone).collect();
    for event in merge(state, from, &versions) {
        super::evolve(state, &event);
    }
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
    if is_newer { vec![(theirs.clone(), ADOPTED)] } else { Vec::new() }
}
