//! Selects the cryptography of every TLS connection.

use std::sync::Arc;

use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{CryptoProvider, aws_lc_rs};

/// Returns the algorithms of aws-lc-rs, which prefer the post-quantum key exchange X25519MLKEM768.
pub fn tls_provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// Returns the algorithms for connections between nodes. X25519MLKEM768 would add 2 kB to each handshake, which delays
/// an election by seconds on a narrow link.
pub fn peer_tls_provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups: vec![X25519, SECP256R1, SECP384R1], ..aws_lc_rs::default_provider() })
}
