//! The fixtures that the tests of several crates share: an in-memory network, an HTTP client, a request signer, sample
//! requests and their CBOR.
//!
//! This crate must not depend on any of them. Cargo would link a second copy of that crate into its own unit tests,
//! with incompatible types.

pub mod cbor;
mod client;
mod network;
pub mod samples;
pub mod signer;

pub use client::{Client, TestResponse, authorization, exchange, request};
pub use network::{UNREACHABLE_ADDR, world, world_with_running_clock};
