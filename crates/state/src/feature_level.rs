//! Implements `RaiseFeatureLevel`. [`Feature`] lists the rules of each level.
//!
//! The leader raises the level once all nodes report that they support the higher one.
//!
//! The proposer must check that every node supports a level. `decide` accepts any higher level, because a build that
//! rejected an unknown level would diverge from a build that knows it. Instead, a node stops if its build does not
//! support the state's level.

use crate::data::row::Row;
use crate::{DELETED_IDENTITIES_MAX, Event, Feature, Outcome, Refusal, State, identity, legacy};

/// The maximum number of keys in one `ResendKeys` command. Each key is resent as a definition with all of its material.
pub const RESEND_KEYS_MAX: usize = 64;

/// Decides `RaiseFeatureLevel`.
pub(crate) fn raise(state: &State, level: u32) -> Outcome {
    let current = state.feature_level();
    if level <= current {
        return Err(Refusal::FeatureLevelNotHigher { level: current });
    }
    let mut events = vec![Event::FeatureLevelRaised { level }];
    if is_gained(state, level, Feature::ReplicatedTombstones) {
        events.extend(identity::share_earlier_deletions(state));
    }
    Ok(events)
}

/// Returns whether raising the state's level to `level` introduces a rule.
fn is_gained(state: &State, level: u32, feature: Feature) -> bool {
    !state.has(feature) && feature.applies_at(level)
}

/// Sets the feature level, and migrates the stored data that the new level changes. A Region that goes directly from
/// its initial level to [`Feature::NewRegionWait`] is new, and is marked as waiting for the cluster's identities.
pub(crate) fn set_level(state: &mut State, level: u32) {
    if is_gained(state, level, Feature::IsoPartitions) {
        legacy::partition::migrate(state);
    }
    if !state.has(Feature::Authorization) && Feature::NewRegionWait.applies_at(level) {
        state.put(Row::NewRegion);
    }
    // At first, only the home kept tombstones. Later ones could be discarded, also in a lost part of the log.
    let may_lack_tombstones = !state.has(Feature::ReplicatedTombstones) && state.identity_replication().is_some()
        || state.identity_table().deleted_count() >= DELETED_IDENTITIES_MAX
        || state.awaits_reconciliation();
    if is_gained(state, level, Feature::PermanentTombstones) && may_lack_tombstones {
        state.put(Row::IncompleteTombstones);
    }
    let is_upgrade = state.has(Feature::Authorization);
    if is_upgrade && Feature::UpgradeTracking.applies_at(level) && state.upgraded_from().is_none() {
        state.put(Row::UpgradedFrom(state.feature_level()));
    }
    state.edit_registers(|registers| registers.feature_level = level);
}
