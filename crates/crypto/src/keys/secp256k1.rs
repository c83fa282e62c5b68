//! Key pairs on secp256k1, through k256.

use k256::ecdsa::signature::hazmat::{PrehashVerifier, RandomizedPrehashSigner};
use k256::ecdsa::signature::{RandomizedSigner, Verifier};
use k256::ecdsa::{Signature, SigningKey, VerifyingKey};
use keyrum_types::{Entropy, KeySpec, MessageType};
use zeroize::Zeroizing;

use super::encoding::{curve_oid, parse_ec_pkcs8, point_spki, scalar_pkcs8};
use super::{KeyOperationError, generate_scalar};
use crate::material::MaterialSecret;
use crate::rng::EntropyRng;

const SCALAR_BYTES: usize = 32;
/// The curve's order has a full 256 bits, so no bits of a random scalar are masked.
const TOP_MASK: u8 = 0xff;
const SPEC: KeySpec = KeySpec::EccSecgP256k1;
const CURVE_HAS_OID: &str = "secp256k1 has an object identifier";

pub(super) struct Secp256k1Key {
    signing: SigningKey,
    point: Vec<u8>,
    spki: Vec<u8>,
}

pub(super) fn generate(entropy: &dyn Entropy) -> MaterialSecret {
    generate_scalar(SCALAR_BYTES, TOP_MASK, entropy, |scalar| SigningKey::from_slice(scalar).is_ok())
}

/// Extracts the private scalar from PKCS#8. Returns `None` if the key is on another curve, or an included public key
/// does not match.
pub(super) fn import(pkcs8: &[u8]) -> Option<MaterialSecret> {
    let parsed = parse_ec_pkcs8(curve_oid(SPEC)?, pkcs8)?;
    let key = Secp256k1Key::new(&parsed.scalar)?;
    let matches_public_key = |point: &Vec<u8>| {
        VerifyingKey::from_sec1_bytes(point).is_ok_and(|included_key| included_key == *key.verifying())
    };
    if !parsed.points.iter().all(matches_public_key) {
        return None;
    }
    MaterialSecret::from_slice(&parsed.scalar)
}

impl Secp256k1Key {
    pub(super) fn new(scalar: &[u8]) -> Option<Self> {
        // The library accepts shorter scalars, but the canonical encoding has a fixed length.
        if scalar.len() != SCALAR_BYTES {
            return None;
        }
        let signing = SigningKey::from_slice(scalar).ok()?;
        let compress = false;
        let point = signing.verifying_key().to_sec1_point(compress);
        let point = point.as_bytes().to_vec();
        Some(Self { spki: point_spki(curve_oid(SPEC)?, &point), signing, point })
    }

    pub(super) fn verifying(&self) -> &VerifyingKey {
        self.signing.verifying_key()
    }

    pub(super) fn public_key_der(&self) -> &[u8] {
        &self.spki
    }

    pub(super) fn private_key_der(&self) -> Zeroizing<Vec<u8>> {
        let scalar = Zeroizing::new(self.signing.to_bytes());
        scalar_pkcs8(curve_oid(SPEC).expect(CURVE_HAS_OID), &scalar, &self.point)
    }

    /// Returns a randomized signature. As in AWS KMS, it may have either the low or the high `s` value.
    pub(super) fn sign(
        &self,
        message_type: MessageType,
        message: &[u8],
        entropy: &dyn Entropy,
    ) -> Result<Vec<u8>, KeyOperationError> {
        // The nonce is derived from the key, the message and this randomness (RFC 6979, section 3.6).
        let mut random = EntropyRng(entropy);
        let signature: Result<Signature, _> = if message_type == MessageType::Digest {
            self.signing.sign_prehash_with_rng(&mut random, message)
        } else {
            self.signing.try_sign_with_rng(&mut random, message)
        };
        let failed = |_| KeyOperationError::Library("k256");
        let mut signature = signature.map_err(failed)?;

        // The library always returns the low `s`, so negate it half of the time.
        let mut coin_flip = [0];
        entropy.fill(&mut coin_flip);
        if coin_flip[0] & 1 == 1 {
            let (r, s) = signature.split_scalars();
            signature = Signature::from_scalars(r, -s).map_err(failed)?;
        }
        Ok(signature.to_der().as_bytes().to_vec())
    }
}

/// Returns whether `signature` is valid for the message under `key`.
pub(super) fn verify(key: &VerifyingKey, message_type: MessageType, message: &[u8], signature: &[u8]) -> bool {
    let Ok(signature) = Signature::from_der(signature) else {
        return false;
    };
    // The library rejects a high `s`, which ECDSA allows and other signers produce.
    let signature = signature.normalize_s();
    let verified = if message_type == MessageType::Digest {
        key.verify_prehash(message, &signature)
    } else {
        key.verify(message, &signature)
    };
    verified.is_ok()
}
