//! The input of an authorization decision: the requester, the action, the resource and the condition keys.

use std::borrow::Cow;

use keyrum_types::{AccountId, TaggingOperation};

/// The kind of principal that makes a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PrincipalKind {
    /// An account's root user.
    Root,
    /// An IAM user, with or without a session token.
    User,
    /// A session of a role.
    AssumedRole,
    /// A federated user's session.
    FederatedUser,
    /// An AWS service that acts on its own behalf.
    Service,
    /// The holder of an identity provider's token, who can only assume a role.
    WebIdentity,
}

/// The principal that makes a request, resolved against the same state that the decision uses.
///
/// The evaluator derives these condition keys from the requester: aws:PrincipalArn, aws:PrincipalAccount,
/// aws:PrincipalType, aws:PrincipalIsAWSService, aws:userid, aws:username and kms:CallerAccount. It also supplies
/// aws:ResourceAccount. It does not look these keys up in the [`ConditionContext`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Requester<'a> {
    /// The kind of principal.
    pub kind: PrincipalKind,
    /// The account that the principal belongs to.
    pub account: AccountId,
    /// The ARN of the user, role session, federated user or account root. For a service, this is its name, such as
    /// `sqs.amazonaws.com`. For a web identity, it is the provider's URL without `https://`.
    pub arn: &'a str,
    /// For a role session, the role's ARN, including its path.
    pub role_arn: Option<&'a str>,
    /// The unique ID: `AIDA...` for a user, `AROA...:session` for a role session, `account:name` for a federated user,
    /// and the account ID for a root user.
    pub unique_id: &'a str,
}

/// The values of a condition key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConditionValues<'a> {
    /// The value of a single-valued key.
    One(Cow<'a, str>),
    /// The values of a multivalued key, even if it has only one value or none.
    Many(Vec<Cow<'a, str>>),
}

/// Supplies the condition keys of a request. A key is looked up only when a policy needs it.
pub trait ConditionContext {
    /// Returns the values of a condition key, or `None` if the request does not have the key. `key` is lowercase, such
    /// as `kms:encryptioncontext:team` or `aws:sourceip`.
    fn values(&self, key: &str) -> Option<ConditionValues<'_>>;
}

/// A context without condition keys. Policies then see only the keys that the evaluator derives itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EmptyContext;

impl ConditionContext for EmptyContext {
    fn values(&self, _: &str) -> Option<ConditionValues<'_>> {
        None
    }
}

/// The one IAM action that a KMS operation can imply: an account's first multi-Region key needs it.
pub const CREATE_SERVICE_LINKED_ROLE: &str = "CreateServiceLinkedRole";

/// Returns the service prefix of an action that an operation of KMS or of the tagging API needs.
pub fn service_of(action: &str) -> &'static str {
    match action {
        CREATE_SERVICE_LINKED_ROLE => "iam",
        _ if TaggingOperation::from_name(action).is_some() => "tag",
        _ => "kms",
    }
}

/// A request to authorize: may `requester` perform `action` on `resource`?
#[derive(Clone, Copy)]
pub struct AuthorizationRequest<'a> {
    /// The principal that makes the request.
    pub requester: Requester<'a>,
    /// The service that receives the request, as policy actions name it, such as `kms`.
    pub service: &'a str,
    /// The action without its service prefix, such as `Encrypt`.
    pub action: &'static str,
    /// The ARN of a key, an alias or a role, or `*` if the action has no specific resource.
    pub resource: &'a str,
    /// The request's other condition keys.
    pub context: &'a dyn ConditionContext,
    /// Whether to apply the corrected evaluation rules of feature level 6. Log entries from lower feature levels are
    /// replayed without these corrections.
    pub revised_rules: bool,
}
