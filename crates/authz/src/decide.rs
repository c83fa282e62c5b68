//! Combines all policies and grants into the decision on one request.
//!
//! The evaluation follows IAM's rules:
//!
//! 1. An explicit Deny in any policy denies the request. An organization's control policies are tried first, and
//!    its allow-lists must allow the request.
//! 2. For a requester in the key's account, an Allow in the key policy or a grant is sufficient. An Allow in an
//!    identity policy is also sufficient if the key policy delegates to the account.
//! 3. For a requester in another account, both the key's account and the requester's account must allow the request.
//! 4. Permissions boundaries and session policies limit the requester's permissions. The exception is a permission that
//!    the key's account gives directly to the user or session.
//!
//! The policies of the requester are called the *identity side*. The key policy and the grants are the *resource side*.
//!
//! Under the default key policy, allowing a request allocates no memory.
//!
//! Source: AWS KMS Developer Guide, "Authentication and access control" and "Grants"; IAM User Guide, "Policy
//! evaluation logic".

use keyrum_types::{AccountId, GrantId};

use crate::control::{self, AppliedControlPolicy};
use crate::decision::{Denied, DeniedReason, DeniedResource, Permit};
use crate::evidence;
use crate::policy::{Policy, PolicyEvaluation};
use crate::principal::{NamedPrincipal, PrincipalMatch};
use crate::request::{AuthorizationRequest, PrincipalKind, Requester};
use crate::request_view::RequestView;

/// The policies that are attached to the requester, and those by which an organization limits its request.
#[derive(Debug, Clone, Default)]
pub struct IdentitySide<'a> {
    /// Whether the requester is an account's root user or a session of an undeclared role. Such a requester needs no
    /// identity policy: this side allows everything that no policy denies.
    pub is_root: bool,
    /// The identity policies of the user or role.
    pub policies: Vec<&'a Policy>,
    /// The permissions boundary. An Allow in `policies` counts only if the boundary also allows the request.
    pub boundary: Option<&'a Policy>,
    /// The session policies. If there are any, at least one of them must also allow the request.
    pub session_policies: Vec<&'a Policy>,
    /// The control policies of the requester's account and of the resource's. They bind a root user too.
    pub control_policies: Vec<AppliedControlPolicy<'a>>,
    /// Whether `NotPrincipal` can exempt this requester from a Deny although it has a boundary. Log entries below
    /// feature level 14 are replayed that way.
    pub is_exempt_despite_boundary: bool,
}

impl IdentitySide<'_> {
    /// Returns the identity side of an account's root user.
    pub fn of_root() -> Self {
        Self { is_root: true, ..Self::default() }
    }

    /// Returns whether a Deny with `NotPrincipal` applies to the requester even if it lists the requester. Source: IAM
    /// User Guide, "Permissions boundaries for IAM entities".
    pub(crate) fn is_never_exempt(&self) -> bool {
        self.boundary.is_some() && !self.is_exempt_despite_boundary
    }
}

/// The permissions that are attached to the resource of a request.
#[derive(Debug, Clone, Copy)]
pub enum ResourceSide<'a> {
    /// There is no resource policy, so the identity side decides alone. This applies to CreateKey, ListKeys and actions
    /// on aliases.
    None,
    /// A resource that has a policy: a key, or a role that is to be assumed.
    Key {
        /// The account that owns the key or role.
        owner: AccountId,
        /// The key policy, or the role's trust policy.
        policy: KeyPolicy<'a>,
        /// A grant on the key that names the requester, lists the operation and has its constraints met. If several
        /// grants match, this is the strongest.
        grant: Option<GrantMatch>,
    },
    /// A grant that is to be retired. The key policy does not affect this action.
    Retirement {
        /// The account that owns the key.
        owner: AccountId,
        /// The account in which the grant was created.
        issuer: AccountId,
        /// How the requester matches the grant's retiring principal, or its grantee if the grant's operations include
        /// RetireGrant.
        principal_match: PrincipalMatch,
    },
}

/// The policy of a key, or of a role that is to be assumed.
#[derive(Debug, Clone, Copy)]
pub enum KeyPolicy<'a> {
    /// The default key policy, which delegates all permissions to the key's account.
    Default,
    /// A parsed policy.
    Parsed(&'a Policy),
    /// A stored policy that cannot be parsed. It neither allows nor denies anything.
    Unparsable,
}

impl ResourceSide<'_> {
    /// Returns the account that owns the resource, if there is a resource.
    pub fn owner(&self) -> Option<AccountId> {
        match *self {
            Self::None => None,
            Self::Key { owner, .. } | Self::Retirement { owner, .. } => Some(owner),
        }
    }
}

impl KeyPolicy<'_> {
    fn evaluate(&self, view: &RequestView<'_>, owner: AccountId) -> PolicyEvaluation {
        match self {
            Self::Default => {
                let revised_rules = true;
                PolicyEvaluation {
                    denied: false,
                    allowed: NamedPrincipal::Account(owner).match_requester(&view.request.requester, revised_rules),
                }
            }
            Self::Parsed(policy) => policy.evaluate(view),
            Self::Unparsable => PolicyEvaluation { denied: false, allowed: PrincipalMatch::NoMatch },
        }
    }
}

/// A grant that allows the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantMatch {
    /// The grant's ID.
    pub id: GrantId,
    /// The account in which it was created.
    pub issuer: AccountId,
    /// How the requester matches the grantee principal.
    pub principal_match: PrincipalMatch,
}

impl GrantMatch {
    /// Returns the grant that requires the least from the requester's own policies. `matches` are the grants that allow
    /// the request on a key of the account `owner`.
    pub fn strongest(matches: impl Iterator<Item = Self>, requester: &Requester<'_>, owner: AccountId) -> Option<Self> {
        let mut strongest = None;
        for grant in matches {
            let rank = grant.requirements(requester, owner).map_or(0, Requirements::rank);
            // No grant can require less, so skip the remaining grants, of which there may be thousands.
            if rank == Requirements::NONE.rank() {
                return Some(grant);
            }
            if strongest.is_none_or(|(best_rank, _)| rank > best_rank) {
                strongest = Some((rank, grant));
            }
        }
        strongest.map(|(_, grant)| grant)
    }

    /// Returns the identity-side permissions that the requester needs in order to use this grant.
    fn requirements(&self, requester: &Requester<'_>, owner: AccountId) -> Option<Requirements> {
        let is_same_account = self.issuer == requester.account || requester.account == owner;
        requirements_for(requester, is_same_account, self.principal_match)
    }
}

/// The permissions that the identity side must add for a resource-side Allow or a grant to take effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Requirements {
    /// Whether an identity policy must allow the request.
    needs_identity_policy: bool,
    /// Whether the permissions boundary and the session policies must allow the request.
    needs_boundary_and_session: bool,
}

impl Requirements {
    const NONE: Self = Self { needs_identity_policy: false, needs_boundary_and_session: false };
    const BOUNDARY_AND_SESSION: Self = Self { needs_identity_policy: false, needs_boundary_and_session: true };
    const ALL: Self = Self { needs_identity_policy: true, needs_boundary_and_session: true };

    /// Ranks the requirements from 1 to 3. A higher rank requires less.
    fn rank(self) -> u8 {
        1 + u8::from(!self.needs_identity_policy) + u8::from(!self.needs_boundary_and_session)
    }

    /// Returns the requirements for a requester in the account that gives the permission, or `None` if the permission
    /// does not name the requester.
    fn for_match(principal_match: PrincipalMatch) -> Option<Self> {
        match principal_match {
            PrincipalMatch::NoMatch => None,
            PrincipalMatch::Account => Some(Self::ALL),
            // Source: IAM User Guide, "Policy evaluation logic". A permissions boundary and session policies limit a
            // permission that a resource policy gives to a role, but not a permission that it gives to a user, a
            // session or everyone.
            PrincipalMatch::Role => Some(Self::BOUNDARY_AND_SESSION),
            PrincipalMatch::Direct => Some(Self::NONE),
        }
    }
}

/// Decides whether a request is allowed.
///
/// An explicit Deny in any policy wins. Otherwise the request needs a grant, a resource-policy Allow for the requester,
/// or a resource-policy Allow for the requester's account together with an Allow on the identity side. A cross-account
/// request needs an Allow on both sides.
pub fn decide(
    request: &AuthorizationRequest<'_>,
    identity: &IdentitySide<'_>,
    resource: &ResourceSide<'_>,
) -> Result<Permit, Denied> {
    let result = evaluate(request, identity, resource);
    evidence::record(|| evidence::gather_evidence(request, identity, resource, result.clone()));
    match result {
        Ok(()) => Ok(Permit::new(request.action)),
        Err(reason) => Err(Denied {
            principal: request.requester.arn.to_owned(),
            action: request.action.to_owned(),
            resource: denied_resource(request, resource),
            reason,
        }),
    }
}

/// Returns whether `policy` fails the lockout check for a key in the requester's account: together with `identity`, it
/// does not allow the requester to call PutKeyPolicy.
///
/// `request` is the request that sets the policy. Its condition keys are assumed to hold for a later PutKeyPolicy too.
/// Control policies do not count, because they can change without the key.
pub fn locks_out(policy: &Policy, request: &AuthorizationRequest<'_>, identity: &IdentitySide<'_>) -> bool {
    let put_key_policy = AuthorizationRequest { action: "PutKeyPolicy", ..*request };
    let key = ResourceSide::Key { owner: request.requester.account, policy: KeyPolicy::Parsed(policy), grant: None };
    evaluate_permissions(&put_key_policy, identity, &key).is_err()
}

/// Returns how the denial message identifies the resource. The ARN of another account's resource is hidden.
fn denied_resource(request: &AuthorizationRequest<'_>, resource: &ResourceSide<'_>) -> DeniedResource {
    match resource {
        ResourceSide::Key { owner, .. } | ResourceSide::Retirement { owner, .. }
            if *owner != request.requester.account =>
        {
            DeniedResource::OtherAccount
        }
        _ if request.resource == "*" => DeniedResource::Any,
        _ => DeniedResource::Arn(request.resource.to_owned()),
    }
}

/// Returns the reason for which [`decide`] would deny a request. It issues no permit, and records no evidence.
pub fn evaluate(
    request: &AuthorizationRequest<'_>,
    identity: &IdentitySide<'_>,
    resource: &ResourceSide<'_>,
) -> Result<(), DeniedReason> {
    if !identity.control_policies.is_empty() {
        let view = RequestView::new(request, resource.owner().unwrap_or(request.requester.account));
        control::check(&identity.control_policies, &view)?;
    }
    evaluate_permissions(request, identity, resource)
}

/// Evaluates both sides of a request without the control policies, and returns the reason if the request is denied.
fn evaluate_permissions(
    request: &AuthorizationRequest<'_>,
    identity: &IdentitySide<'_>,
    resource: &ResourceSide<'_>,
) -> Result<(), DeniedReason> {
    let owner = resource.owner().unwrap_or(request.requester.account);
    let view = RequestView::new(request, owner);
    let identity_verdict = IdentityVerdict::evaluate(identity, &request.requester, &view)?;

    // Each alternative is one way in which the resource side permits the request. The request is allowed if the
    // identity side meets the requirements of any alternative.
    let alternatives = match *resource {
        ResourceSide::None => [Some(Requirements::ALL), None],
        ResourceSide::Key { owner, policy, grant } => {
            let view = view.for_resource_policy(identity.is_never_exempt());
            let PolicyEvaluation { denied, allowed } = policy.evaluate(&view, owner);
            if denied {
                return Err(DeniedReason::DeniedByResourcePolicy);
            }
            let by_grant = grant.and_then(|grant| grant.requirements(&request.requester, owner));
            let by_policy = requirements_for(&request.requester, owner == request.requester.account, allowed);
            [by_policy, by_grant]
        }
        ResourceSide::Retirement { issuer, principal_match, .. } => {
            let is_issuer = issuer == request.requester.account;
            let as_issuer = is_issuer.then_some(Requirements::ALL);
            [requirements_for(&request.requester, is_issuer, principal_match), as_issuer]
        }
    };

    let mut denied = None;
    for requirements in alternatives.into_iter().flatten() {
        match (identity_verdict.check(requirements), &denied) {
            (Ok(()), _) => return Ok(()),
            (Err(reason), None) => denied = Some(reason),
            // Prefer the reason of an alternative that needs no identity policy, because that alternative came closer
            // to allowing the request. Below feature level 6 (`revised_rules` is false), the first reason is kept.
            (Err(reason), Some(DeniedReason::NoIdentityBasedPolicy)) if request.revised_rules => {
                denied = Some(reason);
            }
            (Err(_), Some(_)) => {}
        }
    }
    Err(denied.unwrap_or(DeniedReason::NoResourceBasedPolicy))
}

/// Returns the requirements for a permission that names the requester. `is_same_account` is whether the permission
/// comes from the requester's own account.
fn requirements_for(
    requester: &Requester<'_>,
    is_same_account: bool,
    principal_match: PrincipalMatch,
) -> Option<Requirements> {
    let requirements = Requirements::for_match(principal_match)?;
    // An AWS service has no account whose identity policies could allow the request.
    Some(if is_same_account || requester.kind == PrincipalKind::Service { requirements } else { Requirements::ALL })
}

/// Which layers of the identity side allow a request that none of them explicitly denies.
struct IdentityVerdict {
    identity_allows: bool,
    boundary_allows: bool,
    session_allows: bool,
}

impl IdentityVerdict {
    /// Evaluates each layer of `side`. Fails if a policy explicitly denies the request.
    fn evaluate(
        side: &IdentitySide<'_>,
        requester: &Requester<'_>,
        view: &RequestView<'_>,
    ) -> Result<Self, DeniedReason> {
        let any_allows = |policies: &[&Policy], denied: DeniedReason| {
            let mut allowed = false;
            for policy in policies {
                let verdict = policy.evaluate(view);
                if verdict.denied {
                    return Err(denied);
                }
                allowed |= verdict.allowed != PrincipalMatch::NoMatch;
            }
            Ok(allowed)
        };

        let identity = any_allows(&side.policies, DeniedReason::DeniedByIdentityPolicy)?;
        let boundary = match side.boundary {
            None => true,
            Some(boundary) => any_allows(&[boundary], DeniedReason::DeniedByPermissionsBoundary)?,
        };
        let session = any_allows(&side.session_policies, DeniedReason::DeniedBySessionPolicy)?;

        // A federated user has only the permissions that its session policies allow.
        let is_unrestricted = side.session_policies.is_empty() && requester.kind != PrincipalKind::FederatedUser;
        Ok(Self {
            identity_allows: side.is_root || identity,
            boundary_allows: boundary,
            session_allows: session || is_unrestricted,
        })
    }

    /// Fails with the first layer that `requirements` needs but that does not allow the request.
    fn check(&self, requirements: Requirements) -> Result<(), DeniedReason> {
        if requirements.needs_identity_policy && !self.identity_allows {
            return Err(DeniedReason::NoIdentityBasedPolicy);
        }
        if requirements.needs_boundary_and_session && !self.boundary_allows {
            return Err(DeniedReason::NoPermissionsBoundary);
        }
        if requirements.needs_boundary_and_session && !self.session_allows {
            return Err(DeniedReason::NoSessionPolicy);
        }
        Ok(())
    }
}
