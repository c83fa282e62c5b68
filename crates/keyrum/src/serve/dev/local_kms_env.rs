//! Reads the environment variables of local-kms, another KMS emulator. Keyrum's own settings take precedence.
//!
//! A *local-kms port* is an additional port on which Keyrum imitates local-kms, with one fixed Region and account. A
//! *seed file* lists the keys to create at startup.
//!
//! With a local-kms port, as in the container image, the variables and their defaults configure that port and its seed
//! file, and do not affect the other ports. Without such a port, only the `KMS_*` names are read, and only together
//! with a seed file in the format of local-kms. Variables in a developer's shell therefore do not affect other
//! clusters.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use keyrum_endpoint::RequestScope;
use keyrum_provision::is_local_kms;
use keyrum_types::{AccountId, Region};

// The defaults of local-kms.
const DEFAULT_REGION: &str = "eu-west-2";
const DEFAULT_ACCOUNT: &str = "111122223333";
const DEFAULT_SEED: &str = "/init/seed.yaml";

// The defaults of `keyrum dev`.
const KEYRUM_DEFAULT_REGION: &str = "us-east-1";
const NATIVE_DEFAULT_ACCOUNT: &str = "000000000000";

/// The settings of `keyrum dev` that the variables can fill in.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    /// The Regions from `--regions`, or an empty list if any AWS Region may start.
    pub(crate) regions: Vec<Region>,
    /// The first Region of a new cluster.
    pub(crate) default_region: Option<Region>,
    /// The account of callers whose credentials belong to no declared user or role.
    pub(crate) account: Option<AccountId>,
    /// The seed file.
    pub(crate) seed: Option<PathBuf>,
    /// The Region of the seed file's keys, if it is not the first Region.
    pub(crate) seed_region: Option<Region>,
    /// The account of the seed file's keys, if it is not that of undeclared callers.
    pub(crate) seed_account: Option<AccountId>,
    /// The Region and account that the local-kms port serves.
    pub(crate) port_scope: Option<RequestScope>,
    /// Messages about variables that were ignored.
    pub(crate) warnings: Vec<String>,
}

/// A function that returns the value of an environment variable.
pub(crate) type Environment<'e> = &'e dyn Fn(&str) -> Option<String>;

struct Variables<'e> {
    environment: Environment<'e>,
    /// Whether names without the `KMS_` prefix are also read.
    has_short_names: bool,
}

impl Variables<'_> {
    /// Returns a variable's full name and its value. Quotation marks are stripped, because Docker Compose keeps them in
    /// the entries of an `environment` list.
    fn get(&self, short_name: &str) -> Option<(String, String)> {
        let unprefixed = self.has_short_names.then(|| short_name.to_owned());
        let mut names = [format!("KMS_{short_name}")].into_iter().chain(unprefixed);
        names.find_map(|name| {
            let value = (self.environment)(&name)?;
            let value = value.trim().trim_matches(['"', '\'']).to_owned();
            (!value.is_empty()).then_some((name, value))
        })
    }

    /// Parses a variable. An invalid value causes only a warning, because a name such as `REGION` may be meant for
    /// another program.
    fn parse<T: FromStr>(&self, short_name: &str, expected: &str, warnings: &mut Vec<String>) -> Option<T> {
        let (name, value) = self.get(short_name)?;
        let parsed = value.parse().ok();
        if parsed.is_none() {
            warnings.push(format!("ignoring {name}={value:?}, which is not {expected}"));
        }
        parsed
    }
}

impl Settings {
    /// Fills in the settings from the environment variables. `has_port` is whether there is a local-kms port.
    pub(crate) fn with_variables(mut self, has_port: bool, environment: Environment<'_>) -> Self {
        let variables = Variables { environment, has_short_names: has_port };
        let seed_path_variable = variables.get("SEED_PATH");

        // Without a port, the variables apply only together with a seed file in the format of local-kms.
        if !has_port && self.seed.is_none() {
            let path = seed_path_variable.as_ref().map(|(_, path)| PathBuf::from(path));
            self.seed = path.filter(|path| is_local_kms(path));
        }
        let has_local_kms_seed = self.seed.as_deref().is_some_and(is_local_kms);
        if !has_port && !has_local_kms_seed {
            return self;
        }

        // Keyrum's settings take precedence: `--regions` must allow the Region, and `--account` overrides the account.
        let region = variables.parse("REGION", "a Region name such as eu-west-2", &mut self.warnings);
        let region = region.filter(|region| self.regions.is_empty() || self.regions.contains(region));
        let account = variables.parse("ACCOUNT_ID", "an account id of 12 digits", &mut self.warnings);
        let account = self.account.or(account);

        // With a seed file of local-kms, the `KMS_*` variables also set the cluster's first Region and default account.
        if has_local_kms_seed {
            if self.regions.is_empty()
                && self.default_region.is_none()
                && variables.get("REGION").is_some_and(has_kms_prefix)
            {
                self.default_region = region.clone();
                self.seed_region = region.clone();
            }
            if variables.get("ACCOUNT_ID").is_some_and(has_kms_prefix) {
                self.account = account;
            }
        }

        // Choose the port's Region and account, and its seed file if `--seed-file` names none.
        if has_port {
            let mut region = region.or(self.regions.first().cloned());
            let mut account = account;
            // The port must serve the Region and account in which the keys from `--seed-file` are created, so the
            // fallbacks here are Keyrum's defaults, not those of local-kms.
            if has_local_kms_seed {
                self.seed_region =
                    region.clone().or(self.default_region.clone()).or_else(|| KEYRUM_DEFAULT_REGION.parse().ok());
                self.seed_account = account.or_else(|| NATIVE_DEFAULT_ACCOUNT.parse().ok());
                region = self.seed_region.clone();
                account = self.seed_account;
            }

            let scope = RequestScope {
                region: region.unwrap_or_else(|| DEFAULT_REGION.parse().expect("the default Region name is valid")),
                account: account.unwrap_or_else(|| DEFAULT_ACCOUNT.parse().expect("the default account ID is valid")),
            };
            if self.seed.is_none() {
                self.use_port_seed_file(&scope, seed_path_variable);
            }
            self.port_scope = Some(scope);
        }
        self
    }

    /// Selects the seed file of the local-kms port, if that file exists. `variable` is the name and value of
    /// `SEED_PATH`, if it is set.
    fn use_port_seed_file(&mut self, scope: &RequestScope, variable: Option<(String, String)>) {
        let path = Path::new(variable.as_ref().map_or(DEFAULT_SEED, |(_, path)| path));
        if path.is_file() {
            self.seed = Some(path.to_owned());
            (self.seed_region, self.seed_account) = (Some(scope.region.clone()), Some(scope.account));
        } else if variable.is_some() || path.exists() {
            let warning = format!("no keys are seeded, because {} is not a file", path.display());
            self.warnings.push(warning);
        }
    }
}

/// Returns whether a variable has the `KMS_` prefix, which only local-kms uses.
fn has_kms_prefix((name, _): (String, String)) -> bool {
    name.starts_with("KMS_")
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITH_PORT: bool = true;
    const WITHOUT_PORT: bool = false;

    fn settings(keyrum_settings: &Settings, has_port: bool, variables: &[(&str, &str)]) -> Settings {
        let get = |name: &str| {
            let found = variables.iter().find(|(variable, _)| *variable == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        keyrum_settings.clone().with_variables(has_port, &get)
    }

    fn scope(region: &str, account: &str) -> Option<RequestScope> {
        let (region, account) = (region.parse().unwrap(), account.parse().unwrap());
        Some(RequestScope { region, account })
    }

    /// Catches a variable in a developer's shell that changes a cluster which has nothing to do with local-kms.
    #[test]
    fn without_a_port_variables_need_a_local_kms_seed_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("seed.yaml");
        let path = file.to_str().unwrap();
        let variables = [("KMS_REGION", "ca-central-1"), ("ACCOUNT_ID", "777788889999"), ("KMS_SEED_PATH", path)];
        let defaults = Settings::default();
        // The variables are ignored while the file is missing or has Keyrum's format (`keys`). They apply once it has
        // the format of local-kms (`Keys`).
        assert_eq!(settings(&defaults, WITHOUT_PORT, &variables), defaults);
        std::fs::write(&file, "keys: []\n").unwrap();
        assert_eq!(settings(&defaults, WITHOUT_PORT, &variables), defaults);
        std::fs::write(&file, "Keys: []\n").unwrap();
        let expected = Settings {
            default_region: "ca-central-1".parse().ok(),
            seed_region: "ca-central-1".parse().ok(),
            seed: Some(file.clone()),
            ..Settings::default()
        };
        assert_eq!(settings(&defaults, WITHOUT_PORT, &variables), expected);
    }

    /// Catches a variable that changes the other ports, or overrides one of Keyrum's settings.
    #[test]
    fn variables_describe_the_port_unless_keyrum_is_configured() {
        let defaults = Settings::default();
        let port_scope = scope(DEFAULT_REGION, DEFAULT_ACCOUNT);
        assert_eq!(settings(&defaults, WITH_PORT, &[]).port_scope, port_scope);
        let variables = [("REGION", "ca-central-1"), ("KMS_ACCOUNT_ID", "'777788889999'")];
        let found = settings(&defaults, WITH_PORT, &variables);
        assert_eq!(found.port_scope, scope("ca-central-1", "777788889999"));
        assert_eq!((found.default_region, found.account), (None, None));
        let configured = Settings {
            regions: vec!["us-west-1".parse().unwrap()],
            account: "444455556666".parse().ok(),
            ..Settings::default()
        };
        assert_eq!(settings(&configured, WITH_PORT, &variables).port_scope, scope("us-west-1", "444455556666"));
        let invalid = settings(&defaults, WITH_PORT, &[("REGION", "local")]);
        assert_eq!((invalid.port_scope, invalid.warnings.len()), (port_scope, 1));
    }
}
