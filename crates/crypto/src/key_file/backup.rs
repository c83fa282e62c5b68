//! Key backups: a copy of a Region's two secrets in one file. The *domain key* is versioned and encrypts the Region's
//! data. The *Region key* is the private key that other Regions wrap key material to.
//!
//! A backup is made from the key files, or from the memory of a running node. For the latter,
//! `keyrum domain-key backup --running` generates a temporary key pair, and the node's admin API returns the keys
//! wrapped to its public key. Trade-off: anyone who has a node's admin token can obtain the Region's keys in the same
//! way. The added risk is small, because the token is stored in the same data directory as the key files.
//!
//! To verify a backup, Keyrum compares it with the Region's public key in `cluster.json` and with the domain key
//! fingerprint in a node's data.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use keyrum_types::{Entropy, Region, SealedMaterial};
use zeroize::Zeroizing;

use super::disk::{KeyFilePath, OldContents};
use super::domain::DomainKeyFile;
use super::error::{KeyFileError, SecretKind};
use super::format::{BackupContents, KeyFileContents};
use super::lock::FileLock;
use super::region;
use super::repair::{KeyFileListing, parse_marker};
use super::store::{copy_secret, secrets_equal};
use super::unlock::Unlock;
use crate::keyring::{DomainKeyring, Fingerprint};
use crate::region_key::{RegionKey, RegionPublicKey, RegionRoute, WrapError};

/// A decrypted backup of a Region's domain key and Region key.
pub struct Backup(BackupContents);

/// The changes that restoring a backup made to a Region's key files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredKeyFiles {
    /// Whether the domain key file was missing and has been created.
    pub created_domain_key: bool,
    /// Whether the Region key file was missing and has been created.
    pub created_region_key: bool,
    /// The versions that were added to an existing domain key file.
    pub added: BTreeSet<u32>,
    /// The versions that are in the file but not in the backup. They stay in the file.
    pub only_in_file: BTreeSet<u32>,
}

impl DomainKeyFile {
    /// Reads the domain key file and the Region key file into a backup.
    pub fn backup(&self, region: &Region, region_key: &Path) -> Result<Backup, KeyFileError> {
        Ok(Backup(BackupContents {
            region: region.clone(),
            domain: self.read()?,
            region_key: self.load_region_key(region_key)?,
        }))
    }
}

/// The size of the parts in which a backup is wrapped. It is below the maximum length of key material.
const PART_BYTES: usize = 4096;

/// Returns the name that a wrapped part is bound to, so that parts cannot be reordered.
fn part_name(number: usize) -> String {
    format!("backup part {number}")
}

/// Returns the route for secrets that a node sends to an operator: from the node's Region to the same Region.
fn within_region(region: &Region) -> RegionRoute<'_> {
    RegionRoute { from: region, to: region }
}

/// Wraps secrets of any length from a node of `region` for the holder of the private key of `to`.
pub fn wrap_for_operator(
    region: &Region,
    secrets: &[u8],
    to: &RegionPublicKey,
    entropy: &dyn Entropy,
) -> Result<Vec<SealedMaterial>, WrapError> {
    let wrapping = to.wrapper(within_region(region), entropy)?;
    // `wrap_identity` accepts any named secret, not only that of a user or role.
    let parts = secrets.chunks(PART_BYTES).enumerate();
    Ok(parts.map(|(index, text)| wrapping.wrap_identity(&part_name(index), text, entropy)).collect())
}

/// Decrypts the result of [`wrap_for_operator`], or returns `None` if it was not wrapped for `key`.
pub fn unwrap_from_node(region: &Region, key: &RegionKey, parts: &[SealedMaterial]) -> Option<Zeroizing<Vec<u8>>> {
    let mut unwrapping = key.unwrapper(within_region(region));
    // Reserve the final size, so that no reallocation leaves a copy of the secrets in memory.
    let mut text = Zeroizing::new(Vec::with_capacity(parts.len() * PART_BYTES));
    for (index, wrapped) in parts.iter().enumerate() {
        text.extend_from_slice(&unwrapping.unwrap_identity(&part_name(index), wrapped).ok()?);
    }
    Some(text)
}

impl Backup {
    /// Builds a backup from the keys in a running node's memory, and returns it in parts wrapped to the public key
    /// `to`.
    pub fn export_wrapped(
        region: &Region,
        keyring: &DomainKeyring,
        region_key: &RegionKey,
        to: &RegionPublicKey,
        entropy: &dyn Entropy,
    ) -> Result<Vec<SealedMaterial>, WrapError> {
        let versions = keyring.versions().into_keys().filter_map(|version| {
            let secret = keyring.version(version)?;
            Some((version, copy_secret(&secret)))
        });
        let domain = KeyFileContents {
            fingerprint: keyring.fingerprint(),
            token_key: keyring.tokens().clone(),
            versions: versions.collect(),
            lock: None,
        };
        let backup = BackupContents { region: region.clone(), domain, region_key: region_key.copy() };
        wrap_for_operator(region, &backup.render(entropy), to, entropy)
    }

    /// Decrypts the result of [`Backup::export_wrapped`]. Returns `None` if the parts were not wrapped for `key` or are
    /// not a backup of `region`.
    pub fn import_wrapped(region: &Region, key: &RegionKey, parts: &[SealedMaterial]) -> Option<Self> {
        let text = unwrap_from_node(region, key, parts)?;
        let backup = BackupContents::parse(&text, &Unlock::default()).ok()?;
        (backup.region == *region).then_some(Self(backup))
    }

    /// Writes the backup to a new file, encrypted if `lock` is given, and returns the domain key versions in it. The
    /// file is durable on return.
    pub fn write(
        mut self,
        lock: Option<FileLock>,
        path: &Path,
        entropy: &dyn Entropy,
    ) -> Result<BTreeMap<u32, Fingerprint>, KeyFileError> {
        self.0.domain.lock = lock;
        let location = KeyFilePath::new(path, SecretKind::Backup);
        location.create(&self.0.render(entropy), entropy)?;
        Ok(self.versions())
    }

    /// Reads a backup file, and decrypts it with `unlock` if it is locked, which means encrypted with a passphrase or
    /// key shares.
    pub fn open(path: &Path, unlock: &Unlock) -> Result<Self, KeyFileError> {
        let location = KeyFilePath::new(path, SecretKind::Backup);
        let backup = BackupContents::parse(&location.read()?, unlock);
        backup.map(Self).map_err(|error| location.contents_error(error))
    }

    /// Returns what is required to unlock a backup file. See [`DomainKeyFile::protection`].
    pub fn protection(path: &Path) -> Result<super::KeyFileProtection, KeyFileError> {
        super::domain::protection_from(Self::open(path, &Unlock::default()).map(|_| ()))
    }

    /// Returns the Region that the keys belong to.
    pub fn region(&self) -> &Region {
        &self.0.region
    }

    /// Returns the fingerprint of the domain key.
    pub fn fingerprint(&self) -> Fingerprint {
        self.0.domain.fingerprint
    }

    /// Returns the Region's public key.
    pub fn public_key(&self) -> RegionPublicKey {
        self.0.region_key.public()
    }

    /// Returns the fingerprint of each domain key version in the backup.
    pub fn versions(&self) -> BTreeMap<u32, Fingerprint> {
        let versions = self.0.domain.versions.iter();
        versions.map(|(&version, secret)| (version, secret.fingerprint())).collect()
    }

    /// Leaves a version out of a restore. Returns whether the backup had it.
    pub fn omit_version(&mut self, version: u32) -> bool {
        self.0.domain.versions.remove(&version).is_some()
    }

    /// Returns whether the backup is locked. Key files that are created from a locked backup are locked too.
    pub fn is_locked(&self) -> bool {
        self.0.domain.lock.is_some()
    }

    /// Gives the key files that a restore creates this lock instead of the backup's own.
    pub fn set_lock(&mut self, lock: FileLock) {
        self.0.domain.lock = Some(lock);
    }

    /// Returns whether the backup may replace a locked domain key file. A node must have recreated the file since it
    /// got its lock, and the replacement must lose neither a version nor the protection of a lock.
    pub fn may_replace(&self, domain_key: &Path) -> bool {
        let Some(KeyFileListing { versions: Some(in_file), lock: Some(lock) }) = KeyFileListing::read(domain_key)
        else {
            return false;
        };
        let marker = KeyFilePath::new(domain_key, SecretKind::DomainKey).read_marker();
        let is_recreated = marker.and_then(|text| parse_marker(&text)?.recreated_lock) == Some(lock);

        let in_backup = self.versions();
        let has_all_versions = in_file.iter().all(|(version, fingerprint)| in_backup.get(version) == Some(fingerprint));
        is_recreated && has_all_versions && self.is_locked()
    }

    /// Replaces the domain key file if it [may](Self::may_replace), as if the restore had come before the node that
    /// recreated the file. Returns whether it did.
    pub fn replace_recreated(&self, domain_key: &Path, entropy: &dyn Entropy) -> Result<bool, KeyFileError> {
        let location = KeyFilePath::new(domain_key, SecretKind::DomainKey);
        let guard = location.lock_for_update()?;
        if !self.may_replace(domain_key) {
            return Ok(false);
        }
        guard.remove_leftovers()?;
        guard.replace(&self.0.domain.render(entropy), OldContents::Wipe)?;
        Ok(true)
    }

    /// Adds the key of the backup's lock to `unlock`, which then opens the files that a restore has written.
    pub fn export_lock_key(&self, unlock: &mut Unlock) {
        if let Some(lock) = &self.0.domain.lock {
            unlock.add_key(lock.lock.id, lock.key.copy());
        }
    }

    /// Creates the key files that are missing. An existing domain key file is opened with `unlock` and receives the
    /// versions that it lacks. Existing versions are never replaced.
    pub fn restore(
        &self,
        domain_key: &Path,
        region_key: &Path,
        unlock: &Unlock,
        entropy: Arc<dyn Entropy>,
    ) -> Result<RestoredKeyFiles, KeyFileError> {
        let BackupContents { domain, region_key: key, .. } = &self.0;
        let mut restored = RestoredKeyFiles {
            created_domain_key: false,
            created_region_key: false,
            added: BTreeSet::new(),
            only_in_file: BTreeSet::new(),
        };

        let mut is_locked = self.is_locked();
        match DomainKeyFile::open(domain_key, unlock, entropy.clone()) {
            Ok((file, keyring)) => {
                file.check_fingerprint(domain.fingerprint)?;
                is_locked |= file.read()?.lock.is_some();
                let file_versions = keyring.versions();

                // Check every version for a conflict before adding any.
                for (&version, secret) in &domain.versions {
                    let in_file = keyring.version(version);
                    if in_file.is_some_and(|in_file| !secrets_equal(&in_file, secret)) {
                        let path = domain_key.to_owned();
                        return Err(KeyFileError::VersionConflict { path, version });
                    }
                }

                for (&version, secret) in &domain.versions {
                    if !file_versions.contains_key(&version) {
                        file.put(version, secret)?;
                        restored.added.insert(version);
                    }
                }
                restored.only_in_file =
                    file_versions.into_keys().filter(|version| !domain.versions.contains_key(version)).collect();
            }
            Err(KeyFileError::Missing { .. }) => {
                let location = KeyFilePath::new(domain_key, SecretKind::DomainKey);
                match location.create(&domain.render(&*entropy), &*entropy) {
                    Ok(()) => restored.created_domain_key = true,
                    // A running node has just recreated the file, and may have deleted this call's temporary file as a
                    // leftover. Retry.
                    Err(KeyFileError::Exists { .. } | KeyFileError::Missing { .. }) => {
                        return self.restore(domain_key, region_key, unlock, entropy);
                    }
                    Err(error) => return Err(error),
                }
            }
            Err(error) => return Err(error),
        }

        // If the domain key file is locked, the Region key file is encrypted too, under a key derived from the domain
        // key's token key, a secret that stays the same across rotations.
        let sealing_key = is_locked.then(|| region::derive_sealing_key(&domain.token_key));
        match region::write_new(region_key, key, sealing_key.as_ref(), &*entropy) {
            Ok(()) => restored.created_region_key = true,
            Err(KeyFileError::Exists { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(restored)
    }
}
