//! Multi-Region keys on real processes, driven by the official SDK and the CLI. The scripts in
//! `crates/sim/tests/scenarios` test the protocol and its behaviour under faults.

mod certs;
mod clients;
mod clocks;
mod faults;
mod identities;
mod joining;
mod key_specs;
mod latency;
mod log_loss;
mod removal;
mod revocations;
mod terraform;
