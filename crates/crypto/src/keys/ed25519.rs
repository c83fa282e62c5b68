//! Ed25519 through aws-lc-rs, and Ed25519ph, which aws-lc-rs lacks, through ed25519-dalek.

use aws_lc_rs::encoding::{AsBigEndian, AsDer, Curve25519SeedBin, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, ParsedPublicKey};
use digest::consts::U64;
use digest::{FixedOutput, HashMarker, Output, OutputSizeUser, Update};
use ed25519_dalek::{Digest as _, Sha512, Signature, SigningKey};
use keyrum_types::{MessageType, SigningAlgorithm};
use zeroize::Zeroizing;

use super::KeyOperationError;
use crate::material::MaterialSecret;

pub(super) const SEED_BYTES: usize = 32;

/// An Ed25519 key pair. `pure` signs plain Ed25519, and `prehash` signs Ed25519ph.
pub(super) struct Ed25519Key {
    pure: Ed25519KeyPair,
    prehash: SigningKey,
    verifying: ParsedPublicKey,
    spki: Vec<u8>,
}

/// A finished SHA-512 hash. ed25519-dalek accepts a prehash only in the form of a hasher that it can finalize.
#[derive(Default)]
struct Prehash(Output<Sha512>);

impl Prehash {
    /// Hashes the message, unless it is the hash already. The caller has checked the length of a `PRE_HASH`.
    fn from_message(message_type: MessageType, message: &[u8]) -> Self {
        match message_type {
            MessageType::PreHash => Self(message.try_into().expect("a prehash has 64 bytes")),
            _ => Self(Sha512::digest(message)),
        }
    }
}

impl HashMarker for Prehash {}

impl OutputSizeUser for Prehash {
    type OutputSize = U64;
}

impl Update for Prehash {
    fn update(&mut self, _: &[u8]) {
        unreachable!("ed25519-dalek only finalizes the prehash");
    }
}

impl FixedOutput for Prehash {
    fn finalize_into(self, out: &mut Output<Self>) {
        *out = self.0;
    }
}

/// Extracts the seed from a PKCS#8 private key.
pub(super) fn import(pkcs8: &[u8]) -> Option<MaterialSecret> {
    let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(pkcs8).ok()?;
    let seed = pair.seed().ok()?;
    let seed: Curve25519SeedBin<'_> = seed.as_be_bytes().ok()?;
    MaterialSecret::from_slice(seed.as_ref())
}

/// Parses a public key from a SubjectPublicKeyInfo or from its 32 raw bytes.
pub(super) fn parse_public_key(key: &[u8]) -> Option<ParsedPublicKey> {
    ParsedPublicKey::new(&ED25519, key).ok()
}

impl Ed25519Key {
    pub(super) fn new(seed: &[u8]) -> Option<Self> {
        let prehash = SigningKey::from_bytes(seed.try_into().ok()?);
        let pure = Ed25519KeyPair::from_seed_unchecked(seed).ok()?;
        let spki: PublicKeyX509Der<'_> = pure.public_key().as_der().ok()?;
        Some(Self { verifying: parse_public_key(spki.as_ref())?, spki: spki.as_ref().to_vec(), prehash, pure })
    }

    pub(super) fn public_key_der(&self) -> &[u8] {
        &self.spki
    }

    pub(super) fn private_key_der(&self) -> Zeroizing<Vec<u8>> {
        let pkcs8: Pkcs8V1Der<'_> = self.pure.as_der().expect("a parsed seed can be encoded");
        Zeroizing::new(pkcs8.as_ref().to_vec())
    }

    pub(super) fn sign(
        &self,
        algorithm: SigningAlgorithm,
        message_type: MessageType,
        message: &[u8],
    ) -> Result<Vec<u8>, KeyOperationError> {
        if algorithm == SigningAlgorithm::Ed25519PhSha512 {
            let hash = Prehash::from_message(message_type, message);
            let signature = self.prehash.sign_prehashed(hash, None);
            let signature = signature.map_err(|_| KeyOperationError::Library("ed25519-dalek"))?;
            Ok(signature.to_bytes().to_vec())
        } else {
            let signature = self.pure.try_sign(message);
            let signature = signature.map_err(|_| KeyOperationError::Library("aws-lc"))?;
            Ok(signature.as_ref().to_vec())
        }
    }

    pub(super) fn verify(
        &self,
        algorithm: SigningAlgorithm,
        message_type: MessageType,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        if algorithm == SigningAlgorithm::Ed25519PhSha512 {
            let hash = Prehash::from_message(message_type, message);
            Signature::from_slice(signature)
                .and_then(|signature| self.prehash.verify_prehashed(hash, None, &signature))
                .is_ok()
        } else {
            self.verifying.verify_sig(message, signature).is_ok()
        }
    }
}
