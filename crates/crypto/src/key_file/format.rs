//! Parses and renders the text of domain key files and key backups.
//!
//! Format 1 holds a single version, in three lines: `keyrum-domain-key 1`, `fingerprint F`, `key SECRET`. Only releases
//! before 2.0.0 write it. Format 2 has one line per version:
//!
//! ```text
//! keyrum-domain-key 2
//! fingerprint F          identifies the domain key: the fingerprint of its first version
//! tokens SECRET          the token key
//! version N F SECRET     one line per version, in ascending order
//! check C                the first 8 bytes of the SHA-256 of the lines above
//! ```
//!
//! Secrets are in base64, and all other values in hex or decimal. In a locked file, each secret is encrypted (see
//! `lock`), and two more lines follow the fingerprint:
//!
//! ```text
//! region R
//! lock ID passphrase argon2id MEMORY_KIB PASSES LANES SALT, or: lock ID shares K N
//! ```
//!
//! A backup (`keyrum-backup 1`) may be locked too, and has the lines of format 2 with two differences. It always has
//! the `region` line, and the Region key follows the token key as `region-key PUBLIC SECRET`.

use std::collections::BTreeMap;
use std::io::Write;
use std::iter::{Peekable, Skip};
use std::str::Lines;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_types::{Entropy, Region, hex, text};
use ring::digest::{SHA256, digest};
use zeroize::Zeroizing;

use super::error::SecretKind;
use super::lock::{FileLock, Lock, LockKey, LockMethod, SEALED_BYTES};
use super::unlock::{Unlock, UnlockFailure};
use crate::keyring::{DOMAIN_KEY_BYTES, DomainKeyring, DomainSecret, FIRST_DOMAIN_KEY_VERSION, Fingerprint};
use crate::region_key::RegionKey;

// The first words of the lines that hold secrets.
const TOKENS: &str = "tokens";
const VERSION: &str = "version";
const REGION_KEY: &str = "region-key";

/// The length of a file's checksum.
const CHECKSUM_BYTES: usize = 8;

pub(super) const UNSUPPORTED_FORMAT: &str = "the file was written by another version of Keyrum";
pub(super) const MISSING_HEADER: &str = "the file does not start with the expected header";
pub(super) const MISSING_KEY: &str = "the key in the file is missing";
pub(super) const CORRUPT_KEY: &str = "the key in the file is corrupt";
pub(super) const KEY_MISMATCH: &str = "the key in the file does not match the fingerprint or public key stored with \
    it, so one of them is corrupt";

/// A plaintext secret from a key file.
pub(super) type Secret = Zeroizing<[u8; DOMAIN_KEY_BYTES]>;

/// The parsed contents of a domain key file. The token key authenticates pagination and grant tokens, and is derived
/// from the first version.
pub(super) struct KeyFileContents {
    pub(super) fingerprint: Fingerprint,
    pub(super) token_key: Secret,
    pub(super) versions: BTreeMap<u32, DomainSecret>,
    /// The file's lock, if the file is locked: encrypted with a passphrase or key shares.
    pub(super) lock: Option<FileLock>,
}

/// The parsed contents of a backup file.
pub(super) struct BackupContents {
    pub(super) region: Region,
    pub(super) domain: KeyFileContents,
    pub(super) region_key: RegionKey,
}

/// Why a key file's text cannot be parsed or decrypted.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ContentsError {
    Corrupt(&'static str),
    Locked(UnlockFailure),
}

impl From<&'static str> for ContentsError {
    fn from(problem: &'static str) -> Self {
        Self::Corrupt(problem)
    }
}

/// A parser for the secret lines of a format 2 file or a backup. It holds the parsed header, including the lock that
/// decrypts the secrets.
struct BodyParser<'t> {
    fingerprint: Fingerprint,
    region: Option<Region>,
    lock: Option<FileLock>,
    lines: Peekable<Skip<Lines<'t>>>,
}

impl<'t> BodyParser<'t> {
    /// Verifies the checksum, parses the header lines, and obtains the lock key from `unlock` if the file is locked.
    fn parse(text: &'t str, unlock: &Unlock) -> Result<Self, ContentsError> {
        let mut lines = verify_checksum(text)?.lines().skip(1).peekable();
        let fingerprint = parse_fingerprint(lines.next())?;

        let region: Option<Region> = match field(lines.peek().copied(), "region") {
            None => None,
            Some(region) => Some(region.parse().map_err(|_| "the Region name in the file is corrupt")?),
        };
        if region.is_some() {
            lines.next();
        }

        let lock = match field(lines.peek().copied(), "lock") {
            None => None,
            Some(lock) => {
                lines.next();
                let lock = Lock::parse(lock)?;
                let region = region.clone().ok_or("the Region name in the file is missing")?;

                // A candidate lock key is correct if it decrypts the first secret, the token key.
                let token_key = field(lines.peek().copied(), TOKENS).and_then(decode_base64);
                let file_lock_with = |key| FileLock { lock, key, region: region.clone(), fingerprint };
                // If the token line is malformed, accept any key here, so that the error blames the file and not the
                // passphrase.
                let is_correct_key = |key: &LockKey| {
                    let lock = file_lock_with(key.copy());
                    token_key.as_ref().is_none_or(|sealed| lock.open(TOKENS, sealed).is_some())
                };
                let key = unlock.key_for(&lock, fingerprint, is_correct_key).map_err(ContentsError::Locked)?;
                Some(file_lock_with(key))
            }
        };

        Ok(Self { fingerprint, region, lock, lines })
    }

    /// Decodes a secret, and decrypts it if the file is locked. `label` is the start of the secret's line.
    fn decode_secret(&self, label: &str, encoded: &str) -> Option<Secret> {
        match &self.lock {
            None => decode_base64(encoded),
            Some(lock) => lock.open(label, &*decode_base64(encoded)?),
        }
    }

    /// Parses the `tokens` line. It holds the first secret, so a wrong lock key is detected here.
    fn parse_token_key(&mut self) -> Result<Secret, ContentsError> {
        let encoded = field(self.lines.next(), TOKENS).ok_or("the token key in the file is missing")?;
        let lock_method = self.lock.as_ref().map(|lock| lock.lock.method);
        self.decode_secret(TOKENS, encoded).ok_or(match lock_method {
            None => ContentsError::Corrupt("the token key in the file is corrupt"),
            // The checksum is valid, so the lock key must be wrong.
            Some(LockMethod::Passphrase(_)) => ContentsError::Locked(UnlockFailure::WrongPassphrase),
            Some(LockMethod::Shares { .. }) => ContentsError::Locked(UnlockFailure::ForgedShares),
        })
    }

    fn parse_region_key(&mut self) -> Result<RegionKey, ContentsError> {
        const CORRUPT: &str = "the Region key in the file is corrupt";
        let line = field(self.lines.next(), REGION_KEY).ok_or("the Region key in the file is missing")?;
        let (public, encoded) = line.split_once(' ').ok_or(CORRUPT)?;
        let secret = self.decode_secret(&format!("{REGION_KEY} {public}"), encoded);
        let key = RegionKey::from_bytes(&*secret.ok_or(CORRUPT)?);
        let key = key.filter(|key| Ok(key.public()) == public.parse());
        Ok(key.ok_or(CORRUPT)?)
    }

    /// Parses a line of the form `version N F SECRET`, and checks the secret against the fingerprint F.
    fn parse_version(&self, line: &str) -> Result<(u32, DomainSecret), &'static str> {
        let corrupt = "a key version line in the file is corrupt";
        let line = field(Some(line), VERSION).ok_or(corrupt)?;
        let (head, encoded) = line.rsplit_once(' ').ok_or(corrupt)?;
        let (number, fingerprint) = head.split_once(' ').ok_or(corrupt)?;
        let version = number.parse().ok().filter(|&version| version > 0);
        let version = version.ok_or(corrupt)?;
        let secret = self.decode_secret(&format!("{VERSION} {head}"), encoded);
        let secret = DomainSecret::from_bytes(secret.ok_or(CORRUPT_KEY)?);
        if fingerprint.parse() == Ok(secret.fingerprint()) { Ok((version, secret)) } else { Err(KEY_MISMATCH) }
    }

    /// Parses the remaining lines, which must all be versions.
    fn finish(mut self, token_key: Secret) -> Result<KeyFileContents, ContentsError> {
        let mut versions = BTreeMap::new();
        while let Some(line) = self.lines.next() {
            let (version, secret) = self.parse_version(line)?;
            if versions.insert(version, secret).is_some() {
                return Err(ContentsError::Corrupt("the file has two key versions with the same number"));
            }
        }
        let fingerprint = self.fingerprint;
        match versions.first_key_value() {
            None => Err(ContentsError::Corrupt("the file has no key version")),
            Some((&FIRST_DOMAIN_KEY_VERSION, first))
                if first.fingerprint() != fingerprint || first.derive_token_key() != token_key =>
            {
                let problem = "the first key version in the file does not match the file's fingerprint";
                Err(ContentsError::Corrupt(problem))
            }
            Some(_) => Ok(KeyFileContents { fingerprint, token_key, versions, lock: self.lock }),
        }
    }
}

impl KeyFileContents {
    /// Returns the contents for a new domain key with `secret` as its first version.
    pub(super) fn with_first_version(secret: DomainSecret) -> Self {
        Self {
            fingerprint: secret.fingerprint(),
            token_key: secret.derive_token_key(),
            versions: BTreeMap::from([(FIRST_DOMAIN_KEY_VERSION, secret)]),
            lock: None,
        }
    }

    /// Parses a domain key file, and decrypts it with `unlock` if it is locked.
    pub(super) fn parse(bytes: &[u8], unlock: &Unlock) -> Result<Self, ContentsError> {
        let text = &*decode_text(bytes)?;
        match format_of(text, SecretKind::DomainKey.header_prefix()) {
            Some("1") => Ok(Self::parse_format_1(text)?),
            Some("2") => {
                let mut body = BodyParser::parse(text, unlock)?;
                let token_key = body.parse_token_key()?;
                body.finish(token_key)
            }
            Some(_) => Err(ContentsError::Corrupt(UNSUPPORTED_FORMAT)),
            None => Err(ContentsError::Corrupt(MISSING_HEADER)),
        }
    }

    fn parse_format_1(text: &str) -> Result<Self, &'static str> {
        let mut lines = text.lines().skip(1);
        let fingerprint = parse_fingerprint(lines.next())?;
        let secret = field(lines.next(), "key").ok_or(MISSING_KEY)?;
        let secret = decode_base64(secret).ok_or(CORRUPT_KEY)?;
        let contents = Self::with_first_version(DomainSecret::from_bytes(secret));
        if contents.fingerprint == fingerprint { Ok(contents) } else { Err(KEY_MISMATCH) }
    }

    /// Returns the file's text.
    pub(super) fn render(&self, entropy: &dyn Entropy) -> Zeroizing<Vec<u8>> {
        let mut text = KeyFileWriter::new(SecretKind::DomainKey.header_prefix());
        let fingerprint = self.fingerprint;
        text.append(format_args!("2\nfingerprint {fingerprint}\n"));
        if let Some(lock) = &self.lock {
            text.append(format_args!("region {}\nlock {}\n", lock.region, lock.lock));
        }
        self.render_secret(&mut text, TOKENS, &self.token_key, entropy);
        self.render_versions(&mut text, entropy);
        text.finish_with_checksum()
    }

    fn render_versions(&self, text: &mut KeyFileWriter, entropy: &dyn Entropy) {
        for (version, secret) in &self.versions {
            let label = format!("{VERSION} {version} {}", secret.fingerprint());
            self.render_secret(text, &label, secret.expose(), entropy);
        }
    }

    /// Appends a line with a secret, which is encrypted if the file is locked.
    fn render_secret(
        &self,
        text: &mut KeyFileWriter,
        label: &str,
        secret: &[u8; DOMAIN_KEY_BYTES],
        entropy: &dyn Entropy,
    ) {
        text.append(format_args!("{label} "));
        match &self.lock {
            None => text.append_secret(secret),
            Some(lock) => text.append_secret(&lock.seal(label, secret, entropy)),
        }
    }

    /// Converts the contents to the in-memory domain key.
    pub(super) fn into_keyring(self) -> DomainKeyring {
        DomainKeyring::from_parts(self.fingerprint, self.token_key, self.versions)
            .expect("parsing checked that the versions match the fingerprint and token key")
    }
}

/// The fingerprints that a domain key file lists. They can be read without unlocking the file, and are not verified
/// against the secrets.
pub(super) struct ListedFingerprints {
    pub(super) fingerprint: Fingerprint,
    pub(super) versions: BTreeMap<u32, Fingerprint>,
}

/// Reads the fingerprints that a domain key file lists, without unlocking the file.
pub(super) fn listed_fingerprints(bytes: &[u8]) -> Result<ListedFingerprints, &'static str> {
    let text = &*decode_text(bytes)?;
    let format = format_of(text, SecretKind::DomainKey.header_prefix()).ok_or(MISSING_HEADER)?;
    let fingerprint = parse_fingerprint(text.lines().nth(1))?;
    let version = |line| {
        let (head, _) = field(Some(line), VERSION)?.rsplit_once(' ')?;
        let (number, fingerprint) = head.split_once(' ')?;
        Some((number.parse().ok()?, fingerprint.parse().ok()?))
    };
    let versions = match format {
        "1" => BTreeMap::from([(FIRST_DOMAIN_KEY_VERSION, fingerprint)]),
        "2" => verify_checksum(text)?.lines().filter_map(version).collect(),
        _ => return Err(UNSUPPORTED_FORMAT),
    };
    Ok(ListedFingerprints { fingerprint, versions })
}

impl BackupContents {
    /// Parses a backup, and decrypts it with `unlock` if it is locked.
    pub(super) fn parse(bytes: &[u8], unlock: &Unlock) -> Result<Self, ContentsError> {
        let text = &*decode_text(bytes)?;
        match format_of(text, SecretKind::Backup.header_prefix()) {
            Some("1") => {}
            Some(_) => return Err(ContentsError::Corrupt(UNSUPPORTED_FORMAT)),
            None => return Err(ContentsError::Corrupt(MISSING_HEADER)),
        }
        let mut body = BodyParser::parse(text, unlock)?;
        let region = body.region.clone().ok_or("the Region name in the file is missing")?;
        let token_key = body.parse_token_key()?;
        Ok(Self { region, region_key: body.parse_region_key()?, domain: body.finish(token_key)? })
    }

    /// Returns the backup's text.
    pub(super) fn render(&self, entropy: &dyn Entropy) -> Zeroizing<Vec<u8>> {
        let mut text = KeyFileWriter::new(SecretKind::Backup.header_prefix());
        let (fingerprint, region, domain) = (self.domain.fingerprint, &self.region, &self.domain);
        text.append(format_args!("1\nfingerprint {fingerprint}\nregion {region}\n"));
        if let Some(lock) = &domain.lock {
            text.append(format_args!("lock {}\n", lock.lock));
        }
        domain.render_secret(&mut text, TOKENS, &domain.token_key, entropy);
        let label = format!("{REGION_KEY} {}", self.region_key.public());
        domain.render_secret(&mut text, &label, &self.region_key.expose(), entropy);
        domain.render_versions(&mut text, entropy);
        text.finish_with_checksum()
    }
}

/// A buffer in which a key file's text is built. It is zeroed on drop.
pub(super) struct KeyFileWriter(pub(super) Zeroizing<Vec<u8>>);

impl KeyFileWriter {
    pub(super) fn new(prefix: &str) -> Self {
        // The capacity fits almost every file, because a reallocation would leave a copy of the secrets in memory.
        let mut text = Self(Zeroizing::new(Vec::with_capacity(16 << 10)));
        text.append(format_args!("{prefix}"));
        text
    }

    pub(super) fn append(&mut self, text: std::fmt::Arguments<'_>) {
        self.0.write_fmt(text).expect("writing to a Vec cannot fail");
    }

    /// Appends a secret in base64, and ends the line.
    pub(super) fn append_secret(&mut self, secret: &[u8]) {
        let mut encoded = Zeroizing::new([0; SEALED_BYTES.div_ceil(3) * 4]);
        let length =
            STANDARD.encode_slice(secret, encoded.as_mut_slice()).expect("the buffer has room for the whole encoding");
        self.0.extend_from_slice(&encoded[..length]);
        self.0.push(b'\n');
    }

    /// Appends the checksum line and returns the finished text.
    fn finish_with_checksum(mut self) -> Zeroizing<Vec<u8>> {
        let checksum = checksum_hex(&self.0);
        self.append(format_args!("check {checksum}\n"));
        self.0
    }
}

/// Decodes a file's bytes as the text that Keyrum wrote. A password manager, a shell or an editor may have changed its
/// line endings, and added or removed whitespace around its lines.
pub(super) fn decode_text(bytes: &[u8]) -> Result<Zeroizing<String>, &'static str> {
    let copy = Zeroizing::new(text::decode(bytes).map_err(|_| "the file is not a text file")?);
    // A reallocation would leave a copy of the secrets in memory.
    let mut text = Zeroizing::new(String::with_capacity(copy.len() + 1));
    for line in copy.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()) {
        text.push_str(line);
        text.push('\n');
    }
    Ok(text)
}

/// Returns the format number that follows `prefix` in the first line, or `None` if the line starts differently.
pub(super) fn format_of<'t>(text: &'t str, prefix: &str) -> Option<&'t str> {
    text.lines().next()?.strip_prefix(prefix)
}

/// Returns the value from a line of the form `NAME VALUE`, or `None` if the line has another name.
pub(super) fn field<'t>(line: Option<&'t str>, name: &str) -> Option<&'t str> {
    line?.strip_prefix(name)?.strip_prefix(' ')
}

fn parse_fingerprint(line: Option<&str>) -> Result<Fingerprint, &'static str> {
    field(line, "fingerprint").and_then(|value| value.parse().ok()).ok_or("the key fingerprint in the file is corrupt")
}

/// Decodes a plaintext or encrypted secret of exactly `N` bytes from base64.
pub(super) fn decode_base64<const N: usize>(encoded: &str) -> Option<Zeroizing<[u8; N]>> {
    // The decoder requires a buffer of its estimated output size, which is rounded up.
    let mut decoded = Zeroizing::new([0; SEALED_BYTES.div_ceil(3) * 3]);
    let length = STANDARD.decode_slice(encoded, decoded.as_mut_slice()).ok()?;
    let mut secret = Zeroizing::new([0; N]);
    if length != N {
        return None;
    }
    secret.copy_from_slice(&decoded[..N]);
    Some(secret)
}

/// Verifies the checksum in the last line, and returns the lines before it.
pub(super) fn verify_checksum(text: &str) -> Result<&str, &'static str> {
    let truncated = "the file is truncated or corrupt: its checksum is missing";
    let body = text.strip_suffix('\n').ok_or(truncated)?;
    let at = body.rfind('\n').ok_or(truncated)? + 1;
    let (lines, last) = body.split_at(at);
    let checksum = field(Some(last), "check").ok_or(truncated)?;
    if checksum == checksum_hex(lines.as_bytes()) {
        Ok(lines)
    } else {
        Err("the file is corrupt: its checksum does not match")
    }
}

pub(super) fn checksum_hex(lines: &[u8]) -> String {
    let digest = digest(&SHA256, lines);
    hex(&digest.as_ref()[..CHECKSUM_BYTES])
}
