//! The features that make `keyrum dev` convenient in tests: seed files, init scripts, Regions that start on first use,
//! and compatibility with LocalStack and local-kms.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod contents;
pub mod first_use;
pub mod hooks;
pub mod init_scripts;
pub mod local_kms_env;
mod localstack;
pub mod seed;
