//! Delivers messages from one Region's log to another's, exactly once and in order. The messages carry multi-Region
//! keys and identities.

pub(crate) mod channel;
pub(crate) mod levels;
pub(crate) mod outbox;
