//! The operations of KMS, STS and the tagging API, one module per family, and the types that their responses share.

pub(crate) mod agreement;
pub(crate) mod algorithm;
pub(crate) mod alias;
pub(crate) mod caller_identity;
pub(crate) mod custom_tags;
pub(crate) mod data_key_pair;
pub(crate) mod encryption;
pub(crate) mod grant;
pub(crate) mod import;
pub(crate) mod key_store;
pub(crate) mod key_use_checks;
pub(crate) mod last_use;
pub(crate) mod lifecycle;
pub(crate) mod mac;
mod managed_key;
pub(crate) mod metadata;
pub(crate) mod policy;
pub(crate) mod public_key;
pub(crate) mod replica_key;
pub(crate) mod rotation;
pub(crate) mod signing;
pub(crate) mod sts;
pub(crate) mod tag;
pub(crate) mod tagging;
