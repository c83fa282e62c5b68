//! The record of a key's last use.

use keyrum_types::{CryptographicOperation, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::records::key::KeyRef;

/// A successful cryptographic call.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastUse {
    /// When, by the Region's clock.
    pub at: UnixMillis,
    /// Which operation.
    pub operation: CryptographicOperation,
    /// The id of the request, a UUID's bytes.
    pub request: [u8; 16],
}

/// One key's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUse {
    /// Which key.
    pub key: KeyRef,
    /// Its last use that one node knows of.
    pub last: LastUse,
}
