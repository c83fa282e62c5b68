//! Identities: declared accounts, their users and roles, and the keys that sessions are sealed with.
//!
//! They are global. One Region's log, the first one's, changes them ([`changes`]); the others take
//! what it tells them. A record travels whole, and a newer one replaces an older one that waits, so a
//! Region that was cut off for long is sent the newest of each and nothing else.
//!
//! Below [`crate::AUTHORIZATION_LEVEL`] there are none.

mod changes;
mod form;

pub use changes::{
    ACCESS_KEYS_MAX, ACCOUNTS_MAX, DELETED_IDENTITIES_MAX, ROLES_PER_ACCOUNT_MAX, SESSION_KEYS_MAX,
    USERS_PER_ACCOUNT_MAX,
};
pub(crate) use changes::{delete, evolve, hear, put, share, tell_again};
pub use form::{
    BOUNDARY_CHARS_MAX, POLICIES_CHARS_MAX, SESSION_SECONDS_MAX, SESSION_SECONDS_MIN,
    TRUST_CHARS_MAX,
};
