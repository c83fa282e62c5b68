//! Verifies Nitro Enclaves attestation documents, and encrypts responses that only the attested enclave can decrypt.
//!
//! `webpki` verifies the certificate chain and aws-lc verifies the signature. Only ECDSA on P-384 with SHA-384 is
//! accepted, because Nitro documents use nothing else. `webpki` suits this job because it supports P-384 chains, and
//! checks CA flags, path lengths and validity dates without requiring a host name or a key purpose.
//!
//! The root certificate's own validity dates are not checked, because the operator who configures a root trusts it (RFC
//! 5280, section 6.1.1). Extended key usages are not checked either, so a root for attestation documents should sign
//! nothing else.
//!
//! By default, only the built-in AWS Nitro Enclaves root is trusted. An application in an enclave then sees the same
//! behavior as with AWS KMS, and no other caller can pose as an enclave. Trade-off: a test without an enclave must
//! create its own root certificate and pass it to Keyrum with a flag. That certificate replaces the AWS root, so that
//! test documents cannot be confused with real ones.

use std::collections::BTreeMap;
use std::time::Duration;

use aws_lc_rs::rsa::{OaepPublicEncryptingKey, PublicEncryptingKey};
use aws_lc_rs::signature::{ECDSA_P384_SHA384_FIXED, UnparsedPublicKey};
use der::Decode;
use keyrum_types::{Entropy, UnixMillis, pem};
use pkcs8::spki::SubjectPublicKeyInfoRef;
use ring::digest::{SHA256, digest};
use rustls_pki_types::{CertificateDer, TrustAnchor, UnixTime, alg_id};
use webpki::aws_lc_rs::ECDSA_P384_SHA384;
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, anchor_from_trusted_cert};

use crate::KeyOperationError;
use enveloped_data::{KEY_ID_BYTES, encrypt_enveloped_data};

mod document;
mod enveloped_data;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use document::{Document, Payload};

/// The root certificate of all Nitro enclaves in the `aws` partition. A test checks its SHA-256 fingerprint against the
/// one in the AWS Nitro Enclaves User Guide, "Verifying the root of trust".
const AWS_NITRO_ROOT_G1: &[u8] = include_bytes!("attestation/aws-nitro-root-g1.pem");

/// The maximum age of a document, by this machine's clock: 5 minutes.
///
/// Deviation: AWS does not publish the maximum age of a document that AWS KMS accepts.
const AGE_MS_MAX: u64 = 5 * 60 * 1000;

/// How far a document's timestamp may be in the future. Source: AWS KMS Developer Guide, "Condition keys for all
/// attestation types".
const LEAD_MS_MAX: u64 = 150 * 1000;

/// The trusted root certificates. A document's certificate chain must lead to one of them.
pub struct AttestationRoots {
    anchors: Vec<TrustAnchor<'static>>,
    certificates: Vec<CertificateDer<'static>>,
}

/// Why a PEM file cannot be used as the attestation roots.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAttestationRoots {
    /// The file has no certificates in PEM format.
    #[error("the attestation root certificate file cannot be read: {0}")]
    NotPem(#[from] pem::PemError),
    /// A certificate cannot be parsed.
    #[error("certificate {number} in the file cannot be used as an attestation root: {cause}")]
    NotARoot {
        /// The certificate's position in the file, starting at 1.
        number: usize,
        /// The parser's error message.
        cause: String,
    },
    /// A certificate's key is not on the curve P-384, so it cannot have signed a document's chain.
    #[error(
        "the key of certificate {number} in the file is not on the curve P-384, which an attestation root must \
        use"
    )]
    UnsupportedCurve {
        /// The certificate's position in the file, starting at 1.
        number: usize,
    },
}

/// Why an attestation document is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AttestationError {
    /// The data is not a well-formed attestation document.
    #[error("the document is malformed: {what}")]
    Malformed {
        /// A description of the defect.
        what: &'static str,
    },
    /// The certificate chain does not lead to a configured root.
    #[error("the document's certificate chain does not lead to a trusted root")]
    Untrusted,
    /// A certificate in the chain has expired.
    #[error("a certificate in the document's chain has expired")]
    Expired,
    /// A certificate in the chain is not valid yet.
    #[error("a certificate in the document's chain is not valid yet")]
    NotYetValid,
    /// The signature does not verify with the key of the signing certificate.
    #[error("the document's signature does not verify")]
    WrongSignature,
    /// The document's timestamp is too far in the past or in the future.
    #[error("the document's timestamp is more than 5 minutes before this server's time, or more than 150 s after it")]
    NotFresh,
    /// The document has no public key to encrypt the response to.
    #[error("the document has no public_key field")]
    NoPublicKey,
    /// The document's public key is not an RSA key of a supported size.
    #[error("the document's public_key is not a DER-encoded RSA key of 2048 to 4096 bits")]
    InvalidPublicKey,
}

/// The contents of a verified attestation document: the sender's identity, measurements and public key.
pub struct VerifiedAttestation {
    /// The ID that the hypervisor assigned to the sender.
    pub module_id: String,
    /// The sender's measurements, which supply the values of the `kms:RecipientAttestation` condition keys.
    pub pcrs: Pcrs,
    /// The document's age when it was verified, in whole seconds. It is 0 for a timestamp in the future.
    pub age_seconds: u64,
    key: OaepPublicEncryptingKey,
    key_id: [u8; KEY_ID_BYTES],
}

/// The platform configuration registers (PCRs) of an attested sender: SHA-384 measurements, by index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pcrs {
    /// The measurements of a Nitro enclave. PCR 0 is the hash of the enclave image.
    Enclave(BTreeMap<u8, [u8; 48]>),
    /// The measurements of an EC2 instance with a NitroTPM.
    NitroTpm(BTreeMap<u8, [u8; 48]>),
}

/// Accepts any extended key usage, because Nitro certificates do not state their purpose.
struct AnyPurpose;

impl ExtendedKeyUsageValidator for AnyPurpose {
    fn validate(&self, _: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}

impl Default for AttestationRoots {
    /// Trusts only the AWS Nitro Enclaves root.
    fn default() -> Self {
        Self::from_pem(AWS_NITRO_ROOT_G1).expect("the built-in root certificate is valid, as a test checks")
    }
}

impl AttestationRoots {
    /// Parses a PEM file, and trusts every certificate in it as a root.
    pub fn from_pem(file: &[u8]) -> Result<Self, InvalidAttestationRoots> {
        let certificates = pem::certificates(file)?;

        let anchors = certificates.iter().zip(1..).map(|(certificate, number)| {
            let anchor = anchor_from_trusted_cert(certificate).map_err(|error| InvalidAttestationRoots::NotARoot {
                number,
                cause: match error {
                    webpki::Error::BadDer | webpki::Error::TrailingData(_) => "the certificate is corrupt".to_owned(),
                    other => other.to_string(),
                },
            })?;
            let algorithm = alg_id::ECDSA_P384.as_ref();
            // Skip the tag and length of the AlgorithmIdentifier.
            let key = anchor.subject_public_key_info.get(2..);
            if key.is_some_and(|key| key.starts_with(algorithm)) {
                Ok(anchor.to_owned())
            } else {
                Err(InvalidAttestationRoots::UnsupportedCurve { number })
            }
        });
        Ok(Self { anchors: anchors.collect::<Result<_, _>>()?, certificates })
    }

    /// Verifies a document's certificate chain, signature, timestamp and public key. `now` is this machine's system
    /// time.
    pub fn verify(&self, document: &[u8], now: UnixMillis) -> Result<VerifiedAttestation, AttestationError> {
        let document = Document::parse(document)?;
        let payload = Payload::parse(document.payload)?;

        // Verify the chain from the signing certificate to a trusted root.
        let certificate = CertificateDer::from(payload.certificate);
        let malformed = |_| AttestationError::Malformed { what: "the document's signing certificate is invalid" };
        let signer = EndEntityCert::try_from(&certificate).map_err(malformed)?;
        let bundle = payload.bundle.iter().map(|&der| CertificateDer::from(der));
        let intermediates: Vec<_> = bundle.filter(|der| !self.certificates.contains(der)).collect();
        let time = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
        let (no_revocation_lists, no_extra_path_check) = (None, None);
        let path = signer.verify_for_usage(
            &[ECDSA_P384_SHA384],
            &self.anchors,
            &intermediates,
            time,
            AnyPurpose,
            no_revocation_lists,
            no_extra_path_check,
        );
        path.map_err(|error| match error {
            webpki::Error::CertExpired { .. } => AttestationError::Expired,
            webpki::Error::CertNotValidYet { .. } => AttestationError::NotYetValid,
            _ => AttestationError::Untrusted,
        })?;

        // Verify the document's signature with the key of the signing certificate.
        let spki = signer.subject_public_key_info();
        let key = UnparsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, spki.as_ref());
        key.verify(&document.signed_data(), document.signature).map_err(|_| AttestationError::WrongSignature)?;
        let age_ms = now.0.saturating_sub(payload.timestamp);
        if age_ms > AGE_MS_MAX || payload.timestamp.saturating_sub(now.0) > LEAD_MS_MAX {
            return Err(AttestationError::NotFresh);
        }

        // Parse the enclave's own public key, to which responses are encrypted.
        let spki = payload.public_key.ok_or(AttestationError::NoPublicKey)?;
        // aws-lc ignores bytes after the key, so check for trailing data separately.
        let has_no_trailing_data = SubjectPublicKeyInfoRef::from_der(spki).is_ok();
        let key = PublicEncryptingKey::from_der(spki).ok();
        let key = key.filter(|key| has_no_trailing_data && (2048..=4096).contains(&key.key_size_bits()));
        let key = key.and_then(|key| OaepPublicEncryptingKey::new(key).ok());
        // An encrypted response names its recipient by the hash of this key.
        let mut key_id = [0; KEY_ID_BYTES];
        key_id.copy_from_slice(digest(&SHA256, spki).as_ref());
        Ok(VerifiedAttestation {
            module_id: payload.module_id.to_owned(),
            pcrs: payload.pcrs,
            age_seconds: age_ms / 1000,
            key: key.ok_or(AttestationError::InvalidPublicKey)?,
            key_id,
        })
    }
}

impl VerifiedAttestation {
    /// Encrypts a secret to the sender's public key, and returns the value for `CiphertextForRecipient`.
    pub fn encrypt_for_recipient(&self, secret: &[u8], entropy: &dyn Entropy) -> Result<Vec<u8>, KeyOperationError> {
        encrypt_enveloped_data(secret, &self.key, self.key_id, entropy)
    }
}
