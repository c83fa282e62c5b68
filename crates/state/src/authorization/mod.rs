//! Authorizes callers against the key policies, grants and identities in the state. The checks start in `access`, and
//! `keyrum-authz` evaluates the policies.

pub(crate) mod access;
mod arn_partition;
#[cfg(test)]
mod arn_tests;
mod binding;
pub(crate) mod condition_keys;
pub(crate) mod control_policies;
pub(crate) mod fallback;
pub(crate) mod grant_lookup;
mod misspelling;
pub(crate) mod resolved_caller;
pub(crate) mod revisions;
pub(crate) mod trace;
