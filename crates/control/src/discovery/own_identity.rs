//! Decides what becomes of the identity that the user's environment selects, when clients are pointed at a cluster.
//!
//! An identity is *foreign* if `--enforce-iam` would reject it, or if it comes from SSO or a process. It may be real,
//! and a client that ignores the endpoint variables would act with it on AWS. So a foreign access key loses its secret,
//! and the key `test` overrides a foreign profile or web identity. Any other identity stays, because `test` would turn
//! it into the root user, and a permission test would pass for the wrong reason.

use std::collections::BTreeSet;

use keyrum_service::{is_issued_token, is_unverified_token};
use keyrum_state::looks_issued;

use super::aws_profiles::{FILE_VARIABLES, Profiles};
use super::client_environment::{ENDPOINT_VARIABLE, SESSION_VARIABLE};
use super::identities::IdentityLookup;
use super::user_environment::{PROFILE_VARIABLES, UserEnvironment};
use crate::controller::Controller;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";

/// The access key ID of the root user, and the secret of every key whose signature is not verified.
const MADE_UP: &str = "test";

/// The only variable from which the SDK for JavaScript reads the name of a profile.
const PROFILE: &str = "AWS_PROFILE";

/// The settings with which a profile gets credentials that Keyrum cannot inspect.
const OPAQUE_SETTINGS: [&str; 5] =
    ["credential_process", "credential_source", "login_session", "sso_session", "sso_start_url"];

/// The longest chain of `source_profile` that is followed. A longer one is probably a cycle.
const PROFILE_CHAIN_MAX: usize = 16;

/// The changes to the user's own credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnIdentity {
    /// The variables to change, with `None` for those to unset.
    pub variables: Vec<(&'static str, Option<String>)>,
    /// The variable whose profile or role is replaced by the root user.
    pub(super) overridden: Option<&'static str>,
    /// Whether the cluster enforces IAM. It is only looked up if something is overridden.
    pub(super) is_enforced: bool,
}

impl OwnIdentity {
    /// Inspects this process's environment. The cluster is only asked about an identity that may be foreign.
    pub async fn inspect(cluster: &Controller) -> Result<Self, String> {
        let user = UserEnvironment::read();
        let selection = Selection::new(|name| user.get(name).map(str::to_owned), &user.profiles);
        let names = selection.names();
        let identity = selection.decide(&BTreeSet::new());
        if names.is_empty() && identity.overridden.is_none() {
            return Ok(identity);
        }

        match cluster.look_up_identities(&IdentityLookup { names }).await {
            Ok(found) => Ok(Self { is_enforced: found.enforces_iam, ..selection.decide(&found.existing) }),
            // Most developers have a default profile, which must not keep them from a cluster without a quorum.
            Err(_) if identity.overridden.is_none() && !matches!(selection.keys, Some(Source::Named(_))) => {
                Ok(identity)
            }
            Err(error) => Err(format!("cannot check whether the cluster knows your AWS credentials: {error}")),
        }
    }
}

/// Where a source of credentials leads.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Source {
    /// To an identity that AWS would not accept.
    Harmless,
    /// To this access key ID or role ARN, which is foreign unless the cluster has it.
    Named(String),
    /// To an identity that cannot be the cluster's.
    Foreign,
}

impl Source {
    fn of_key(id: &str, token: Option<&str>) -> Self {
        let is_keyrums = token.is_some_and(|token| is_issued_token(token) || is_unverified_token(token));
        if looks_issued(id, token.is_some()) && !is_keyrums { Self::Named(id.to_owned()) } else { Self::Harmless }
    }

    /// Returns the source at the end of a profile's chain of roles, or `None` if the profile has no credentials. The
    /// roles in between do not matter: the cluster assumes or rejects them, and AWS would reject a harmless source.
    fn of_profile(profiles: &Profiles, name: &str) -> Option<Self> {
        let mut name = name;
        for depth in 0..PROFILE_CHAIN_MAX {
            let setting = |setting: &str| Some(profiles.get(name)?.get(setting)?.as_str());
            // The access key variables are this profile's source, and they lose a foreign secret anyway.
            if setting("credential_source") == Some("Environment") {
                return Some(Self::Harmless);
            }
            if OPAQUE_SETTINGS.into_iter().any(|opaque| setting(opaque).is_some()) {
                return Some(Self::Foreign);
            }

            let key = setting("aws_access_key_id").map(|id| Self::of_key(id, setting("aws_session_token")));
            // A source profile prefers its keys to its own role.
            if depth > 0 && key.is_some() {
                return key;
            }
            match (setting("role_arn"), setting("source_profile")) {
                (Some(role), _) if setting("web_identity_token_file").is_some() => {
                    return Some(Self::Named(role.to_owned()));
                }
                (Some(_), Some(source)) => name = source,
                // The SDK reports a role that has no source.
                (Some(_), None) => return key.or(Some(Self::Harmless)),
                (None, _) if depth > 0 => return Some(Self::Harmless),
                (None, _) => return key,
            }
        }
        Some(Self::Foreign)
    }
}

/// What a source of credentials is to one cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// The environment has no such source.
    Absent,
    /// Clients may use it: it is harmless, or the cluster has it.
    Usable,
    /// Clients must not use it.
    Foreign,
}

impl Standing {
    /// Returns the standing of a source in a cluster that has the `existing` names.
    fn of(source: Option<&Source>, existing: &BTreeSet<String>) -> Self {
        match source {
            None => Self::Absent,
            Some(Source::Harmless) => Self::Usable,
            Some(Source::Named(name)) if existing.contains(name) => Self::Usable,
            Some(Source::Named(_) | Source::Foreign) => Self::Foreign,
        }
    }
}

/// The sources of credentials in an environment.
struct Selection {
    /// The user's own access key variables.
    keys: Option<Source>,
    /// Whether an earlier `keyrum env` has set the access key variables.
    has_earlier_keys: bool,
    web_identity: Option<Source>,
    /// The selected profile, or else the default one.
    profile: Option<Source>,
    /// The variable that has selected the profile.
    profile_variable: Option<&'static str>,
    /// The name of the selected profile, if `AWS_PROFILE` does not have it, so that SDKs disagree.
    disputed_profile: Option<String>,
}

impl Selection {
    fn new(variable: impl Fn(&str) -> Option<String>, profiles: &Profiles) -> Self {
        let (id, secret) = (variable(KEY_ID), variable(SECRET));
        let is_made_up = id.as_deref() == Some(MADE_UP) && secret.as_deref() == Some(MADE_UP);
        let is_session = id.is_some() && id == variable(SESSION_VARIABLE);
        let has_earlier_keys = is_session || (is_made_up && variable(ENDPOINT_VARIABLE).is_some());
        let keys = match (&id, &secret) {
            (Some(id), Some(_)) if !has_earlier_keys => Some(Source::of_key(id, variable(TOKEN).as_deref())),
            _ => None,
        };

        let web_identity = variable("AWS_WEB_IDENTITY_TOKEN_FILE")
            .map(|_| variable("AWS_ROLE_ARN").map_or(Source::Foreign, Source::Named));

        let selected = PROFILE_VARIABLES.into_iter().find_map(|name| Some((name, variable(name)?)));
        let profile = match &selected {
            // The SDK reports a misspelled profile.
            Some((_, name)) if profiles.get(name).is_none() && name != "default" => Some(Source::Harmless),
            Some((_, name)) => Source::of_profile(profiles, name),
            None => Source::of_profile(profiles, "default"),
        };
        let (profile_variable, name) = selected.unzip();
        let disputed_profile = name.filter(|name| variable(PROFILE).as_ref() != Some(name));
        Self { keys, has_earlier_keys, web_identity, profile, profile_variable, disputed_profile }
    }

    /// Returns the access key IDs and role ARNs on whose existence the decision depends.
    fn names(&self) -> BTreeSet<String> {
        let sources = [&self.keys, &self.web_identity, &self.profile].into_iter().flatten();
        sources.filter_map(|source| if let Source::Named(name) = source { Some(name.clone()) } else { None }).collect()
    }

    /// Returns the changes for a cluster that has the `existing` names.
    fn decide(&self, existing: &BTreeSet<String>) -> OwnIdentity {
        use Standing::{Absent, Foreign, Usable};

        let keys = Standing::of(self.keys.as_ref(), existing);
        let web_identity = Standing::of(self.web_identity.as_ref(), existing);
        let profile = Standing::of(self.profile.as_ref(), existing);
        let is_profile_selected = self.profile_variable.is_some();

        // Clients go on using the web identity or the profile. A default profile does not stand in for a web identity.
        let keeps_selection = match (keys, web_identity, profile) {
            (Absent, Usable, _) | (Absent, Absent, Usable) => true,
            (Absent, Foreign, Usable) => is_profile_selected,
            _ => false,
        };

        let mut identity = OwnIdentity::default();
        let made_up = |name| (name, Some(MADE_UP.to_owned()));

        // The SDK for JavaScript ignores the access key variables while a profile is selected. If that profile has no
        // credentials, it goes on to those of the container or the instance.
        let misleads = profile == Foreign || (profile == Absent && !keeps_selection);
        if is_profile_selected && misleads {
            identity.variables.extend(PROFILE_VARIABLES.map(|name| (name, None)));
        } else if let Some(name) = &self.disputed_profile {
            identity.variables.push((PROFILE, keeps_selection.then(|| name.clone())));
        }

        if keys == Foreign {
            // The ID stays, so that `--enforce-iam` still rejects a misspelled one.
            identity.variables.push(made_up(SECRET));
        }
        if keys != Absent {
            return identity;
        }

        if !keeps_selection {
            identity.variables.extend([made_up(KEY_ID), made_up(SECRET), (TOKEN, None)]);
            identity.overridden = match (web_identity, profile) {
                (Absent, Absent) => None,
                (Absent, _) => self.profile_variable,
                _ => Some("AWS_WEB_IDENTITY_TOKEN_FILE"),
            };
            return identity;
        }

        if self.has_earlier_keys {
            identity.variables.extend([KEY_ID, SECRET, TOKEN].map(|name| (name, None)));
        }
        // SDKs disagree on whether a web identity or a profile takes precedence, so hide the foreign one.
        if web_identity == Foreign {
            identity.variables.extend(["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"].map(|name| (name, None)));
        }
        if profile == Foreign {
            identity.variables.extend(FILE_VARIABLES.map(|name| (name, Some("/dev/null".to_owned()))));
        }
        identity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "
        [profile sso]
        sso_session = work
        [profile 'on sso']
        role_arn = arn:known
        source_profile = sso
        [profile role] # comment
        role_arn = arn:later
        source_profile = known
        [profile pod]
        role_arn = arn:known
        web_identity_token_file = token
        [profile 'on keys']
        role_arn = arn:known
        credential_source = Environment
        [profile instance]
        role_arn = arn:known
        credential_source = Ec2InstanceMetadata
        [profile settings]
        region = eu-west-1
        # aws_access_key_id = AKIAREAL";
    const CREDENTIALS: &str = "[known]\naws_access_key_id = AKIAKNOWN\n[real]\naws_access_key_id=AKIAREAL";

    /// Returns the changes to an environment, without the prefix of their names, and then the overridden variable.
    fn changes(environment: &str, credentials: &str) -> String {
        let variable = |name: &str| {
            let mut pairs = environment.split(',').filter_map(|pair| pair.split_once('='));
            pairs.find(|(own, _)| name.trim_start_matches("AWS_") == *own).map(|(_, value)| value.to_owned())
        };
        let selection = Selection::new(variable, &Profiles::parse(CONFIG, credentials));
        let identity = selection.decide(&["AKIAKNOWN", "arn:known"].map(str::to_owned).into());

        let changes =
            identity.variables.into_iter().map(|(name, value)| format!("{name}={}", value.unwrap_or_default()));
        let overridden = identity.overridden.map(|name| format!("!{name}"));
        changes.chain(overridden).collect::<Vec<_>>().join(",").replace("AWS_", "")
    }

    /// Catches a real secret that stays usable, and an identity of the cluster that is replaced by the root user.
    #[test]
    fn only_a_foreign_identity_is_changed() {
        let root = "ACCESS_KEY_ID=test,SECRET_ACCESS_KEY=test,SESSION_TOKEN=";
        let replaced_profile = format!("DEFAULT_PROFILE=,PROFILE=,{root},!PROFILE");
        let earlier = "ACCESS_KEY_ID=test,SECRET_ACCESS_KEY=test,KEYRUM_ENDPOINT=url";
        for (environment, expected) in [
            ("", root),
            (earlier, root),
            ("ACCESS_KEY_ID=minio,SECRET_ACCESS_KEY=s", ""),
            ("ACCESS_KEY_ID=AKIAKNOWN,SECRET_ACCESS_KEY=s", ""),
            ("ACCESS_KEY_ID=AKIAREAL,SECRET_ACCESS_KEY=s", "SECRET_ACCESS_KEY=test"),
            ("ACCESS_KEY_ID=ASIAREAL,SECRET_ACCESS_KEY=s,SESSION_TOKEN=IQoJb3JpZ2luX2Vj", "SECRET_ACCESS_KEY=test"),
            ("ACCESS_KEY_ID=ASIAOURS,SECRET_ACCESS_KEY=s,SESSION_TOKEN=Lasting", ""),
            ("ACCESS_KEY_ID=minio,SECRET_ACCESS_KEY=s,PROFILE=real", "DEFAULT_PROFILE=,PROFILE="),
            ("PROFILE=known", ""),
            ("PROFILE=role", ""),
            ("PROFILE=pod", ""),
            ("PROFILE=misspelled", ""),
            ("PROFILE=on keys", ""),
            ("ACCESS_KEY_ID=AKIAREAL,SECRET_ACCESS_KEY=s,PROFILE=on keys", "SECRET_ACCESS_KEY=test"),
            ("PROFILE=instance", &replaced_profile),
            ("PROFILE=real", &replaced_profile),
            ("PROFILE=sso", &replaced_profile),
            ("PROFILE=on sso", &replaced_profile),
            (&format!("PROFILE=known,{earlier}"), "ACCESS_KEY_ID=,SECRET_ACCESS_KEY=,SESSION_TOKEN="),
            ("WEB_IDENTITY_TOKEN_FILE=t,ROLE_ARN=arn:known", ""),
            ("WEB_IDENTITY_TOKEN_FILE=t,ROLE_ARN=arn:ci", &format!("{root},!WEB_IDENTITY_TOKEN_FILE")),
            ("WEB_IDENTITY_TOKEN_FILE=t,ROLE_ARN=arn:ci,PROFILE=known", "WEB_IDENTITY_TOKEN_FILE=,ROLE_ARN="),
        ] {
            assert_eq!(changes(environment, CREDENTIALS), expected, "{environment}");
        }
    }

    /// Catches a profile variable that leads the SDK for JavaScript past the access keys, to a real identity.
    #[test]
    fn all_sdks_get_the_same_identity() {
        let root = "DEFAULT_PROFILE=,PROFILE=,ACCESS_KEY_ID=test,SECRET_ACCESS_KEY=test,SESSION_TOKEN=";
        for (environment, expected) in [
            ("PROFILE=settings", root),
            ("DEFAULT_PROFILE=settings,PROFILE=real", root),
            ("ACCESS_KEY_ID=minio,SECRET_ACCESS_KEY=s,PROFILE=settings", "DEFAULT_PROFILE=,PROFILE="),
            ("ACCESS_KEY_ID=minio,SECRET_ACCESS_KEY=s,DEFAULT_PROFILE=known,PROFILE=real", "PROFILE="),
            ("DEFAULT_PROFILE=known", "PROFILE=known"),
            ("DEFAULT_PROFILE=known,PROFILE=real", "PROFILE=known"),
            ("WEB_IDENTITY_TOKEN_FILE=t,ROLE_ARN=arn:known,PROFILE=settings", ""),
        ] {
            assert_eq!(changes(environment, CREDENTIALS), expected, "{environment}");
        }
    }

    /// Catches a profile that is replaced by the root user because its settings are written as `name: value`.
    #[test]
    fn a_setting_may_have_a_colon() {
        assert_eq!(changes("PROFILE=local", "[local]\naws_access_key_id: AKIAKNOWN"), "");
        assert_eq!(changes("PROFILE=local", "[local]\nrole_arn: arn:known\nweb_identity_token_file: a=b"), "");
    }

    /// Catches a developer's default profile that makes `--enforce-iam` fail, or that hides the cluster's identity.
    #[test]
    fn a_foreign_default_profile_is_overridden_silently() {
        let real = "[default]\naws_access_key_id = AKIAREAL";
        assert_eq!(changes("", real), "ACCESS_KEY_ID=test,SECRET_ACCESS_KEY=test,SESSION_TOKEN=");
        assert_eq!(changes("", "[default]\naws_access_key_id = AKIAKNOWN"), "");
        assert_eq!(
            changes("WEB_IDENTITY_TOKEN_FILE=t,ROLE_ARN=arn:known", real),
            "CONFIG_FILE=/dev/null,SHARED_CREDENTIALS_FILE=/dev/null"
        );
    }
}
