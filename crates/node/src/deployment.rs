//! The *deployment*: the Regions, keys, identities and AWS behavior that a user wants, whatever runs the nodes.
//!
//! [`Deployment`] is also the group of flags that every command that starts a cluster accepts. Project, topology and
//! scenario files have the same settings, and a flag replaces the setting of its name. A command hands a deployment to
//! another one as [`flags`](Deployment::flags), or as the [`settings`](Deployment::settings) of a file.

mod emulation;
mod seed_source;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use keyrum_types::{AccountId, Region};
use serde::{Deserialize, Deserializer, de};
use serde_json::{Value, json};

pub use emulation::{Emulation, Quotas};
pub use keyrum_server::client_context::ClientCondition;
pub use seed_source::SeedSource;

/// The heading of the deployment's contents in `--help`.
pub const DEPLOYMENT: &str = "Deployment";
/// The heading of the flags that imitate AWS in `--help`.
pub const EMULATION: &str = "AWS emulation";

/// The name and value of a template's parameter.
pub type SeedParameter = (String, String);

/// A deployment. A field that is empty or `None` leaves its setting to a file, or to the default.
#[derive(Debug, Clone, Default, PartialEq, Args, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Deployment {
    /// Run only these Regions. The first Region receives unsigned requests and manages the identities
    #[arg(long, value_delimiter = ',', value_name = "NAME,...", help_heading = DEPLOYMENT)]
    #[serde(deserialize_with = "regions")]
    pub regions: Vec<Region>,
    /// Create the keys, aliases, roles, users and policies of a CloudFormation or SAM template, a cdk.out directory, a
    /// Terraform state or plan, an account's export, or a seed file of Keyrum or local-kms. A restart applies the
    /// file's edits. To choose a stack name or Region, write STACK=FILE, @REGION=FILE or STACK@REGION=FILE. May be
    /// repeated
    #[arg(long = "seed-file", value_name = "FILE", help_heading = DEPLOYMENT,
          value_parser = OsStringValueParser::new().try_map(SeedSource::parse))]
    pub seed_files: Vec<SeedSource>,
    /// Set a parameter of the templates in --seed-file, or another value that Keyrum asks for. AWS::StackTags.KEY=VALUE
    /// sets one of a stack's tags. STACK:NAME applies to one stack. May be repeated
    #[arg(long = "seed-parameter", value_name = "NAME=VALUE", value_parser = parse_seed_parameter, help_heading = DEPLOYMENT)]
    #[serde(deserialize_with = "seed_parameters")]
    pub seed_parameters: Vec<SeedParameter>,
    /// Create the accounts, users, roles and access keys in this TOML file. A restart applies the file's edits, and
    /// deletes what has left it. Keyrum verifies the signatures of these access keys
    #[arg(long, value_name = "FILE", help_heading = DEPLOYMENT)]
    pub identities: Option<PathBuf>,
    /// AWS account of the seed files, and of callers with an undeclared access key. A 12-digit access key ID selects the
    /// account with that number instead [default: 000000000000, or that of a state's or export's keys]
    #[arg(long, value_name = "12 DIGITS", help_heading = DEPLOYMENT)]
    #[serde(deserialize_with = "account")]
    pub account: Option<AccountId>,
    /// The behavior of AWS to imitate.
    #[command(flatten)]
    #[serde(skip)]
    pub emulation: Emulation,
}

impl Deployment {
    /// The keys that a project file has for the fields other than `emulation`.
    pub(crate) const KEYS: [&str; 5] = ["regions", "seed_files", "seed_parameters", "identities", "account"];

    /// Returns how much longer a cluster may take to settle, because a key can pass through several held states.
    pub fn hold_allowance(&self) -> Duration {
        self.emulation.hold_transient() * 4
    }

    /// Returns the account of the seed files and of undeclared callers.
    pub fn account(&self) -> AccountId {
        self.account.unwrap_or_else(default_account)
    }

    /// Returns whether there are keys or identities to create.
    pub fn has_contents(&self) -> bool {
        !self.seed_files.is_empty() || self.identities.is_some()
    }

    /// Returns the files and directories that the deployment names.
    pub fn input_files(&self) -> impl Iterator<Item = &Path> {
        let seeds = self.seed_files.iter().map(|source| &source.path);
        let files = seeds.chain(&self.identities).chain(&self.emulation.attestation_root);
        files.map(PathBuf::as_path)
    }

    /// Returns the flags that describe this deployment, each as one argument.
    pub fn flags(&self) -> Vec<OsString> {
        let Self { regions, seed_files, seed_parameters: _, identities, account, emulation } = self;
        let mut flags = Vec::new();
        if !regions.is_empty() {
            flags.push(flag("regions", Vec::from_iter(regions.iter().map(Region::as_str)).join(",")));
        }
        flags.extend(seed_files.iter().map(|source| flag("seed_file", source.to_argument())));
        flags.extend(self.parameter_texts().map(|text| flag("seed_parameter", text)));
        flags.extend(identities.iter().map(|file| flag("identities", file)));
        flags.extend(account.map(|id| flag("account", id.to_string())));
        flags.extend(emulation.flags());
        flags
    }

    /// Returns the key and value of each setting that is given. These JSON values are valid TOML too.
    pub fn settings(&self) -> Vec<(String, Value)> {
        let Self { regions, seed_files, seed_parameters: _, identities, account, emulation } = self;
        let own = [
            ("regions", regions.iter().map(Region::as_str).collect()),
            ("seed_files", seed_files.iter().map(SeedSource::to_string).collect()),
            ("seed_parameters", self.parameter_texts().collect()),
            ("identities", json!(identities.as_deref().map(Path::to_string_lossy))),
            ("account", json!(account.map(|id| id.to_string()))),
        ];
        let given = own.into_iter().filter(|(_, value)| is_given(value));
        given.map(|(key, value)| (key.to_owned(), value)).chain(emulation.settings()).collect()
    }

    /// Returns the [`settings`](Self::settings) as lines of a topology file, which has tables for its Regions instead.
    pub fn to_toml(&self) -> String {
        let settings = self.settings().into_iter().filter(|(key, _)| key != "regions");
        Vec::from_iter(settings.map(|(key, value)| format!("{key} = {value}\n"))).concat()
    }

    /// Returns this deployment, with the settings of `other` in the place of any that is not given.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            regions: list_or(self.regions, other.regions),
            seed_files: list_or(self.seed_files, other.seed_files),
            seed_parameters: list_or(self.seed_parameters, other.seed_parameters),
            identities: self.identities.or(other.identities),
            account: self.account.or(other.account),
            emulation: self.emulation.or(other.emulation),
        }
    }

    fn parameter_texts(&self) -> impl Iterator<Item = String> {
        let parameters = self.seed_parameters.iter();
        parameters.map(|(name, value)| format!("{name}={value}"))
    }
}

/// Returns the argument that gives `value` to the flag of a setting, such as `--hold-transient=2s` for `hold_transient`.
pub(crate) fn flag(key: &str, value: impl AsRef<OsStr>) -> OsString {
    let mut argument = OsString::from(format!("--{}=", key.replace('_', "-")));
    argument.push(value);
    argument
}

/// Fails if the file that the setting `key` names does not exist.
pub fn require_file(key: &str, file: &Path) -> Result<(), String> {
    match file.metadata() {
        Ok(_) => Ok(()),
        Err(cause) => Err(format!("cannot read the `{key}` file {}: {cause}", file.display())),
    }
}

fn is_given(value: &Value) -> bool {
    !value.is_null() && value.as_array().is_none_or(|items| !items.is_empty())
}

fn list_or<T>(list: Vec<T>, other: Vec<T>) -> Vec<T> {
    if list.is_empty() { other } else { list }
}

/// Returns the account of a deployment that names none.
pub fn default_account() -> AccountId {
    "000000000000".parse().expect("twelve zeros are a valid account ID")
}

fn parse_seed_parameter(text: &str) -> Result<SeedParameter, &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn regions<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Region>, D::Error> {
    let names = Vec::<String>::deserialize(from)?;
    names.iter().map(|name| name.parse().map_err(de::Error::custom)).collect()
}

fn account<'de, D: Deserializer<'de>>(from: D) -> Result<Option<AccountId>, D::Error> {
    String::deserialize(from)?.parse().map(Some).map_err(de::Error::custom)
}

/// Deserializes a list of `"NAME=VALUE"` strings.
pub fn seed_parameters<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<SeedParameter>, D::Error> {
    let texts = Vec::<String>::deserialize(from)?;
    let parameters = texts.iter().map(|text| parse_seed_parameter(text));
    parameters.collect::<Result<_, _>>().map_err(de::Error::custom)
}
