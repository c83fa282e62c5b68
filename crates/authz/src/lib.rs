//! Evaluates IAM policies and KMS grants. Pure functions turn an authorization request into a [`Permit`] or a
//! [`Denied`].
//!
//! [`Policy::parse`] parses a document once, including its wildcard patterns, variables, numbers, dates and address
//! ranges. [`decide()`] then evaluates an [`AuthorizationRequest`] against two inputs:
//!
//! - [`IdentitySide`]: the requester's identity policies, permissions boundary and session policies, and the control
//!   policies of an organization.
//! - [`ResourceSide`]: a key's policy and grants, or a grant that is to be retired.
//!
//! The evaluator looks up a condition key in the [`ConditionContext`] only when a policy needs it. It derives the keys
//! that describe the requester itself.
//!
//! Invariants:
//! - Adding a Deny or removing an Allow never grants more access.
//! - Every node reaches the same decision. The crate uses no clock, randomness, disk, network, floats or hash map
//!   order. It has its own JSON parser, because the validity of a policy is replicated too.
//! - An undefined result (a variable without a value, or several values where one is expected) never makes an Allow
//!   apply. It also never prevents a Deny with a negated condition from applying.
//!
//! The crate supports the whole IAM policy language, except the parts that a key policy cannot use: canonical users and
//! groups. For grants, it decides whether a grant names the requester ([`match_grant_principal`]), whether its
//! constraints are met ([`constraints_met`]), and which grants it allows its grantee to create
//! ([`allows_child_grant`]). The `state` crate stores the grants.
//!
//! [`check_policy`], [`authorize`] and [`managed_key_allows`] are the legacy rules of Regions below feature level 4,
//! which do not enforce policies. These rules must never change, because old logs must replay with the same results.
//!
//! The files in `tests/rules/table` list the rules, one per line. `tests/rules/compare.rs` compares this evaluator with
//! an independent one, and lists their differences.

#[cfg(test)]
mod arn_tests;
mod control;
pub mod decide;
mod decision;
mod evidence;
mod grant_constraints;
mod legacy_validation;
mod managed;
mod policy;
mod principal;
mod request;
mod request_view;
mod wording;

pub use control::{AppliedControlPolicy, ControlKind};
pub use decide::{GrantMatch, IdentitySide, KeyPolicy, ResourceSide, decide, evaluate, locks_out};
pub use decision::{Denied, DeniedReason, DeniedResource, Permit, Principal, authorize};
pub use evidence::{EvaluatedStatement, Evidence, PolicySource, UnmetRequirement, collect_evidence, gather_evidence};
pub use grant_constraints::{
    Constraints, allows_child_grant, at_least_as_strict, checks_encryption_context, constraints_met,
    global_service_name, key_uses, match_grant_principal, regional_service_name,
};
pub use legacy_validation::check_policy;
pub use managed::{VIA_SERVICE, managed_key_allows, managed_key_policy};
pub use policy::error::MalformedPolicy;
pub use policy::formatting::{canonical_json, format_policy};
pub use policy::iam_rules::{IamDocument, check_for_iam};
pub use policy::raw::{Element, RawPolicy, RawStatement, one_or_many};
pub use policy::rewrite::{has_incomplete_principal, key_policy_size, normalize_policy, replace_principals};
pub use policy::statement::Statement;
pub use policy::statement::inspect::matches_wildcards;
pub use policy::{Policy, PolicyKind, default_policy};
pub use principal::{
    InvalidPrincipal, NamedPrincipal, PrincipalMatch, check_grant_principal, is_service_name, names_provider,
};
pub use request::{
    AuthorizationRequest, CREATE_SERVICE_LINKED_ROLE, ConditionContext, ConditionValues, EmptyContext, PrincipalKind,
    Requester, service_of,
};
pub use wording::reword;
