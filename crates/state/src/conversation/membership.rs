//! The founding of a family and the end of a member, which depend on the Region's state.

use std::sync::Arc;

use keyrum_types::UnixMillis;
use twox_hash::XxHash3_128;

use crate::codec::encoding::encoded;
use crate::contents::State;
use crate::records::family::{Entry, Family, Message, PRIMACY_BITS, Stamp, Transit, held};
use crate::records::key::{Key, KeyRef};
use crate::rotation_steps::rotation_of;

impl Stamp {
    /// The first of a primary's family. No other family has it: a Region has one key of an id at a time,
    /// and makes the next one later.
    fn first_of(state: &State, key: &Key) -> Self {
        let name = (state.region(), key.created, key.reference());
        let hash = encoded(&name, XxHash3_128::oneshot);
        // Never 0, which stands for all families that have no name.
        let family = (hash as u64 >> PRIMACY_BITS).max(1);
        Self {
            epoch: family << PRIMACY_BITS | 1,
            version: 1,
        }
    }
}

impl Family {
    /// The family of a primary that has no replica yet.
    pub(crate) fn founded(state: &State, key: &Key) -> Self {
        let stamp = match state.is_revised() {
            true => Stamp::first_of(state, key),
            false => Stamp {
                epoch: 1,
                version: 1,
            },
        };
        let own = Entry {
            incarnation: stamp,
            confirmed: held(key, &rotation_of(state, key.reference())),
            initial: None,
        };
        Self {
            stamp,
            primary: state.region().clone(),
            roster: Arc::new([(state.region().clone(), own)].into()),
            incarnation: stamp,
            transit: Transit::Settled,
            refused: None,
            wait_days: None,
        }
    }
}

impl Message {
    /// That a member is really deleted, for its primary. It says when, since the primary's own wait
    /// must not begin before that, and each Region has a clock of its own.
    pub(crate) fn end(state: &State, key: KeyRef, incarnation: Stamp, at: UnixMillis) -> Self {
        match state.is_revised() {
            true => Self::Ended {
                key,
                incarnation,
                at,
            },
            false => Self::Tombstone { key, incarnation },
        }
    }
}
