//! The model of a key in one Region, and the responses that describe it.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use keyrum_types::KeyState::{self, *};
use keyrum_types::Region;
use serde_json::{Value, json};

use super::expectation::{Errors, date};
use super::indexes::{KeyIndex, RegionIndex};
use super::statement::Statement;
use super::{ACCOUNT, PUNCTUAL_ROTATION_MS};

/// An encryption context.
pub(super) type Context = BTreeMap<&'static str, &'static str>;

pub(super) const INVALID_STATE: &str = "KMSInvalidStateException";
pub(super) const NOT_FOUND: &str = "NotFoundException";
pub(super) const UNSUPPORTED: &str = "UnsupportedOperationException";
pub(super) const VALIDATION: &str = "ValidationException";

/// A key's spec and usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyType {
    Symmetric,
    Mac,
    Signing,
    Agreement,
    Encapsulation,
}

impl KeyType {
    pub(super) fn spec_and_usage(self) -> (&'static str, &'static str) {
        match self {
            Self::Symmetric => ("SYMMETRIC_DEFAULT", "ENCRYPT_DECRYPT"),
            Self::Mac => ("HMAC_384", "GENERATE_VERIFY_MAC"),
            Self::Signing => ("ECC_NIST_P256", "SIGN_VERIFY"),
            Self::Agreement => ("ECC_NIST_P256", "KEY_AGREEMENT"),
            Self::Encapsulation => ("ML_KEM_512", "ENCAPSULATE_DECAPSULATE"),
        }
    }
}

/// A version of a symmetric key's material.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) id: String,
    pub(super) rotation: Option<Rotation>,
    /// The byte that imported material repeats.
    pub(super) fill_byte: u8,
    /// Whether imported material is absent from this Region.
    pub(super) is_missing: bool,
    /// When imported material expires or has expired.
    pub(super) expires: Option<u64>,
    pub(super) description: Option<String>,
}

/// The rotation that made a version current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rotation {
    pub(super) at: u64,
    pub(super) kind: RotationType,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RotationType {
    Automatic,
    OnDemand,
}

impl RotationType {
    fn name(self) -> &'static str {
        match self {
            Self::Automatic => "AUTOMATIC",
            Self::OnDemand => "ON_DEMAND",
        }
    }
}

/// The settings of automatic rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Schedule {
    pub(super) days: u64,
    pub(super) next: u64,
}

/// A key. The members of a multi-Region key have the same `id`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) region: RegionIndex,
    pub(super) region_name: Region,
    pub(super) id: String,
    pub(super) key_type: KeyType,
    pub(super) is_imported: bool,
    pub(super) is_replica: bool,
    pub(super) created: u64,
    /// The key's state, or `None` once it is deleted.
    pub(super) state: Option<KeyState>,
    /// The waiting period in days and its end. Both are valid only in the states that have them.
    pub(super) wait_days: u64,
    pub(super) deletion: u64,

    pub(super) description: String,
    pub(super) tags: BTreeMap<String, String>,
    pub(super) policy: Vec<Statement>,

    pub(super) schedule: Option<Schedule>,
    /// The permanent versions. The last one is current.
    pub(super) versions: Vec<Version>,
    /// The imported version that awaits a rotation.
    pub(super) pending: Option<Version>,
    /// The response of GetParametersForImport.
    pub(super) import_parameters: Option<Value>,
}

impl Index<KeyIndex> for Vec<Key> {
    type Output = Key;

    fn index(&self, index: KeyIndex) -> &Key {
        &self[index.0]
    }
}

impl IndexMut<KeyIndex> for Vec<Key> {
    fn index_mut(&mut self, index: KeyIndex) -> &mut Key {
        &mut self[index.0]
    }
}

impl Key {
    pub(super) fn arn(&self) -> String {
        format!("{}:key/{}", arn_prefix(&self.region_name), self.id)
    }

    pub(super) fn exists(&self) -> bool {
        self.state.is_some()
    }

    pub(super) fn is_multi_region(&self) -> bool {
        self.id.starts_with("mrk-")
    }

    pub(super) fn is_symmetric(&self) -> bool {
        self.key_type == KeyType::Symmetric
    }

    pub(super) fn is_pending_deletion(&self) -> bool {
        matches!(self.state, Some(PendingDeletion | PendingReplicaDeletion))
    }

    pub(super) fn has_all_material(&self) -> bool {
        !self.is_imported || !self.versions.is_empty() && self.versions.iter().all(|version| !version.is_missing)
    }

    /// Makes a key wait for the material that it lacks, unless it waits for its deletion.
    pub(super) fn lose_material(&mut self) {
        if matches!(self.state, Some(Enabled | Disabled)) {
            self.state = Some(PendingImport);
        }
    }

    /// Adds the errors of an operation that needs an enabled key.
    pub(super) fn require_enabled(&self, errors: &mut Errors) {
        errors.when(self.state == Some(Disabled), "DisabledException");
        errors.when(self.is_pending_deletion() || matches!(self.state, Some(PendingImport | Creating)), INVALID_STATE);
    }

    /// Adds the errors of an operation that changes what a family shares. No member may do that during a move.
    pub(super) fn require_settled(&self, errors: &mut Errors) {
        self.require_enabled(errors.when(self.state == Some(Updating), INVALID_STATE));
    }

    /// Returns the times at which the key changes by itself, or would if it were enabled.
    pub(super) fn deadlines(&self) -> Vec<u64> {
        let mut deadlines = Vec::new();
        if self.state == Some(PendingDeletion) {
            deadlines.push(self.deletion);
        }
        deadlines.extend(self.versions.iter().chain(&self.pending).filter_map(|version| version.expires));
        if let Some(Schedule { next, .. }) = self.schedule {
            deadlines.extend([next, next + PUNCTUAL_ROTATION_MS]);
        }
        let token_expiry = self.import_parameters.as_ref().and_then(|token| token["ParametersValidTo"].as_f64());
        deadlines.extend(token_expiry.map(|seconds| (seconds * 1000.0) as u64));
        if self.exists() { deadlines } else { Vec::new() }
    }

    /// Returns the key's `KeyMetadata`. `family` has all members of the key that exist, including this one.
    pub(super) fn metadata(&self, family: &[&Self]) -> Value {
        let (spec, usage) = self.key_type.spec_and_usage();
        let expiry = self.versions.iter().filter_map(|version| version.expires).min();
        let has_expiration = self.is_imported && self.has_all_material();
        let valid_to = if has_expiration { expiry.map(date) } else { None };
        let current = if self.state == Some(Creating) { None } else { self.versions.last() };
        json!({
            "AWSAccountId": ACCOUNT,
            "KeyId": self.id,
            "Arn": self.arn(),
            "CreationDate": date(self.created),
            "Description": self.description,
            "KeySpec": spec,
            "KeyUsage": usage,
            "KeyManager": "CUSTOMER",
            "Origin": if self.is_imported { "EXTERNAL" } else { "AWS_KMS" },
            "KeyState": self.state.map(KeyState::name),
            "Enabled": self.state == Some(Enabled),
            "DeletionDate": (self.state == Some(PendingDeletion)).then(|| date(self.deletion)),
            "PendingDeletionWindowInDays": (self.state == Some(PendingReplicaDeletion)).then_some(self.wait_days),
            "CurrentKeyMaterialId": current.map(|version| &version.id),
            "ExpirationModel": has_expiration.then(|| expiration_model(expiry)),
            "ValidTo": valid_to,
            "MultiRegion": self.is_multi_region(),
            "MultiRegionConfiguration": self.is_multi_region().then(|| self.family_configuration(family)),
        })
    }

    fn family_configuration(&self, family: &[&Self]) -> Value {
        let related = |key: &&Self| json!({ "Arn": key.arn(), "Region": key.region_name.as_str() });
        let mut replicas = Vec::from_iter(family.iter().copied().filter(|key| key.is_replica));
        replicas.sort_by_key(|key| key.arn());
        json!({
            "MultiRegionKeyType": if self.is_replica { "REPLICA" } else { "PRIMARY" },
            "PrimaryKey": family.iter().find(|key| !key.is_replica).map(related),
            "ReplicaKeys": Value::from_iter(replicas.iter().map(related)),
        })
    }

    /// Returns the response of GetKeyRotationStatus.
    pub(super) fn rotation_status(&self) -> Value {
        let schedule = if self.state == Some(PendingDeletion) { None } else { self.schedule };
        json!({
            "KeyId": self.arn(),
            "KeyRotationEnabled": schedule.is_some(),
            "RotationPeriodInDays": schedule.map(|schedule| schedule.days),
            "NextRotationDate": schedule.map(|schedule| date(schedule.next)),
        })
    }

    /// Returns the items of ListKeyRotations for all key material.
    pub(super) fn listed_versions(&self, family: &[&Self]) -> Vec<Value> {
        let is_awaited = family.iter().any(|key| key.pending.as_ref().is_some_and(|pending| pending.is_missing));
        let pending_state = if is_awaited { "PENDING_MULTI_REGION_IMPORT_AND_ROTATION" } else { "PENDING_ROTATION" };

        let versions = self.versions.iter().chain(&self.pending).zip(1..);
        Vec::from_iter(versions.map(|(version, number): (_, usize)| {
            // Expired material still counts as imported.
            let is_listed = self.is_imported && (!version.is_missing || version.expires.is_some());
            json!({
                "KeyId": self.arn(),
                "KeyMaterialId": version.id,
                "KeyMaterialState": match number.cmp(&self.versions.len()) {
                    std::cmp::Ordering::Less => "NON_CURRENT",
                    std::cmp::Ordering::Equal => "CURRENT",
                    std::cmp::Ordering::Greater => pending_state,
                },
                "RotationDate": version.rotation.map(|rotation| date(rotation.at)),
                "RotationType": version.rotation.map(|rotation| rotation.kind.name()),
                "KeyMaterialDescription": version.description,
                "ImportState": self.is_imported.then_some(if is_listed { "IMPORTED" } else { "PENDING_IMPORT" }),
                "ExpirationModel": is_listed.then(|| expiration_model(version.expires)),
                "ValidTo": version.expires.map(date),
            })
        }))
    }
}

/// Returns how the ARNs of the account's keys and aliases in a Region begin.
pub(super) fn arn_prefix(region: &Region) -> String {
    format!("arn:{}:kms:{region}:{ACCOUNT}", region.partition())
}

fn expiration_model(expires: Option<u64>) -> &'static str {
    if expires.is_some() { "KEY_MATERIAL_EXPIRES" } else { "KEY_MATERIAL_DOES_NOT_EXPIRE" }
}

/// Returns tags as the KMS API lists them.
pub(super) fn tag_list(tags: &BTreeMap<String, String>) -> Value {
    tags.iter().map(|(name, value)| json!({ "TagKey": name, "TagValue": value })).collect()
}
