//! Checks that a Region's key files belong to that Region. The files of different Regions look alike, so they are
//! easily swapped during a manual restore. Also keeps unlocked key files out of a cluster whose files are *locked*
//! (encrypted with a passphrase or shares).
//!
//! There are two files: the *domain key*, which encrypts the Region's secrets, and the *Region key*, a key pair with
//! which the Region receives key material from other Regions.

use std::path::PathBuf;

use keyrum_crypto::{KeyFileError, KeyFileListing, RegionPublicKey};
use keyrum_types::Region;

use super::{DataDir, DataError};

impl DataDir {
    /// Fails if a key file, encrypted or not, belongs to another Region. A missing Region key file is not an error.
    /// Returns the number of the active domain key version if the domain key file lacks that version, and otherwise
    /// `None`.
    pub fn check_key_files(&self, region: &Region) -> Result<Option<u32>, DataError> {
        let file = self.region_key_file(region);
        match keyrum_crypto::read_region_public_key(&file) {
            Ok(actual) => self.check_region_key(region, file, actual)?,
            Err(KeyFileError::Missing { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(keyrum_crypto::missing_active_version(&self.domain_key_file(region))?)
    }

    /// Works like [`check_key_files`](Self::check_key_files), but both key files must exist.
    pub fn check_key_files_complete(&self, region: &Region) -> Result<Option<u32>, DataError> {
        let missing_version = self.check_key_files(region)?;
        // A cluster that predates Region keys has none until its next start.
        if self.pinned_key(region).is_some() {
            keyrum_crypto::read_region_public_key(&self.region_key_file(region))?;
        }
        Ok(missing_version)
    }

    /// Returns whether this host's key files of a Region are locked, or `None` if it has none that show it.
    pub fn has_locked_keys(&self, region: &Region) -> Option<bool> {
        match KeyFileListing::read(&self.domain_key_file(region)) {
            Some(KeyFileListing { lock: Some(_), .. }) => Some(true),
            Some(KeyFileListing { versions: Some(_), .. }) => Some(false),
            _ => match keyrum_crypto::load_region_key(&self.region_key_file(region)) {
                Ok(_) => Some(false),
                Err(KeyFileError::Locked { .. }) => Some(true),
                Err(_) => None,
            },
        }
    }

    /// Returns the first Region whose key files are locked on this host.
    pub fn locked_region(&self) -> Option<&Region> {
        let mut regions = self.manifest.regions.iter().map(|region| &region.name);
        regions.find(|region| self.has_locked_keys(region) == Some(true))
    }

    /// Fails if any key files are locked, because `operation` generates a domain key.
    ///
    /// Trade-off: the operator must unlock the files for the operation. Keyrum cannot lock the new key itself, because
    /// it keeps no passphrase, and shares belong to one domain key.
    pub fn check_unlocked(&self, operation: &str) -> Result<(), DataError> {
        match self.locked_region() {
            Some(locked) => Err(DataError::KeysLocked { locked: locked.clone(), operation: operation.to_owned() }),
            None => Ok(()),
        }
    }

    /// Returns the public Region key that `cluster.json` has recorded (pinned) for a Region.
    fn pinned_key(&self, region: &Region) -> Option<RegionPublicKey> {
        self.region(region)?.public_key.as_deref()?.parse().ok()
    }

    /// Fails if `actual`, the public key in `file`, differs from the Region's pinned key.
    fn check_region_key(&self, region: &Region, file: PathBuf, actual: RegionPublicKey) -> Result<(), DataError> {
        match self.pinned_key(region) {
            Some(pinned) if pinned != actual => {
                let mut regions = self.manifest.regions.iter().map(|region| &region.name);
                let owner = regions.find(|other| self.pinned_key(other) == Some(actual));
                Err(DataError::OtherRegionKey { file, region: region.clone(), of: owner.cloned() })
            }
            _ => Ok(()),
        }
    }
}
