//! Identities: the declared accounts, users, roles, managed policies, the organization and the keys that encrypt
//! session tokens.
//!
//! Identities are global. Only the log of their *home Region*, which is the cluster's first Region, changes them
//! ([`changes`]). The other Regions receive copies ([`replication`]), a whole revision at a time ([`catch_up`]). After
//! the loss of a log or a Region, the newest copies are adopted ([`mod@merge`]).
//!
//! There are no identities below `Feature::Authorization`.

mod aws_policies;
pub(crate) mod catch_up;
mod changes;
mod merge;
mod replication;
mod validation;

pub use aws_policies::{AwsPolicy, aws_policies};
pub(crate) use aws_policies::{aws_policy_document, evaluated_aws_policy};
pub(crate) use changes::next_revision;
pub use changes::{
    ACCESS_KEYS_MAX, ACCOUNTS_MAX, DELETED_IDENTITIES_MAX, ROLES_PER_ACCOUNT_MAX, SESSION_KEYS_MAX,
    USERS_PER_ACCOUNT_MAX,
};
pub(crate) use changes::{change, delete, put, seed, share};
pub use merge::revisions_checksum;
pub(crate) use merge::{apply_staged_merge, merge, merge_staged, stage_merge};
pub(crate) use replication::{evolve, receive_update, request_full_copy, resend, share_earlier_deletions};
pub use validation::{
    BOUNDARY_CHARS_MAX, POLICIES_CHARS_MAX, POLICY_VERSIONS_MAX, SESSION_SECONDS_MAX, SESSION_SECONDS_MIN,
    TRUST_CHARS_MAX, UNIT_DEPTH_MAX, check_organization, policy_length,
};
