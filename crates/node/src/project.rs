//! Parses a *project file*, `keyrum.toml`, which describes a project's deployment once for every command and package.
//!
//! Commands find the file without being told, so it is only data: none of its keys runs code, opens a port or chooses a
//! place to write. Keep that true of every setting that is added to [`Deployment`].

mod failover;

use std::ffi::OsString;
use std::path::Path;

use clap::Args;
use keyrum_runtime::input_file::{self, SMALL_FILE_BYTES_MAX};
use keyrum_types::{similar_names, text};
use serde::Deserialize;
use serde_json::{Value, json};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

pub use self::failover::{FailoverSettings, parse_standby};
use crate::deployment::{DEPLOYMENT, Deployment, EMULATION, Emulation, flag, require_file};
use crate::digests::{self, Digests};
use crate::parse_errors::{locate, redact_string_value, simplify_message, split_table};
use crate::switch::Switch;
use crate::topology::line_of;

/// The byte offset and the description of a mistake in the file.
type Problem = (usize, String);

/// The contents of a project file.
#[derive(Debug, Clone, Default)]
pub struct ProjectFile {
    /// The settings of the deployment.
    pub settings: ProjectSettings,
    /// The table `[failover]`, if the file has one.
    pub failover: Option<FailoverSettings>,
    /// The file's own digest.
    pub digests: Digests,
}

/// The settings of a project file, or the flags or variables that override them.
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub struct ProjectSettings {
    /// The settings that topology and scenario files have too.
    #[command(flatten)]
    pub deployment: Deployment,
    /// The others.
    #[command(flatten)]
    pub switches: ProjectSwitches,
}

/// The switches of `keyrum dev` that a project file can set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Args, Deserialize)]
pub struct ProjectSwitches {
    /// Make code fail if it does not wait for a new replica, a move of the primary Region or an on-demand rotation
    /// [default: true]
    #[arg(long, switch(), help_heading = EMULATION)]
    pub require_waits: Option<bool>,
    /// Load the organization of the Terraform states in --seed-file, and enforce its policies [default: true]
    #[arg(long, switch(), help_heading = DEPLOYMENT)]
    pub load_organization: Option<bool>,
}

impl ProjectSwitches {
    const KEYS: [&str; 2] = ["require_waits", "load_organization"];

    /// Returns the key and value of each switch that is given.
    pub fn given(self) -> impl Iterator<Item = (&'static str, bool)> {
        let Self { require_waits, load_organization } = self;
        let switches = Self::KEYS.into_iter().zip([require_waits, load_organization]);
        switches.filter_map(|(key, is_on)| Some((key, is_on?)))
    }
}

impl From<Deployment> for ProjectSettings {
    fn from(deployment: Deployment) -> Self {
        Self { deployment, switches: ProjectSwitches::default() }
    }
}

impl ProjectFile {
    /// Reads and checks a project file. The paths in the result begin with the file's directory.
    pub fn read(file: &Path) -> Result<Self, String> {
        Self::read_with(file, |table| ProjectSettings::parse(table, file.parent().unwrap_or(file)))
    }

    /// Reads only the table `[failover]`. A running cluster no longer needs the seed files, which may be gone.
    pub fn read_failover(file: &Path) -> Result<Self, String> {
        Self::read_with(file, |_| Ok(ProjectSettings::default()))
    }

    fn read_with(
        file: &Path,
        parse_settings: impl Fn(&DeTable<'_>) -> Result<ProjectSettings, Problem>,
    ) -> Result<Self, String> {
        let name = file.display();
        let bytes = input_file::read(file, SMALL_FILE_BYTES_MAX).map_err(|cause| {
            format!("cannot read the project file {name}: {cause}; name another with --project, or pass --no-project")
        })?;
        let text = text::decode(&bytes)
            .and_then(text::normalize_line_ends)
            .map_err(|error| format!("{name}, line {}: {}", error.line, error.problem))?;
        let mut digests = Digests::new();
        digests::record(&mut digests, file, &bytes);

        let parse = || -> Result<_, Problem> {
            let mut table = DeTable::parse(&text).map_err(|error| locate(&error))?.into_inner();
            reject_unknown_keys(&table, &top_level_keys(), "a project file")?;
            let failover = table.remove(failover::TABLE).map(FailoverSettings::parse).transpose()?;
            Ok(Self { settings: parse_settings(&table)?, failover, digests })
        };
        parse().map_err(|(offset, problem)| {
            let line = line_of(&text, offset);
            format!("{name}, line {line}: {}", simplify_message(&redact_string_value(&problem), &text, line))
        })
    }
}

impl ProjectSettings {
    fn parse(original: &DeTable<'_>, directory: &Path) -> Result<Self, Problem> {
        for table in single_items(original) {
            Self::from_table(table, directory)?;
        }
        let Self { mut deployment, switches } = Self::from_table(original.clone(), directory)?;

        let at = |key, index, problem| (offset_of(original, key, index), problem);
        for (index, source) in deployment.seed_files.iter_mut().enumerate() {
            source.resolve_from(directory);
            require_file("seed_files", &source.path).map_err(|problem| at("seed_files", index, problem))?;
        }
        if let Some(file) = &mut deployment.identities {
            *file = directory.join(&file);
            require_file("identities", file).map_err(|problem| at("identities", 0, problem))?;
        }
        for (index, region) in deployment.regions.iter().enumerate() {
            if deployment.regions[..index].contains(region) {
                return Err(at("regions", index, format!("the Region {region} is listed twice")));
            }
        }
        if deployment.seed_files.is_empty() && !deployment.seed_parameters.is_empty() {
            return Err(at("seed_parameters", 0, "`seed_parameters` needs a template in `seed_files`".to_owned()));
        }
        Ok(Self { deployment, switches })
    }

    fn from_table(mut table: DeTable<'_>, directory: &Path) -> Result<Self, Problem> {
        let emulation = Emulation::take_checked_from(&mut table, directory)?;
        let switches = deserialize(split_table(&mut table, &ProjectSwitches::KEYS))?;
        Ok(Self { deployment: Deployment { emulation, ..deserialize(table)? }, switches })
    }

    /// Returns these settings, with those of `other` in the place of any that is not given. Lists are not merged.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        let switches = ProjectSwitches {
            require_waits: self.switches.require_waits.or(other.switches.require_waits),
            load_organization: self.switches.load_organization.or(other.switches.load_organization),
        };
        Self { deployment: self.deployment.or(other.deployment), switches }
    }

    /// Returns the key and value of each setting that is given.
    pub fn entries(&self) -> Vec<(String, Value)> {
        let mut entries = self.deployment.settings();
        entries.extend(self.switches.given().map(|(key, is_on)| (key.to_owned(), json!(is_on))));
        entries
    }

    /// Returns the flags of `keyrum dev` for the settings that are given, each as one `--NAME=VALUE`.
    pub fn flags(&self) -> Vec<OsString> {
        let mut flags = self.deployment.flags();
        flags.extend(self.switches.given().map(|(key, is_on)| flag(key, is_on.to_string())));
        flags
    }
}

fn deserialize<'i, T: Deserialize<'i>>(table: DeTable<'i>) -> Result<T, Problem> {
    T::deserialize(toml::Deserializer::from(Spanned::new(0..0, table))).map_err(|error| locate(&error))
}

/// Returns a table for each item of a list, in which the list has only that item and its position. serde reports an
/// invalid item at the start of its list, which may be many lines earlier.
fn single_items<'i>(table: &DeTable<'i>) -> Vec<DeTable<'i>> {
    let mut tables = Vec::new();
    for (key, value) in table {
        for item in value.get_ref().as_array().into_iter().flatten() {
            let list = DeValue::Array([item.clone()].into_iter().collect());
            tables.push(DeTable::from_iter([(key.clone(), Spanned::new(item.span(), list))]));
        }
    }
    tables
}

fn top_level_keys() -> Vec<String> {
    let mut keys = Vec::from(Deployment::KEYS.map(str::to_owned));
    keys.extend(Emulation::keys());
    keys.extend(ProjectSwitches::KEYS.map(str::to_owned));
    keys.push(failover::TABLE.to_owned());
    keys
}

/// Fails at the first key of a table that is not `known`. `subject` names the table in the message.
fn reject_unknown_keys(table: &DeTable<'_>, known: &[impl AsRef<str>], subject: &str) -> Result<(), Problem> {
    let known = Vec::from_iter(known.iter().map(AsRef::as_ref));
    let unknown = table.keys().filter(|key| !known.contains(&&**key.get_ref()));
    let Some(key) = unknown.min_by_key(|key| key.span().start) else {
        return Ok(());
    };
    let advice = match &similar_names(key.get_ref(), known.iter().copied())[..] {
        [] => format!("its keys are {}, and other settings are flags of the command", known.join(", ")),
        similar => format!("did you mean `{}`?", similar.join("` or `")),
    };
    Err((key.span().start, format!("{subject} has no key `{}`; {advice}", key.get_ref())))
}

/// Returns the position of a key's value, or of one item if the value is a list.
fn offset_of(table: &DeTable<'_>, key: &str, index: usize) -> usize {
    let value = table.get(key).and_then(|value| match value.get_ref() {
        DeValue::Array(items) => items.get(index),
        _ => Some(value),
    });
    value.map_or(0, |value| value.span().start)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> (tempfile::TempDir, Result<ProjectSettings, String>) {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in [("keyrum.toml", text), ("a.yaml", ""), ("env=test.yaml", "")] {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        let settings = ProjectFile::read(&directory.path().join("keyrum.toml")).map(|file| file.settings);
        (directory, settings)
    }

    /// Catches a path that is resolved from the working directory, or that loses its stack or Region.
    #[test]
    fn paths_are_relative_to_the_file() {
        let (directory, settings) = read(
            "seed_files = ['app@eu-west-1=a.yaml', 'env=test.yaml']\nidentities = 'a.yaml'\nattestation_root = 'a.yaml'",
        );
        let flags = settings.unwrap().flags().join(" ".as_ref());
        assert_eq!(
            flags.to_str().unwrap().replace(directory.path().to_str().unwrap(), "DIR"),
            "--seed-file=app@eu-west-1=DIR/a.yaml --seed-file=DIR/env=test.yaml --identities=DIR/a.yaml \
             --attestation-root=DIR/a.yaml"
        );
    }

    /// Catches a mistake that is accepted or has the wrong line, and a key that could run code, listen or write.
    #[test]
    fn a_mistake_has_its_line() {
        for (text, expected) in [
            ("seed_file = ['a.yaml']", "line 2: a project file has no key `seed_file`; did you mean `seed_files`?"),
            ("seed_files = [\n'a.yaml',\n'b.yaml']", "line 4: cannot read the `seed_files` file"),
            ("seed_files = 'a.yaml'", "line 2: invalid type: text, expected a list"),
            ("identities = 'b.toml'", "line 2: cannot read the `identities` file"),
            ("attestation_root = 'b.pem'", "line 2: cannot read the `attestation_root` file"),
            ("regions = ['us-east-1',\n'us-east-1']", "line 3: the Region us-east-1 is listed twice"),
            ("regions = ['us-east-1',\n'US EAST']", "line 3: \"US EAST\" is not a Region"),
            ("client_context = [\n'x=y']", "line 3: \"x\" cannot be set"),
            ("account = 111122223333", "expected a quoted string"),
            ("hold_transient = '6m'", "line 2: the duration 6m is too long"),
            ("require_waits = 'no'", "line 2: invalid type: text, expected a boolean"),
            ("request_quota_factor = 2", "line 2: `request_quota_factor` requires"),
            ("seed_parameters = ['A=b']", "line 2: `seed_parameters` needs"),
            ("[failovr]", "line 2: a project file has no key `failovr`; did you mean `failover`?"),
            ("failover = true", "line 2: `failover` must be a table"),
            ("[failover]\naccept_key = {}", "line 3: [failover] has no key `accept_key`; did you mean `accept_keys`"),
            ("[failover]\nregions = ['us-east-1']", "line 3: `regions` is not part of [failover]; move it above"),
            ("[failover]\nlose = 'US EAST'", "line 3: \"US EAST\" is not a Region"),
            ("[failover]\nstandby = ['a=b',\n'c']", "line 4: expected two roles"),
            ("[failover]\nstandby = ['a=b',\n'a=c']", "line 4: `standby` names a twice"),
            ("[failover]\naccept_keys = ['alias/a']", "line 3: `accept_keys` needs a reason for each name"),
            ("[failover.accept_gaps]\na = 'Why'\nb = ' '", "line 4: `accept_gaps` needs a reason for each name"),
            ("[failover.accept_gaps]\naws_s3_bucket.a = 'Why'", "line 3: a name with a period needs quotes"),
        ] {
            let error = read(&format!("# A comment\n{text}")).1.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        for key in ["init", "hsm_library", "port", "bind", "forward", "allow_origin", "data", "audit"] {
            let error = read(&format!("{key} = 'x'")).1.unwrap_err();
            assert!(error.contains(&format!("line 1: a project file has no key `{key}`")), "{error}");
        }
    }
}
