//! Selects the cryptography of every TLS connection.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};

/// Returns the algorithms of aws-lc-rs, which prefer the post-quantum key exchange X25519MLKEM768.
pub fn tls_provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}
