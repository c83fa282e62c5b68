//! Assembles one node from a topology file and a data directory: its store, Raft group, KMS service and HTTP servers.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod assembly;
pub mod data;
pub mod deployment;
pub mod fault_rules;
pub mod files;
pub mod key_stores;
pub mod parse_errors;
pub mod ports;
pub mod topology;
