//! The AES-256-GCM keys of a mock XKS proxy or mock HSM. Each key is one file, which holds all of its versions.

use std::io;

use keyrum_sigv4::{percent_encode, url_decode};
use keyrum_types::Entropy;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::storage::MockStorage;
use crate::error::ProxyError;
use crate::serve::{Rejection, encode_aad};
use crate::types::{ExternalCiphertext, KeyMetadata};
use crate::wire::{SecretText, to_json};

/// An operation that a key may be used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum KeyUse {
    /// Encryption.
    Encrypt,
    /// Decryption.
    Decrypt,
}

/// The contents of a key's file.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct KeyFile<'a> {
    key_usage: Vec<KeyUse>,
    enabled: bool,
    /// The 256-bit versions, in Base64. The last version encrypts, and every version decrypts its own ciphertexts.
    #[serde(borrow)]
    versions: Vec<SecretText<'a>>,
}

/// Precedes the key version in a ciphertext's metadata.
const VERSION_PREFIX: &str = "key_version=";

/// The buffer space to reserve for each version when a key's file is serialized.
const VERSION_JSON_BYTES: usize = 64;

fn key_path(key: &str) -> String {
    format!("keys/{}", percent_encode(key))
}

fn key_file_error(error: impl std::fmt::Display) -> Rejection {
    Rejection::new(ProxyError::Internal, format!("cannot use the key file: {error}"))
}

/// Reads a key's file and passes its contents to `work`.
fn with_key_file<T>(
    storage: &MockStorage,
    key: &str,
    work: impl FnOnce(KeyFile<'_>) -> Result<T, Rejection>,
) -> Result<T, Rejection> {
    let bytes = storage.read(&key_path(key)).map_err(key_file_error)?;
    let bytes = bytes.ok_or(ProxyError::KeyNotFound)?;
    // Omit serde's message, which could reveal part of the key.
    let parsed = serde_json::from_slice(&bytes);
    work(parsed.map_err(|error| key_file_error(format!("invalid JSON at line {}", error.line())))?)
}

/// Creates a key. Returns `false` if a key with this name already exists.
pub(crate) fn create(storage: &MockStorage, entropy: &dyn Entropy, key: &str, usage: &[KeyUse]) -> io::Result<bool> {
    if storage.read(&key_path(key))?.is_some() {
        return Ok(false);
    }
    let new = KeyFile { key_usage: usage.to_vec(), enabled: true, versions: vec![generate_version(entropy)] };
    // A single version fits in the buffer without extra space.
    let extra_bytes = 0;
    storage.create(&key_path(key), &to_json(&new, extra_bytes))
}

fn generate_version(entropy: &dyn Entropy) -> SecretText<'static> {
    let mut secret = Zeroizing::new([0; 32]);
    entropy.fill(&mut *secret);
    SecretText::encoded(&*secret)
}

/// Adds a new version to a key. Unless `keep_previous` is set, the previous versions are deleted and their ciphertexts
/// become undecryptable.
pub(crate) fn rotate(
    storage: &MockStorage,
    entropy: &dyn Entropy,
    key: &str,
    keep_previous: bool,
) -> Result<(), Rejection> {
    with_key_file(storage, key, |mut file| {
        if !keep_previous {
            file.versions.clear();
        }
        file.versions.push(generate_version(entropy));
        let json = to_json(&file, VERSION_JSON_BYTES * file.versions.len());
        storage.write(&key_path(key), &json).map_err(key_file_error)
    })
}

/// Deletes a key, and returns whether it existed.
pub(crate) fn destroy(storage: &MockStorage, key: &str) -> io::Result<bool> {
    storage.remove(&key_path(key))
}

/// Returns the number of versions that a key has.
pub(crate) fn version_count(storage: &MockStorage, key: &str) -> Result<usize, Rejection> {
    with_key_file(storage, key, |file| Ok(file.versions.len()))
}

/// Returns the key version that a ciphertext's metadata names.
pub(crate) fn version_of(encrypted: &ExternalCiphertext) -> Option<usize> {
    let text = std::str::from_utf8(&encrypted.metadata).ok()?;
    text.strip_prefix(VERSION_PREFIX)?.parse().ok()
}

/// Returns the names of all keys.
pub(crate) fn names(storage: &MockStorage) -> io::Result<Vec<String>> {
    let names = storage.names("keys")?.into_iter();
    Ok(names.map(|name| String::from_utf8_lossy_owned(url_decode(&name))).collect())
}

pub(crate) fn metadata(storage: &MockStorage, key: &str) -> Result<KeyMetadata, Rejection> {
    with_key_file(storage, key, |file| {
        Ok(KeyMetadata {
            is_aes_256: true,
            can_encrypt: file.key_usage.contains(&KeyUse::Encrypt),
            can_decrypt: file.key_usage.contains(&KeyUse::Decrypt),
            enabled: file.enabled,
        })
    })
}

impl KeyFile<'_> {
    fn check(&self, usage: KeyUse) -> Result<(), Rejection> {
        match (self.enabled, self.key_usage.contains(&usage)) {
            (false, _) => Err(ProxyError::InvalidState.into()),
            (true, false) => Err(ProxyError::InvalidKeyUsage.into()),
            (true, true) => Ok(()),
        }
    }

    /// Returns a version of the key. Versions are numbered from 1.
    fn version(&self, number: usize) -> Option<LessSafeKey> {
        let secret = self.versions.get(number.checked_sub(1)?)?.decoded()?;
        let key = UnboundKey::new(&AES_256_GCM, &secret).ok()?;
        Some(LessSafeKey::new(key))
    }
}

pub(crate) fn encrypt(
    storage: &MockStorage,
    entropy: &dyn Entropy,
    key: &str,
    plaintext: &[u8],
    additional_data: &[u8],
) -> Result<ExternalCiphertext, Rejection> {
    with_key_file(storage, key, |file| {
        file.check(KeyUse::Encrypt)?;
        let number = file.versions.len();
        let version =
            file.version(number).ok_or_else(|| key_file_error("the key's latest version is not a 256-bit key"))?;
        let metadata = format!("{VERSION_PREFIX}{number}").into_bytes();
        let mut nonce = [0; 12];
        entropy.fill(&mut nonce);

        // This buffer is encrypted in place.
        let mut text = plaintext.to_vec();
        let aad = Aad::from(encode_aad(additional_data, &metadata));
        let tag = version
            .seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), aad, &mut text)
            .map_err(|_| ProxyError::Internal)?;
        Ok(ExternalCiphertext {
            ciphertext: text,
            initialization_vector: nonce.to_vec(),
            tag: tag.as_ref().try_into().expect("GCM's tags have 16 bytes"),
            metadata,
        })
    })
}

pub(crate) fn decrypt(
    storage: &MockStorage,
    key: &str,
    encrypted: &ExternalCiphertext,
    additional_data: &[u8],
) -> Result<Zeroizing<Vec<u8>>, Rejection> {
    with_key_file(storage, key, |file| {
        file.check(KeyUse::Decrypt)?;
        let version = version_of(encrypted).and_then(|number| file.version(number));
        let nonce = Nonce::try_assume_unique_for_key(&encrypted.initialization_vector);
        let (Some(version), Ok(nonce)) = (version, nonce) else {
            return Err(ProxyError::InvalidCiphertext.into());
        };

        let capacity = encrypted.ciphertext.len() + encrypted.tag.len();
        let mut text = Zeroizing::new(Vec::with_capacity(capacity));
        text.extend_from_slice(&encrypted.ciphertext);
        text.extend_from_slice(&encrypted.tag);
        let aad = Aad::from(encode_aad(additional_data, &encrypted.metadata));
        let len = version.open_in_place(nonce, aad, &mut text).map_err(|_| ProxyError::InvalidCiphertext)?.len();
        text.truncate(len);
        Ok(text)
    })
}
