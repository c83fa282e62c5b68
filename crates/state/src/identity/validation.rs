//! Validates the names, sizes, IDs and policy syntax of an identity: an account, a user, a role or a key that encrypts
//! session tokens. Source: IAM User Guide, "IAM and AWS STS quotas"; IAM API Reference, CreateUser, CreateRole, Tag.
//!
//! The error texts are stored in request outcomes, and are therefore part of the state digest. They must not change,
//! because old logs must replay with the same digest. [`Refusal::InvalidIdentity`] rewords them for display.

use keyrum_authz::{ControlKind, Policy, PolicyKind};
use keyrum_types::AccountId;
use keyrum_types::unicode::{self, Quoted};

use crate::data::identity::{AccessKey, Account, Identity, Role, SessionKey, User};
use crate::{Group, InstanceProfile, ManagedPolicy, Organization, Refusal, StoredPolicy};

/// The maximum total length of the policies of a user or a role, in characters, not counting white space.
/// Deviation: AWS allows 2,048 characters for a user's inline policies. An identity file may use more, because it has no
/// managed policies or groups.
pub const POLICIES_CHARS_MAX: usize = 10_240;

/// The maximum length of a role's trust policy, in characters, not counting white space.
pub const TRUST_CHARS_MAX: usize = 8_192;

/// The maximum length of a permissions boundary or a managed policy, in characters, not counting white space.
pub const BOUNDARY_CHARS_MAX: usize = 6_144;

/// The maximum number of versions of a managed policy.
pub const POLICY_VERSIONS_MAX: usize = 5;

/// The lowest allowed value of [`Role::session_seconds_max`], and its default.
pub const SESSION_SECONDS_MIN: u32 = 3_600;

/// The highest allowed value of [`Role::session_seconds_max`].
pub const SESSION_SECONDS_MAX: u32 = 43_200;

/// The maximum lengths of the two kinds of control policy, in characters, not counting white space. Source: AWS
/// Organizations User Guide, "Quotas and service limits".
const SERVICE_CONTROL_CHARS_MAX: usize = 10_240;
const RESOURCE_CONTROL_CHARS_MAX: usize = 5_120;

/// How deep organizational units can be nested.
pub const UNIT_DEPTH_MAX: usize = 5;

const NAME_CHARS_MAX: usize = 64;
/// The limit for the names of policies, groups and instance profiles.
const LONG_NAME_CHARS_MAX: usize = 128;
const PATH_CHARS_MAX: usize = 512;
const TAGS_MAX: usize = 50;
const TAG_NAME_CHARS_MAX: usize = 128;
const TAG_VALUE_CHARS_MAX: usize = 256;

/// Validates an identity on its own, without comparing it with other identities.
///
/// If `include_parse_cause` is set, the error for a policy that is not valid JSON includes the parser's reason. Logs
/// below `Feature::ParseErrorCauses` recorded the error without it.
pub(super) fn check(identity: &Identity, include_parse_cause: bool) -> Result<(), Refusal> {
    let checked = match identity {
        Identity::Account(account) => check_account(account),
        Identity::User(user) => check_user(user, include_parse_cause),
        Identity::Role(role) => check_role(role, include_parse_cause),
        Identity::SessionKey(key) => check_session_key(key),
        Identity::Policy(policy) => check_managed_policy(policy),
        Identity::Group(group) => check_group(group, include_parse_cause),
        Identity::InstanceProfile(profile) => check_instance_profile(profile),
        Identity::Organization(organization) => check_organization(organization),
    };
    checked.map_err(|problem| Refusal::InvalidIdentity { name: identity.name(), problem })
}

/// Validates a user, role or managed policy of a seed file: its name, its ID and the syntax of its policies.
pub(super) fn check_seeded(identity: &Identity) -> Result<(), Refusal> {
    let check_entity = |name: &str, path: &str, id: &str, prefix: &str| {
        check_name(name, LONG_NAME_CHARS_MAX)?;
        require(path.starts_with('/') && path.ends_with('/'), || format!("the path {} lacks a slash", Quoted(path)))?;
        check_id(id, prefix)
    };
    // The parsed form is cached, and the first request would need it anyway.
    let check_syntax = |policy: &StoredPolicy, kind: PolicyKind| {
        require(policy.parsed(kind).is_some(), || "one of its policies is malformed".to_owned())
    };
    let check_permissions = |policy: &StoredPolicy| check_syntax(policy, PolicyKind::Identity);

    let checked = match identity {
        Identity::User(user) => check_entity(&user.name, &user.path, &user.id, "AIDA")
            .and_then(|()| user.policies.values().try_for_each(check_permissions)),
        Identity::Role(role) => check_entity(&role.name, &role.path, &role.id, "AROA")
            .and_then(|()| role.policies.values().try_for_each(check_permissions))
            .and_then(|()| check_syntax(&role.trust, PolicyKind::Trust)),
        Identity::Policy(policy) => check_entity(&policy.name, &policy.path, &policy.id, "ANPA")
            .and_then(|()| policy.versions.values().try_for_each(|version| check_permissions(&version.document))),
        Identity::Account(_)
        | Identity::SessionKey(_)
        | Identity::Group(_)
        | Identity::InstanceProfile(_)
        | Identity::Organization(_) => Err("a seed file cannot define it".to_owned()),
    };
    checked.map_err(|problem| Refusal::InvalidIdentity { name: identity.name(), problem })
}

/// The result of a check. The error describes the problem.
type Validation = Result<(), String>;

fn require(condition: bool, problem: impl FnOnce() -> String) -> Validation {
    if condition { Ok(()) } else { Err(problem()) }
}

fn check_account(account: &Account) -> Validation {
    if let Some(alias) = &account.alias {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        require((3..=63).contains(&alias.len()) && alias.bytes().all(is_allowed), || {
            format!("the alias {} is not 3 to 63 of a-z, 0-9 and -", Quoted(alias))
        })?;
    }
    if let Some(path) = &account.organization {
        require(is_organization(path), || {
            format!(
                "the organization {} is neither an id such as o-a1b2c3d4e5 nor a path such as \
                 o-a1b2c3d4e5/r-ab12/ou-ab12-11111111/",
                Quoted(path)
            )
        })?;
    }
    check_access_keys(&account.access_keys)
}

/// Returns whether a text is an organization's ID, or that ID followed by a root and up to five organizational units.
fn is_organization(path: &str) -> bool {
    let prefixes = ["o-", "r-", "ou-", "ou-", "ou-", "ou-", "ou-"];
    let segments = path.split_terminator('/');
    (1..=prefixes.len()).contains(&segments.clone().count())
        && segments.zip(prefixes).all(|(segment, prefix)| is_organizations_id(segment, prefix))
}

/// Returns whether a text is an ID of AWS Organizations that starts with `prefix`.
fn is_organizations_id(text: &str, prefix: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let id = text.strip_prefix(prefix).unwrap_or_default();
    (1..=NAME_CHARS_MAX).contains(&id.len()) && id.bytes().all(is_allowed)
}

/// Validates an organization's IDs, policies and size. The error describes the problem.
pub fn check_organization(organization: &Organization) -> Result<(), String> {
    let Organization { id, root, management_account, members, policies, attachments, .. } = organization;
    let check_id = |id: &str, prefix: &str, example: &str| {
        require(is_organizations_id(id, prefix), || format!("{} is not an ID such as {prefix}{example}", Quoted(id)))
    };
    check_id(id, "o-", "a1b2c3d4e5")?;
    check_id(root, "r-", "ab12")?;
    require(members.contains_key(management_account), || "its management account is not a member".to_owned())?;
    for (account, units) in members {
        require(units.iter().flatten().count() <= UNIT_DEPTH_MAX, || {
            format!("the account {account} is more than {UNIT_DEPTH_MAX} organizational units deep")
        })?;
        units.iter().flatten().try_for_each(|unit| check_id(unit, "ou-", "ab12-11111111"))?;
    }

    for (target, numbers) in attachments {
        let is_target = target == root || is_organizations_id(target, "ou-") || target.parse::<AccountId>().is_ok();
        require(is_target, || {
            format!("the target {} is neither its root, nor a unit, nor an account", Quoted(target))
        })?;
        require(numbers.iter().all(|number| *number < policies.len()), || format!("a policy of {target} is missing"))?;
    }

    for policy in policies {
        let name = &policy.name;
        require(!name.is_empty() && !name.contains(|c: char| c.is_ascii_control()), || {
            format!("the policy name {} is empty, or has a control character", Quoted(name))
        })?;
        require(policy.arn.bytes().all(|byte| byte.is_ascii_graphic()), || {
            format!("the policy {name} has an invalid ID")
        })?;
        let chars_max = match policy.kind {
            ControlKind::Service => SERVICE_CONTROL_CHARS_MAX,
            ControlKind::Resource => RESOURCE_CONTROL_CHARS_MAX,
        };
        check_policy(&format!("the policy {name}"), &policy.document, (policy.kind.policy_kind(), true), chars_max)?;
    }

    organization.check_size()
}

fn check_user(user: &User, include_parse_cause: bool) -> Validation {
    check_name(&user.name, NAME_CHARS_MAX)?;
    check_path(&user.path)?;
    check_id(&user.id, "AIDA")?;
    check_tags(&user.tags)?;
    check_policies(&user.policies, include_parse_cause)?;
    check_boundary(user.boundary.as_ref(), include_parse_cause)?;
    check_access_keys(&user.access_keys)
}

fn check_role(role: &Role, include_parse_cause: bool) -> Validation {
    check_name(&role.name, NAME_CHARS_MAX)?;
    check_path(&role.path)?;
    check_id(&role.id, "AROA")?;
    check_tags(&role.tags)?;
    check_policies(&role.policies, include_parse_cause)?;
    check_boundary(role.boundary.as_ref(), include_parse_cause)?;
    check_policy("the trust policy", &role.trust, (PolicyKind::Trust, include_parse_cause), TRUST_CHARS_MAX)?;
    let seconds = role.session_seconds_max;
    require((SESSION_SECONDS_MIN..=SESSION_SECONDS_MAX).contains(&seconds), || {
        format!("sessions of {seconds} s: the most can be {SESSION_SECONDS_MIN} to {SESSION_SECONDS_MAX} s")
    })
}

fn check_managed_policy(policy: &ManagedPolicy) -> Validation {
    check_name(&policy.name, LONG_NAME_CHARS_MAX)?;
    check_path(&policy.path)?;
    check_id(&policy.id, "ANPA")?;
    check_tags(&policy.tags)?;
    let versions = &policy.versions;
    require(versions.len() <= POLICY_VERSIONS_MAX && versions.contains_key(&policy.default_version), || {
        format!("it needs a default version, and can have {POLICY_VERSIONS_MAX} versions")
    })?;
    let kind = (PolicyKind::Identity, true);
    versions.values().try_for_each(|version| check_policy("a version", &version.document, kind, BOUNDARY_CHARS_MAX))
}

fn check_group(group: &Group, include_parse_cause: bool) -> Validation {
    check_name(&group.name, LONG_NAME_CHARS_MAX)?;
    check_path(&group.path)?;
    check_id(&group.id, "AGPA")?;
    check_policies(&group.policies, include_parse_cause)
}

fn check_instance_profile(profile: &InstanceProfile) -> Validation {
    check_name(&profile.name, LONG_NAME_CHARS_MAX)?;
    check_path(&profile.path)?;
    check_id(&profile.id, "AIPA")?;
    check_tags(&profile.tags)
}

fn check_session_key(key: &SessionKey) -> Validation {
    require(key.version >= 1, || "versions count from 1".to_owned())?;
    require(!key.secret.0.is_empty(), || "it has no bytes".to_owned())
}

/// Returns whether a text consists of 1 to `chars_max` letters, digits and characters of `_+=,.@-`.
fn is_name(text: &str, chars_max: usize) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte);
    (1..=chars_max).contains(&text.len()) && text.bytes().all(allowed)
}

fn check_name(name: &str, chars_max: usize) -> Validation {
    require(is_name(name, chars_max), || {
        format!("the name {} is not 1 to {chars_max} letters, digits and _+=,.@-", Quoted(name))
    })
}

fn check_path(path: &str) -> Validation {
    let printable = path.bytes().all(|byte| byte.is_ascii_graphic());
    let has_reserved_chars = path.contains(['*', '?', ':']);
    let has_slashes = path == "/" || (path.len() > 2 && path.starts_with('/') && path.ends_with('/'));
    require(has_slashes && printable && !has_reserved_chars && path.len() <= PATH_CHARS_MAX, || {
        format!("the path {} is not / or /such/as/this/ of at most {PATH_CHARS_MAX} characters", Quoted(path))
    })
}

/// Checks a unique ID, which IAM starts with a prefix for each kind of entity.
fn check_id(id: &str, prefix: &str) -> Validation {
    let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
    require(id.starts_with(prefix) && (16..=32).contains(&id.len()) && id.bytes().all(is_allowed), || {
        format!("the unique id {} is not {prefix} and capital letters and digits", Quoted(id))
    })
}

fn check_tags(tags: &std::collections::BTreeMap<String, String>) -> Validation {
    require(tags.len() <= TAGS_MAX, || format!("{} tags: {TAGS_MAX} are the most", tags.len()))?;
    let mut lowercase_names: Vec<String> = tags.keys().map(|name| name.to_ascii_lowercase()).collect();
    lowercase_names.sort_unstable();
    lowercase_names.dedup();
    // Condition keys are case-insensitive, so a policy could not distinguish such tags.
    require(lowercase_names.len() == tags.len(), || "two tags differ in the case of letters alone".to_owned())?;
    for (name, value) in tags {
        let allowed = |c: char| unicode::is_alphanumeric(c) || unicode::is_whitespace(c) || "_.:/=+-@".contains(c);
        let is_valid = (1..=TAG_NAME_CHARS_MAX).contains(&name.chars().count())
            && value.chars().count() <= TAG_VALUE_CHARS_MAX
            && name.chars().chain(value.chars()).all(allowed)
            && !name.to_ascii_lowercase().starts_with("aws:");
        require(is_valid, || format!("the tag {} cannot be one", Quoted(name)))?;
    }
    Ok(())
}

fn check_policies(
    policies: &std::collections::BTreeMap<String, StoredPolicy>,
    include_parse_cause: bool,
) -> Validation {
    let total_chars: usize = policies.values().map(|policy| policy_length(policy.text())).sum();
    require(total_chars <= POLICIES_CHARS_MAX, || {
        format!("its policies have {total_chars} characters together: {POLICIES_CHARS_MAX} are the most")
    })?;
    for (name, policy) in policies {
        require(is_name(name, LONG_NAME_CHARS_MAX), || {
            format!("the policy's name {} is not 1 to {LONG_NAME_CHARS_MAX} letters, digits and _+=,.@-", Quoted(name))
        })?;
        let what = format!("the policy {name}");
        let kind = (PolicyKind::Identity, include_parse_cause);
        check_policy(&what, policy, kind, POLICIES_CHARS_MAX)?;
    }
    Ok(())
}

fn check_boundary(boundary: Option<&StoredPolicy>, include_parse_cause: bool) -> Validation {
    let Some(boundary) = boundary else {
        return Ok(());
    };
    let what = "the permissions boundary";
    let kind = (PolicyKind::Boundary, include_parse_cause);
    check_policy(what, boundary, kind, BOUNDARY_CHARS_MAX)
}

fn check_policy(
    what: &str,
    policy: &StoredPolicy,
    (kind, include_parse_cause): (PolicyKind, bool),
    chars_max: usize,
) -> Validation {
    let chars = policy_length(policy.text());
    require(chars <= chars_max, || format!("{what} has {chars} characters: {chars_max} are the most"))?;
    match Policy::parse(policy.text(), kind) {
        Ok(_) => Ok(()),
        Err(malformed) if include_parse_cause => Err(format!("{what}: {malformed}")),
        Err(malformed) => Err(format!("{what}: {}", malformed.without_cause())),
    }
}

/// Returns the length of a policy without white space. Source: "IAM and AWS STS quotas", IAM name and character limits.
pub fn policy_length(text: &str) -> usize {
    text.chars().filter(|&c| !unicode::is_whitespace(c)).count()
}

fn check_access_keys(keys: &[AccessKey]) -> Validation {
    require(keys.len() <= super::ACCESS_KEYS_MAX, || {
        format!("{} access keys: {} are the most", keys.len(), super::ACCESS_KEYS_MAX)
    })?;
    for key in keys {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        // An ID of only digits selects an account when any credentials are accepted, and the prefix `ASIA` is reserved
        // for sessions.
        let is_valid = (16..=128).contains(&key.id.len())
            && key.id.bytes().all(is_allowed)
            && !key.id.bytes().all(|byte| byte.is_ascii_digit())
            && !key.id.starts_with("ASIA");
        require(is_valid, || {
            format!("the access key id {} is not 16 to 128 letters and digits, such as AKIA...", Quoted(&key.id))
        })?;
        require(!key.secret.0.is_empty(), || format!("the access key {} has no secret", key.id))?;
    }
    Ok(())
}
