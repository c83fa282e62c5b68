//! Where a proxy is, and what opens it.

use std::sync::Arc;

use keyrum_types::text;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use zeroize::Zeroizing;

use crate::tls::NoClientCertificate;

/// An external key store proxy.
#[derive(Debug, Clone)]
pub struct Proxy {
    /// The host's name, for which its certificate must be: the store's endpoint without `https://`.
    pub host: String,
    /// Where to connect: `HOST:PORT`. A name is resolved for each new connection.
    pub address: String,
    /// The store's URI path, `/kms/xks/v1` at its end.
    pub path: String,
    /// Certificates in PEM, one or more, of the authorities that may say who the host is.
    pub authorities: Vec<u8>,
}

/// A proxy cannot be asked as it was named.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidProxy {
    /// No host's name.
    #[error("{host:?} is not a valid host name")]
    Host {
        /// What was given.
        host: String,
    },
    /// No path of a URI.
    #[error("{path:?} is not a valid URI path")]
    Path {
        /// What was given.
        path: String,
    },
    /// The authorities are none.
    #[error("the CA certificates cannot be used: {reason}")]
    Authorities {
        /// What is wrong.
        reason: String,
    },
}

/// The key pair by which a proxy knows its KMS. Has no `Debug`.
#[derive(Clone)]
pub struct Credential {
    pub(crate) access_key_id: String,
    pub(crate) secret: Zeroizing<String>,
}

impl Credential {
    /// XksProxyAuthenticationCredential, its AccessKeyId and its RawSecretAccessKey.
    pub fn new(access_key_id: String, secret: Zeroizing<String>) -> Self {
        Self {
            access_key_id,
            secret,
        }
    }
}

/// Who the host must prove to be, and who may say so.
pub(crate) struct Trust {
    pub(crate) name: ServerName<'static>,
    pub(crate) config: Arc<ClientConfig>,
    pub(crate) client_certificate: Arc<NoClientCertificate>,
}

impl Trust {
    pub(crate) fn of(proxy: &Proxy) -> Result<Self, InvalidProxy> {
        let host = || InvalidProxy::Host {
            host: proxy.host.clone(),
        };
        let wrong = |reason: String| InvalidProxy::Authorities { reason };
        let name = ServerName::try_from(proxy.host.clone()).map_err(|_| host())?;
        let pem = text::decode_pem(&proxy.authorities).map_err(|error| wrong(error.to_string()))?;
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
            let certificate = certificate.map_err(|error| wrong(error.to_string()))?;
            roots
                .add(certificate)
                .map_err(|error| wrong(error.to_string()))?;
        }
        if roots.is_empty() {
            return Err(wrong("no certificate was found".to_owned()));
        }
        let client_certificate = Arc::<NoClientCertificate>::default();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .map_err(|error| wrong(error.to_string()))?
            .with_root_certificates(roots)
            .with_client_cert_resolver(client_certificate.clone());
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let config = Arc::new(config);
        Ok(Self {
            name,
            config,
            client_certificate,
        })
    }
}
