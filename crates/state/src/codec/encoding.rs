//! The format version and the serialization that records and the digest share.

use std::cell::Cell;

use keyrum_types::record;
use serde::Serialize;

/// The format of every record but some proposals.
pub const FORMAT_VERSION: u8 = 1;

/// How much room [`encoded`] keeps.
const ROOM_BYTES_MAX: usize = 64 << 10;

/// Shows a record's bytes to somebody who keeps none of them: without room of their own, for what is done
/// many times in a command.
pub(crate) fn encoded<T: Serialize, R>(record: &T, show: impl FnOnce(&[u8]) -> R) -> R {
    thread_local! {
        static ROOM: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    }
    let mut bytes = ROOM.take();
    bytes.clear();
    bytes.push(FORMAT_VERSION);
    append(&mut bytes, record);
    let shown = show(&bytes);
    // A large one is rare, and not kept.
    bytes.shrink_to(ROOM_BYTES_MAX);
    ROOM.set(bytes);
    shown
}

pub(super) fn append<T: Serialize>(bytes: &mut Vec<u8>, record: &T) {
    record::append(bytes, record);
}
