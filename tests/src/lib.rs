//! The shared library of the end-to-end tests. It builds the `keyrum` binary, starts clusters that are killed when
//! their test ends, creates clients for them, and polls with a deadline.
//!
//! The tests use Keyrum as its users do: through the `keyrum` binary, its ready file and its endpoint.

#[path = "../../crates/crypto/src/attestation/testing.rs"]
pub mod attestation;
mod binary;
mod browser;
pub mod certificates;
mod cluster;
mod dev;
pub mod http;
pub mod import;
pub mod namespace;
pub mod power_switch;
mod ready_file;
pub mod recipients;
pub mod requests;
pub mod sdk;
mod softhsm;
pub mod steady_load;
pub mod wait;
pub mod writers;

pub use binary::{combined_output, keyrum, powerloss_library};
pub use browser::Browser;
pub use cluster::{Cluster, ClusterSpec, NodeReport};
pub use dev::{Dev, shared_dev};
pub use ready_file::{Node, ReadyFile};
pub use softhsm::SoftHsm;

/// Returns Cargo's target directory. A test binary is not in it if Cargo has a separate build directory, as in CI.
pub fn target_dir() -> std::path::PathBuf {
    let configured = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(configured)
}
