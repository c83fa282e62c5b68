//! The credentials that unlock key files: a passphrase, key shares, or lock keys that another process obtained from
//! them.
//!
//! The process that receives the passphrase or shares derives the lock key and keeps only that key. It passes the lock
//! key to the node processes through their standard input. If an operator locks the key files while the cluster is
//! running, the running nodes do not have the lock key. They continue to serve requests, but cannot rotate the domain
//! key until they restart.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::text::{self, TextDecodeError};
use zeroize::Zeroizing;

use super::lock::{Lock, LockId, LockKey, LockMethod};
use super::passphrase;
use super::share::{self, InvalidShare, Share, combine, hex, unhex};
use crate::keyring::Fingerprint;

/// The start of a line that contains a lock key. Such lines are passed between processes and never written to disk.
const LOCK_KEY_PREFIX: &str = "keyrum-unlock-key";

/// A passphrase, key shares and lock keys, which can unlock the key files of any number of Regions. A *lock key* is the
/// key that encrypts a locked file. It is derived from the passphrase or combined from the shares.
#[derive(Default)]
pub struct Unlock {
    passphrase: Option<Zeroizing<String>>,
    shares: Vec<Share>,
    keys: BTreeMap<LockId, LockKey>,
}

/// Why the unlock input cannot be parsed. The message never quotes the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidUnlock {
    /// A line contains an invalid share.
    #[error("line {line}: {problem}")]
    Share {
        /// The line number, starting at 1.
        line: usize,
        /// The problem with the share.
        problem: InvalidShare,
    },
    /// More than one line is not a share, and only one passphrase is allowed.
    #[error(
        "line {line} is not a key share, and an earlier line already contains a passphrase; the unlock input \
        may contain only one passphrase"
    )]
    TwoPassphrases {
        /// The line number, starting at 1.
        line: usize,
    },
    /// The input contains no credentials.
    #[error("the input for unlocking the domain key contains neither a passphrase nor a key share")]
    Empty,
    /// The input is not text.
    #[error(transparent)]
    NotText(#[from] TextDecodeError),
}

/// Why a locked file could not be unlocked. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnlockFailure {
    /// The file is locked with a passphrase, and none was given.
    #[error("the file is locked with a passphrase, and none was given")]
    NoPassphrase,
    /// The file is locked with key shares, and none was given.
    #[error(
        "the file is locked with a secret that is split into key shares. Unlocking requires any {needed} of \
        {of} shares, but none was given"
    )]
    NoShares {
        /// The number of shares required.
        needed: u8,
        /// The total number of shares.
        of: u8,
    },
    /// The Region key file can be decrypted only with the domain key.
    #[error("the file is encrypted under the domain key, so the domain key must be unlocked first")]
    NeedsDomainKey,
    /// The passphrase is wrong.
    #[error("the passphrase is wrong")]
    WrongPassphrase,
    /// Too few distinct shares were given.
    #[error("{needed} different key shares are required, but only {} given", match numbers[..] {
        [only] => format!("share {only} was"),
        _ => format!("shares {} were", numbers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
    })]
    TooFewShares {
        /// The number of shares required.
        needed: u8,
        /// The numbers of the shares that were given.
        numbers: Vec<u8>,
    },
    /// All given shares belong to other domain keys.
    #[error("none of the given key shares belongs to this domain key; they belong to {}", of.join(", "))]
    SharesOfOtherDomainKey {
        /// The Region and fingerprint of each domain key that the shares belong to.
        of: Vec<String>,
    },
    /// The shares belong to another lock of this domain key, such as an earlier lock or a backup's.
    #[error(
        "the key shares were created for a different lock of this domain key, such as an earlier lock or that of a \
         backup; the correct shares contain {lock}"
    )]
    SharesOfOtherLock {
        /// The lock ID that the correct shares contain.
        lock: String,
    },
    /// The key that the shares reconstruct does not decrypt the file.
    #[error("the key shares have valid checksums but do not unlock the file, so at least one of them is forged")]
    ForgedShares,
}

/// Returns whether [`Unlock::parse`] would read this text as a single passphrase line.
pub(super) fn is_passphrase(text: &str) -> bool {
    !text.contains(char::is_control) && kind_of(text) == LineKind::Passphrase && !text.trim().is_empty()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LineKind {
    Passphrase,
    Share,
    Key,
}

fn kind_of(line: &str) -> LineKind {
    let first = line.split_whitespace().next().unwrap_or_default();
    match share::normalize_line(first).as_str() {
        share::PREFIX => LineKind::Share,
        LOCK_KEY_PREFIX => LineKind::Key,
        _ => LineKind::Passphrase,
    }
}

impl Unlock {
    /// Parses the contents of an unlock file: at most one passphrase line, and any number of share or lock key lines.
    pub fn parse(bytes: &[u8]) -> Result<Self, InvalidUnlock> {
        let text = Zeroizing::new(text::decode(bytes)?);
        let mut unlock = Self::default();
        for (line, text) in (1..).zip(text.lines()) {
            if text.trim().is_empty() {
                continue;
            }
            let invalid = |problem| InvalidUnlock::Share { line, problem };
            match kind_of(text) {
                LineKind::Share => unlock.shares.push(Share::parse(text).map_err(invalid)?),
                LineKind::Key => {
                    let (lock, key) = parse_key(text).ok_or(invalid(InvalidShare::Truncated))?;
                    unlock.keys.insert(lock, key);
                }
                LineKind::Passphrase if unlock.passphrase.is_some() => {
                    return Err(InvalidUnlock::TwoPassphrases { line });
                }
                LineKind::Passphrase => unlock.passphrase = Some(Zeroizing::new(text.to_owned())),
            }
        }
        if unlock.is_empty() { Err(InvalidUnlock::Empty) } else { Ok(unlock) }
    }

    /// Returns whether there are no credentials.
    pub fn is_empty(&self) -> bool {
        self.passphrase.is_none() && self.shares.is_empty() && self.keys.is_empty()
    }

    /// Adds the lock key of a file that has been unlocked.
    pub(super) fn add_key(&mut self, lock: LockId, key: LockKey) {
        self.keys.insert(lock, key);
    }

    pub(super) fn add_keys_of(&mut self, other: &Self) {
        let keys = other.keys.iter();
        self.keys.extend(keys.map(|(&lock, key)| (lock, key.copy())));
    }

    /// Returns the lock keys as text for another process. Send this text only through a pipe.
    pub fn keys_text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(128 * self.keys.len()));
        for (lock, key) in &self.keys {
            text.push_str(&format!("{LOCK_KEY_PREFIX} {lock} "));
            text.push_str(&hex(key.0.as_slice()));
            text.push('\n');
        }
        text
    }

    /// Returns the key for a lock. A key derived from the passphrase is verified with `is_correct_key`. A stored key,
    /// or one combined from shares, is not verified here.
    pub(super) fn key_for(
        &self,
        lock: &Lock,
        fingerprint: Fingerprint,
        is_correct_key: impl Fn(&LockKey) -> bool,
    ) -> Result<LockKey, UnlockFailure> {
        if let Some(key) = self.keys.get(&lock.id) {
            return Ok(key.copy());
        }

        match lock.method {
            LockMethod::Passphrase(_) => {
                let passphrase = self.passphrase.as_ref().ok_or(UnlockFailure::NoPassphrase)?;
                let candidates = passphrase::candidate_forms(passphrase);
                let mut keys = candidates.iter().filter_map(|text| lock.derive_key(text));
                keys.find(is_correct_key).ok_or(UnlockFailure::WrongPassphrase)
            }
            LockMethod::Shares { needed, of } => {
                let belongs_to_lock = |share: &&Share| share.fingerprint == fingerprint && share.lock == lock.id;
                let shares: Vec<_> = self.shares.iter().filter(belongs_to_lock).collect();
                if shares.is_empty() {
                    return Err(self.no_matching_shares_error(lock, fingerprint, needed, of));
                }

                // A share that was given twice counts once.
                let by_number: BTreeMap<u8, &Share> = shares.into_iter().map(|share| (share.number, share)).collect();
                let shares: Vec<_> = by_number.values().copied().collect();
                combine(needed, &shares)
                    .ok_or_else(|| UnlockFailure::TooFewShares { needed, numbers: by_number.into_keys().collect() })
            }
        }
    }

    /// Returns the error for the case that none of the given shares belongs to `lock`.
    fn no_matching_shares_error(&self, lock: &Lock, fingerprint: Fingerprint, needed: u8, of: u8) -> UnlockFailure {
        if self.shares.is_empty() {
            return UnlockFailure::NoShares { needed, of };
        }
        if self.shares.iter().any(|share| share.fingerprint == fingerprint) {
            let lock = lock.id.to_string();
            return UnlockFailure::SharesOfOtherLock { lock };
        }
        let others = self.shares.iter();
        let others: BTreeSet<_> = others.map(|share| format!("{} ({})", share.region, share.fingerprint)).collect();
        let of = others.into_iter().collect();
        UnlockFailure::SharesOfOtherDomainKey { of }
    }
}

/// Parses a line of the form `keyrum-unlock-key LOCK_ID KEY`, with both values in hex.
fn parse_key(line: &str) -> Option<(LockId, LockKey)> {
    let mut parts = line.split(' ').skip(1);
    let lock = u64::from_str_radix(parts.next()?, 16).ok()?;
    Some((LockId(lock), LockKey(unhex(parts.next()?)?)))
}
