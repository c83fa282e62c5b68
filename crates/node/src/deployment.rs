//! The *deployment*: the Regions, keys, identities and AWS behavior that a user wants, whatever runs the nodes.
//!
//! [`Deployment`] is also the group of flags that every command that starts a cluster accepts. Topology and scenario
//! files have the same settings, and a flag replaces the setting of its name. A command hands a deployment to another
//! one as [`flags`](Deployment::flags), or as the [`settings`](Deployment::settings) of a file.

mod seed_source;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use humantime::format_duration;
use keyrum_types::{AccountId, Region};
use serde::{Deserialize, Deserializer, de};
use serde_json::{Value, json};

use crate::switch::Switch;

pub use keyrum_server::client_context::ClientCondition;
pub use seed_source::SeedSource;

/// The heading of the deployment's contents in `--help`.
pub const DEPLOYMENT: &str = "Deployment";
/// The heading of the flags that imitate AWS in `--help`.
pub const EMULATION: &str = "AWS emulation";

/// The maximum of `propagation_delay` and `hold_transient`.
const SHORT_DURATION_MAX: Duration = Duration::from_secs(300);

/// The name and value of a template's parameter.
pub type SeedParameter = (String, String);

/// A deployment. A field that is empty, `None` or `false` leaves its setting to a file, or to the default.
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub struct Deployment {
    /// Run only these Regions. The first Region receives unsigned requests and manages the identities
    #[arg(long, value_delimiter = ',', value_name = "NAME,...", help_heading = DEPLOYMENT)]
    pub regions: Vec<Region>,
    /// Create the keys, aliases, roles, users and policies of a CloudFormation or SAM template, a cdk.out directory, a
    /// Terraform state or plan, an account's export, or a seed file of Keyrum or local-kms, unless they exist. To choose a
    /// stack name or Region, write STACK=FILE, @REGION=FILE or STACK@REGION=FILE. May be repeated
    #[arg(long = "seed-file", value_name = "FILE", help_heading = DEPLOYMENT,
          value_parser = OsStringValueParser::new().try_map(SeedSource::parse))]
    pub seed_files: Vec<SeedSource>,
    /// Set a parameter of the templates in --seed-file, or another value that Keyrum asks for. STACK:NAME applies to one
    /// stack. May be repeated
    #[arg(long = "seed-parameter", value_name = "NAME=VALUE", value_parser = parse_seed_parameter, help_heading = DEPLOYMENT)]
    pub seed_parameters: Vec<SeedParameter>,
    /// Create the accounts, users, roles and access keys in this TOML file, unless they exist. Keyrum verifies the
    /// signatures of these access keys
    #[arg(long, value_name = "FILE", help_heading = DEPLOYMENT)]
    pub identities: Option<PathBuf>,
    /// Reject unknown roles, principals and AKIA or ASIA access keys in every account, instead of treating them as the
    /// root user. Except in a simulation, ENFORCE_IAM=1 also sets this
    #[arg(long, switch(), help_heading = DEPLOYMENT)]
    pub enforce_iam: Option<bool>,
    /// AWS account of the seed files, and of callers with an undeclared access key. A 12-digit access key ID selects the
    /// account with that number instead [default: 000000000000, or that of a state's or export's keys]
    #[arg(long, value_name = "12 DIGITS", help_heading = DEPLOYMENT)]
    pub account: Option<AccountId>,
    /// Emulate the eventual consistency of AWS KMS: reads lag behind writes by up to this duration (0 to 5m), with a
    /// different lag on each node. Requests with the header `x-keyrum-consistency: linearizable` do not lag [default: 0s]
    #[arg(long, value_parser = short_wait, value_name = "DURATION", help_heading = EMULATION)]
    pub propagation_delay: Option<Duration>,
    /// Apply the propagation delay to writes too, so that a write to a new key can fail with NotFoundException, as on AWS
    #[arg(long, help_heading = EMULATION)]
    pub propagation_affects_writes: bool,
    /// Minimum time (0 to 5m) that keys stay in the Creating and Updating states, that custom key stores stay in
    /// the CONNECTING and DISCONNECTING states, and that an on-demand rotation is reported as in progress [default: 0s]
    #[arg(long, value_parser = short_wait, value_name = "DURATION", help_heading = EMULATION)]
    pub hold_transient: Option<Duration>,
    /// PEM file with the root certificates to trust for attestation documents in the Recipient parameter. It replaces
    /// the AWS Nitro Enclaves root certificate
    #[arg(long, value_name = "FILE", help_heading = EMULATION)]
    pub attestation_root: Option<PathBuf>,
    /// Make requests appear to come from a VPC, from an address, over TLS or with MFA, as in
    /// aws:SourceVpce=vpce-0a1b2c3d. KEY is aws:SourceIp, aws:SecureTransport, or a condition key of VPC endpoints or
    /// of MFA. May be repeated
    #[arg(long, value_name = "[REGION:]KEY=VALUE", help_heading = EMULATION)]
    pub client_context: Vec<ClientCondition>,
    /// Throttle each account at the default request quotas of AWS KMS. An optional FACTOR, such as 0.1, scales the
    /// quotas
    #[arg(long, value_name = "FACTOR", num_args = 0..=1, require_equals = true,
          default_missing_value = "1", value_parser = parse_factor, help_heading = EMULATION)]
    pub request_quotas: Option<f64>,
}

impl Deployment {
    /// Returns how much longer a cluster may take to settle, because a key can pass through several held states.
    pub fn hold_allowance(&self) -> Duration {
        self.hold_transient.unwrap_or_default() * 4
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
        let files = seeds.chain(&self.identities).chain(&self.attestation_root);
        files.map(PathBuf::as_path)
    }

    /// Returns the flags that describe this deployment, each as one argument.
    pub fn flags(&self) -> Vec<OsString> {
        fn each<T: Into<OsString>>(flag: &str, values: impl IntoIterator<Item = T>) -> Vec<OsString> {
            let join = |value: T| OsString::from_iter([flag.into(), value.into()]);
            values.into_iter().map(join).collect()
        }
        let regions = Vec::from_iter(self.regions.iter().map(Region::as_str)).join(",");
        [
            each("--regions=", (!regions.is_empty()).then_some(regions)),
            each("--seed-file=", self.seed_files.iter().map(SeedSource::to_argument)),
            each("--seed-parameter=", self.parameter_texts()),
            each("--identities=", &self.identities),
            each("--enforce-iam=", self.enforce_iam.map(|is_on| is_on.to_string())),
            each("--account=", self.account.map(|id| id.to_string())),
            each("--propagation-delay=", self.propagation_delay.map(duration_text)),
            each("--propagation-affects-writes", self.propagation_affects_writes.then_some("")),
            each("--hold-transient=", self.hold_transient.map(duration_text)),
            each("--attestation-root=", &self.attestation_root),
            each("--client-context=", self.client_context.iter().map(ClientCondition::to_string)),
            each("--request-quotas=", self.request_quotas.map(|factor| factor.to_string())),
        ]
        .concat()
    }

    /// Returns the name and TOML value of each setting that is given. Omits the Regions, which topology and scenario
    /// files list in different ways.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let path = |path: &Option<PathBuf>| json!(path.as_deref().map(Path::to_string_lossy));
        let seeds = self.seed_files.iter().map(SeedSource::to_string);
        let settings = [
            ("seed_files", seeds.collect()),
            ("seed_parameters", self.parameter_texts().collect()),
            ("identities", path(&self.identities)),
            ("enforce_iam", json!(self.enforce_iam)),
            ("account", json!(self.account.map(|id| id.to_string()))),
            ("propagation_delay", json!(self.propagation_delay.map(duration_text))),
            ("propagation_affects_writes", json!(self.propagation_affects_writes)),
            ("hold_transient", json!(self.hold_transient.map(duration_text))),
            ("attestation_root", path(&self.attestation_root)),
            ("client_context", self.client_context.iter().map(ClientCondition::to_string).collect()),
            ("request_quotas", json!(self.request_quotas.is_some())),
            ("request_quota_factor", json!(self.request_quotas)),
        ];
        let absent = [Value::Null, json!(false), json!([])];
        let given = settings.into_iter().filter(|(_, value)| !absent.contains(value));
        // These JSON values are valid TOML too.
        given.map(|(name, value)| (name, value.to_string())).collect()
    }

    /// Returns the [`settings`](Self::settings) as lines of a TOML table.
    pub fn to_toml(&self) -> String {
        let settings = self.settings().into_iter();
        Vec::from_iter(settings.map(|(name, value)| format!("{name} = {value}\n"))).concat()
    }

    fn parameter_texts(&self) -> impl Iterator<Item = String> {
        let parameters = self.seed_parameters.iter();
        parameters.map(|(name, value)| format!("{name}={value}"))
    }
}

fn duration_text(duration: Duration) -> String {
    format_duration(duration).to_string()
}

/// Returns the account of a deployment that names none.
pub fn default_account() -> AccountId {
    "000000000000".parse().expect("twelve zeros are a valid account ID")
}

/// Parses a duration from 0 to 5 minutes, such as `30s`.
pub fn short_wait(text: &str) -> Result<Duration, String> {
    let wait = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if wait > SHORT_DURATION_MAX {
        return Err(format!("the duration {text} is too long: the maximum is 5m"));
    }
    Ok(wait)
}

fn parse_factor(text: &str) -> Result<f64, &'static str> {
    match text.parse::<f64>() {
        Ok(factor) if factor > 0.0 && factor.is_finite() => Ok(factor),
        _ => Err("expected a number greater than 0"),
    }
}

fn parse_seed_parameter(text: &str) -> Result<SeedParameter, &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Deserializes a list of `"NAME=VALUE"` strings.
pub fn seed_parameters<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<SeedParameter>, D::Error> {
    let texts = Vec::<String>::deserialize(from)?;
    let parameters = texts.iter().map(|text| parse_seed_parameter(text));
    parameters.collect::<Result<_, _>>().map_err(de::Error::custom)
}
