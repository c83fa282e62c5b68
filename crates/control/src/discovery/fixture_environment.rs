//! The variables with which a test package points its own process, or a child, at a cluster that may not run yet.
//!
//! A fixture differs from `keyrum dev -- COMMAND`: a test can still choose a Region, an identity or a mock after it. So it
//! only supplies what is missing, and gets the variables in groups, with the facts from which it picks among them.

use std::collections::BTreeMap;

use keyrum_server::ApiService;
use keyrum_types::Region;
use serde::Serialize;

use super::no_proxy;
use super::user_environment::{Destination, GLOBAL_ENDPOINT_VARIABLE, REGION_VARIABLES, UserEnvironment};

/// The variables that select a source of credentials, apart from access keys.
const CREDENTIAL_VARIABLES: [&str; 3] =
    ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];

/// The settings that give a profile a source of credentials.
const CREDENTIAL_SETTINGS: [&str; 6] =
    ["aws_access_key_id", "credential_process", "login_session", "role_arn", "sso_session", "sso_start_url"];

const KEY_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
const TOKEN_VARIABLES: [&str; 2] = ["AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN"];

/// The output of `keyrum env --offline`. It has no secret.
#[derive(Serialize)]
pub struct FixtureEnvironment<'a> {
    /// The endpoint variables that do not keep another emulator.
    endpoints: BTreeMap<&'static str, &'a str>,
    /// The settings with which clients would ignore or reject those endpoints.
    settings: BTreeMap<&'static str, &'static str>,
    proxy: BTreeMap<&'static str, String>,
    /// The Region variables that are missing, unless the profile has a Region.
    region: BTreeMap<&'static str, &'a str>,
    /// The root user's keys, unless there are other credentials. `None` unsets a variable.
    credentials: BTreeMap<&'static str, Option<&'static str>>,
    /// Where the clients that read each endpoint variable go without these changes.
    current: BTreeMap<&'static str, CurrentEndpoint<'a>>,
    /// The endpoints that a variable or any profile gives KMS or STS, and which the cluster takes the place of.
    configured_endpoints: Vec<&'a str>,
    /// Whether there is a source of credentials, apart from the access key variables.
    selects_identity: bool,
    profile: ProfileFacts<'a>,
    /// The absolute paths of the files on which this output depends.
    files: Vec<String>,
}

#[derive(Serialize)]
struct CurrentEndpoint<'a> {
    kind: Destination,
    /// The URL, if a variable has it.
    url: Option<&'a str>,
}

#[derive(Serialize)]
struct ProfileFacts<'a> {
    name: &'a str,
    region: Option<&'a str>,
    access_key_id: Option<&'a str>,
    role_arn: Option<&'a str>,
    credential_source: Option<&'a str>,
    web_identity_token_file: Option<&'a str>,
}

impl<'a> FixtureEnvironment<'a> {
    /// Chooses the variables for the cluster at `endpoint`. `own` has the URLs of the process's other clusters.
    pub fn new(user: &'a UserEnvironment, endpoint: &'a str, default_region: &'a Region, own: &[String]) -> Self {
        let clusters = Vec::from_iter(own.iter().map(String::as_str).chain([endpoint]));
        let selects_identity = CREDENTIAL_VARIABLES.iter().any(|name| user.get(name).is_some())
            || CREDENTIAL_SETTINGS.iter().any(|name| user.setting(name).is_some());

        let current = |name: &'static str| {
            let url = user.get(name).or_else(|| user.get(GLOBAL_ENDPOINT_VARIABLE));
            (name, CurrentEndpoint { kind: user.destination(name, &clusters), url })
        };
        let service_variables = ApiService::ALL.into_iter().map(ApiService::endpoint_variable);
        let absolute = |file| std::path::absolute(file).ok().map(|file| file.display().to_string());

        Self {
            endpoints: user.endpoint_variables(&clusters).into_iter().map(|name| (name, endpoint)).collect(),
            settings: user.switched_off_variables().into_iter().map(|name| (name, "false")).collect(),
            proxy: no_proxy::extend(endpoint, &user.variables).into_iter().collect(),
            region: missing_region(user, default_region),
            credentials: if selects_identity { BTreeMap::new() } else { missing_keys(user) },
            current: service_variables.chain([GLOBAL_ENDPOINT_VARIABLE]).map(current).collect(),
            configured_endpoints: configured_endpoints(user),
            selects_identity,
            profile: ProfileFacts {
                name: user.profile_name(),
                region: user.setting("region"),
                access_key_id: user.setting("aws_access_key_id"),
                role_arn: user.setting("role_arn"),
                credential_source: user.setting("credential_source"),
                web_identity_token_file: user.setting("web_identity_token_file"),
            },
            files: user.files.iter().filter_map(absolute).collect(),
        }
    }
}

fn missing_region<'a>(user: &'a UserEnvironment, default: &'a Region) -> BTreeMap<&'static str, &'a str> {
    if user.setting("region").is_some() {
        return BTreeMap::new();
    }
    let unset = REGION_VARIABLES.into_iter().filter(|name| user.get(name).is_none());
    unset.map(|name| (name, user.region_for(name).unwrap_or(default.as_str()))).collect()
}

fn missing_keys(user: &UserEnvironment) -> BTreeMap<&'static str, Option<&'static str>> {
    if KEY_VARIABLES.iter().all(|name| user.get(name).is_some()) {
        return BTreeMap::new();
    }
    let tokens = TOKEN_VARIABLES.into_iter().filter(|name| user.get(name).is_some()).map(|name| (name, None));
    tokens.chain(KEY_VARIABLES.map(|name| (name, Some("test")))).collect()
}

fn configured_endpoints(user: &UserEnvironment) -> Vec<&str> {
    let variables =
        [GLOBAL_ENDPOINT_VARIABLE, ApiService::Kms.endpoint_variable(), ApiService::Sts.endpoint_variable()];
    let of_variables = variables.into_iter().filter_map(|name| user.get(name));
    let urls = of_variables.chain(user.profiles.endpoints.iter().map(String::as_str));
    urls.map(|url| url.trim_end_matches('/')).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Catches a Region or an identity of the user's that the fixture hides, and a missing one that it does not supply.
    #[test]
    fn only_what_is_missing_is_supplied() {
        let both = json!({ "AWS_REGION": "us-east-1", "AWS_DEFAULT_REGION": "us-east-1" });
        let keys = json!({ "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test" });
        for (variables, setting, region, credentials) in [
            ("", "", &both, &keys),
            ("AWS_REGION=eu-west-1", "", &json!({ "AWS_DEFAULT_REGION": "eu-west-1" }), &keys),
            ("", "region = eu-west-1", &json!({}), &keys),
            ("", "sso_session = work", &both, &json!({})),
            ("AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b", "", &both, &json!({})),
        ] {
            let user = UserEnvironment::parse(variables, &format!("[default]\n{setting}"));
            let first = "us-east-1".parse().unwrap();
            let output = json!(FixtureEnvironment::new(&user, "http://127.0.0.1:1", &first, &[]));
            assert_eq!((&output["region"], &output["credentials"]), (region, credentials), "{variables} {setting}");
        }
    }
}
