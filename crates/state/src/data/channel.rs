//! The message counters of a channel between two Regions.

use serde::{Deserialize, Serialize};

/// One Region's counters for the messages that it exchanges with another Region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    /// The sequence number of the last message that was queued for the other Region.
    pub sent: u64,
    /// The sequence number up to which the other Region has acknowledged this Region's messages.
    pub delivered: u64,
    /// The sequence number of the last message from the other Region that this Region applied.
    pub cursor: u64,
}
