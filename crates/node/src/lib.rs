//! Assembles one node from a topology file and a data directory: its store, Raft group, KMS service and HTTP servers.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod assembly;
pub mod data;
pub mod deployment;
pub mod digests;
pub mod fault_rules;
pub mod key_stores;
pub mod parse_errors;
pub mod ports;
pub mod project;
pub mod switch;
pub mod topology;

pub use keyrum_runtime::files;

/// With glibc's allocator, allocation took a fifth of a CreateKey's CPU time. mimalloc needs half as much. Every
/// allocation passes through code that is generated here, and the binary's own crate is not optimized.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
