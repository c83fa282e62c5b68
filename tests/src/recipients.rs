//! Helpers for the `Recipient` parameter, with which a response is encrypted so that only a Nitro enclave can read it.
//!
//! The enclave, its hypervisor and their root certificate are mocks from the `attestation` module. Keyrum trusts that
//! root only if it is started with `--attestation-root`.

use std::io::Write as _;

use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{KeyEncryptionMechanism, RecipientInfo};
use keyrum_runtime::World;
use tempfile::NamedTempFile;

use crate::attestation::{Enclave, Hypervisor};

/// Returns an attestation document for the enclave, dated now. Nodes validate it against the system clock, not their
/// Region's clock.
pub fn attested_now(hypervisor: &Hypervisor, enclave: &Enclave) -> Vec<u8> {
    hypervisor.attest(World::real().clock.now().0, enclave)
}

/// Returns the `Recipient` parameter for an attestation document.
pub fn recipient(document: &[u8]) -> RecipientInfo {
    RecipientInfo::builder()
        .key_encryption_algorithm(KeyEncryptionMechanism::RsaesOaepSha256)
        .attestation_document(Blob::new(document))
        .build()
}

/// Writes the hypervisor's root certificate to a temporary file, for `--attestation-root`.
pub fn root_file(hypervisor: &Hypervisor) -> NamedTempFile {
    let mut root = NamedTempFile::new().expect("a temporary file");
    let pem = hypervisor.root_pem.as_bytes();
    root.write_all(pem).expect("a temporary file can be written");
    root
}
