//! Creates a family for a primary key, and the message that reports a member's deletion. Both depend on the Region's
//! feature level, so they cannot be in `data`.
//!
//! [`Family`](crate::Family) defines the terms for a multi-Region key.

use std::sync::Arc;

use keyrum_types::UnixMillis;
use twox_hash::XxHash3_128;

use crate::Feature;
use crate::codec::encoding::with_encoded;
use crate::data::family::{Family, Message, PRIMARY_NUMBER_BITS, RosterEntry, Stamp, Transition, held_material_ids};
use crate::data::key::{Key, KeyRef};
use crate::operations::rotation_steps::rotation_of;
use crate::state::State;

impl Stamp {
    /// Returns the first stamp of a primary's family. The upper bits of its epoch are the *family ID*, and the lower
    /// bits count the family's primaries from 1.
    ///
    /// The family ID is a hash of the Region, the key and the creation time. No other family shares these, because a
    /// Region has only one key with an ID at a time, and creates the next one later.
    fn initial(state: &State, key: &Key) -> Self {
        let hash_input = (state.region(), key.created, key.reference());
        let hash = with_encoded(&hash_input, XxHash3_128::oneshot);
        // The ID 0 is reserved for the families that were created below `Feature::FamilyIds`.
        let family_id = (hash as u64 >> PRIMARY_NUMBER_BITS).max(1);
        Self { epoch: family_id << PRIMARY_NUMBER_BITS | 1, version: 1 }
    }
}

impl Family {
    /// Returns the family of a primary that has no replica yet.
    pub(crate) fn without_replicas(state: &State, key: &Key) -> Self {
        let stamp =
            if state.has(Feature::FamilyIds) { Stamp::initial(state, key) } else { Stamp { epoch: 1, version: 1 } };
        let own_entry = RosterEntry {
            incarnation: stamp,
            confirmed: held_material_ids(key, &rotation_of(state, key.reference())),
            initial_settings: None,
        };
        Self {
            stamp,
            primary: state.region().clone(),
            roster: Arc::new([(state.region().clone(), own_entry)].into()),
            incarnation: stamp,
            transition: Transition::Settled,
            rejected_move: None,
            wait_days: None,
        }
    }
}

impl Message {
    /// Returns the message that reports a replica's deletion to its primary.
    ///
    /// From [`Feature::DatedTombstones`] on, this is `Ended`, which includes the time, because the Regions' clocks can
    /// differ and the primary's waiting period must not start before the deletion. The older `Tombstone` has no time.
    pub(crate) fn replica_deleted(state: &State, key: KeyRef, incarnation: Stamp, at: UnixMillis) -> Self {
        if state.has(Feature::DatedTombstones) {
            Self::Ended { key, incarnation, at }
        } else {
            Self::Tombstone { key, incarnation }
        }
    }
}
