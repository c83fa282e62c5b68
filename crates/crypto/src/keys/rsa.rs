//! RSA key pairs, through aws-lc-rs. It accepts no external random source, so the rsa crate generates a simulation's keys.

use std::sync::OnceLock;

use aws_lc_rs::digest::{self, Digest};
use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrapPadded};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{
    KeyPair, KeySize, OAEP_SHA1_MGF1SHA1, OAEP_SHA256_MGF1SHA256, OaepAlgorithm, OaepPrivateDecryptingKey,
    OaepPublicEncryptingKey, PrivateDecryptingKey, PublicEncryptingKey,
};
use aws_lc_rs::signature::{self, KeyPair as _, ParsedPublicKey, RsaEncoding, VerificationAlgorithm};
use keyrum_types::{EncryptionAlgorithm, Entropy, KeySpec, MessageType, SigningAlgorithm, WrappingAlgorithm};
use pkcs8::EncodePrivateKey;
use zeroize::Zeroizing;

use super::KeyOperationError;
use crate::material::MaterialSecret;
use crate::rng::EntropyRng;

/// The error for a library failure that the caller did not cause.
const FAILED: KeyOperationError = KeyOperationError::Library("aws-lc");

/// The length of the AES key in `RSA_AES_KEY_WRAP_*`.
const WRAPPING_KEY_BYTES: usize = 32;

/// The number of bytes that RFC 5649 adds to wrapped material, excluding padding.
const KEY_WRAP_OVERHEAD_BYTES: usize = 8;

pub(super) struct RsaKey {
    signing: KeyPair,
    public: RsaPublicKey,
    /// Created on first use, because a KMS key either signs or decrypts, and each use needs its own parse.
    decrypting: OnceLock<OaepPrivateDecryptingKey>,
}

/// A public key, which encrypts and verifies signatures.
pub(super) struct RsaPublicKey {
    spki: Vec<u8>,
    encrypting: OaepPublicEncryptingKey,
    /// One parsed key per signing algorithm, indexed by `SigningParams::index` and created on first use.
    verifying: [OnceLock<ParsedPublicKey>; 6],
}

/// The aws-lc parameters of one RSA signing algorithm.
struct SigningParams {
    index: usize,
    encoding: &'static dyn RsaEncoding,
    verification: &'static dyn VerificationAlgorithm,
    hash: &'static digest::Algorithm,
}

fn signing_params(algorithm: SigningAlgorithm) -> Option<SigningParams> {
    let (index, encoding, verification, hash): (_, &dyn RsaEncoding, &dyn VerificationAlgorithm, _) = match algorithm {
        SigningAlgorithm::RsassaPkcs1V15Sha256 => {
            (0, &signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256, &digest::SHA256)
        }
        SigningAlgorithm::RsassaPkcs1V15Sha384 => {
            (1, &signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384, &digest::SHA384)
        }
        SigningAlgorithm::RsassaPkcs1V15Sha512 => {
            (2, &signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512, &digest::SHA512)
        }
        SigningAlgorithm::RsassaPssSha256 => {
            (3, &signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256, &digest::SHA256)
        }
        SigningAlgorithm::RsassaPssSha384 => {
            (4, &signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384, &digest::SHA384)
        }
        SigningAlgorithm::RsassaPssSha512 => {
            (5, &signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512, &digest::SHA512)
        }
        _ => return None,
    };
    Some(SigningParams { index, encoding, verification, hash })
}

fn oaep(algorithm: EncryptionAlgorithm) -> Option<&'static OaepAlgorithm> {
    match algorithm {
        EncryptionAlgorithm::RsaesOaepSha1 => Some(&OAEP_SHA1_MGF1SHA1),
        EncryptionAlgorithm::RsaesOaepSha256 => Some(&OAEP_SHA256_MGF1SHA256),
        _ => None,
    }
}

/// Generates a key pair from `entropy` if that is seeded, and otherwise with aws-lc's own randomness.
pub(super) fn generate(spec: KeySpec, entropy: &dyn Entropy) -> Result<MaterialSecret, KeyOperationError> {
    let size = match spec {
        KeySpec::Rsa2048 => KeySize::Rsa2048,
        KeySpec::Rsa3072 => KeySize::Rsa3072,
        KeySpec::Rsa4096 => KeySize::Rsa4096,
        _ => return Err(KeyOperationError::UnsupportedAlgorithm { spec }),
    };
    if entropy.is_seeded() {
        return rsa::PrivateKey::new(&mut EntropyRng(entropy), size.len() * 8)
            .ok()
            .and_then(|pair| import(spec, pair.to_pkcs8_der().ok()?.as_bytes()))
            .ok_or(KeyOperationError::Library("rsa"));
    }
    let pair = KeyPair::generate(size).map_err(|_| FAILED)?;
    canonical(&pair).ok_or(FAILED)
}

/// Converts a PKCS#8 key pair to its canonical encoding. Returns `None` if it does not match the spec or is
/// inconsistent.
pub(super) fn import(spec: KeySpec, pkcs8: &[u8]) -> Option<MaterialSecret> {
    canonical(&RsaKey::new(spec, pkcs8)?.signing)
}

fn canonical(pair: &KeyPair) -> Option<MaterialSecret> {
    let pkcs8: Pkcs8V1Der<'_> = pair.as_der().ok()?;
    MaterialSecret::from_slice(pkcs8.as_ref())
}

impl RsaKey {
    /// Parses a PKCS#8 key pair. aws-lc checks that its parts are consistent, and accepts only keys with two primes.
    pub(super) fn new(spec: KeySpec, pkcs8: &[u8]) -> Option<Self> {
        let signing = KeyPair::from_pkcs8(pkcs8).ok()?;
        let spki: PublicKeyX509Der<'_> = signing.public_key().as_der().ok()?;
        Some(Self { public: RsaPublicKey::new(spec, spki.as_ref())?, signing, decrypting: OnceLock::new() })
    }

    pub(super) fn public(&self) -> &RsaPublicKey {
        &self.public
    }

    pub(super) fn public_key_der(&self) -> &[u8] {
        &self.public.spki
    }

    pub(super) fn private_key_der(&self) -> Zeroizing<Vec<u8>> {
        let pkcs8: Pkcs8V1Der<'_> = self.signing.as_der().expect("a parsed key pair can be encoded");
        Zeroizing::new(pkcs8.as_ref().to_vec())
    }

    pub(super) fn sign(
        &self,
        algorithm: SigningAlgorithm,
        message_type: MessageType,
        message: &[u8],
    ) -> Result<Vec<u8>, KeyOperationError> {
        let params = signing_params(algorithm).ok_or(FAILED)?;
        let mut signature = vec![0; self.signing.public_modulus_len()];
        let signed = if message_type == MessageType::Digest {
            let digest = Digest::import_less_safe(message, params.hash).map_err(|_| FAILED)?;
            self.signing.sign_digest(params.encoding, &digest, &mut signature)
        } else {
            // aws-lc ignores the random source that is passed to it.
            let random = SystemRandom::new();
            self.signing.sign(params.encoding, &random, message, &mut signature)
        };
        signed.map(|()| signature).map_err(|_| FAILED)
    }

    pub(super) fn decrypt(
        &self,
        algorithm: EncryptionAlgorithm,
        ciphertext: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, KeyOperationError> {
        let algorithm = oaep(algorithm).ok_or(FAILED)?;
        let key = self.decrypting.get_or_init(|| {
            let key = PrivateDecryptingKey::from_pkcs8(&self.private_key_der());
            key.ok()
                .and_then(|key| OaepPrivateDecryptingKey::new(key).ok())
                .expect("a key pair that was parsed can be parsed again")
        });
        let mut plaintext = Zeroizing::new(vec![0; key.min_output_size()]);
        let length = key
            .decrypt(algorithm, ciphertext, &mut plaintext, None)
            .map_err(|_| KeyOperationError::InvalidCiphertext)?
            .len();
        plaintext.truncate(length);
        Ok(plaintext)
    }

    /// Decrypts `RSA_AES_KEY_WRAP_*`: an AES-256 key encrypted with OAEP, followed by the material wrapped with that
    /// key (RFC 5649).
    pub(super) fn unwrap_with_aes_key(
        &self,
        algorithm: EncryptionAlgorithm,
        wrapped: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, KeyOperationError> {
        let invalid = KeyOperationError::InvalidCiphertext;
        let (key, material) = wrapped.split_at_checked(self.signing.public_modulus_len()).ok_or(invalid)?;
        let key = self.decrypt(algorithm, key)?;
        if key.len() != WRAPPING_KEY_BYTES {
            return Err(invalid);
        }
        unwrap_padded(&key, material).ok_or(invalid)
    }
}

impl RsaPublicKey {
    pub(super) fn new(spec: KeySpec, spki: &[u8]) -> Option<Self> {
        let public = PublicEncryptingKey::from_der(spki).ok()?;
        if Some(public.key_size_bits()) != spec.rsa_bits() {
            return None;
        }
        Some(Self {
            spki: spki.to_vec(),
            encrypting: OaepPublicEncryptingKey::new(public).ok()?,
            verifying: Default::default(),
        })
    }

    pub(super) fn verify(
        &self,
        algorithm: SigningAlgorithm,
        message_type: MessageType,
        message: &[u8],
        signature: &[u8],
    ) -> Result<bool, KeyOperationError> {
        let params = signing_params(algorithm).ok_or(FAILED)?;
        let key = self.verifying[params.index].get_or_init(|| {
            ParsedPublicKey::new(params.verification, &self.spki).expect("the public key was already parsed once")
        });
        let verified = if message_type == MessageType::Digest {
            let digest = Digest::import_less_safe(message, params.hash).map_err(|_| FAILED)?;
            key.verify_digest_sig(&digest, signature)
        } else {
            key.verify_sig(message, signature)
        };
        Ok(verified.is_ok())
    }

    pub(super) fn encrypt(
        &self,
        algorithm: EncryptionAlgorithm,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, KeyOperationError> {
        let algorithm = oaep(algorithm).ok_or(FAILED)?;
        let mut ciphertext = vec![0; self.encrypting.ciphertext_size()];
        self.encrypting.encrypt(algorithm, plaintext, &mut ciphertext, None).map_err(|_| FAILED)?;
        Ok(ciphertext)
    }
}

/// Decrypts AES key wrap with padding (RFC 5649).
pub(super) fn unwrap_padded(key: &[u8], wrapped: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let length = wrapped.len().checked_sub(KEY_WRAP_OVERHEAD_BYTES)?;
    let mut material = Zeroizing::new(vec![0; length]);
    let key = AesKek::new(&AES_256, key).ok()?;
    let length = key.unwrap_with_padding(wrapped, &mut material).ok()?.len();
    material.truncate(length);
    Some(material)
}

/// Wraps key material as a caller of ImportKeyMaterial does, with the `PublicKey` that GetParametersForImport returned.
pub fn wrap_for_import(
    public_key_der: &[u8],
    algorithm: WrappingAlgorithm,
    material: &[u8],
    entropy: &dyn Entropy,
) -> Result<Vec<u8>, KeyOperationError> {
    let specs = [KeySpec::Rsa2048, KeySpec::Rsa3072, KeySpec::Rsa4096];
    let key = specs.into_iter().find_map(|spec| RsaPublicKey::new(spec, public_key_der)).ok_or(FAILED)?;

    let with_aes_key = |algorithm| {
        let mut secret = Zeroizing::new([0; WRAPPING_KEY_BYTES]);
        entropy.fill(&mut *secret);
        let mut buffer = vec![0; material.len().next_multiple_of(8) + KEY_WRAP_OVERHEAD_BYTES];
        let wrapped = AesKek::new(&AES_256, &*secret)
            .and_then(|aes| aes.wrap_with_padding(material, &mut buffer))
            .map_err(|_| FAILED)?;
        Ok([&key.encrypt(algorithm, &*secret)?, &*wrapped].concat())
    };

    match algorithm {
        WrappingAlgorithm::RsaesOaepSha1 => key.encrypt(EncryptionAlgorithm::RsaesOaepSha1, material),
        WrappingAlgorithm::RsaesOaepSha256 => key.encrypt(EncryptionAlgorithm::RsaesOaepSha256, material),
        WrappingAlgorithm::RsaAesKeyWrapSha1 => with_aes_key(EncryptionAlgorithm::RsaesOaepSha1),
        WrappingAlgorithm::RsaAesKeyWrapSha256 => with_aes_key(EncryptionAlgorithm::RsaesOaepSha256),
        WrappingAlgorithm::RsaesPkcs1V15 | WrappingAlgorithm::Sm2Pke => Err(FAILED),
    }
}
