//! Reads the seed files of `--seed-file`, which describe keys, their aliases and their key material.
//!
//! A seed file is YAML, either in Keyrum's format (with `keys:`) or in that of local-kms, another KMS emulator (with
//! `Keys:`). It can also be a CloudFormation template or a `cdk.out` directory, which the `template` module translates.
//! In every format, a key becomes a [`KeySeed`], which describes the key with its aliases and replicas.
//!
//! Before any node starts, `sources` reads all files into one [`SeedFile`]. `keyrum_format` and `local_kms_format`
//! parse their keys as raw text. This module validates those, and checks that all keys could be created in an empty
//! Region. `apply` creates them once the cluster is running.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use keyrum_service::{CUSTOM_MATERIAL_TAG, KeySeed, RegionalSettings, RotationSeed, check_seeds};
use keyrum_state::KeyRef;
use keyrum_types::{AccountId, AliasName, KeyId, KeySpec, KeyUsage, Origin, Region, RotationDays, UnixMillis, text};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

use crate::first_use::FirstUsePolicy;
use apply::group_by_region;
pub use template::{Catalog, LoadedResource, LoadedStack, PolicyLines, Position};
use template::{StackContents, StackFiles};
use yaml::{LineError, parse_yaml};

mod apply;
mod keyrum_format;
mod local_kms_format;
mod material;
mod sources;
mod template;
mod yaml;

/// The contents of all seed files, validated as far as is possible without a running cluster.
pub struct SeedFile {
    /// The names of the files, separated by commas.
    file: PathBuf,
    keys: Vec<SeedFileKey>,
    /// The entries that were skipped with a warning.
    skipped: Vec<(Position, String)>,
    /// The identities and key policies of the templates, if there are any.
    stack_contents: Option<StackContents>,
    /// The file from which each stack was loaded.
    stack_files: StackFiles,
}

/// A validated key of a seed file, with its line number.
struct SeedFileKey {
    /// The file that defines the key, which may be a nested template.
    file: PathBuf,
    is_from_template: bool,
    line: u64,
    seed: KeySeed,
}

/// The default Region and account of a seed file's keys, and the Regions that the file may name.
pub struct SeedDefaults<'a> {
    /// The Region of keys that name none.
    pub region: &'a Region,
    /// The cluster's Regions.
    pub regions: &'a [Region],
    /// The rules for which other Regions the file may name.
    pub policy: &'a FirstUsePolicy,
    /// The account of keys that name none.
    pub account: AccountId,
    /// The names and values of `--seed-parameter`.
    pub parameters: &'a [(String, String)],
}

impl SeedDefaults<'_> {
    /// Resolves a Region, which must be in the cluster, or be allowed to start on first use.
    fn admit(&self, name: &str) -> Result<Region, &'static str> {
        match self.regions.iter().find(|region| region.as_str() == name) {
            Some(region) => Ok(region.clone()),
            None => self.policy.admit(name),
        }
    }
}

/// The reason why a seed file could not be read or applied.
#[derive(Debug, thiserror::Error)]
pub enum SeedFileError {
    /// The file cannot be read.
    #[error("cannot read the seed file {} ({cause}); nothing was started. Correct or remove its path in --seed-file, or in \
             the setting `seed_files`", file.display())]
    Unreadable {
        /// The seed file.
        file: PathBuf,
        /// The I/O error.
        cause: std::io::Error,
    },
    /// The file's contents are invalid.
    #[error("the seed file {}, {line}: {problem}; nothing was started. Correct the file and start again", file.display())]
    Invalid {
        /// The seed file.
        file: PathBuf,
        /// The line of the error.
        line: LineNumber,
        /// A description of the error, which never contains key material.
        problem: String,
    },
    /// The file conflicts with an existing key, or the Region would reject one of its keys.
    #[error("the seed file {}, {line}: {problem}; nothing was changed. Correct the file, or use another data \
             directory (--data or --ephemeral)", file.display())]
    Conflict {
        /// The seed file.
        file: PathBuf,
        /// The line of the key.
        line: LineNumber,
        /// A description of the conflict.
        problem: String,
    },
    /// The stacks conflict with those of earlier starts, or could not be recorded.
    #[error("cannot load the templates: {problem}")]
    Stacks {
        /// The cause and the next step.
        problem: String,
    },
    /// A key could not be created. The keys that were created before it are kept.
    #[error("the seed file {}, {line}: {cause}. The keys before this line were created and are kept; correct the file \
             if necessary, and start again", file.display())]
    CreationFailed {
        /// The seed file.
        file: PathBuf,
        /// The line of the key.
        line: LineNumber,
        /// The error message.
        cause: String,
    },
}

impl SeedFileError {
    /// Returns the message for a cluster that starts despite this error.
    pub fn as_warning(&self) -> String {
        match self {
            Self::Unreadable { file, cause } => {
                format!("ignoring the seed file {}, which cannot be read ({cause})", file.display())
            }
            Self::Invalid { file, line, problem } | Self::Conflict { file, line, problem } => {
                format!("ignoring the seed file {}, {line}: {problem}", file.display())
            }
            Self::Stacks { .. } => self.to_string(),
            Self::CreationFailed { file, line, cause } => {
                format!("ignoring the rest of the seed file {}, {line}: {cause}", file.display())
            }
        }
    }
}

/// A line number in a seed file, displayed as `line N`.
#[derive(Debug, Clone, Copy)]
pub struct LineNumber(u64);

impl fmt::Display for LineNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}", self.0)
    }
}

/// A key as read from either file format, before validation.
struct RawKey {
    line: u64,
    /// Translates a field's name in Keyrum's format to the file's.
    field_name: fn(&'static str) -> &'static str,
    id: String,
    region: Option<String>,
    account: Option<String>,
    spec: Option<String>,
    usage: Option<String>,
    origin: Option<String>,
    description: String,
    policy: Option<String>,
    tags: Vec<(String, String)>,
    material: Vec<material::EncodedMaterial>,
    /// The key specs that the material is tried against, in order, if the entry has no `spec`.
    candidate_specs: &'static [KeySpec],
    rotation: Option<RawRotation>,
    aliases: Vec<String>,
    replicas: Vec<RawReplica>,
}

/// A rotation schedule as read from the file, before validation.
struct RawRotation {
    /// The period in days.
    days: Option<i64>,
    /// The time of the next rotation.
    next: Option<String>,
}

/// A replica as read from the file, before validation. A field that is `None` has the value of the key's field.
struct RawReplica {
    region: String,
    description: Option<String>,
    policy: Option<String>,
    tags: Option<Vec<(String, String)>>,
    aliases: Vec<String>,
}

/// The top-level fields of a seed file, which identify its format.
#[derive(Deserialize)]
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

/// Returns whether a file is a seed file in the format of local-kms.
pub fn is_local_kms(file: &Path) -> bool {
    // Only regular files are inspected, because a pipe can be read only once.
    if file.is_file()
        && let Ok(bytes) = std::fs::read(file)
        && let Ok(text) = text::decode(&bytes)
        && let Ok(fields) = parse_yaml::<TopLevelFields>(&text)
    {
        return fields.is_local_kms();
    }
    false
}

impl SeedFile {
    /// Returns the Regions that the keys and their replicas are in.
    pub fn regions(&self) -> impl Iterator<Item = &Region> {
        self.keys.iter().flat_map(|key| key.seed.regions())
    }

    /// Returns the stacks of the templates, if there are any.
    pub fn catalog(&self) -> Option<&Catalog> {
        self.stack_contents.as_ref().map(|contents| &contents.catalog)
    }

    /// Returns the ID of each primary key that no file defines, with the position of its replica.
    pub fn assumed_primaries(&self) -> impl Iterator<Item = (keyrum_types::KeyId, Position)> {
        let is_defined = |wanted| self.keys.iter().any(|key| !key.seed.is_assumed && key.seed.key == wanted);
        self.keys
            .iter()
            .filter(move |key| key.seed.is_assumed && !is_defined(key.seed.key))
            .map(|key| (key.seed.key.id, Position { file: key.file.as_path().into(), line: key.line }))
    }

    /// Returns the warnings about skipped entries, irregular forms, and templates that AWS would reject. `is_declared`
    /// is whether the identity file has the user or role with an ARN.
    pub fn warnings(&self, is_declared: impl Fn(&str) -> bool) -> Vec<String> {
        let mut warnings = self.skipped.clone();
        if let Some(catalog) = self.catalog() {
            warnings.extend_from_slice(&catalog.warnings);
            for (arn, at) in catalog.unknown_principals.iter().filter(|(arn, _)| !is_declared(arn)) {
                let text = format!(
                    "no template defines the principal {arn}, so AWS would reject this policy unless it already exists; check its name and path"
                );
                warnings.push((at.clone(), text));
            }
        }

        // Anchors and nested stacks can repeat a line.
        let mut seen = BTreeSet::new();
        warnings
            .iter()
            .map(|(at, text)| format!("the seed file {at}: {text}"))
            .filter(|text| seen.insert(text.clone()))
            .collect()
    }
}

/// Deserializes a field without a value as if it were absent.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Parses a seed file in either format, and validates its keys. Appends warnings to `skipped`.
fn parse(
    file: &Path,
    text: &str,
    defaults: &SeedDefaults<'_>,
    skipped: &mut Vec<LineError>,
) -> Result<Vec<SeedFileKey>, LineError> {
    let is_blank = |line: &str| matches!(line.trim().split('#').next(), Some("" | "---"));
    if text.lines().all(is_blank) {
        skipped.push(LineError(1, "the file is empty, so no keys are seeded".to_owned()));
        return Ok(Vec::new());
    }

    let fields: TopLevelFields = parse_yaml(text)?;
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

/// Returns the first key whose ID or alias an earlier key has in the same Region, with the problem.
fn first_repeated(keys: &[SeedFileKey]) -> Option<(&SeedFileKey, String)> {
    let mut ids = BTreeSet::new();
    let mut aliases = BTreeSet::new();
    for key in keys {
        let key_ref = key.seed.key;
        for region in key.seed.regions() {
            if !ids.insert((region.clone(), key_ref)) {
                let mut problem = format!("key {} is defined twice for {region}", key_ref.id);
                if key_ref.id.is_multi_region() {
                    problem += &format!(
                        " (describe a replica in its primary key, as in `replicas: [{{region: {region}, aliases: [alias/app]}}]`)"
                    );
                }
                return Some((key, problem));
            }

            for alias in key.seed.aliases_in(region) {
                if !aliases.insert((region.clone(), key_ref.account, alias.clone())) {
                    let problem = format!("{alias} is assigned to two keys in {region}");
                    return Some((key, problem));
                }
            }
        }
    }
    None
}

/// As a dry run, creates each Region's keys in an empty state. Returns the error with the lowest line number.
fn first_rejected(keys: &[SeedFileKey]) -> Option<(&SeedFileKey, String)> {
    if let Some(repeated) = first_repeated(keys) {
        return Some(repeated);
    }

    let all = keys.iter().flat_map(|key| key.seed.regions().map(move |region| (region, key)));
    group_by_region(all)
        .into_iter()
        .filter_map(|group| check_seeds(group.region, &group.seeds).err().map(|error| group.rejected(error)))
        .min_by_key(|(key, _)| key.line)
}

/// Validates one entry, and fills in its defaults.
fn validate_key(file: &Path, entry: RawKey, defaults: &SeedDefaults<'_>) -> Result<SeedFileKey, LineError> {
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
    };
    let replicas = validator.replicas(entry.replicas, &region, &settings)?;
    let rotation = entry.rotation.map(|rotation| validator.rotation(rotation)).transpose()?;

    Ok(SeedFileKey {
        file: file.to_owned(),
        is_from_template: false,
        line: entry.line,
        seed: KeySeed { key, spec, usage, origin, materials, rotation, settings, replicas, region, is_assumed: false },
    })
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
            parse_date(&text).ok_or_else(|| self.field_error("rotation", &problem))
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

/// Parses an RFC 3339 time with any offset. A date without a time means midnight UTC.
fn parse_date(text: &str) -> Option<UnixMillis> {
    let text = text.trim();
    if !text.contains(['T', 't', ' ']) {
        return parse_date(&format!("{text}T00:00:00Z"));
    }

    // Search for the offset's sign only in the time, because the date contains hyphens.
    let time_at = "YYYY-MM-DDT".len();
    let (local, offset_ms) = match text.get(time_at..)?.rfind(['+', '-']) {
        None => (text.trim_end_matches(['Z', 'z']), 0),
        Some(at) => {
            let (local, offset) = text.split_at(time_at + at);
            let (hours, minutes) = offset[1..].split_once(':')?;
            let minutes = 60 * hours.parse::<i64>().ok()? + minutes.parse::<i64>().ok()?;
            let sign = if offset.starts_with('-') { -1 } else { 1 };
            (local, sign * minutes * 60_000)
        }
    };

    let time = humantime::parse_rfc3339_weak(local).ok()?;
    let since = time.duration_since(UNIX_EPOCH).ok()?.as_millis();
    let ms = i64::try_from(since).ok()?.checked_sub(offset_ms)?;
    Some(UnixMillis(ms.try_into().ok()?))
}

#[cfg(test)]
mod sources_tests;
#[cfg(test)]
mod tests;
