//! The plain data types that commands, events and rows consist of. Nothing in this module depends on the state.

pub(crate) mod caller;
pub(crate) mod catch_up;
pub(crate) mod channel;
pub(crate) mod domain_key;
pub(crate) mod family;
pub(crate) mod family_merge;
pub(crate) mod feature_level;
pub(crate) mod grant;
pub(crate) mod group;
pub(crate) mod identity;
pub(crate) mod import;
pub(crate) mod key;
pub(crate) mod key_store;
pub(crate) mod last_use;
pub(crate) mod managed_policy;
pub(crate) mod organization;
pub(crate) mod recovery;
pub(crate) mod rotation;
pub(crate) mod row;
pub(crate) mod stack;
pub(crate) mod stored_policy;
