//! Chooses the one remedy for a denial: to change its [nearest match](super::near_matches), or else to add a permission.
//!
//! A request for another account's key needs a permission in each account, so its remedy can have two halves.

use keyrum_authz::{DeniedReason, EvaluatedStatement, Evidence, PolicySource};
use serde_json::Value;

use super::near_matches::{Layer, NearMatch};
use super::{ExplanationContext, statement_at};
use crate::ApiService;
use crate::client_context::describe_given;
use crate::decision::client_advice;

/// The lines about a denial: its nearest matches, the remedy, and notes.
#[derive(Default)]
pub(super) struct Advice {
    pub(super) lines: Vec<String>,
    /// The position of the remedy, if it may undo a write.
    pub(super) state_remedy: Option<usize>,
}

/// A change that would allow a request.
pub(super) struct Remedy {
    /// The change as an imperative clause in lower case, without a final period.
    pub(super) clause: String,
    /// Whether it changes a policy or a grant that somebody may have written so on purpose.
    pub(super) may_undo_write: bool,
}

impl Remedy {
    pub(super) fn of_state(clause: String) -> Self {
        Self { clause, may_undo_write: true }
    }

    fn of_request(clause: String) -> Self {
        Self { clause, may_undo_write: false }
    }

    fn sentence(&self) -> String {
        let (first, rest) = self.clause.split_at(1);
        format!("{}{rest}.", first.to_ascii_uppercase())
    }
}

impl ExplanationContext<'_> {
    /// Returns the advice on how to allow a denied request.
    pub(super) fn advice(&self, evidence: &Evidence) -> Advice {
        let mut lines = Vec::new();
        // An explicit Deny has no near matches, because no Allow could help.
        let deny = evidence.statements.iter().find(|item| item.denies());
        let remedy = match deny {
            Some(deny) => Some(self.avoid_deny(evidence, deny)),
            None => self.supply_allows(evidence, &mut lines),
        };
        let Some(remedy) = remedy else {
            return Advice::default();
        };

        let state_remedy = remedy.may_undo_write.then_some(lines.len());
        lines.push(remedy.sentence());
        let keys = self.client_keys(evidence);
        lines.extend(describe_given(&keys, self.caller).or_else(|| client_advice(&keys)));
        if deny.is_none() {
            lines.extend(self.unevaluated_policies());
        }
        Advice { lines, state_remedy }
    }

    /// Returns the remedy for the layers that lack an Allow, and adds the nearest match of each to `facts`.
    fn supply_allows(&self, evidence: &Evidence, facts: &mut Vec<String>) -> Option<Remedy> {
        let is_cross_account =
            !self.caller.is_service() && self.key(evidence).is_some_and(|key| key.account != self.caller.account);
        let mut remedy_for = |layer| {
            let Some(NearMatch { fact, remedy, .. }) = self.nearest_match(evidence, layer) else {
                return self.add_allow(evidence, layer);
            };
            facts.push(format!("Near match: {fact}."));
            if layer == Layer::Resource && self.is_aws_managed(evidence) {
                return self.add_allow(evidence, layer);
            }
            remedy
        };

        Some(match evidence.denied.as_ref()? {
            DeniedReason::NoIdentityBasedPolicy if self.caller.is_service() => Remedy::of_request(
                "call this operation as a role, because a service principal has no identity policies".to_owned(),
            ),
            DeniedReason::NoIdentityBasedPolicy if is_cross_account => remedy_for(Layer::Identity),
            DeniedReason::NoIdentityBasedPolicy => remedy_for(Layer::IdentityOrResource),
            DeniedReason::NoResourceBasedPolicy if is_cross_account && self.lacks_identity_allow(evidence) => {
                let (key, identity) = (remedy_for(Layer::Resource).clause, remedy_for(Layer::Identity).clause);
                Remedy::of_state(format!("{key}. Because the key belongs to another account, also {identity}"))
            }
            DeniedReason::NoResourceBasedPolicy => remedy_for(Layer::Resource),
            DeniedReason::NoSessionPolicy => Remedy { may_undo_write: false, ..remedy_for(Layer::Session) },
            DeniedReason::NoPermissionsBoundary => remedy_for(Layer::Boundary),
            DeniedReason::NoServiceControlPolicy { target } => remedy_for(Layer::Control(target)),
            DeniedReason::DeniedByIdentityPolicy
            | DeniedReason::DeniedByResourcePolicy
            | DeniedReason::DeniedBySessionPolicy
            | DeniedReason::DeniedByControlPolicy { .. }
            | DeniedReason::DeniedByPermissionsBoundary
            | DeniedReason::NoCaller
            | DeniedReason::RegionOnly => return None,
        })
    }

    /// Returns the remedy for a layer without a near match.
    fn add_allow(&self, evidence: &Evidence, layer: Layer<'_>) -> Remedy {
        let (principal, action) = (self.principal(), self.qualified_action(evidence));
        let resource = match (self.key(evidence), evidence.resource.as_str()) {
            (Some(_), _) => "the key",
            (None, "*") => "Resource \"*\"",
            (None, arn) => arn,
        };
        let permission = format!("allows {action} on {resource}");
        let key_statement = format!("a key policy statement that allows {action} for {principal}");

        Remedy::of_state(match layer {
            Layer::Identity | Layer::IdentityOrResource => {
                format!("add an identity policy for {principal} that {permission}")
            }
            Layer::Resource if self.service == ApiService::Sts => {
                format!("add a statement to the role's trust policy that allows {action}")
            }
            Layer::Resource if self.is_aws_managed(evidence) => {
                format!(
                    "use a customer managed key with {key_statement}, because the policy of an AWS managed key is fixed"
                )
            }
            Layer::Resource => format!("add {key_statement}"),
            Layer::Session => format!("pass a session policy that also {permission}"),
            Layer::Boundary => format!("use a permissions boundary that {permission}"),
            Layer::Control(target) => format!(
                "change the {} so that it {permission}. If FullAWSAccess is attached to {target} in AWS, attach it in \
                 the file too",
                self.allow_lists_at(target)
            ),
        })
    }

    /// Returns the remedy for the explicit Deny that matched the request.
    fn avoid_deny(&self, evidence: &Evidence, deny: &EvaluatedStatement) -> Remedy {
        let label = self.statement_label(evidence, deny);
        let conditions = describe_conditions(&statement_at(&self.policy(evidence, deny.policy).1, deny.index));
        if conditions.is_empty() {
            return Remedy::of_state(format!(
                "remove or narrow the explicit Deny in {label}. No Allow statement or grant overrides a Deny"
            ));
        }
        Remedy::of_request(format!(
            "send a request for which the condition {conditions} is false. All other requests are denied by {label}, \
             and no Allow statement or grant overrides a Deny"
        ))
    }

    /// Returns the ARN by which a policy names the caller, which for a session is its role's.
    pub(super) fn principal(&self) -> String {
        let resolved = self.state.resolve_caller(self.caller);
        let role = resolved.as_ref().and_then(|resolved| resolved.requester().role_arn);
        role.unwrap_or(&self.caller.arn).to_owned()
    }

    /// Returns whether the caller needs an identity policy for the request, and has none.
    fn lacks_identity_allow(&self, evidence: &Evidence) -> bool {
        let is_identity_allow = |item: &EvaluatedStatement| {
            matches!(item.policy, PolicySource::Identity(_)) && !item.is_deny && item.unmet.is_none()
        };
        let resolved = self.state.resolve_caller(self.caller);
        let needs_none = resolved.as_ref().is_some_and(|resolved| resolved.identity_policies().is_root);
        !needs_none && !evidence.statements.iter().any(is_identity_allow)
    }

    fn is_aws_managed(&self, evidence: &Evidence) -> bool {
        let mut aliases = self.key(evidence).into_iter().flat_map(|key| self.state.aliases_of(key.reference(), None));
        aliases.any(|(alias, _)| alias.as_str().starts_with("alias/aws/"))
    }

    /// Names the caller's AWS managed policies that allow nothing here, but that might allow the request in AWS.
    fn unevaluated_policies(&self) -> impl Iterator<Item = String> {
        let identity = self.state.identity(&self.caller.identity_name());
        let iam = identity.and_then(|row| row.identity.iam_settings());
        let arns = iam.into_iter().flat_map(|iam| self.state.policy_arns_of(iam));
        arns.filter(|arn| self.state.is_unevaluated_policy(arn)).map(|arn| {
            format!(
                "Keyrum does not evaluate the AWS managed policy {arn}, so it allows nothing here. If it allows this \
                 action in AWS, copy its statements into a policy of your own."
            )
        })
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
