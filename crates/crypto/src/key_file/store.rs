//! The interface through which the rest of Keyrum stores domain key versions, and an in-memory implementation.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use zeroize::Zeroizing;

use super::repair::KeysNotPersisted;
use crate::keyring::{DomainKeyring, DomainSecret, Fingerprint};

/// Why a domain key version could not be read or stored. Nothing was changed, and the message contains no secrets.
pub type DomainKeyStoreError = Box<dyn std::error::Error + Send + Sync>;

/// Durable storage for the versions of a Region's domain key. Several nodes may share one store. The methods block on
/// disk I/O.
pub trait DomainKeyStore: Send + Sync {
    /// Returns a version, if it is stored. Another node that shares the store may have added it.
    fn get(&self, version: u32) -> Result<Option<DomainSecret>, DomainKeyStoreError>;

    /// Stores a version, which is durable on return. Does nothing if this secret is already stored under that number.
    /// Fails if a different secret is: data in a backup or in a lost part of the log may be sealed under that one.
    fn put(&self, version: u32, secret: &DomainSecret) -> Result<(), DomainKeyStoreError>;

    /// Permanently removes a version, if it is stored. Fails if it is the only version.
    fn remove(&self, version: u32) -> Result<(), DomainKeyStoreError>;

    /// Returns the fingerprint of each stored version.
    fn stored_versions(&self) -> Result<BTreeMap<u32, Fingerprint>, DomainKeyStoreError>;

    /// Ensures that the given `versions` of `keyring` are stored, and records which version is active. Returns whether
    /// any key was missing and has been written again.
    fn ensure_persisted(
        &self,
        _keyring: &DomainKeyring,
        _versions: &BTreeSet<u32>,
        _active_version: u32,
    ) -> Result<bool, KeysNotPersisted> {
        Ok(false)
    }

    /// Returns whether stored keys can disappear unnoticed, so that [`DomainKeyStore::ensure_persisted`] must be called
    /// periodically.
    fn needs_periodic_check(&self) -> bool {
        false
    }

    /// Returns the files that [`DomainKeyStore::ensure_persisted`] checks.
    fn files(&self) -> Vec<PathBuf> {
        Vec::new()
    }
}

/// An in-memory store of domain key versions, for tests and the simulator. Nodes that would share a file share one
/// instance.
#[derive(Default)]
pub struct MemoryDomainKeyStore(Mutex<BTreeMap<u32, DomainSecret>>);

impl MemoryDomainKeyStore {
    /// Creates a store with the current versions of `keyring`.
    pub fn from_keyring(keyring: &DomainKeyring) -> Self {
        let versions = keyring.versions();
        let versions = versions.into_keys().filter_map(|version| {
            let secret = keyring.version(version)?;
            Some((version, copy_secret(&secret)))
        });
        Self(Mutex::new(versions.collect()))
    }

    fn versions(&self) -> MutexGuard<'_, BTreeMap<u32, DomainSecret>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DomainKeyStore for MemoryDomainKeyStore {
    fn get(&self, version: u32) -> Result<Option<DomainSecret>, DomainKeyStoreError> {
        Ok(self.versions().get(&version).map(copy_secret))
    }

    fn put(&self, version: u32, secret: &DomainSecret) -> Result<(), DomainKeyStoreError> {
        let mut versions = self.versions();
        let stored = versions.entry(version).or_insert_with(|| copy_secret(secret));
        if !secrets_equal(stored, secret) {
            return Err(format!("the domain key already has a version {version}, with a different secret").into());
        }
        Ok(())
    }

    fn remove(&self, version: u32) -> Result<(), DomainKeyStoreError> {
        let mut versions = self.versions();
        if versions.len() == 1 && versions.contains_key(&version) {
            return Err(format!("version {version} is the only version of the domain key and cannot be removed").into());
        }
        versions.remove(&version);
        Ok(())
    }

    fn stored_versions(&self) -> Result<BTreeMap<u32, Fingerprint>, DomainKeyStoreError> {
        let versions = self.versions();
        let entries = versions.iter();
        Ok(entries.map(|(&version, secret)| (version, secret.fingerprint())).collect())
    }
}

pub(super) fn secrets_equal(one: &DomainSecret, other: &DomainSecret) -> bool {
    verify_slices_are_equal(one.expose(), other.expose()).is_ok()
}

pub(super) fn copy_secret(secret: &DomainSecret) -> DomainSecret {
    DomainSecret::from_bytes(Zeroizing::new(*secret.expose()))
}
