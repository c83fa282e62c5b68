//! The environment variables that point AWS clients and `keyrum` commands at a cluster. A child process, such as a test
//! suite, receives them directly, and `keyrum env` prints them.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Once;

use hyper::Uri;
use keyrum_server::ApiService;
use keyrum_terminal::output;
use keyrum_types::Region;
use tokio::process::Command;

use super::no_proxy::no_proxy_variables;
use super::own_identity::{OwnIdentity, PROFILE_VARIABLES};
use crate::role_session::RoleSession;

/// The variable that holds the data directory, so that `keyrum` commands find the cluster of their parent process.
pub const DATA_VARIABLE: &str = "KEYRUM_DATA";

/// The variable that holds the URL of the endpoint. `keyrum` commands use it unless they are given a data directory.
pub const ENDPOINT_VARIABLE: &str = "KEYRUM_ENDPOINT";

/// The variable that `keyrum lab explore` sets to the path of its cluster's ready file, which lists the cluster's
/// addresses. Test packages and `keyrum` commands then use the endpoint in that file.
pub const EXPLORE_VARIABLE: &str = "KEYRUM_EXPLORE_READY_FILE";

/// The variable that holds the access key ID of a session that Keyrum has put into the environment. Unlike the user's own
/// credentials, such a session is not kept for the next command or cluster.
pub(super) const SESSION_VARIABLE: &str = "KEYRUM_SESSION_KEY";

/// The variables from which AWS clients read their Region. Some clients read only one of them.
const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];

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

/// The settings that a child process receives through its environment.
#[derive(Clone)]
pub struct ClientEnvironment {
    /// The URL of the cluster's endpoint.
    pub endpoint: String,
    /// The Regions that the child process can use; the first is the default.
    pub regions: Vec<Region>,
    /// The data directory, or `None` if `keyrum` commands should find the cluster by its endpoint.
    pub data: Option<PathBuf>,
    /// The changes to the caller's own credentials.
    pub identity: OwnIdentity,
    /// The session whose credentials replace the caller's own.
    pub session: Option<RoleSession>,
}

impl ClientEnvironment {
    /// Adds the Regions of the caller's environment that start on first use, which are those that `admit` returns.
    #[must_use]
    pub fn with_first_use(mut self, admit: impl Fn(&str) -> Option<Region>) -> Self {
        self.regions.extend(named_regions().iter().filter_map(|name| admit(name)));
        self
    }

    /// Reports a selected profile or web identity that the root user replaces. That is an error under `--enforce-iam`,
    /// and otherwise a note, which is printed once.
    pub fn check_identity(&self) -> Result<(), String> {
        static NOTE: Once = Once::new();

        let (Some(variable), None) = (self.identity.overridden, &self.session) else {
            return Ok(());
        };
        let cause = format!("{variable} selects an identity that this cluster does not have");
        if self.identity.is_enforced {
            return Err(format!(
                "{cause}, and IAM is enforced; create that identity, unset {variable}, or pass --role"
            ));
        }
        NOTE.call_once(|| output::print_stderr(&format!("note: {cause}, so AWS clients act as the root user")));
        Ok(())
    }

    /// Sets the [variables](Self::variables) on `command`.
    pub fn apply_to(&self, command: &mut Command) {
        for (name, value) in self.variables() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
    }

    /// Returns the variables to change in this process's environment, with `None` for those to unset. The caller's
    /// other emulator is kept, and so is its Region if the cluster has that Region.
    pub fn variables(&self) -> Vec<(&'static str, Option<OsString>)> {
        let value_of = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());

        let urls = endpoint_variables(value_of);
        let mut variables = Vec::from_iter(urls.into_iter().map(|name| (name, Some(OsString::from(&self.endpoint)))));
        variables.push((DATA_VARIABLE, self.data.clone().map(OsString::from)));
        variables
            .extend(no_proxy_variables(&self.endpoint).into_iter().map(|(name, hosts)| (name, Some(hosts.into()))));

        for name in REGION_VARIABLES {
            // A variable that is not set follows the other one, so that all clients use the same Region.
            let wanted = match value_of(name) {
                Some(value) => value.into_string().ok(),
                None => named_regions().pop(),
            };
            let kept = self.regions.iter().find(|region| Some(region.as_str()) == wanted.as_deref());
            variables.push((name, Some(kept.unwrap_or(&self.regions[0]).as_str().into())));
        }

        if let Some(session) = &self.session {
            // The SDK for JavaScript would prefer a selected profile to the session.
            variables
                .extend(PROFILE_VARIABLES.into_iter().filter(|name| value_of(name).is_some()).map(|name| (name, None)));
            let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", SESSION_VARIABLE];
            let values = [&session.access_key, &session.secret, &session.token, &session.access_key];
            variables.extend(names.into_iter().zip(values.map(|value| Some(value.into()))));
        } else {
            variables.extend(
                self.identity.variables.iter().map(|(name, value)| (*name, value.as_ref().map(OsString::from))),
            );
            if value_of(SESSION_VARIABLE).is_some() {
                variables.push((SESSION_VARIABLE, None));
            }
        }

        // Unlike an unset variable, `false` also overrides a profile that ignores the endpoint variables.
        variables.push(("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", Some("false".into())));
        variables
    }
}

/// Returns the names of the Regions in this process's environment.
fn named_regions() -> Vec<String> {
    let values = REGION_VARIABLES.iter().filter_map(|name| std::env::var(name).ok());
    values.filter(|value| !value.is_empty()).collect()
}

/// Returns the variables that get the cluster's URL, in an environment whose values `value_of` returns.
fn endpoint_variables(value_of: impl Fn(&str) -> Option<OsString>) -> Vec<&'static str> {
    // The user may have pointed other AWS services, including IAM and tagging, at another emulator. Neither AWS nor a
    // cluster that was selected earlier is one.
    let names_aws = |name: &str| value_of(name).is_some_and(|url| is_aws(&url.to_string_lossy()));
    let is_elsewhere =
        |name: &str| value_of(name).is_some() && value_of(name) != value_of(ENDPOINT_VARIABLE) && !names_aws(name);
    let has_other_emulator = is_elsewhere("AWS_ENDPOINT_URL");
    let is_served = |service: &ApiService| {
        let name = service.endpoint_variable();
        !service.yields_to_other_emulator() || names_aws(name) || !(has_other_emulator || is_elsewhere(name))
    };

    let mut names = Vec::from_iter(ApiService::ALL.into_iter().filter(is_served).map(ApiService::endpoint_variable));
    if !has_other_emulator {
        names.push("AWS_ENDPOINT_URL");
    }
    names.push(ENDPOINT_VARIABLE);
    names
}

/// Returns whether a URL is an endpoint of AWS.
fn is_aws(url: &str) -> bool {
    let host = url.parse::<Uri>().ok().and_then(|uri| uri.host().map(str::to_ascii_lowercase));
    host.is_some_and(|host| AWS_DOMAINS.iter().any(|domain| host.trim_end_matches('.').ends_with(domain)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an endpoint of AWS that is kept as if it were another emulator's.
    #[test]
    fn only_another_emulator_keeps_its_variable() {
        let names = ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_IAM"];
        let (aws, other) = (Some("https://iam.amazonaws.com"), Some("http://amazonaws.com.localhost:4566"));
        for (urls, expected) in [
            ([None, aws], [true, true]),
            ([Some("https://vpce-1.kms.us-east-1.vpce.amazonaws.com:443/"), None], [true, true]),
            ([Some("https://KMS.us-east-1.API.AWS."), other], [true, false]),
            ([other, aws], [false, true]),
            ([other, None], [false, false]),
        ] {
            let value_of = |name: &str| urls[names.iter().position(|own| *own == name)?].map(OsString::from);
            let replaced = endpoint_variables(value_of);
            assert_eq!(names.map(|name| replaced.contains(&name)), expected, "{urls:?}");
        }
    }
}
