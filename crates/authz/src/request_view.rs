//! Presents a request to policies: its lowercase action, and the values of its condition keys.
//!
//! The condition keys that describe the requester are derived here, so a request's context cannot forge them.

use std::borrow::Cow;

use keyrum_types::AccountId;

use crate::policy::pattern::Variables;
use crate::request::{AuthorizationRequest, ConditionValues, PrincipalKind};

/// A request, with the values that every statement needs computed once.
pub(crate) struct RequestView<'q> {
    pub(crate) request: &'q AuthorizationRequest<'q>,
    /// `service:action`, in lowercase.
    action: ActionText,
    /// The account that owns the resource, or the requester's account if there is no resource.
    owner: AccountId,
    /// Whether a resource policy is being evaluated. Some condition keys have no values in such a policy.
    is_resource_policy: bool,
    /// Whether a Deny with `NotPrincipal` applies to the requester even if it lists the requester.
    pub(crate) is_never_exempt: bool,
}

/// The size of the inline buffer for an action. Every KMS action fits, so none needs an allocation.
const ACTION_BYTES: usize = 64;

enum ActionText {
    Short([u8; ACTION_BYTES], usize),
    Long(String),
}

impl ActionText {
    fn new(service: &str, action: &str) -> Self {
        let length = service.len() + 1 + action.len();
        let mut bytes = [0; ACTION_BYTES];
        if length > ACTION_BYTES {
            return Self::Long(format!("{service}:{action}").to_ascii_lowercase());
        }
        bytes[..service.len()].copy_from_slice(service.as_bytes());
        bytes[service.len()] = b':';
        bytes[service.len() + 1..length].copy_from_slice(action.as_bytes());
        bytes[..length].make_ascii_lowercase();
        Self::Short(bytes, length)
    }
}

impl<'q> RequestView<'q> {
    pub(crate) fn new(request: &'q AuthorizationRequest<'q>, owner: AccountId) -> Self {
        Self {
            request,
            action: ActionText::new(request.service, request.action),
            owner,
            is_resource_policy: false,
            is_never_exempt: false,
        }
    }

    /// Returns the view that the resource's policy sees.
    pub(crate) fn for_resource_policy(self, is_never_exempt: bool) -> Self {
        Self { is_resource_policy: true, is_never_exempt, ..self }
    }

    pub(crate) fn action(&self) -> &str {
        match &self.action {
            ActionText::Short(bytes, length) => {
                std::str::from_utf8(&bytes[..*length]).expect("two strings joined by a colon are valid UTF-8")
            }
            ActionText::Long(text) => text,
        }
    }

    /// Returns the values of a condition key, given its lowercase name.
    pub(crate) fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        let requester = &self.request.requester;
        let is_service = requester.kind == PrincipalKind::Service;
        let is_outside_iam = is_service || requester.kind == PrincipalKind::WebIdentity;
        let one = |value| Some(ConditionValues::One(value));

        match key {
            "aws:principalarn" if is_outside_iam => None,
            "aws:principalarn" => one(Cow::Borrowed(requester.role_arn.unwrap_or(requester.arn))),
            // The account of an AWS service is not exposed.
            "aws:principalaccount" | "kms:calleraccount" if is_outside_iam => None,
            "aws:principalaccount" | "kms:calleraccount" => one(Cow::Owned(requester.account.to_string())),
            "aws:userid" => one(Cow::Borrowed(requester.unique_id)),
            "aws:username" => {
                if requester.kind != PrincipalKind::User {
                    return None;
                }
                let name = requester.arn.rsplit('/').next()?;
                one(Cow::Borrowed(name))
            }
            "aws:principaltype" => one(Cow::Borrowed(match requester.kind {
                PrincipalKind::Root => "Account",
                PrincipalKind::User => "User",
                PrincipalKind::AssumedRole => "AssumedRole",
                PrincipalKind::FederatedUser => "FederatedUser",
                PrincipalKind::Service | PrincipalKind::WebIdentity => return None,
            })),
            "aws:principalisawsservice" => one(Cow::Borrowed(if is_service { "true" } else { "false" })),
            "aws:principalservicename" if is_service => one(Cow::Borrowed(requester.arn)),
            "aws:principalservicename" => None,
            "aws:principalservicenameslist" if is_service => Some(ConditionValues::Many(vec![requester.arn.into()])),
            // The rules below feature level 6 do not derive this key.
            "aws:resourceaccount" if self.request.revised_rules => one(Cow::Owned(self.owner.to_string())),
            // Source: AWS KMS Developer Guide, "AWS KMS condition keys". A key policy cannot use these keys.
            "kms:resourcealiases" if self.is_resource_policy => None,
            key if self.is_resource_policy && self.request.service == "kms" && key.starts_with("aws:resourcetag/") => {
                None
            }
            key => self.request.context.values(key),
        }
    }
}

impl Variables for RequestView<'_> {
    fn variable(&self, key: &str) -> Option<Cow<'_, str>> {
        match self.values(key)? {
            ConditionValues::One(value) => Some(value),
            ConditionValues::Many(_) => None,
        }
    }
}
