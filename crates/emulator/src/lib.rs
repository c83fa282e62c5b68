//! What `keyrum dev` adds for use as a test emulator: seed files, init scripts, and LocalStack's endpoints.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod hooks;
pub mod init_scripts;
pub mod local_kms;
mod localstack;
pub mod regions;
pub mod seed;
