//! The model of imported key material. Each version has a register that holds its expiry while it is imported, and
//! another for its description. This module also determines how an import or a deletion can change the key's state.

use std::collections::BTreeSet;

use keyrum_types::Operation::*;
use serde_json::Value;

use super::super::spec::{Effect, Spec, UNOBSERVED};
use super::call_fields::{array_field, is_complete_list, string_field, time_ms};
use super::history_index::Key;
use super::translator::Translator;
use super::{Property, Values};
use crate::experiment::Call;

/// Stands for the only version of a key that is not symmetric, to which the API gives no ID.
const UNNAMED_VERSION: &str = "only";

/// An import vanishes without a call if it expires, or if it waits for a rotation and the primary deletes it.
pub(super) fn spec(key: Key<'_>, values: &mut Values) -> Spec {
    let may_be_withdrawn = key.may_have_replicas() && !has_one_version(key);
    let imports = key.local_calls(ImportKeyMaterial).map(|call| &call.input);
    let vanishing = imports.filter(|input| may_be_withdrawn || may_expire(key, input));
    Spec::Register {
        initial: UNOBSERVED,
        vanishing: vanishing.map(|input| values.number(Some(&expiry(input)))).collect(),
    }
}

/// Returns the expiry in an ImportKeyMaterial request or in a response.
fn expiry(value: &Value) -> String {
    time_ms(&value["ValidTo"]).map_or("never".to_owned(), |ms| ms.to_string())
}

fn may_expire(key: Key<'_>, import: &Value) -> bool {
    !import["ValidTo"].is_null() && key.may_reach(&import["ValidTo"])
}

/// Returns whether the history shows that a key never had a second version.
fn has_one_version(key: Key<'_>) -> bool {
    let may_add_unseen_version =
        |call: &&Call| !call.outcome.is_definite() && call.input["ImportType"] == "NEW_KEY_MATERIAL";
    key.creation().is_some()
        && key.facts.versions.len() <= 1
        && !key.calls(ImportKeyMaterial).iter().any(may_add_unseen_version)
}

/// Returns whether a key may come to lack material without a call in its Region: an import expires, or the primary
/// rotates to a version that is not imported here.
pub(super) fn may_lose_material(key: Key<'_>) -> bool {
    let mut imports = key.local_calls(ImportKeyMaterial);
    key.creation().is_none()
        || imports.any(|call| may_expire(key, &call.input))
        || key.may_have_replicas() && !key.calls(RotateKeyOnDemand).is_empty()
}

/// Returns whether a key may lack another version than the one that ImportKeyMaterial returned.
pub(super) fn may_lack_other_version(key: Key<'_>, response: &Value) -> bool {
    let is_of_other_version = |deletion: &Call| {
        let deleted = deletion.outcome.response();
        deleted.is_none_or(|deleted| deleted["KeyMaterialId"] != response["KeyMaterialId"])
    };
    let mut deletions = key.local_calls(DeleteImportedKeyMaterial);
    !has_one_version(key) && (key.may_have_replicas() || may_lose_material(key) || deletions.any(is_of_other_version))
}

/// Returns the ID of the version that a key got with its first import, if the history shows it.
fn first_version(key: Key<'_>) -> Option<&str> {
    let created = key.creation()?.outcome.response()?;
    let (first, later) = key.calls(ImportKeyMaterial).split_first()?;
    let is_first = created["KeyMetadata"]["CurrentKeyMaterialId"].is_null()
        && later.iter().all(|call| first.ended_before(call.start_us));
    if !is_first {
        return None;
    }
    string_field(first.outcome.response()?, "KeyMaterialId")
}

/// Returns whether DeleteImportedKeyMaterial may name a version that has never been the current one.
pub(super) fn may_delete_pending_version(key: Key<'_>, deletion: &Call) -> bool {
    let Some(id) = string_field(&deletion.input, "KeyMaterialId") else {
        return false;
    };
    let used_since_us = key.regional.used_since_us.get(id);
    let was_used = used_since_us.is_some_and(|since_us| *since_us < deletion.start_us);
    !(has_one_version(key) || first_version(key) == Some(id) || was_used)
}

/// Returns the IDs of a key's known versions.
fn versions(key: Key<'_>) -> BTreeSet<&str> {
    if key.facts.versions.is_empty() { [UNNAMED_VERSION].into() } else { key.facts.versions.clone() }
}

impl Translator<'_> {
    /// Adds the writes of ImportKeyMaterial or DeleteImportedKeyMaterial. Without a response, a request may concern any
    /// version.
    pub(super) fn write_import(&mut self, key: Key<'_>) {
        let input = &self.call.input;
        let is_import = self.call.is(ImportKeyMaterial);
        let named = string_field(self.response, "KeyMaterialId").or_else(|| string_field(input, "KeyMaterialId"));
        if let Some(id) = named.filter(|id| is_import && first_version(key) == Some(id)) {
            self.import_first_version(key, id);
        }
        for id in named.map_or_else(|| versions(key), |id| [id].into()) {
            let expiry = is_import.then(|| expiry(input));
            self.write(key.object(Property::Import(id.to_owned())), expiry.as_deref());
            let property = Property::VersionDescription(id.to_owned());
            if let Some(description) = string_field(input, "KeyMaterialDescription") {
                let effect = self.write_of(Some(description));
                self.add_shared(key, property, effect);
            } else if !is_import && may_delete_pending_version(key, self.call) {
                // A pending version is forgotten together with its description.
                self.add_shared(key, property, Effect::UNKNOWN_WRITE);
            }
        }
    }

    /// Adds that a key in the state `PendingImport` lacked its material. The key's state alone cannot show that this
    /// is stale, if an earlier import may expire.
    pub(super) fn read_missing_material(&mut self, key: Key<'_>) {
        match versions(key).first() {
            _ if !may_lose_material(key) => {}
            Some(id) if has_one_version(key) => self.read(key.object(Property::Import((*id).to_owned())), None),
            _ => self.skip("PendingImport"),
        }
    }

    /// Adds the read of the expiry in DescribeKey, which reports the earliest of all versions, and none while the key
    /// lacks a version.
    pub(super) fn read_expiry(&mut self, key: Key<'_>) {
        let metadata = &self.response["KeyMetadata"];
        let is_imported = !metadata["ExpirationModel"].is_null();
        let id = match string_field(metadata, "CurrentKeyMaterialId") {
            _ if !key.facts.is_imported => return,
            Some(id) if key.creation().is_some() && key.calls(RotateKeyOnDemand).is_empty() => id,
            None if key.facts.versions.is_empty() => UNNAMED_VERSION,
            _ if is_imported => return self.skip("ValidTo"),
            _ => return,
        };
        // A response without an expiry may be due to an import that the history does not show.
        if is_imported || !may_lose_material(key) {
            let expiry = is_imported.then(|| expiry(metadata));
            self.read(key.object(Property::Import(id.to_owned())), expiry.as_deref());
        }
    }

    /// Adds the reads of ListKeyRotations for a key with imported material.
    pub(super) fn read_imports(&mut self, key: Key<'_>) {
        if !key.facts.is_imported {
            return;
        }

        let listed = array_field(self.response, "Rotations");
        let lists_all =
            self.call.input["IncludeKeyMaterial"] == "ALL_KEY_MATERIAL" && is_complete_list(self.call, self.response);
        for id in &key.facts.versions {
            let import = key.object(Property::Import((*id).to_owned()));
            match listed.iter().find(|entry| entry["KeyMaterialId"] == *id) {
                Some(entry) => {
                    let expiry = (entry["ImportState"] == "IMPORTED").then(|| expiry(entry));
                    // Expired material is still listed as imported, even after a request to delete it.
                    if may_expire(key, entry) {
                        self.skip("ValidTo");
                    } else {
                        self.read(import, expiry.as_deref());
                    }
                    let description = Property::VersionDescription((*id).to_owned());
                    let value = string_field(entry, "KeyMaterialDescription");
                    self.read(key.object(description), value);
                }
                None if lists_all => self.read(import, None),
                None => {}
            }
        }
    }
}
