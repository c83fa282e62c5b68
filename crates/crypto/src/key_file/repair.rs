//! Repairs key files from the keys in a running node's memory.
//!
//! Each node checks `domain.key` and `region.key` once per second. If a file was deleted or restored from an older
//! backup, the node writes back the keys that it needs. If it cannot, for example because the file is corrupt, it
//! reports the reason in its status.
//!
//! - A file's *lock* is its encryption with a passphrase or key shares. A node recreates a locked file with the last
//!   lock that it knows. If an operator has changed the passphrase or shares since, the node does not recreate the
//!   file, because that would make the old ones valid again.
//! - A node writes only the versions that it still needs, so a destroyed version never reappears. It never replaces a
//!   stored secret.
//! - An operator who has forgotten the passphrase moves the file away, and restores a backup with a new one. A node is
//!   quicker, so it notes in the marker that it has recreated the file, and the restore may replace such a file.
//! - Before the supervisor stops a cluster, it has the nodes check the files once more. If some keys exist only in
//!   memory, it reports the problem and leaves the nodes running until it receives a second Ctrl-C or signal.
//!
//! The *marker* `.domain.key.seals` records which domain key the Region uses and which version is active. When no node
//! is running, `keyrum` commands use the marker to detect a file that lacks the active version. They use the marker and
//! the public key in `cluster.json` to reject key files of another Region.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::disk::{KeyFilePath, OldContents};
use super::domain::DomainKeyFile;
use super::error::{KeyFileError, SecretKind};
use super::format::{KeyFileContents, ListedFingerprints, decode_text, field, listed_fingerprints};
use super::lock::{FileLock, LockId};
use super::region;
use super::store::{copy_secret, secrets_equal};
use crate::keyring::{DomainKeyring, DomainSecret, Fingerprint};
use crate::region_key::RegionKey;

/// Why a node cannot confirm that the Region's key files contain the keys in its memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeysNotPersisted {
    /// A message for the operator. It contains no secrets.
    pub reason: String,
    /// Whether the keys may exist only in memory. It is false if the only known problem is the file's permissions.
    pub in_memory_only: bool,
}

impl From<KeyFileError> for KeysNotPersisted {
    fn from(error: KeyFileError) -> Self {
        // Omit the advice in the full messages, which is meant for a node that cannot start.
        let reason = match &error {
            KeyFileError::Missing { kind, path } => {
                format!("the {kind} file {} is missing", path.display())
            }
            KeyFileError::Unusable { kind, path, problem } => {
                format!("the {kind} file {} cannot be used: {problem}", path.display())
            }
            KeyFileError::DifferentDomainKey { path } => {
                format!("the domain key file {} contains a different domain key", path.display())
            }
            other => other.to_string(),
        };
        Self { reason, in_memory_only: !matches!(error, KeyFileError::InsecurePermissions { .. }) }
    }
}

/// The last observed state of the Region's key files, which a node needs to recreate them as they were.
#[derive(Default)]
pub(super) struct LastSeenFiles {
    /// The lock of the domain key file when this node was last able to read the file.
    pub(super) lock: Option<FileLock>,
    /// Whether the file has since received a lock whose key this node does not have.
    has_unknown_lock: bool,
    /// The path of the Region key file, and the key.
    pub(super) region_key: Option<(PathBuf, RegionKey)>,
}

/// Returns the active domain key version if the file lacks it, in which case the newest KMS keys cannot be used.
/// Returns [`KeyFileError::DifferentDomainKey`] if the marker names another domain key. Works without unlocking the
/// file.
pub fn missing_active_version(domain_key: &Path) -> Result<Option<u32>, KeyFileError> {
    let location = KeyFilePath::new(domain_key, SecretKind::DomainKey);
    let in_file = listed_fingerprints(&location.read()?).map_err(|problem| location.unusable(problem))?;
    let Some(marker) = location.read_marker().and_then(|text| parse_marker(&text)) else {
        return Ok(None);
    };
    if marker.domain_key_fingerprint != in_file.fingerprint {
        return Err(KeyFileError::DifferentDomainKey { path: location.path });
    }
    let is_missing = in_file.versions.get(&marker.version) != Some(&marker.version_fingerprint);
    Ok(is_missing.then_some(marker.version))
}

/// What a domain key file shows without being unlocked. It contains no secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyFileListing {
    /// The fingerprint of each version, or `None` if the file is corrupt or unreadable.
    pub versions: Option<BTreeMap<u32, Fingerprint>>,
    /// The ID of the file's lock, if it has one.
    pub lock: Option<String>,
}

impl KeyFileListing {
    /// Lists a domain key file, whatever its permissions and its condition. Returns `None` if it does not exist.
    pub fn read(path: &Path) -> Option<Self> {
        let bytes = match std::fs::read(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
            read => Zeroizing::new(read.unwrap_or_default()),
        };
        let lock_of =
            |text: &str| text.lines().find_map(|line| Some(field(Some(line), "lock")?.split_once(' ')?.0.to_owned()));
        Some(Self {
            versions: listed_fingerprints(&bytes).ok().map(|listed| listed.versions),
            lock: decode_text(&bytes).ok().and_then(|text| lock_of(&text)),
        })
    }
}

/// Returns the fingerprint of the domain key in a file, without unlocking the file.
pub fn read_domain_key_fingerprint(path: &Path) -> Result<Fingerprint, KeyFileError> {
    let location = KeyFilePath::new(path, SecretKind::DomainKey);
    let in_file = listed_fingerprints(&location.read()?).map_err(|problem| location.unusable(problem))?;
    Ok(in_file.fingerprint)
}

/// The start of a marker, whose full text is `keyrum-domain-key-seals 1 DOMAIN_KEY_FINGERPRINT VERSION
/// VERSION_FINGERPRINT`. The ID of the file's lock follows if a node has recreated the file with that lock.
const MARKER_PREFIX: &str = "keyrum-domain-key-seals 1";

/// The contents of the marker file, which identify the domain key and its active version.
pub(super) struct ActiveVersionMarker {
    pub(super) domain_key_fingerprint: Fingerprint,
    version: u32,
    version_fingerprint: Fingerprint,
    pub(super) recreated_lock: Option<String>,
}

pub(super) fn parse_marker(text: &str) -> Option<ActiveVersionMarker> {
    let mut parts = text.strip_prefix(MARKER_PREFIX)?.split_whitespace();
    Some(ActiveVersionMarker {
        domain_key_fingerprint: parts.next()?.parse().ok()?,
        version: parts.next()?.parse().ok()?,
        version_fingerprint: parts.next()?.parse().ok()?,
        recreated_lock: parts.next().map(str::to_owned),
    })
}

impl DomainKeyFile {
    /// Ensures that the key files contain the Region key and the given `versions` of the domain key, and records
    /// `active_version` in the marker. Returns whether a key file had to be written.
    pub fn ensure_persisted(
        &self,
        keyring: &DomainKeyring,
        versions: &BTreeSet<u32>,
        active_version: u32,
    ) -> Result<bool, KeysNotPersisted> {
        let mut seen = self.last_seen();
        let mut recreated_lock = None;
        let written = match self.read() {
            Ok(contents) => {
                seen.lock = contents.lock.as_ref().map(FileLock::copy);
                seen.has_unknown_lock = false;
                let missing = missing_versions(&contents, keyring, versions);
                !missing.is_empty() && self.add_missing_versions(keyring, versions)?
            }
            Err(KeyFileError::Missing { .. }) => {
                let is_recreated = self.recreate(&seen, keyring, versions)?;
                if is_recreated {
                    recreated_lock = seen.lock.as_ref().map(|lock| lock.lock.id);
                }
                is_recreated
            }
            Err(KeyFileError::Locked { .. }) => {
                seen.has_unknown_lock = true;
                self.check_listed_versions(keyring, versions)?;
                false
            }
            Err(error) => return Err(error.into()),
        };

        let region_key_written = self.ensure_region_key_persisted(&seen, keyring)?;
        if let Some(secret) = keyring.version(active_version) {
            // Ignore errors, such as a read-only directory. Commands work without the marker.
            let _ = self.update_marker(active_version, secret.fingerprint(), recreated_lock);
        }
        Ok(written || region_key_written)
    }

    /// Adds the versions that the file lacks, and returns whether it wrote any.
    fn add_missing_versions(&self, keyring: &DomainKeyring, versions: &BTreeSet<u32>) -> Result<bool, KeyFileError> {
        let (guard, mut contents) = self.begin_update()?;
        // Another node that shares the file may have added them already.
        let missing = missing_versions(&contents, keyring, versions);
        if missing.is_empty() {
            return Ok(false);
        }
        if let Some(&version) = missing.keys().find(|version| contents.versions.contains_key(version)) {
            return Err(KeyFileError::VersionConflict { path: self.location.path.clone(), version });
        }
        contents.versions.extend(missing);
        self.write(&guard, &contents, OldContents::Discard)?;
        Ok(true)
    }

    /// Recreates the missing domain key file, and returns whether this node wrote it.
    fn recreate(
        &self,
        seen: &LastSeenFiles,
        keyring: &DomainKeyring,
        versions: &BTreeSet<u32>,
    ) -> Result<bool, KeyFileError> {
        // Writing the file with its previous lock, or with none, would give access to the people whom the new lock
        // excludes.
        if seen.has_unknown_lock || (seen.lock.is_none() && region_key_is_locked(seen)) {
            let path = self.location.path.clone();
            return Err(KeyFileError::MissingAndRelocked { path });
        }

        let versions = versions.iter().filter_map(|&version| {
            let secret = keyring.version(version)?;
            Some((version, copy_secret(&secret)))
        });
        let contents = KeyFileContents {
            fingerprint: keyring.fingerprint(),
            token_key: keyring.tokens().clone(),
            versions: versions.collect(),
            lock: seen.lock.as_ref().map(FileLock::copy),
        };
        if contents.versions.is_empty() {
            return Ok(false);
        }

        let text = contents.render(self.entropy());
        match self.location.create(&text, self.entropy()) {
            Ok(()) => Ok(true),
            Err(error) => ignore_lost_race(error),
        }
    }

    /// Checks that a file which this node cannot unlock lists the fingerprints of all required versions.
    fn check_listed_versions(&self, keyring: &DomainKeyring, versions: &BTreeSet<u32>) -> Result<(), KeyFileError> {
        let in_file = self.read_listed_fingerprints()?;
        self.check_fingerprint(in_file.fingerprint)?;
        let in_memory = keyring.versions().into_iter();
        let mut needed = in_memory.filter(|(version, _)| versions.contains(version));
        let missing = needed.find(|(version, fingerprint)| in_file.versions.get(version) != Some(fingerprint));
        match missing {
            None => Ok(()),
            Some((version, _)) => {
                Err(KeyFileError::LockedAndMissingVersion { path: self.location.path.clone(), version })
            }
        }
    }

    /// Reads the fingerprints that the file lists, without unlocking it.
    fn read_listed_fingerprints(&self) -> Result<ListedFingerprints, KeyFileError> {
        let listed = listed_fingerprints(&self.location.read()?);
        listed.map_err(|problem| self.location.unusable(problem))
    }

    /// Returns the fingerprint of each version that the file lists, without unlocking it.
    pub fn versions(&self) -> Result<BTreeMap<u32, Fingerprint>, KeyFileError> {
        let in_file = self.read_listed_fingerprints()?;
        self.check_fingerprint(in_file.fingerprint)?;
        Ok(in_file.versions)
    }

    /// Recreates the Region key file if it is missing, and returns whether this node wrote it.
    fn ensure_region_key_persisted(&self, seen: &LastSeenFiles, keyring: &DomainKeyring) -> Result<bool, KeyFileError> {
        let Some((path, key)) = &seen.region_key else {
            return Ok(false);
        };
        let location = KeyFilePath::new(path, SecretKind::RegionKey);
        let sealing_key = region::derive_sealing_key(keyring.tokens());
        if region::contains(&location, &sealing_key, key) {
            return Ok(false);
        }
        match region::read(&location, || Ok(sealing_key.copy())) {
            Ok(in_file) if in_file.public() == key.public() => Ok(false),
            Ok(_) => Err(location.unusable("the file contains another Region's key")),
            Err(KeyFileError::Missing { .. }) => {
                let is_locked = seen.lock.is_some() || seen.has_unknown_lock;
                let sealing_key = is_locked.then_some(&sealing_key);
                match region::write_new(path, key, sealing_key, self.entropy()) {
                    Ok(()) => Ok(true),
                    Err(error) => ignore_lost_race(error),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Records the active version in the marker, and the lock with which this node has just recreated the file. For one
    /// domain key, the recorded version never decreases.
    fn update_marker(
        &self,
        version: u32,
        version_fingerprint: Fingerprint,
        recreated_lock: Option<LockId>,
    ) -> Result<(), KeyFileError> {
        let fingerprint = self.fingerprint();
        let current_marker = || {
            let marker = parse_marker(&self.location.read_marker()?)?;
            // Compare the fingerprint too, because a reset generates a new domain key that starts again at version 1.
            (marker.domain_key_fingerprint == fingerprint && marker.version >= version).then_some(marker)
        };
        if recreated_lock.is_none() && current_marker().is_some() {
            return Ok(());
        }

        // Take the advisory file lock and check again, because another node may have just written the marker.
        let guard = self.location.lock_for_update()?;
        let (version, version_fingerprint) = match current_marker() {
            Some(_) if recreated_lock.is_none() => return Ok(()),
            Some(marker) => (marker.version, marker.version_fingerprint),
            None => (version, version_fingerprint),
        };
        let lock = recreated_lock.map_or_default(|lock| format!(" {lock}"));
        guard.remove_leftovers()?;
        guard.write_marker(&format!("{MARKER_PREFIX} {fingerprint} {version} {version_fingerprint}{lock}\n"))
    }
}

/// Returns `Ok(false)` for the errors that mean that another node created the file first: the file exists, or that node
/// deleted this node's temporary file as a leftover. If the file is in fact still missing, the next check finds out.
fn ignore_lost_race(error: KeyFileError) -> Result<bool, KeyFileError> {
    match error {
        KeyFileError::Exists { .. } | KeyFileError::Missing { .. } => Ok(false),
        error => Err(error),
    }
}

/// Returns the required versions that the file lacks or has with a different secret.
fn missing_versions(
    contents: &KeyFileContents,
    keyring: &DomainKeyring,
    versions: &BTreeSet<u32>,
) -> BTreeMap<u32, DomainSecret> {
    let missing = versions.iter().filter_map(|&version| {
        let secret = keyring.version(version)?;
        let in_file = contents.versions.get(&version);
        let is_present = in_file.is_some_and(|in_file| secrets_equal(in_file, &secret));
        (!is_present).then(|| (version, copy_secret(&secret)))
    });
    missing.collect()
}

/// Returns whether the Region key file is locked, which implies that the domain key file was locked too.
fn region_key_is_locked(seen: &LastSeenFiles) -> bool {
    seen.region_key.as_ref().is_some_and(|(path, _)| {
        let read = region::load_region_key(path);
        matches!(read, Err(KeyFileError::Locked { .. }))
    })
}
