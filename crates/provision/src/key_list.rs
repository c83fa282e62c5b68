//! Reads a *key list*: a seed file in YAML that describes keys, their aliases and their key material.
//!
//! It is either in Keyrum's format (with `keys:`) or in that of local-kms, another KMS emulator (with `Keys:`).
//! `keyrum_format` and `local_kms_format` parse their keys as raw text, and this module validates those.

use std::collections::BTreeMap;
use std::path::Path;

use keyrum_control::date_time::parse_date_time;
use keyrum_service::{CUSTOM_MATERIAL_TAG, KeySeed, RegionalSettings, RotationSeed};
use keyrum_state::KeyRef;
use keyrum_types::{AliasName, KeyId, KeySpec, KeyUsage, Origin, Region, RotationDays, text};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

use self::raw::{RawKey, RawReplica, RawRotation};
use crate::defaults::SeedDefaults;
use crate::description::{DescribedKey, symmetric_seed};
use crate::position::Position;
use crate::yaml::{LineError, parse_yaml};

mod keyrum_format;
mod local_kms_format;
mod material;
mod raw;

/// The top-level fields of a seed file, which identify its format.
#[derive(Default, Deserialize)]
struct TopLevelFields {
    keys: Option<IgnoredAny>,
    #[serde(rename = "Keys", default, deserialize_with = "is_present")]
    has_local_kms_keys: bool,
    #[serde(rename = "Aliases", default, deserialize_with = "is_present")]
    has_local_kms_aliases: bool,
}

impl TopLevelFields {
    fn is_local_kms(&self) -> bool {
        self.has_local_kms_keys || self.has_local_kms_aliases
    }
}

/// Deserializes any field as `true`, so that a field counts as present even if it has no value.
fn is_present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Option::<IgnoredAny>::deserialize(deserializer).map(|_| true)
}

/// Returns whether a text is a seed file in the format of local-kms.
pub(crate) fn is_local_kms(text: &str) -> bool {
    may_be_local_kms(text) && parse_yaml::<TopLevelFields>(text).is_ok_and(|fields| fields.is_local_kms())
}

/// Returns whether a text has a field name of local-kms anywhere. Parsing a large file to find out takes seconds.
fn may_be_local_kms(text: &str) -> bool {
    text.contains("Keys") || text.contains("Aliases")
}

/// Returns whether `keys` has a value, even `[]`. A file that was cut off after that name has none.
pub(crate) fn has_list(text: &str) -> bool {
    parse_yaml::<TopLevelFields>(text).is_ok_and(|fields| fields.keys.is_some())
}

/// Parses a seed file in either format, and validates its keys. Appends warnings to `skipped`.
pub(crate) fn parse(
    file: &Path,
    text: &str,
    defaults: &SeedDefaults<'_>,
    skipped: &mut Vec<LineError>,
) -> Result<Vec<DescribedKey>, LineError> {
    if text::is_blank(text) {
        return Ok(Vec::new());
    }

    let fields = if may_be_local_kms(text) { parse_yaml(text)? } else { TopLevelFields::default() };
    let entries = match (fields.keys.is_some(), fields.is_local_kms()) {
        (_, false) => keyrum_format::entries(text)?,
        (false, true) => local_kms_format::entries(text, skipped)?,
        (true, true) => {
            return Err(LineError(
                1,
                "the file mixes Keyrum's format (`keys`) with the format of local-kms (`Keys`, `Aliases`)".to_owned(),
            ));
        }
    };
    entries.into_iter().map(|entry| validate_key(file, entry, defaults)).collect()
}

/// Validates one entry, and fills in its defaults.
fn validate_key(file: &Path, entry: RawKey, defaults: &SeedDefaults<'_>) -> Result<DescribedKey, LineError> {
    let validator = KeyValidator { line: entry.line, id: &entry.id, field_name: entry.field_name, defaults };
    let region = match &entry.region {
        None => defaults.region.clone(),
        Some(text) => validator.region("region", text)?,
    };
    let key = validator.key_ref(entry.account.as_deref())?;

    // Determine the origin, spec, material and usage. Without a `spec` field, the material selects the spec.
    let origin = validator.origin(entry.origin.as_deref())?;
    let candidate_specs = match entry.spec.as_deref() {
        None => entry.candidate_specs.to_vec(),
        Some(text) => vec![validator.spec(text)?],
    };
    let partition = region.partition();
    let (spec, materials) = material::decode_versions(&candidate_specs, partition, entry.material)
        .map_err(|problem| validator.field_error("material", &problem))?;
    let usage = validator.usage(spec, entry.usage.as_deref())?;

    // Only a key that can rotate may have several versions of material, or a rotation schedule.
    let can_rotate = spec == KeySpec::SymmetricDefault && origin != Origin::External;
    if materials.len() > 1 && !can_rotate {
        let problem = "has several versions, but only keys with spec SYMMETRIC_DEFAULT and origin AWS_KMS \
                       can have more than one";
        return Err(validator.field_error("material", problem));
    }
    if entry.rotation.is_some() && !can_rotate {
        let problem = "applies only to keys with spec SYMMETRIC_DEFAULT and origin AWS_KMS";
        return Err(validator.field_error("rotation", problem));
    }

    // Validate the settings in the key's own Region, and those of its replicas.
    if !entry.replicas.is_empty() && !key.id.is_multi_region() {
        let problem = "applies only to multi-Region keys, whose ID begins with mrk-";
        return Err(validator.field_error("replicas", problem));
    }
    let settings = RegionalSettings {
        description: entry.description,
        policy: entry.policy,
        tags: entry.tags,
        aliases: validator.aliases(&entry.aliases)?,
        is_deployed: false,
    };
    let replicas = validator.replicas(entry.replicas, &region, &settings)?;
    let rotation = entry.rotation.map(|rotation| validator.rotation(rotation)).transpose()?;

    let seed = KeySeed { spec, usage, origin, materials, rotation, settings, replicas, ..symmetric_seed(region, key) };
    Ok(DescribedKey { at: Position::new(file, entry.line), seed })
}

/// Parses and validates the fields of one key. Each error names the key, its line and the field.
struct KeyValidator<'a> {
    line: u64,
    id: &'a str,
    field_name: fn(&'static str) -> &'static str,
    defaults: &'a SeedDefaults<'a>,
}

impl KeyValidator<'_> {
    fn field_error(&self, field: &'static str, problem: &str) -> LineError {
        let field = (self.field_name)(field);
        LineError(self.line, format!("key {}: the field `{field}` {problem}", self.id))
    }

    fn region(&self, field: &'static str, text: &str) -> Result<Region, LineError> {
        self.defaults.admit(text).map_err(|reason| self.field_error(field, &format!("names {text}, which {reason}")))
    }

    /// Parses the key's account and ID.
    fn key_ref(&self, account: Option<&str>) -> Result<KeyRef, LineError> {
        let account = match account {
            None => self.defaults.account,
            Some(text) => text.parse().map_err(|_| self.field_error("account", "must have 12 digits, in quotes"))?,
        };
        let id: KeyId = self.id.parse().map_err(|_| {
            self.field_error("id", "must be a lowercase UUID, or mrk- followed by 32 hexadecimal digits")
        })?;
        Ok(KeyRef { account, id })
    }

    fn origin(&self, text: Option<&str>) -> Result<Origin, LineError> {
        let Some(text) = text else {
            return Ok(Origin::AwsKms);
        };
        Origin::from_name(text)
            .filter(|origin| matches!(origin, Origin::AwsKms | Origin::External))
            .ok_or_else(|| self.field_error("origin", "must be AWS_KMS or EXTERNAL"))
    }

    fn spec(&self, text: &str) -> Result<KeySpec, LineError> {
        KeySpec::from_name(text).ok_or_else(|| {
            let problem = format!("cannot be {text}, which is not a key spec");
            self.field_error("spec", &problem)
        })
    }

    /// Parses the usage, which may be omitted only if `spec` supports no other.
    fn usage(&self, spec: KeySpec, text: Option<&str>) -> Result<KeyUsage, LineError> {
        match text {
            None if spec.usages().len() > 1 => {
                let problem = format!("is required, because a {spec} key supports several usages");
                Err(self.field_error("usage", &problem))
            }
            None => Ok(*spec.usages().first().expect("every spec has a usage")),
            Some(text) => KeyUsage::from_name(text)
                .filter(|usage| spec.usages().contains(usage))
                .ok_or_else(|| self.field_error("usage", &format!("cannot be {text} for a {spec} key"))),
        }
    }

    fn rotation(&self, RawRotation { days, next }: RawRotation) -> Result<RotationSeed, LineError> {
        let period = days
            .map_or(Ok(RotationDays::DEFAULT), RotationDays::new)
            .map_err(|error| self.field_error("rotation", &format!("is invalid: {error}")))?;

        let date = |text: String| {
            let problem = format!("contains the invalid date {text} (expected a date such as 2027-01-31T12:00:00Z)");
            parse_date_time(&text).ok_or_else(|| self.field_error("rotation", &problem))
        };
        let next = next.map(date).transpose()?;
        Ok(RotationSeed { period, next })
    }

    fn aliases(&self, texts: &[String]) -> Result<Vec<AliasName>, LineError> {
        let parse_alias = |text: &String| {
            let problem = match AliasName::new(text) {
                Ok(name) if !name.is_aws_reserved() => return Ok(name),
                Ok(_) => format!("contains {text}, which is reserved for AWS managed keys"),
                Err(error) => format!("contains the invalid alias {text}: {error}"),
            };
            Err(self.field_error("aliases", &problem))
        };
        texts.iter().map(parse_alias).collect()
    }

    /// Validates the replicas of a key in `region`, and fills in their omitted fields from the key's `settings`.
    fn replicas(
        &self,
        entries: Vec<RawReplica>,
        region: &Region,
        settings: &RegionalSettings,
    ) -> Result<BTreeMap<Region, RegionalSettings>, LineError> {
        let mut replicas = BTreeMap::new();
        for replica in entries {
            let name = replica.region;
            if name == region.as_str() {
                return Err(self.field_error("replicas", "must not include the key's own Region"));
            }

            let replica = RegionalSettings {
                description: replica.description.unwrap_or_else(|| settings.description.clone()),
                policy: replica.policy.or_else(|| settings.policy.clone()),
                tags: replica.tags.unwrap_or_else(|| settings.tags.clone()),
                aliases: self.aliases(&replica.aliases)?,
                is_deployed: false,
            };
            if replica.tags.iter().any(|(tag, _)| tag == CUSTOM_MATERIAL_TAG) {
                let problem = format!(
                    "cannot have the tag {CUSTOM_MATERIAL_TAG}, because a replica has its primary key's material"
                );
                return Err(self.field_error("replicas", &problem));
            }

            if replicas.insert(self.region("replicas", &name)?, replica).is_some() {
                return Err(self.field_error("replicas", &format!("names {name} twice")));
            }
        }
        Ok(replicas)
    }
}

#[cfg(test)]
mod tests;
