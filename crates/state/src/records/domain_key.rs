//! Versions of the domain key, and the places of the secrets sealed under them.

use std::collections::BTreeSet;

use keyrum_types::{Fingerprint, NodeId, Region, SealedMaterial, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::records::identity::IdentityName;
use crate::records::key::KeyRef;
use crate::records::key_store::KeyStoreRef;

/// One version of the Region's domain key.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainKeyVersion {
    /// Names its secret.
    pub fingerprint: Fingerprint,
    /// How far it has come.
    pub stage: DomainKeyStage,
    /// The nodes that did what the stage waits for.
    pub confirmed: BTreeSet<NodeId>,
}

impl DomainKeyVersion {
    pub(crate) fn new(fingerprint: Fingerprint, stage: DomainKeyStage) -> Self {
        Self {
            fingerprint,
            stage,
            confirmed: BTreeSet::new(),
        }
    }
}

/// What a version of the domain key is there for.
///
/// Stored: variants keep their meaning and their place for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DomainKeyStage {
    /// Nothing is sealed under it. It waits for every node to have it.
    Announced,
    /// What is sealed is sealed under it.
    Active,
    /// It opens what it sealed, of which there is less and less.
    Retired {
        /// Since when, by the Region's clock.
        since: UnixMillis,
    },
    /// The state has nothing that it sealed. It waits for every node to forget what had.
    Withdrawn,
    /// The nodes that had it have destroyed it, or do at their next start.
    Destroyed,
}

impl DomainKeyStage {
    /// What operators call it.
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

/// What a node says of a version of the domain key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DomainKeyConfirmation {
    /// It is on the node's disk.
    Held,
    /// Nothing that the node would read again needs it.
    Unneeded,
}

/// One group of sealings that are replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resealed {
    /// Where they are.
    pub place: Place,
    /// Each sealing as it is, and another one of the same secret.
    pub sealings: Vec<(SealedMaterial, SealedMaterial)>,
}

/// A group of sealings in the state.
///
/// Stored: variants keep their meaning and their place for good.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Place {
    /// All of a key: its material, and what it is being rotated to.
    Key(KeyRef),
    /// A message that waits for another Region, by its number.
    Sent(Region, u64),
    /// An identity.
    Identity(IdentityName),
    /// A custom key store.
    KeyStore(KeyStoreRef),
}
