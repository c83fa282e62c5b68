//! The user's environment variables and AWS profile, and where they send AWS clients before Keyrum changes anything.
//!
//! Only [`UserEnvironment::read`] performs I/O. Commands and test packages derive their variables from the same answers.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use hyper::Uri;
use keyrum_runtime::Blocking;
use keyrum_server::ApiService;
use serde::Serialize;

use super::aws_profiles::{self, FILE_VARIABLES, Profiles};

/// The variable that holds the URL of the endpoint. `keyrum` commands use it unless they are given a data directory.
pub const ENDPOINT_VARIABLE: &str = "KEYRUM_ENDPOINT";

/// The variable that gives an endpoint to every AWS service without one of its own.
pub(super) const GLOBAL_ENDPOINT_VARIABLE: &str = "AWS_ENDPOINT_URL";

/// The variables from which AWS clients read their Region. Some clients read only one of them.
pub(super) const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];

/// The variables that select a profile, in botocore's order of precedence.
pub(super) const PROFILE_VARIABLES: [&str; 2] = ["AWS_DEFAULT_PROFILE", "AWS_PROFILE"];

/// The variables with which an SDK rejects an endpoint URL, and the profile's settings that have the same effect.
const CONFLICTING_SETTINGS: [(&str, &str); 2] =
    [("AWS_USE_DUALSTACK_ENDPOINT", "use_dualstack_endpoint"), ("AWS_USE_FIPS_ENDPOINT", "use_fips_endpoint")];

/// The domains of AWS's endpoints in all partitions, which include the FIPS, dual-stack and VPC endpoints.
const AWS_DOMAINS: [&str; 11] = [
    ".amazonaws.com",
    ".amazonaws.com.cn",
    ".amazonaws.eu",
    ".amazonwebservices.com",
    ".amazonwebservices.com.cn",
    ".amazonwebservices.eu",
    ".aws",
    ".aws.scloud",
    ".ic.gov",
    ".sgov.gov",
    ".adc-e.uk",
];

/// Where the clients of a service send their requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Destination {
    Aws,
    /// A Keyrum cluster, such as that of an earlier `keyrum env`.
    Keyrum,
    /// Another emulator.
    Other,
}

/// The variables and profiles of a process.
#[derive(Clone, Default)]
pub struct UserEnvironment {
    /// The variables that have a value. An empty one counts as unset.
    pub(super) variables: BTreeMap<String, String>,
    /// The paths of the config file and the credentials file.
    pub(super) files: [PathBuf; 2],
    pub(super) profiles: Profiles,
}

impl UserEnvironment {
    /// Reads this process's variables, and the files that they select.
    pub fn read() -> Self {
        let text = |text: OsString| text.to_string_lossy().into_owned();
        let variables = std::env::vars_os().filter(|(_, value)| !value.is_empty());
        let files = aws_profiles::selected_files();
        Self {
            variables: variables.map(|(name, value)| (text(name), text(value))).collect(),
            profiles: Blocking::Threads.in_place(|| Profiles::read(&files)),
            files,
        }
    }

    /// Returns the environment after changes to its identity, which can deselect the profile or hide the files.
    pub(super) fn with_identity(&self, changes: &[(&'static str, Option<String>)]) -> Self {
        let mut changed = self.clone();
        for (name, value) in changes {
            match value {
                Some(value) => changed.variables.insert((*name).to_owned(), value.clone()),
                None => changed.variables.remove(*name),
            };
            if FILE_VARIABLES.contains(name) {
                changed.profiles = Profiles::default();
            }
        }
        changed
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    pub(super) fn profile_name(&self) -> &str {
        PROFILE_VARIABLES.into_iter().find_map(|name| self.get(name)).unwrap_or("default")
    }

    /// Returns a setting of the selected profile.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.profiles.get(self.profile_name())?.get(name).map(String::as_str)
    }

    /// Returns the Region that the user wants for the clients that read `variable`. A variable that is not set follows the
    /// other one, so that all clients use the same Region, and then the profile.
    pub(super) fn region_for(&self, variable: &str) -> Option<&str> {
        let of_variables = [variable].into_iter().chain(REGION_VARIABLES).find_map(|name| self.get(name));
        of_variables.or_else(|| self.setting("region"))
    }

    /// Returns the endpoints in the profile's `services` section that no variable overrides, by their variables' names.
    pub(super) fn service_endpoints(&self) -> BTreeMap<String, String> {
        let applies = |name: &str| self.get(name).or_else(|| self.get(GLOBAL_ENDPOINT_VARIABLE)).is_none();
        let endpoints = self.profiles.service_endpoints(self.profile_name()).filter(|(name, _)| applies(name));
        endpoints.map(|(name, url)| (name, url.to_owned())).collect()
    }

    /// Returns where the clients that read an endpoint variable go. `clusters` has the URLs of Keyrum's clusters, apart from
    /// the one in [`ENDPOINT_VARIABLE`].
    pub(super) fn destination(&self, variable: &str, clusters: &[&str]) -> Destination {
        let of_url = |url: &str| {
            let mut clusters = clusters.iter().copied().chain(self.get(ENDPOINT_VARIABLE));
            if is_aws(url) {
                Destination::Aws
            } else if clusters.any(|cluster| origin(cluster) == origin(url)) {
                Destination::Keyrum
            } else {
                Destination::Other
            }
        };
        let of_services = self.service_endpoints();
        // The global variable would override the profile's endpoint for each service.
        if variable == GLOBAL_ENDPOINT_VARIABLE && of_services.values().any(|url| of_url(url) == Destination::Other) {
            return Destination::Other;
        }

        let of_variables = self.get(variable).or_else(|| self.get(GLOBAL_ENDPOINT_VARIABLE));
        let of_profile = || of_services.get(variable).map(String::as_str).or_else(|| self.setting("endpoint_url"));
        of_variables.or_else(of_profile).map_or(Destination::Aws, of_url)
    }

    /// Returns the endpoint variables that get the cluster's URL. Only KMS and STS lose another emulator.
    pub(super) fn endpoint_variables(&self, clusters: &[&str]) -> Vec<&'static str> {
        let is_free = |variable: &str| self.destination(variable, clusters) != Destination::Other;
        let is_served =
            |service: &ApiService| !service.yields_to_other_emulator() || is_free(service.endpoint_variable());

        let mut names =
            Vec::from_iter(ApiService::ALL.into_iter().filter(is_served).map(ApiService::endpoint_variable));
        if is_free(GLOBAL_ENDPOINT_VARIABLE) {
            names.push(GLOBAL_ENDPOINT_VARIABLE);
        }
        names
    }

    /// Returns the variables that must be `false` for clients to use an endpoint variable. Unlike an unset variable, that
    /// value also overrides the profile.
    pub(super) fn switched_off_variables(&self) -> Vec<&'static str> {
        let is_set =
            |(variable, setting): &(&str, &str)| self.get(variable).or_else(|| self.setting(setting)).is_some();
        let conflicts = CONFLICTING_SETTINGS.into_iter().filter(is_set).map(|(variable, _)| variable);
        // A client can select another profile, which has this setting.
        conflicts.chain(["AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"]).collect()
    }
}

/// Returns a URL without its path, which may name a role.
fn origin(url: &str) -> &str {
    url.match_indices('/').nth(2).map_or(url, |(path_start, _)| &url[..path_start])
}

/// Returns whether a URL is an endpoint of AWS.
fn is_aws(url: &str) -> bool {
    let host = url.parse::<Uri>().ok().and_then(|uri| uri.host().map(str::to_ascii_lowercase));
    host.is_some_and(|host| AWS_DOMAINS.iter().any(|domain| host.trim_end_matches('.').ends_with(domain)))
}

#[cfg(test)]
impl UserEnvironment {
    /// Creates an environment from `NAME=VALUE` words, and the text of a config file.
    pub(super) fn parse(variables: &str, config: &str) -> Self {
        let pairs = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
        let variables = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { variables, profiles: Profiles::parse(config, ""), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an endpoint of AWS or of Keyrum that is kept as if it were another emulator's, and an emulator that is lost.
    #[test]
    fn only_another_emulator_keeps_its_variable() {
        let (aws, other) = ("https://iam.amazonaws.com", "http://amazonaws.com.localhost:4566");
        for (variables, setting, expected) in [
            (format!("AWS_ENDPOINT_URL_IAM={aws}"), "", [true, true]),
            ("AWS_ENDPOINT_URL=https://vpce-1.kms.us-east-1.vpce.amazonaws.com:443/".to_owned(), "", [true, true]),
            (
                format!("AWS_ENDPOINT_URL=https://KMS.us-east-1.API.AWS. AWS_ENDPOINT_URL_IAM={other}"),
                "",
                [true, false],
            ),
            (format!("AWS_ENDPOINT_URL={other} AWS_ENDPOINT_URL_IAM={aws}"), "", [false, true]),
            (format!("AWS_ENDPOINT_URL={other}"), "", [false, false]),
            (
                "AWS_ENDPOINT_URL=http://old:1/_keyrum/role/app KEYRUM_ENDPOINT=http://old:1".to_owned(),
                "",
                [true, true],
            ),
            (String::new(), "endpoint_url = http://localhost:4566", [false, false]),
            (String::new(), "services = missing", [true, true]),
            (String::new(), "services = own\n[services own]\ns3 =\n endpoint_url = http://s3", [false, true]),
            (String::new(), "services = own\n[services own]\niam =\n endpoint_url = http://iam", [false, false]),
            (String::new(), "endpoint_url = https://kms.us-east-1.amazonaws.com", [true, true]),
            ("AWS_PROFILE=other".to_owned(), "endpoint_url = http://localhost:4566", [true, true]),
        ] {
            let replaced = UserEnvironment::parse(&variables, &format!("[default]\n{setting}")).endpoint_variables(&[]);
            let is_replaced = ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_IAM"].map(|name| replaced.contains(&name));
            assert_eq!(is_replaced, expected, "{variables} {setting}");
        }
    }
}
