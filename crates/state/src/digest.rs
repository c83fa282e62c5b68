//! The state digest, which nodes compare to check that their states are identical.
//!
//! The digest is the wrapping sum of the XXH3-128 hashes of all encoded rows. The order of changes therefore does not
//! matter, and a change rehashes only the rows that it touches. The digest detects nodes that have diverged because of
//! a fault. It is no defense against a deliberate collision.

use std::fmt;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

use crate::codec::encoding::with_encoded;
use crate::data::row::Row;

/// The hash seed, which is `keyrum-1` in ASCII. It is part of the format, because another seed changes every digest.
const SEED: u64 = 0x6b65_7972_756d_2d31;

/// The sum of the hashes of all rows of a state. It is displayed as 32 hex digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Digest(pub u128);

impl Digest {
    pub(crate) fn add(&mut self, row_hash: RowHash) {
        self.0 = self.0.wrapping_add(row_hash.to_u128());
    }

    pub(crate) fn subtract(&mut self, row_hash: RowHash) {
        self.0 = self.0.wrapping_sub(row_hash.to_u128());
    }
}

/// The hash that one row contributes to the digest. It is stored as two halves, because the alignment of a `u128` would
/// add padding to the values that cache it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RowHash([u64; 2]);

impl RowHash {
    /// Hashes a row. The encoding starts with the format version and the row's variant, so rows of different kinds or
    /// formats never have the same encoding.
    pub(crate) fn of(row: &Row) -> Self {
        if row.is_omitted() {
            return Self([0; 2]);
        }
        let hash = with_encoded(row, |bytes| XxHash3_128::oneshot_with_seed(SEED, bytes));
        Self([(hash >> 64) as u64, hash as u64])
    }

    fn to_u128(self) -> u128 {
        let [high, low] = self.0;
        u128::from(high) << 64 | u128::from(low)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({self})")
    }
}
