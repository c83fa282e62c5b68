//! Helper types for the state's maps: values with a cached hash, and indexes by date.

use std::sync::Arc;

use keyrum_types::UnixMillis;
use rpds::RedBlackTreeMapSync as Map;

use crate::KeyRef;
use crate::digest::RowHash;

/// A value together with the hash of its row. Large rows that are replaced often cache their hash, so that the previous
/// value does not have to be hashed again to subtract it from the digest.
#[derive(Clone)]
pub(super) struct Hashed<T> {
    pub(super) value: T,
    pub(super) hash: RowHash,
}

impl<T> Hashed<Arc<T>> {
    pub(super) fn inner(&self) -> &T {
        &self.value
    }
}

/// A set of keys, ordered by a date and then by key.
pub(super) type KeysByDate = Map<(UnixMillis, KeyRef), ()>;

/// Moves a key's index entry from the date `previous` to `date`. `None` means that the key has no entry.
pub(super) fn move_date(index: &mut KeysByDate, key: KeyRef, previous: Option<UnixMillis>, date: Option<UnixMillis>) {
    if previous == date {
        return;
    }
    if let Some(previous) = previous {
        index.remove_mut(&(previous, key));
    }
    if let Some(date) = date {
        index.insert_mut((date, key), ());
    }
}
