//! Adapts the openraft library to Keyrum: its types, their encoding, its log storage and its async runtime.

pub(crate) mod format;
pub(crate) mod log_storage;
pub(crate) mod monitor;
pub(crate) mod pending_writes;
pub(crate) mod purges;
pub(crate) mod runtime;
#[cfg(test)]
mod storage_tests;
pub(crate) mod types;
