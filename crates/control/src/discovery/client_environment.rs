//! The environment variables that point AWS clients and `keyrum` commands at a cluster. A child process, such as a test
//! suite, receives them directly, and `keyrum env` prints them.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Once;

use keyrum_terminal::output;
use keyrum_types::Region;
use tokio::process::Command;

use super::no_proxy;
use super::own_identity::OwnIdentity;
pub use super::user_environment::ENDPOINT_VARIABLE;
use super::user_environment::{PROFILE_VARIABLES, REGION_VARIABLES, UserEnvironment};
use crate::role_session::RoleSession;

/// The variable that holds the data directory, so that `keyrum` commands find the cluster of their parent process.
pub const DATA_VARIABLE: &str = "KEYRUM_DATA";

/// The variable that `keyrum lab explore` sets to the path of its cluster's ready file, which lists the cluster's
/// addresses. Test packages and `keyrum` commands then use the endpoint in that file.
pub const EXPLORE_VARIABLE: &str = "KEYRUM_EXPLORE_READY_FILE";

/// The variable that holds the access key ID of a session that Keyrum has put into the environment. Unlike the user's own
/// credentials, such a session is not kept for the next command or cluster.
pub(super) const SESSION_VARIABLE: &str = "KEYRUM_SESSION_KEY";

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
    /// Adds the Regions of the caller's environment or profile that start on first use, which are those that `admit` returns.
    #[must_use]
    pub fn with_first_use(mut self, admit: impl Fn(&str) -> Option<Region>) -> Self {
        let user = UserEnvironment::read();
        self.regions.extend(REGION_VARIABLES.into_iter().filter_map(|variable| admit(user.region_for(variable)?)));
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

    /// Returns the variables to change in this process's environment, with `None` for those to unset.
    pub fn variables(&self) -> Vec<(String, Option<OsString>)> {
        self.variables_for(&UserEnvironment::read())
    }

    /// Returns the variables to change in an environment. Its other emulator is kept, and so is its Region if the cluster
    /// has that Region.
    fn variables_for(&self, user: &UserEnvironment) -> Vec<(String, Option<OsString>)> {
        let identity = self.identity_variables(user);
        // The endpoints of a profile that is no longer selected would leave the other services to AWS.
        let mut remaining = user.with_identity(&identity);
        // As variables, the profile's endpoints take precedence over the global variable, which keeps the rest from AWS.
        let mut of_profile = remaining.service_endpoints();
        remaining.variables.extend(of_profile.clone());

        let urls = remaining.endpoint_variables(&[&self.endpoint]).into_iter().chain([ENDPOINT_VARIABLE]);
        let mut variables = Vec::from_iter(urls.map(|name| (name, Some(OsString::from(&self.endpoint)))));
        variables.push((DATA_VARIABLE, self.data.clone().map(OsString::from)));
        let exemptions = no_proxy::extend(&self.endpoint, &user.variables);
        variables.extend(exemptions.into_iter().map(|(name, hosts)| (name, Some(hosts.into()))));

        for name in REGION_VARIABLES {
            let kept = self.regions.iter().find(|region| Some(region.as_str()) == user.region_for(name));
            variables.push((name, Some(kept.unwrap_or(&self.regions[0]).as_str().into())));
        }

        variables.extend(identity.into_iter().map(|(name, value)| (name, value.map(OsString::from))));
        variables.extend(remaining.switched_off_variables().into_iter().map(|name| (name, Some("false".into()))));

        of_profile.retain(|name, _| variables.iter().all(|(own, _)| own != name));
        let own = variables.into_iter().map(|(name, value)| (name.to_owned(), value));
        own.chain(of_profile.into_iter().map(|(name, url)| (name, Some(url.into())))).collect()
    }

    /// Returns the changes that give clients the session, or else the caller's own identity.
    fn identity_variables(&self, user: &UserEnvironment) -> Vec<(&'static str, Option<String>)> {
        let unset = |name: &'static str| user.get(name).map(|_| (name, None));
        let Some(session) = &self.session else {
            return self.identity.variables.iter().cloned().chain(unset(SESSION_VARIABLE)).collect();
        };

        // The SDK for JavaScript would prefer a selected profile to the session.
        let profiles = PROFILE_VARIABLES.into_iter().filter_map(unset);
        let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", SESSION_VARIABLE];
        let values = [&session.access_key, &session.secret, &session.token, &session.access_key];
        profiles.chain(names.into_iter().zip(values.map(|value| Some(value.clone())))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the value that a variable gets in an environment, on a cluster of us-east-1 and eu-west-1.
    fn value_of(name: &str, user: &UserEnvironment, identity: OwnIdentity) -> Option<OsString> {
        let regions = ["us-east-1", "eu-west-1"].map(|name| name.parse().unwrap()).into();
        let environment =
            ClientEnvironment { endpoint: "http://k:1".to_owned(), regions, data: None, identity, session: None };
        environment.variables_for(user).into_iter().rfind(|(own, _)| own == name)?.1
    }

    /// Catches a program that ignores its profile's Region, keeps its FIPS setting, or loses its emulator.
    #[test]
    fn a_program_follows_its_profile() {
        let services = "services = own\n[services own]\ns3 =\n endpoint_url = http://s3\n\
                        kms =\n endpoint_url = http://kms\n$(id) =\n endpoint_url = http://id";
        for (variables, setting, name, expected) in [
            ("", "region = eu-west-1", "AWS_REGION", Some("eu-west-1")),
            ("", "region = ap-south-1", "AWS_REGION", Some("us-east-1")),
            ("AWS_REGION=us-east-1", "region = eu-west-1", "AWS_DEFAULT_REGION", Some("us-east-1")),
            ("", "use_fips_endpoint = true", "AWS_USE_FIPS_ENDPOINT", Some("false")),
            ("", "", "AWS_USE_FIPS_ENDPOINT", None),
            ("", "endpoint_url = http://localhost:4566", "AWS_ENDPOINT_URL", None),
            ("", "endpoint_url = http://localhost:4566", "AWS_ENDPOINT_URL_KMS", Some("http://k:1")),
            ("", services, "AWS_ENDPOINT_URL", Some("http://k:1")),
            ("", services, "AWS_ENDPOINT_URL_KMS", Some("http://k:1")),
            ("", services, "AWS_ENDPOINT_URL_IAM", Some("http://k:1")),
            ("", services, "AWS_ENDPOINT_URL_S3", Some("http://s3")),
            ("", services, "AWS_ENDPOINT_URL_$(ID)", None),
            ("AWS_ENDPOINT_URL=http://all", services, "AWS_ENDPOINT_URL_S3", None),
        ] {
            let user = UserEnvironment::parse(variables, &format!("[default]\n{setting}"));
            assert_eq!(
                value_of(name, &user, OwnIdentity::default()),
                expected.map(OsString::from),
                "{variables} {setting}"
            );
        }
    }

    /// Catches other services that go to AWS, because their emulator was in a profile that Keyrum has deselected.
    #[test]
    fn a_deselected_profile_keeps_only_its_region() {
        let config = "[profile work]\nregion = eu-west-1\nendpoint_url = http://localhost:4566";
        let user = UserEnvironment::parse("AWS_PROFILE=work", config);
        let identity = OwnIdentity { variables: vec![("AWS_PROFILE", None)], ..OwnIdentity::default() };
        let values = ["AWS_REGION", "AWS_ENDPOINT_URL"].map(|name| value_of(name, &user, identity.clone()).unwrap());
        assert_eq!(values, ["eu-west-1", "http://k:1"]);
    }
}
