//! The terms, details and expiry dates of a key's imported material.

use std::collections::BTreeMap;

use keyrum_types::{ImportType, MaterialId, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::records::key::{Key, NewMaterial};

/// What a caller says about material to import.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportTerms {
    /// Whether it is new; `None` for what fits: new if nothing was ever imported.
    pub import_type: Option<ImportType>,
    /// Which version it must be; `None` for whichever it is.
    pub named: Option<MaterialId>,
    /// When it is deleted again, by the Region's clock; `None` for never.
    pub expires: Option<UnixMillis>,
    /// At most 256 characters; `None` to keep what there is.
    pub description: Option<String>,
}

/// What is known of a key's imported material beside its bytes. A key has it from the first import
/// until it is deleted.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Imports {
    /// Of each version.
    pub details: BTreeMap<MaterialId, ImportDetails>,
    /// The version that waits to be rotated to, or that a family is being rotated to. Without bytes
    /// where it was not imported yet into a member of a family, or was deleted there.
    pub pending: Option<NewMaterial>,
}

/// What was said about one version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportDetails {
    /// When it is deleted, by the Region's clock. `None` for never. Of a version that is not there: when it
    /// expired, or `None` if a caller deleted it or never brought it.
    pub expires: Option<UnixMillis>,
    /// At most 256 characters.
    pub description: Option<String>,
}

/// When the first of a key's versions expires; `None` while none will. What waits to be rotated to
/// outlives its date.
pub(crate) fn due_date(key: &Key, imports: &Imports) -> Option<UnixMillis> {
    expiries(key, imports).map(|(_, date)| date).min()
}

pub(crate) fn expiries<'s>(
    key: &'s Key,
    imports: &'s Imports,
) -> impl Iterator<Item = (MaterialId, UnixMillis)> + use<'s> {
    let here = key.materials.iter().filter(|material| material.is_here());
    here.filter_map(|material| Some((material.id, imports.details.get(&material.id)?.expires?)))
}
