//! KMS keys, their material versions and their aliases, as the state stores them.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyrum_types::{
    AccountId, KeyId, KeySpec, KeyState, KeyUsage, MaterialId, MultiRegionRole, Origin, SealedMaterial, UnixMillis,
};
use serde::{Deserialize, Serialize};

use crate::data::stored_policy::StoredPolicy;

/// A KMS key. The type is deliberately compact, because a Region can hold a hundred thousand keys in memory.
///
/// Stored in the log, in snapshots and in outcomes: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    /// The account that owns the key.
    pub account: AccountId,
    /// The key ID, which is unique in the Region.
    pub id: KeyId,
    /// The key spec.
    pub spec: KeySpec,
    /// The key usage.
    pub usage: KeyUsage,
    /// The origin of the key material.
    pub origin: Origin,
    /// The key state. Callers see [`State::effective_state`](crate::State::effective_state), which can also be
    /// Unavailable.
    pub state: KeyState,
    /// Whether the key is a multi-Region primary or replica, or `None` for a single-Region key.
    pub multi_region: Option<MultiRegionRole>,
    /// The creation date, by the Region's clock.
    pub created: UnixMillis,
    /// The scheduled deletion. Set exactly while the key is PendingDeletion.
    pub deletion: Option<Deletion>,
    /// The description, at most 8192 characters.
    pub description: Box<str>,
    /// The key policy, or `None` for the default policy.
    pub policy: Option<StoredPolicy>,
    /// The tags, at most 50.
    pub tags: BTreeMap<String, String>,
    /// Every version of the key material, oldest first. The last is current. The list is empty until a key of origin
    /// `EXTERNAL` has had its first import. A version of imported material stays in the list, without bytes, after it
    /// is deleted or has expired.
    pub materials: Vec<MaterialVersion>,
}

/// A key's scheduled deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// When the key will be deleted, by the Region's clock.
    pub due: UnixMillis,
    /// The waiting period that the caller chose, in days.
    pub wait_days: u8,
}

impl Key {
    /// Returns the account and ID by which commands and events refer to the key.
    pub fn reference(&self) -> KeyRef {
        KeyRef { account: self.account, id: self.id }
    }

    /// Returns whether the key is in a custom key store.
    pub fn is_in_store(&self) -> bool {
        matches!(self.origin, Origin::AwsCloudhsm | Origin::ExternalKeyStore)
    }

    /// Returns the version that encrypts new data, or `None` before the first import. Imported material may lack its
    /// bytes.
    pub fn current_material(&self) -> Option<&MaterialVersion> {
        self.materials.last()
    }

    /// Returns whether the key has the bytes of every version, so that it can decrypt everything that it has encrypted.
    pub fn has_all_material(&self) -> bool {
        !self.materials.is_empty() && self.materials.iter().all(MaterialVersion::has_bytes)
    }

    /// Returns one version of the key material.
    pub fn material(&self, id: &MaterialId) -> Option<&MaterialVersion> {
        self.materials.iter().find(|material| material.id == *id)
    }
}

/// An alias. The state stores it under its account and name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    /// The key that the alias points to.
    pub target: KeyRef,
    /// The creation date, by the Region's clock.
    pub created: UnixMillis,
    /// When the alias's target was last set, by the Region's clock.
    pub updated: UnixMillis,
}

/// Identifies a key within a Region, by its account and key ID. Aliases are resolved before a `KeyRef` is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyRef {
    /// The account that owns the key. That is the account in the key's ARN, or the caller's account for a bare key ID.
    pub account: AccountId,
    /// The key ID.
    pub id: KeyId,
}

/// One version of a key's material.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaterialVersion {
    /// The version's ID.
    pub id: MaterialId,
    /// The bytes, encrypted under the Region's root key (the domain key). Empty for imported material that was deleted,
    /// has expired or has not been imported in this Region.
    pub sealed: SealedMaterial,
}

impl MaterialVersion {
    /// Returns whether the version has its bytes.
    pub fn has_bytes(&self) -> bool {
        !self.sealed.0.is_empty()
    }

    /// Returns a version that has only an ID and no bytes.
    pub(crate) fn without_bytes(id: MaterialId) -> Self {
        Self { id, sealed: SealedMaterial(Arc::default()) }
    }
}
