//! Records when and how each key was last used, for GetKeyLastUsage.
//!
//! A use is not a command, because that would cost one log entry per request. Instead, each node remembers the last use
//! of every key that it served, and commits these in batches with `RecordKeyUses`. The state keeps the latest use by
//! the Region's clock. A use from before a key's creation is ignored, because it belongs to a deleted key with the same
//! ID.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::data::last_use::{KeyUse, LastUse};
use crate::data::row::Row;
use crate::{Event, Feature, Key, KeyRef, Outcome, State};

/// The maximum number of uses that one `RecordKeyUses` command records. It bounds the size of the outcome.
pub const KEY_USES_MAX: usize = 1024;

/// Decides `RecordKeyUses`. A use is recorded only if its key exists and it is later than the key's recorded use.
pub(crate) fn record(state: &State, uses: &[KeyUse]) -> Outcome {
    let mut newer_uses: BTreeMap<KeyRef, LastUse> = BTreeMap::new();
    for KeyUse { key, last } in uses.iter().take(KEY_USES_MAX) {
        let known = newer_uses.get(key).copied().or_else(|| state.last_use(*key));
        let existing = state.key(*key);
        let is_after_creation = |key: &Arc<Key>| !state.has(Feature::UseAfterCreation) || key.created <= last.at;
        if existing.is_some_and(is_after_creation) && known.is_none_or(|known| known.at < last.at) {
            newer_uses.insert(*key, *last);
        }
    }
    if newer_uses.is_empty() {
        return Ok(vec![]);
    }
    let uses = newer_uses.into_iter().map(|(key, last)| KeyUse { key, last });
    Ok(vec![Event::KeyUsesRecorded { uses: uses.collect() }])
}

/// Applies [`Event::KeyUsesRecorded`].
pub(crate) fn store_uses(state: &mut State, uses: &[KeyUse]) {
    for &KeyUse { key, last } in uses {
        state.put(Row::LastUse { key, last });
    }
}
