//! Recognizes a stack's resource in the cluster, although its ARN may have changed.
//!
//! An *identity*, which here is a role, user or managed policy, stays the same if its partition, its path or the case
//! of its name changes. Its *canonical name* omits these: `arn:aws:iam::111122223333:role/team/App` has the canonical
//! name `111122223333:role/app`. The canonical name of a key or an alias is its ARN.

use keyrum_state::Identity;

/// What identifies a resource across edits of its template.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CanonicalName(String);

impl CanonicalName {
    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn of_arn(arn: &str) -> Self {
        let iam_resource = arn.split_once(":iam::").and_then(|(_, rest)| rest.split_once('/'));
        let Some((account_and_kind, path_and_name)) = iam_resource else {
            return Self(arn.to_owned());
        };
        let name = path_and_name.rsplit('/').next().unwrap_or(path_and_name);
        Self(format!("{account_and_kind}/{name}").to_ascii_lowercase())
    }

    /// Returns the name of a role, user or managed policy. That of any other identity matches no resource.
    pub(super) fn of_identity(identity: &Identity) -> Self {
        // Any partition gives the same name.
        Self::of_arn(&arn_of(identity, "aws").unwrap_or_default())
    }
}

/// Returns the unique ID of a role, user or managed policy.
pub(super) fn id_of(identity: &Identity) -> Option<&str> {
    match identity {
        Identity::Role(role) => Some(&role.id),
        Identity::User(user) => Some(&user.id),
        Identity::Policy(policy) => Some(&policy.id),
        _ => None,
    }
}

/// Returns whether Keyrum has generated an identity's unique ID for a stack.
///
/// After its four-letter prefix, such as `AROA`, such an ID is hexadecimal. All others are in base 32, and one in 17
/// million of those has only hexadecimal digits too.
pub(super) fn has_generated_id(identity: &Identity) -> bool {
    id_of(identity).is_some_and(|id| id.bytes().skip("AROA".len()).all(|byte| byte.is_ascii_hexdigit()))
}

/// Returns the unique ID that an identity has in AWS, or `None` if Keyrum has generated its ID.
pub(super) fn id_in_aws(identity: &Identity) -> Option<&str> {
    if has_generated_id(identity) { None } else { id_of(identity) }
}

/// Returns the ARN of a role, user or managed policy in a partition.
pub(super) fn arn_of(identity: &Identity, partition: &str) -> Option<String> {
    match identity {
        Identity::Role(role) => Some(role.arn(partition)),
        Identity::User(user) => Some(user.arn(partition)),
        Identity::Policy(policy) => Some(policy.arn(partition)),
        _ => None,
    }
}
