//! The Region key, and the wrapping of secrets that one Region sends to another.
//!
//! Each Region has a static X25519 key pair, the *Region key*. The private key is stored in `region.key`. The public
//! keys of all Regions are pinned in `cluster.json`, and a node does not start if its private key does not match. The
//! sender *unseals* key material (decrypts it with its Region's root key, the *domain key*) and wraps it to the
//! receiver's public key. The receiver unwraps it, verifies it against its material ID, and seals it under its own
//! domain key.
//!
//! Wrapping uses HPKE (RFC 9180) in base mode, with DHKEM(X25519, HKDF-SHA256) and HKDF-SHA256, to export a key for
//! AES-256-GCM. Wrapped material is bound to both Regions and to the account, key and material IDs, so it cannot be
//! forwarded to another Region or used for another key. Identity secrets and domain key versions have their own
//! formats, so no kind of secret can be substituted for another. HPKE's base mode does not authenticate the sender, but
//! the mutual TLS connection between the Regions does.
//!
//! The key agreement is the most expensive step, so one agreement serves a whole batch of messages. Each wrapped secret
//! includes the encapsulated key, so it can be unwrapped without the rest of its batch.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hpke::kem::X25519HkdfSha256;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable};
use keyrum_types::{Entropy, MaterialId, Region, SealedMaterial};
use ring::aead::{Aad, LessSafeKey, NONCE_LEN};
use zeroize::Zeroizing;

use crate::ciphertext::{aes_256_gcm, gcm_nonce};
use crate::keyring::{DOMAIN_KEY_BYTES, DomainSecret};
use crate::material::{KeyName, MATERIAL_BYTES_MAX, MaterialSecret};
use crate::rng::EntropyRng;

type Aead = hpke::aead::ExportOnlyAead;
type Kdf = hpke::kdf::HkdfSha256;

/// The format byte of wrapped key material. It differs from the format of sealed material, so the two cannot be
/// confused.
const MATERIAL_FORMAT: u8 = 0x82;
/// The format byte of a wrapped identity secret.
const IDENTITY_FORMAT: u8 = 0x83;
/// The format byte of a wrapped domain key version.
const DOMAIN_KEY_FORMAT: u8 = 0x84;
// The offsets of the fields of a wrapped secret. `SecretWrapper::wrap` describes the layout.
const NONCE_AT: usize = 1 + REGION_KEY_BYTES;
const SECRET_AT: usize = NONCE_AT + NONCE_LEN;
/// The HPKE exporter context for the AES key.
const KEY_CONTEXT: &[u8] = b"keyrum material wrapping key 2";
const TAG_BYTES: usize = 16;
/// The number of bytes by which a wrapped secret is longer than its plaintext.
const OVERHEAD_BYTES: usize = SECRET_AT + TAG_BYTES;

/// The length of a Region's private key, and of its public key.
pub(crate) const REGION_KEY_BYTES: usize = 32;

/// The sending and receiving Regions, to which a wrapped secret is bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegionRoute<'r> {
    /// The Region that wraps.
    pub from: &'r Region,
    /// The Region that unwraps.
    pub to: &'r Region,
}

/// A Region's private key, which unwraps the secrets that other Regions send to it.
pub struct RegionKey {
    secret: <X25519HkdfSha256 as Kem>::PrivateKey,
    /// Derived once, because that takes a scalar multiplication and every node checks its key file each second.
    public: RegionPublicKey,
}

/// A Region's public key. Its text form is 44 characters of base64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegionPublicKey([u8; REGION_KEY_BYTES]);

/// The text is not a Region's public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid Region public key: expected 32 bytes in base64")]
pub struct InvalidRegionPublicKey;

/// A Region's private key does not match the public key that the other Regions wrap secrets to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "wrong Region key: cluster.json pins {pinned}, but the file contains {found}. Nothing is lost and nothing was \
     changed. Move the file away, restore the Region's own file from a backup with `keyrum domain-key restore` or \
     copy it from another node of the Region, and start again"
)]
pub struct WrongRegionKey {
    /// The public key in `cluster.json`.
    pub pinned: RegionPublicKey,
    /// The public key that corresponds to the loaded private key.
    pub found: RegionPublicKey,
}

/// The pinned public key is not a usable X25519 point, for example because it is all zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot encrypt key material for another Region with its public key {0}: that key's entry in cluster.json \
    is corrupt"
)]
pub struct WrapError(pub RegionPublicKey);

/// Why a wrapped secret cannot be decrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnwrapError {
    /// The format byte is unexpected. The secret is of another kind, or comes from a version of Keyrum that this one
    /// does not support.
    #[error(
        "the encrypted key material from another Region has format {format}, which this version of Keyrum does \
        not read"
    )]
    UnsupportedFormat {
        /// The secret's format byte.
        format: u8,
    },
    /// The secret is corrupt, belongs to another key or material ID, or was wrapped for another pair of Regions.
    #[error(
        "cannot decrypt the key material that another Region sent: the material is corrupt, belongs to another key, \
         or was encrypted for a different pair of Regions"
    )]
    Corrupt,
}

impl RegionKey {
    /// Generates a new key pair.
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let (secret, _) = X25519HkdfSha256::gen_keypair_with_rng(&mut EntropyRng(entropy));
        Self::new(secret)
    }

    fn new(secret: <X25519HkdfSha256 as Kem>::PrivateKey) -> Self {
        let mut public = RegionPublicKey([0; REGION_KEY_BYTES]);
        X25519HkdfSha256::sk_to_pk(&secret).write_exact(&mut public.0);
        Self { secret, public }
    }

    /// Creates a key from the private key's bytes, or returns `None` if they are invalid.
    pub(crate) fn from_bytes(bytes: &[u8; REGION_KEY_BYTES]) -> Option<Self> {
        Deserializable::from_bytes(bytes).ok().map(Self::new)
    }

    pub(crate) fn expose(&self) -> Zeroizing<[u8; REGION_KEY_BYTES]> {
        let mut bytes = Zeroizing::new([0; REGION_KEY_BYTES]);
        self.secret.write_exact(bytes.as_mut_slice());
        bytes
    }

    pub(crate) fn copy(&self) -> Self {
        Self { secret: self.secret.clone(), public: self.public }
    }

    /// Returns the public key.
    pub fn public(&self) -> RegionPublicKey {
        self.public
    }

    /// Fails unless this key's public key is the one pinned in `cluster.json`.
    pub fn check(&self, pinned: RegionPublicKey) -> Result<(), WrongRegionKey> {
        let found = self.public();
        if found == pinned { Ok(()) } else { Err(WrongRegionKey { pinned, found }) }
    }

    /// Returns an unwrapper for the secrets that arrive at this Region over `route`.
    pub fn unwrapper<'k>(&'k self, route: RegionRoute<'k>) -> SecretUnwrapper<'k> {
        SecretUnwrapper { region_key: self, route, last_agreement: None }
    }
}

impl RegionPublicKey {
    /// Performs a key agreement with this public key, and returns a wrapper for one batch of secrets. Nonces are
    /// random, so do not use one wrapper for more than 2^32 secrets.
    pub fn wrapper(&self, route: RegionRoute<'_>, entropy: &dyn Entropy) -> Result<SecretWrapper, WrapError> {
        let failed = |_| WrapError(*self);
        let to = Deserializable::from_bytes(&self.0).map_err(failed)?;
        let (encapsulated_key, context) = hpke::setup_sender_with_rng::<Aead, Kdf, X25519HkdfSha256>(
            &OpModeS::Base,
            &to,
            &route.info(),
            &mut EntropyRng(entropy),
        )
        .map_err(failed)?;
        let cipher = exported_cipher(|key| context.export(KEY_CONTEXT, key));
        let mut bytes = [0; REGION_KEY_BYTES];
        encapsulated_key.write_exact(&mut bytes);
        Ok(SecretWrapper { encapsulated_key: bytes, cipher })
    }
}

/// Returns an AES-256-GCM cipher with a key exported from an HPKE context.
fn exported_cipher(export: impl FnOnce(&mut [u8]) -> Result<(), hpke::HpkeError>) -> LessSafeKey {
    let mut key = Zeroizing::new([0; 32]);
    export(key.as_mut_slice()).expect("HKDF-SHA256 can export 32 bytes");
    aes_256_gcm(key.as_slice())
}

/// Wraps secrets for one Region, under one key agreement. See [`RegionPublicKey::wrapper`].
pub struct SecretWrapper {
    /// HPKE's encapsulated key, which the receiver needs for the key agreement. It is not secret.
    encapsulated_key: [u8; REGION_KEY_BYTES],
    cipher: LessSafeKey,
}

impl SecretWrapper {
    /// Wraps one version of a key's material. The result consists of the format (1 byte), the encapsulated key (32),
    /// the nonce (12), the ciphertext (as long as the material) and the tag (16).
    pub fn wrap(
        &self,
        name: KeyName,
        material: MaterialId,
        secret: &MaterialSecret,
        entropy: &dyn Entropy,
    ) -> SealedMaterial {
        let associated = material_aad(name, material);
        self.wrap_as(MATERIAL_FORMAT, &associated, secret.expose(), entropy)
    }

    /// Wraps an identity's secret, in the same layout as key material. `name` identifies the secret, and is required to
    /// unwrap it.
    pub fn wrap_identity(&self, name: &str, secret: &[u8], entropy: &dyn Entropy) -> SealedMaterial {
        let associated = identity_aad(name);
        self.wrap_as(IDENTITY_FORMAT, &associated, secret, entropy)
    }

    /// Wraps a version of the Region's own domain key, for another node of the same Region.
    pub fn wrap_domain_key(&self, version: u32, secret: &DomainSecret, entropy: &dyn Entropy) -> SealedMaterial {
        let associated = domain_key_aad(version);
        self.wrap_as(DOMAIN_KEY_FORMAT, &associated, secret.expose(), entropy)
    }

    fn wrap_as(&self, format: u8, associated: &[u8], secret: &[u8], entropy: &dyn Entropy) -> SealedMaterial {
        // Reserve the final size before adding the secret, so that no reallocation leaves a copy in memory.
        let mut wrapped = Vec::with_capacity(OVERHEAD_BYTES + secret.len());
        wrapped.push(format);
        wrapped.extend_from_slice(&self.encapsulated_key);
        wrapped.resize(SECRET_AT, 0);
        entropy.fill(&mut wrapped[NONCE_AT..]);
        let nonce = gcm_nonce(&wrapped[NONCE_AT..]);
        wrapped.extend_from_slice(secret);
        let aad = Aad::from(associated);
        let tag = self
            .cipher
            .seal_in_place_separate_tag(nonce, aad, &mut wrapped[SECRET_AT..])
            .expect("AES-GCM accepts any plaintext under 64 GiB");
        wrapped.extend_from_slice(tag.as_ref());
        SealedMaterial(wrapped.into())
    }
}

/// Decrypts the secrets that one Region wrapped for this Region. See [`RegionKey::unwrapper`].
pub struct SecretUnwrapper<'k> {
    region_key: &'k RegionKey,
    route: RegionRoute<'k>,
    /// The encapsulated key and the cipher of the most recent key agreement.
    last_agreement: Option<([u8; REGION_KEY_BYTES], LessSafeKey)>,
}

impl SecretUnwrapper<'_> {
    /// Decrypts material that [`SecretWrapper::wrap`] wrapped for this Region with the same key and material ID.
    pub fn unwrap_material(
        &mut self,
        name: KeyName,
        material: MaterialId,
        wrapped: &SealedMaterial,
    ) -> Result<MaterialSecret, UnwrapError> {
        let opened = self.unwrap_as(MATERIAL_FORMAT, &material_aad(name, material), wrapped)?;
        let secret = MaterialSecret::from_slice(&opened).ok_or(UnwrapError::Corrupt)?;
        // The material ID is a hash of the bytes, so even the sender cannot substitute one version for another.
        if secret.id(name.key) == material { Ok(secret) } else { Err(UnwrapError::Corrupt) }
    }

    /// Decrypts a secret that [`SecretWrapper::wrap_identity`] wrapped for this Region with the same name.
    pub fn unwrap_identity(&mut self, name: &str, wrapped: &SealedMaterial) -> Result<Zeroizing<Vec<u8>>, UnwrapError> {
        self.unwrap_as(IDENTITY_FORMAT, &identity_aad(name), wrapped)
    }

    /// Decrypts a secret that [`SecretWrapper::wrap_domain_key`] wrapped for this Region with the same version.
    pub fn unwrap_domain_key(&mut self, version: u32, wrapped: &SealedMaterial) -> Result<DomainSecret, UnwrapError> {
        let opened = self.unwrap_as(DOMAIN_KEY_FORMAT, &domain_key_aad(version), wrapped)?;
        let secret = <[u8; DOMAIN_KEY_BYTES]>::try_from(opened.as_slice());
        let secret = secret.map_err(|_| UnwrapError::Corrupt)?;
        Ok(DomainSecret::from_bytes(Zeroizing::new(secret)))
    }

    fn unwrap_as(
        &mut self,
        expected_format: u8,
        associated: &[u8],
        wrapped: &SealedMaterial,
    ) -> Result<Zeroizing<Vec<u8>>, UnwrapError> {
        let wrapped = &wrapped.0;
        let valid_lengths = OVERHEAD_BYTES + 1..=OVERHEAD_BYTES + MATERIAL_BYTES_MAX;
        match wrapped.first() {
            Some(&format) if format == expected_format && valid_lengths.contains(&wrapped.len()) => {}
            Some(&format) if format != expected_format => {
                return Err(UnwrapError::UnsupportedFormat { format });
            }
            _ => return Err(UnwrapError::Corrupt),
        }

        let mut encapsulated_key = [0; REGION_KEY_BYTES];
        encapsulated_key.copy_from_slice(&wrapped[1..NONCE_AT]);
        let cipher = self.agree(encapsulated_key)?;
        let nonce = gcm_nonce(&wrapped[NONCE_AT..SECRET_AT]);

        let mut opened = Zeroizing::new(wrapped[SECRET_AT..].to_vec());
        let length = cipher
            .open_in_place(nonce, Aad::from(associated), opened.as_mut_slice())
            .map_err(|_| UnwrapError::Corrupt)?
            .len();
        opened.truncate(length);
        Ok(opened)
    }

    /// Returns the cipher for an encapsulated key, and reuses the previous key agreement if it had the same key.
    fn agree(&mut self, encapsulated_key: [u8; REGION_KEY_BYTES]) -> Result<&LessSafeKey, UnwrapError> {
        let cached = self.last_agreement.take_if(|(last, _)| *last == encapsulated_key);
        let agreement = match cached {
            Some(cached) => cached,
            None => {
                let corrupt = |_| UnwrapError::Corrupt;
                let from = Deserializable::from_bytes(&encapsulated_key).map_err(corrupt)?;
                let context = hpke::setup_receiver::<Aead, Kdf, X25519HkdfSha256>(
                    &OpModeR::Base,
                    &self.region_key.secret,
                    &from,
                    &self.route.info(),
                )
                .map_err(corrupt)?;
                (encapsulated_key, exported_cipher(|key| context.export(KEY_CONTEXT, key)))
            }
        };
        let (_, cipher) = self.last_agreement.insert(agreement);
        Ok(cipher)
    }
}

impl RegionRoute<'_> {
    /// Returns HPKE's `info` parameter: a label, the sender and the receiver. It is different for every route.
    fn info(self) -> Vec<u8> {
        let [from, to] = [self.from, self.to].map(|region| region.as_str().as_bytes());
        // A Region name contains no zero byte, so the separator is unambiguous.
        [b"keyrum material wrapping 2", from, to].join(&0)
    }
}

fn material_aad(name: KeyName, material: MaterialId) -> Vec<u8> {
    [&name.to_bytes()[..], &material.0].concat()
}

/// Returns the associated data of an identity's secret. It cannot equal that of key material, which starts with 12
/// digits.
fn identity_aad(name: &str) -> Vec<u8> {
    [b"identity ", name.as_bytes()].concat()
}

fn domain_key_aad(version: u32) -> Vec<u8> {
    [b"domain key ", &version.to_be_bytes()[..]].concat()
}

impl fmt::Display for RegionPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}

impl FromStr for RegionPublicKey {
    type Err = InvalidRegionPublicKey;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = STANDARD.decode(text).map_err(|_| InvalidRegionPublicKey)?;
        let bytes = bytes.try_into().map_err(|_| InvalidRegionPublicKey)?;
        Ok(Self(bytes))
    }
}

#[cfg(test)]
mod tests;
