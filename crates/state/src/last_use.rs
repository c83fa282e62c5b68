//! When and how each key was last used, as GetKeyLastUsage tells.
//!
//! A use is no command: it would cost an entry a call. Each node remembers the last use of every key
//! that it answered for, and has those committed in batches (RecordKeyUses). The latest by the
//! Region's clock stays. A key with the id of one that is gone was never used by then.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::records::last_use::{KeyUse, LastUse};
use crate::records::row::Row;
use crate::{Event, Key, KeyRef, Outcome, State};

/// How many uses a RecordKeyUses records at most; it bounds the size of its outcome.
pub const KEY_USES_MAX: usize = 1024;

/// Takes what is news: of a key that exists, and later than what is known.
pub(crate) fn record(state: &State, uses: &[KeyUse]) -> Outcome {
    let mut news: BTreeMap<KeyRef, LastUse> = BTreeMap::new();
    for KeyUse { key, last } in uses.iter().take(KEY_USES_MAX) {
        let known = news.get(key).copied().or_else(|| state.last_use(*key));
        let present = state.key(*key);
        let of_this = |key: &Arc<Key>| !state.is_revised() || key.created <= last.at;
        if present.is_some_and(of_this) && known.is_none_or(|known| known.at < last.at) {
            news.insert(*key, *last);
        }
    }
    if news.is_empty() {
        return Ok(vec![]);
    }
    let uses = news.into_iter().map(|(key, last)| KeyUse { key, last });
    Ok(vec![Event::KeyUsesRecorded {
        uses: uses.collect(),
    }])
}

pub(crate) fn recorded(state: &mut State, uses: &[KeyUse]) {
    for &KeyUse { key, last } in uses {
        state.put(Row::LastUse { key, last });
    }
}
