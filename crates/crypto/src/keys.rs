//! Generates, imports and uses asymmetric and HMAC keys, with one module per algorithm. For `SYMMETRIC_DEFAULT`, see
//! `ciphertext`. The table of key specs is in `keyrum_types`.
//!
//! | algorithm | library |
//! |---|---|
//! | HMAC, RSA, NIST curves, Ed25519, ML-DSA, ML-KEM, key wrap | aws-lc-rs |
//! | secp256k1 | k256, which is seven times faster than aws-lc-rs |
//! | SM2 | sm2 |
//! | Ed25519ph | ed25519-dalek |
//! | ML-DSA with an external mu (`EXTERNAL_MU`) | ml-dsa |
//! | Expansion of ML-KEM keys from seeds | ml-kem |
//!
//! Ed25519, ML-DSA and ML-KEM each use two libraries. Keyrum prefers aws-lc-rs because it is faster, but aws-lc-rs has
//! no safe Rust API for the last three rows, and calling its C functions would require `unsafe`, which this crate
//! avoids. Trade-off: `EXTERNAL_MU` signing is slower, and there are more dependencies to update. We would drop the
//! extra libraries if aws-lc-rs added these APIs.
//!
//! aws-lc does not accept an external random source. A seeded [`Entropy`] determines every key, because the rsa crate then
//! generates RSA keys. It does not determine the randomized signatures, ciphertexts and encapsulations that aws-lc
//! produces, and these differ between simulations with the same seed.

mod agreement;
mod ecc;
mod ed25519;
mod encoding;
mod hmac;
mod import;
mod ml_dsa;
mod ml_kem;
mod rsa;
mod secp256k1;
mod sm2;
#[cfg(test)]
mod tests;
mod user_supplied;

use keyrum_types::{
    EncryptionAlgorithm, Entropy, KeyFamily, KeySpec, MacAlgorithm, MessageType, SigningAlgorithm, WrappingAlgorithm,
};
use zeroize::Zeroizing;

use crate::material::MaterialSecret;

pub use agreement::PeerKeyError;
pub use import::{InvalidMaterial, import_material};
pub use rsa::wrap_for_import;
pub use user_supplied::{parse_supplied_material, supplied_material_format};

/// Why a cryptographic operation with a key failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyOperationError {
    /// The key's spec does not support the operation or algorithm.
    #[error("the algorithm is not valid for key spec {spec}")]
    UnsupportedAlgorithm {
        /// The key's spec.
        spec: KeySpec,
    },
    /// The algorithm does not accept this message type.
    #[error("algorithm {algorithm} does not accept messages of type {message_type}")]
    UnsupportedMessageType {
        /// The requested algorithm.
        algorithm: SigningAlgorithm,
        /// The requested message type.
        message_type: MessageType,
    },
    /// A digest or mu has the wrong length for the algorithm.
    #[error("with this MessageType, the message for {algorithm} must have {expected} bytes, not {found}")]
    DigestLength {
        /// The requested algorithm.
        algorithm: SigningAlgorithm,
        /// The required length in bytes.
        expected: usize,
        /// The actual length in bytes.
        found: usize,
    },
    /// The plaintext is empty or too long for the algorithm and key.
    #[error("the plaintext for this algorithm and key must have 1 to {max} bytes, not {found}")]
    PlaintextLength {
        /// The maximum length in bytes.
        max: usize,
        /// The actual length in bytes.
        found: usize,
    },
    /// The ciphertext was not created with this key and algorithm. The error deliberately has no details.
    #[error("the ciphertext is invalid")]
    InvalidCiphertext,
    /// The peer's public key is not valid for key agreement.
    #[error(transparent)]
    Peer(#[from] PeerKeyError),
    /// The named library failed for a reason unrelated to the input, such as a lack of memory.
    #[error("the {0} library failed")]
    Library(&'static str),
}

/// The key material cannot be parsed as a key of the expected spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the key material is not a valid {spec} key")]
pub struct UnusableMaterial {
    /// The expected spec.
    pub spec: KeySpec,
}

/// The result of Encapsulate.
pub struct Encapsulated {
    /// The ciphertext for the holder of the private key. Its length is
    /// [`KeySpec::encapsulation_bytes`](keyrum_types::KeySpec::encapsulation_bytes).
    pub ciphertext: Vec<u8>,
    /// The 32-byte shared secret.
    pub shared_secret: Zeroizing<Vec<u8>>,
}

/// Key material that has been parsed once for repeated use from any thread. It performs signing, decryption, MAC
/// generation, key agreement and decapsulation, and rejects algorithms that its key spec does not support.
///
/// Parsing costs as much as several operations (half a millisecond for RSA_4096), so callers should cache the result.
/// The type holds secrets, so it does not implement `Debug` or `Clone`, and its parts are zeroed on drop.
pub struct UsableKey {
    spec: KeySpec,
    inner: ParsedKey,
}

enum ParsedKey {
    Hmac(Box<hmac::HmacKey>),
    Rsa(Box<rsa::RsaKey>),
    Ecc(Box<ecc::EccKey>),
    Secp256k1(Box<secp256k1::Secp256k1Key>),
    Ed25519(Box<ed25519::Ed25519Key>),
    MlDsa(Box<ml_dsa::MlDsaKey>),
    MlKem(Box<ml_kem::MlKemKey>),
    Sm2(Box<sm2::Sm2Key>),
}

/// Generates material of any spec. The Region's `partition` (`aws`, `aws-cn`, ...) determines the length of symmetric
/// keys.
///
/// The material comes from `entropy`, except for RSA outside a simulation. RSA generation is slow
/// (measured: 50, 180 and 600 ms for 2048, 3072 and 4096 bits, and often several times that), so run it on a separate
/// thread.
pub fn generate_material(
    spec: KeySpec,
    partition: &str,
    entropy: &dyn Entropy,
) -> Result<MaterialSecret, KeyOperationError> {
    let length = match spec.family() {
        KeyFamily::Symmetric | KeyFamily::Hmac => {
            let lengths = spec.secret_bytes(partition);
            *lengths.expect("symmetric and HMAC specs have a secret length").start()
        }
        KeyFamily::Rsa => return rsa::generate(spec, entropy),
        KeyFamily::MlDsa => ml_dsa::SEED_BYTES,
        KeyFamily::MlKem => ml_kem::SEED_BYTES,
        KeyFamily::Sm2 => return Ok(sm2::generate(entropy)),
        KeyFamily::Ecc => match spec {
            KeySpec::EccNistEdwards25519 => ed25519::SEED_BYTES,
            KeySpec::EccSecgP256k1 => return Ok(secp256k1::generate(entropy)),
            _ => return Ok(ecc::generate(spec, entropy)),
        },
    };
    Ok(MaterialSecret::random(length, entropy))
}

/// Generates random scalars of `bytes` bytes until one is in the curve's valid range. At most one in 2^32 is out of
/// range. `top_mask` clears the bits of the first byte that exceed the size of the curve's order.
fn generate_scalar(
    bytes: usize,
    top_mask: u8,
    entropy: &dyn Entropy,
    in_range: impl Fn(&[u8]) -> bool,
) -> MaterialSecret {
    let mut scalar = Zeroizing::new(vec![0; bytes]);
    loop {
        entropy.fill(&mut scalar);
        scalar[0] &= top_mask;
        if in_range(&scalar) {
            return MaterialSecret::from_slice(&scalar).expect("a scalar is within the length limit of material");
        }
    }
}

impl UsableKey {
    /// Parses material in its canonical encoding. Fails for `SYMMETRIC_DEFAULT`, which uses [`encrypt`](crate::encrypt)
    /// instead.
    pub fn new(spec: KeySpec, secret: &MaterialSecret) -> Result<Self, UnusableMaterial> {
        let bytes = secret.expose();
        let inner = match spec.family() {
            KeyFamily::Symmetric => None,
            KeyFamily::Hmac => hmac::HmacKey::new(spec, bytes).map(|key| ParsedKey::Hmac(key.into())),
            KeyFamily::Rsa => rsa::RsaKey::new(spec, bytes).map(|key| ParsedKey::Rsa(key.into())),
            KeyFamily::MlDsa => ml_dsa::MlDsaKey::new(spec, bytes).map(|key| ParsedKey::MlDsa(key.into())),
            KeyFamily::MlKem => ml_kem::MlKemKey::new(spec, bytes).map(|key| ParsedKey::MlKem(key.into())),
            KeyFamily::Sm2 => sm2::Sm2Key::new(bytes).map(|key| ParsedKey::Sm2(key.into())),
            KeyFamily::Ecc => match spec {
                KeySpec::EccNistEdwards25519 => {
                    ed25519::Ed25519Key::new(bytes).map(|key| ParsedKey::Ed25519(key.into()))
                }
                KeySpec::EccSecgP256k1 => {
                    secp256k1::Secp256k1Key::new(bytes).map(|key| ParsedKey::Secp256k1(key.into()))
                }
                _ => ecc::EccKey::new(spec, bytes).map(|key| ParsedKey::Ecc(key.into())),
            },
        };
        match inner {
            Some(inner) => Ok(Self { spec, inner }),
            None => Err(UnusableMaterial { spec }),
        }
    }

    /// Returns the key's spec.
    pub fn spec(&self) -> KeySpec {
        self.spec
    }

    /// Returns whether private key operations are so slow (measured: from 70 us, up to 1.6 ms for RSA_4096) that
    /// requests which take a few microseconds should not queue behind many of them.
    pub fn is_slow(&self) -> bool {
        match self.spec.family() {
            KeyFamily::Rsa | KeyFamily::MlDsa | KeyFamily::Sm2 => true,
            KeyFamily::Symmetric | KeyFamily::Hmac | KeyFamily::MlKem => false,
            KeyFamily::Ecc => {
                matches!(self.spec, KeySpec::EccNistP384 | KeySpec::EccNistP521)
            }
        }
    }

    fn unsupported_algorithm(&self) -> KeyOperationError {
        KeyOperationError::UnsupportedAlgorithm { spec: self.spec }
    }

    /// Returns the public key as a SubjectPublicKeyInfo in DER, or `None` for an HMAC key.
    pub fn public_key_der(&self) -> Option<&[u8]> {
        match &self.inner {
            ParsedKey::Hmac(_) => None,
            ParsedKey::Rsa(key) => Some(key.public_key_der()),
            ParsedKey::Ecc(key) => Some(key.public_key_der()),
            ParsedKey::Secp256k1(key) => Some(key.public_key_der()),
            ParsedKey::Ed25519(key) => Some(key.public_key_der()),
            ParsedKey::MlDsa(key) => Some(key.public_key_der()),
            ParsedKey::MlKem(key) => Some(key.public_key_der()),
            ParsedKey::Sm2(key) => Some(key.public_key_der()),
        }
    }

    /// Returns the private key as PKCS#8 in DER, for data key pairs. Returns `None` for an HMAC key.
    pub fn private_key_der(&self) -> Option<Zeroizing<Vec<u8>>> {
        match &self.inner {
            ParsedKey::Hmac(_) => None,
            ParsedKey::MlDsa(key) => Some(key.private_key_der()),
            ParsedKey::Rsa(key) => Some(key.private_key_der()),
            ParsedKey::Ecc(key) => Some(key.private_key_der()),
            ParsedKey::Secp256k1(key) => Some(key.private_key_der()),
            ParsedKey::Ed25519(key) => Some(key.private_key_der()),
            ParsedKey::MlKem(key) => Some(key.private_key_der()),
            ParsedKey::Sm2(key) => Some(key.private_key_der()),
        }
    }

    /// Checks that the key supports the algorithm, that the algorithm accepts the message type, and that a digest or mu
    /// has the right length.
    fn check_message(
        &self,
        algorithm: SigningAlgorithm,
        message_type: MessageType,
        message: &[u8],
    ) -> Result<(), KeyOperationError> {
        if !self.spec.signing_algorithms().contains(&algorithm) {
            return Err(self.unsupported_algorithm());
        }
        if !algorithm.accepts(message_type) {
            return Err(KeyOperationError::UnsupportedMessageType { algorithm, message_type });
        }

        let expected = match message_type {
            MessageType::Raw => None,
            MessageType::Digest | MessageType::PreHash => algorithm.digest_bytes(),
            MessageType::ExternalMu => Some(ml_dsa::MU_BYTES),
        };
        match expected {
            Some(expected) if expected != message.len() => {
                Err(KeyOperationError::DigestLength { algorithm, expected, found: message.len() })
            }
            _ => Ok(()),
        }
    }

    /// Signs a message, its digest, or its mu (the hash that represents a message in ML-DSA).
    ///
    /// ECDSA and SM2 signatures are in DER, Ed25519 signatures have 64 bytes, and RSA signatures are as long as the
    /// modulus. PSS uses a salt as long as the hash. Ed25519ph hashes a `DIGEST` again, as AWS KMS does. An SM2 digest
    /// must cover the signer's identity and the message (GB/T 32918.2, section 6.1, `e`), and the identity is
    /// `1234567812345678`.
    pub fn sign(
        &self,
        algorithm: SigningAlgorithm,
        message_type: MessageType,
        message: &[u8],
        entropy: &dyn Entropy,
    ) -> Result<Vec<u8>, KeyOperationError> {
        self.check_message(algorithm, message_type, message)?;
        match &self.inner {
            ParsedKey::Rsa(key) => key.sign(algorithm, message_type, message),
            ParsedKey::Ecc(key) => key.sign(message_type, message),
            ParsedKey::Secp256k1(key) => key.sign(message_type, message, entropy),
            ParsedKey::Ed25519(key) => key.sign(algorithm, message_type, message),
            ParsedKey::MlDsa(key) => key.sign(message_type, message, entropy),
            ParsedKey::Sm2(key) => key.sign(message_type, message),
            ParsedKey::Hmac(_) | ParsedKey::MlKem(_) => Err(self.unsupported_algorithm()),
        }
    }

    /// Returns whether `signature` is this key's signature of the message, digest or mu.
    pub fn verify(
        &self,
        algorithm: SigningAlgorithm,
        message_type: MessageType,
        message: &[u8],
        signature: &[u8],
    ) -> Result<bool, KeyOperationError> {
        self.check_message(algorithm, message_type, message)?;
        match &self.inner {
            ParsedKey::Rsa(key) => key.public().verify(algorithm, message_type, message, signature),
            ParsedKey::Ecc(key) => Ok(key.public().verify(message_type, message, signature)),
            ParsedKey::Secp256k1(key) => {
                let key = key.verifying();
                Ok(secp256k1::verify(key, message_type, message, signature))
            }
            ParsedKey::Ed25519(key) => Ok(key.verify(algorithm, message_type, message, signature)),
            ParsedKey::MlDsa(key) => Ok(key.verify(message_type, message, signature)),
            ParsedKey::Sm2(key) => Ok(key.verify(message_type, message, signature)),
            ParsedKey::Hmac(_) | ParsedKey::MlKem(_) => Err(self.unsupported_algorithm()),
        }
    }

    fn hmac_key(&self, algorithm: MacAlgorithm) -> Result<&hmac::HmacKey, KeyOperationError> {
        match &self.inner {
            ParsedKey::Hmac(key) if self.spec.mac_algorithms().contains(&algorithm) => Ok(key),
            _ => Err(self.unsupported_algorithm()),
        }
    }

    /// Returns the MAC of a message.
    pub fn mac(&self, algorithm: MacAlgorithm, message: &[u8]) -> Result<Vec<u8>, KeyOperationError> {
        Ok(self.hmac_key(algorithm)?.mac(message))
    }

    /// Returns whether `mac` is the full-length MAC of the message. The comparison takes constant time.
    pub fn verify_mac(&self, algorithm: MacAlgorithm, message: &[u8], mac: &[u8]) -> Result<bool, KeyOperationError> {
        Ok(self.hmac_key(algorithm)?.verify(message, mac))
    }

    /// Encrypts to this key pair with RSA-OAEP or SM2PKE. An SM2PKE ciphertext is the DER sequence of x, y, hash and
    /// ciphertext (GM/T 0009, section 7.2; C1 C3 C2).
    ///
    /// Deviation: the available AWS specification does not state how AWS KMS encodes SM2PKE ciphertexts. Keyrum uses
    /// DER because that encoding delimits the parts explicitly.
    pub fn encrypt(
        &self,
        algorithm: EncryptionAlgorithm,
        plaintext: &[u8],
        entropy: &dyn Entropy,
    ) -> Result<Vec<u8>, KeyOperationError> {
        let max = self.spec.plaintext_bytes_max(algorithm);
        let max = max.ok_or(self.unsupported_algorithm())?;
        if !(1..=max).contains(&plaintext.len()) {
            let found = plaintext.len();
            return Err(KeyOperationError::PlaintextLength { max, found });
        }
        match &self.inner {
            ParsedKey::Rsa(key) => key.public().encrypt(algorithm, plaintext),
            ParsedKey::Sm2(key) => key.encrypt(plaintext, entropy),
            _ => Err(self.unsupported_algorithm()),
        }
    }

    /// Decrypts a ciphertext from [`UsableKey::encrypt`] or from any other holder of the public key.
    pub fn decrypt(
        &self,
        algorithm: EncryptionAlgorithm,
        ciphertext: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, KeyOperationError> {
        if !self.spec.encryption_algorithms().contains(&algorithm) {
            return Err(self.unsupported_algorithm());
        }
        match &self.inner {
            ParsedKey::Rsa(key) => key.decrypt(algorithm, ciphertext),
            ParsedKey::Sm2(key) => key.decrypt(ciphertext),
            _ => Err(self.unsupported_algorithm()),
        }
    }

    /// Performs ECDH with `peer`, a SubjectPublicKeyInfo in DER on the same curve. Returns the x-coordinate of the
    /// shared point, which is as long as a field element (32, 48 or 66 bytes).
    pub fn agree(&self, peer: &[u8]) -> Result<Zeroizing<Vec<u8>>, KeyOperationError> {
        match &self.inner {
            ParsedKey::Ecc(key) => Ok(key.agree(peer)?),
            ParsedKey::Sm2(key) => Ok(key.agree(peer)?),
            _ => Err(self.unsupported_algorithm()),
        }
    }

    /// Generates a shared secret and encapsulates it to this key pair.
    pub fn encapsulate(&self) -> Result<Encapsulated, KeyOperationError> {
        match &self.inner {
            ParsedKey::MlKem(key) => key.encapsulate(),
            _ => Err(self.unsupported_algorithm()),
        }
    }

    /// Returns the shared secret in an encapsulation. A ciphertext of the wrong length is an error. Any other invalid
    /// ciphertext yields a pseudorandom secret (implicit rejection, FIPS 203).
    pub fn decapsulate(&self, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>, KeyOperationError> {
        match &self.inner {
            ParsedKey::MlKem(key) => key.decapsulate(ciphertext),
            _ => Err(self.unsupported_algorithm()),
        }
    }

    /// Decrypts material that was wrapped to this key pair for import. Pass the result to [`import_material`].
    pub fn unwrap_import(
        &self,
        algorithm: WrappingAlgorithm,
        wrapped: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, KeyOperationError> {
        use WrappingAlgorithm as Wrapping;
        let key_wrap = |algorithm| match &self.inner {
            ParsedKey::Rsa(key) => key.unwrap_with_aes_key(algorithm, wrapped),
            _ => Err(self.unsupported_algorithm()),
        };
        match algorithm {
            Wrapping::RsaesPkcs1V15 => Err(self.unsupported_algorithm()),
            Wrapping::RsaesOaepSha1 => self.decrypt(EncryptionAlgorithm::RsaesOaepSha1, wrapped),
            Wrapping::RsaesOaepSha256 => self.decrypt(EncryptionAlgorithm::RsaesOaepSha256, wrapped),
            Wrapping::RsaAesKeyWrapSha1 => key_wrap(EncryptionAlgorithm::RsaesOaepSha1),
            Wrapping::RsaAesKeyWrapSha256 => key_wrap(EncryptionAlgorithm::RsaesOaepSha256),
            Wrapping::Sm2Pke => self.decrypt(EncryptionAlgorithm::Sm2Pke, wrapped),
        }
    }
}
