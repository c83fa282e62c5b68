//! Validates imported key material and converts it to its canonical encoding.

use keyrum_types::{KeyFamily, KeySpec};

use super::encoding::{is_strict_pkcs8, to_strict_pkcs8};
use super::{ecc, ed25519, rsa, secp256k1, sm2};
use crate::material::MaterialSecret;

/// The bytes are not valid material for the spec: they have the wrong length or curve, have inconsistent parts, or are
/// not PKCS#8. The error deliberately does not say which.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the bytes are not valid key material for key spec {spec}")]
pub struct InvalidMaterial {
    /// The expected spec.
    pub spec: KeySpec,
}

/// Parses unwrapped bytes as material of a spec.
///
/// Symmetric and HMAC material is the raw secret, of a permitted length. A key pair is PKCS#8 in DER or, except for
/// Edwards25519, in BER. Curves must be identified by name. RSA keys must have two primes and exactly the spec's size.
/// ML-DSA and ML-KEM keys cannot be imported.
///
/// Deviation: the structure inside PKCS#8 (RSAPrivateKey, ECPrivateKey) must always be DER.
pub fn import_material(spec: KeySpec, partition: &str, bytes: &[u8]) -> Result<MaterialSecret, InvalidMaterial> {
    let material = match spec.family() {
        KeyFamily::Symmetric | KeyFamily::Hmac => spec
            .secret_bytes(partition)
            .filter(|lengths| lengths.contains(&bytes.len()))
            .and_then(|_| MaterialSecret::from_slice(bytes)),
        KeyFamily::Ecc if spec == KeySpec::EccNistEdwards25519 => {
            if is_strict_pkcs8(bytes) {
                ed25519::import(bytes)
            } else {
                None
            }
        }
        KeyFamily::Rsa | KeyFamily::Ecc | KeyFamily::Sm2 => {
            to_strict_pkcs8(bytes).and_then(|pkcs8| match spec.family() {
                KeyFamily::Rsa => rsa::import(spec, &pkcs8),
                KeyFamily::Sm2 => sm2::import(&pkcs8),
                _ if spec == KeySpec::EccSecgP256k1 => secp256k1::import(&pkcs8),
                _ => ecc::import(spec, &pkcs8),
            })
        }
        KeyFamily::MlDsa | KeyFamily::MlKem => None,
    };
    material.ok_or(InvalidMaterial { spec })
}
