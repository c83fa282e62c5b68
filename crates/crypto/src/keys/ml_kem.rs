//! ML-KEM (FIPS 203). The `ml-kem` crate expands keys from their seeds, because aws-lc-rs accepts only expanded keys.
//! All other operations use aws-lc-rs, which is faster.

use aws_lc_rs::kem::{Algorithm, DecapsulationKey, EncapsulationKey, ML_KEM_512, ML_KEM_768, ML_KEM_1024};
use keyrum_types::KeySpec;
use ml_kem::{KeyExport, MlKem512, MlKem768, MlKem1024};
use zeroize::Zeroizing;

use super::encoding::{plain_spki, seed_algorithm, seed_pkcs8};
use super::{Encapsulated, KeyOperationError};

/// The length of the seed, which is d followed by z.
pub(super) const SEED_BYTES: usize = 64;

pub(super) struct MlKemKey {
    spec: KeySpec,
    seed: Zeroizing<[u8; SEED_BYTES]>,
    ciphertext_bytes: usize,
    decapsulating: DecapsulationKey,
    encapsulating: EncapsulationKey,
    spki: Vec<u8>,
}

/// Expands a seed to the private (decapsulation) key and the public (encapsulation) key.
#[expect(
    deprecated,
    reason = "the expanded form is discouraged for storing keys; here it is only passed from \
              ml-kem to aws-lc-rs"
)]
fn expand(spec: KeySpec, seed: &[u8; SEED_BYTES]) -> Option<(Zeroizing<Vec<u8>>, Vec<u8>)> {
    use ml_kem::ExpandedKeyEncoding;

    macro_rules! expand {
        ($set:ty) => {{
            let key = ml_kem::DecapsulationKey::<$set>::from_seed((*seed).into());
            let private = Zeroizing::new(key.to_expanded_bytes());
            let public = key.encapsulation_key().to_bytes();
            (Zeroizing::new(private.to_vec()), public.to_vec())
        }};
    }
    match spec {
        KeySpec::MlKem512 => Some(expand!(MlKem512)),
        KeySpec::MlKem768 => Some(expand!(MlKem768)),
        KeySpec::MlKem1024 => Some(expand!(MlKem1024)),
        _ => None,
    }
}

impl MlKemKey {
    pub(super) fn new(spec: KeySpec, seed: &[u8]) -> Option<Self> {
        let algorithm: &'static Algorithm = match spec {
            KeySpec::MlKem512 => &ML_KEM_512,
            KeySpec::MlKem768 => &ML_KEM_768,
            KeySpec::MlKem1024 => &ML_KEM_1024,
            _ => return None,
        };
        let seed: &[u8; SEED_BYTES] = seed.try_into().ok()?;
        let (private, public) = expand(spec, seed)?;
        Some(Self {
            spec,
            seed: Zeroizing::new(*seed),
            ciphertext_bytes: spec.encapsulation_bytes()?,
            decapsulating: DecapsulationKey::new(algorithm, &private).ok()?,
            encapsulating: EncapsulationKey::new(algorithm, &public).ok()?,
            spki: plain_spki(seed_algorithm(spec)?, &public),
        })
    }

    pub(super) fn public_key_der(&self) -> &[u8] {
        &self.spki
    }

    pub(super) fn private_key_der(&self) -> Zeroizing<Vec<u8>> {
        seed_pkcs8(self.spec, &*self.seed)
    }

    pub(super) fn encapsulate(&self) -> Result<Encapsulated, KeyOperationError> {
        let result = self.encapsulating.encapsulate();
        let (ciphertext, secret) = result.map_err(|_| KeyOperationError::Library("aws-lc"))?;
        Ok(Encapsulated {
            ciphertext: ciphertext.as_ref().to_vec(),
            shared_secret: Zeroizing::new(secret.as_ref().to_vec()),
        })
    }

    pub(super) fn decapsulate(&self, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>, KeyOperationError> {
        if ciphertext.len() != self.ciphertext_bytes {
            return Err(KeyOperationError::InvalidCiphertext);
        }
        let secret = self.decapsulating.decapsulate(ciphertext.into());
        let secret = secret.map_err(|_| KeyOperationError::InvalidCiphertext)?;
        Ok(Zeroizing::new(secret.as_ref().to_vec()))
    }
}
