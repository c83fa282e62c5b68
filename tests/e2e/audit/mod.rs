//! End-to-end tests of audit records: each operation's record has the right fields, no record contains a secret, and no
//! record is lost.

mod all_operations;
mod crash;
mod recipients;
mod records;
mod required;
mod sessions;
pub(crate) mod trail;
