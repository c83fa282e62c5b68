//! The feature levels that rules in several modules depend on; `crate::feature` lists all levels.

/// From which level on policies, grants and identities decide.
pub const AUTHORIZATION_LEVEL: u32 = 4;

/// From which level on the rules hold that correct earlier ones. Below it each wrong rule stays as it
/// was, since logs of its time are replayed by it.
pub const REVISED_LEVEL: u32 = 6;

/// From which level on a Region can go on with another one that knows more of it than it does itself.
pub const REUNION_LEVEL: u32 = 8;

/// The level that adds organizations, sessions of undeclared roles and keys that are created with imported material.
/// It also rejects key policies that test the key's tags or aliases, and corrects two partitions.
pub const ORGANIZATIONS_LEVEL: u32 = 9;

/// The level that adds the recovery steps: families can be reconciled, and Regions can be removed. From this level on,
/// a member also keeps material that a newer record does not name.
pub const RECOVERY_LEVEL: u32 = 10;

/// The level at which every Region remembers deleted identities, a Region records that it has lost part of its log, and
/// identities are merged by revision instead of being overwritten. A new Region also waits for the identities.
pub const REVOCATION_LEVEL: u32 = 11;
