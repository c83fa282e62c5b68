//! The public identifier of a domain key (a Region's root key), or of one of its versions.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Identifies a domain key without revealing it. It has 8 bytes, written as 16 hex digits.
///
/// A node stores the fingerprint with its data, to distinguish a wrong domain key from corrupt material.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(pub [u8; 8]);

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", base16ct::HexDisplay(&self.0))
    }
}

/// The text is not 16 lower-case hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid domain key fingerprint: expected 16 lower-case hex digits")]
pub struct InvalidFingerprint;

impl FromStr for Fingerprint {
    type Err = InvalidFingerprint;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = u64::from_str_radix(text, 16).map_err(|_| InvalidFingerprint)?;
        let fingerprint = Self(number.to_be_bytes());
        // Accept only the canonical form: no sign, no upper-case digits, and no omitted leading zeros.
        if fingerprint.to_string() == text { Ok(fingerprint) } else { Err(InvalidFingerprint) }
    }
}
