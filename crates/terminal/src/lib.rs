//! Everything that a command prints: results and messages in [`output`], and the [`progress`] of long operations.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod output;
pub mod progress;
