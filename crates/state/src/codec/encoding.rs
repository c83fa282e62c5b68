//! The format version and the serialization functions that are shared by the codec and the state digest.

use std::cell::Cell;

use keyrum_types::binary;
use serde::Serialize;

/// The format version of all values, except proposals that carry caller details.
pub const FORMAT_VERSION: u8 = 1;

/// The most capacity that the buffer of [`with_encoded`] keeps between calls, in bytes.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// Encodes a value into a reused thread-local buffer, and passes the bytes to `consume`. This avoids an allocation in
/// code that runs many times per command, such as hashing a row.
pub(crate) fn with_encoded<T: Serialize, R>(value: &T, consume: impl FnOnce(&[u8]) -> R) -> R {
    thread_local! {
        static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    }
    let mut bytes = BUFFER.take();
    bytes.clear();
    bytes.push(FORMAT_VERSION);
    append(&mut bytes, value);
    let result = consume(&bytes);
    // Large values are rare, so their memory is released.
    bytes.shrink_to(BUFFER_BYTES_MAX);
    BUFFER.set(bytes);
    result
}

pub(super) fn append<T: Serialize>(bytes: &mut Vec<u8>, value: &T) {
    binary::append(bytes, value);
}
