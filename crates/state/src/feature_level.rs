//! Implements `RaiseFeatureLevel`, and lists the feature levels.
//!
//! The *feature level* is a replicated number that selects which rules the state machine uses. The effect of a logged
//! command may change only at a new level, so that old logs replay with their original results. Every log starts at
//! level 1, and the leader raises the level once all nodes report that they support the higher one.
//!
//! | Level | Rules from this level on |
//! |---|---|
//! | 1 | Every caller in the account that owns a key may use it. |
//! | 2, 3 | No changes. The logs of the first builds may contain these levels. |
//! | 4 | Policies, grants and identities are enforced. Proposals can carry a caller's details. |
//! | 5 | The domain key can be rotated. Secrets that are sealed under a retired version are rejected. |
//! | 6 | Several rules are corrected. The code of each checks [`REVISED_LEVEL`](crate::REVISED_LEVEL). |
//! | 7 | Custom key stores are supported. |
//! | 8 | Two Regions can resume their exchange of messages after one has lost part of its log. |
//! | 9 | The rules that [`ORGANIZATIONS_LEVEL`] lists apply. |
//! | 10 | The rules that [`RECOVERY_LEVEL`](crate::RECOVERY_LEVEL) lists apply. |
//! | 11 | The rules that [`REVOCATION_LEVEL`] lists apply. |
//! | 12 | Queued messages can be deferred, which moves them behind those of other keys. |
//! | 13 | The rules that [`IAM_LEVEL`](crate::IAM_LEVEL) lists apply. |
//! | 14 | The rules that [`ENFORCEMENT_LEVEL`] lists apply. |
//!
//! The proposer must check that every node supports a level. `decide` accepts any higher level, because a build that
//! rejected an unknown level would diverge from a build that knows it. Instead, a node stops if its build does not
//! support the state's level.

use crate::authorization::arn_partition;
use crate::records::row::Row;
use crate::{
    AUTHORIZATION_LEVEL, DELETED_IDENTITIES_MAX, ENFORCEMENT_LEVEL, Event, ORGANIZATIONS_LEVEL,
    Outcome, REVOCATION_LEVEL, Refusal, State, identity,
};

/// The maximum number of keys in one `ResendKeys` command. Each key is resent as a record with all of its material.
pub const RESEND_KEYS_MAX: usize = 64;

/// Decides `RaiseFeatureLevel`.
pub(crate) fn raise(state: &State, level: u32) -> Outcome {
    let current = state.feature_level();
    if level <= current {
        return Err(Refusal::FeatureLevelNotHigher { level: current });
    }
    let mut events = vec![Event::FeatureLevelRaised { level }];
    if current < REVOCATION_LEVEL && level >= REVOCATION_LEVEL {
        events.extend(identity::share_earlier_deletions(state));
    }
    Ok(events)
}

/// Sets the feature level, and migrates the stored data that the new level changes. A Region that goes directly from
/// its initial level to [`REVOCATION_LEVEL`] is new, and is marked as waiting for the cluster's identities.
pub(crate) fn set_level(state: &mut State, level: u32) {
    if state.feature_level() < ORGANIZATIONS_LEVEL && level >= ORGANIZATIONS_LEVEL {
        arn_partition::migrate(state);
    }
    if state.feature_level() < AUTHORIZATION_LEVEL && level >= REVOCATION_LEVEL {
        state.put(Row::NewRegion);
    }
    // Below `REVOCATION_LEVEL`, only the home kept tombstones. Later ones could be discarded, also in a lost part of the log.
    let may_lack_tombstones = state.feature_level() < REVOCATION_LEVEL
        && state.identity_replication().is_some()
        || state.identity_table().deleted_count() >= DELETED_IDENTITIES_MAX
        || state.awaits_reconciliation();
    if state.feature_level() < ENFORCEMENT_LEVEL
        && level >= ENFORCEMENT_LEVEL
        && may_lack_tombstones
    {
        state.put(Row::IncompleteTombstones);
    }
    state.edit_registers(|registers| registers.feature_level = level);
}
