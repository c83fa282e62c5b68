//! Finds what other policies allow the roles of a custom resource's handler, once all files are loaded.
//!
//! A key policy can let a role change a key, and a trust policy can let it become another role. Neither needs a permission
//! in the role's own policies if it is in the role's account, and a file of any format may have them.

use std::collections::BTreeSet;

use keyrum_authz::{Element, RawPolicy, RawStatement, matches_wildcards};
use keyrum_state::{Identity, Role};

use super::handlers::allows_change;
use crate::description::{Description, UnseenCode};
use crate::skip::Skip;

/// What a custom resource may do if its role is not known to be harmless.
pub(super) const ROLE_EFFECT: &str = "change keys or permissions with the role of its function";

/// Returns the reason for the gap of a custom resource that may have an effect.
pub(super) fn gap_reason(id: &str, effect: &str) -> String {
    format!("The custom resource {id} may {effect}, and Keyrum does not run it")
}

/// Adds a gap for each custom resource whose roles get further permissions. `is_named_elsewhere` tells whether a file
/// other than a template names a role's ARN, for example in a grant or in a resource that Keyrum skips.
pub(crate) fn note_gaps(description: &mut Description, is_named_elsewhere: &dyn Fn(&str) -> bool) {
    let Description { unseen_code, wanted_keys, identities, catalog, .. } = description;
    if unseen_code.is_empty() {
        return;
    }

    let final_roles = Vec::from_iter(identities.iter().filter_map(|(_, identity)| match identity {
        Identity::Role(role) => Some(role),
        _ => None,
    }));
    let key_policies = wanted_keys.iter().filter_map(|key| Some((key.key.account, key.policy.as_deref()?)));
    let texts = key_policies.chain(final_roles.iter().map(|role| (role.account, role.trust.text())));
    let policies = Vec::from_iter(texts.filter_map(|(account, text)| Some((account, RawPolicy::parse(text)?))));
    let statements = policies.iter().flat_map(|(account, policy)| policy.statements().map(move |it| (*account, it)));
    let changes = Vec::from_iter(statements.filter(|(_, statement)| allows_change(*statement)));
    let partly_unknown = BTreeSet::from_iter(catalog.unknown.arns().cloned());

    let gains_permissions = |(arn, judged): (&String, &Role)| {
        let is_unchanged = |role: &&Role| {
            (role.account, &role.name, &role.policies, &role.iam.attached)
                == (judged.account, &judged.name, &judged.policies, &judged.iam.attached)
        };
        is_named_elsewhere(arn)
            || !final_roles.iter().any(is_unchanged)
            || partly_unknown.contains(arn)
            || changes.iter().any(|(account, statement)| *account == judged.account && may_apply_to(*statement, arn))
    };
    for UnseenCode { stack, id, at, roles } in std::mem::take(unseen_code) {
        if roles.iter().any(gains_permissions) {
            let root_stack = catalog.stacks[stack].root_stack.clone();
            catalog.skip(&root_stack, &id, &at, Skip::permissions(None, gap_reason(&id, ROLE_EFFECT)));
        }
    }
}

/// Returns whether a statement of a key policy or trust policy may apply to a role's own request.
fn may_apply_to(statement: RawStatement<'_>, arn: &str) -> bool {
    let is_public = statement.value(Element::Principal) == "*"
        || statement.has(Element::NotPrincipal)
        || statement.aws_principals().any(|it| it == "*");
    let excludes_role = |(operator, key, values): (&str, &str, Vec<String>)| {
        let is_positive = ["StringEquals", "StringLike", "ArnEquals", "ArnLike"].contains(&operator);
        let names_others = || values.iter().all(|it| !it.contains('$') && !matches_wildcards(it, arn));
        is_positive
            && (key.eq_ignore_ascii_case("kms:ViaService")
                || key.eq_ignore_ascii_case("aws:PrincipalArn") && names_others())
    };
    let session = format!(":assumed-role/{}/", arn.rsplit('/').next().unwrap_or_default());
    let is_named = statement.aws_principals().any(|it| it == arn || it.contains(&session));
    is_named || is_public && !statement.conditions().any(excludes_role)
}
