//! Verifies that a backup is usable: it has every Region that its states refer to, and the keys that unseal their
//! secrets.
//!
//! A secret is *sealed* if it is encrypted under a version of its Region's root key, the *domain key*. A key file is
//! *locked* if the file itself is encrypted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use keyrum_consensus::StateImage;
use keyrum_crypto::{DomainKeyContents, KeyName, parse_region_public_key};
use keyrum_state::codec::StateOutline;
use keyrum_state::{Channel, SecretBinding};
use keyrum_types::{Fingerprint, Region, SealedMaterial};

use super::image::{ClusterImage, backup_error};
use crate::data::file_list::FileList;
use crate::data::manifest::ClusterManifest;
use crate::data::{DataError, REGION_KEY};

/// The keys and other Regions that one Region's state needs from the rest of a backup.
pub struct Requirements {
    region: Region,
    /// The domain key versions in use. The state has their fingerprints only after the first rotation.
    versions: BTreeMap<u32, Option<Fingerprint>>,
    /// One sealed secret for each domain key version that has sealed any.
    samples: BTreeMap<u32, (SecretBinding, SealedMaterial)>,
    /// The Regions with which this Region has exchanged messages, except removed ones.
    peers: BTreeSet<Region>,
}

/// How thoroughly a Region's key files were checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyProof {
    /// The files have every version in use, and a sample secret was unsealed with each.
    Unsealed,
    /// The files list every version in use, but are locked, so nothing was unsealed.
    Locked,
}

/// The result of verifying a backup whose states are intact.
#[derive(Debug, Default)]
pub struct Verification {
    /// The Regions whose key files are locked.
    pub locked: Vec<Region>,
    /// The reasons why a restored cluster would lack keys.
    pub problems: Vec<String>,
}

impl Requirements {
    /// Decodes a Region's state, and fails unless it matches its digest.
    pub fn of(region: &Region, image: &StateImage) -> Result<Self, String> {
        let StateOutline { state, samples, .. } =
            image.outline(region).map_err(|problem| format!("the state of {region} cannot be read: {problem}"))?;
        let in_use = samples.keys().copied().chain([state.active_domain_key_version()]);
        let fingerprint = |version| Some(state.domain_key_version(version)?.fingerprint);
        // A channel counts the messages between two Regions, so one in its default state was never used.
        let mut channels = state.channels();
        channels.retain(|peer, channel| *channel != Channel::default() && !state.is_removed(peer));
        Ok(Self {
            region: region.clone(),
            versions: in_use.map(|version| (version, fingerprint(version))).collect(),
            samples,
            peers: channels.into_keys().collect(),
        })
    }

    /// Fails if the state refers to a Region that `manifest` does not know.
    pub fn check_regions(&self, manifest: &ClusterManifest) -> Result<(), String> {
        let is_known = |peer: &&Region| {
            manifest.removed_regions.contains(*peer) || manifest.regions.iter().any(|known| known.name == **peer)
        };
        match self.peers.iter().find(|peer| !is_known(peer)) {
            Some(peer) => {
                Err(format!("the Region {peer} is missing, although {} has exchanged messages with it", self.region))
            }
            None => Ok(()),
        }
    }

    /// Fails unless `files` has key files that unseal the state.
    pub fn check_keys(&self, manifest: &ClusterManifest, files: &FileList) -> Result<KeyProof, String> {
        let region = &self.region;
        let file = |name: &str| {
            let bytes = files.get(&Path::new(region.as_str()).join(name));
            bytes.ok_or_else(|| format!("{name} of {region} is missing"))
        };

        // The Region key file must match the public key that the manifest has for this Region.
        let known = manifest.regions.iter().find(|known| known.name == *region);
        if let Some(pinned) = known.and_then(|known| known.public_key.as_ref())
            && !parse_region_public_key(file(REGION_KEY)?).is_ok_and(|actual| actual.to_string() == *pinned)
        {
            return Err(format!("{REGION_KEY} of {region} is corrupt, or belongs to another Region"));
        }

        // The domain key file must have every version in use. The optional `.seals` file names the active version.
        let contents = DomainKeyContents::parse(file("domain.key")?, file(".domain.key.seals").ok());
        let contents = contents.map_err(|problem| format!("domain.key of {region} cannot be used: {problem}"))?;
        let missing_version_error = |version: u32| {
            format!(
                "domain.key of {region} lacks version {version} of the domain key, which encrypts the Region's keys"
            )
        };
        for (&version, expected) in &self.versions {
            let actual = contents.versions.get(&version);
            if actual.is_none_or(|actual| expected.is_some_and(|expected| expected != *actual)) {
                return Err(missing_version_error(version));
            }
        }

        // Unless the file is locked, prove each version by unsealing its sample.
        let Some(keyring) = contents.keyring else {
            return Ok(KeyProof::Locked);
        };
        for (&version, (sealed_as, sealed)) in &self.samples {
            let is_unsealed = match sealed_as {
                SecretBinding::Material(key, material) => {
                    let name = KeyName { account: key.account, key: key.id };
                    keyring.unseal(name, *material, sealed).is_ok()
                }
                SecretBinding::Identity(name) => keyring.unseal_identity(name, sealed).is_ok(),
            };
            if !is_unsealed {
                return Err(missing_version_error(version));
            }
        }
        Ok(KeyProof::Unsealed)
    }
}

impl ClusterImage {
    /// Fails unless every Region has an intact state, and checks the rest of the backup against those states. `path` is
    /// the backup's path, for error messages.
    pub fn verify(&self, path: &Path) -> Result<Verification, DataError> {
        let mut verification = Verification::default();
        for region in self.manifest.regions.iter().map(|region| &region.name) {
            let state = self.states.get(region);
            let state = state.ok_or_else(|| backup_error(path, format_args!("it lacks the state of {region}")))?;
            let requirements = Requirements::of(region, state).map_err(|problem| backup_error(path, problem))?;
            verification.problems.extend(requirements.check_regions(&self.manifest).err());
            match requirements.check_keys(&self.manifest, &self.files) {
                Ok(KeyProof::Unsealed) => {}
                Ok(KeyProof::Locked) => verification.locked.push(region.clone()),
                Err(problem) => verification.problems.push(problem),
            }
        }
        Ok(verification)
    }
}
