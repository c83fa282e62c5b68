//! Rebuilds a state, or a part of it, from a *history*, the stored list of a Region's events. This lets an operator's
//! command verify the history against the live state, or show a key as it was in the past.

use keyrum_types::{Region, UnixMillis};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

use crate::codec::encoding::with_encoded;
use crate::data::row::{Registers, Row};
use crate::digest::RowHash;
use crate::{Digest, Event, KeyRef, State, evolve};

/// A state that is being rebuilt from events.
pub struct Replay {
    state: State,
    scope: Scope,
}

/// The part of the state that a replay rebuilds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Everything,
    NewKeys,
    Key(KeyRef),
}

/// An event refers to something that no earlier event created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it changes {0}, which no earlier entry created")]
pub struct ReplayError(String);

/// Digests of the parts of a state that are determined by events, for comparing a replay with the live state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayDigests {
    /// The state digest without the clock's base and the request deduplication table, which change without events.
    pub contents: Digest,
    /// For each key in ascending order, a hash of the properties that [`Replay::of_new_keys`] rebuilds.
    pub keys: Vec<(KeyRef, u64)>,
}

impl Replay {
    /// Starts a replay of a Region's whole history.
    pub fn of_region(region: Region) -> Self {
        Self::from_state(State::new(region))
    }

    /// Starts a replay of all events that follow a complete state.
    pub fn from_state(state: State) -> Self {
        Self { state, scope: Scope::Everything }
    }

    /// Starts a replay in the middle of a history, which rebuilds the keys that are created from there on: their
    /// metadata, policies, tags, aliases, grants and rotation. `level` is the Region's feature level.
    pub fn of_new_keys(region: Region, level: u32) -> Self {
        let mut state = State::new(region);
        evolve(&mut state, &Event::FeatureLevelRaised { level });
        Self { state, scope: Scope::NewKeys }
    }

    /// Starts a replay like [`of_new_keys`](Self::of_new_keys) that rebuilds only one key.
    pub fn of_key(region: Region, level: u32, key: KeyRef) -> Self {
        Self { scope: Scope::Key(key), ..Self::of_new_keys(region, level) }
    }

    /// Applies the next event. Only a replay of a whole history can fail.
    pub fn add(&mut self, event: &Event) -> Result<(), ReplayError> {
        let is_known = |key: &KeyRef| self.state.key(*key).is_some();
        let is_full_replay = self.scope == Scope::Everything;

        // Choose the event to apply. A partial replay returns early for events that do not concern its keys.
        let event = match event {
            Event::FeatureLevelRaised { .. } => event,
            Event::KeyCreated { key } | Event::KeyReplicated { key, .. } => match self.scope {
                Scope::Key(only) if only != key.reference() => return Ok(()),
                _ => event,
            },
            // These concern several keys, or keys that no longer exist.
            Event::KeyUsesRecorded { .. } | Event::MessagesSent { .. } | Event::BackingKeyCleanupFinished { .. } => {
                if !is_full_replay {
                    return Ok(());
                }
                event
            }
            // A replay of a whole history must already know every alias and key that an event changes.
            Event::AliasUpdated { alias, target, .. }
                if is_full_replay && self.state.alias(target.account, alias).is_none() =>
            {
                return Err(ReplayError(alias.to_string()));
            }
            _ if is_full_replay => match event.keys().iter().find(|key| !is_known(key)) {
                Some(key) => return Err(ReplayError(format!("key {}", key.id))),
                None => event,
            },
            // The remaining arms are for partial replays. An alias that moves into the replayed keys counts as created,
            // and one that moves out of them as deleted.
            Event::AliasUpdated { alias, previous, target, at } if is_known(target) && !is_known(previous) => {
                &Event::AliasCreated { alias: alias.clone(), target: *target, at: *at }
            }
            Event::AliasUpdated { alias, previous, target, .. } if is_known(previous) && !is_known(target) => {
                &Event::AliasDeleted { account: previous.account, alias: alias.clone(), target: *previous }
            }
            _ if event.keys().iter().any(is_known) => event,
            _ => return Ok(()),
        };

        evolve(&mut self.state, event);
        Ok(())
    }

    /// Returns the state so far.
    pub fn state(&self) -> &State {
        &self.state
    }
}

impl State {
    /// Returns the digests that a replay of this state's history must reproduce. This reads every key.
    pub fn replay_digests(&self) -> ReplayDigests {
        // The digest is the sum of the hashes of all rows, so rows can be swapped out of it. Replace the row of
        // Region-wide values with one whose clock base is 0, and subtract the rows of the deduplication table.
        let mut contents = self.digest();
        let registers = self.registers().clone();
        contents.add(RowHash::of(&Row::Registers(Registers { clock_base: UnixMillis(0), ..registers.clone() })));
        contents.subtract(RowHash::of(&Row::Registers(registers)));
        for (&node, &window) in self.dedup_windows() {
            contents.subtract(RowHash::of(&Row::DedupWindow { node, window }));
            for (sequence, outcome) in self.recorded_outcomes(node) {
                contents.subtract(RowHash::of(&Row::RequestOutcome { node, sequence, outcome: outcome.clone() }));
            }
        }

        let keys = self.all_keys().map(|key| {
            let key_ref = key.reference();
            // Only the IDs count, because rotating the Region's root key re-encrypts the bytes through an event that a
            // partial replay skips.
            let materials: Vec<_> = key.materials.iter().map(|material| material.id).collect();
            let aliases: Vec<_> = self.aliases_of(key_ref, None).map(|(alias, row)| (alias, row.updated)).collect();
            let grants: Vec<_> = self.grants_on(key_ref, None).collect();
            let rotation = self.rotation(key_ref).map(|rotation| (rotation.automatic, &rotation.rotations));
            let key_type = (key.spec, key.usage, key.origin, key.multi_region, key.created);
            let settings = (key.state, key.deletion, &key.description, &key.policy, &key.tags);
            let properties = (key_type, settings, materials, aliases, grants, rotation);
            (key_ref, with_encoded(&properties, XxHash3_128::oneshot) as u64)
        });
        ReplayDigests { contents, keys: keys.collect() }
    }
}
