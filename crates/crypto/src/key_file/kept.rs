//! Files that are lost, damaged or put back from an older backup while nodes run: what these hold in memory
//! is written to them again.
//!
//! Beside the domain key's file NAME lies `.NAME.seals`, which says what version seals: so a file that lacks
//! that one is known for it, also where no node runs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::contents::{Contents, Named, named_in};
use super::disk::{Old, Place};
use super::domain::DomainKeyFile;
use super::error::{KeyFileError, SecretKind};
use super::keys::{copy, same};
use super::lock::FileLock;
use super::region;
use crate::keyring::{DomainKeyring, DomainSecret, Fingerprint};
use crate::wrap::RegionKey;

/// Why a Region's files do not have what a node holds in memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotKept {
    /// In words, which show no secret.
    pub reason: String,
    /// Whether they lack it, as far as is known: else they only cannot be read as they are.
    pub in_memory_only: bool,
}

impl From<KeyFileError> for NotKept {
    fn from(error: KeyFileError) -> Self {
        // Without the advice for a node that cannot start.
        let reason = match &error {
            KeyFileError::Missing { kind, path } => {
                format!("the {kind} file {} is missing", path.display())
            }
            KeyFileError::Unusable {
                kind,
                path,
                problem,
            } => format!(
                "the {kind} file {} cannot be used: {problem}",
                path.display()
            ),
            KeyFileError::Exchanged { path } => {
                format!(
                    "the domain key file {} contains a different domain key",
                    path.display()
                )
            }
            other => other.to_string(),
        };
        Self {
            reason,
            in_memory_only: !matches!(error, KeyFileError::OpenToOthers { .. }),
        }
    }
}

/// What a node has seen of its Region's files, to write them again as they were.
#[derive(Default)]
pub(super) struct Seen {
    /// How the domain key's file was locked when this node could last read it.
    pub(super) lock: Option<FileLock>,
    /// Whether it was locked since with what this node was not given.
    locked_otherwise: bool,
    /// The Region's key, and where it was.
    pub(super) region_key: Option<(PathBuf, RegionKey)>,
}

/// The version of the domain key that seals, if its file lacks it: the newest keys cannot be used then. Another
/// domain key than the one that was used there is [`KeyFileError::Exchanged`]. Takes nothing to open a locked file.
pub fn missing_version(domain_key: &Path) -> Result<Option<u32>, KeyFileError> {
    let place = Place::new(domain_key, SecretKind::DomainKey);
    let there = named_in(&place.read()?).map_err(|problem| place.unusable(problem))?;
    let Some(seals) = place.noted().and_then(|text| noted_seals(&text)) else {
        return Ok(None);
    };
    if seals.name != there.name {
        return Err(KeyFileError::Exchanged { path: place.path });
    }
    let lacks = there.versions.get(&seals.version) != Some(&seals.secret);
    Ok(lacks.then_some(seals.version))
}

/// Names the domain key in a file. Takes nothing to open a locked one.
pub fn domain_key_name(path: &Path) -> Result<Fingerprint, KeyFileError> {
    let place = Place::new(path, SecretKind::DomainKey);
    let there = named_in(&place.read()?).map_err(|problem| place.unusable(problem))?;
    Ok(there.name)
}

/// `keyrum-domain-key-seals 1 NAME VERSION FINGERPRINT`
const SEALS: &str = "keyrum-domain-key-seals 1";

/// What is noted beside a domain key's file.
pub(super) struct NotedSeals {
    pub(super) name: Fingerprint,
    version: u32,
    secret: Fingerprint,
}

pub(super) fn noted_seals(text: &str) -> Option<NotedSeals> {
    let mut parts = text.strip_prefix(SEALS)?.split_whitespace();
    Some(NotedSeals {
        name: parts.next()?.parse().ok()?,
        version: parts.next()?.parse().ok()?,
        secret: parts.next()?.parse().ok()?,
    })
}

impl DomainKeyFile {
    /// Sees that the Region's files have what a node holds in memory and needs: `versions` of the domain key, of
    /// which `seals` seals, and the Region's key. Gives whether something had to be written.
    pub fn keep(
        &self,
        keyring: &DomainKeyring,
        versions: &BTreeSet<u32>,
        seals: u32,
    ) -> Result<bool, NotKept> {
        let mut seen = self.seen();
        let written = match self.read() {
            Ok(contents) => {
                seen.lock = contents.lock.as_ref().map(FileLock::copy);
                seen.locked_otherwise = false;
                let lacks = lacking(&contents, keyring, versions);
                !lacks.is_empty() && self.add(keyring, versions)?
            }
            Err(KeyFileError::Missing { .. }) => self.write_again(&seen, keyring, versions)?,
            Err(KeyFileError::Locked { .. }) => {
                seen.locked_otherwise = true;
                self.check_named(keyring, versions)?;
                false
            }
            Err(error) => return Err(error.into()),
        };
        let written_too = self.keep_region_key(&seen, keyring)?;
        if let Some(secret) = keyring.version(seals) {
            // Where the folder takes nothing new, commands do without the note.
            let _ = self.note_seals(seals, secret.fingerprint());
        }
        Ok(written || written_too)
    }

    /// Adds what the file lacks.
    fn add(&self, keyring: &DomainKeyring, versions: &BTreeSet<u32>) -> Result<bool, KeyFileError> {
        let (held, mut contents) = self.change()?;
        // Another node that shares the file may have been quicker.
        let lacks = lacking(&contents, keyring, versions);
        if lacks.is_empty() {
            return Ok(false);
        }
        let replaces = lacks.keys().any(|it| contents.versions.contains_key(it));
        contents.versions.extend(lacks);
        let old = if replaces { Old::Wipe } else { Old::Forget };
        self.write(&held, &contents, old)?;
        Ok(true)
    }

    /// Writes the whole file, which is gone.
    fn write_again(
        &self,
        seen: &Seen,
        keyring: &DomainKeyring,
        versions: &BTreeSet<u32>,
    ) -> Result<bool, KeyFileError> {
        // Under its former lock, or none, it would be open to those from whom it was locked.
        if seen.locked_otherwise || seen.lock.is_none() && region_key_is_locked(seen) {
            let path = self.place.path.clone();
            return Err(KeyFileError::LockedAndGone { path });
        }
        let versions = versions.iter().filter_map(|&version| {
            let secret = keyring.version(version)?;
            Some((version, copy(&secret)))
        });
        let contents = Contents {
            name: keyring.fingerprint(),
            tokens: keyring.tokens().clone(),
            versions: versions.collect(),
            lock: seen.lock.as_ref().map(FileLock::copy),
        };
        if contents.versions.is_empty() {
            return Ok(false);
        }
        let text = contents.render(self.entropy());
        match self.place.create(&text, self.entropy()) {
            Ok(()) => Ok(true),
            Err(error) => quicker(error),
        }
    }

    /// Whether a file that stays locked to this node has what it should, by its own word.
    fn check_named(
        &self,
        keyring: &DomainKeyring,
        versions: &BTreeSet<u32>,
    ) -> Result<(), KeyFileError> {
        let there = self.named()?;
        self.check(there.name)?;
        let ours = keyring.versions().into_iter();
        let mut needed = ours.filter(|(version, _)| versions.contains(version));
        let lacks = needed.find(|(version, secret)| there.versions.get(version) != Some(secret));
        match lacks {
            None => Ok(()),
            Some((version, _)) => Err(KeyFileError::LockedWithout {
                path: self.place.path.clone(),
                version,
            }),
        }
    }

    /// What the file says that it has, locked or not.
    fn named(&self) -> Result<Named, KeyFileError> {
        let named = named_in(&self.place.read()?);
        named.map_err(|problem| self.place.unusable(problem))
    }

    /// The versions in the file, by its own word, with what names each.
    pub fn versions(&self) -> Result<BTreeMap<u32, Fingerprint>, KeyFileError> {
        let there = self.named()?;
        self.check(there.name)?;
        Ok(there.versions)
    }

    fn keep_region_key(&self, seen: &Seen, keyring: &DomainKeyring) -> Result<bool, KeyFileError> {
        let Some((path, key)) = &seen.region_key else {
            return Ok(false);
        };
        let place = Place::new(path, SecretKind::RegionKey);
        let seal = region::seal_of(keyring.tokens());
        match region::read(&place, || Ok(seal.copy())) {
            Ok(there) if there.public() == key.public() => Ok(false),
            Ok(_) => Err(place.unusable("the file contains another Region's key")),
            Err(KeyFileError::Missing { .. }) => {
                let is_locked = seen.lock.is_some() || seen.locked_otherwise;
                let seal = is_locked.then_some(&seal);
                match region::write_new(path, key, seal, self.entropy()) {
                    Ok(()) => Ok(true),
                    Err(error) => quicker(error),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Notes the version that seals, which only ever goes up.
    fn note_seals(&self, version: u32, secret: Fingerprint) -> Result<(), KeyFileError> {
        let is_noted = || {
            let noted = self.place.noted();
            let noted = noted.and_then(|text| noted_seals(&text));
            // A domain key that a reset drew anew begins with its first version again.
            noted.is_some_and(|noted| noted.name == self.fingerprint() && noted.version >= version)
        };
        if is_noted() {
            return Ok(());
        }
        let held = self.place.hold()?;
        if is_noted() {
            return Ok(());
        }
        held.tidy()?;
        let name = self.fingerprint();
        held.note(&format!("{SEALS} {name} {version} {secret}\n"))
    }
}

/// Whether another node that shares a file wrote it just before: then that one is there, or has taken our draft
/// away for what a crash left. If not, the next look tells.
fn quicker(error: KeyFileError) -> Result<bool, KeyFileError> {
    match error {
        KeyFileError::Exists { .. } | KeyFileError::Missing { .. } => Ok(false),
        error => Err(error),
    }
}

/// The versions that a file should have and has not, or not as the node holds them: then they were never used.
fn lacking(
    contents: &Contents,
    keyring: &DomainKeyring,
    versions: &BTreeSet<u32>,
) -> BTreeMap<u32, DomainSecret> {
    let lacking = versions.iter().filter_map(|&version| {
        let secret = keyring.version(version)?;
        let there = contents.versions.get(&version);
        let is_there = there.is_some_and(|there| same(there, &secret));
        (!is_there).then(|| (version, copy(&secret)))
    });
    lacking.collect()
}

/// Whether the file of the Region's key is locked, as the domain key's was then.
fn region_key_is_locked(seen: &Seen) -> bool {
    seen.region_key.as_ref().is_some_and(|(path, _)| {
        let read = region::load_region_key(path);
        matches!(read, Err(KeyFileError::Locked { .. }))
    })
}
