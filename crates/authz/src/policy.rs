//! Parses a policy document once, so that it can be evaluated many times.
//!
//! Parsing converts condition values to their types and splits patterns at their wildcards. An unknown element, such as
//! the misspelling `Conditions`, is an error, because it would otherwise be silently ignored. Trade-off: Keyrum may
//! reject a policy that AWS KMS accepts.

mod condition;
pub(crate) mod error;
pub(crate) mod formatting;
pub(crate) mod iam_rules;
mod json;
pub(crate) mod pattern;
pub(crate) mod raw;
pub(crate) mod rewrite;
pub(crate) mod statement;
mod typed_values;

use std::collections::BTreeSet;

use keyrum_types::{AccountId, Region};

use crate::principal::{NamedPrincipal, PrincipalMatch};
use crate::request_view::RequestView;
use error::{MalformedPolicy, NO_OBJECT, syntax};
use json::Json;
use statement::{ParseOptions, Statement};

/// The kind of a policy, which determines the elements that it must and may contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PolicyKind {
    /// A key policy. Its statements name principals. A statement without `Action` or `Resource` has no effect, and only
    /// [`Policy::check_strictly`] rejects it.
    Key,
    /// An identity policy of a user or role. It names no principals.
    Identity,
    /// A permissions boundary, which limits the permissions of a user's or role's identity policies.
    Boundary,
    /// A session policy, which limits the permissions of a role session or a federated user.
    Session,
    /// A role's trust policy, which controls who may assume the role. It has only STS actions, and no resources.
    Trust,
    /// A service control policy, which limits the principals of an organization's accounts. It names no principals.
    ServiceControl,
    /// A resource control policy, which limits the access to those accounts' resources. It only denies, and to
    /// everyone.
    ResourceControl,
}

impl PolicyKind {
    /// Returns whether IAM's rules for `Sid` apply, which AWS KMS and AWS Organizations do not enforce.
    fn has_strict_sids(self) -> bool {
        !matches!(self, Self::Key | Self::ServiceControl | Self::ResourceControl)
    }
}

/// The rules by which a document is validated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Validation {
    /// The rules of [`Policy::parse`].
    Current,
    /// The rules of [`Policy::parse_with_legacy_errors`].
    LegacyErrors,
    /// The lenient rules of [`Policy::parse_stored`].
    Stored,
}

/// A parsed policy, ready for evaluation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    statements: Box<[Statement]>,
}

/// The result of evaluating one policy for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PolicyEvaluation {
    pub(crate) denied: bool,
    /// The strongest match of the requester in an Allow statement that applies. `NoMatch` if the request is denied.
    pub(crate) allowed: PrincipalMatch,
}

impl Policy {
    /// Parses and validates a policy. The caller must check the length limit.
    pub fn parse(text: &str, kind: PolicyKind) -> Result<Self, MalformedPolicy> {
        Self::parse_document(text, kind, Validation::Current)
    }

    /// Parses a key policy like [`Policy::parse`], but with the errors of the feature levels below 19.
    pub fn parse_with_legacy_errors(text: &str) -> Result<Self, MalformedPolicy> {
        Self::parse_document(text, PolicyKind::Key, Validation::LegacyErrors)
    }

    /// Parses a key policy that may have been stored below feature level 4, where validation was less strict.
    ///
    /// Anything that [`Policy::parse`] would reject is interpreted so that it grants no access. If a statement's
    /// conditions cannot be parsed, an Allow never applies and a Deny applies unconditionally. Every text that
    /// [`check_policy`](crate::check_policy) accepts is parsed without an error.
    pub fn parse_stored(text: &str) -> Result<Self, MalformedPolicy> {
        Self::parse_document(text, PolicyKind::Key, Validation::Stored)
    }

    fn parse_document(text: &str, kind: PolicyKind, validation: Validation) -> Result<Self, MalformedPolicy> {
        let is_stored = validation == Validation::Stored;
        let document = if is_stored { Json::parse_allowing_duplicates(text) } else { Json::parse(text) };
        let document =
            document.map_err(|error| MalformedPolicy::NotJson { line: error.detected_line, cause: error.cause })?;
        let Json::Object(members) = document else {
            return Err(syntax(NO_OBJECT));
        };
        let member = |name: &str| members.iter().find(|(member_name, _)| member_name == name).map(|(_, value)| value);

        let supports_variables = match member("Version") {
            None => false,
            Some(Json::Text(version)) if version == "2012-10-17" => true,
            Some(Json::Text(version)) if version == "2008-10-17" => false,
            Some(_) => return Err(MalformedPolicy::UnknownVersion),
        };
        if !is_stored {
            let known = |name: &str| matches!(name, "Version" | "Id" | "Statement");
            if let Some((name, _)) = members.iter().find(|(name, _)| !known(name)) {
                return Err(syntax(format!("a policy has no element {name}")));
            }
            if member("Id").is_some_and(|id| id.text().is_none()) {
                return Err(syntax("Id is not a text"));
            }
        }

        let statements = match member("Statement") {
            None => return Err(MalformedPolicy::NoStatement),
            Some(Json::List(items)) if items.is_empty() => {
                return Err(MalformedPolicy::NoStatement);
            }
            Some(value @ (Json::List(_) | Json::Object(_))) => value.items(),
            Some(_) => return Err(syntax("Statement is not a list")),
        };
        let empty_lists_are_no_principal = kind == PolicyKind::Key && validation == Validation::Current;
        let options = ParseOptions { kind, supports_variables, is_stored, empty_lists_are_no_principal };
        let statements: Box<[Statement]> =
            statements.iter().map(|value| statement::parse(value, options)).collect::<Result<_, _>>()?;

        if kind.has_strict_sids() {
            let mut seen_sids = BTreeSet::new();
            let all_sids = statements.iter().filter_map(|statement| statement.sid.as_ref());
            for sid in all_sids.filter(|sid| !sid.is_empty()) {
                if !seen_sids.insert(sid) {
                    return Err(MalformedPolicy::DuplicateSid);
                }
            }
        }
        Ok(Self { statements })
    }

    /// Returns the principals that the policy names, including duplicates, so that the caller can check that they
    /// exist.
    pub fn named_principals(&self) -> impl Iterator<Item = &NamedPrincipal> {
        (self.statements.iter()).flat_map(Statement::named_principals)
    }

    /// Rejects a statement without actions or resources, and a malformed service principal. These checks are separate
    /// from parsing, because stored policies and users' files may fail them.
    pub fn check_strictly(&self) -> Result<(), MalformedPolicy> {
        (self.statements.iter()).try_for_each(Statement::check_strictly)
    }

    /// Rejects a condition operator in the wrong case, as AWS KMS does. Parsing accepts it, because stored policies may
    /// have one.
    pub fn check_operator_case(&self) -> Result<(), MalformedPolicy> {
        self.statements.iter().try_for_each(Statement::check_operator_case)
    }

    /// Returns whether a principal is the unique ID of a role's session, which builds below feature level 13 cannot
    /// parse.
    pub fn names_session_id(&self) -> bool {
        let mut principals = self.named_principals();
        principals.any(|named| matches!(named, NamedPrincipal::UniqueId(id) if id.contains(':')))
    }

    /// Returns whether a condition tests the key's tags or aliases, which AWS allows only in identity policies.
    pub fn has_identity_only_condition(&self) -> bool {
        let mut keys = self.statements.iter().flat_map(Statement::condition_keys);
        keys.any(|key| {
            let name = key.split('/').next().unwrap_or_default();
            matches!(name, "aws:resourcetag" | "kms:resourcetag" | "kms:resourcealiases")
        })
    }

    /// Returns the statements, in the order of the document.
    pub fn statements(&self) -> &[Statement] {
        &self.statements
    }

    /// Evaluates the statements for a request. A Deny that applies overrides every Allow.
    pub(crate) fn evaluate(&self, view: &RequestView<'_>) -> PolicyEvaluation {
        let mut allowed = PrincipalMatch::NoMatch;
        for statement in &self.statements {
            if statement.deny {
                if statement.principal_match(view) != PrincipalMatch::NoMatch {
                    return PolicyEvaluation { denied: true, allowed: PrincipalMatch::NoMatch };
                }
            } else if allowed != PrincipalMatch::Direct {
                allowed = allowed.max(statement.principal_match(view));
            }
        }
        PolicyEvaluation { denied: false, allowed }
    }
}

/// Returns the default key policy, formatted as AWS KMS stores it. A key gets this policy if its creator supplies none.
pub fn default_policy(region: &Region, account: AccountId) -> String {
    let partition = region.partition();
    format!(
        r#"{{
  "Version" : "2012-10-17",
  "Id" : "key-default-1",
  "Statement" : [ {{
    "Sid" : "Enable IAM User Permissions",
    "Effect" : "Allow",
    "Principal" : {{
      "AWS" : "arn:{partition}:iam::{account}:root"
    }},
    "Action" : "kms:*",
    "Resource" : "*"
  }} ]
}}"#
    )
}
