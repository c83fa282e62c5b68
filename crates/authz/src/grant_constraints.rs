//! The rules for grants: which requesters a grant names, when its constraints are met, and which further grants it
//! allows its grantee to create.
//!
//! Source: AWS KMS Developer Guide, "Grants in AWS KMS" and "Using grant constraints".

use std::collections::BTreeMap;

use keyrum_types::{AccountId, ArnParts, GrantOperation, Region, partition_of};

use crate::principal::{NamedPrincipal, PrincipalMatch};
use crate::request::{PrincipalKind, Requester};

/// A grant's constraints. Every constraint that is present must be met.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Constraints<'g> {
    /// The encryption context must consist of exactly these pairs.
    pub context_equals: Option<&'g BTreeMap<String, String>>,
    /// The encryption context must contain these pairs, and may contain others.
    pub context_subset: Option<&'g BTreeMap<String, String>>,
    /// The ARN of the resource on whose behalf a service must make the request.
    pub source_arn: Option<&'g str>,
}

/// Returns the actions that use a key's material: the cryptographic ones, and GetPublicKey.
pub fn key_uses() -> impl Iterator<Item = GrantOperation> {
    use GrantOperation::{CreateGrant, DescribeKey, RetireGrant};
    GrantOperation::ALL.iter().copied().filter(|action| !matches!(action, CreateGrant | DescribeKey | RetireGrant))
}

/// Returns a service principal in its regional form, such as `sns.us-east-1.amazonaws.com`.
pub fn regional_service_name(region: &Region, name: &str) -> String {
    match name.split_once('.') {
        Some((service, domain @ ("amazonaws.com" | "amazonaws.com.cn"))) => {
            format!("{service}.{region}.{domain}")
        }
        _ => name.to_owned(),
    }
}

/// Reverses [`regional_service_name`]. Returns `None` unless `name` is the regional form of another name.
pub fn global_service_name(region: &Region, name: &str) -> Option<String> {
    let (service, rest) = name.split_once('.')?;
    let domain = rest.strip_prefix(region.as_str())?;
    matches!(domain, ".amazonaws.com" | ".amazonaws.com.cn").then(|| format!("{service}{domain}"))
}

/// Returns how `requester` matches a grant's principal, which is an ARN or a unique ID, possibly that of a session.
/// Does not allocate.
///
/// `revised_rules` is true from feature level 6 on. Below that level, the ARN of an account's root matches that account
/// in every partition.
pub fn match_grant_principal(principal: &str, requester: &Requester<'_>, revised_rules: bool) -> PrincipalMatch {
    if requester.kind == PrincipalKind::Service {
        return PrincipalMatch::NoMatch;
    }
    if requester.role_arn == Some(principal) {
        return PrincipalMatch::Role;
    }
    if principal == requester.arn {
        return PrincipalMatch::Direct;
    }

    // The unique ID of a role session is `<role ID>:<session name>`, so a role's ID is a prefix of it.
    match requester.unique_id.strip_prefix(principal) {
        _ if principal.is_empty() => PrincipalMatch::NoMatch,
        // An account ID is also the unique ID of its root user, but it names the whole account.
        Some("") if requester.kind != PrincipalKind::Root => PrincipalMatch::Direct,
        Some(rest) if rest.starts_with(':') && requester.kind == PrincipalKind::AssumedRole => PrincipalMatch::Role,
        _ => match account_root(principal) {
            Some((partition, _)) if revised_rules && partition_of(requester.arn).unwrap_or_default() != partition => {
                PrincipalMatch::NoMatch
            }
            Some((_, account)) => NamedPrincipal::Account(account).match_requester(requester, revised_rules),
            None => PrincipalMatch::NoMatch,
        },
    }
}

/// Returns the partition and the account if `arn` is the ARN of an account's root.
pub(crate) fn account_root(arn: &str) -> Option<(&str, AccountId)> {
    let ArnParts { partition, service: "iam", region: "", account, resource: "root" } = ArnParts::parse(arn)? else {
        return None;
    };
    Some((partition, account.parse().ok()?))
}

/// Returns whether a request meets a grant's constraints.
///
/// `context` is the request's encryption context. Some operations have none, and are exempt from the constraints on it
/// (see [`checks_encryption_context`]). For CreateGrant, [`allows_child_grant`] instead requires the new grant to be at
/// least as strict.
///
/// `source_arn` is the resource on whose behalf a service makes the request. RetireGrant does not need it.
pub fn constraints_met(
    constraints: &Constraints<'_>,
    operation: GrantOperation,
    context: &BTreeMap<String, String>,
    source_arn: Option<&str>,
) -> bool {
    let source_matches = match constraints.source_arn {
        Some(required) if operation != GrantOperation::RetireGrant => source_arn == Some(required),
        Some(_) | None => true,
    };
    let context_matches = !checks_encryption_context(operation)
        || (constraints.context_equals.is_none_or(|required| contexts_equal(required, context))
            && constraints.context_subset.is_none_or(|required| includes(context, required)));
    source_matches && context_matches
}

/// Returns whether an operation must meet a grant's encryption context constraints.
pub fn checks_encryption_context(operation: GrantOperation) -> bool {
    !matches!(
        operation,
        GrantOperation::CreateGrant
            | GrantOperation::DescribeKey
            | GrantOperation::GetPublicKey
            | GrantOperation::RetireGrant
    )
}

/// Returns whether the constraints `child` allow nothing that the constraints `parent` forbid.
pub fn at_least_as_strict(child: &Constraints<'_>, parent: &Constraints<'_>) -> bool {
    let keeps_source_arn = parent.source_arn.is_none_or(|arn| child.source_arn == Some(arn));
    let keeps_context_equals = (parent.context_equals).is_none_or(|required| {
        child.context_equals.is_some_and(|child_context| contexts_equal(child_context, required))
    });
    let keeps_context_subset = parent.context_subset.is_none_or(|required| {
        let narrower = [child.context_equals, child.context_subset];
        (narrower.into_iter().flatten()).any(|child_context| includes(child_context, required))
    });
    keeps_source_arn && keeps_context_equals && keeps_context_subset
}

/// Returns whether a requester whose only permission for CreateGrant is the grant `parent` may create the grant
/// `child`. The child's operations must be a subset of the parent's, and its constraints must be at least as strict.
pub fn allows_child_grant(
    parent: (&[GrantOperation], &Constraints<'_>),
    child: (&[GrantOperation], &Constraints<'_>),
) -> bool {
    let (parent_operations, parent_constraints) = parent;
    let (child_operations, child_constraints) = child;
    child_operations.iter().all(|operation| parent_operations.contains(operation))
        && at_least_as_strict(child_constraints, parent_constraints)
}

/// Returns whether `all` contains every pair of `subset`. Keys are case-insensitive, and values are case-sensitive.
fn includes(all: &BTreeMap<String, String>, subset: &BTreeMap<String, String>) -> bool {
    subset.iter().all(|(key, value)| {
        all.get(key) == Some(value)
            || (all.iter()).any(|(other, other_value)| other.eq_ignore_ascii_case(key) && other_value == value)
    })
}

fn contexts_equal(one: &BTreeMap<String, String>, other: &BTreeMap<String, String>) -> bool {
    one.len() == other.len() && includes(one, other) && includes(other, one)
}
