//! End-to-end tests of clusters that run one process per node: startup and shutdown, the failures that a cluster
//! survives, and the operations that it rejects.

mod addresses;
mod backups;
mod certs;
mod cli_output;
mod clock_jump;
mod containers;
mod copies;
mod dev_command;
mod diverged_state;
mod domain_key;
mod endpoint;
mod faults;
mod force_quorum;
mod history;
pub(crate) mod history_queries;
pub(crate) mod key_files;
mod key_stores;
mod lost_files;
mod lost_keys;
mod members;
#[cfg(target_os = "linux")]
mod ownership;
mod peers;
mod ready;
mod recipients;
pub(crate) mod released_data;
mod reset;
mod routing;
#[cfg(target_os = "linux")]
mod small_volume;
mod soak;
mod startup_errors;
mod stop;
mod tags;
mod thread_priorities;
mod upgrade;
