//! Words the cause of a failure, and its fix. `key_check` calls these modules for each request that succeeds in the
//! lost Region, but is not known to succeed in another one.
//!
//! `key` covers the key itself, `access` a principal's permissions, and `doubt` the requests that cannot be decided.

pub(crate) mod access;
pub(crate) mod doubt;
pub(crate) mod key;
