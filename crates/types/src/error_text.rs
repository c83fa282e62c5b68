//! The phrases that tell errors of one name apart, such as Keyrum's three kinds of `KMSInternalException`. The names
//! are AWS's and have no subtypes, so the server and the lab share these.

/// Part of the message if a known condition, such as a missing quorum, kept the request from being executed.
pub const NOTHING_CHANGED: &str = "Nothing was changed";

/// The start of the message if the node has stopped itself.
pub const NODE_STOPPED: &str = "This node cannot serve the request";

/// The whole message if only the node's log has the cause.
pub const UNEXPLAINED: &str = "An internal error occurred. See the node's log for details.";

/// Part of the message if a write was rejected because another Region might not understand it before its upgrade.
pub const LEVEL_UNCONFIRMED: &str = "has not confirmed that level";
