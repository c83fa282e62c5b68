//! The settings for reaching an XKS proxy: its address, its TLS trust roots and the credential that signs requests.

use std::sync::Arc;

use keyrum_types::pem;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use zeroize::Zeroizing;

use crate::tls::NoClientCertificate;

/// The connection settings of an external key store proxy.
#[derive(Debug, Clone)]
pub struct Proxy {
    /// The host name that the proxy's certificate must match. It is the store's endpoint without `https://`.
    pub host: String,
    /// The `HOST:PORT` to connect to. A host name is resolved for each new connection.
    pub address: String,
    /// The store's URI path, which ends in `/kms/xks/v1`.
    pub path: String,
    /// The PEM certificates of one or more CAs that are trusted to issue the proxy's certificate.
    pub ca_certificates: Vec<u8>,
}

/// An error in the settings of a proxy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidProxy {
    /// The host name is invalid.
    #[error("{host:?} is not a valid host name")]
    Host {
        /// The configured host name.
        host: String,
    },
    /// The URI path is invalid.
    #[error("{path:?} is not a valid URI path")]
    Path {
        /// The configured path.
        path: String,
    },
    /// The CA certificates are missing or invalid.
    #[error("the CA certificates cannot be used: {reason}")]
    CaCertificates {
        /// The underlying error.
        reason: String,
    },
}

/// The access key with which KMS authenticates to a proxy. It does not implement `Debug`, so that the secret cannot be
/// logged.
#[derive(Clone)]
pub struct Credential {
    pub(crate) access_key_id: String,
    pub(crate) secret: Zeroizing<String>,
}

impl Credential {
    /// Creates a credential from the `AccessKeyId` and `RawSecretAccessKey` of an `XksProxyAuthenticationCredential`.
    pub fn new(access_key_id: String, secret: Zeroizing<String>) -> Self {
        Self { access_key_id, secret }
    }
}

/// The TLS configuration for a proxy: the expected server name and the trusted CAs.
pub(crate) struct TlsSettings {
    pub(crate) name: ServerName<'static>,
    pub(crate) config: Arc<ClientConfig>,
    /// Records whether the proxy requested a client certificate, to explain a failed request.
    pub(crate) client_certificate: Arc<NoClientCertificate>,
}

impl TlsSettings {
    pub(crate) fn of(proxy: &Proxy) -> Result<Self, InvalidProxy> {
        let invalid_host = || InvalidProxy::Host { host: proxy.host.clone() };
        let invalid_ca = |reason: String| InvalidProxy::CaCertificates { reason };
        let name = ServerName::try_from(proxy.host.clone()).map_err(|_| invalid_host())?;

        let mut roots = RootCertStore::empty();
        for certificate in pem::certificates(&proxy.ca_certificates).map_err(|error| invalid_ca(error.to_string()))? {
            roots.add(certificate).map_err(|error| invalid_ca(error.to_string()))?;
        }

        let client_certificate = Arc::<NoClientCertificate>::default();
        let provider = keyrum_runtime::tls_provider();
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .map_err(|error| invalid_ca(error.to_string()))?
            .with_root_certificates(roots)
            .with_client_cert_resolver(client_certificate.clone());
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let config = Arc::new(config);
        Ok(Self { name, config, client_certificate })
    }
}
