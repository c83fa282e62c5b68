//! Why a text is no policy.

use keyrum_types::text;
use serde::{Deserialize, Serialize};

use crate::json::{Fault, Json};
use crate::wording::reword;

/// Why a text cannot be a policy of its kind.
///
/// The texts are the API's own where it has one. Each is a MalformedPolicyDocumentException,
/// except [`MalformedPolicy::InvalidArn`], which is an InvalidArnException.
/// Part of replicated outcomes: released variants keep their place for good.
///
/// The `Display` output is stored in the results of identity commands, so it cannot change without a feature level.
/// Show [`MalformedPolicy::message`] to users instead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MalformedPolicy {
    /// Not JSON, or JSON of another shape than a policy's.
    #[error("Syntax errors in policy: {what}.")]
    Syntax {
        /// What is wrong, in a few words.
        what: String,
    },
    /// A version of the policy language that there is not.
    #[error("The policy has an unknown Version.")]
    UnknownVersion,
    /// No statement at all.
    #[error("The policy has no Statement.")]
    NoStatement,
    /// A statement whose effect is neither Allow nor Deny.
    #[error("Policy contains a statement whose Effect is not Allow or Deny.")]
    InvalidEffect,
    /// A statement that says nothing about whom it is for.
    #[error("Policy contains a statement with no principal.")]
    NoPrincipal,
    /// A principal that cannot be one, or that does not exist.
    #[error("Policy contains a statement with one or more invalid principals.")]
    InvalidPrincipals,
    /// A principal that begins like an ARN and is none.
    #[error("An ARN in the specified key policy is invalid.")]
    InvalidArn,
    /// The caller could not change the policy again.
    #[error("The new key policy will not allow you to update the key policy in the future.")]
    LocksCallerOut,
    /// An identity's policy that names principals.
    #[error("Policy document should not specify a principal.")]
    PrincipalProhibited,
    /// An identity's policy with a statement about no action.
    #[error("Policy statement must contain actions.")]
    NoAction,
    /// An identity's policy with a statement about no resource.
    #[error("Policy statement must contain resources.")]
    NoResource,
    /// An action or a condition key without the service it is of.
    #[error("Actions/Conditions must be prefaced by a vendor, e.g., iam, sdb, ec2, etc.")]
    NoVendor,
    /// A resource that is no ARN.
    #[error("Resource {resource} must be in ARN format or \"*\".")]
    ResourceNotArn {
        /// What was given.
        resource: String,
    },
    /// A Sid of other characters than an identity's policy may have.
    #[error(
        "Statement IDs (SID) must be alpha-numeric. Check that your input satisfies the regular \
         expression [0-9A-Za-z]*"
    )]
    InvalidSid,
    /// A Sid that is there twice.
    #[error("Statement IDs (SID) in a single policy must be unique.")]
    DuplicateSid,
    /// A role's trust policy with an action that is not of STS.
    #[error("AssumeRole policy may only specify STS AssumeRole actions.")]
    NotAnAssumeRoleAction,
    /// A role's trust policy that names resources.
    #[error("Has prohibited field Resource")]
    ResourceProhibited,
    /// `ForAllValues` on a condition key that has one value: true whenever the request lacks it.
    // Own text.
    #[error(
        "Policy contains an overly permissive condition: {operator} must not be used with {key}."
    )]
    OverlyPermissiveCondition {
        /// The operator as written.
        operator: String,
        /// The condition key as written.
        key: String,
    },
    /// Not JSON.
    #[error("Syntax errors in policy: line {line}: {cause}.")]
    NotJson {
        /// Counts from 1.
        line: u32,
        /// What is wrong there, in a few words.
        cause: String,
    },
    /// A key policy with a condition key that only identity policies may use.
    #[error(
        "Policy contains a statement with one or more of the following invalid condition keys: aws:ResourceTag, \
         kms:ResourceTag, kms:ResourceAliases. These condition keys can be used only in IAM policies."
    )]
    IdentityOnlyCondition,
}

impl MalformedPolicy {
    /// Returns the error message to show to users.
    pub fn message(&self) -> String {
        reword(&self.to_string())
    }

    /// The fault with the line on which it stands in the policy's text. Outcomes in logs name the one on which
    /// it was noticed: of a member that is there twice, where its object ends.
    pub fn located_in(self, policy: &str) -> Self {
        match (self, Json::parse(policy)) {
            (Self::NotJson { .. }, Err(Fault { line, cause, .. })) => {
                let oddity = text::oddity(policy, usize::try_from(line).unwrap_or(usize::MAX));
                let cause = match oddity {
                    Some(oddity) => format!("{cause} ({oddity})"),
                    None => cause,
                };
                Self::NotJson { line, cause }
            }
            (other, _) => other,
        }
    }

    /// As it was told before causes were: what older logs' outcomes say.
    pub fn without_cause(self) -> Self {
        match self {
            Self::NotJson { .. } => syntax(NO_OBJECT),
            other => other,
        }
    }
}

pub(crate) const NO_OBJECT: &str = "the policy is not a JSON object";

/// A fault of the form, in a few words.
pub(crate) fn syntax(what: impl Into<String>) -> MalformedPolicy {
    MalformedPolicy::Syntax { what: what.into() }
}
