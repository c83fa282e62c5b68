//! Records the evidence behind decisions, so that `keyrum policy explain` and the console can explain them.
//!
//! While [`collect_evidence`] runs on a thread, each decision on that thread also reports the statements that it
//! considered, the condition that kept each one from applying, and any grant that allowed the request. The explanation
//! comes from the real evaluation, so it cannot disagree with the decision.

use std::cell::RefCell;

use keyrum_types::GrantId;

use crate::decide::{IdentitySide, KeyPolicy, ResourceSide};
use crate::decision::DeniedReason;
use crate::policy::Policy;
use crate::policy::statement::{Mismatch, Statement};
use crate::request::{AuthorizationRequest, ConditionValues};
use crate::request_view::RequestView;

/// The maximum number of statements reported for one decision. A policy may have thousands.
const STATEMENTS_MAX: usize = 50;

/// The statements and the grant that one decision was based on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    /// The action, without its service prefix.
    pub action: &'static str,
    /// The resource's ARN, or `*` if the action has no specific resource.
    pub resource: String,
    /// The reason for the denial, or `None` if the request was allowed.
    pub denied: Option<DeniedReason>,
    /// The statements, from all policies, that match the action and the requester.
    pub statements: Vec<EvaluatedStatement>,
    /// The grant that allows the request, if any.
    pub grant: Option<GrantId>,
}

/// A statement that matches a request's action and requester, and the result of evaluating it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvaluatedStatement {
    /// The policy that contains the statement.
    pub policy: PolicySource,
    /// The statement's zero-based index in the policy.
    pub index: usize,
    /// Whether the statement's effect is Deny.
    pub is_deny: bool,
    /// The reason why the statement does not apply, or `None` if it applies.
    pub unmet: Option<UnmetRequirement>,
}

impl EvaluatedStatement {
    /// Returns whether this is a Deny that applies. The first such statement of a decision is the deciding one.
    pub fn denies(&self) -> bool {
        self.is_deny && self.unmet.is_none()
    }
}

/// Identifies one of the policies that a decision evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicySource {
    /// The policy at this index of [`IdentitySide::policies`].
    Identity(usize),
    /// The permissions boundary.
    Boundary,
    /// The policy at this index of [`IdentitySide::session_policies`].
    Session(usize),
    /// The key policy, or the role's trust policy.
    Resource,
    /// The control policy with this [number](crate::AppliedControlPolicy::number).
    Control(usize),
}

/// The reason why a statement does not apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnmetRequirement {
    /// The statement covers other resources.
    Resource,
    /// The request does not meet one of the statement's conditions.
    Condition {
        /// The operator, as written in the policy.
        operator: String,
        /// The condition key, in lowercase.
        key: String,
        /// The request's values for the condition key. Empty if the request lacks the key.
        values: Vec<String>,
    },
    /// The statement's conditions cannot be parsed.
    UnparsableConditions,
}

thread_local! {
    static COLLECTED: RefCell<Option<Vec<Evidence>>> = const { RefCell::new(None) };
}

/// Runs `action`, and appends the evidence of every decision that it makes on this thread to `collected`.
pub fn collect_evidence<T>(collected: &mut Vec<Evidence>, action: impl FnOnce() -> T) -> T {
    /// Stops the collection when it is dropped, even after a panic.
    struct CollectionGuard<'h> {
        output: &'h mut Vec<Evidence>,
        /// The evidence of an enclosing collection, which is restored.
        enclosing: Option<Vec<Evidence>>,
    }
    impl Drop for CollectionGuard<'_> {
        fn drop(&mut self) {
            let collected = COLLECTED.with(|slot| slot.replace(self.enclosing.take()));
            self.output.extend(collected.into_iter().flatten());
        }
    }
    let _guard =
        CollectionGuard { output: collected, enclosing: COLLECTED.with(|slot| slot.replace(Some(Vec::new()))) };
    action()
}

/// Records a decision's evidence if [`collect_evidence`] is running on this thread.
pub(crate) fn record(evidence: impl FnOnce() -> Evidence) {
    COLLECTED.with(|slot| {
        if let Some(collected) = &mut *slot.borrow_mut() {
            collected.push(evidence());
        }
    });
}

/// Builds the evidence for a decision by evaluating each statement of its policies.
pub fn gather_evidence(
    request: &AuthorizationRequest<'_>,
    identity: &IdentitySide<'_>,
    resource: &ResourceSide<'_>,
    result: Result<(), DeniedReason>,
) -> Evidence {
    let owner = resource.owner().unwrap_or(request.requester.account);
    let view = RequestView::new(request, owner);

    let mut statements: Vec<EvaluatedStatement> = Vec::new();
    let mut add_statements = |policy: &Policy, source: PolicySource, view: &RequestView<'_>| {
        let numbered = policy.statements().iter().enumerate();
        let evaluated = numbered.filter_map(|(index, statement)| evaluate_statement(statement, index, source, view));
        for statement in evaluated.filter(|statement| statement.is_deny || allows_matter(identity, source)) {
            // The deciding Deny is reported even beyond the limit.
            let is_deciding = statement.denies() && !statements.iter().any(EvaluatedStatement::denies);
            if statements.len() < STATEMENTS_MAX || is_deciding {
                statements.push(statement);
            }
        }
    };

    for control in &identity.control_policies {
        add_statements(control.policy, PolicySource::Control(control.number), &view);
    }
    for (index, policy) in identity.policies.iter().enumerate() {
        add_statements(policy, PolicySource::Identity(index), &view);
    }
    if let Some(boundary) = identity.boundary {
        add_statements(boundary, PolicySource::Boundary, &view);
    }
    for (index, policy) in identity.session_policies.iter().enumerate() {
        add_statements(policy, PolicySource::Session(index), &view);
    }

    let mut grant = None;
    if let ResourceSide::Key { policy, grant: grant_match, .. } = resource {
        grant = grant_match.map(|grant_match| grant_match.id);
        let view = view.for_resource_policy(identity.is_never_exempt());
        match policy {
            KeyPolicy::Parsed(policy) => add_statements(policy, PolicySource::Resource, &view),
            // The default policy's only statement delegates everything to the key's account.
            KeyPolicy::Default if request.requester.account == owner => statements.push(EvaluatedStatement {
                policy: PolicySource::Resource,
                index: 0,
                is_deny: false,
                unmet: None,
            }),
            KeyPolicy::Default | KeyPolicy::Unparsable => {}
        }
    }

    Evidence { action: request.action, resource: request.resource.to_owned(), denied: result.err(), statements, grant }
}

/// Returns whether a policy's Allow statements can affect a decision. A control policy's do so only at a restricted
/// target.
fn allows_matter(identity: &IdentitySide<'_>, source: PolicySource) -> bool {
    let PolicySource::Control(number) = source else {
        return true;
    };
    identity.control_policies.iter().any(|control| control.number == number && !control.restricted_targets.is_empty())
}

/// Evaluates one statement. Returns `None` if the statement covers another action or principal.
fn evaluate_statement(
    statement: &Statement,
    index: usize,
    policy: PolicySource,
    view: &RequestView<'_>,
) -> Option<EvaluatedStatement> {
    let unmet = match statement.evaluate(view) {
        Ok(_) => None,
        Err(Mismatch::ActionOrPrincipal) => return None,
        Err(Mismatch::Resource) => Some(UnmetRequirement::Resource),
        Err(Mismatch::UnparsableConditions) => Some(UnmetRequirement::UnparsableConditions),
        Err(Mismatch::Condition(condition)) => Some(UnmetRequirement::Condition {
            operator: condition.operator.to_string(),
            key: condition.key.to_string(),
            values: match view.values(&condition.key) {
                None => Vec::new(),
                Some(ConditionValues::One(value)) => vec![value.into_owned()],
                Some(ConditionValues::Many(values)) => values.into_iter().map(Into::into).collect(),
            },
        }),
    };
    Some(EvaluatedStatement { policy, index, is_deny: statement.deny, unmet })
}
