//! The table of the usages and algorithms that each key spec supports. Key creation, cryptographic operations and
//! import are all validated against it.
//!
//! Source: AWS KMS Developer Guide, "Key spec reference", and the API Reference's enumerations. Lists are in the order
//! in which AWS KMS returns them.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::RangeInclusive;

use crate::{KeySpec, KeyUsage};

wire_names! {
    /// An encryption algorithm. Source: AWS KMS API Reference, `EncryptionAlgorithmSpec`.
    EncryptionAlgorithm {
        /// AES-256-GCM, or SM4-GCM in the China Regions, under a key derived for each encryption.
        SymmetricDefault = "SYMMETRIC_DEFAULT",
        /// RSA-OAEP with SHA-1, also for MGF1; empty label.
        RsaesOaepSha1 = "RSAES_OAEP_SHA_1",
        /// RSA-OAEP with SHA-256, also for MGF1; empty label.
        RsaesOaepSha256 = "RSAES_OAEP_SHA_256",
        /// SM2 public key encryption.
        Sm2Pke = "SM2PKE",
    }
}

wire_names! {
    /// A signing algorithm. Source: AWS KMS API Reference, `SigningAlgorithmSpec`.
    #[allow(missing_docs, reason = "the AWS KMS API documents these names")]
    SigningAlgorithm {
        RsassaPkcs1V15Sha256 = "RSASSA_PKCS1_V1_5_SHA_256",
        RsassaPkcs1V15Sha384 = "RSASSA_PKCS1_V1_5_SHA_384",
        RsassaPkcs1V15Sha512 = "RSASSA_PKCS1_V1_5_SHA_512",
        RsassaPssSha256 = "RSASSA_PSS_SHA_256",
        RsassaPssSha384 = "RSASSA_PSS_SHA_384",
        RsassaPssSha512 = "RSASSA_PSS_SHA_512",
        EcdsaSha256 = "ECDSA_SHA_256",
        EcdsaSha384 = "ECDSA_SHA_384",
        EcdsaSha512 = "ECDSA_SHA_512",
        Ed25519PhSha512 = "ED25519_PH_SHA_512",
        Ed25519Sha512 = "ED25519_SHA_512",
        MlDsaShake256 = "ML_DSA_SHAKE_256",
        Sm2Dsa = "SM2DSA",
    }
}

wire_names! {
    /// A MAC algorithm. Source: AWS KMS API Reference, `MacAlgorithmSpec`.
    #[allow(missing_docs, reason = "the AWS KMS API documents these names")]
    MacAlgorithm {
        HmacSha224 = "HMAC_SHA_224",
        HmacSha256 = "HMAC_SHA_256",
        HmacSha384 = "HMAC_SHA_384",
        HmacSha512 = "HMAC_SHA_512",
    }
}

wire_names! {
    /// A key agreement algorithm. Source: AWS KMS API Reference, `KeyAgreementAlgorithmSpec`.
    KeyAgreementAlgorithm {
        /// ECDH. The secret is the x-coordinate of the shared point (SP 800-56A, section 5.7.1.2), without hashing.
        Ecdh = "ECDH",
    }
}

wire_names! {
    /// A key encapsulation algorithm. Source: AWS KMS API, `EncapsulationAlgorithmSpec`.
    EncapsulationAlgorithm {
        /// ML-KEM (FIPS 203).
        MlKem = "ML_KEM",
    }
}

wire_names! {
    /// The form in which Sign and Verify receive the message. Source: AWS KMS API Reference, Sign, `MessageType`.
    MessageType {
        /// The message itself.
        Raw = "RAW",
        /// The message's digest, so that the signing algorithm skips its own hashing.
        Digest = "DIGEST",
        /// The message representative of ML-DSA, 64 bytes (FIPS 204, section 6.2).
        ExternalMu = "EXTERNAL_MU",
        /// The message's SHA-512 hash, which Ed25519ph signs without hashing it again.
        PreHash = "PRE_HASH",
    }
}

wire_names! {
    /// The type of a data key pair. Source: AWS KMS API Reference, `DataKeyPairSpec`.
    #[allow(missing_docs, reason = "the AWS KMS API documents these names")]
    DataKeyPairSpec {
        Rsa2048 = "RSA_2048",
        Rsa3072 = "RSA_3072",
        Rsa4096 = "RSA_4096",
        EccNistP256 = "ECC_NIST_P256",
        EccNistP384 = "ECC_NIST_P384",
        EccNistP521 = "ECC_NIST_P521",
        EccSecgP256k1 = "ECC_SECG_P256K1",
        Sm2 = "SM2",
        EccNistEdwards25519 = "ECC_NIST_EDWARDS25519",
        MlKem512 = "ML_KEM_512",
        MlKem768 = "ML_KEM_768",
        MlKem1024 = "ML_KEM_1024",
        MlDsa44 = "ML_DSA_44",
        MlDsa65 = "ML_DSA_65",
        MlDsa87 = "ML_DSA_87",
    }
}

wire_names! {
    /// The algorithm with which a caller wraps material for import. Source: AWS KMS API Reference,
    /// GetParametersForImport, `AlgorithmSpec`.
    WrappingAlgorithm {
        /// RSA PKCS#1 v1.5 encryption, which is rejected for all material.
        RsaesPkcs1V15 = "RSAES_PKCS1_V1_5",
        /// RSA-OAEP of the material itself.
        RsaesOaepSha1 = "RSAES_OAEP_SHA_1",
        /// RSA-OAEP of the material itself.
        RsaesOaepSha256 = "RSAES_OAEP_SHA_256",
        /// RSA-OAEP of an AES-256 key, then the material wrapped with it (RFC 5649).
        RsaAesKeyWrapSha1 = "RSA_AES_KEY_WRAP_SHA_1",
        /// RSA-OAEP of an AES-256 key, then the material wrapped with it (RFC 5649).
        RsaAesKeyWrapSha256 = "RSA_AES_KEY_WRAP_SHA_256",
        /// SM2 public key encryption of the material itself.
        Sm2Pke = "SM2PKE",
    }
}

wire_names! {
    /// The type of the key pair with which a caller wraps material for import. Source: AWS KMS API Reference,
    /// GetParametersForImport, `WrappingKeySpec`.
    #[allow(missing_docs, reason = "the AWS KMS API documents these names")]
    WrappingKeySpec {
        Rsa2048 = "RSA_2048",
        Rsa3072 = "RSA_3072",
        Rsa4096 = "RSA_4096",
        Sm2 = "SM2",
    }
}

/// The cryptographic primitive of a key spec. This is unrelated to the family of a multi-Region key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyFamily {
    /// A secret key for encryption and decryption.
    Symmetric,
    /// A secret key for generating and verifying MACs.
    Hmac,
    /// An RSA key pair.
    Rsa,
    /// A key pair on a NIST curve, secp256k1 or Edwards25519.
    Ecc,
    /// An ML-DSA key pair (FIPS 204).
    MlDsa,
    /// An ML-KEM key pair (FIPS 203).
    MlKem,
    /// An SM2 key pair (GB/T 32918).
    Sm2,
}

/// The usages and algorithms of one key spec, which the methods of [`KeySpec`] return.
struct Capabilities {
    family: KeyFamily,
    usages: &'static [KeyUsage],
    encryption: &'static [EncryptionAlgorithm],
    signing: &'static [SigningAlgorithm],
    mac: &'static [MacAlgorithm],
    agreement: &'static [KeyAgreementAlgorithm],
    encapsulation: &'static [EncapsulationAlgorithm],
}

const NO_CAPABILITIES: Capabilities = Capabilities {
    family: KeyFamily::Symmetric,
    usages: &[],
    encryption: &[],
    signing: &[],
    mac: &[],
    agreement: &[],
    encapsulation: &[],
};

const RSA: Capabilities = Capabilities {
    family: KeyFamily::Rsa,
    usages: &[KeyUsage::EncryptDecrypt, KeyUsage::SignVerify],
    encryption: &[EncryptionAlgorithm::RsaesOaepSha1, EncryptionAlgorithm::RsaesOaepSha256],
    signing: &[
        SigningAlgorithm::RsassaPkcs1V15Sha256,
        SigningAlgorithm::RsassaPkcs1V15Sha384,
        SigningAlgorithm::RsassaPkcs1V15Sha512,
        SigningAlgorithm::RsassaPssSha256,
        SigningAlgorithm::RsassaPssSha384,
        SigningAlgorithm::RsassaPssSha512,
    ],
    ..NO_CAPABILITIES
};

const fn hmac(mac: &'static [MacAlgorithm]) -> Capabilities {
    Capabilities { family: KeyFamily::Hmac, usages: &[KeyUsage::GenerateVerifyMac], mac, ..NO_CAPABILITIES }
}

const fn nist(signing: &'static [SigningAlgorithm]) -> Capabilities {
    Capabilities {
        family: KeyFamily::Ecc,
        usages: &[KeyUsage::SignVerify, KeyUsage::KeyAgreement],
        signing,
        agreement: &[KeyAgreementAlgorithm::Ecdh],
        ..NO_CAPABILITIES
    }
}

const fn signing_only(family: KeyFamily, signing: &'static [SigningAlgorithm]) -> Capabilities {
    Capabilities { family, usages: &[KeyUsage::SignVerify], signing, ..NO_CAPABILITIES }
}

const SYMMETRIC: Capabilities = Capabilities {
    usages: &[KeyUsage::EncryptDecrypt],
    encryption: &[EncryptionAlgorithm::SymmetricDefault],
    ..NO_CAPABILITIES
};

const ML_KEM: Capabilities = Capabilities {
    family: KeyFamily::MlKem,
    usages: &[KeyUsage::EncapsulateDecapsulate],
    encapsulation: &[EncapsulationAlgorithm::MlKem],
    ..NO_CAPABILITIES
};

const SM2: Capabilities = Capabilities {
    family: KeyFamily::Sm2,
    usages: &[KeyUsage::EncryptDecrypt, KeyUsage::SignVerify, KeyUsage::KeyAgreement],
    encryption: &[EncryptionAlgorithm::Sm2Pke],
    signing: &[SigningAlgorithm::Sm2Dsa],
    agreement: &[KeyAgreementAlgorithm::Ecdh],
    ..NO_CAPABILITIES
};

impl KeySpec {
    fn capabilities(self) -> Capabilities {
        match self {
            Self::SymmetricDefault => SYMMETRIC,
            Self::Hmac224 => hmac(&[MacAlgorithm::HmacSha224]),
            Self::Hmac256 => hmac(&[MacAlgorithm::HmacSha256]),
            Self::Hmac384 => hmac(&[MacAlgorithm::HmacSha384]),
            Self::Hmac512 => hmac(&[MacAlgorithm::HmacSha512]),
            Self::Rsa2048 | Self::Rsa3072 | Self::Rsa4096 => RSA,
            Self::EccNistP256 => nist(&[SigningAlgorithm::EcdsaSha256]),
            Self::EccNistP384 => nist(&[SigningAlgorithm::EcdsaSha384]),
            Self::EccNistP521 => nist(&[SigningAlgorithm::EcdsaSha512]),
            Self::EccSecgP256k1 => signing_only(KeyFamily::Ecc, &[SigningAlgorithm::EcdsaSha256]),
            Self::EccNistEdwards25519 => {
                signing_only(KeyFamily::Ecc, &[SigningAlgorithm::Ed25519PhSha512, SigningAlgorithm::Ed25519Sha512])
            }
            Self::MlDsa44 | Self::MlDsa65 | Self::MlDsa87 => {
                signing_only(KeyFamily::MlDsa, &[SigningAlgorithm::MlDsaShake256])
            }
            Self::MlKem512 | Self::MlKem768 | Self::MlKem1024 => ML_KEM,
            Self::Sm2 => SM2,
        }
    }

    /// Returns the spec's cryptographic primitive.
    pub fn family(self) -> KeyFamily {
        self.capabilities().family
    }

    /// Returns the key usages that CreateKey accepts with this spec.
    pub fn usages(self) -> &'static [KeyUsage] {
        self.capabilities().usages
    }

    /// Returns the supported algorithms for Encrypt and Decrypt, if any.
    pub fn encryption_algorithms(self) -> &'static [EncryptionAlgorithm] {
        self.capabilities().encryption
    }

    /// Returns the supported algorithms for Sign and Verify, if any.
    pub fn signing_algorithms(self) -> &'static [SigningAlgorithm] {
        self.capabilities().signing
    }

    /// Returns the supported algorithms for GenerateMac and VerifyMac, if any.
    pub fn mac_algorithms(self) -> &'static [MacAlgorithm] {
        self.capabilities().mac
    }

    /// Returns the supported algorithms for DeriveSharedSecret, if any.
    pub fn key_agreement_algorithms(self) -> &'static [KeyAgreementAlgorithm] {
        self.capabilities().agreement
    }

    /// Returns the supported algorithms for Encapsulate and Decapsulate, if any.
    pub fn encapsulation_algorithms(self) -> &'static [EncapsulationAlgorithm] {
        self.capabilities().encapsulation
    }

    /// Returns whether keys of this spec have a public key, which GetPublicKey returns.
    pub fn is_asymmetric(self) -> bool {
        !matches!(self.family(), KeyFamily::Symmetric | KeyFamily::Hmac)
    }

    /// Returns whether the Regions of a partition (`aws`, `aws-cn`, ...) support this spec.
    pub fn is_offered_in(self, partition: &str) -> bool {
        match self.family() {
            KeyFamily::Sm2 => partition == "aws-cn",
            KeyFamily::MlKem => partition != "aws-cn",
            _ => true,
        }
    }

    /// Returns whether a key with the origin `EXTERNAL` may have this spec.
    ///
    /// Deviation: the behavior of AWS KMS for ML-KEM is unknown. Keyrum rejects it, so that users do not come to rely
    /// on an import that may fail elsewhere.
    pub fn is_importable(self) -> bool {
        !matches!(self.family(), KeyFamily::MlDsa | KeyFamily::MlKem)
    }

    /// Returns whether a multi-Region key may have this spec.
    ///
    /// Deviation: the behavior of AWS KMS is unknown for ML-DSA, ML-KEM and Edwards25519. Keyrum allows every spec.
    pub fn supports_multi_region(self) -> bool {
        true
    }

    /// Returns whether a key in a custom key store may have this spec.
    pub fn supports_custom_key_store(self) -> bool {
        self == Self::SymmetricDefault
    }

    /// Returns the permitted lengths of the raw secret of a symmetric key (32 bytes, or 16 in the partition `aws-cn`)
    /// or an HMAC key. Returns `None` for key pairs.
    pub fn secret_bytes(self, partition: &str) -> Option<RangeInclusive<usize>> {
        match self {
            Self::SymmetricDefault if partition == "aws-cn" => Some(16..=16),
            Self::SymmetricDefault => Some(32..=32),
            _ => {
                let mac = self.mac_algorithms().first()?;
                Some(mac.mac_bytes()..=HMAC_SECRET_BYTES_MAX)
            }
        }
    }

    /// Returns the size of the RSA modulus in bits, or `None` for other specs.
    pub fn rsa_bits(self) -> Option<usize> {
        match self {
            Self::Rsa2048 => Some(2048),
            Self::Rsa3072 => Some(3072),
            Self::Rsa4096 => Some(4096),
            _ => None,
        }
    }

    /// Returns the length of an ML-KEM ciphertext, or `None` for other specs. Source: FIPS 203, table 3.
    pub fn encapsulation_bytes(self) -> Option<usize> {
        match self {
            Self::MlKem512 => Some(768),
            Self::MlKem768 => Some(1088),
            Self::MlKem1024 => Some(1568),
            _ => None,
        }
    }

    /// Returns the maximum plaintext length that Encrypt accepts, or `None` if this spec does not support the
    /// algorithm. For OAEP, it is modulus bytes - 2 * hash bytes - 2 (RFC 8017, section 7.1.1).
    pub fn plaintext_bytes_max(self, algorithm: EncryptionAlgorithm) -> Option<usize> {
        if !self.encryption_algorithms().contains(&algorithm) {
            return None;
        }
        let oaep = |hash_bytes: usize| self.rsa_bits().map(|bits| bits / 8 - 2 * hash_bytes - 2);
        match algorithm {
            EncryptionAlgorithm::SymmetricDefault => Some(4096),
            EncryptionAlgorithm::RsaesOaepSha1 => oaep(20),
            EncryptionAlgorithm::RsaesOaepSha256 => oaep(32),
            EncryptionAlgorithm::Sm2Pke => Some(1024),
        }
    }
}

/// The longest HMAC secret that can be imported: 1024 bits.
const HMAC_SECRET_BYTES_MAX: usize = 128;

impl MacAlgorithm {
    /// Returns the length of a MAC, which is also the minimum length of a key for this algorithm.
    pub fn mac_bytes(self) -> usize {
        match self {
            Self::HmacSha224 => 28,
            Self::HmacSha256 => 32,
            Self::HmacSha384 => 48,
            Self::HmacSha512 => 64,
        }
    }
}

impl SigningAlgorithm {
    /// Returns whether the algorithm accepts this message type.
    pub fn accepts(self, message_type: MessageType) -> bool {
        match message_type {
            MessageType::Raw => true,
            MessageType::Digest => self.digest_bytes().is_some(),
            MessageType::ExternalMu => self == Self::MlDsaShake256,
            MessageType::PreHash => self == Self::Ed25519PhSha512,
        }
    }

    /// Returns whether the algorithm accepts this message type in a partition. In China, Ed25519ph accepts only
    /// `DIGEST`.
    pub fn accepts_in_partition(self, message_type: MessageType, partition: &str) -> bool {
        match (self, partition) {
            (Self::Ed25519PhSha512, "aws-cn") => message_type == MessageType::Digest,
            _ => self.accepts(message_type),
        }
    }

    /// Returns the required length of a `DIGEST` or `PRE_HASH` message, or `None` if the algorithm accepts neither.
    pub fn digest_bytes(self) -> Option<usize> {
        match self {
            Self::RsassaPkcs1V15Sha256 | Self::RsassaPssSha256 | Self::EcdsaSha256 | Self::Sm2Dsa => Some(32),
            Self::RsassaPkcs1V15Sha384 | Self::RsassaPssSha384 | Self::EcdsaSha384 => Some(48),
            Self::RsassaPkcs1V15Sha512 | Self::RsassaPssSha512 | Self::EcdsaSha512 | Self::Ed25519PhSha512 => Some(64),
            Self::Ed25519Sha512 | Self::MlDsaShake256 => None,
        }
    }
}

impl DataKeyPairSpec {
    /// Returns the key spec with the same name.
    pub fn key_spec(self) -> KeySpec {
        KeySpec::from_name(self.name()).expect("every data key pair spec is a key spec")
    }

    /// Returns whether the Regions of a partition generate such pairs. China has no ML-DSA pairs.
    pub fn is_offered_in(self, partition: &str) -> bool {
        let spec = self.key_spec();
        spec.is_offered_in(partition) && (spec.family(), partition) != (KeyFamily::MlDsa, "aws-cn")
    }
}

impl WrappingKeySpec {
    /// Returns the key spec with the same name.
    pub fn key_spec(self) -> KeySpec {
        KeySpec::from_name(self.name()).expect("every wrapping key spec is a key spec")
    }
}

impl WrappingAlgorithm {
    /// Returns whether, in the Regions of this partition, material of the spec `material` may be wrapped with this
    /// algorithm and a wrapping key of the spec `wrapping`. Source: AWS KMS Developer Guide, "Importing key material",
    /// step 2.
    pub fn can_wrap(self, wrapping: WrappingKeySpec, material: KeySpec, partition: &str) -> bool {
        // The SM2 algorithm needs an SM2 wrapping key, and the RSA algorithms need an RSA one.
        let wrapping_key_fits = (self == Self::Sm2Pke) == (wrapping == WrappingKeySpec::Sm2);
        if !material.is_importable() || !wrapping_key_fits {
            return false;
        }
        let china = partition == "aws-cn";
        let family = material.family();
        match self {
            Self::RsaesPkcs1V15 => false,
            // RSA keys are too long for OAEP, and P-521 keys are too long for OAEP with a 2048-bit modulus.
            // Edwards25519 keys would fit that modulus, but the combination is not supported.
            Self::RsaesOaepSha1 | Self::RsaesOaepSha256 => {
                let needs_larger_modulus = matches!(material, KeySpec::EccNistP521 | KeySpec::EccNistEdwards25519)
                    && wrapping == WrappingKeySpec::Rsa2048;
                family != KeyFamily::Rsa && !needs_larger_modulus
            }
            Self::RsaAesKeyWrapSha1 | Self::RsaAesKeyWrapSha256 => {
                matches!(family, KeyFamily::Rsa | KeyFamily::Ecc) && !china
            }
            Self::Sm2Pke => matches!(family, KeyFamily::Rsa | KeyFamily::Ecc | KeyFamily::Sm2) && china,
        }
    }
}

#[cfg(test)]
mod tests;
