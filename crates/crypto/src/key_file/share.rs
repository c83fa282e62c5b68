//! Shamir shares of a lock key, as lines of text that can be printed and typed.
//!
//! ```text
//! keyrum-share 1 REGION FINGERPRINT LOCK NUMBER K/N SECRET CHECK
//! ```
//!
//! The fingerprint, lock ID, secret and checksum are in hex, and the secret is printed in groups of 8 digits. The
//! checksum is the first 4 bytes of the SHA-256 of the preceding fields. Parsing ignores case, and any kind of space or
//! hyphen between the digits of the secret.
//!
//! The `vsss-rs` crate splits and combines keys, using Shamir's scheme over GF(256) with one polynomial per byte.

use std::fmt::Write;

use keyrum_types::{Entropy, Region};
use ring::digest::{SHA256, digest};
use vsss_rs::Gf256;
use zeroize::Zeroizing;

use super::lock::{FileLock, LOCK_KEY_BYTES, LockId, LockKey};
use crate::keyring::Fingerprint;
use crate::rng::EntropyRng;

pub(super) const PREFIX: &str = "keyrum-share";
const FORMAT: &str = "1";
const CHECKSUM_BYTES: usize = 4;

/// One Shamir share of a lock key, with the Region, domain key and lock that it belongs to. The lock key encrypts a
/// Region's key files, and any `needed` shares, from a total of `of`, reconstruct it.
pub struct Share {
    pub(super) region: Region,
    pub(super) fingerprint: Fingerprint,
    pub(super) lock: LockId,
    pub(super) number: u8,
    needed: u8,
    of: u8,
    secret: Zeroizing<[u8; LOCK_KEY_BYTES]>,
}

/// Why a line is not a valid share. The message never quotes the line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidShare {
    /// The share has an unsupported format version.
    #[error(
        "the key share (one part of the secret that unlocks the domain key) was created by another version of \
        Keyrum"
    )]
    UnsupportedFormat,
    /// Part of the share is missing.
    #[error("the key share (one part of the secret that unlocks the domain key) is truncated")]
    Truncated,
    /// A field is malformed, or the checksum does not match.
    #[error(
        "the key share (one part of the secret that unlocks the domain key) was mistyped or is corrupt: its \
         checksum (the last 8 digits) does not match"
    )]
    Mistyped,
}

impl Share {
    /// Returns the share's number, starting at 1.
    pub fn number(&self) -> u8 {
        self.number
    }

    /// Returns the share as a line of text for the operator to store.
    pub fn line(&self) -> Zeroizing<String> {
        let digits = hex(self.secret.as_slice());
        let mut line = Zeroizing::new(String::with_capacity(256));
        line.push_str(&self.header());
        for (at, digit) in digits.chars().enumerate() {
            if at > 0 && at % 8 == 0 {
                line.push('-');
            }
            line.push(digit);
        }
        let checksum = self.checksum();
        write!(line, " {checksum}").expect("writing to a String cannot fail");
        line
    }

    /// Returns the fields that precede the secret.
    fn header(&self) -> String {
        let Self { region, fingerprint, lock, number, needed, of, .. } = self;
        format!("{PREFIX} {FORMAT} {region} {fingerprint} {lock} {number} {needed}/{of} ")
    }

    fn checksum(&self) -> String {
        let mut text = Zeroizing::new(self.header().into_bytes());
        text.reserve_exact(2 * LOCK_KEY_BYTES);
        text.extend_from_slice(hex(self.secret.as_slice()).as_bytes());
        hex(&digest(&SHA256, &text).as_ref()[..CHECKSUM_BYTES]).to_string()
    }

    pub(super) fn parse(line: &str) -> Result<Self, InvalidShare> {
        let line = normalize_line(line);
        let mut parts = line.split_whitespace();
        let mut part = || parts.next().ok_or(InvalidShare::Truncated);
        if part()? != PREFIX {
            return Err(InvalidShare::Truncated);
        }
        if part()? != FORMAT {
            return Err(InvalidShare::UnsupportedFormat);
        }

        let (region, fingerprint, lock, number, counts) = (part()?, part()?, part()?, part()?, part()?);
        let mistyped = InvalidShare::Mistyped;
        let (needed, of) = counts.split_once('/').ok_or(mistyped)?;
        let count = |text: &str| text.parse::<u8>().map_err(|_| mistyped);

        // People and printers may break the digits at any position.
        let mut digits = Zeroizing::new(String::with_capacity(256));
        for rest in parts {
            digits.extend(rest.chars().filter(|&digit| digit != '-'));
        }
        let secret_digits = 2 * LOCK_KEY_BYTES;
        let (secret, checksum) = digits.split_at_checked(secret_digits).ok_or(InvalidShare::Truncated)?;

        let share = Self {
            region: region.parse().map_err(|_| mistyped)?,
            fingerprint: fingerprint.parse().map_err(|_| mistyped)?,
            lock: LockId(u64::from_str_radix(lock, 16).map_err(|_| mistyped)?),
            number: count(number)?,
            needed: count(needed)?,
            of: count(of)?,
            secret: unhex(secret).ok_or(mistyped)?,
        };
        if share.checksum() == checksum { Ok(share) } else { Err(mistyped) }
    }
}

/// Converts a line to lower case with ASCII hyphens. Word processors replace hyphens with other dashes, and insert soft
/// hyphens where a line may break.
pub(super) fn normalize_line(line: &str) -> Zeroizing<String> {
    let mut normalized = Zeroizing::new(String::with_capacity(3 * line.len()));
    for letter in line.chars().filter(|&letter| letter != '\u{ad}') {
        match letter {
            '\u{2010}'..='\u{2015}' | '\u{2212}' => normalized.push('-'),
            letter => normalized.extend(letter.to_lowercase()),
        }
    }
    normalized
}

/// Splits a new lock's key into `of` shares, any `needed` of which reconstruct it.
pub(super) fn split(lock: &FileLock, needed: u8, of: u8, entropy: &dyn Entropy) -> Vec<Share> {
    let key = lock.key.0.as_slice();
    let shares = Gf256::split_array(needed.into(), of.into(), key, EntropyRng(entropy));
    let shares = shares.expect("the caller checked that 2 <= needed <= of");
    // The library encodes a share as its number, followed by the secret bytes.
    let share = |bytes: Vec<u8>| {
        let bytes = Zeroizing::new(bytes);
        let mut secret = Zeroizing::new([0; LOCK_KEY_BYTES]);
        secret.copy_from_slice(&bytes[1..]);
        Share {
            region: lock.region.clone(),
            fingerprint: lock.fingerprint,
            lock: lock.lock.id,
            number: bytes[0],
            needed,
            of,
            secret,
        }
    };
    shares.into_iter().map(share).collect()
}

/// Reconstructs the lock key from distinct shares of one lock. Returns `None` if there are fewer than `needed`.
pub(super) fn combine(needed: u8, shares: &[&Share]) -> Option<LockKey> {
    if shares.len() < usize::from(needed) {
        return None;
    }
    let bytes = |share: &&Share| {
        let mut bytes = Vec::with_capacity(1 + LOCK_KEY_BYTES);
        bytes.push(share.number);
        bytes.extend_from_slice(share.secret.as_slice());
        bytes
    };
    let shares: Zeroizing<Vec<Vec<u8>>> = Zeroizing::new(shares.iter().map(bytes).collect());
    let key = Zeroizing::new(Gf256::combine_array(&*shares).ok()?);
    let mut bytes = Zeroizing::new([0; LOCK_KEY_BYTES]);
    bytes.copy_from_slice(key.get(..LOCK_KEY_BYTES)?);
    Some(LockKey(bytes))
}

pub(super) fn hex(bytes: &[u8]) -> Zeroizing<String> {
    let mut digits = Zeroizing::new(vec![0; 2 * bytes.len()]);
    let text = base16ct::lower::encode_str(bytes, &mut digits);
    Zeroizing::new(text.expect("there are two digits for each byte").to_owned())
}

pub(super) fn unhex(text: &str) -> Option<Zeroizing<[u8; LOCK_KEY_BYTES]>> {
    let mut bytes = Zeroizing::new([0; LOCK_KEY_BYTES]);
    if text.len() != 2 * LOCK_KEY_BYTES {
        return None;
    }
    base16ct::mixed::decode(text, &mut *bytes).ok()?;
    Some(bytes)
}
