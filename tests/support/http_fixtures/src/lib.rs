//! The fixtures that the unit tests of `keyrum-server` and `keyrum-endpoint` share: an in-memory network, an HTTP
//! client, a request signer and sample requests.
//!
//! This crate must not depend on `keyrum-server`. Cargo would link a second copy of that crate into its own unit tests,
//! with incompatible types.

mod client;
mod network;
pub mod samples;
pub mod signer;

pub use client::{Client, TestResponse, authorization, exchange, request};
pub use network::{UNREACHABLE_ADDR, world};
