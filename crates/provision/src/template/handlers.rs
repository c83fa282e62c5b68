//! Decides whether the code of a custom resource could change a key or a permission, without seeing that code.
//!
//! The *handler* is the Lambda function that the resource's `ServiceToken` names. It can do only what its role may do. It
//! is therefore harmless if the templates show that role, and its policies allow none of the [`CHANGES`] and no other way to
//! act. If it may invoke further functions or state machines, as the framework of CDK's `Provider` does, those must be
//! harmless too. Here, a state machine counts as a function. `handler_roles` adds what others allow those roles.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{Element, RawPolicy, RawStatement};
use keyrum_control::failover::PLACEHOLDER_PREFIX;
use keyrum_state::{PolicyArn, Role, State};
use keyrum_types::account_id_of;

use super::functions::Scope;
use super::node::TemplateNode;
use super::stacks::Resource;

/// The actions that can change a verdict, or that have something else act with other permissions.
const CHANGES: &str = include_str!("changing_actions.txt");

/// The AWS managed policies for Lambda's execution roles, which allow none of those.
const HARMLESS_POLICIES: [&str; 5] = [
    "AWSLambdaBasicExecutionRole",
    "AWSLambdaENIManagementAccess",
    "AWSLambdaVPCAccessExecutionRole",
    "AWSXRayDaemonWriteAccess",
    "CloudWatchLambdaInsightsExecutionRolePolicy",
];

/// The actions that run a function.
const INVOCATIONS: [&str; 3] = ["lambda:InvokeFunction", "states:StartExecution", "states:StartSyncExecution"];

/// SAM's policy templates that run other code.
const INVOKING_TEMPLATES: [&str; 5] = [
    "AWSSecretsManagerRotationPolicy",
    "EcsRunTaskPolicy",
    "LambdaInvokePolicy",
    "StepFunctionsExecutionPolicy",
    "StepFunctionsExecutionPolicy_v2",
];

const STATE_MACHINE: &str = "AWS::StepFunctions::StateMachine";

/// What the templates allow their roles.
pub(super) struct Permissions<'a>(pub(super) &'a State);

/// Returns whether an SDK's call, in lowercase, may be one of the [`CHANGES`], or runs other code. SDKs and policies name
/// most services differently, so only those of keys and permissions are compared.
pub(super) fn may_be_change(service: &str, call: &str) -> bool {
    let mut changes = CHANGES.split_whitespace().chain(INVOCATIONS).filter_map(|action| action.split_once(':'));
    let is_of_service = |own: &str| own == service || !["kms", "iam", "organizations"].contains(&own);
    call == "invoke" || changes.any(|(own, name)| name.eq_ignore_ascii_case(call) && is_of_service(own))
}

pub(super) fn allows_change(statement: RawStatement<'_>) -> bool {
    statement.is_allow() && CHANGES.split_whitespace().any(|action| statement.covers_action(action))
}

fn is_function(resource: &Resource) -> bool {
    ["AWS::Lambda::Function", "AWS::Serverless::Function", STATE_MACHINE].contains(&resource.kind.as_str())
}

/// Returns the function of any stack that has an ARN, which may end in a version or an alias.
fn function_with_arn<'a>(scope: Scope<'a>, arn: &str) -> Option<(Scope<'a>, &'a Resource)> {
    scope.evaluator.resources().filter(|(_, resource)| is_function(resource)).find(|(scope, function)| {
        let own = scope.reference(&format!("{}.Arn", function.id), &function.node.at);
        let rest = own.ok().and_then(|own| arn.strip_prefix(own.text().ok()?));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
    })
}

/// Returns the function that a resource of a policy names. The policy has a placeholder, which names the reference.
fn invoked_function<'a>(scope: Scope<'a>, resource: &str) -> Option<(Scope<'a>, &'a Resource)> {
    let Some(reference) = resource.strip_prefix(PLACEHOLDER_PREFIX) else {
        return function_with_arn(scope, resource);
    };
    let arn = scope.reference(reference, &scope.stack.template.at).ok()?;
    function_with_arn(scope, arn.text().ok()?)
}

impl Permissions<'_> {
    /// Returns the roles that a custom resource's handler can use, by ARN, if their own policies let them change nothing.
    pub(super) fn harmless_roles(&self, scope: Scope<'_>, resource: &Resource) -> Option<BTreeMap<String, Role>> {
        let token = scope.text_property(resource, "ServiceToken").ok().flatten();
        let mut pending = vec![token.and_then(|arn| function_with_arn(scope, &arn))];
        let (mut visited, mut roles) = (BTreeSet::new(), BTreeMap::new());

        while let Some(found) = pending.pop() {
            let (scope, function) = found?;
            if !visited.insert((function.stack, &function.id)) {
                continue;
            }
            let (arn, role) = self.role_of(scope, function)?;
            roles.insert(arn, role.clone());

            for statement in self.policies_of(role)?.iter().flat_map(RawPolicy::statements) {
                let invokes = statement.is_allow() && INVOCATIONS.iter().any(|action| statement.covers_action(action));
                if allows_change(statement) || (invokes && statement.has(Element::NotResource)) {
                    return None;
                }
                if invokes {
                    pending.extend(statement.strings(Element::Resource).map(|arn| invoked_function(scope, arn)));
                }
            }
        }
        Some(roles)
    }

    /// Returns a function's role and its ARN, or `None` if the templates do not show all of its policies.
    fn role_of(&self, scope: Scope<'_>, function: &Resource) -> Option<(String, &Role)> {
        let property = if function.kind == STATE_MACHINE { "RoleArn" } else { "Role" };
        let arn = match scope.text_property(function, property).ok()? {
            Some(arn) => arn,
            None => scope.iam_name(scope.stack.resources.get(&format!("{}Role", function.id))?).ok()?.arn,
        };
        let role = self.0.role(account_id_of(&arn)?, arn.rsplit('/').next()?)?;
        (!may_invoke_through_sam(scope, function) && !may_be_admitted_by_function(scope, &arn)).then_some((arn, role))
    }

    /// Returns a role's policies, or `None` if one is unknown.
    fn policies_of(&self, Role { policies, iam, .. }: &Role) -> Option<Vec<RawPolicy>> {
        let is_harmless = |arn: &str| {
            PolicyArn::parse(arn).is_some_and(|it| it.account.is_none() && HARMLESS_POLICIES.contains(&it.name))
        };
        let attached = iam.attached.iter().filter(|arn| !is_harmless(arn)).map(|arn| {
            // Keyrum has at most a part of an AWS managed policy.
            PolicyArn::parse(arn)?.account?;
            self.0.managed_policy_document(arn).map(|document| document.text())
        });
        let inline = policies.values().map(|document| Some(document.text()));
        inline.chain(attached).map(|text| RawPolicy::parse(text?)).collect()
    }
}

/// Returns whether a function's own policy may name a role, which then needs no permission to invoke it.
fn may_be_admitted_by_function(scope: Scope<'_>, role_arn: &str) -> bool {
    let mut permissions = scope.evaluator.resources().filter(|(_, it)| it.kind == "AWS::Lambda::Permission");
    permissions.any(|(scope, permission)| match scope.text_property(permission, "Principal") {
        Ok(principal) => principal.is_some_and(|principal| principal == role_arn),
        Err(_) => true,
    })
}

/// Returns whether SAM may let a function run other code, through permissions that Keyrum does not generate.
fn may_invoke_through_sam(scope: Scope<'_>, function: &Resource) -> bool {
    let Ok(policies) = scope.property(function, "Policies") else {
        return true;
    };
    let is_invoking = |entry: &TemplateNode| INVOKING_TEMPLATES.iter().any(|name| entry.find(&[name]).is_some());
    let is_own_connector = |resource: &Resource| {
        let source = resource.node.find(&["Properties", "Source", "Id"]).and_then(|id| id.text().ok());
        resource.kind == "AWS::Serverless::Connector" && source.is_none_or(|id| id == function.id)
    };
    policies.iter().flat_map(TemplateNode::one_or_many).any(is_invoking)
        || function.node.find(&["Connectors"]).is_some()
        || function.node.find(&["Properties", "EventInvokeConfig"]).is_some()
        || scope.stack.resources.values().any(is_own_connector)
}
