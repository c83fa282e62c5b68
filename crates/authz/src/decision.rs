//! The results of authorization: a `Permit` that proves that a request is allowed, or the reason for a denial.
//!
//! This module also has `authorize`, the legacy rule for Regions below feature level 4.

use std::fmt;

use keyrum_types::AccountId;
use serde::{Deserialize, Serialize};

use crate::control::ControlKind;

/// The caller of a request, as the legacy rule [`authorize`] sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Principal<'a> {
    /// The account the caller belongs to.
    pub account: AccountId,
    /// The caller's ARN, such as `arn:aws:iam::000000000000:root`.
    pub arn: &'a str,
}

/// Proof that a caller may perform an action on a resource. The permit does not record the resource, so its holder must
/// keep the two together.
///
/// The fields are private, and only [`decide`](crate::decide()) and [`authorize`] create a permit, so code that omits the
/// check does not compile. A permit is not `Clone`, because one decision allows one action.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "a permit is evidence for the code that acts on it"]
pub struct Permit {
    action: &'static str,
}

impl Permit {
    pub(crate) fn new(action: &'static str) -> Self {
        Self { action }
    }

    /// Returns the allowed action, without `kms:`.
    pub fn action(&self) -> &'static str {
        self.action
    }
}

/// Decides whether `caller` may perform `action` (without `kms:`) on a resource of the account `owner`.
///
/// This is the legacy rule below feature level 4: every caller in the owning account is allowed.
pub fn authorize(caller: Principal<'_>, action: &'static str, owner: AccountId) -> Result<Permit, Denied> {
    if owner == caller.account {
        return Ok(Permit::new(action));
    }
    Err(Denied {
        principal: caller.arn.to_owned(),
        action: action.to_owned(),
        resource: DeniedResource::OtherAccount,
        reason: DeniedReason::NoResourceBasedPolicy,
    })
}

/// The reason why a request is denied. The fields are the parts of the API's AccessDeniedException message: `User:
/// <principal> is not authorized to perform: kms:<action> on <resource> <reason>`.
///
/// This type is part of replicated results, so the released variants of its enums must never be reordered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{principal} may not perform kms:{action} on {resource}: {reason}")]
pub struct Denied {
    /// The caller's ARN; empty when a command that needs a caller came without one.
    pub principal: String,
    /// The action, without `kms:`.
    pub action: String,
    /// The resource, in the form that the message uses.
    pub resource: DeniedResource,
    /// The layer of authorization that denied the request.
    pub reason: DeniedReason,
}

/// The form in which a denial message identifies the resource.
///
/// Source: `AccessDeniedException` messages of the AWS KMS API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeniedResource {
    /// `on resource: *`, for operations without a specific resource.
    Any,
    /// `on resource: <ARN>`.
    Arn(String),
    /// `on this resource`, for a resource of another account, whose ARN is not revealed.
    OtherAccount,
    /// `on resource: the resource associated with this ciphertext`.
    OfCiphertext,
}

impl fmt::Display for DeniedResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Any => "*",
            Self::Arn(arn) => arn,
            Self::OtherAccount => "a resource of another account",
            Self::OfCiphertext => "the resource associated with this ciphertext",
        })
    }
}

/// The layer of authorization that denied a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeniedReason {
    /// `because no identity-based policy allows the kms:<action> action`.
    NoIdentityBasedPolicy,
    /// `because no resource-based policy allows the kms:<action> action`. A caller from another account also gets this
    /// reason.
    NoResourceBasedPolicy,
    /// A command that requires a caller had none. This indicates a bug in Keyrum, because the API cannot cause it.
    NoCaller,
    /// A command that only the Region itself may issue had a caller. This indicates a bug in Keyrum, because the API
    /// cannot cause it.
    RegionOnly,
    /// `with an explicit deny in an identity-based policy`.
    DeniedByIdentityPolicy,
    /// `with an explicit deny in a resource-based policy`.
    DeniedByResourcePolicy,
    /// `with an explicit deny in a session policy`.
    DeniedBySessionPolicy,
    /// `with an explicit deny in a permissions boundary`.
    DeniedByPermissionsBoundary,
    /// `because no session policy allows the kms:<action> action`.
    NoSessionPolicy,
    /// `because no permissions boundary allows the kms:<action> action`.
    NoPermissionsBoundary,
    /// `with an explicit deny in a service control policy: <arn>`, or in a resource control policy.
    DeniedByControlPolicy {
        /// The kind of policy.
        kind: ControlKind,
        /// The policy's ARN, unless the caller is outside the organization.
        arn: Option<Box<str>>,
    },
    /// `because no service control policy allows the kms:<action> action`.
    NoServiceControlPolicy {
        /// The ID of the root, unit or account whose allow-lists omit the request.
        target: Box<str>,
    },
}

impl DeniedReason {
    /// Returns the end of AWS's message if a control policy denies an `action`, such as `kms:Decrypt`, or `None` for
    /// any other reason.
    pub fn control_policy_text(&self, action: &str) -> Option<String> {
        match self {
            Self::NoServiceControlPolicy { .. } => {
                Some(format!("because no service control policy allows the {action} action"))
            }
            Self::DeniedByControlPolicy { kind, arn: Some(arn) } => {
                Some(format!("with an explicit deny in a {kind}: {arn}"))
            }
            Self::DeniedByControlPolicy { kind, arn: None } => Some(format!("with an explicit deny in a {kind}")),
            _ => None,
        }
    }

    /// Returns whether the resource's own policy and grants do not admit the caller.
    pub fn is_about_resource_policy(&self) -> bool {
        matches!(self, Self::NoResourceBasedPolicy | Self::DeniedByResourcePolicy)
    }
}

impl fmt::Display for DeniedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoIdentityBasedPolicy => "no identity-based policy allows it",
            Self::NoResourceBasedPolicy => "no resource-based policy allows it",
            Self::NoCaller => "the command does not identify the principal that sent it",
            Self::RegionOnly => "this command is internal to Keyrum, and no API caller can issue it",
            Self::DeniedByIdentityPolicy => "an identity-based policy denies it",
            Self::DeniedByResourcePolicy => "a resource-based policy denies it",
            Self::DeniedBySessionPolicy => "a session policy denies it",
            Self::DeniedByPermissionsBoundary => "a permissions boundary denies it",
            Self::NoSessionPolicy => "no session policy allows it",
            Self::NoPermissionsBoundary => "no permissions boundary allows it",
            Self::DeniedByControlPolicy { kind, .. } => return write!(f, "a {kind} denies it"),
            Self::NoServiceControlPolicy { target } => {
                return write!(
                    f,
                    "no service control policy of {target} allows it, assuming that FullAWSAccess is not attached there"
                );
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "000000000001";

    fn caller(arn: &str) -> Principal<'_> {
        Principal { account: OWN.parse().unwrap(), arn }
    }

    /// Catches an owner that is denied its own resource, a permit for the wrong action, and another account that is
    /// allowed.
    #[test]
    fn an_account_may_use_what_it_owns() {
        let caller = caller("arn:aws:iam::000000000001:root");
        let permit = authorize(caller, "EnableKey", caller.account).unwrap();
        assert_eq!(permit.action(), "EnableKey");
        let other = "000000000002".parse().unwrap();
        let denied = authorize(caller, "EnableKey", other).unwrap_err();
        assert_eq!(denied.principal, caller.arn);
        assert_eq!(denied.resource, DeniedResource::OtherAccount);
        assert_eq!(denied.reason, DeniedReason::NoResourceBasedPolicy);
    }
}
