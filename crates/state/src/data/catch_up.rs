//! The message numbers from which a Region knows when it has a complete revision of the identities; see
//! `identity::catch_up`.

use serde::{Deserialize, Serialize};

/// The identity messages in the outbox from which a batch was taken.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityBacklog {
    /// The number of the last one.
    pub last: u64,
    /// The number of the first one, if together they carry every identity and tombstone.
    pub full_copy_from: Option<u64>,
}

/// The range of a channel's messages whose identity versions take effect together.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatchUp {
    /// The channel's cursor when the catch-up began.
    pub(crate) after: u64,
    /// The number of the message that completes it.
    pub(crate) through: u64,
}
