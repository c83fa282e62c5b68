//! An operator's maintenance procedures: certificates, domain keys, identities, backups, and recovery from the loss of
//! nodes or Regions.
//!
//! Each procedure has several steps, and most are safe to rerun after an interruption. They report progress and prompt
//! on the terminal, but do not parse command-line flags.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod backup;
pub mod certs;
pub mod domain_key;
pub mod exposure;
pub mod identities;
pub mod key_files;
pub mod ownership;
pub mod recovery;
pub mod region_removal;
pub mod unlock;

use std::fmt::Display;

use keyrum_control::Failure;

/// Joins names with commas, or returns "none".
fn join_names(names: impl IntoIterator<Item: Display>) -> String {
    let names = Vec::from_iter(names.into_iter().map(|name| name.to_string()));
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// Combines the failures of a command that continued after errors in some Regions. Returns `Ok` if there were none.
fn combine_failures(failures: Vec<Failure>) -> Result<(), Failure> {
    let messages: Vec<_> = failures.iter().map(ToString::to_string).collect();
    if messages.is_empty() { Ok(()) } else { Err(messages.join("\nkeyrum: ").into()) }
}
