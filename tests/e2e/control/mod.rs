//! End-to-end tests of the control plane: the contract that every run mode must fulfill, and the access checks of the
//! HTTP control API.

mod command_line;
mod contract;
mod controlled_cluster;
mod decisions;
mod deployment;
mod deterministic;
mod discovery;
mod feed;
mod gitignore;
mod http;
mod overload;
mod project;
mod reports;
mod reruns;
#[cfg(target_os = "linux")]
mod supervisor;
mod test_protocol;
