//! Describes a host's key files to the other hosts.
//!
//! A host can have the key files of a Region of which it runs no node: the first host keeps those of every Region, for
//! its bundles. No node updates such a copy, so commands on other hosts must be able to see what it contains.

use std::collections::BTreeMap;

use keyrum_crypto::KeyFileListing;
use keyrum_peers::certs;
use keyrum_types::Region;
use serde::{Deserialize, Serialize};

use crate::data::DataDir;

/// The domain key files of one host. This contains no secrets.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostKeyFiles {
    /// Whether the host has the CA's private key, and so creates the bundles.
    pub is_first_host: bool,
    /// The files, by Region.
    pub copies: BTreeMap<Region, KeyCopy>,
}

/// One host's copy of a Region's domain key file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyCopy {
    /// Whether the file is locked.
    pub is_locked: bool,
    /// The fingerprints of its versions, or `None` if it is unusable.
    fingerprints: Option<Vec<String>>,
}

impl HostKeyFiles {
    /// Returns whether the host has, or may have, the version with this fingerprint.
    pub fn may_have(&self, region: &Region, fingerprint: &str) -> bool {
        let has_version = |listed: &Vec<String>| listed.iter().any(|listed| listed == fingerprint);
        self.copies.get(region).is_some_and(|copy| copy.fingerprints.as_ref().is_none_or(has_version))
    }
}

impl DataDir {
    /// Describes this host's domain key files.
    pub fn host_key_files(&self) -> HostKeyFiles {
        let copies = self.manifest.regions.iter().filter_map(|region| {
            let KeyFileListing { versions, lock } = KeyFileListing::read(&self.domain_key_file(&region.name))?;
            let fingerprints = versions.map(|versions| versions.values().map(ToString::to_string).collect());
            Some((region.name.clone(), KeyCopy { is_locked: lock.is_some(), fingerprints }))
        });
        HostKeyFiles { is_first_host: certs::can_sign(&self.certs()), copies: copies.collect() }
    }
}
