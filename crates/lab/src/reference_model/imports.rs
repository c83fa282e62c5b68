//! The model's requests that import and delete key material.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_crypto::wrap_for_import;
use keyrum_types::KeyState::*;
use keyrum_types::Operation::*;
use keyrum_types::WrappingAlgorithm;
use serde_json::{Value, json};

use super::expectation::{Errors, date, text};
use super::indexes::KeyIndex;
use super::key::{INVALID_STATE, Key, UNSUPPORTED, VALIDATION, Version};
use super::{DAY_MS, HOUR_MS, Model, Step};

const ALGORITHM: WrappingAlgorithm = WrappingAlgorithm::RsaesOaepSha256;
const NEW: &str = "NEW_KEY_MATERIAL";
const EXISTING: &str = "EXISTING_KEY_MATERIAL";
const INCORRECT: &str = "IncorrectKeyMaterialException";

// The chances of `draw_import` that keep a request valid.

/// The chance of importing a version whose material is missing, if there is one.
const MISSING_VERSION_PERCENT: u64 = 80;
const EXPIRY_PERCENT: u64 = 55;

// The chances that can make it invalid. `Key::check_import` and `Model::import` predict the errors.

/// The chance of sending a `KeyMaterialId`, which is invalid with new material.
const MATERIAL_ID_PERCENT: u64 = 25;
/// The chance that this is the imported version's ID. Otherwise it is the first version's, which may be wrong.
const FITTING_MATERIAL_ID_PERCENT: u64 = 75;
/// The chance of an `ImportType` that fits the material. Otherwise it is any, which may be wrong.
const FITTING_TYPE_PERCENT: u64 = 85;
/// The chance that an expiry is in the past, which is always invalid.
const PAST_EXPIRY_PERCENT: u64 = 4;
/// The chance of a description, which is invalid for a replica.
const DESCRIPTION_PERCENT: u64 = 25;
/// The times until an expiry in the future. Only the last is invalid, because it exceeds 365 days.
const LIFETIMES_MS: [u64; 6] = [2 * HOUR_MS, 3 * HOUR_MS, 5 * HOUR_MS, 9 * DAY_MS, 364 * DAY_MS, 366 * DAY_MS];

/// The options of ImportKeyMaterial.
struct Import {
    fill_byte: u8,
    import_type: Option<&'static str>,
    material_id: Option<String>,
    expires: Option<u64>,
    description: Option<String>,
}

impl Key {
    fn imported_version(&self, fill_byte: u8) -> Option<&Version> {
        self.versions.iter().chain(&self.pending).find(|version| version.fill_byte == fill_byte)
    }

    /// Adds the errors of an import that follow from the key's material.
    fn check_import(&self, import: &Import, errors: &mut Errors) {
        let known = self.imported_version(import.fill_byte);
        let is_new = import.import_type.map_or(self.versions.is_empty(), |import_type| import_type == NEW);
        let names_other = import.material_id.as_ref().is_some_and(|id| known.is_none_or(|known| known.id != *id));
        errors
            .when(is_new == known.is_some() || names_other, INCORRECT)
            .when(is_new && self.pending.is_some() || self.is_pending_deletion(), INVALID_STATE)
            .when(import.import_type == Some(NEW) && (self.is_replica || import.material_id.is_some()), VALIDATION)
            .when(self.is_replica && import.description.is_some(), VALIDATION);
    }
}

#[derive(Clone, Copy)]
enum MaterialChange {
    Delete,
    Rotate,
    Import,
}

const CHANGE_WEIGHTS: &[(MaterialChange, u64)] =
    &[(MaterialChange::Delete, 20), (MaterialChange::Rotate, 15), (MaterialChange::Import, 65)];

impl Model {
    /// Makes one random change to imported material.
    pub(super) async fn change_imports(&mut self) -> Step {
        let lacks_material = |key: &Key| key.versions.iter().chain(&key.pending).any(|version| version.is_missing);
        let prefers_lacking = self.rng.percent(50) && self.keys.iter().any(|key| key.exists() && lacks_material(key));
        let key = self.pick_key(|key| key.is_imported && (!prefers_lacking || lacks_material(key)));

        match self.rng.weighted(CHANGE_WEIGHTS) {
            MaterialChange::Delete => self.delete_material(key).await?,
            MaterialChange::Rotate => return self.rotate(key, 1).await,
            MaterialChange::Import => self.import(key).await?,
        }
        self.check_family(key).await
    }

    /// Gets a wrapping key and an import token, if the seed can afford them.
    async fn fetch_parameters(&mut self, key: KeyIndex) -> Step {
        let input = json!({ "WrappingAlgorithm": ALGORITHM.to_string(), "WrappingKeySpec": "RSA_2048" });
        let mut request = self.root_request(key, GetParametersForImport, input);
        let target = &self.keys[key];
        request.errors.when(!target.is_imported, UNSUPPORTED).when(target.is_pending_deletion(), INVALID_STATE);
        if (request.errors.must_fail() || self.wrapping_keys_left > 0)
            && let Some(response) = self.send(request).await?
        {
            self.wrapping_keys_left -= 1;
            let expected = json!({ "KeyId": self.keys[key].arn(), "ParametersValidTo": date(self.now() + DAY_MS) });
            self.check(&response, &expected)?;
            self.keys[key].import_parameters = Some(response);
        }
        Ok(())
    }

    /// Usually draws an import that succeeds: of material that the key lacks or has, or of new material.
    fn draw_import(&mut self, key: KeyIndex) -> Import {
        let now = self.now();
        let target = &self.keys[key];
        let rng = &mut self.rng;

        // Choose the material. A `version` of `None` stands for new material.
        let known = Vec::from_iter(target.versions.iter().chain(&target.pending));
        let version = match known.iter().copied().find(|version| version.is_missing) {
            Some(missing) if rng.percent(MISSING_VERSION_PERCENT) => Some(missing),
            _ => known.get(rng.index(known.len() + 1)).copied(),
        };
        let new_byte = known.iter().map(|version| version.fill_byte).max().unwrap_or(0) + 1;
        let fill_byte = version.map_or(new_byte, |version| version.fill_byte);

        // Draw the values that the options would have.
        let fitting_type = if version.is_some() { rng.pick(&[None, Some(EXISTING)]) } else { Some(NEW) };
        let named = if rng.percent(FITTING_MATERIAL_ID_PERCENT) { version } else { known.first().copied() };
        let expiry = if rng.percent(PAST_EXPIRY_PERCENT) { now - HOUR_MS } else { now + rng.pick(&LIFETIMES_MS) };

        // Choose the options to send.
        let import_type =
            if rng.percent(FITTING_TYPE_PERCENT) { fitting_type } else { rng.pick(&[None, Some(NEW), Some(EXISTING)]) };
        let material_id = match named {
            Some(version) if rng.percent(MATERIAL_ID_PERCENT) => Some(version.id.clone()),
            _ => None,
        };
        let expires = if rng.percent(EXPIRY_PERCENT) { Some(expiry) } else { None };
        let description =
            if rng.percent(DESCRIPTION_PERCENT) { Some(format!("import {}", rng.below(100))) } else { None };
        Import { fill_byte, import_type, material_id, expires, description }
    }

    async fn import(&mut self, key: KeyIndex) -> Step {
        const RENEW_EXPIRED_TOKEN_PERCENT: u64 = 60;
        const TOKEN_OF_LAST_KEY_PERCENT: u64 = 5;
        const EXPLICIT_MODEL_PERCENT: u64 = 50;

        let now = self.now();
        let has_expired = |parameters: &Value| parameters["ParametersValidTo"].as_f64() < date(now).as_f64();
        let old_parameters = self.keys[key].import_parameters.as_ref();
        if old_parameters.is_none_or(|old| has_expired(old) && self.rng.percent(RENEW_EXPIRED_TOKEN_PERCENT)) {
            self.fetch_parameters(key).await?;
        }
        let last_with_token = self.keys_where(|other| other.import_parameters.is_some()).pop();
        let token_owner = match last_with_token {
            Some(other) if self.rng.percent(TOKEN_OF_LAST_KEY_PERCENT) => other,
            _ => key,
        };
        let Some(parameters) = self.keys[token_owner].import_parameters.clone() else { return Ok(()) };

        let import = self.draw_import(key);
        let public_key = STANDARD.decode(text(&parameters["PublicKey"])).unwrap_or_default();
        let wrapped = wrap_for_import(&public_key, ALGORITHM, &[import.fill_byte; 32], &*self.entropy);
        let wrapped = wrapped.map_err(|_| self.finding("the wrapping key is invalid"))?;
        let explicit_model = self.rng.percent(EXPLICIT_MODEL_PERCENT).then_some("KEY_MATERIAL_EXPIRES");
        let input = json!({
            "ImportToken": parameters["ImportToken"],
            "EncryptedKeyMaterial": STANDARD.encode(wrapped),
            "ImportType": import.import_type,
            "KeyMaterialId": import.material_id,
            "KeyMaterialDescription": import.description,
            "ValidTo": import.expires.map(date),
            "ExpirationModel": import.expires.map_or(Some("KEY_MATERIAL_DOES_NOT_EXPIRE"), |_| explicit_model),
        });

        let mut request = self.admin_request(key, ImportKeyMaterial, input);
        self.keys[key].check_import(&import, &mut request.errors);
        request
            .errors
            .when(!self.keys[key].is_imported, UNSUPPORTED)
            .when(import.expires.is_some_and(|at| !(now..now + 365 * DAY_MS).contains(&at)), VALIDATION)
            .when(has_expired(&parameters), "ExpiredImportTokenException")
            .when(token_owner != key, "InvalidImportTokenException")
            // The version of the domain key that protects a token can be destroyed once the token has expired.
            .tolerate(has_expired(&parameters), "InvalidImportTokenException");
        let Some(response) = self.send(request).await? else { return Ok(()) };

        let known = self.keys[key].imported_version(import.fill_byte);
        let id = known.map_or_else(|| text(&response["KeyMaterialId"]), |version| version.id.clone());
        self.check(&response, &json!({ "KeyId": self.keys[key].arn(), "KeyMaterialId": id }))?;
        self.record_import(key, id, &import);
        Ok(())
    }

    /// Every member learns of the version and its description, but only `key` gets the bytes and their expiry.
    fn record_import(&mut self, key: KeyIndex, id: String, import: &Import) {
        let new = Version { id, fill_byte: import.fill_byte, is_missing: true, ..Version::default() };
        for index in self.family(key) {
            let member = &mut self.keys[index];
            if member.versions.is_empty() {
                member.versions.push(new.clone());
            } else if member.imported_version(import.fill_byte).is_none() {
                member.pending = Some(new.clone());
            }

            for version in member.versions.iter_mut().chain(&mut member.pending).filter(|version| version.id == new.id)
            {
                version.description = import.description.clone().or(version.description.take());
                if index == key {
                    version.is_missing = false;
                    version.expires = import.expires;
                }
            }
        }

        if self.keys[key].has_all_material() {
            self.keys[key].state = Some(Enabled);
        }
    }

    async fn delete_material(&mut self, key: KeyIndex) -> Step {
        let target = &self.keys[key];
        let known = Vec::from_iter(target.versions.iter().chain(&target.pending).map(|version| version.id.clone()));
        let is_unknown = self.rng.percent(5);
        let named = if is_unknown { Some("0".repeat(64)) } else { known.get(self.rng.index(known.len() + 1)).cloned() };
        let id = named.clone().or(target.versions.last().map(|current| current.id.clone()));

        let mut request = self.admin_request(key, DeleteImportedKeyMaterial, json!({ "KeyMaterialId": named }));
        request.errors.when(!self.keys[key].is_imported, UNSUPPORTED).when(is_unknown, VALIDATION);
        let Some(response) = self.send(request).await? else { return Ok(()) };
        self.check(&response, &json!({ "KeyId": self.keys[key].arn(), "KeyMaterialId": id }))?;

        let is_named = |version: &&mut Version| Some(&version.id) == id.as_ref();
        let target = &mut self.keys[key];
        if let Some(version) = target.versions.iter_mut().find(is_named) {
            version.is_missing = true;
            version.expires = None;
            target.lose_material();
        } else if target.is_replica
            && let Some(pending) = &mut target.pending
        {
            pending.is_missing = true;
            pending.expires = None;
        } else {
            // The primary drops a pending version for all members.
            for member in self.family(key) {
                self.keys[member].pending = None;
            }
        }
        Ok(())
    }
}
