//! The *emulation*: the behavior of AWS that a cluster imitates only on request, such as delays and quotas.
//!
//! Each setting is declared here once. It is a flag of every command that starts a cluster, and a key of topology,
//! scenario and project files. A field's `help` describes the flag, and its comment describes the key.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use keyrum_service::{RequestQuotas, Settings};
use keyrum_state::Enforcement;
use keyrum_types::Region;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::{Map, Value, json};
use toml::Spanned;
use toml::de::DeTable;

use super::{ClientCondition, DEPLOYMENT, EMULATION, flag, is_given, require_file};
use crate::parse_errors::{locate, split_table};
use crate::switch::Switch;

/// The maximum of `propagation_delay` and `hold_transient`.
const SHORT_DURATION_MAX: Duration = Duration::from_secs(300);

/// The settings that imitate AWS. A field that is empty or `None` leaves its setting to a file, or to the default.
#[derive(Debug, Clone, Default, PartialEq, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Emulation {
    /// Enforces every account, as `--enforce-iam` does. Except in a simulation, `ENFORCE_IAM=1` in a node's environment
    /// also sets this. Default: `false`.
    #[arg(long, switch(), help_heading = DEPLOYMENT,
          help = "Reject unknown roles, principals and AKIA or ASIA access keys in every account, instead of treating \
                  them as the root user. Except in a simulation, ENFORCE_IAM=1 also sets this")]
    pub enforce_iam: Option<bool>,
    /// The longest time for which `"eventual"` reads may miss a write, from `"0s"` to `"5m"`. Each node lags by a
    /// different amount. Default: `"0s"`.
    #[arg(long, value_parser = short_wait, value_name = "DURATION", help_heading = EMULATION,
          help = "Emulate the eventual consistency of AWS KMS: reads lag behind writes by up to this duration (0 to 5m), \
                  with a different lag on each node. Requests with the header `x-keyrum-consistency: linearizable` do \
                  not lag [default: 0s]")]
    #[serde(default, deserialize_with = "wait", serialize_with = "duration_text")]
    pub propagation_delay: Option<Duration>,
    /// Whether `propagation_delay` hides earlier writes from writes too, so that a write to a new key can fail with
    /// NotFoundException, as on AWS. Default: `false`.
    #[arg(long, switch(), help_heading = EMULATION,
          help = "Apply the propagation delay to writes too, so that a write to a new key can fail with \
                  NotFoundException, as on AWS")]
    pub propagation_affects_writes: Option<bool>,
    /// The minimum time for which a multi-Region key stays in the state Creating or Updating, and a custom key store in
    /// CONNECTING or DISCONNECTING. The range is `"0s"` to `"5m"`. Default: `"0s"`.
    #[arg(long, value_parser = short_wait, value_name = "DURATION", help_heading = EMULATION,
          help = "Minimum time (0 to 5m) that keys stay in the Creating and Updating states, that custom key stores stay \
                  in the CONNECTING and DISCONNECTING states, and that an on-demand rotation is reported as in progress \
                  [default: 0s]")]
    #[serde(default, deserialize_with = "wait", serialize_with = "duration_text")]
    pub hold_transient: Option<Duration>,
    /// A PEM file with the root certificates for the attestation documents in `Recipient` parameters. A node reads the
    /// file when it starts. Default: the AWS Nitro Enclaves root.
    #[arg(long, value_name = "FILE", help_heading = EMULATION,
          help = "PEM file with the root certificates to trust for attestation documents in the Recipient parameter. It \
                  replaces the AWS Nitro Enclaves root certificate")]
    #[serde(serialize_with = "path_text")]
    pub attestation_root: Option<PathBuf>,
    /// The condition keys that say where clients are, each written as for `--client-context`. A topology file also needs
    /// `credentials = "any"`.
    #[arg(long, value_name = "[REGION:]KEY=VALUE", help_heading = EMULATION,
          help = "Make requests appear to come from a VPC, from an address, over TLS or with MFA, as in \
                  aws:SourceVpce=vpce-0a1b2c3d. KEY is aws:SourceIp, aws:SecureTransport, or a condition key of VPC \
                  endpoints or of MFA. May be repeated")]
    #[serde(default, serialize_with = "condition_texts")]
    pub client_context: Vec<ClientCondition>,
    /// Throttles each account at the default request quotas of AWS KMS. Default: `false`.
    #[arg(long, value_name = "FACTOR", num_args = 0..=1, require_equals = true, overrides_with = "request_quotas",
          default_missing_value = "1", value_parser = parse_quotas, help_heading = EMULATION,
          help = "Throttle each account at the default request quotas of AWS KMS. An optional FACTOR, such as 0.1, \
                  scales the quotas, and `false` turns them off")]
    pub request_quotas: Option<Quotas>,
    /// The factor by which `request_quotas` multiplies the AWS quotas. It must be greater than 0. Default: `1`.
    #[arg(skip)]
    #[serde(default, deserialize_with = "factor")]
    request_quota_factor: Option<f64>,
}

/// Whether requests are throttled. The flag holds the factor, for which a file has a second key.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize, Serialize)]
#[serde(from = "bool", untagged)]
pub enum Quotas {
    /// On or off.
    Switch(bool),
    /// On, at this multiple of the quotas of AWS.
    Factor(f64),
}

impl From<bool> for Quotas {
    fn from(is_on: bool) -> Self {
        Self::Switch(is_on)
    }
}

impl Emulation {
    /// Removes these settings from a file's table, and returns them. Unlike `serde(flatten)`, this keeps the positions of
    /// errors, and lets the rest of the table reject unknown keys.
    pub(crate) fn take_from(table: &mut DeTable<'_>) -> Result<Self, toml::de::Error> {
        let own = split_table(table, &Self::keys());
        Self::deserialize(toml::Deserializer::from(Spanned::new(0..0, own)))
    }

    /// Removes these settings from a table whose paths are relative to `directory`, and checks them. An error has the
    /// problem's byte offset.
    pub fn take_checked_from(table: &mut DeTable<'_>, directory: &Path) -> Result<Self, (usize, String)> {
        let offset_of = |key| table.get(key).map_or(0, |value| value.span().start);
        let [root_offset, factor_offset] = ["attestation_root", "request_quota_factor"].map(offset_of);
        let mut emulation = Self::take_from(table).map_err(|error| locate(&error))?;

        if let Some(file) = &mut emulation.attestation_root {
            *file = directory.join(&file);
            require_file("attestation_root", file).map_err(|problem| (root_offset, problem))?;
        }
        if emulation.request_quota_factor.is_some() && emulation.request_quotas.is_none() {
            return Err((factor_offset, "`request_quota_factor` requires `request_quotas = true`".to_owned()));
        }
        Ok(emulation)
    }

    /// Returns the keys that a file may have.
    pub(crate) fn keys() -> Vec<String> {
        Self::default().serialized().into_iter().map(|(key, _)| key).collect()
    }

    /// Adds these keys to an error that lists the other keys of their table, which is the one with `seed_files`.
    pub fn complete_key_list(message: &str) -> String {
        if message.starts_with("unknown field") && message.contains(", `seed_files`") {
            return format!("{message}, `{}`", Self::keys().join("`, `"));
        }
        message.to_owned()
    }

    /// Returns how long reads may lag.
    pub fn propagation_delay(&self) -> Duration {
        self.propagation_delay.unwrap_or_default()
    }

    /// Returns how long transient states last at least.
    pub fn hold_transient(&self) -> Duration {
        self.hold_transient.unwrap_or_default()
    }

    /// Returns the multiple of the quotas of AWS at which requests are throttled, if they are.
    pub fn quota_factor(&self) -> Option<f64> {
        match self.request_quotas? {
            Quotas::Switch(false) => None,
            Quotas::Switch(true) => Some(self.request_quota_factor.unwrap_or(1.0)),
            Quotas::Factor(factor) => Some(factor),
        }
    }

    /// Fails if writes are to be delayed, but there is no delay.
    pub fn check_delay(&self) -> Result<(), &'static str> {
        if self.propagation_affects_writes == Some(true) && self.propagation_delay().is_zero() {
            return Err(
                "propagation_affects_writes has no effect without a propagation delay: set one, or remove this",
            );
        }
        Ok(())
    }

    /// Returns the settings of a Region's service that follow from these, and the defaults for the others. The caller
    /// reads `attestation_root`, and applies `propagation_delay` to its Raft group and `client_context` to its API.
    pub fn service_settings(&self, region: &Region) -> Settings {
        Settings {
            enforcement: match self.enforce_iam {
                Some(true) => Enforcement::AllAccounts,
                _ => Enforcement::DeclaredAccounts,
            },
            hold_transient: self.hold_transient(),
            propagation_affects_writes: self.propagation_affects_writes == Some(true),
            request_quotas: self.quota_factor().map(|factor| Arc::new(RequestQuotas::new(region, factor))),
            ..Settings::default()
        }
    }

    /// Returns the key and value of each setting that is given.
    pub(super) fn settings(&self) -> Map<String, Value> {
        let request_quota_factor = self.quota_factor();
        let request_quotas = self.request_quotas.map(|_| Quotas::Switch(request_quota_factor.is_some()));

        let mut settings = Self { request_quotas, request_quota_factor, ..self.clone() }.serialized();
        settings.retain(|_, value| is_given(value));
        settings
    }

    /// Returns the flag of each setting that is given.
    pub(super) fn flags(&self) -> Vec<OsString> {
        let mut settings = self.settings();
        if let Some(factor) = settings.remove("request_quota_factor") {
            settings["request_quotas"] = factor;
        }
        // JSON cannot hold every path.
        settings.remove("attestation_root");
        let mut flags = Vec::from_iter(self.attestation_root.iter().map(|file| flag("attestation_root", file)));

        for (key, value) in &settings {
            for item in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
                flags.push(flag(key, item.as_str().map_or_else(|| item.to_string(), str::to_owned)));
            }
        }
        flags
    }

    /// Returns these settings, with those of `other` in the place of any that is not given.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            enforce_iam: self.enforce_iam.or(other.enforce_iam),
            propagation_delay: self.propagation_delay.or(other.propagation_delay),
            propagation_affects_writes: self.propagation_affects_writes.or(other.propagation_affects_writes),
            hold_transient: self.hold_transient.or(other.hold_transient),
            attestation_root: self.attestation_root.or(other.attestation_root),
            client_context: super::list_or(self.client_context, other.client_context),
            request_quotas: self.request_quotas.or(other.request_quotas),
            request_quota_factor: self.request_quota_factor.or(other.request_quota_factor),
        }
    }

    fn serialized(&self) -> Map<String, Value> {
        let Value::Object(settings) = json!(self) else { unreachable!("a struct is serialized as an object") };
        settings
    }
}

/// Parses a duration from 0 to 5 minutes, such as `30s`.
fn short_wait(text: &str) -> Result<Duration, String> {
    let wait = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if wait > SHORT_DURATION_MAX {
        return Err(format!("the duration {text} is too long: the maximum is 5m"));
    }
    Ok(wait)
}

fn is_factor(number: f64) -> bool {
    number > 0.0 && number.is_finite()
}

fn parse_quotas(text: &str) -> Result<Quotas, &'static str> {
    match (text.parse(), text.parse()) {
        (Ok(is_on), _) => Ok(Quotas::Switch(is_on)),
        (_, Ok(factor)) if is_factor(factor) => Ok(Quotas::Factor(factor)),
        _ => Err("expected a number greater than 0, or false"),
    }
}

fn factor<'de, D: Deserializer<'de>>(from: D) -> Result<Option<f64>, D::Error> {
    match f64::deserialize(from)? {
        factor if is_factor(factor) => Ok(Some(factor)),
        _ => Err(de::Error::custom("request_quota_factor must be greater than 0")),
    }
}

fn wait<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    short_wait(&String::deserialize(from)?).map(Some).map_err(de::Error::custom)
}

#[expect(clippy::ref_option, reason = "serde passes a reference to the field")]
fn duration_text<S: Serializer>(duration: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
    duration.map(|duration| humantime::format_duration(duration).to_string()).serialize(to)
}

#[expect(clippy::ref_option, reason = "serde passes a reference to the field")]
fn path_text<S: Serializer>(path: &Option<PathBuf>, to: S) -> Result<S::Ok, S::Error> {
    path.as_ref().map(|path| path.to_string_lossy()).serialize(to)
}

fn condition_texts<S: Serializer>(conditions: &[ClientCondition], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(conditions.iter().map(ClientCondition::to_string))
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    /// Catches a setting that is lost or changed on its way from a file to a child process's flags, or to another file.
    #[test]
    fn every_setting_survives_flags_and_files() {
        let text = "enforce_iam = false\npropagation_delay = '2s'\npropagation_affects_writes = true\n\
                    hold_transient = '1m'\nattestation_root = 'root.pem'\nrequest_quotas = true\n\
                    request_quota_factor = 0.5\nclient_context = ['aws:SourceVpc=vpc-1', 'aws:SecureTransport=true']";
        let from_file = Emulation::take_from(DeTable::parse(text).unwrap().get_mut()).unwrap();
        assert_eq!(from_file.settings().len(), Emulation::keys().len());

        let command = Emulation::augment_args(Command::new("keyrum").no_binary_name(true));
        let from_flags = Emulation::from_arg_matches(&command.get_matches_from(from_file.flags())).unwrap();
        assert_eq!(from_flags.settings(), from_file.settings());
        assert_eq!(Emulation::default().or(from_file.clone()), from_file);
    }
}
