//! Parses the `[liveness]` table of a scenario file, which generated scenarios use for their liveness phase.

use std::time::Duration;

use serde::Deserialize;
use serde::de::{self, Deserializer};

use super::time;

/// The longest description that a key can have.
const WRITE_BYTES_MAX: usize = 8192;

/// A phase that lasts until the faults end, in which a simulation sends each node one write and one read per second. The
/// checks `served`, `delivery` and `log-size` then also apply under slow faults. The writes lengthen the log, which
/// distorts measurements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LivenessPhase {
    /// When the phase begins.
    #[serde(deserialize_with = "time")]
    pub at: Duration,
    /// How many bytes each write carries, up to 8192.
    #[serde(default, deserialize_with = "write_bytes")]
    pub write_bytes: usize,
}

fn write_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<usize, D::Error> {
    match usize::deserialize(deserializer)? {
        bytes @ ..=WRITE_BYTES_MAX => Ok(bytes),
        _ => Err(de::Error::custom(format!("`write_bytes` must be from 0 to {WRITE_BYTES_MAX}"))),
    }
}
