//! Reads certificates and private keys from PEM files (RFC 7468).
//!
//! The parser skips a block whose first line it does not recognize, and its errors can quote a private key. This module
//! reports a skipped certificate, and never quotes the file.

use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use crate::text;

/// Why a PEM file cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// No line begins or ends a certificate.
    #[error("the file contains no certificate in PEM format; convert DER with `openssl x509 -inform DER -in FILE`")]
    NoCertificate,
    /// A certificate could not be read.
    #[error(
        "a certificate is not standard PEM: copy the complete file again, or convert it with `openssl x509 -in FILE`"
    )]
    MalformedCertificate,
    /// The private key has a password.
    #[error(
        "the private key has a password, and Keyrum does not prompt for one: remove it with `openssl pkey -in FILE`"
    )]
    EncryptedKey,
    /// No private key could be read.
    #[error(
        "the file contains no private key in PEM format: copy the complete key again, or convert DER with \
         `openssl pkey -inform DER -in FILE`"
    )]
    NoKey,
}

/// Returns the certificates of a file, in order. There is at least one.
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let text = text::decode_lossy(file);
    // Each certificate has a BEGIN and an END line.
    let boundaries = text.matches("CERTIFICATE-----").count();
    if boundaries == 0 {
        return Err(PemError::NoCertificate);
    }

    match Result::<Vec<_>, _>::from_iter(CertificateDer::pem_slice_iter(with_line_breaks(&text).as_bytes())) {
        Ok(certificates) if 2 * certificates.len() == boundaries => Ok(certificates),
        _ => Err(PemError::MalformedCertificate),
    }
}

/// Returns the first private key of a file, in PKCS#8, PKCS#1 or SEC 1 form.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let text = text::decode_lossy(file);
    PrivateKeyDer::from_pem_slice(with_line_breaks(&text).as_bytes())
        .map_err(|_| if text.contains("ENCRYPTED") { PemError::EncryptedKey } else { PemError::NoKey })
}

/// Gives each BEGIN and END marker a line of its own, and drops all other white space. YAML's folded style and API
/// clients join or indent the lines, and key stores have stored such trust anchors.
fn with_line_breaks(text: &str) -> Zeroizing<String> {
    let mut lines = Zeroizing::new(String::with_capacity(2 * text.len()));
    for part in text.split("-----") {
        if part.starts_with("BEGIN ") || part.starts_with("END ") {
            lines.extend(["\n-----", part, "-----\n"]);
        } else {
            lines.extend(part.split_whitespace());
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    const KEY: &str = "-----BEGIN EC PRIVATE KEY-----\nAQID\n-----END EC PRIVATE KEY-----\n";

    /// Catches a block that is missed because of the file's encoding, or because of the text and blocks around it.
    #[test]
    fn ordinary_files_are_read() {
        let windows = format!("\u{feff}{}", CERTIFICATE.replace('\n', "\r\n"));
        for file in [
            windows.repeat(2).into_bytes(),
            CERTIFICATE.replace('\n', "\u{a0}\n  ").repeat(2).into_bytes(),
            CERTIFICATE.replace('\n', " ").repeat(2).into_bytes(),
            CERTIFICATE.trim_end().repeat(2).into_bytes(),
            windows.repeat(2).encode_utf16().flat_map(u16::to_le_bytes).collect(),
            [b"subject=caf\xe9\n", CERTIFICATE.as_bytes(), KEY.as_bytes(), CERTIFICATE.as_bytes()].concat(),
        ] {
            assert_eq!(certificates(&file).map(|all| all.len()), Ok(2), "{file:?}");
        }

        let with_parameters = KEY.replace("PRIVATE KEY", "PARAMETERS") + KEY;
        assert_eq!(private_key(with_parameters.as_bytes()).unwrap().secret_der(), [1, 2, 3]);
    }

    /// Catches a certificate that is silently left out of a chain.
    #[test]
    fn no_certificate_is_skipped() {
        for corrupt in [
            CERTIFICATE.replace("-----BEGIN CERTIFICATE-----\n", ""),
            CERTIFICATE.replace("-----BEGIN", "----BEGIN"),
            CERTIFICATE.replace("-----END CERTIFICATE-----\n", ""),
            CERTIFICATE.replace("AAAA", "AA\u{e9}A"),
            CERTIFICATE.replace("CERTIFICATE", "TRUSTED CERTIFICATE"),
        ] {
            for file in [format!("{CERTIFICATE}{corrupt}"), format!("{corrupt}{CERTIFICATE}")] {
                assert_eq!(certificates(file.as_bytes()), Err(PemError::MalformedCertificate), "{file}");
            }
        }
        assert_eq!(certificates(b"\x30\x82\x01\0"), Err(PemError::NoCertificate));
    }

    /// Catches an error that does not name a key's password.
    #[test]
    fn unusable_keys_are_explained() {
        for (file, error) in [
            (KEY.replace("EC PRIVATE", "ENCRYPTED PRIVATE"), PemError::EncryptedKey),
            (KEY.replace("AQID", "Proc-Type: 4,ENCRYPTED\n\nAQID"), PemError::EncryptedKey),
            (KEY.replace("-----END", ""), PemError::NoKey),
        ] {
            assert_eq!(private_key(file.as_bytes()).err(), Some(error), "{file}");
        }
    }
}
