//! The individual benchmarks. Each module's comment names its benchmark on the command line, and states the
//! question that it measures and an estimate made beforehand.

pub(crate) mod backup;
pub(crate) mod create_key;
pub(crate) mod dev;
pub(crate) mod encrypt;
pub(crate) mod endpoint;
pub(crate) mod failover;
pub(crate) mod failover_check;
pub(crate) mod handover;
pub(crate) mod history;
pub(crate) mod instructions;
pub(crate) mod large_account;
pub(crate) mod many_keys;
pub(crate) mod multi_region;
pub(crate) mod other_emulators;
pub(crate) mod security_overhead;
mod service_calls;
pub(crate) mod sim;
mod sim_search;
mod slow_leader;
mod tagged_keys;
pub(crate) mod test_fixture;
mod waiting_writes;
