//! Creates, opens and updates `domain.key`, the file that holds the versions of a Region's domain key.
//!
//! A *locked* file is encrypted under a *lock key*, which comes from a passphrase or from key shares. This is unrelated
//! to the advisory file lock that serializes updates. The *marker* is a file next to the key file that records the
//! domain key's fingerprint and active version. The *token key* is a secret in the file that stays the same across
//! rotations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use keyrum_types::Entropy;

use super::disk::{KeyFileGuard, KeyFilePath, OldContents};
use super::error::{KeyFileError, SecretKind};
use super::format::{ContentsError, KeyFileContents, ListedFingerprints, listed_fingerprints};
use super::lock::{FileLock, LockKey};
use super::region;
use super::repair::{KeysNotPersisted, LastSeenFiles, parse_marker};
use super::store::{DomainKeyStore, DomainKeyStoreError, copy_secret, secrets_equal};
use super::unlock::{Unlock, UnlockFailure};
use crate::keyring::{DomainKeyring, DomainSecret, Fingerprint};
use crate::region_key::RegionKey;

/// Generates a new domain key and writes it to a new file. Fails if the file exists.
pub fn create_domain_key(path: &Path, entropy: &dyn Entropy) -> Result<DomainKeyring, KeyFileError> {
    let contents = KeyFileContents::with_first_version(DomainSecret::generate(entropy));
    let location = KeyFilePath::new(path, SecretKind::DomainKey);
    if !path.exists() {
        // An existing marker belongs to a domain key that a reset has removed.
        location.remove_marker()?;
    }
    location.create(&contents.render(entropy), entropy)?;
    Ok(contents.into_keyring())
}

/// The parts of a domain key file that can be read without a passphrase or key shares.
pub struct DomainKeyContents {
    /// The fingerprint of each version.
    pub versions: BTreeMap<u32, Fingerprint>,
    /// The keys, unless the file is locked.
    pub keyring: Option<DomainKeyring>,
}

impl DomainKeyContents {
    /// Parses a domain key file, or returns a description of the problem. `marker` is the content of the `.seals` file
    /// next to it, which identifies the domain key that the Region's nodes use.
    pub fn parse(bytes: &[u8], marker: Option<&[u8]>) -> Result<Self, &'static str> {
        let keyring = match KeyFileContents::parse(bytes, &Unlock::default()) {
            Ok(contents) => Some(contents.into_keyring()),
            Err(ContentsError::Locked(_)) => None,
            Err(ContentsError::Corrupt(problem)) => return Err(problem),
        };
        let ListedFingerprints { fingerprint, versions } = listed_fingerprints(bytes)?;
        let marker = marker.and_then(|marker| parse_marker(&String::from_utf8_lossy(marker)));
        if marker.is_some_and(|marker| marker.domain_key_fingerprint != fingerprint) {
            Err("the file contains a different domain key than the Region uses")
        } else {
            Ok(Self { versions, keyring })
        }
    }
}

/// What is required to unlock a domain key file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyFileProtection {
    /// Nothing. Anyone who can read the file has the key.
    Unprotected,
    /// The passphrase from which the file's encryption key is derived.
    Passphrase,
    /// A minimum number of Shamir key shares.
    Shares {
        /// The number of shares required.
        needed: u8,
        /// The total number of shares.
        of: u8,
    },
}

/// A handle to a domain key file.
///
/// Several nodes and processes on one host may share the file. Every operation therefore reads the file again, and
/// every update holds the advisory file lock.
pub struct DomainKeyFile {
    pub(super) location: KeyFilePath,
    fingerprint: Fingerprint,
    /// The lock key that decrypted the file, if it was locked. The file may have received a different lock since.
    unlock: Unlock,
    entropy: Arc<dyn Entropy>,
    /// The state of the key files when this node last read them. See [`DomainKeyFile::ensure_persisted`].
    last_seen: Mutex<LastSeenFiles>,
}

impl fmt::Debug for DomainKeyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DomainKeyFile").field(&self.location).finish()
    }
}

impl DomainKeyFile {
    /// Opens the file and loads the domain key. Returns [`KeyFileError::Missing`] if the file does not exist. Unlocking
    /// with a passphrase takes about 100 ms and 64 MiB of memory.
    pub fn open(
        path: &Path,
        unlock: &Unlock,
        entropy: Arc<dyn Entropy>,
    ) -> Result<(Self, DomainKeyring), KeyFileError> {
        let location = KeyFilePath::new(path, SecretKind::DomainKey);
        let contents = read(&location, unlock)?;
        location.remove_leftovers()?;
        let mut file = Self {
            location,
            fingerprint: contents.fingerprint,
            unlock: Unlock::default(),
            entropy,
            last_seen: Mutex::default(),
        };
        file.remember_lock_key(contents.lock.as_ref());
        file.last_seen().lock = contents.lock.as_ref().map(FileLock::copy);
        Ok((file, contents.into_keyring()))
    }

    /// Returns what is required to unlock a file, according to the file's header.
    pub fn protection(path: &Path) -> Result<KeyFileProtection, KeyFileError> {
        let location = KeyFilePath::new(path, SecretKind::DomainKey);
        protection_from(read(&location, &Unlock::default()).map(|_| ()))
    }

    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        &self.location.path
    }

    /// Returns the fingerprint that identifies the domain key.
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// Adds the lock key of this file to `unlock`, for other nodes that share the file.
    pub fn export_lock_key(&self, unlock: &mut Unlock) {
        unlock.add_keys_of(&self.unlock);
    }

    /// Reads a version from the file.
    pub fn get(&self, version: u32) -> Result<Option<DomainSecret>, KeyFileError> {
        Ok(self.read()?.versions.remove(&version))
    }

    /// Adds a version, which is durable on return. Does nothing if the file already has this secret under that number.
    /// Fails if it has a different one.
    pub fn put(&self, version: u32, secret: &DomainSecret) -> Result<(), KeyFileError> {
        let (guard, mut contents) = self.begin_update()?;
        match contents.versions.get(&version) {
            Some(existing) if secrets_equal(existing, secret) => Ok(()),
            Some(_) => Err(KeyFileError::VersionConflict { path: self.location.path.clone(), version }),
            None => {
                contents.versions.insert(version, copy_secret(secret));
                self.write(&guard, &contents, OldContents::Discard)
            }
        }
    }

    /// Removes a version, if the file has it. Fails if it is the only version. The old file is overwritten with zeros,
    /// although not every disk and file system does so in place.
    pub fn remove(&self, version: u32) -> Result<(), KeyFileError> {
        let (guard, mut contents) = self.begin_update()?;
        if contents.versions.remove(&version).is_none() {
            return Ok(());
        }
        if contents.versions.is_empty() {
            let path = self.location.path.clone();
            return Err(KeyFileError::LastVersion { path, version });
        }
        self.write(&guard, &contents, OldContents::Wipe)
    }

    /// Loads the Region's private key from `path`. If that file is locked, it is decrypted with a key derived from this
    /// domain key's token key. Returns [`KeyFileError::Missing`] if the file does not exist.
    pub fn load_region_key(&self, path: &Path) -> Result<RegionKey, KeyFileError> {
        let location = KeyFilePath::new(path, SecretKind::RegionKey);
        let key = region::read(&location, || self.region_key_sealing_key())?;
        self.last_seen().region_key = Some((path.to_owned(), key.copy()));
        Ok(key)
    }

    /// Returns the state of the key files when this node last read them.
    pub(super) fn last_seen(&self) -> MutexGuard<'_, LastSeenFiles> {
        self.last_seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Encrypts the domain key file and the Region key file, replacing any previous lock. The old files are overwritten
    /// with zeros.
    pub fn lock(&mut self, lock: FileLock, region_key: &Path) -> Result<(), KeyFileError> {
        self.check_fingerprint(lock.fingerprint)?;
        // The domain key can open the Region key file whether or not that file is encrypted, so a crash between the two
        // steps is harmless.
        let location = KeyFilePath::new(region_key, SecretKind::RegionKey);
        let sealing_key = self.region_key_sealing_key()?;
        let (decrypt_with, encrypt_with) = (&sealing_key, Some(&sealing_key));
        region::rewrite(&location, decrypt_with, encrypt_with, &*self.entropy)?;
        let (guard, mut contents) = self.begin_update()?;
        contents.lock = Some(lock);
        self.write(&guard, &contents, OldContents::Wipe)?;
        drop(guard);
        self.remember_lock_key(contents.lock.as_ref());
        Ok(())
    }

    /// Rewrites both key files in plaintext.
    pub fn unlock(&mut self, region_key: &Path) -> Result<(), KeyFileError> {
        let (guard, mut contents) = self.begin_update()?;
        contents.lock = None;
        self.write(&guard, &contents, OldContents::Discard)?;
        drop(guard);
        let location = KeyFilePath::new(region_key, SecretKind::RegionKey);
        let (decrypt_with, encrypt_with) = (self.region_key_sealing_key()?, None);
        region::rewrite(&location, &decrypt_with, encrypt_with, &*self.entropy)
    }

    /// Takes the advisory file lock, reads the file, and erases leftover temporary files.
    pub(super) fn begin_update(&self) -> Result<(KeyFileGuard<'_>, KeyFileContents), KeyFileError> {
        let guard = self.location.lock_for_update()?;
        let contents = self.read()?;
        guard.remove_leftovers()?;
        Ok((guard, contents))
    }

    /// Reads and decrypts the file. Fails if it contains a different domain key than this handle was opened with.
    pub(super) fn read(&self) -> Result<KeyFileContents, KeyFileError> {
        let contents = read(&self.location, &self.unlock)?;
        self.check_fingerprint(contents.fingerprint)?;
        Ok(contents)
    }

    pub(super) fn entropy(&self) -> &dyn Entropy {
        &*self.entropy
    }

    /// Fails unless `fingerprint` identifies the domain key that this handle was opened with.
    pub(super) fn check_fingerprint(&self, fingerprint: Fingerprint) -> Result<(), KeyFileError> {
        if fingerprint == self.fingerprint {
            Ok(())
        } else {
            Err(KeyFileError::DifferentDomainKey { path: self.location.path.clone() })
        }
    }

    pub(super) fn write(
        &self,
        guard: &KeyFileGuard<'_>,
        contents: &KeyFileContents,
        old: OldContents,
    ) -> Result<(), KeyFileError> {
        guard.replace(&contents.render(&*self.entropy), old)
    }

    /// Remembers the lock key, so that later reads can decrypt the file.
    fn remember_lock_key(&mut self, lock: Option<&FileLock>) {
        if let Some(lock) = lock {
            self.unlock.add_key(lock.lock.id, lock.key.copy());
        }
    }

    /// Returns the key that encrypts the Region key file while the domain key file is locked.
    fn region_key_sealing_key(&self) -> Result<LockKey, KeyFileError> {
        Ok(region::derive_sealing_key(&self.read()?.token_key))
    }
}

/// Infers a file's protection from the result of opening it without a passphrase or shares.
pub(super) fn protection_from(open_result: Result<(), KeyFileError>) -> Result<KeyFileProtection, KeyFileError> {
    match open_result {
        Ok(()) => Ok(KeyFileProtection::Unprotected),
        Err(KeyFileError::Locked { why, .. }) => Ok(match why {
            UnlockFailure::NoShares { needed, of } => KeyFileProtection::Shares { needed, of },
            _ => KeyFileProtection::Passphrase,
        }),
        Err(error) => Err(error),
    }
}

fn read(location: &KeyFilePath, unlock: &Unlock) -> Result<KeyFileContents, KeyFileError> {
    KeyFileContents::parse(&location.read()?, unlock).map_err(|error| location.contents_error(error))
}

impl KeyFilePath {
    /// Converts a parse or unlock error to a [`KeyFileError`] for this file.
    pub(super) fn contents_error(&self, error: ContentsError) -> KeyFileError {
        match error {
            ContentsError::Corrupt(problem) => self.unusable(problem),
            ContentsError::Locked(why) => KeyFileError::Locked { kind: self.kind, path: self.path.clone(), why },
        }
    }
}

// A call such as `self.get` resolves to the inherent method of the same name, so these methods do not recurse.
impl DomainKeyStore for DomainKeyFile {
    fn get(&self, version: u32) -> Result<Option<DomainSecret>, DomainKeyStoreError> {
        Ok(self.get(version)?)
    }

    fn put(&self, version: u32, secret: &DomainSecret) -> Result<(), DomainKeyStoreError> {
        Ok(self.put(version, secret)?)
    }

    fn remove(&self, version: u32) -> Result<(), DomainKeyStoreError> {
        Ok(self.remove(version)?)
    }

    fn stored_versions(&self) -> Result<BTreeMap<u32, Fingerprint>, DomainKeyStoreError> {
        Ok(self.versions()?)
    }

    fn ensure_persisted(
        &self,
        keyring: &DomainKeyring,
        versions: &BTreeSet<u32>,
        active_version: u32,
    ) -> Result<bool, KeysNotPersisted> {
        self.ensure_persisted(keyring, versions, active_version)
    }

    fn needs_periodic_check(&self) -> bool {
        true
    }

    fn files(&self) -> Vec<PathBuf> {
        let region_key = self.last_seen().region_key.as_ref().map(|(path, _)| path.clone());
        let files = [Some(self.location.path.clone()), self.location.marker_path(), region_key];
        files.into_iter().flatten().collect()
    }
}
