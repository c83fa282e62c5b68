//! The response to `POST /explain`, which the node and its clients share.

use keyrum_types::Region;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Whether a request is allowed, and why.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Explanation {
    /// The operation's API name.
    pub operation: String,
    /// The caller's ARN.
    pub principal: String,
    /// The Region that evaluated the request.
    pub region: String,
    /// The verdict, or `None` if the request failed before it reached authorization or a Region could not evaluate it.
    pub allowed: Option<bool>,
    /// The denial's message, or another error that the request would get.
    pub message: Option<String>,
    /// The authorization decisions, in the order in which they were made.
    pub decisions: Vec<Decision>,
    /// The nearest match of a denied request, the change that would allow the request, and notes.
    pub advice: Vec<String>,
    /// The value of [`Denial::state_remedy`](crate::decision::Denial::state_remedy).
    #[serde(skip)]
    pub state_remedy: Option<usize>,
    /// For a what-if question, the request that was evaluated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<Value>,
    /// For a request that was denied, a what-if question that reproduces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub question: Option<Value>,
    /// What the verdict does not cover, although it can decide a real request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_evaluated: Vec<String>,
    /// For a request that sets a key policy, the actions with which the caller could not read the key afterwards.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub denied_afterwards: Vec<String>,
    /// The new primary Region of UpdatePrimaryRegion, if it has yet to evaluate its part of the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending_region: Option<Region>,
}

/// The authorization decision for one action on one resource.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Decision {
    /// The policy action, such as `kms:Encrypt`.
    pub action: String,
    /// The resource's ARN.
    pub resource: String,
    /// Whether the action is allowed.
    pub allowed: bool,
    /// Why the action is denied.
    pub reason: Option<String>,
    /// The relevant policy statements, with a matching Deny first.
    pub statements: Vec<ExplainedStatement>,
    /// The grant that allows the action.
    pub grant: Option<MatchingGrant>,
}

/// A policy statement, and whether it applies to the request.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ExplainedStatement {
    /// The policy's display name, such as `key policy`.
    pub policy: String,
    /// The statement's position in the policy, starting at 1.
    pub number: usize,
    /// The statement's `Sid` as written, or null.
    pub sid: Value,
    /// `Allow` or `Deny`.
    pub effect: String,
    /// Whether the statement applies.
    pub applies: bool,
    /// Why the statement does not apply.
    pub why_not: Option<String>,
    /// The statement as written.
    pub statement: Value,
}

/// A grant that allows an action.
#[derive(Serialize, Deserialize)]
pub struct MatchingGrant {
    /// The grant ID.
    pub id: String,
    /// The grant's name.
    pub name: Option<String>,
    /// The operations that the grant allows.
    pub operations: Vec<String>,
}
