//! Integration tests of the `state` crate, which check its guarantees through its public API.

mod catch_up;
mod control_policies;
mod feature_level_fifteen;
mod feature_level_nine;
mod generate;
mod golden_log;
mod identity_cluster;
mod identity_recovery;
mod identity_replication;
mod limits;
mod message_levels;
mod multi_region_imports;
mod properties;
mod revocations;
mod script;
mod transcripts;
