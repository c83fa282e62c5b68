//! The trust anchor certificate of a CloudHSM cluster.

use keyrum_types::pem;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

/// The CA certificate that signed a CloudHSM cluster's own certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustAnchor(CertificateDer<'static>);

impl TrustAnchor {
    /// Parses a PEM certificate. Returns `None` if it is invalid.
    pub fn from_pem(file: &[u8]) -> Option<Self> {
        let certificate = pem::certificates(file).ok()?.remove(0);
        // Accept only a certificate that can serve as a trust root.
        RootCertStore::empty().add(certificate.clone()).ok()?;
        Some(Self(certificate))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    /// Catches invalid text that is accepted as a certificate, and a certificate that compares unequal after its PEM
    /// text is reformatted.
    #[test]
    fn only_certificates_are_accepted() {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["a.example.com".to_owned()]).unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        let anchor = TrustAnchor::from_pem(pem.as_bytes()).unwrap();
        let rewritten = format!("subject=a\n{}", pem.replace('\n', "\r\n"));
        assert_eq!(TrustAnchor::from_pem(rewritten.as_bytes()), Some(anchor));
        let (begin, end) = ("-----BEGIN CERTIFICATE-----\n", "-----END CERTIFICATE-----\n");
        let truncated = pem.lines().take(4).collect::<Vec<_>>().join("\n");
        for text in [
            "none".to_owned(),
            format!("{begin}{end}"),
            format!("{begin}aGVsbG8=\n{end}"),
            format!("{truncated}\n{end}"),
            key.serialize_pem(),
        ] {
            assert_eq!(TrustAnchor::from_pem(text.as_bytes()), None, "{text}");
        }
    }
}
