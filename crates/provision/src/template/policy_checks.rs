//! Warns about policies in CloudFormation templates that Keyrum loads, but that would make a deployment on AWS fail.
//!
//! [`check`] looks for three mistakes:
//!
//! - An identity or trust policy breaks a rule of IAM.
//! - A policy names a user or role that no template defines.
//! - A key policy fails the *lockout safety check* of AWS KMS: it would not let the *deployer*, which is the principal
//!   that creates the stack, call PutKeyPolicy afterwards.
//!
//! The first and the last are gaps in the failover check. The second is none, because the principal may exist, and the
//! check tries each one that a key policy names.

use std::collections::BTreeSet;

use keyrum_authz::{
    AuthorizationRequest, Element, EmptyContext, IamDocument, IdentitySide, NamedPrincipal, Policy, PolicyKind,
    PrincipalKind, RawPolicy, RawStatement, Requester, check_for_iam, locks_out,
};
use keyrum_state::{Enforcement, State};
use keyrum_types::{AccountId, account_id_of, root_arn};
use serde_json::json;

use super::node::TemplateNode;
use super::policy::to_document;
use super::report::Report;
use super::resource::Evaluated;
use crate::catalog::MANAGED_POLICY;
use crate::position::Position;

/// A policy document in a resource's properties.
struct PolicyProperty<'a> {
    node: &'a TemplateNode,
    kind: PolicyKind,
    /// The rules that IAM applies to the document. A key policy has none.
    iam_rules: Option<IamDocument>,
}

/// Returns all policy documents of a resource.
fn policies_of<'a>(item: &'a Evaluated<'_>) -> Vec<PolicyProperty<'a>> {
    let mut policies = Vec::new();
    let mut add = |node: Option<&'a TemplateNode>, kind, iam_rules| {
        policies.extend(node.map(|node| PolicyProperty { node, kind, iam_rules }));
    };

    let properties = &item.properties;
    for inline in properties.items_of("Policies").unwrap_or_default() {
        add(inline.find(&["PolicyDocument"]), PolicyKind::Identity, Some(IamDocument::Inline));
    }
    let own_rules = if item.resource.kind == MANAGED_POLICY { IamDocument::Managed } else { IamDocument::Inline };
    add(properties.find(&["PolicyDocument"]), PolicyKind::Identity, Some(own_rules));
    add(properties.find(&["AssumeRolePolicyDocument"]), PolicyKind::Trust, Some(IamDocument::Trust));
    add(properties.find(&["KeyPolicy"]), PolicyKind::Key, None);
    policies
}

/// Checks the policies of all resources. `identities` has the users and roles that the templates define.
/// `report` must come from the translation, because the lockout check reads each stack's resources from it.
pub(super) fn check(resources: &[Evaluated<'_>], identities: &State, report: &mut Report) {
    let accounts = resources.iter().map(|item| item.scope.stack.target.account).collect();
    for item in resources {
        let id = &item.resource.id;
        for PolicyProperty { node, kind, iam_rules } in policies_of(item) {
            // Discard the report, because the translation has already converted and reported this document.
            let Ok(document) = to_document(node, kind, &mut Report::default()) else {
                continue;
            };

            if let Some(rules) = iam_rules
                && let Err(error) = check_for_iam(&document.text, rules)
            {
                report.undeployable(
                    item.resource.stack,
                    id,
                    &node.at,
                    format!("IAM would reject this policy of {id}: {error}"),
                );
            }

            let policy = RawPolicy::parse(&document.text).unwrap_or_default();
            for (statement, at) in policy.statements().zip(&document.statements) {
                note_unknown_principals(statement, at, &accounts, identities, report);
            }

            // A bypass flag that is unknown or invalid may be true, so it suppresses the warning too.
            let bypass = item.properties.flag("BypassPolicyLockoutSafetyCheck");
            let has_lockout_check = kind == PolicyKind::Key && matches!(bypass, Ok(None | Some(false)));
            if has_lockout_check && locks_out_deployer(item, &policy, report) == Some(true) {
                let warning = format!(
                    "the policy of {id} would fail the lockout safety check of AWS KMS; allow kms:PutKeyPolicy for the \
                     account, or for the principal that deploys the stack"
                );
                report.undeployable(item.resource.stack, id, &node.at, warning);
            }
        }
    }
}

/// Adds to the report each principal in the stacks' accounts that no template defines. Those of other accounts cannot
/// be checked.
fn note_unknown_principals(
    statement: RawStatement<'_>,
    at: &Position,
    accounts: &BTreeSet<AccountId>,
    identities: &State,
    report: &mut Report,
) {
    for arn in statement.aws_principals() {
        let is_in_stack_account = account_id_of(arn).is_some_and(|account| accounts.contains(&account));
        // Services create their own roles, and every account has a root user.
        let needs_no_definition = arn.contains(":role/aws-service-role/") || arn.ends_with(":root");
        // With `AllAccounts`, a name that no template defines does not fall back to the root user.
        if is_in_stack_account && !needs_no_definition && !identities.principal_exists(arn, Enforcement::AllAccounts) {
            report.catalog.unknown_principals.entry(arn.to_owned()).or_insert_with(|| at.clone());
        }
    }
}

/// Returns a key policy as if every condition turned out in the caller's favor: an Allow always applies, and a Deny
/// with a condition never does.
fn most_permissive(raw: &RawPolicy) -> Option<Policy> {
    let applicable = raw.statements().filter(|statement| statement.is_allow() || !statement.has(Element::Condition));
    let statements = applicable.filter_map(|statement| {
        let mut elements = statement.json().as_object()?.clone();
        elements.remove(Element::Condition.name());
        Some(elements)
    });
    let text = json!({"Version": "2012-10-17", "Statement": Vec::from_iter(statements)});
    Policy::parse(&text.to_string(), PolicyKind::Key).ok()
}

/// Returns whether no principal that could deploy the stack may change the key policy, or `None` if that is unknown.
fn locks_out_deployer(key: &Evaluated<'_>, raw: &RawPolicy, report: &Report) -> Option<bool> {
    // The deployer is unknown, so every condition counts in its favor.
    let policy = most_permissive(raw)?;
    let account = key.scope.stack.target.account;
    let key_arn = key.scope.key_arn(key.scope.key_id(key.resource).ok()?);

    let is_locked_out = |arn: &String| {
        // The sixth field is the resource type, as in `arn:aws:iam::111122223333:user/alice`.
        let kind = match arn.split([':', '/']).nth(5) {
            Some("root") => PrincipalKind::Root,
            Some("user") => PrincipalKind::User,
            _ => PrincipalKind::AssumedRole,
        };
        let role_arn = (kind == PrincipalKind::AssumedRole).then_some(arn.as_str());
        // The deployer is judged by its ARN alone, so it has no unique ID.
        let request = AuthorizationRequest {
            requester: Requester { kind, account, arn, role_arn, unique_id: "" },
            service: "kms",
            action: "PutKeyPolicy",
            resource: &key_arn,
            context: &EmptyContext,
            // The other rules exist only for replaying old logs.
            revised_rules: true,
        };
        // The deployer's own policies are unknown too, so assume that they allow everything, as for the root user.
        locks_out(&policy, &request, &IdentitySide::of_root())
    };

    // The deployer may be the root user, or a principal of the account that the policy names. It cannot be a user or
    // role of the same stack, which does not exist until the stack is deployed.
    let root = root_arn(key.scope.stack.target.region.partition(), account);
    let named = policy.named_principals().filter_map(|principal| match principal {
        NamedPrincipal::Arn(arn) if account_id_of(arn) == Some(account) => Some(arn),
        _ => None,
    });
    let outside_stack = named.filter(|arn| !report.defines(key.resource.stack, arn));
    Some([&root].into_iter().chain(outside_stack).all(is_locked_out))
}
