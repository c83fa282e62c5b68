//! The feature levels that rules in several modules depend on. A Region's *feature level* is a replicated number that
//! selects the version of the state machine's rules. `crate::feature_level` lists all levels.

/// The level from which policies, grants and identities are enforced.
pub const AUTHORIZATION_LEVEL: u32 = 4;

/// The level that corrects several earlier rules. Below it, each incorrect rule still applies, because old logs must
/// replay with their original results.
pub const REVISED_LEVEL: u32 = 6;

/// The level from which a Region that lost part of its log can rejoin the other Regions.
pub const REUNION_LEVEL: u32 = 8;

/// The level that adds organizations, sessions of undeclared roles and keys that are created with imported material.
/// It also rejects key policies that test the key's tags or aliases, and corrects two partitions.
pub const ORGANIZATIONS_LEVEL: u32 = 9;

/// The level that adds the recovery steps: diverged multi-Region keys can be reconciled, and Regions can be removed.
/// From this level on, a multi-Region key also keeps material that a newer update from its primary does not list.
pub const RECOVERY_LEVEL: u32 = 10;

/// The level at which every Region remembers deleted identities, a Region records that it has lost part of its log, and
/// identities are merged by revision instead of being overwritten. A new Region also waits for the identities.
pub const REVOCATION_LEVEL: u32 = 11;

/// The level from which a Region can defer a key's queued messages, so that they do not delay those of other keys.
pub const DEFERRAL_LEVEL: u32 = 12;

/// The level that adds the IAM API's identities, and stores policies as AWS does: normalized, checked more strictly, and
/// with declared users and roles bound to their unique IDs, in grants too.
pub const IAM_LEVEL: u32 = 13;

/// The level from which a deleted user, role or access key is remembered for good and never falls back to a root user,
/// and accounts can be enforced. It also evaluates the AWS managed policies that deny, and corrects `NotPrincipal` for
/// callers with a permissions boundary. After a log loss, identities cannot be changed until the Region is reconciled.
pub const ENFORCEMENT_LEVEL: u32 = 14;
