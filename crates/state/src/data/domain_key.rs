//! The versions of the domain key, and the locations of the secrets that are sealed under them.
//!
//! The *domain key* is the root key of a Region. A secret is *sealed* when it is encrypted under a version of that key.

use std::collections::BTreeSet;

use keyrum_types::{Fingerprint, MaterialId, NodeId, Region, SealedMaterial, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::data::identity::IdentityName;
use crate::data::key::KeyRef;
use crate::data::key_store::KeyStoreRef;

/// One version of the Region's domain key.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainKeyVersion {
    /// The fingerprint of the version's secret.
    pub fingerprint: Fingerprint,
    /// The version's current stage.
    pub stage: DomainKeyStage,
    /// The nodes that have confirmed the current stage.
    pub confirmed: BTreeSet<NodeId>,
}

impl DomainKeyVersion {
    pub(crate) fn new(fingerprint: Fingerprint, stage: DomainKeyStage) -> Self {
        Self { fingerprint, stage, confirmed: BTreeSet::new() }
    }
}

/// A stage in the lifecycle of a domain key version.
///
/// Stored: variants must never change their meaning or position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DomainKeyStage {
    /// Nothing is sealed under the version yet. It waits until every node has stored it.
    Announced,
    /// All new secrets are sealed under the version.
    Active,
    /// The version only decrypts the remaining secrets that were sealed under it.
    Retired {
        /// When the version was retired, by the Region's clock.
        since: UnixMillis,
    },
    /// No secret in the state is sealed under the version. It waits until every node has purged the snapshots and log
    /// entries that need it.
    Withdrawn,
    /// The nodes have destroyed the version, or will at their next start.
    Destroyed,
}

impl DomainKeyStage {
    /// Returns the stage's name as it is shown to operators.
    pub fn name(self) -> &'static str {
        match self {
            Self::Announced => "announced",
            Self::Active => "active",
            Self::Retired { .. } => "retired",
            Self::Withdrawn => "withdrawn",
            Self::Destroyed => "destroyed",
        }
    }
}

/// The fact that a node confirms about a version of the domain key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DomainKeyConfirmation {
    /// The node has stored the version on disk.
    Held,
    /// None of the snapshots and log entries that the node could read again needs the version.
    Unneeded,
}

/// The resealed secrets of one location in the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResealedSecrets {
    /// The location of the secrets.
    pub location: SecretLocation,
    /// For each secret, its stored ciphertext and the ciphertext that replaces it.
    pub replacements: Vec<(SealedMaterial, SealedMaterial)>,
}

/// A location in the state that holds sealed secrets.
///
/// Stored: variants must never change their meaning or position.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SecretLocation {
    /// A key, with all of its material versions, including pending ones.
    Key(KeyRef),
    /// A message in the outbox, by receiving Region and sequence number.
    Outbox(Region, u64),
    /// An identity, with its secret access keys or its session key.
    Identity(IdentityName),
    /// A custom key store.
    KeyStore(KeyStoreRef),
    /// A staged version of an identity, with the Region that it came from.
    StagedIdentity(Region, IdentityName),
}

/// The context that a sealed secret is cryptographically bound to. Unsealing fails with any other binding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecretBinding {
    /// One version of a key's material.
    Material(KeyRef, MaterialId),
    /// A secret of an identity or a custom key store, by the secret's name.
    Identity(String),
}
