//! The statements of the model's policies, which use a small part of the policy language.

use serde_json::{Value, json};

use super::indexes::EntityIndex;

/// Someone that a key policy, a trust policy or a grant names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Principal {
    /// The root user of the model's account, which stands for the whole account.
    Root,
    Guest,
    Entity(EntityIndex),
}

/// A condition key, with the value that it must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Context(&'static str),
    KeyTag(&'static str),
    CallerTag(&'static str),
    KeyAlias(&'static str),
    RequestAlias(&'static str),
    ExternalId(&'static str),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Statement {
    pub(super) allows: bool,
    /// The principal, unless the statement is in an identity's own policy.
    pub(super) principal: Option<Principal>,
    pub(super) actions: Vec<&'static str>,
    /// The ID of the only key to which the statement applies, if it is limited to one.
    pub(super) key_id: Option<String>,
    pub(super) condition: Option<Condition>,
}

impl Statement {
    /// Returns a statement that allows one action without a condition.
    pub(super) fn allowing(principal: Option<Principal>, action: &'static str) -> Self {
        Self { allows: true, principal, actions: vec![action], key_id: None, condition: None }
    }

    /// Returns the statement of the default key policy.
    pub(super) fn delegation() -> Self {
        Self::allowing(Some(Principal::Root), "kms:*")
    }
}

impl Condition {
    pub(super) fn to_json(self) -> Value {
        let (operator, key, value) = match self {
            Self::Context(value) => ("StringEquals", "kms:EncryptionContext:tenant", value),
            Self::KeyTag(value) => ("StringEquals", "aws:ResourceTag/team", value),
            Self::CallerTag(value) => ("StringEquals", "aws:PrincipalTag/team", value),
            Self::KeyAlias(value) => ("ForAnyValue:StringEquals", "kms:ResourceAliases", value),
            Self::RequestAlias(value) => ("StringEquals", "kms:RequestAlias", value),
            Self::ExternalId(value) => ("StringEquals", "sts:ExternalId", value),
        };
        json!({ operator: { key: value } })
    }
}
