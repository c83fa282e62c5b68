//! The rules that a higher feature level has superseded. Every log starts at level 1 and released logs must replay with
//! their original results, so none of this code may be changed or deleted.

pub(crate) mod authorization;
pub(crate) mod identity_merge;
pub(crate) mod partition;
pub(crate) mod replica_checks;
