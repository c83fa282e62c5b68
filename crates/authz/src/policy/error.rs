//! The errors of policy parsing and validation.

use keyrum_types::text;
use serde::{Deserialize, Serialize};

use crate::policy::json::{Json, JsonError};
use crate::wording::reword;

/// The reason why a text is not a valid policy of its kind.
///
/// The messages are those of AWS where AWS has one. Each variant becomes a MalformedPolicyDocumentException, except
/// [`MalformedPolicy::InvalidArn`], which becomes an InvalidArnException. This type is part of replicated results, so
/// released variants must never be reordered.
///
/// The `Display` output is stored in the results of identity commands, so it cannot change without a feature level.
/// Show [`MalformedPolicy::message`] to users instead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MalformedPolicy {
    /// The text is not JSON, or does not have the structure of a policy.
    #[error("Syntax errors in policy: {what}.")]
    Syntax {
        /// A short description of the error.
        what: String,
    },
    /// The `Version` of the policy language is unknown.
    #[error("The policy has an unknown Version.")]
    UnknownVersion,
    /// The policy has no statement.
    #[error("The policy has no Statement.")]
    NoStatement,
    /// A statement whose effect is neither Allow nor Deny.
    #[error("Policy contains a statement whose Effect is not Allow or Deny.")]
    InvalidEffect,
    /// A statement has no principal.
    #[error("Policy contains a statement with no principal.")]
    NoPrincipal,
    /// A principal is invalid or does not exist.
    #[error("Policy contains a statement with one or more invalid principals.")]
    InvalidPrincipals,
    /// A principal starts like an ARN but is not a valid ARN.
    #[error("An ARN in the specified key policy is invalid.")]
    InvalidArn,
    /// The caller would be unable to change the policy again.
    #[error("The new key policy will not allow you to update the key policy in the future.")]
    LocksCallerOut,
    /// An identity policy names principals.
    #[error("Policy document should not specify a principal.")]
    PrincipalProhibited,
    /// A statement of an identity policy has no action.
    #[error("Policy statement must contain actions.")]
    NoAction,
    /// A statement of an identity policy has no resource.
    #[error("Policy statement must contain resources.")]
    NoResource,
    /// An action or a condition key has no service prefix.
    #[error("Actions/Conditions must be prefaced by a vendor, e.g., iam, sdb, ec2, etc.")]
    NoVendor,
    /// A resource is not an ARN.
    #[error("Resource {resource} must be in ARN format or \"*\".")]
    ResourceNotArn {
        /// The resource as written.
        resource: String,
    },
    /// A Sid contains characters that identity policies do not allow.
    #[error(
        "Statement IDs (SID) must be alpha-numeric. Check that your input satisfies the regular \
         expression [0-9A-Za-z]*"
    )]
    InvalidSid,
    /// Two statements have the same Sid.
    #[error("Statement IDs (SID) in a single policy must be unique.")]
    DuplicateSid,
    /// A role's trust policy contains an action that is not an STS action.
    #[error("AssumeRole policy may only specify STS AssumeRole actions.")]
    NotAnAssumeRoleAction,
    /// A role's trust policy names resources.
    #[error("Has prohibited field Resource")]
    ResourceProhibited,
    /// A set operator is used on a single-valued condition key. `ForAllValues` would be true whenever the request lacks
    /// the key.
    // This message is Keyrum's own, not that of AWS.
    #[error("Policy contains an overly permissive condition: {operator} must not be used with {key}.")]
    OverlyPermissiveCondition {
        /// The operator as written.
        operator: String,
        /// The condition key as written.
        key: String,
    },
    /// The text is not valid JSON.
    #[error("Syntax errors in policy: line {line}: {cause}.")]
    NotJson {
        /// The line number, starting at 1.
        line: u32,
        /// A short description of the error.
        cause: String,
    },
    /// A key policy with a condition key that only identity policies may use.
    #[error(
        "Policy contains a statement with one or more of the following invalid condition keys: aws:ResourceTag, \
         kms:ResourceTag, kms:ResourceAliases. These condition keys can be used only in IAM policies."
    )]
    IdentityOnlyCondition,
    /// A statement of a key policy has neither this element nor its `Not` form.
    #[error("Missing required field {field}")]
    MissingField {
        /// `Action` or `Resource`.
        field: String,
    },
    /// A service principal cannot be the name of any service.
    // The second sentence is Keyrum's own.
    #[error(
        "Policy contains a statement with one or more invalid service principals. \"{name}\" is not of the form \
         SERVICE.amazonaws.com or SERVICE.REGION.amazonaws.com."
    )]
    InvalidServicePrincipal {
        /// The principal as written.
        name: String,
    },
}

impl MalformedPolicy {
    /// Returns the error message to show to users.
    pub fn message(&self) -> String {
        reword(&self.to_string())
    }

    /// Returns the error with the line of `policy` that actually contains it, and with a hint about unusual characters
    /// on that line.
    ///
    /// Replicated results instead report the line at which the parser detected the error. For a duplicate member, that
    /// is the end of its object.
    pub fn located_in(self, policy: &str) -> Self {
        match (self, Json::parse(policy)) {
            (Self::NotJson { .. }, Err(JsonError { line, cause, .. })) => {
                let hint = text::suspicious_character_hint(policy, usize::try_from(line).unwrap_or(usize::MAX));
                let cause = match hint {
                    Some(hint) => format!("{cause} ({hint})"),
                    None => cause,
                };
                Self::NotJson { line, cause }
            }
            (other, _) => other,
        }
    }

    /// Returns the error without the details of a JSON syntax error, as replicated results below feature level 6 store
    /// it.
    pub fn without_cause(self) -> Self {
        match self {
            Self::NotJson { .. } => syntax(NO_OBJECT),
            other => other,
        }
    }
}

pub(crate) const NO_OBJECT: &str = "the policy is not a JSON object";

/// Creates a syntax error from a short description.
pub(crate) fn syntax(what: impl Into<String>) -> MalformedPolicy {
    MalformedPolicy::Syntax { what: what.into() }
}
