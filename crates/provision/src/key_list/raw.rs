//! The form in which both formats of key list return their keys, before validation.

use keyrum_types::KeySpec;
use serde::{Deserialize, Deserializer};

use super::material;

/// A key as read from either file format, before validation.
pub(super) struct RawKey {
    pub(super) line: u64,
    /// Translates a field's name in Keyrum's format to the file's.
    pub(super) field_name: fn(&'static str) -> &'static str,
    pub(super) id: String,
    pub(super) region: Option<String>,
    pub(super) account: Option<String>,
    pub(super) spec: Option<String>,
    pub(super) usage: Option<String>,
    pub(super) origin: Option<String>,
    pub(super) description: String,
    pub(super) policy: Option<String>,
    pub(super) tags: Vec<(String, String)>,
    pub(super) material: Vec<material::EncodedMaterial>,
    /// The key specs that the material is tried against, in order, if the entry has no `spec`.
    pub(super) candidate_specs: &'static [KeySpec],
    pub(super) rotation: Option<RawRotation>,
    pub(super) aliases: Vec<String>,
    pub(super) replicas: Vec<RawReplica>,
}

/// A rotation schedule as read from the file, before validation.
pub(super) struct RawRotation {
    /// The period in days.
    pub(super) days: Option<i64>,
    /// The time of the next rotation.
    pub(super) next: Option<String>,
}

/// A replica as read from the file, before validation. A field that is `None` has the value of the key's field.
pub(super) struct RawReplica {
    pub(super) region: String,
    pub(super) description: Option<String>,
    pub(super) policy: Option<String>,
    pub(super) tags: Option<Vec<(String, String)>>,
    pub(super) aliases: Vec<String>,
}

/// Deserializes a field without a value as if it were absent.
pub(super) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}
