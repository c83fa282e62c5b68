//! Builds the explanation of why a request is allowed or denied, with advice on how to allow a denied request.
//!
//! The input is the [`Evidence`] of a dry run or a denied call: for each authorization decision, the policy statements and
//! the grant that it considered. A *near match* is an Allow statement or a grant that would allow the request, except
//! for one requirement that the request does not meet.

use std::collections::BTreeSet;

use keyrum_authz::{
    DeniedReason, EvaluatedStatement, Evidence, Policy, PolicySource, PrincipalMatch, UnmetRequirement, VIA_SERVICE,
    match_grant_principal,
};
use keyrum_service::CUSTOM_MATERIAL_TAG;
use keyrum_state::{Caller, ControlPolicy, Feature, GrantPrincipal, Key, KeyRef, State};
use keyrum_types::{Arn, GrantOperation, Resource, account_id_of, resource_of};
use serde_json::Value;

use super::dry_run::DryRunResult;
use super::explanation::{Decision, ExplainedStatement, Explanation, MatchingGrant};
use crate::client_context::{describe_given, settable_key};
use crate::decision::{AVOID_CONDITION, Denial, PASS_SESSION_POLICY, SERVICE_NEEDS_ROLE, client_advice};
use crate::{ApiAction, ApiService};

/// The maximum number of a key's grants to search for near matches.
const GRANTS_SEARCHED_MAX: usize = 1000;

/// The maximum number of near matches among grants to report.
const GRANTS_REPORTED_MAX: usize = 5;

/// The maximum number of a statement's resources to name.
const RESOURCES_REPORTED_MAX: usize = 8;

/// Returns the explanation of a dry run.
pub(super) fn explanation(state: &State, action: ApiAction, caller: &Caller, dry_run: &DryRunResult) -> Explanation {
    let context = ExplanationContext { state, caller, service: action.service() };
    let denied =
        matches!(&dry_run.outcome, Err(error) if matches!(error.code, "AccessDeniedException" | "AccessDenied"));
    let reached_authorization = !dry_run.evidence.is_empty() || dry_run.outcome.is_ok();
    let message =
        dry_run.outcome.as_ref().err().map(|error| if error.message.is_empty() { error.code } else { &*error.message });

    let decisions: Vec<_> = dry_run.evidence.iter().map(|item| context.decision(item)).collect();
    // A denial ends the operation, so the last decision is the one to give advice on.
    let denial = dry_run.evidence.last().filter(|_| denied);
    Explanation {
        operation: action.name().to_owned(),
        principal: caller.arn.clone(),
        region: state.region().as_str().to_owned(),
        allowed: if denied { Some(false) } else { reached_authorization.then_some(true) },
        message: message.map(str::to_owned),
        decisions,
        advice: denial.map_or_else(Vec::new, |denial| context.advice(denial)),
        ..Explanation::default()
    }
}

/// Returns the policy and the statement that decided a denial.
pub(super) fn denial(state: &State, caller: &Caller, evidence: &Evidence) -> Denial {
    let context = ExplanationContext { state, caller, service: ApiService::Kms };
    let deny =
        evidence.statements.iter().find(|item| item.denies()).map(|item| context.explain_statement(evidence, item));

    let name = |source| Some(context.policy(evidence, source).0);
    let policy = evidence.denied.as_ref().and_then(|reason| match reason {
        DeniedReason::NoIdentityBasedPolicy => Some("identity-based policies".to_owned()),
        DeniedReason::NoResourceBasedPolicy => name(PolicySource::Resource),
        DeniedReason::NoSessionPolicy => name(PolicySource::Session(0)),
        DeniedReason::NoPermissionsBoundary => name(PolicySource::Boundary),
        DeniedReason::NoServiceControlPolicy { target } => Some(context.allow_lists_at(target)),
        DeniedReason::DeniedByIdentityPolicy
        | DeniedReason::DeniedByResourcePolicy
        | DeniedReason::DeniedBySessionPolicy
        | DeniedReason::DeniedByControlPolicy { .. }
        | DeniedReason::DeniedByPermissionsBoundary => deny.as_ref().map(|deny| deny.policy.clone()),
        DeniedReason::NoCaller | DeniedReason::RegionOnly => None,
    });

    // A target's ID alone does not tell the reader which file to edit.
    let reason = match (&evidence.denied, &policy) {
        (Some(reason @ DeniedReason::NoServiceControlPolicy { .. }), Some(policy)) => {
            format!("{reason}; see the {policy}")
        }
        (reason, _) => reason.as_ref().map_or_default(ToString::to_string),
    };

    let mut client_keys = context.client_keys(evidence);
    if describe_given(&client_keys, caller).is_some() {
        client_keys.clear();
    }

    Denial {
        action: Some(context.qualified_action(evidence)),
        resource: Some(evidence.resource.clone()),
        reason,
        policy,
        statement: deny.as_ref().map(|deny| deny.number),
        sid: deny.and_then(|deny| deny.sid.as_str().map(str::to_owned)),
        advice: Vec::new(),
        client_keys,
    }
}

struct ExplanationContext<'a> {
    state: &'a State,
    caller: &'a Caller,
    service: ApiService,
}

impl ExplanationContext<'_> {
    /// Returns a decision's action with its service prefix.
    fn qualified_action(&self, evidence: &Evidence) -> String {
        let prefix = match self.service {
            ApiService::Iam | ApiService::Sts => self.service.name(),
            ApiService::Kms | ApiService::Tagging => keyrum_authz::service_of(evidence.action),
        };
        format!("{prefix}:{}", evidence.action)
    }

    fn decision(&self, evidence: &Evidence) -> Decision {
        let mut evaluated: Vec<_> = evidence.statements.iter().collect();
        // List a matching Deny first, because it determines the result.
        evaluated.sort_by_key(|item| !item.denies());
        let statements: Vec<_> = evaluated.into_iter().map(|item| self.explain_statement(evidence, item)).collect();

        let key = self.key(evidence);
        let grant = evidence.grant.zip(key).and_then(|(id, key)| self.state.grant(key.reference(), id));
        Decision {
            action: self.qualified_action(evidence),
            resource: evidence.resource.clone(),
            allowed: evidence.denied.is_none(),
            reason: evidence.denied.as_ref().map(ToString::to_string),
            statements,
            grant: grant.map(|grant| MatchingGrant {
                id: grant.id.to_string(),
                name: grant.terms.name.clone(),
                operations: grant.terms.operations.iter().map(|item| item.name().to_owned()).collect(),
            }),
        }
    }

    fn explain_statement(&self, evidence: &Evidence, evaluated: &EvaluatedStatement) -> ExplainedStatement {
        let (policy, text) = self.policy(evidence, evaluated.policy);
        let statement = statement_at(&text, evaluated.index);
        ExplainedStatement {
            policy,
            number: evaluated.index + 1,
            sid: statement["Sid"].clone(),
            effect: if evaluated.is_deny { "Deny" } else { "Allow" }.to_owned(),
            applies: evaluated.unmet.is_none(),
            why_not: evaluated.unmet.as_ref().map(|unmet| describe_mismatch(unmet, &statement)),
            statement,
        }
    }

    /// Returns a policy's display name and its text.
    fn policy(&self, evidence: &Evidence, source: PolicySource) -> (String, String) {
        let account = self.caller.account;
        let arn = &self.caller.arn;

        // Look up the caller's identity by the resource part of its ARN.
        let resource = resource_of(arn).unwrap_or_default();
        let parts: Vec<_> = resource.split('/').collect();
        let (principal, permissions) = match parts[..] {
            ["user", .., name] => {
                let user = self.state.user(account, name);
                (format!("user {name}"), user.map(|user| (&user.policies, &user.boundary, &user.iam)))
            }
            ["assumed-role", name, _] => {
                let role = self.state.role(account, name);
                (format!("role {name}"), role.map(|role| (&role.policies, &role.boundary, &role.iam)))
            }
            _ => (format!("account {account}"), None),
        };

        match source {
            PolicySource::Identity(index) => {
                let policy = permissions.and_then(|(inline, _, iam)| self.state.policies_of(inline, iam).nth(index));
                let owner = match policy.and_then(|policy| policy.group) {
                    Some(group) => format!("group {group}"),
                    None => principal,
                };
                let (name, text) =
                    policy.and_then(|policy| Some((policy.name, policy.document?.text()))).unwrap_or_default();
                (format!("policy {name} of {owner}"), text.to_owned())
            }
            PolicySource::Boundary => {
                let boundary =
                    permissions.and_then(|(_, document, iam)| self.state.boundary_of(document.as_ref(), iam)?);
                let text = boundary.map_or("", |boundary| boundary.text());
                (format!("permissions boundary of {principal}"), text.to_owned())
            }
            PolicySource::Session(index) => {
                let text = self.caller.details.session_policies.get(index);
                ("session policy".to_owned(), text.cloned().unwrap_or_default())
            }
            PolicySource::Resource if self.service == ApiService::Sts => {
                let name = evidence.resource.rsplit('/').next().unwrap_or_default();
                let role = account_id_of(&evidence.resource).and_then(|account| self.state.role(account, name));
                (format!("trust policy of role {name}"), role.map_or("", |role| role.trust.text()).to_owned())
            }
            PolicySource::Resource => {
                let text = self.key(evidence).map(|key| self.state.key_policy_document(key));
                ("key policy".to_owned(), text.unwrap_or_default())
            }
            PolicySource::Control(number) => match self.state.organization().and_then(|it| it.policies.get(number)) {
                Some(policy) => (policy.title(), policy.document.text().to_owned()),
                None => ("organization's policy".to_owned(), String::new()),
            },
        }
    }

    /// Returns a phrase that names the allow-lists of a target, without an article.
    fn allow_lists_at(&self, target: &str) -> String {
        let mut titles = Vec::new();
        if let Some(organization) = self.state.organization() {
            let numbers = organization.attachments.get(target).into_iter().flatten();
            let policies = numbers.filter_map(|number| organization.policies.get(*number));
            titles.extend(policies.filter(|it| it.parsed().is_some_and(Policy::has_allow)).map(ControlPolicy::title));
        }
        titles.join(" or the ")
    }

    /// Returns the key that a decision concerns, if its resource is an existing key.
    fn key(&self, evidence: &Evidence) -> Option<&Key> {
        let arn = Arn::parse(&evidence.resource)?;
        let Resource::Key(id) = arn.resource else {
            return None;
        };
        let key_ref = KeyRef { account: arn.account.parse().ok()?, id: id.parse().ok()? };
        self.state.key(key_ref).map(|key| &**key)
    }

    /// Returns suggestions for changes that would allow a denied request.
    fn advice(&self, evidence: &Evidence) -> Vec<String> {
        let Some(reason) = &evidence.denied else {
            return Vec::new();
        };

        // Prepare the phrases that the suggestions share.
        let key = self.key(evidence);
        let resource_label = match (key, evidence.resource.as_str()) {
            (Some(_), _) => "the key",
            (None, "*") => "Resource \"*\"",
            (None, arn) => arn,
        };
        let requester = self.state.resolve_caller(self.caller);
        let role = requester.as_ref().and_then(|requester| requester.requester().role_arn.map(str::to_owned));
        let principal = role.as_ref().unwrap_or(&self.caller.arn);
        let permission = format!("allows {} on {resource_label}", self.qualified_action(evidence));
        let identity_policy = format!("an identity policy for {principal} that {permission}");
        let key_policy_or_grant = format!("a key policy statement or a grant that allows this action for {principal}");
        let is_service = self.caller.is_service();
        let is_cross_account = !is_service && key.is_some_and(|key| key.account != self.caller.account);
        let mut aliases = key.into_iter().flat_map(|key| self.state.aliases_of(key.reference(), None));
        let is_aws_managed = aliases.any(|(alias, _)| alias.as_str().starts_with("alias/aws/"));

        // Choose the main suggestion. An explicit Deny has no near matches, because no Allow could help.
        let main_advice = match reason {
            DeniedReason::DeniedByIdentityPolicy
            | DeniedReason::DeniedByResourcePolicy
            | DeniedReason::DeniedBySessionPolicy
            | DeniedReason::DeniedByControlPolicy { .. }
            | DeniedReason::DeniedByPermissionsBoundary => {
                return [self.explicit_deny_advice(evidence)].into_iter().chain(self.client_advice(evidence)).collect();
            }
            DeniedReason::NoResourceBasedPolicy if self.service == ApiService::Sts => {
                format!("Add a statement to the role's trust policy that allows {}.", self.qualified_action(evidence))
            }
            DeniedReason::NoResourceBasedPolicy if is_service && is_aws_managed => {
                format!(
                    "The policy of an AWS managed key cannot be changed. Use a customer managed key with {key_policy_or_grant}."
                )
            }
            DeniedReason::NoIdentityBasedPolicy if is_service => {
                format!("{SERVICE_NEEDS_ROLE}, so it cannot call this operation. Call it as a role.")
            }
            DeniedReason::NoIdentityBasedPolicy if key.is_some() && !is_cross_account => {
                format!("Add {identity_policy}. Alternatively, add {key_policy_or_grant}.")
            }
            DeniedReason::NoIdentityBasedPolicy => format!("Add {identity_policy}."),
            DeniedReason::NoResourceBasedPolicy => {
                let is_identity_allow = |item: &EvaluatedStatement| {
                    matches!(item.policy, PolicySource::Identity(_)) && !item.is_deny && item.unmet.is_none()
                };
                if is_cross_account && !evidence.statements.iter().any(is_identity_allow) {
                    format!(
                        "Add {key_policy_or_grant}. Because the key belongs to another account, also add \
                         {identity_policy}."
                    )
                } else {
                    format!("Add {key_policy_or_grant}.")
                }
            }
            DeniedReason::NoSessionPolicy => {
                format!("{PASS_SESSION_POLICY} that also {permission}.")
            }
            DeniedReason::NoPermissionsBoundary => {
                format!("Use a permissions boundary that {permission}.")
            }
            DeniedReason::NoServiceControlPolicy { target } => {
                format!(
                    "Change the {} so that it {permission}. If FullAWSAccess is attached to {target} in AWS, attach it \
                     in the file too.",
                    self.allow_lists_at(target)
                )
            }
            DeniedReason::NoCaller | DeniedReason::RegionOnly => return Vec::new(),
        };

        let mut advice = vec![main_advice];
        advice.extend(self.client_advice(evidence));
        advice.extend(self.unevaluated_policies());
        advice.extend(self.near_match_statements(evidence, reason));
        advice.extend(self.near_match_grants(evidence));
        advice
    }

    /// Returns the client's values on which a denial depends, or else how to give them.
    fn client_advice(&self, evidence: &Evidence) -> Option<String> {
        let keys = self.client_keys(evidence);
        describe_given(&keys, self.caller).or_else(|| client_advice(&keys))
    }

    /// Returns the condition keys that `--client-context` can set, and that the deciding Deny tests or that keep an
    /// Allow from applying. The setting does not affect a service's call.
    fn client_keys(&self, evidence: &Evidence) -> Vec<String> {
        if self.caller.is_service() || self.caller.conditions.contains_key(VIA_SERVICE) {
            return Vec::new();
        }

        let mut keys = BTreeSet::new();
        if let Some(deny) = evidence.statements.iter().find(|item| item.denies()) {
            let statement = statement_at(&self.policy(evidence, deny.policy).1, deny.index);
            let operators = statement["Condition"].as_object().into_iter().flat_map(|operators| operators.values());
            let tested = operators.filter_map(Value::as_object).flat_map(|conditions| conditions.keys());
            keys.extend(tested.filter_map(|key| settable_key(key)));
        } else {
            let allows = evidence.statements.iter().filter(|item| !item.is_deny);
            keys.extend(allows.filter_map(|item| match &item.unmet {
                Some(UnmetRequirement::Condition { key, .. }) => settable_key(key),
                _ => None,
            }));
        }
        keys.into_iter().map(str::to_owned).collect()
    }

    /// Returns a suggestion for avoiding the explicit Deny that matched the request.
    fn explicit_deny_advice(&self, evidence: &Evidence) -> String {
        let mut statements = evidence.statements.iter();
        let deny = statements.find(|item| item.denies());
        let label = deny.map(|item| self.statement_label(evidence, item));
        let label = label.as_deref().unwrap_or("a policy");
        let conditions = deny.map(|item| {
            let (_, text) = self.policy(evidence, item.policy);
            describe_conditions(&statement_at(&text, item.index))
        });
        match conditions.as_deref() {
            None | Some("") => format!(
                "Remove or narrow the explicit Deny in {label}. No Allow statement or \
                 grant overrides a Deny."
            ),
            Some(condition) => format!(
                "{AVOID_CONDITION} {condition} is false. All other \
                 requests are denied by {label}, and no Allow statement or grant \
                 overrides a Deny."
            ),
        }
    }

    /// Names the caller's AWS managed policies that allow nothing here, but that might allow the request in AWS.
    fn unevaluated_policies(&self) -> impl Iterator<Item = String> {
        let identity = self.state.identity(&self.caller.identity_name());
        let iam = identity.and_then(|record| record.identity.iam_settings());
        let arns = iam.into_iter().flat_map(|iam| self.state.policy_arns_of(iam));
        arns.filter(|arn| self.state.is_unevaluated_policy(arn)).map(|arn| {
            format!(
                "Keyrum does not evaluate the AWS managed policy {arn}, so it allows nothing here. If it allows this \
                 action in AWS, copy its statements into a policy of your own."
            )
        })
    }

    /// Explains why each Allow statement does not apply, for the policies in which an Allow would have prevented the
    /// denial.
    fn near_match_statements(&self, evidence: &Evidence, reason: &DeniedReason) -> Vec<String> {
        let is_relevant = |item: &&EvaluatedStatement| {
            use DeniedReason as Reason;
            let is_missing_allow = matches!(
                (reason, item.policy),
                (Reason::NoIdentityBasedPolicy, PolicySource::Identity(_) | PolicySource::Resource)
                    | (Reason::NoResourceBasedPolicy, PolicySource::Resource)
                    | (Reason::NoSessionPolicy, PolicySource::Session(_))
                    | (Reason::NoPermissionsBoundary, PolicySource::Boundary)
                    | (Reason::NoServiceControlPolicy { .. }, PolicySource::Control(_))
            );
            is_missing_allow && !item.is_deny
        };
        let near_matches = evidence.statements.iter().filter(is_relevant).filter_map(|evaluated| {
            let unmet = evaluated.unmet.as_ref()?;
            let (_, text) = self.policy(evidence, evaluated.policy);
            let why = describe_mismatch(unmet, &statement_at(&text, evaluated.index));
            let label = self.statement_label(evidence, evaluated);
            Some(format!("Near match: {label} would allow the request, but {why}."))
        });
        near_matches.collect()
    }

    /// Returns a phrase such as "statement 2 of the key policy".
    fn statement_label(&self, evidence: &Evidence, evaluated: &EvaluatedStatement) -> String {
        let (policy, _) = self.policy(evidence, evaluated.policy);
        format!("statement {} of the {policy}", evaluated.index + 1)
    }

    /// Explains, for each of the key's grants that names the caller, why it does not allow the request.
    fn near_match_grants(&self, evidence: &Evidence) -> Vec<String> {
        let requester = self.state.resolve_caller(self.caller);
        let (Some(key), Some(requester)) = (self.key(evidence), &requester) else {
            return Vec::new();
        };

        let key_grants = self.state.grants_on(key.reference(), None).take(GRANTS_SEARCHED_MAX);
        // Match grantees by the same rules as authorization, which depend on the Region's feature level.
        let caller_grants = key_grants.filter(|grant| match &grant.terms.grantee {
            GrantPrincipal::Aws(name) => {
                match_grant_principal(name, &requester.requester(), self.state.has(Feature::CorrectedEvaluation))
                    != PrincipalMatch::NoMatch
            }
            GrantPrincipal::Service(name) => self.state.names_service(name, &self.caller.arn),
        });
        // Skip a grant that did match. The request is then cross-account, and lacks only the permission of the caller's
        // own account.
        let caller_grants = caller_grants.filter(|grant| Some(grant.id) != evidence.grant);

        let near_matches = caller_grants.take(GRANTS_REPORTED_MAX).map(|grant| {
            let name = grant.terms.name.clone().unwrap_or_else(|| grant.id.to_string());
            let includes_operation = GrantOperation::from_name(evidence.action)
                .is_some_and(|operation| grant.terms.operations.contains(&operation));
            if includes_operation {
                format!(
                    "Near match: the grant {name} includes this operation, but the request does \
                     not meet the grant's constraints."
                )
            } else {
                format!(
                    "Near match: the grant {name} names this principal, but does not include the \
                     operation {}.",
                    evidence.action
                )
            }
        });
        near_matches.collect()
    }
}

/// Returns the statement at a zero-based position in a policy's text, or null if there is none.
fn statement_at(text: &str, index: usize) -> Value {
    let mut policy: Value = serde_json::from_str(text).unwrap_or_default();
    match policy["Statement"].take() {
        Value::Array(mut statements) if index < statements.len() => statements.swap_remove(index),
        one @ Value::Object(_) => one,
        _ => Value::Null,
    }
}

/// Returns a statement's conditions as written, such as `Bool kms:GrantIsForAWSResource "true"`. The result is empty if
/// there are none.
fn describe_conditions(statement: &Value) -> String {
    let operators = statement["Condition"].as_object().into_iter().flatten();
    let members = operators.flat_map(|(operator, keys)| {
        let keys = keys.as_object().into_iter().flatten();
        keys.map(move |(key, expected)| format!("{operator} {key} {expected}"))
    });
    members.collect::<Vec<_>>().join(" and ")
}

/// Returns a statement's resources as written.
fn describe_resources(statement: &Value) -> String {
    let (prefix, resources) = match statement.get("NotResource") {
        Some(excluded) => ("all except ", excluded),
        None => ("", &statement["Resource"]),
    };
    let resources = resources.as_array().map_or(std::slice::from_ref(resources), Vec::as_slice);
    let names: Vec<_> = resources.iter().filter_map(Value::as_str).collect();
    let (shown, more) = names.split_at(names.len().min(RESOURCES_REPORTED_MAX));
    match (shown.join(", "), more.len()) {
        _ if shown.is_empty() => "it names none".to_owned(),
        (shown, 0) => format!("{prefix}{shown}"),
        (shown, more) => format!("{prefix}{shown} and {more} more"),
    }
}

/// Describes why a statement does not apply to the request.
fn describe_mismatch(unmet: &UnmetRequirement, statement: &Value) -> String {
    match unmet {
        UnmetRequirement::Resource => {
            format!("the statement applies to other resources: {}", describe_resources(statement))
        }
        UnmetRequirement::UnparsableConditions => "the statement's conditions cannot be parsed".to_owned(),
        UnmetRequirement::Condition { operator, key, values } => {
            let members = statement["Condition"][operator].as_object();
            let condition = members.and_then(|all| all.iter().find(|(name, _)| name.eq_ignore_ascii_case(key)));
            let (name, expected) =
                condition.map_or((key.as_str(), "?".to_owned()), |(name, value)| (name, value.to_string()));
            let actual = match &values[..] {
                [] => "the request has no value for that condition key".to_owned(),
                _ if key.ends_with(CUSTOM_MATERIAL_TAG) => "the request has other key material".to_owned(),
                values => format!("the request has {}", values.join(", ")),
            };
            format!("the {operator} condition requires {name} {expected}, and {actual}")
        }
    }
}
