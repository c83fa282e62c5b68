//! Import tokens, which carry the wrapping key pair from GetParametersForImport to ImportKeyMaterial.
//!
//! The token contains the private key, encrypted under a key derived from the domain key and bound to one KMS key. No
//! node stores the pair, so issuing a token needs no Raft log entry, and every node of the Region accepts the token for
//! 24 hours, even after a restart. The node that receives ImportKeyMaterial unwraps the material and seals it under the
//! domain key. Trade-off: an import token cannot be revoked.
//!
//! A token consists of the format (1 byte), the domain key version (4, big-endian), a random salt from which the
//! token's key is derived (16), the nonce (12), and the AES-256-GCM ciphertext and tag (16). The associated data is the
//! format, the version, and the KMS key's account and ID. The plaintext is the expiry time (8 bytes, milliseconds,
//! big-endian), the algorithm name and the spec name with one length byte each, and the private key.

use keyrum_types::{Entropy, UnixMillis, WrappingAlgorithm, WrappingKeySpec};
use ring::aead::{Aad, NONCE_LEN};
use zeroize::Zeroizing;

use crate::ciphertext::{TAG_BYTES, aes_256_gcm, gcm_nonce};
use crate::keyring::DomainSecret;
use crate::{DomainKeyring, KeyName, MaterialSecret, UnusableMaterial, UsableKey};

const FORMAT: u8 = 1;
// The offsets of the token's fields.
const VERSION_AT: usize = 1;
const SALT_AT: usize = VERSION_AT + 4;
const NONCE_AT: usize = SALT_AT + 16;
const SECRET_AT: usize = NONCE_AT + NONCE_LEN;

/// A wrapping key pair, bound to one KMS key by its token.
pub struct ImportKeyPair {
    /// The time at which the pair expires, by the Region's clock.
    pub valid_until: UnixMillis,
    /// The algorithm that the caller must wrap the material with.
    pub algorithm: WrappingAlgorithm,
    /// The key spec of the wrapping key pair.
    pub spec: WrappingKeySpec,
    secret: MaterialSecret,
}

impl ImportKeyPair {
    /// Creates a pair from `secret`, which must be new material of the spec [`WrappingKeySpec::key_spec`].
    pub fn new(
        spec: WrappingKeySpec,
        algorithm: WrappingAlgorithm,
        valid_until: UnixMillis,
        secret: MaterialSecret,
    ) -> Self {
        Self { valid_until, algorithm, spec, secret }
    }

    /// Returns the public key as a SubjectPublicKeyInfo in DER.
    pub fn public_key_der(&self) -> Result<Vec<u8>, UnusableMaterial> {
        let spec = self.spec.key_spec();
        let usable = UsableKey::new(spec, &self.secret)?;
        let public = usable.public_key_der().map(<[u8]>::to_vec);
        public.ok_or(UnusableMaterial { spec })
    }

    /// Decrypts wrapped key material. Returns `None` on any failure, deliberately without a reason.
    pub fn unwrap_material(&self, wrapped: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let usable = UsableKey::new(self.spec.key_spec(), &self.secret).ok()?;
        usable.unwrap_import(self.algorithm, wrapped).ok()
    }

    /// Encrypts the pair into an import token that is valid only for the KMS key `name`.
    pub fn to_token(&self, keyring: &DomainKeyring, name: KeyName, entropy: &dyn Entropy) -> Vec<u8> {
        let (version, domain_secret) = keyring.active_secret();
        let mut token = vec![0; SECRET_AT];
        token[0] = FORMAT;
        token[VERSION_AT..SALT_AT].copy_from_slice(&version.to_be_bytes());
        // The salt and the nonce are random.
        entropy.fill(&mut token[SALT_AT..]);

        let names = [self.algorithm.name(), self.spec.name()].map(str::as_bytes);
        let lengths =
            names.map(|name| u8::try_from(name.len()).expect("algorithm and spec names are shorter than 256 bytes"));
        let secret = self.secret.expose();
        // Reserve the final size before adding the secret, so that no reallocation leaves a copy in memory.
        let expiry_bytes = size_of::<u64>();
        let names_bytes = lengths.len() + names[0].len() + names[1].len();
        token.reserve_exact(expiry_bytes + names_bytes + secret.len() + TAG_BYTES);
        token.extend(self.valid_until.0.to_be_bytes());
        for (length, name) in lengths.into_iter().zip(names) {
            token.push(length);
            token.extend(name);
        }
        token.extend(secret);

        let key = token_key(&domain_secret, &token);
        let nonce = gcm_nonce(&token[NONCE_AT..SECRET_AT]);
        let aad = associated_data(&token, name);
        let tag = aes_256_gcm(key.as_slice())
            .seal_in_place_separate_tag(nonce, Aad::from(aad), &mut token[SECRET_AT..])
            .expect("AES-GCM accepts any plaintext under 64 GiB");
        token.extend_from_slice(tag.as_ref());
        token
    }

    /// Decrypts an import token, or returns `None` if it was not issued for the KMS key `name`. The caller must check
    /// `valid_until`.
    pub fn from_token(keyring: &DomainKeyring, name: KeyName, token: &[u8]) -> Option<Self> {
        let (header, sealed) = token.split_at_checked(SECRET_AT)?;
        if header[0] != FORMAT {
            return None;
        }
        let version = header[VERSION_AT..SALT_AT].try_into().map(u32::from_be_bytes);
        let domain_secret = keyring.version(version.ok()?)?;
        let key = token_key(&domain_secret, header);
        let nonce = gcm_nonce(&header[NONCE_AT..]);
        let aad = associated_data(header, name);
        let mut buffer = Zeroizing::new(sealed.to_vec());
        let opened = aes_256_gcm(key.as_slice()).open_in_place(nonce, Aad::from(aad), buffer.as_mut_slice()).ok()?;
        let (valid_until, rest) = opened.split_first_chunk::<8>()?;
        let (algorithm, rest) = take_name(rest)?;
        let (spec, secret) = take_name(rest)?;
        Some(Self {
            valid_until: UnixMillis(u64::from_be_bytes(*valid_until)),
            algorithm: WrappingAlgorithm::from_name(algorithm)?,
            spec: WrappingKeySpec::from_name(spec)?,
            secret: MaterialSecret::from_slice(secret)?,
        })
    }
}

fn token_key(domain_secret: &DomainSecret, header: &[u8]) -> Zeroizing<[u8; 32]> {
    domain_secret.derive("keyrum import tokens 1", &[&header[SALT_AT..NONCE_AT]])
}

fn associated_data(header: &[u8], name: KeyName) -> Vec<u8> {
    [&header[..SALT_AT], &name.to_bytes()].concat()
}

/// Splits a length-prefixed name off the front of `bytes`.
fn take_name(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = bytes.split_first()?;
    let (name, rest) = rest.split_at_checked(usize::from(*length))?;
    Some((std::str::from_utf8(name).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use keyrum_types::{EncryptionAlgorithm, KeyId, KeySpec};

    use super::*;
    use crate::testing::CountingEntropy;

    // The bytes from which `name` builds the IDs of two KMS keys.
    const OWN_KEY: u8 = 1;
    const OTHER_KEY: u8 = 2;

    fn name(byte: u8) -> KeyName {
        KeyName { account: "111122223333".parse().unwrap(), key: KeyId::single_region([byte; 16]) }
    }

    /// Catches a token that does not round-trip, or that decrypts for another KMS key, under another domain key or with
    /// any byte changed.
    #[test]
    fn token_round_trips_only_for_its_own_key() {
        let entropy = CountingEntropy(1.into());
        let keyring = DomainKeyring::generate(&entropy);
        let secret = crate::generate_material(KeySpec::Rsa2048, "aws", &entropy);
        let pair = ImportKeyPair::new(
            WrappingKeySpec::Rsa2048,
            WrappingAlgorithm::RsaesOaepSha256,
            UnixMillis(1_700_000_000_001),
            secret.ok().unwrap(),
        );
        let token = pair.to_token(&keyring, name(OWN_KEY), &entropy);
        assert!(token.len() <= 6144, "the token exceeds the API's limit: {}", token.len());
        assert_ne!(pair.to_token(&keyring, name(OWN_KEY), &entropy), token);

        // The decoded pair equals the original, and unwraps material that was wrapped for the original.
        let decoded = ImportKeyPair::from_token(&keyring, name(OWN_KEY), &token).unwrap();
        assert_eq!(decoded.valid_until, pair.valid_until);
        assert_eq!((decoded.algorithm, decoded.spec), (pair.algorithm, pair.spec));
        let public = decoded.public_key_der().unwrap();
        assert_eq!(public, pair.public_key_der().unwrap());
        let usable = UsableKey::new(pair.spec.key_spec(), &pair.secret);
        let wrapped = usable.ok().unwrap().encrypt(EncryptionAlgorithm::RsaesOaepSha256, b"material", &entropy);
        assert_eq!(*decoded.unwrap_material(&wrapped.unwrap()).unwrap(), b"material");
        assert!(decoded.unwrap_material(b"something else").is_none());

        // The token is rejected for another KMS key, under another domain key, and after any modification.
        let opens =
            |keyring: &DomainKeyring, key, token: &[u8]| ImportKeyPair::from_token(keyring, name(key), token).is_some();
        assert!(!opens(&keyring, OTHER_KEY, &token));
        assert!(!opens(&DomainKeyring::generate(&entropy), OWN_KEY, &token));
        for at in 0..token.len() {
            let mut changed = token.clone();
            changed[at] ^= 1;
            assert!(!opens(&keyring, OWN_KEY, &changed), "byte {at}");
            assert!(!opens(&keyring, OWN_KEY, &token[..at]), "a token truncated to {at} bytes was accepted");
        }
        assert!(!opens(&keyring, OWN_KEY, &[&token[..], &[0]].concat()));
        // Key material that is encrypted under the same domain key is not a token.
        let sealed = keyring.seal(name(OWN_KEY), pair.secret.id(name(OWN_KEY).key), &pair.secret, &entropy);
        assert!(!opens(&keyring, OWN_KEY, &sealed.0));
    }
}
