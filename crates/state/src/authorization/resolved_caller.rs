//! Resolves a caller to its user, role or account root in the state, and checks that its credentials are still valid.
//!
//! An account, user or role is *declared* if an operator has created it in the state. A caller whose user or role has
//! been deleted does not resolve, and is denied everything. The session of a role that was never declared has an
//! identity policy that allows everything, for as long as the role's name falls back ([`State::fallback`]).

use std::borrow::Cow;

use keyrum_authz::{AppliedControlPolicy, ControlKind, IdentitySide, Policy, PolicyKind, PrincipalKind, Requester};
use keyrum_types::{AccountId, resource_of};

use crate::authorization::fallback::ClaimedName;
use crate::data::caller::Caller;
use crate::data::stored_policy::StoredPolicy;
use crate::state::State;
use crate::state::identities::AccessKeyOwner;
use crate::{AppliedPolicy, Feature, Organization};

/// A caller, with the principal type and the policies that the state's identities give it.
#[derive(Debug)]
pub struct ResolvedCaller<'s> {
    caller: &'s Caller,
    kind: PrincipalKind,
    /// The role's ARN, if the caller is a role session.
    role_arn: Option<String>,
    unique_id: Cow<'s, str>,
    policies: Vec<&'s Policy>,
    boundary: Option<&'s Policy>,
    session_policies: Vec<Policy>,
    is_exempt_despite_boundary: bool,
    /// The organization, unless the caller is exempt from all of its policies.
    organization: Option<&'s Organization>,
}

impl ResolvedCaller<'_> {
    /// Returns the caller in the form that `keyrum-authz` evaluates.
    pub fn requester(&self) -> Requester<'_> {
        Requester {
            kind: self.kind,
            account: self.caller.account,
            arn: &self.caller.arn,
            role_arn: self.role_arn.as_deref(),
            unique_id: &self.unique_id,
        }
    }

    /// Returns the caller's identity policies, permissions boundary, session policies and service control policies.
    pub fn identity_policies(&self) -> IdentitySide<'_> {
        let control_policies = match self.organization {
            Some(organization) if self.kind != PrincipalKind::Service => {
                organization.applied(ControlKind::Service, self.caller.account, self.caller)
            }
            _ => Vec::new(),
        };
        IdentitySide {
            // The session of an undeclared role is allowed everything, as an account's root user is.
            is_root: self.kind == PrincipalKind::Root || self.caller.undeclared_role().is_some(),
            policies: self.policies.clone(),
            boundary: self.boundary,
            session_policies: self.session_policies.iter().collect(),
            control_policies,
            is_exempt_despite_boundary: self.is_exempt_despite_boundary,
        }
    }

    /// Returns whether no control policy applies to the caller, whatever the resource.
    pub fn is_exempt_from_control_policies(&self) -> bool {
        self.organization.is_none()
    }

    /// Returns the resource control policies that limit the caller on the resources of `owner`.
    pub(crate) fn resource_control_policies(&self, owner: AccountId) -> Vec<AppliedControlPolicy<'_>> {
        self.organization.map_or_else(Vec::new, |it| it.applied(ControlKind::Resource, owner, self.caller))
    }
}

impl State {
    /// Returns whether a caller's credentials are valid in this state.
    ///
    /// The node that authenticated the request may have used an older state. Since then, the access key may have been
    /// deleted or disabled, the session's identity may have been deleted, or an access key that was unknown to the node
    /// may have been declared.
    pub fn credentials_are_valid(&self, caller: &Caller) -> bool {
        let (access_key_id, unique_id) = (&caller.details.access_key, &caller.details.unique_id);
        // An unsigned request has no credentials that could have been revoked.
        if access_key_id.is_empty() {
            return true;
        }
        let is_account = |account: AccountId| unique_id.parse() == Ok(account);
        match self.access_key(access_key_id) {
            Some((key, AccessKeyOwner::Root(root), _)) => key.active && is_account(root.account),
            Some((key, AccessKeyOwner::User(user), _)) => key.active && *unique_id == user.id,
            // Only the access key IDs of sessions start with `ASIA`.
            None if caller.is_declared() && access_key_id.starts_with("ASIA") => {
                // A session is valid while the user, role or account for which it was issued exists.
                let identity = unique_id.split(':').next().unwrap_or_default();
                self.identity_with_id(identity).is_some()
                    || (is_account(caller.account) && self.account_is_declared(caller.account))
            }
            // An unknown access key is valid only for a caller that was not authenticated as a declared identity.
            None if caller.is_declared() => false,
            None => !self.has(Feature::PermanentTombstones) || self.access_key_deletion(access_key_id).is_none(),
        }
    }

    /// Looks up a caller's identity and policies.
    ///
    /// Returns `None` if the user or role no longer exists, if it was recreated under the same name, or if one of its
    /// policies cannot be parsed. Such a caller must be denied everything.
    pub fn resolve_caller<'s>(&'s self, caller: &'s Caller) -> Option<ResolvedCaller<'s>> {
        let texts = caller.details.session_policies.iter();
        let session_policies: Vec<Policy> =
            texts.map(|text| Policy::parse(text, PolicyKind::Session).ok()).collect::<Option<_>>()?;
        let caller_id = &caller.details.unique_id;
        let resolved = |kind, role_arn, unique_id| ResolvedCaller {
            caller,
            kind,
            role_arn,
            unique_id,
            policies: Vec::new(),
            boundary: None,
            session_policies,
            is_exempt_despite_boundary: !self.has(Feature::BoundaryDefeatsNotPrincipal),
            organization: self.organization_over(caller, None),
        };

        if caller.is_service() {
            let service = resolved(PrincipalKind::Service, None, Cow::Borrowed(&caller.arn));
            return self.has(Feature::ServiceCallers).then_some(service);
        }

        let resource = resource_of(&caller.arn)?;
        let partition = self.partition();
        // The resource part of the ARN is `root`, `user/PATH/NAME` or `assumed-role/ROLE/SESSION_NAME`.
        match resource.split_once('/') {
            None if resource == "root" => Some(resolved(PrincipalKind::Root, None, root_id(caller))),
            Some(("user", rest)) => {
                let user = self.user(caller.account, rest.rsplit('/').next()?)?;
                if user.id != *caller_id || !user.has_arn(partition, &caller.arn) {
                    return None;
                }
                Some(ResolvedCaller {
                    policies: parse_policies(self.policies_of(&user.policies, &user.iam))?,
                    boundary: parse_boundary(self.boundary_of(user.boundary.as_ref(), &user.iam))?,
                    ..resolved(PrincipalKind::User, None, caller_id.into())
                })
            }
            Some(("assumed-role", rest)) => {
                let (role, session) = rest.split_once('/')?;
                if let Some(arn) = caller.undeclared_role() {
                    let is_valid = if self.has(Feature::Enforcement) {
                        let claimed = ClaimedName::Role(caller.account, role);
                        self.fallback(claimed, self.enforcement_for(caller)).is_ok()
                    } else {
                        self.has(Feature::UndeclaredRoles) && !self.role_is_declared(caller.account, role)
                    };
                    return is_valid
                        .then(|| resolved(PrincipalKind::AssumedRole, Some(arn.to_owned()), caller_id.into()));
                }

                let role = self.role(caller.account, role)?;
                // The caller's unique ID must be `ROLE_ID:SESSION_NAME`. A recreated role has a different ID.
                let session_suffix = caller_id.strip_prefix(&*role.id)?;
                if session_suffix.strip_prefix(':') != Some(session) {
                    return None;
                }

                let arn = Some(role.arn(partition));
                Some(ResolvedCaller {
                    policies: parse_policies(self.policies_of(&role.policies, &role.iam))?,
                    boundary: parse_boundary(self.boundary_of(role.boundary.as_ref(), &role.iam))?,
                    organization: self.organization_over(caller, Some(role)),
                    ..resolved(PrincipalKind::AssumedRole, arn, caller_id.into())
                })
            }
            _ => None,
        }
    }
}

/// Returns a root user's unique ID, which is its account ID. Every node needs it for every write, so it is borrowed from
/// the ARN where possible.
fn root_id(caller: &Caller) -> Cow<'_, str> {
    let digits = caller.account.digits();
    match caller.arn.strip_suffix(":root") {
        Some(arn) if arn.as_bytes().ends_with(&digits) => arn[arn.len() - digits.len()..].into(),
        _ => caller.account.to_string().into(),
    }
}

/// Parses all identity policies. Returns `None` if one is missing or invalid, because it might contain a Deny.
fn parse_policies<'s>(policies: impl Iterator<Item = AppliedPolicy<'s>>) -> Option<Vec<&'s Policy>> {
    policies.map(|policy| policy.document?.parsed(PolicyKind::Identity)).collect()
}

/// Parses an optional permissions boundary. The outer `None` means that the boundary is missing or invalid.
fn parse_boundary(boundary: Option<Option<&StoredPolicy>>) -> Option<Option<&Policy>> {
    let Some(boundary) = boundary else {
        return Some(None);
    };
    boundary?.parsed(PolicyKind::Boundary).map(Some)
}
