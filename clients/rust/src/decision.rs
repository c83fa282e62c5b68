//! What the node decided about a call.

use serde::Deserialize;

/// What the node used for a call.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Decision {
    /// The caller's ARN, or a service principal such as `sns.amazonaws.com`.
    pub principal: String,
    /// The account in which key IDs and aliases were looked up.
    pub account: String,
    /// The value of `kms:ViaService`.
    pub via_service: Option<String>,
    /// The value of `aws:SourceArn`.
    pub source_arn: Option<String>,
    /// The key behind the request's ID, alias or ciphertext. For ReEncrypt, the source key.
    pub key_arn: Option<String>,
    /// The destination key of ReEncrypt.
    pub destination_key_arn: Option<String>,
    /// The mode of the read that decided the call, such as `linearizable`.
    pub read_mode: Option<String>,
    /// Whether the call saw the old state of a lag.
    pub lag: bool,
    /// Whether the credentials were the root user's, and [`Role::endpoint`](crate::Role::endpoint) replaced that user.
    #[serde(default)]
    pub role_from_url: bool,
    /// Why access was denied.
    pub denial: Option<Denial>,
    /// The decision as lines of text.
    pub summary: Vec<String>,
}

/// Why a call was denied. Only `reason` is set if the node evaluated no policy.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Denial {
    /// The policy action, such as `kms:Decrypt`.
    pub action: Option<String>,
    /// The resource's ARN, or `*`.
    pub resource: Option<String>,
    /// The cause in words.
    pub reason: String,
    /// The policy that has the explicit Deny, or the kind of policy that lacks an Allow.
    pub policy: Option<String>,
    /// The position of the explicit Deny in that policy, from 1.
    pub statement: Option<usize>,
    /// That statement's `Sid`.
    pub sid: Option<String>,
    /// Changes that would allow the call.
    pub advice: Vec<String>,
}
