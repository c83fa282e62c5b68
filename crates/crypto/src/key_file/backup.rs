//! Copies of a Region's two secrets in one file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use keyrum_types::{Entropy, Region, SealedMaterial};
use zeroize::Zeroizing;

use super::contents::{BackedUp, Contents};
use super::disk::Place;
use super::domain::DomainKeyFile;
use super::error::{KeyFileError, SecretKind};
use super::keys::{copy, same};
use super::lock::FileLock;
use super::region;
use super::unlock::Unlock;
use crate::keyring::{DomainKeyring, Fingerprint};
use crate::wrap::{Crossing, RegionKey, RegionPublicKey, WrapError};

/// A backup that was opened.
pub struct Backup(BackedUp);

/// What became of a Region's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// Whether there was no domain key file, and one was made.
    pub made_domain_key: bool,
    /// Whether there was no Region key file, and one was made.
    pub made_region_key: bool,
    /// The versions that were put into a domain key file that was there.
    pub added: BTreeSet<u32>,
    /// The versions that the file has and the backup has not.
    pub kept: BTreeSet<u32>,
}

impl DomainKeyFile {
    /// A backup of the domain key and the Region's key, as their files have them.
    pub fn backup(&self, region: &Region, region_key: &Path) -> Result<Backup, KeyFileError> {
        Ok(Backup(BackedUp {
            region: region.clone(),
            domain: self.read()?,
            region_key: self.load_region_key(region_key)?,
        }))
    }
}

/// How many bytes of a backup are wrapped together: less than the longest material.
const PART_BYTES: usize = 4096;

/// What each part of a backup is wrapped as.
fn part(number: usize) -> String {
    format!("backup part {number}")
}

/// A crossing from a node to whoever asks it in its own Region.
fn at_home(region: &Region) -> Crossing<'_> {
    Crossing {
        from: region,
        to: region,
    }
}

/// Wraps secrets of any length from a node of `region` for the holder of the private key of `to`.
pub fn wrap_for_operator(
    region: &Region,
    secrets: &[u8],
    to: &RegionPublicKey,
    entropy: &dyn Entropy,
) -> Result<Vec<SealedMaterial>, WrapError> {
    let wrapping = to.wrapping(at_home(region), entropy)?;
    let parts = secrets.chunks(PART_BYTES).enumerate();
    Ok(parts
        .map(|(at, text)| wrapping.wrap_identity(&part(at), text, entropy))
        .collect())
}

/// Opens what [`wrap_for_operator`] returned, or returns `None` if it was not wrapped for `key`.
pub fn unwrap_from_node(
    region: &Region,
    key: &RegionKey,
    parts: &[SealedMaterial],
) -> Option<Zeroizing<Vec<u8>>> {
    let mut unwrapping = key.unwrapping(at_home(region));
    // Its final size, so that no copy is left behind by growth.
    let mut text = Zeroizing::new(Vec::with_capacity(parts.len() * PART_BYTES));
    for (at, wrapped) in parts.iter().enumerate() {
        text.extend_from_slice(&unwrapping.unwrap_identity(&part(at), wrapped).ok()?);
    }
    Some(text)
}

impl Backup {
    /// Hands what a running node holds in memory to whoever has the secret half of `to`: a backup, in parts.
    pub fn hand_out(
        region: &Region,
        keyring: &DomainKeyring,
        region_key: &RegionKey,
        to: &RegionPublicKey,
        entropy: &dyn Entropy,
    ) -> Result<Vec<SealedMaterial>, WrapError> {
        let versions = keyring.versions().into_keys().filter_map(|version| {
            let secret = keyring.version(version)?;
            Some((version, copy(&secret)))
        });
        let domain = Contents {
            name: keyring.fingerprint(),
            tokens: keyring.tokens().clone(),
            versions: versions.collect(),
            lock: None,
        };
        let backup = BackedUp {
            region: region.clone(),
            domain,
            region_key: region_key.copy(),
        };
        wrap_for_operator(region, &backup.render(entropy), to, entropy)
    }

    /// Opens what [`Backup::hand_out`] gave for the other half of `key`. `None` if that is not it.
    pub fn take_in(region: &Region, key: &RegionKey, parts: &[SealedMaterial]) -> Option<Self> {
        let text = unwrap_from_node(region, key, parts)?;
        let backup = BackedUp::parse(&text, &Unlock::default()).ok()?;
        (backup.region == *region).then_some(Self(backup))
    }

    /// Writes it to a file that is not there yet, locked or plain, and gives the versions in it. Durable on
    /// return.
    pub fn write(
        mut self,
        lock: Option<FileLock>,
        to: &Path,
        entropy: &dyn Entropy,
    ) -> Result<BTreeMap<u32, Fingerprint>, KeyFileError> {
        self.0.domain.lock = lock;
        let place = Place::new(to, SecretKind::Backup);
        place.create(&self.0.render(entropy), entropy)?;
        Ok(self.versions())
    }

    /// Reads a backup.
    pub fn open(path: &Path, unlock: &Unlock) -> Result<Self, KeyFileError> {
        let place = Place::new(path, SecretKind::Backup);
        let backup = BackedUp::parse(&place.read()?, unlock);
        backup.map(Self).map_err(|unfit| place.unfit(unfit))
    }

    /// Whether it takes anything to open a backup: see [`DomainKeyFile::opened_by`].
    pub fn opened_by(path: &Path) -> Result<super::OpenedBy, KeyFileError> {
        super::domain::opened_by(Self::open(path, &Unlock::default()).map(|_| ()))
    }

    /// The Region it is of.
    pub fn region(&self) -> &Region {
        &self.0.region
    }

    /// Names the domain key in it.
    pub fn fingerprint(&self) -> Fingerprint {
        self.0.domain.name
    }

    /// The public half of the Region's key in it.
    pub fn public_key(&self) -> RegionPublicKey {
        self.0.region_key.public()
    }

    /// The versions of the domain key in it.
    pub fn versions(&self) -> BTreeMap<u32, Fingerprint> {
        let versions = self.0.domain.versions.iter();
        versions
            .map(|(&version, secret)| (version, secret.fingerprint()))
            .collect()
    }

    /// Whether it is locked; then what it is restored to is, too.
    pub fn is_locked(&self) -> bool {
        self.0.domain.lock.is_some()
    }

    /// Makes the files that are missing. A domain key file that is there is opened with `unlock` and gets
    /// the versions that it lacks; nothing in it is replaced.
    pub fn restore(
        &self,
        domain_key: &Path,
        region_key: &Path,
        unlock: &Unlock,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Restored, KeyFileError> {
        let BackedUp {
            domain,
            region_key: key,
            ..
        } = &self.0;
        let mut restored = Restored {
            made_domain_key: false,
            made_region_key: false,
            added: BTreeSet::new(),
            kept: BTreeSet::new(),
        };
        match DomainKeyFile::open(domain_key, unlock, entropy.clone()) {
            Ok((file, keyring)) => {
                file.check(domain.name)?;
                let there = keyring.versions();
                for (&version, secret) in &domain.versions {
                    let other = keyring.version(version);
                    if other.is_some_and(|other| !same(&other, secret)) {
                        let path = domain_key.to_owned();
                        return Err(KeyFileError::OtherVersion { path, version });
                    }
                }
                for (&version, secret) in &domain.versions {
                    if !there.contains_key(&version) {
                        file.put(version, secret, false)?;
                        restored.added.insert(version);
                    }
                }
                let kept = there.into_keys();
                restored.kept = kept
                    .filter(|version| !domain.versions.contains_key(version))
                    .collect();
            }
            Err(KeyFileError::Missing { .. }) => {
                let place = Place::new(domain_key, SecretKind::DomainKey);
                match place.create(&domain.render(&*entropy), &*entropy) {
                    Ok(()) => restored.made_domain_key = true,
                    // A running node has just written it again, and taken our draft for a leftover.
                    Err(KeyFileError::Exists { .. } | KeyFileError::Missing { .. }) => {
                        return self.restore(domain_key, region_key, unlock, entropy);
                    }
                    Err(error) => return Err(error),
                }
            }
            Err(error) => return Err(error),
        }
        let seal = domain
            .lock
            .as_ref()
            .map(|_| region::seal_of(&domain.tokens));
        match region::write_new(region_key, key, seal.as_ref(), &*entropy) {
            Ok(()) => restored.made_region_key = true,
            Err(KeyFileError::Exists { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(restored)
    }
}
