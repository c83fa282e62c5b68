//! Explains why a TLS handshake with a proxy failed.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, SignatureScheme};

use crate::error::CallError;

/// Offers no client certificate, and records whether the proxy requested one.
///
/// In TLS 1.3 the proxy rejects the client after the client's handshake has finished, and its alert is often lost in a
/// connection reset. The request for the certificate is the only reliable evidence.
#[derive(Debug, Default)]
pub(crate) struct NoClientCertificate {
    requested: AtomicBool,
    /// Set once the proxy has responded without the certificate that it requested.
    optional: AtomicBool,
}

impl ResolvesClientCert for NoClientCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.requested.store(true, Ordering::Relaxed);
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

impl NoClientCertificate {
    /// Returns the result of a request, with the missing certificate as the cause if that explains a failure.
    pub(crate) fn explain<T>(&self, result: Result<T, CallError>) -> Result<T, CallError> {
        if !self.requested.load(Ordering::Relaxed) || self.optional.load(Ordering::Relaxed) {
            return result;
        }
        match result {
            Ok(response) => {
                self.optional.store(true, Ordering::Relaxed);
                Ok(response)
            }
            Err(CallError::Tls { cause } | CallError::ConnectionClosed { cause }) => Err(CallError::Tls {
                cause: format!(
                    "{cause}; the proxy requested a client certificate, which Keyrum does not support: turn off \
                     mutual TLS on the proxy"
                ),
            }),
            Err(error) => Err(error),
        }
    }
}

/// Converts a handshake failure. Errors from rustls are TLS errors; all others are network errors.
pub(crate) fn handshake_error(error: io::Error) -> CallError {
    let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        let cause = format!("the connection broke during the TLS handshake: {error}");
        return CallError::Unreachable { cause };
    };
    let cause = match tls {
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "unknown issuer: the proxy's certificate is not signed by a CA in --xks-authority (xks_authority in the \
             topology file), or an intermediate certificate is missing"
                .to_owned()
        }
        // rustls has no variant for this error of webpki.
        Error::InvalidCertificate(_) if tls.to_string().contains("CaUsedAsEndEntity") => {
            "the proxy presents a CA certificate as its own: issue one with basicConstraints=CA:FALSE".to_owned()
        }
        Error::InvalidMessage(_) => format!("{tls}; check that the proxy serves TLS on this port"),
        _ => tls.to_string(),
    };
    CallError::Tls { cause }
}
