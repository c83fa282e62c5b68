//! Plaintext key material, its canonical encoding, and the IDs that identify it.

use keyrum_types::{AccountId, Entropy, KeyId, MaterialId};
use ring::digest;
use zeroize::Zeroizing;

/// The length of a symmetric key's material. Source: AWS KMS, where `SYMMETRIC_DEFAULT` is AES-256.
pub const MATERIAL_BYTES: usize = 32;

/// The maximum length of any material. The longest, that of an RSA_4096 key, is about 2.4 KiB.
pub const MATERIAL_BYTES_MAX: usize = 8192;

/// One version of a KMS key's material, in plaintext.
///
/// It cannot be cloned, printed or serialized, and is zeroed on drop. The material of a KMS key leaves this crate only
/// in encrypted form. Each key spec has one canonical encoding, so that a multi-Region key has the same bytes, and
/// therefore the same [`MaterialId`], in every Region:
///
/// | spec | bytes |
/// |---|---|
/// | `SYMMETRIC_DEFAULT`, `HMAC_*` | the secret itself |
/// | `RSA_*` | PKCS#8 in DER without attributes |
/// | `ECC_*`, `SM2` | the private scalar, big-endian, as long as the curve's order |
/// | `ECC_NIST_EDWARDS25519` | the seed of RFC 8032, 32 bytes |
/// | `ML_DSA_*` | the seed of FIPS 204, 32 bytes |
/// | `ML_KEM_*` | the seeds d and z of FIPS 203, 64 bytes |
pub struct MaterialSecret(Zeroizing<Box<[u8]>>);

impl MaterialSecret {
    /// Generates random material for `SYMMETRIC_DEFAULT` (AES-256). For other specs, use
    /// [`generate_material`](crate::generate_material).
    pub fn generate(entropy: &dyn Entropy) -> Self {
        Self::random(MATERIAL_BYTES, entropy)
    }

    /// Creates material from bytes that are already in the spec's canonical encoding.
    pub fn from_bytes<const N: usize>(bytes: Zeroizing<[u8; N]>) -> Self {
        const { assert!(0 < N && N <= MATERIAL_BYTES_MAX) };
        Self(Zeroizing::new(Box::from(bytes.as_slice())))
    }

    /// Creates material from bytes, or returns `None` if they are empty or too long.
    pub(crate) fn from_slice(bytes: &[u8]) -> Option<Self> {
        let fits = (1..=MATERIAL_BYTES_MAX).contains(&bytes.len());
        fits.then(|| Self(Zeroizing::new(Box::from(bytes))))
    }

    /// Generates material of `length` random bytes.
    pub(crate) fn random(length: usize, entropy: &dyn Entropy) -> Self {
        assert!((1..=MATERIAL_BYTES_MAX).contains(&length));
        let mut bytes = Zeroizing::new(vec![0; length].into_boxed_slice());
        entropy.fill(&mut bytes);
        Self(bytes)
    }

    /// Returns the material ID, which is a hash of the key ID and the material. It is the same in every Region, and
    /// reveals nothing about random material.
    pub fn id(&self, key: KeyId) -> MaterialId {
        let mut hash = digest::Context::new(&digest::SHA256);
        hash.update(b"keyrum material id 1\0");
        hash.update(&key.to_bytes());
        hash.update(self.expose());
        let mut id = [0; 32];
        id.copy_from_slice(hash.finish().as_ref());
        MaterialId(id)
    }

    pub(crate) fn expose(&self) -> &[u8] {
        &self.0
    }
}

/// An account and key ID, which together identify the key that a ciphertext or sealed material is bound to. The Region
/// is omitted, so that all related multi-Region keys have the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyName {
    /// The account that owns the key.
    pub account: AccountId,
    /// The key ID.
    pub key: KeyId,
}

impl KeyName {
    /// The length of the result of [`KeyName::to_bytes`].
    pub(crate) const BYTES: usize = 12 + 17;

    /// Encodes the account's 12 digits, followed by the key ID's 17 bytes.
    pub(crate) fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut out = [0; Self::BYTES];
        out[..12].copy_from_slice(&self.account.digits());
        out[12..].copy_from_slice(&self.key.to_bytes());
        out
    }

    /// Decodes the result of [`KeyName::to_bytes`].
    pub(crate) fn from_bytes(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let account = std::str::from_utf8(&bytes[..12]).ok()?.parse().ok()?;
        let key = KeyId::from_bytes(bytes[12..].try_into().ok()?)?;
        Some(Self { account, key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a material ID that changes between runs or Regions, or that ignores the key ID or the material. The
    /// expected value was computed with an independent SHA-256 implementation.
    #[test]
    fn material_ids_are_fixed_by_key_and_bytes() {
        let secret = |byte| MaterialSecret::from_bytes(Zeroizing::new([byte; 32]));
        let key = KeyId::multi_region([7; 16]);
        assert_eq!(secret(1).id(key).to_string(), "90ecd40fa7a717eea2a9793617565946921fda1957dbda5fa0d091dee71bbf98");
        assert_ne!(secret(1).id(key), secret(2).id(key));
        assert_ne!(secret(1).id(key), secret(1).id(KeyId::single_region([7; 16])));
    }

    /// Catches a key name that changes when it is encoded and decoded.
    #[test]
    fn key_names_round_trip() {
        let name = KeyName { account: "000000000042".parse().unwrap(), key: KeyId::single_region([9; 16]) };
        assert_eq!(KeyName::from_bytes(&name.to_bytes()), Some(name));
    }
}
