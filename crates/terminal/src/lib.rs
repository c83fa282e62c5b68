//! Everything that a command prints: results and messages in [`output`], the [`progress`] of long operations, and a
//! [`prompt`] for confirmation.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod output;
pub mod progress;
pub mod prompt;
mod wrap;

pub use wrap::wrap_words;
