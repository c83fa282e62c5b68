//! Reads and writes `region.key`, the file with the private key that other Regions wrap material to.
//!
//! Format 1 has three lines: `keyrum-region-key 1`, `public P`, `key SECRET`. Format 2 is used when the domain key file
//! is *locked*: encrypted under a *lock key* that comes from a passphrase or key shares.
//!
//! The secret in format 2 is not encrypted under the lock key. Its *sealing key* is derived from the token key, a
//! secret in `domain.key` that never changes. Changing the passphrase or shares therefore rewrites only `domain.key`,
//! and a crash cannot leave the two files with different passphrases.

use std::path::Path;

use keyrum_types::Entropy;
use zeroize::Zeroizing;

use super::disk::{KeyFilePath, OldContents};
use super::error::{KeyFileError, SecretKind};
use super::format::{
    CORRUPT_KEY, ContentsError, KEY_MISMATCH, KeyFileWriter, MISSING_HEADER, MISSING_KEY, Secret, UNSUPPORTED_FORMAT,
    decode_base64, decode_text, field, format_of,
};
use super::lock::LockKey;
use super::unlock::UnlockFailure;
use crate::kdf::{derive, prf_key};
use crate::keyring::DOMAIN_KEY_BYTES;
use crate::region_key::{REGION_KEY_BYTES, RegionKey, RegionPublicKey};

const CORRUPT_PUBLIC_KEY: &str = "the public key in the file is corrupt";

// This file reuses the domain key's functions for encrypting and decoding a secret, so the lengths must be equal.
const _: () = assert!(DOMAIN_KEY_BYTES == REGION_KEY_BYTES);

/// Loads the Region's private key from a file that is not locked. Returns [`KeyFileError::Missing`] if the file does
/// not exist.
pub fn load_region_key(path: &Path) -> Result<RegionKey, KeyFileError> {
    let location = KeyFilePath::new(path, SecretKind::RegionKey);
    read(&location, || Err(location.contents_error(ContentsError::Locked(UnlockFailure::NeedsDomainKey))))
}

/// Returns the public key in a Region key file, without unlocking the file.
pub fn read_region_public_key(path: &Path) -> Result<RegionPublicKey, KeyFileError> {
    let location = KeyFilePath::new(path, SecretKind::RegionKey);
    parse_region_public_key(&location.read()?).map_err(|problem| location.unusable(problem))
}

/// Returns the public key in the bytes of a Region key file, locked or not, or a description of the problem.
pub fn parse_region_public_key(bytes: &[u8]) -> Result<RegionPublicKey, &'static str> {
    let text = &*decode_text(bytes)?;
    match format_of(text, SecretKind::RegionKey.header_prefix()) {
        Some("1" | "2") => {
            let public = field(text.lines().nth(1), "public").unwrap_or_default();
            public.parse().map_err(|_| CORRUPT_PUBLIC_KEY)
        }
        Some(_) => Err(UNSUPPORTED_FORMAT),
        None => Err(MISSING_HEADER),
    }
}

/// Generates a new key pair for the Region and writes it to a new file, which is durable on return.
pub fn create_region_key(path: &Path, entropy: &dyn Entropy) -> Result<RegionKey, KeyFileError> {
    let key = RegionKey::generate(entropy);
    write_new(path, &key, None, entropy)?;
    Ok(key)
}

/// Derives the key that encrypts the Region key file while the domain key file is locked.
pub(super) fn derive_sealing_key(token_key: &Secret) -> LockKey {
    let key = derive(&prf_key(token_key.as_slice()), "keyrum Region key file 1", &[]);
    LockKey(key)
}

/// Creates the file, encrypted if `sealing_key` is given. Fails if the file exists.
pub(super) fn write_new(
    path: &Path,
    key: &RegionKey,
    sealing_key: Option<&LockKey>,
    entropy: &dyn Entropy,
) -> Result<(), KeyFileError> {
    let location = KeyFilePath::new(path, SecretKind::RegionKey);
    location.create(&render(key, sealing_key, entropy), entropy)
}

/// Reads the file. Calls `sealing_key` only if the file is encrypted.
pub(super) fn read(
    location: &KeyFilePath,
    sealing_key: impl FnOnce() -> Result<LockKey, KeyFileError>,
) -> Result<RegionKey, KeyFileError> {
    let (public, secret) = read_pair(location, sealing_key)?;
    let key = RegionKey::from_bytes(&secret).filter(|key| key.public() == public);
    key.ok_or_else(|| location.unusable(KEY_MISMATCH))
}

/// Returns whether the file is readable and contains `key`. Unlike [`read`], this needs no scalar multiplication.
pub(super) fn contains(location: &KeyFilePath, sealing_key: &LockKey, key: &RegionKey) -> bool {
    read_pair(location, || Ok(sealing_key.copy()))
        .is_ok_and(|(public, secret)| public == key.public() && *secret == *key.expose())
}

/// Reads the public key and the secret, without checking that they belong together.
fn read_pair(
    location: &KeyFilePath,
    sealing_key: impl FnOnce() -> Result<LockKey, KeyFileError>,
) -> Result<(RegionPublicKey, Secret), KeyFileError> {
    let bytes = location.read()?;
    let unusable = |problem| location.unusable(problem);
    let text = &*decode_text(&bytes).map_err(unusable)?;
    match format_of(text, SecretKind::RegionKey.header_prefix()) {
        Some("1") => parse(text, None).map_err(unusable),
        Some("2") => parse(text, Some(&sealing_key()?)).map_err(unusable),
        Some(_) => Err(unusable(UNSUPPORTED_FORMAT)),
        None => Err(unusable(MISSING_HEADER)),
    }
}

/// Rewrites the file, encrypted under `sealing_key` if that is given and in plaintext otherwise. `current_key` decrypts
/// the existing file. Does nothing if the file is missing or already has the requested form.
pub(super) fn rewrite(
    location: &KeyFilePath,
    current_key: &LockKey,
    sealing_key: Option<&LockKey>,
    entropy: &dyn Entropy,
) -> Result<(), KeyFileError> {
    let guard = match location.lock_for_update() {
        Err(KeyFileError::Missing { .. }) => return Ok(()),
        guard => guard?,
    };
    let mut is_sealed = false;
    let key = read(location, || {
        is_sealed = true;
        Ok(current_key.copy())
    })?;
    guard.remove_leftovers()?;

    if is_sealed == sealing_key.is_some() {
        return Ok(());
    }
    let old = match sealing_key {
        Some(_) => OldContents::Wipe,
        None => OldContents::Discard,
    };
    guard.replace(&render(&key, sealing_key, entropy), old)
}

fn render(key: &RegionKey, sealing_key: Option<&LockKey>, entropy: &dyn Entropy) -> Zeroizing<Vec<u8>> {
    let mut text = KeyFileWriter::new(SecretKind::RegionKey.header_prefix());
    let public = key.public().to_string();
    match sealing_key {
        None => {
            text.append(format_args!("1\npublic {public}\nkey "));
            text.append_secret(key.expose().as_slice());
        }
        Some(sealing_key) => {
            text.append(format_args!("2\npublic {public}\nkey "));
            text.append_secret(&sealing_key.seal(&associated_data(&public), &key.expose(), entropy));
        }
    }
    text.0
}

fn associated_data(public: &str) -> String {
    format!("keyrum Region key\n{public}")
}

fn parse(text: &str, sealing_key: Option<&LockKey>) -> Result<(RegionPublicKey, Secret), &'static str> {
    let mut lines = text.lines().skip(1);
    let public_text = field(lines.next(), "public").unwrap_or_default();
    let public: RegionPublicKey = public_text.parse().map_err(|_| CORRUPT_PUBLIC_KEY)?;
    let secret = field(lines.next(), "key").ok_or(MISSING_KEY)?;
    let secret: Option<Secret> = match sealing_key {
        None => decode_base64(secret),
        Some(sealing_key) => {
            decode_base64(secret).and_then(|sealed| sealing_key.open(&associated_data(public_text), &sealed))
        }
    };
    Ok((public, secret.ok_or(CORRUPT_KEY)?))
}
