//! Warns about policies that Keyrum loads, but that would make a deployment fail.

use std::collections::BTreeSet;

use keyrum_authz::{
    AuthorizationRequest, EmptyContext, IamDocument, IdentitySide, NamedPrincipal, Policy, PolicyKind, PrincipalKind,
    Requester, check_for_iam, locks_out,
};
use keyrum_state::{Enforcement, State};
use keyrum_types::AccountId;
use serde_json::{Value as Json, json};

use super::node::Position;
use super::policy::{json_items, to_document};
use super::report::Report;
use super::resource::Evaluated;
use super::stacks::MANAGED_POLICY;

/// Checks the policies of all resources. `identities` has the users and roles that the templates define.
pub(super) fn check(resources: &[Evaluated<'_>], identities: &State, report: &mut Report) {
    let accounts = resources.iter().map(|item| item.scope.stack.target.account).collect();
    for item in resources {
        let (id, properties) = (&item.resource.id, &item.properties);
        let own = if item.resource.kind == MANAGED_POLICY { IamDocument::Managed } else { IamDocument::Inline };
        let inline = properties.items_of("Policies").unwrap_or_default().iter();
        let inline = inline.map(|policy| (policy, "PolicyDocument", PolicyKind::Identity, Some(IamDocument::Inline)));
        for (holder, name, kind, iam_rules) in inline.chain([
            (properties, "PolicyDocument", PolicyKind::Identity, Some(own)),
            (properties, "AssumeRolePolicyDocument", PolicyKind::Trust, Some(IamDocument::Trust)),
            (properties, "KeyPolicy", PolicyKind::Key, None),
        ]) {
            let Some(node) = holder.find(&[name]) else {
                continue;
            };
            let Ok(document) = to_document(node, kind, &mut Report::default()) else {
                continue;
            };
            if let Some(Err(error)) = iam_rules.map(|rules| check_for_iam(&document.text, rules)) {
                report.warn(&node.at, format!("IAM would reject this policy of {id}: {error}"));
            }
            let policy: Json = serde_json::from_str(&document.text).unwrap_or_default();
            let statements = json_items(&policy["Statement"]);
            for (statement, at) in statements.iter().zip(&document.statements) {
                check_principals(statement, at, &accounts, identities, report);
            }
            let is_checked = matches!(properties.flag("BypassPolicyLockoutSafetyCheck"), Ok(None | Some(false)));
            if kind == PolicyKind::Key && is_checked && locks_out_deployer(item, statements, report) == Some(true) {
                report.warn(&node.at, format!(
                    "the policy of {id} would fail the lockout safety check of AWS KMS; allow kms:PutKeyPolicy for the \
                     account, or for the principal that deploys the stack"
                ));
            }
        }
    }
}

fn account_of(arn: &str) -> Option<AccountId> {
    arn.split(':').nth(4)?.parse().ok()
}

/// Notes each principal in the stacks' accounts that no template defines. Those of other accounts cannot be checked.
fn check_principals(
    statement: &Json,
    at: &Position,
    accounts: &BTreeSet<AccountId>,
    identities: &State,
    report: &mut Report,
) {
    let named = ["Principal", "NotPrincipal"].into_iter().flat_map(|name| json_items(&statement[name]["AWS"]));
    for arn in named.filter_map(Json::as_str) {
        // Services create their own roles.
        if account_of(arn).is_some_and(|account| accounts.contains(&account))
            && !arn.contains(":role/aws-service-role/")
            && !arn.ends_with(":root")
            && !identities.principal_exists(arn, Enforcement::AllAccounts)
        {
            let unknown = report.catalog.unknown_principals.entry(arn.to_owned());
            unknown.or_insert_with(|| at.clone());
        }
    }
}

/// Returns whether no principal that could deploy the stack may change the key policy.
///
/// The deployer is unknown, so every condition counts in its favor. It cannot be a user or role of the same stack.
fn locks_out_deployer(key: &Evaluated<'_>, statements: &[Json], report: &Report) -> Option<bool> {
    let statements = statements.iter().cloned().filter_map(|mut statement| {
        let is_conditional = statement.as_object_mut()?.remove("Condition").is_some();
        (statement["Effect"] == "Allow" || !is_conditional).then_some(statement)
    });
    let text = json!({"Version": "2012-10-17", "Statement": Vec::from_iter(statements)});
    let policy = Policy::parse(&text.to_string(), PolicyKind::Key).ok()?;
    let (account, partition) = (key.scope.stack.target.account, key.scope.stack.target.region.partition());
    let root = format!("arn:{partition}:iam::{account}:root");
    let key_arn = key.scope.key_arn(key.scope.key_id(key.resource).ok()?);
    let is_locked_out = |arn: &String| {
        let kind = match arn.split([':', '/']).nth(5) {
            Some("root") => PrincipalKind::Root,
            Some("user") => PrincipalKind::User,
            _ => PrincipalKind::AssumedRole,
        };
        let role_arn = (kind == PrincipalKind::AssumedRole).then_some(arn.as_str());
        let request = AuthorizationRequest {
            requester: Requester { kind, account, arn, role_arn, unique_id: "" },
            service: "kms",
            action: "PutKeyPolicy",
            resource: &key_arn,
            context: &EmptyContext,
            revised_rules: true,
        };
        locks_out(&policy, &request, &IdentitySide::of_root())
    };
    let named = policy.named_principals().filter_map(|principal| match principal {
        NamedPrincipal::Arn(arn) if account_of(arn) == Some(account) => Some(arn),
        _ => None,
    });
    let existing = named.filter(|arn| !report.defines(key.resource.stack, arn));
    Some([&root].into_iter().chain(existing).all(is_locked_out))
}
