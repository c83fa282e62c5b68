//! Identities: declared accounts, their users and roles, and the keys that sessions are sealed with.
//!
//! They are global. Only the log of their home Region changes them ([`changes`]), and the other Regions receive copies
//! ([`replication`]). After the loss of a log or a Region, the newest copies are merged back ([`merge`]).
//!
//! Below [`crate::AUTHORIZATION_LEVEL`] there are none.

mod changes;
mod form;
mod merge;
mod replication;

pub use changes::{
    ACCESS_KEYS_MAX, ACCOUNTS_MAX, DELETED_IDENTITIES_MAX, ROLES_PER_ACCOUNT_MAX, SESSION_KEYS_MAX,
    USERS_PER_ACCOUNT_MAX,
};
pub(crate) use changes::{delete, put, share};
pub use form::{
    BOUNDARY_CHARS_MAX, POLICIES_CHARS_MAX, SESSION_SECONDS_MAX, SESSION_SECONDS_MIN,
    TRUST_CHARS_MAX,
};
pub(crate) use merge::{contents_hash, merge};
pub(crate) use replication::{evolve, hear, resend, share_earlier_deletions};
