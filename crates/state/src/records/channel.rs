//! The message counters of a channel between two Regions.

use serde::{Deserialize, Serialize};

/// How far two Regions have come with each other, in one Region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    /// The number of the last message written for the other Region.
    pub sent: u64,
    /// The other Region has taken all through this number.
    pub delivered: u64,
    /// The number of the other Region's last message taken here.
    pub cursor: u64,
}
