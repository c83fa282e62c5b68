//! What `keyrum dev` adds for use as a test emulator: seed files, init scripts, and LocalStack's endpoints.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod hooks;
pub mod init_scripts;
mod localstack;
pub mod seed;
