//! Which rules hold: RaiseFeatureLevel.
//!
//! | level | since then |
//! |---|---|
//! | 1 | the first: a key answers to every caller of the account that owns it |
//! | 2, 3 | the same: logs of the first builds may have raised to them |
//! | 4 | policies, grants and identities decide; proposals may carry a caller's details |
//! | 5 | the domain key can be rotated; what is sealed under a retired version is refused |
//! | 6 | rules that were wrong before: [`REVISED_LEVEL`](crate::REVISED_LEVEL) is asked wherever one of them is |
//! | 7 | there are custom key stores |
//! | 8 | Regions can go on with each other after one has lost a part of its log |
//! | 9 | the rules that [`ORGANIZATIONS_LEVEL`] lists |
//! | 10 | the rules that [`RECOVERY_LEVEL`](crate::RECOVERY_LEVEL) lists |
//! | 11 | the rules that [`REVOCATION_LEVEL`] lists |
//!
//! Whether every member supports a level is for the proposer to know. `decide` takes any higher
//! level, since a build that refused what it does not know would differ from one that does; a
//! node whose build supports less than the level the state then has must stop.

use crate::records::row::Row;
use crate::{
    AUTHORIZATION_LEVEL, Event, ORGANIZATIONS_LEVEL, Outcome, REVOCATION_LEVEL, Refusal, State,
    identity, partition,
};

/// How many keys another Region is told of again by one command: each is a record with its material.
pub const TOLD_AGAIN_MAX: usize = 64;

pub(crate) fn raise(state: &State, level: u32) -> Outcome {
    let present = state.feature_level();
    if level <= present {
        return Err(Refusal::FeatureLevelNotHigher { level: present });
    }
    let mut events = vec![Event::FeatureLevelRaised { level }];
    if present < REVOCATION_LEVEL && level >= REVOCATION_LEVEL {
        events.extend(identity::share_earlier_deletions(state));
    }
    Ok(events)
}

pub(crate) fn raised(state: &mut State, level: u32) {
    if state.feature_level() < ORGANIZATIONS_LEVEL && level >= ORGANIZATIONS_LEVEL {
        partition::migrate(state);
    }
    if state.feature_level() < AUTHORIZATION_LEVEL && level >= REVOCATION_LEVEL {
        state.put(Row::NewRegion);
    }
    state.edit_registers(|registers| registers.feature_level = level);
}
