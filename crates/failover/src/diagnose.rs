//! Words the cause of a failure, and its fix. `key` covers the key itself, and `access` a principal's permissions.

pub(crate) mod access;
pub(crate) mod doubt;
pub(crate) mod key;
