//! The identities' part of the transcript language, in which golden files list commands and their results. This module
//! parses the identity commands, and prints identity rows.
//!
//! A line names an identity as `PutIdentity account 1`, `PutIdentity user 1:ada`, `PutIdentity role 1:ops` or
//! `PutIdentity session-key 1`. The number is an account's number, or the version of the session key, which encrypts
//! session tokens.
//!
//! The options are `id=`, `path=`, `tags=a:1`, `keys=ID,ID` (`-ID` for an inactive access key), `policies=NAME,NAME`,
//! `boundary`, `trust=none` (for an invalid trust policy), `seconds=` (a role's maximum session duration), `alias=` and
//! `expect=` (the revision that the identity must have).
//!
//! `PutIdentity organization` has the management account 9, the account 1 in the unit `ou-a`, and the account 2 in the
//! root `r-a`. Its options `r-a=`, `ou-a=` and `own=` (account 1) list policies such as `scp:DisableKey`.

use std::collections::BTreeMap;

use keyrum_authz::ControlKind;
use keyrum_state::{
    AccessKey, AccessKeyOwner, Account, ControlPolicy, Identity, IdentityName, IdentityRow, IdentityUpdate,
    Organization, Role, SessionKey, State, StoredPolicy, User,
};
use keyrum_types::{SealedMaterial, UnixMillis};

use crate::script::account;

/// An identity policy that allows every KMS action.
pub(crate) const POLICY: &str = r#"{"Statement":[{"Effect":"Allow","Action":"kms:*","Resource":"*"}]}"#;

/// A trust policy that lets every principal assume the role.
pub(crate) const TRUST: &str = r#"{"Statement":[{"Effect":"Allow","Principal":"*","Action":"sts:AssumeRole"}]}"#;

/// Parses an identity name such as `user 1:ada`.
pub(crate) fn parse_name(words: &[&str]) -> IdentityName {
    let account_and_name = || {
        let (number, name) = words[1].split_once(':').unwrap();
        (account(number.parse().unwrap()), name.to_owned())
    };
    match words[0] {
        "account" => IdentityName::Account(account(words[1].parse().unwrap())),
        "user" => {
            let (account, name) = account_and_name();
            IdentityName::User(account, name)
        }
        "role" => {
            let (account, name) = account_and_name();
            IdentityName::Role(account, name)
        }
        "session-key" => IdentityName::SessionKey(words[1].parse().unwrap()),
        "organization" => IdentityName::Organization,
        other => panic!("no such kind of identity: {other}"),
    }
}

fn secret(text: &str) -> SealedMaterial {
    SealedMaterial(text.as_bytes().into())
}

/// Parses the value of `keys=`. Each key's secret is its ID.
pub(crate) fn access_keys(ids: Option<&str>) -> Vec<AccessKey> {
    let ids = ids.unwrap_or_default().split(',');
    let key = |id: &str| AccessKey {
        id: id.trim_start_matches('-').to_owned(),
        secret: secret(id.trim_start_matches('-')),
        active: !id.starts_with('-'),
        created: UnixMillis(0),
    };
    ids.filter(|id| !id.is_empty()).map(key).collect()
}

/// Parses the value of `policies=`. `NAME:none` is a malformed policy, `NAME:long` an oversized one, and any other name
/// gets `POLICY`.
fn policies(names: Option<&str>) -> BTreeMap<String, StoredPolicy> {
    let names = names.unwrap_or_default().split(',');
    let names = names.filter(|name| !name.is_empty());
    names
        .map(|name| match name.split_once(':') {
            Some((name, "none")) => (name.to_owned(), "none".into()),
            // `NAME:KEY/VALUE` allows ReplicateKey, and every other action only if the condition key has that value.
            Some((name, condition)) if let Some((key, value)) = condition.rsplit_once('/') => {
                let replicate = r#"{"Effect":"Allow","Action":"kms:ReplicateKey","Resource":"*"}"#;
                let condition = format!(r#""Condition":{{"StringEquals":{{"{key}":"{value}"}}}}"#);
                let others = format!(r#"{{"Effect":"Allow","Action":"kms:*","Resource":"*",{condition}}}"#);
                (name.to_owned(), format!(r#"{{"Statement":[{replicate},{others}]}}"#).into())
            }
            // Pad the policy with `x` to 10,300 characters.
            Some((name, "long")) => (name.to_owned(), format!("{POLICY:x<10300}").into()),
            _ => (name.to_owned(), POLICY.into()),
        })
        .collect()
}

/// Returns the control policy with a name such as `scp:DisableKey` or `rcp:*`, which denies that action. After `@`, the
/// name can have a Region, to whose requests the Deny is limited, or `key`, which limits it to keys' ARNs.
pub(crate) fn control_policy(name: &str) -> ControlPolicy {
    let (kind, rest) = name.split_once(':').unwrap();
    let (kind, principal) = match kind {
        "scp" => (ControlKind::Service, ""),
        _ => (ControlKind::Resource, r#""Principal":"*","#),
    };
    let (action, scope) = match rest.split_once('@') {
        None => (rest, r#""Resource":"*""#.to_owned()),
        Some((action, "key")) => (action, r#""Resource":"arn:aws:kms:*:*:key/*""#.to_owned()),
        Some((action, region)) => {
            (action, format!(r#""Resource":"*","Condition":{{"StringEquals":{{"aws:RequestedRegion":"{region}"}}}}"#))
        }
    };
    let document = format!(r#"{{"Statement":{{"Effect":"Deny",{principal}"Action":"kms:{action}",{scope}}}}}"#);
    ControlPolicy { kind, name: name.to_owned(), arn: format!("arn:{name}"), document: document.into() }
}

fn organization(option: &dyn Fn(&str) -> Option<String>) -> Organization {
    let mut organization = Organization {
        id: "o-a".to_owned(),
        root: "r-a".to_owned(),
        management_account: account(9),
        members: [(account(1), Some(vec!["ou-a".to_owned()])), (account(2), Some(Vec::new())), (account(9), None)]
            .into(),
        policies: Vec::new(),
        attachments: BTreeMap::new(),
        restricted_targets: [].into(),
    };
    for (name, target) in [("r-a", "r-a"), ("ou-a", "ou-a"), ("own", "000000000001")] {
        for policy in option(name).iter().flat_map(|names| names.split(',')) {
            organization.add_policy(control_policy(policy), [target.to_owned()]);
        }
    }
    organization
}

/// Returns the identity that a transcript line describes. `option` looks up a `name=value` option. The default ID of a
/// user or role is its IAM prefix followed by its name, which is padded with `A` to 16 characters.
pub(crate) fn parse_identity(
    words: &[&str],
    option: &dyn Fn(&str) -> Option<String>,
    tags: Vec<(String, String)>,
) -> Identity {
    let keys = access_keys(option("keys").as_deref());
    let policies = policies(option("policies").as_deref());
    let boundary = words.contains(&"boundary").then(|| POLICY.into());
    let path = option("path").unwrap_or_else(|| "/".to_owned());
    let created = UnixMillis(0);
    match parse_name(words) {
        IdentityName::Account(account) => Identity::Account(Account {
            organization: None,
            account,
            alias: option("alias"),
            access_keys: keys,
            created,
        }),
        IdentityName::User(account, name) => Identity::User(User {
            iam: Default::default(),
            account,
            path,
            id: option("id").unwrap_or_else(|| format!("AIDA{:A<16}", name.to_uppercase())),
            name,
            created,
            tags: tags.into_iter().collect(),
            policies,
            boundary,
            access_keys: keys,
        }),
        IdentityName::Role(account, name) => Identity::Role(Role {
            iam: Default::default(),
            account,
            path,
            id: option("id").unwrap_or_else(|| format!("AROA{:A<16}", name.to_uppercase())),
            name,
            created,
            tags: tags.into_iter().collect(),
            trust: match option("trust").as_deref() {
                Some(text) => text.into(),
                None => TRUST.into(),
            },
            policies,
            boundary,
            session_seconds_max: option("seconds").map_or(3600, |text| text.parse().unwrap()),
        }),
        IdentityName::Organization => Identity::Organization(organization(option)),
        IdentityName::Policy(..)
        | IdentityName::Group(..)
        | IdentityName::InstanceProfile(..)
        | IdentityName::AccessKey(_) => {
            unreachable!("only the IAM API uses these names")
        }
        IdentityName::SessionKey(version) => Identity::SessionKey(SessionKey {
            version,
            secret: secret(&option("secret").unwrap_or_else(|| "key".to_owned())),
            created,
        }),
    }
}

/// Formats each access key as `ID@CREATION_TIME`, with the prefix `-` if it is inactive.
fn keys_text(keys: &[AccessKey]) -> String {
    let key = |key: &AccessKey| {
        let mark = if key.active { "" } else { "-" };
        // A test secret is its key's ID, possibly preceded by the header of a domain key version.
        let secret_matches_id = key.secret.0.ends_with(key.id.as_bytes());
        assert!(secret_matches_id, "an access key has the secret of another key");
        format!("{mark}{}@{}", key.id, key.created)
    };
    match keys {
        [] => String::new(),
        keys => format!(" keys=[{}]", keys.iter().map(key).collect::<Vec<_>>().join(", ")),
    }
}

pub(crate) fn identity_text(identity: &Identity) -> String {
    let mut text = identity.name().to_string();
    let common_fields_text = |path: &str, id: &str, created: UnixMillis, tags: &BTreeMap<String, String>| {
        let mut text = format!(" {id} path={path} created={created}");
        if !tags.is_empty() {
            text += &format!(" tags={tags:?}");
        }
        text
    };
    let policies_text = |policies: &BTreeMap<String, StoredPolicy>, boundary: &Option<StoredPolicy>| {
        let names: Vec<_> = policies.keys().map(String::as_str).collect();
        let mut text = String::new();
        if !names.is_empty() {
            text += &format!(" policies=[{}]", names.join(", "));
        }
        if boundary.is_some() {
            text += " boundary";
        }
        text
    };
    match identity {
        Identity::Account(account) => {
            text += &format!(" created={}", account.created);
            if let Some(alias) = &account.alias {
                text += &format!(" alias={alias}");
            }
        }
        Identity::User(user) => {
            text += &common_fields_text(&user.path, &user.id, user.created, &user.tags);
            text += &policies_text(&user.policies, &user.boundary);
        }
        Identity::Role(role) => {
            text += &common_fields_text(&role.path, &role.id, role.created, &role.tags);
            text += &policies_text(&role.policies, &role.boundary);
            text += &format!(" sessions={}s", role.session_seconds_max);
        }
        Identity::Policy(policy) => text += &format!(" created={}", policy.created),
        Identity::Group(group) => text += &format!(" created={}", group.created),
        Identity::InstanceProfile(profile) => text += &format!(" created={}", profile.created),
        Identity::Organization(organization) => text += &format!(" policies={}", organization.policies.len()),
        Identity::SessionKey(key) => text += &format!(" created={}", key.created),
    }
    text + &keys_text(identity.access_keys())
}

pub(crate) fn row_text(row: &IdentityRow) -> String {
    format!("{}: {}", row.revision, identity_text(&row.identity))
}

pub(crate) fn update_text(update: &IdentityUpdate) -> String {
    match &update.identity {
        Some(identity) => format!("{}: {}", update.revision, identity_text(identity)),
        None => format!("{}: {} is gone", update.revision, update.name),
    }
}

/// Returns the output of `show identities`, `show access-key ID` and `show principal NAME`, or `None` for any other
/// query.
pub(crate) fn show(state: &State, words: &[&str]) -> Option<Vec<String>> {
    Some(match words[0] {
        "identities" => {
            let mut lines: Vec<_> = state.identities().map(|row| row_text(row)).collect();
            // The last line shows the home Region, where identities are changed, and the Regions that receive its
            // changes.
            if let Some(replication) = state.identity_replication() {
                let subscribers: Vec<_> = replication.subscribers.iter().map(|region| region.as_str()).collect();
                lines.push(format!(
                    "changed in {}, {} changes, told: [{}]",
                    replication.home,
                    replication.revision,
                    subscribers.join(", ")
                ));
            }
            lines
        }
        "access-key" => vec![match state.access_key(words[1]) {
            None => "unknown".to_owned(),
            Some((key, owner, revision)) => {
                let owner = match owner {
                    AccessKeyOwner::Root(account) => format!("root of {}", account.account),
                    AccessKeyOwner::User(user) => user.arn("aws"),
                };
                let status = if key.active { "active" } else { "inactive" };
                format!("{status}, of {owner}, change {revision}")
            }
        }],
        "principal" => vec![if state.principal_exists(words[1], Default::default()) {
            "exists".to_owned()
        } else {
            "does not exist".to_owned()
        }],
        _ => return None,
    })
}
