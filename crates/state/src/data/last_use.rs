//! When and how a key was last used.

use keyrum_types::{CryptographicOperation, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::data::key::KeyRef;

/// A successful cryptographic operation with a key.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastUse {
    /// The time of the operation, by the Region's clock.
    pub at: UnixMillis,
    /// What the key was used for.
    pub operation: CryptographicOperation,
    /// The API request ID, as the bytes of a UUID.
    pub request: [u8; 16],
}

/// A key together with its last use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUse {
    /// The account and ID of the key that was used.
    pub key: KeyRef,
    /// The key's last use that the reporting node knows of.
    pub last: LastUse,
}
