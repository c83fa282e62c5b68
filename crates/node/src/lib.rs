//! One node, put together: its topology and its data folder, and from these a store, a group, a service and servers.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod assembly;
pub mod complaint;
pub mod data;
pub mod files;
pub mod key_stores;
pub mod output;
pub mod ports;
pub mod progress;
pub mod topology;
