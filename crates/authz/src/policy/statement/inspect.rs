//! Evaluates the elements of a statement one by one, for tools that look for the requests which a policy concerns. No
//! decision uses these functions.

use keyrum_types::AccountId;

use super::{PatternSet, Statement};
use crate::policy::pattern::{Pattern, Variables};
use crate::principal::PrincipalMatch;
use crate::request::{AuthorizationRequest, EmptyContext, Requester};
use crate::request_view::RequestView;

impl Statement {
    /// Returns whether the effect is Deny.
    pub fn is_deny(&self) -> bool {
        self.deny
    }

    /// Returns whether the statement covers an action, which is lowercase and has its prefix.
    pub fn covers_action(&self, action: &str) -> bool {
        self.actions.may_match(&[], action)
    }

    /// Returns whether the statement's `Action` has the wildcard `*`.
    pub(crate) fn covers_every_action(&self) -> bool {
        let is_wildcard = |pattern: &Pattern| pattern.matches_resolved("*");
        matches!(&self.actions, PatternSet::AnyOf(all) if all.iter().any(is_wildcard))
    }

    /// Returns whether the statement has no conditions, and covers every resource.
    pub(crate) fn is_unrestricted(&self) -> bool {
        let is_wildcard = |pattern: &Pattern| pattern.matches_resolved("*");
        self.conditions.is_empty() && matches!(&self.resources, PatternSet::AnyOf(all) if all.iter().any(is_wildcard))
    }

    /// Returns whether the statement covers a resource for some values of its policy variables.
    pub fn may_cover_resource(&self, arn: &str) -> bool {
        self.resources.may_match(&self.completed_resources, arn)
    }

    /// Returns whether the statement covers the resource of a request, which belongs to `owner`.
    pub fn covers_resource(&self, request: &AuthorizationRequest<'_>, owner: AccountId) -> bool {
        let (view, completed) = (RequestView::new(request, owner), &self.completed_resources);
        (self.resources).matches(completed, request.resource, &view, self.deny)
    }

    /// Returns how the statement names a requester, whatever the request.
    pub fn names(&self, requester: Requester<'_>, has_boundary: bool) -> PrincipalMatch {
        let request = AuthorizationRequest {
            requester,
            service: "",
            action: "",
            resource: "",
            context: &EmptyContext,
            revised_rules: true,
        };
        let view = RequestView::new(&request, requester.account).for_resource_policy(has_boundary);
        match &self.principals {
            Some(principals) => principals.match_requester(&view, self.deny),
            None => PrincipalMatch::Direct,
        }
    }

    /// Returns the operator and the lowercase key of every condition that a request does not meet. A key policy does not
    /// see the key's tags and aliases.
    pub fn unmet_conditions(
        &self,
        request: &AuthorizationRequest<'_>,
        owner: AccountId,
        is_in_key_policy: bool,
    ) -> Vec<(&str, &str)> {
        let mut view = RequestView::new(request, owner);
        if is_in_key_policy {
            view = view.for_resource_policy(false);
        }
        let unmet = self.conditions.iter().filter(|condition| !condition.holds(&view, self.deny));
        unmet.map(|condition| (&*condition.operator, &*condition.key)).collect()
    }
}

impl PatternSet {
    fn may_match(&self, extra_patterns: &[Pattern], text: &str) -> bool {
        match self {
            Self::Nothing => false,
            Self::Everything => true,
            Self::AnyOf(patterns) => (patterns.iter().chain(extra_patterns))
                .any(|pattern| matches!(pattern, Pattern::WithVariables(_)) || pattern.matches_resolved(text)),
            Self::NoneOf(patterns) => {
                !(patterns.iter().chain(extra_patterns)).any(|pattern| pattern.matches_resolved(text))
            }
        }
    }
}

impl AuthorizationRequest<'_> {
    /// Returns the value of a single-valued condition key, given its lowercase name. `owner` owns the resource.
    pub fn value_of(&self, key: &str, owner: AccountId) -> Option<String> {
        RequestView::new(self, owner).variable(key).map(Into::into)
    }
}

/// Returns whether a text matches a pattern with the wildcards `*` and `?`.
pub fn matches_wildcards(pattern: &str, text: &str) -> bool {
    Pattern::parse(pattern, false).is_ok_and(|pattern| pattern.matches_resolved(text))
}
