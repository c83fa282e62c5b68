//! Explains why a KMS request would stop working if a Region were lost, and how to fix that.
//!
//! - `key`: the key is the cause, for example because it has no replica, or its replica is disabled or lacks an alias.
//! - `access`: the caller's permissions are the cause, for example because only the lost Region has its grant.
//! - `doubt`: the check cannot decide whether the request would succeed, for example because that depends on the VPC
//!   endpoint through which it would arrive.
//! - `standby`: another role can make the request in the surviving Region, and may be meant to.

pub(crate) mod access;
pub(crate) mod doubt;
pub(crate) mod key;
pub(crate) mod standby;
