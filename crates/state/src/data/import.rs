//! The parameters, details and expiry dates of a key's imported material.

use std::collections::BTreeMap;

use keyrum_types::{ImportType, MaterialId, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::data::key::{Key, MaterialVersion};

/// The parameters of an ImportKeyMaterial request, apart from the key and the material.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportTerms {
    /// Whether the material is new or a reimport. `None` means new for a key's first import, and a reimport otherwise.
    pub import_type: Option<ImportType>,
    /// The ID that the material must have, or `None` to accept any version of the key.
    pub material_id: Option<MaterialId>,
    /// When the material expires, by the Region's clock, or `None` if it does not.
    pub expires: Option<UnixMillis>,
    /// The material's description, at most 256 characters. `None` keeps the existing description.
    pub description: Option<String>,
}

/// The details of a key's imported material, and its pending version. A key has this row from its first import until it
/// is deleted.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Imports {
    /// The expiry date and description of each version.
    pub details: BTreeMap<MaterialId, ImportDetails>,
    /// The version that is pending rotation, or that a multi-Region key is being rotated to. For a multi-Region key, it
    /// has no bytes if it has not been imported in this Region yet or was deleted here.
    pub pending: Option<MaterialVersion>,
}

/// The expiry date and description of one version of imported material.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportDetails {
    /// When the version expires, by the Region's clock, or `None` if it does not. For a version without bytes, this is
    /// when it expired, or `None` if a caller deleted it or never imported it.
    pub expires: Option<UnixMillis>,
    /// The description, at most 256 characters.
    pub description: Option<String>,
}

/// Returns the earliest expiry date of a key's versions, or `None` if none will expire. A pending version does not
/// expire until the key is rotated to it.
pub(crate) fn due_date(key: &Key, imports: &Imports) -> Option<UnixMillis> {
    expiries(key, imports).map(|(_, date)| date).min()
}

/// Returns the expiry date of each of the key's versions that has both bytes and such a date.
pub(crate) fn expiries<'s>(
    key: &'s Key,
    imports: &'s Imports,
) -> impl Iterator<Item = (MaterialId, UnixMillis)> + use<'s> {
    let with_bytes = key.materials.iter().filter(|material| material.has_bytes());
    with_bytes.filter_map(|material| Some((material.id, imports.details.get(&material.id)?.expires?)))
}
