//! Locked key files, whose secrets are encrypted under a *lock key*. The lock key is either derived from a passphrase
//! with Argon2id, or generated at random and split into Shamir shares.
//!
//! A locked file has the same secret lines as a plaintext file, but each secret is encrypted under its own key, derived
//! from the lock key. An encrypted secret consists of the salt for that derivation (16 bytes), the nonce (12), the
//! AES-256-GCM ciphertext (32) and the tag (16). The associated data names the Region, the domain key, the lock and the
//! line, so a secret cannot be moved to another file or line.
//!
//! Locking protects only the keys on disk. It does not protect keys in memory, or copies of the files that were made
//! before locking.

use std::fmt;

use argon2::{Algorithm, Argon2, Block, Params, Version};
use keyrum_types::{Entropy, Region};
use ring::aead::{Aad, NONCE_LEN};
use zeroize::Zeroizing;

use super::format::Secret;
use super::passphrase;
use super::share::{Share, split};
use crate::ciphertext::{TAG_BYTES, aes_256_gcm, gcm_nonce};
use crate::kdf::{derive, prf_key};
use crate::keyring::{DOMAIN_KEY_BYTES, Fingerprint};

const SALT_BYTES: usize = 16;
/// The offset of the nonce, which follows the salt.
pub(super) const NONCE_AT: usize = SALT_BYTES;
/// The offset of the ciphertext, which follows the nonce.
pub(super) const SECRET_AT: usize = NONCE_AT + NONCE_LEN;
const TAG_AT: usize = SECRET_AT + DOMAIN_KEY_BYTES;
/// The total length of an encrypted secret.
pub(super) const SEALED_BYTES: usize = TAG_AT + TAG_BYTES;

/// The length of a lock key.
pub(super) const LOCK_KEY_BYTES: usize = 32;

/// The minimum length of a new passphrase, in characters. An attacker who has the file can guess offline for years.
pub const PASSPHRASE_CHARS_MIN: usize = 12;

/// The random ID of a lock. It distinguishes the lock's shares and key from those of earlier locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LockId(pub(super) u64);

impl fmt::Display for LockId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The Argon2id cost parameters and salt that derive a lock key from a passphrase. The file records them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Argon2Params {
    memory_kib: u32,
    passes: u32,
    lanes: u32,
    salt: [u8; SALT_BYTES],
}

impl Argon2Params {
    /// Returns the parameters for a new lock: the recommendation of RFC 9106 for memory-constrained systems, but with
    /// one lane. OWASP's Password Storage Cheat Sheet requires at least 19 MiB and 2 passes.
    pub(super) fn new(entropy: &dyn Entropy) -> Self {
        let mut salt = [0; SALT_BYTES];
        entropy.fill(&mut salt);
        Self { memory_kib: 64 << 10, passes: 3, lanes: 1, salt }
    }

    /// The highest memory (KiB), passes and lanes that a file may specify. Keyrum never writes higher values, and they
    /// could overload the machine.
    const COSTS_MAX: (u32, u32, u32) = (256 << 10, 16, 8);

    fn derive_key(&self, passphrase: &str) -> Option<LockKey> {
        let Self { memory_kib, passes, lanes, salt } = *self;
        let length = Some(LOCK_KEY_BYTES);
        let params = Params::new(memory_kib, passes, lanes, length).ok()?;
        let mut memory = Zeroizing::new(vec![Block::default(); params.block_count()]);
        let mut key = Zeroizing::new([0; LOCK_KEY_BYTES]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into_with_memory(passphrase.as_bytes(), &salt, key.as_mut_slice(), memory.as_mut_slice())
            .ok()?;
        Some(LockKey(key))
    }
}

/// The method by which a lock key is obtained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LockMethod {
    Passphrase(Argon2Params),
    /// Any `needed` shares, from a total of `of`, reconstruct the key.
    Shares {
        needed: u8,
        of: u8,
    },
}

/// The public parameters of a lock, as written in a file's `lock` line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lock {
    pub(super) id: LockId,
    pub(super) method: LockMethod,
}

impl fmt::Display for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.method {
            LockMethod::Passphrase(argon2) => {
                let Argon2Params { memory_kib, passes, lanes, salt } = argon2;
                let salt = u128::from_be_bytes(*salt);
                let cost = format_args!("{memory_kib} {passes} {lanes} {salt:032x}").to_string();
                write!(f, "{} passphrase argon2id {cost}", self.id)
            }
            LockMethod::Shares { needed, of } => write!(f, "{} shares {needed} {of}", self.id),
        }
    }
}

impl Lock {
    /// Returns a new lock for a passphrase, with a random ID and salt.
    pub(super) fn for_passphrase(entropy: &dyn Entropy) -> Self {
        let mut id = [0; 8];
        entropy.fill(&mut id);
        Self { id: LockId(u64::from_be_bytes(id)), method: LockMethod::Passphrase(Argon2Params::new(entropy)) }
    }

    /// Parses the value of a file's `lock` line. Accepts only the exact text that `Display` writes, and rejects
    /// excessive Argon2 costs.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        const CORRUPT: &str = "the file's lock parameters (its passphrase or key share settings) are corrupt";
        let parts: Vec<&str> = text.split(' ').collect();
        let id = |text| u64::from_str_radix(text, 16).map(LockId);
        let lock = match parts[..] {
            [lock_id, "passphrase", "argon2id", memory_kib, passes, lanes, salt] => Self {
                id: id(lock_id).map_err(|_| CORRUPT)?,
                method: LockMethod::Passphrase(Argon2Params {
                    memory_kib: memory_kib.parse().map_err(|_| CORRUPT)?,
                    passes: passes.parse().map_err(|_| CORRUPT)?,
                    lanes: lanes.parse().map_err(|_| CORRUPT)?,
                    salt: u128::from_str_radix(salt, 16).map_err(|_| CORRUPT)?.to_be_bytes(),
                }),
            },
            [lock_id, "shares", needed, of] => Self {
                id: id(lock_id).map_err(|_| CORRUPT)?,
                method: LockMethod::Shares {
                    needed: needed.parse().map_err(|_| CORRUPT)?,
                    of: of.parse().map_err(|_| CORRUPT)?,
                },
            },
            _ => return Err(CORRUPT),
        };

        if lock.to_string() != text {
            return Err(CORRUPT);
        }
        if let LockMethod::Passphrase(argon2) = &lock.method {
            let (memory_kib, passes, lanes) = Argon2Params::COSTS_MAX;
            if argon2.memory_kib > memory_kib || argon2.passes > passes || argon2.lanes > lanes {
                return Err(
                    "the file's passphrase hashing parameters require more memory or CPU time than Keyrum allows",
                );
            }
        }
        Ok(lock)
    }

    /// Derives the lock key from a passphrase. Returns `None` if the lock uses shares or has invalid Argon2 parameters.
    pub(super) fn derive_key(&self, passphrase: &str) -> Option<LockKey> {
        match &self.method {
            LockMethod::Passphrase(argon2) => argon2.derive_key(passphrase),
            LockMethod::Shares { .. } => None,
        }
    }
}

/// The lock key, from which the encryption key of each secret in a locked file is derived.
pub(super) struct LockKey(pub(super) Zeroizing<[u8; LOCK_KEY_BYTES]>);

impl LockKey {
    pub(super) fn copy(&self) -> Self {
        Self(self.0.clone())
    }

    /// Returns the cipher of one secret, whose key is derived from the lock key and `salt`.
    pub(super) fn cipher(&self, salt: &[u8]) -> ring::aead::LessSafeKey {
        let key: Zeroizing<[u8; 32]> = derive(&prf_key(self.0.as_slice()), "keyrum key file sealing 1", &[salt]);
        aes_256_gcm(key.as_slice())
    }

    /// Encrypts a secret, with `label` as the associated data.
    pub(super) fn seal(
        &self,
        label: &str,
        secret: &[u8; DOMAIN_KEY_BYTES],
        entropy: &dyn Entropy,
    ) -> [u8; SEALED_BYTES] {
        // Encrypt in the output buffer, so that the secret is not copied anywhere else.
        let mut sealed = [0; SEALED_BYTES];
        entropy.fill(&mut sealed[..SECRET_AT]);
        let nonce = gcm_nonce(&sealed[NONCE_AT..SECRET_AT]);
        let cipher = self.cipher(&sealed[..NONCE_AT]);
        sealed[SECRET_AT..TAG_AT].copy_from_slice(secret);
        let tag = cipher
            .seal_in_place_separate_tag(nonce, Aad::from(label), &mut sealed[SECRET_AT..TAG_AT])
            .expect("AES-GCM accepts any plaintext under 64 GiB");
        sealed[TAG_AT..].copy_from_slice(tag.as_ref());
        sealed
    }

    /// Decrypts a secret. Returns `None` if the key or `label` is wrong, or the bytes were modified.
    pub(super) fn open(&self, label: &str, sealed: &[u8; SEALED_BYTES]) -> Option<Secret> {
        let mut buffer = Zeroizing::new([0; SEALED_BYTES - SECRET_AT]);
        buffer.copy_from_slice(&sealed[SECRET_AT..]);
        let nonce = gcm_nonce(&sealed[NONCE_AT..SECRET_AT]);
        let opened =
            self.cipher(&sealed[..NONCE_AT]).open_in_place(nonce, Aad::from(label), buffer.as_mut_slice()).ok()?;
        let mut secret = Zeroizing::new([0; DOMAIN_KEY_BYTES]);
        secret.copy_from_slice(opened);
        Some(secret)
    }
}

/// Why a lock cannot be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLock {
    /// The passphrase is too short.
    #[error("the passphrase must have at least {PASSPHRASE_CHARS_MIN} characters")]
    ShortPassphrase,
    /// The passphrase would not be parsed as one passphrase line when the file is unlocked.
    #[error(
        "the passphrase must not contain line breaks or other control characters, and must not start with the \
         prefix that marks a key share"
    )]
    UnparsablePassphrase,
    /// The passphrase starts or ends with whitespace, which is invisible.
    #[error("the passphrase starts or ends with whitespace: remove the whitespace")]
    SurroundingWhitespace,
    /// The passphrase contains an invisible character.
    #[error("the passphrase contains an invisible character, such as a zero-width space: remove that character")]
    InvisibleCharacter,
    /// The number of required shares is below 2 or above the total.
    #[error(
        "expected K/N such as 2/3, meaning that the unlock secret is split into N key shares and any K of them \
         unlock the file; K must be at least 2 and at most N"
    )]
    InvalidShareCounts,
}

/// A lock together with its lock key, bound to one Region's domain key. It may be new and not yet applied to a file.
pub struct FileLock {
    pub(super) lock: Lock,
    pub(super) key: LockKey,
    pub(super) region: Region,
    pub(super) fingerprint: Fingerprint,
}

impl FileLock {
    pub(super) fn copy(&self) -> Self {
        Self { lock: self.lock, key: self.key.copy(), region: self.region.clone(), fingerprint: self.fingerprint }
    }

    /// Returns the associated data for the secret on the line that starts with `label`.
    fn associated_data(&self, label: &str) -> String {
        let (region, fingerprint, lock) = (&self.region, self.fingerprint, self.lock.id);
        format!("keyrum key file\n{region}\n{fingerprint}\n{lock}\n{label}")
    }

    pub(super) fn seal(
        &self,
        label: &str,
        secret: &[u8; DOMAIN_KEY_BYTES],
        entropy: &dyn Entropy,
    ) -> [u8; SEALED_BYTES] {
        self.key.seal(&self.associated_data(label), secret, entropy)
    }

    pub(super) fn open(&self, label: &str, sealed: &[u8; SEALED_BYTES]) -> Option<Secret> {
        self.key.open(&self.associated_data(label), sealed)
    }

    /// Creates a lock with a random ID, for the Region's domain key that has this `fingerprint`.
    fn new(method: LockMethod, key: LockKey, region: &Region, fingerprint: Fingerprint, entropy: &dyn Entropy) -> Self {
        let mut id = [0; 8];
        entropy.fill(&mut id);
        let id = LockId(u64::from_be_bytes(id));
        Self { lock: Lock { id, method }, key, region: region.clone(), fingerprint }
    }

    /// Creates a passphrase lock for a Region's domain key. This takes about 100 ms and 64 MiB of memory.
    pub fn with_passphrase(
        passphrase: &str,
        region: &Region,
        fingerprint: Fingerprint,
        entropy: &dyn Entropy,
    ) -> Result<Self, InvalidLock> {
        let normalized = check_passphrase(passphrase)?;
        Ok(Self::with_raw_passphrase(&normalized, region, fingerprint, entropy))
    }

    /// Creates a passphrase lock from exactly this text, without validating or normalizing it.
    pub(super) fn with_raw_passphrase(
        text: &str,
        region: &Region,
        fingerprint: Fingerprint,
        entropy: &dyn Entropy,
    ) -> Self {
        let argon2 = Argon2Params::new(entropy);
        let key = argon2.derive_key(text);
        let key = key.expect("the default Argon2 parameters are valid for any passphrase of this size");
        let method = LockMethod::Passphrase(argon2);
        Self::new(method, key, region, fingerprint, entropy)
    }

    /// Creates a lock that any `needed` shares, from a total of `of`, can unlock. The returned shares are not stored
    /// anywhere.
    pub fn with_shares(
        needed: u8,
        of: u8,
        region: &Region,
        fingerprint: Fingerprint,
        entropy: &dyn Entropy,
    ) -> Result<(Self, Vec<Share>), InvalidLock> {
        if needed < 2 || needed > of {
            return Err(InvalidLock::InvalidShareCounts);
        }
        let mut key = Zeroizing::new([0; LOCK_KEY_BYTES]);
        entropy.fill(key.as_mut_slice());
        let method = LockMethod::Shares { needed, of };
        let lock = Self::new(method, LockKey(key), region, fingerprint, entropy);
        let shares = split(&lock, needed, of, entropy);
        Ok((lock, shares))
    }
}

/// Validates a new passphrase, and returns the normalized form that keys are derived from.
pub(super) fn check_passphrase(passphrase: &str) -> Result<Zeroizing<String>, InvalidLock> {
    if !super::unlock::is_passphrase(passphrase) {
        return Err(InvalidLock::UnparsablePassphrase);
    }
    if passphrase.trim() != passphrase {
        return Err(InvalidLock::SurroundingWhitespace);
    }
    if passphrase::has_invisible_character(passphrase) {
        return Err(InvalidLock::InvisibleCharacter);
    }
    let normalized = passphrase::normalize(passphrase);
    if normalized.chars().count() < PASSPHRASE_CHARS_MIN {
        return Err(InvalidLock::ShortPassphrase);
    }
    Ok(normalized)
}
