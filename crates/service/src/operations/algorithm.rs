//! Defines data key specs, and the lists of algorithms that responses show for a key.

use keyrum_types::{
    EncapsulationAlgorithm, EncryptionAlgorithm, KeyAgreementAlgorithm, KeySpec, KeyUsage, MacAlgorithm,
    SigningAlgorithm,
};

/// The type of a data key. Source: AWS KMS API Reference, `DataKeySpec`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataKeySpec {
    /// 32 bytes.
    Aes256,
    /// 16 bytes.
    Aes128,
}

impl DataKeySpec {
    /// Returns the data key's length in bytes.
    pub fn bytes(self) -> u32 {
        match self {
            Self::Aes256 => 32,
            Self::Aes128 => 16,
        }
    }
}

/// The algorithms that a key supports for its key usage, in the order in which responses list them.
///
/// The list is empty if the key's spec does not support its usage. Only keys that predate the check for this can be in
/// that situation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Algorithms {
    /// ENCRYPT_DECRYPT.
    Encryption(&'static [EncryptionAlgorithm]),
    /// SIGN_VERIFY.
    Signing(&'static [SigningAlgorithm]),
    /// GENERATE_VERIFY_MAC.
    Mac(&'static [MacAlgorithm]),
    /// KEY_AGREEMENT.
    KeyAgreement(&'static [KeyAgreementAlgorithm]),
    /// ENCAPSULATE_DECAPSULATE.
    Encapsulation(&'static [EncapsulationAlgorithm]),
}

impl Algorithms {
    /// Returns the algorithms of a key with the given spec and usage.
    pub fn of(spec: KeySpec, usage: KeyUsage) -> Self {
        match usage {
            KeyUsage::EncryptDecrypt => Self::Encryption(spec.encryption_algorithms()),
            KeyUsage::SignVerify => Self::Signing(spec.signing_algorithms()),
            KeyUsage::GenerateVerifyMac => Self::Mac(spec.mac_algorithms()),
            KeyUsage::KeyAgreement => Self::KeyAgreement(spec.key_agreement_algorithms()),
            KeyUsage::EncapsulateDecapsulate => Self::Encapsulation(spec.encapsulation_algorithms()),
        }
    }
}
