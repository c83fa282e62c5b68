//! The environment variables that point AWS clients and `keyrum` commands at a cluster. A child process, such as a test
//! suite, receives them directly, and `keyrum env` prints them.

use std::ffi::OsString;
use std::path::PathBuf;

use keyrum_types::Region;
use tokio::process::Command;

use super::no_proxy::no_proxy_variables;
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
const SESSION_VARIABLE: &str = "KEYRUM_SESSION_KEY";

/// The variables from which AWS clients read their Region. Some clients read only one of them.
const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];

/// The settings that a child process receives through its environment.
#[derive(Clone)]
pub struct ClientEnvironment {
    /// The URL of the cluster's endpoint.
    pub endpoint: String,
    /// The Regions that the child process can use; the first is the default.
    pub regions: Vec<Region>,
    /// The data directory, or `None` if `keyrum` commands should find the cluster by its endpoint.
    pub data: Option<PathBuf>,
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

    /// Returns a warning if the environment selects a web identity that AWS clients will not use. The identity is not
    /// kept like other credentials, because on a build machine it is that machine's real one.
    pub fn warning(&self) -> Option<&'static str> {
        let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        (self.session.is_none() && is_set("AWS_WEB_IDENTITY_TOKEN_FILE")).then_some(
            "warning: AWS clients prefer access keys to AWS_WEB_IDENTITY_TOKEN_FILE, and will not use that role; to test \
             it, unset AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY afterwards",
        )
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

    /// Returns the variables to change in this process's environment, with `None` for those to unset. The caller's own
    /// credentials and other emulator are kept, and so is its Region if the cluster has that Region.
    pub fn variables(&self) -> Vec<(&'static str, Option<OsString>)> {
        let value_of = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());

        // The user may have pointed other AWS services, including IAM, at another emulator. The endpoint of a cluster
        // that was selected earlier is not one.
        let is_elsewhere = |name: &str| value_of(name).is_some() && value_of(name) != value_of(ENDPOINT_VARIABLE);
        let mut urls = vec!["AWS_ENDPOINT_URL_KMS", "AWS_ENDPOINT_URL_STS"];
        if !is_elsewhere("AWS_ENDPOINT_URL") {
            urls.extend(Some("AWS_ENDPOINT_URL_IAM").filter(|name| !is_elsewhere(name)));
            urls.push("AWS_ENDPOINT_URL");
        }
        urls.push(ENDPOINT_VARIABLE);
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

        let credentials = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
        let has_earlier_session = value_of(SESSION_VARIABLE).is_some_and(|key| value_of(credentials[0]) == Some(key));
        if let Some(session) = &self.session {
            let names = [credentials[0], credentials[1], "AWS_SESSION_TOKEN", SESSION_VARIABLE];
            let values = [&session.access_key, &session.secret, &session.token, &session.access_key];
            variables.extend(names.into_iter().zip(values.map(|value| Some(value.into()))));
        } else if has_earlier_session || credentials.iter().any(|name| value_of(name).is_none()) {
            variables.extend(credentials.map(|name| (name, Some("test".into()))));
            variables.push(("AWS_SESSION_TOKEN", None));
            variables.extend(has_earlier_session.then_some((SESSION_VARIABLE, None)));
        }

        // This variable would make AWS clients ignore the endpoint variables.
        variables.push(("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", None));
        variables
    }
}

/// Returns the names of the Regions in this process's environment.
fn named_regions() -> Vec<String> {
    let values = REGION_VARIABLES.iter().filter_map(|name| std::env::var(name).ok());
    values.filter(|value| !value.is_empty()).collect()
}
