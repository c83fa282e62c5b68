//! Request ids, which are unique, have the format of a version 4 UUID, and are cheap to generate.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use hyper::body::Bytes;
use hyper::header::HeaderValue;
use keyrum_types::Entropy;

/// Identifies one request in its response and in audit records.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestUid([u8; 16]);

/// Generates the request ids of one connection. It draws random bytes once, and then increments them.
pub(super) struct UidSource {
    random: [u8; 16],
    count: AtomicU64,
}

impl UidSource {
    pub(super) fn new(entropy: &dyn Entropy) -> Self {
        let mut random = [0; 16];
        entropy.fill(&mut random);
        Self { random, count: AtomicU64::new(0) }
    }

    pub(super) fn next(&self) -> RequestUid {
        let count = self.count.fetch_add(1, Ordering::Relaxed);
        let (high, low) = self.random.split_at(8);
        let low = u64::from_be_bytes(low.try_into().expect("the second half of 16 bytes has 8 bytes"));
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(high);
        // The UUID variant overwrites the top two bits, which is safe because no connection serves 2^62 requests.
        bytes[8..].copy_from_slice(&low.wrapping_add(count).to_be_bytes());
        // Set the UUID version (4) and variant bits.
        bytes[6] = (bytes[6] & 0x0f) | 0x40;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;
        RequestUid(bytes)
    }
}

impl RequestUid {
    /// Creates an id from its bytes.
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the id's bytes.
    pub fn bytes(self) -> [u8; 16] {
        self.0
    }

    /// Returns the id as ASCII hex digits and hyphens.
    pub fn text(self) -> [u8; 36] {
        const HEX: &[u8; 16] = b"0123456789abcdef";
        let mut text = [b'-'; 36];
        let mut at = 0;
        for (position, byte) in self.0.iter().enumerate() {
            // Skip the hyphen before each group of a UUID.
            if matches!(position, 4 | 6 | 8 | 10) {
                at += 1;
            }
            text[at] = HEX[usize::from(byte >> 4)];
            text[at + 1] = HEX[usize::from(byte & 15)];
            at += 2;
        }
        text
    }

    pub(super) fn header(self) -> HeaderValue {
        HeaderValue::from_maybe_shared(Bytes::copy_from_slice(&self.text()))
            .expect("hex digits and hyphens are valid in a header value")
    }
}

impl fmt::Display for RequestUid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.text()).expect("hex digits and hyphens are ASCII"))
    }
}

impl fmt::Debug for RequestUid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RequestUid({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Ones;

    impl Entropy for Ones {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(0xff);
        }
    }

    /// Catches ids that repeat on a connection or do not have the form of a version 4 UUID.
    #[test]
    fn ids_are_uuids_and_differ() {
        let source = UidSource::new(&Ones);
        assert_eq!(source.next().to_string(), "ffffffff-ffff-4fff-bfff-ffffffffffff");
        assert_eq!(source.next().to_string(), "ffffffff-ffff-4fff-8000-000000000000");
        assert_eq!(source.next().to_string(), "ffffffff-ffff-4fff-8000-000000000001");
    }
}
