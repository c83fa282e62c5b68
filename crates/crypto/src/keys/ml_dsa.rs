//! ML-DSA (FIPS 204), through aws-lc-rs.
//!
//! With `EXTERNAL_MU`, the caller supplies mu, the hash that represents the message. aws-lc-rs has no safe API for
//! this, so the `ml-dsa` crate handles it with a key expanded from the same seed.

use std::sync::OnceLock;

use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
use aws_lc_rs::signature::{
    KeyPair as _, ML_DSA_44, ML_DSA_44_SIGNING, ML_DSA_65, ML_DSA_65_SIGNING, ML_DSA_87, ML_DSA_87_SIGNING,
    ParsedPublicKey, PqdsaKeyPair,
};
use keyrum_types::{Entropy, KeySpec, MessageType};
use ml_dsa::signature::Keypair;
use ml_dsa::{MlDsa44, MlDsa65, MlDsa87, MlDsaParams, Signature, SigningKey};
use zeroize::Zeroizing;

use super::KeyOperationError;
use super::encoding::seed_pkcs8;
use crate::rng::EntropyRng;

pub(super) const SEED_BYTES: usize = 32;
pub(super) const MU_BYTES: usize = 64;

/// Signs and verifies an externally computed mu, for any ML-DSA parameter set.
trait MuSigner: Send + Sync {
    fn sign(&self, mu: &[u8; MU_BYTES], entropy: &dyn Entropy) -> Option<Vec<u8>>;
    fn verify(&self, mu: &[u8; MU_BYTES], signature: &[u8]) -> bool;
}

impl<P: MlDsaParams> MuSigner for SigningKey<P>
where
    Self: Send + Sync,
{
    fn sign(&self, mu: &[u8; MU_BYTES], entropy: &dyn Entropy) -> Option<Vec<u8>> {
        let signature = self.expanded_key().sign_mu_randomized(mu.into(), &mut EntropyRng(entropy));
        Some(signature.ok()?.encode().to_vec())
    }

    fn verify(&self, mu: &[u8; MU_BYTES], signature: &[u8]) -> bool {
        Signature::<P>::try_from(signature).is_ok_and(|signature| self.verifying_key().verify_mu(mu.into(), &signature))
    }
}

pub(super) struct MlDsaKey {
    spec: KeySpec,
    seed: Zeroizing<[u8; SEED_BYTES]>,
    signing: PqdsaKeyPair,
    verifying: ParsedPublicKey,
    spki: Vec<u8>,
    /// The key for `EXTERNAL_MU`. It takes up to 100 KiB, so it is created on first use.
    mu_signer: OnceLock<Box<dyn MuSigner>>,
}

/// Parses a public key from a SubjectPublicKeyInfo or from its raw bytes.
pub(super) fn parse_public_key(spec: KeySpec, key: &[u8]) -> Option<ParsedPublicKey> {
    let algorithm = match spec {
        KeySpec::MlDsa44 => &ML_DSA_44,
        KeySpec::MlDsa65 => &ML_DSA_65,
        KeySpec::MlDsa87 => &ML_DSA_87,
        _ => return None,
    };
    ParsedPublicKey::new(algorithm, key).ok()
}

impl MlDsaKey {
    pub(super) fn new(spec: KeySpec, seed: &[u8]) -> Option<Self> {
        let signing = match spec {
            KeySpec::MlDsa44 => &ML_DSA_44_SIGNING,
            KeySpec::MlDsa65 => &ML_DSA_65_SIGNING,
            KeySpec::MlDsa87 => &ML_DSA_87_SIGNING,
            _ => return None,
        };
        let signing = PqdsaKeyPair::from_seed(signing, seed).ok()?;
        let spki: PublicKeyX509Der<'_> = signing.public_key().as_der().ok()?;
        Some(Self {
            spec,
            seed: Zeroizing::new(seed.try_into().ok()?),
            verifying: parse_public_key(spec, spki.as_ref())?,
            spki: spki.as_ref().to_vec(),
            signing,
            mu_signer: OnceLock::new(),
        })
    }

    pub(super) fn public_key_der(&self) -> &[u8] {
        &self.spki
    }

    pub(super) fn private_key_der(&self) -> Zeroizing<Vec<u8>> {
        seed_pkcs8(self.spec, &*self.seed)
    }

    fn mu_signer(&self) -> &dyn MuSigner {
        self.mu_signer
            .get_or_init(|| {
                let seed = (&*self.seed).into();
                match self.spec {
                    KeySpec::MlDsa44 => Box::new(SigningKey::<MlDsa44>::from_seed(seed)),
                    KeySpec::MlDsa65 => Box::new(SigningKey::<MlDsa65>::from_seed(seed)),
                    _ => Box::new(SigningKey::<MlDsa87>::from_seed(seed)),
                }
            })
            .as_ref()
    }

    /// Returns a randomized ("hedged") signature (FIPS 204, section 3.4).
    pub(super) fn sign(
        &self,
        message_type: MessageType,
        message: &[u8],
        entropy: &dyn Entropy,
    ) -> Result<Vec<u8>, KeyOperationError> {
        if message_type == MessageType::ExternalMu {
            let failed = KeyOperationError::Library("ml-dsa");
            let mu = message.try_into().map_err(|_| failed)?;
            self.mu_signer().sign(mu, entropy).ok_or(failed)
        } else {
            let mut signature = vec![0; self.signing.algorithm().signature_len()];
            self.signing.sign(message, &mut signature).map_err(|_| KeyOperationError::Library("aws-lc"))?;
            Ok(signature)
        }
    }

    pub(super) fn verify(&self, message_type: MessageType, message: &[u8], signature: &[u8]) -> bool {
        if message_type == MessageType::ExternalMu {
            message.try_into().is_ok_and(|mu| self.mu_signer().verify(mu, signature))
        } else {
            self.verifying.verify_sig(message, signature).is_ok()
        }
    }
}
