//! The mocks' certificates: the proxy's TLS certificate and the HSM cluster's trust anchor. Each is generated unless
//! its file exists.

use std::io;
use std::sync::Arc;

use keyrum_types::pem;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use rustls::ServerConfig;
use zeroize::Zeroizing;

use super::storage::MockStorage;
use crate::trust_anchor::TrustAnchor;

/// The file with the proxy's certificate, followed by any intermediate certificates. A generated certificate is
/// self-signed, so clients also use it as their CA.
pub(super) const CERTIFICATE: &str = "certificate.pem";

const KEY: &str = "certificate-key.pem";

/// Generates a certificate and its private key, unless both files exist.
pub(super) fn generate_if_missing(storage: &MockStorage, hosts: &[String]) -> io::Result<()> {
    if storage.read(CERTIFICATE)?.is_some() && storage.read(KEY)?.is_some() {
        return Ok(());
    }
    let key = KeyPair::generate().map_err(io::Error::other)?;
    let mut params = CertificateParams::new(hosts).map_err(io::Error::other)?;
    params.distinguished_name.push(DnType::CommonName, "Keyrum's stand-in for an external key store proxy");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let certificate = params.self_signed(&key).map_err(io::Error::other)?;
    let secret = Zeroizing::new(key.serialize_pem());
    storage.write(KEY, secret.as_bytes())?;
    storage.write(CERTIFICATE, certificate.pem().as_bytes())
}

/// The file name that the AWS CloudHSM User Guide uses for the trust anchor.
const ANCHOR: &str = "customerCA.crt";

/// Returns the mock HSM cluster's trust anchor, and first generates a self-signed CA certificate if there is none.
pub(super) fn trust_anchor(storage: &MockStorage) -> io::Result<TrustAnchor> {
    if storage.read(ANCHOR)?.is_none() {
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let mut params = CertificateParams::new([]).map_err(io::Error::other)?;
        let name = "Keyrum's stand-in for a cluster of HSMs";
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).map_err(io::Error::other)?;
        storage.write(ANCHOR, certificate.pem().as_bytes())?;
    }
    let pem = storage.read(ANCHOR)?.unwrap_or_default();
    TrustAnchor::from_pem(&pem).ok_or_else(|| io::Error::other(format!("{ANCHOR} is not a valid certificate")))
}

/// Returns the mock proxy's TLS configuration.
pub(super) fn tls_config(storage: &MockStorage) -> io::Result<Arc<ServerConfig>> {
    let read = |name: &str| storage.read(name).map(Option::unwrap_or_default);
    let invalid_file = |name: &str, error: &dyn std::fmt::Display| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{name}: {error}"))
    };

    let chain = pem::certificates(&read(CERTIFICATE)?).map_err(|error| invalid_file(CERTIFICATE, &error))?;
    let key = pem::private_key(&read(KEY)?).map_err(|error| invalid_file(KEY, &error))?;

    let provider = keyrum_runtime::tls_provider();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .map_err(io::Error::other)?
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .map_err(|error| invalid_file(CERTIFICATE, &error))?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
