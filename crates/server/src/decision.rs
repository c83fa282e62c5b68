//! What a node decided about one KMS call. The call log, the console and the lab's checkers all show or use this
//! decision, and none of them works it out from the request.
//!
//! A decision has no secrets, only names: of the caller, keys, policies and statements, and the values of conditions.
//! Within a process it is a [`CallFacts`]. `header` describes how it reaches another process, and who may have it.

mod facts;
mod header;

use keyrum_consensus::ReadMode;
use keyrum_types::{KeyState, LogIndex, escape_for_terminal};
use serde::{Deserialize, Serialize};

use crate::ApiRequest;
use crate::explain::rerun::caller::SavedCaller;
use crate::protocol::json::{self, Value};
pub use facts::{CallFacts, RareFacts};
pub use header::{ASKS_DECISION_HEADER, DECISION_HEADER, Detail};

/// The request members that name a key, in order of precedence.
const KEY_MEMBERS: [&str; 4] = ["KeyId", "SourceKeyId", "TargetKeyId", "AliasName"];

/// The decision about one call, as it is listed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CallDecision {
    /// The caller's ARN, or a service principal such as `sns.amazonaws.com`.
    pub principal: String,
    /// The account in which key IDs and aliases were looked up.
    pub account: String,
    /// The role's ARN, if the caller is a session of a role that does not exist.
    pub undeclared_role: Option<String>,
    /// The value of `kms:ViaService`.
    pub via_service: Option<String>,
    /// The value of `aws:SourceArn`.
    pub source_arn: Option<String>,
    /// The key behind the request's ID, alias or ciphertext, or the new key. For ReEncrypt, the source key.
    pub key_arn: Option<String>,
    /// The destination key of ReEncrypt.
    pub destination_key_arn: Option<String>,
    /// The mode of the read that decided the call. `None` if the call failed before it read the state.
    pub read_mode: Option<ReadMode>,
    /// Whether that read saw the old state of a `lag` fault.
    pub lag: bool,
    /// Whether session policies limited the caller.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_session_policy: bool,
    /// Whether the credentials were a root user's, and a [role URL](crate::role_url) made the caller its role.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub role_from_url: bool,
    /// The key that was Creating or Updating, if the call failed because of that, or described the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transient_key: Option<TransientKey>,
    /// The position, from 1, of the material that the call found a rotation about to replace. With required waits, also
    /// that of the material that it encrypted with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub material_version: Option<usize>,
    /// Why access was denied.
    pub denial: Option<Denial>,
    /// The decision as lines of text, so that every tool words it alike. Only the call log fills it.
    pub summary: Vec<String>,
    /// What a rerun of a failed call needs. The call log never lists it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<FailureContext>>,
}

/// The circumstances of a failed call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureContext {
    /// The call's log entry, or else the newest entry that its node had applied.
    pub index: LogIndex,
    /// The caller as the node authenticated it.
    pub caller: SavedCaller,
}

/// A multi-Region key in a state that ends by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransientKey {
    /// The key's ID.
    pub id: String,
    /// Creating or Updating.
    pub state: KeyState,
}

/// Why a call was denied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Denial {
    /// The policy action, such as `kms:ReEncryptTo`. `None`, like `resource` and `policy`, if the key or the role does
    /// not exist, or if another Region denied the call and did not say why in time.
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
    /// The statement or grant that came nearest to allowing the call, the change that would allow it, and notes.
    pub advice: Vec<String>,
    /// The position of that change in `advice`, from 0, if it may undo a write that a test has meant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_remedy: Option<usize>,
    /// The condition keys on which the denial depends, and that `--client-context` can set, unless it has set one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub client_keys: Vec<String>,
}

impl CallDecision {
    /// Fills the summary: one line for the caller, the key and the read, and further lines for a denial.
    pub fn with_summary(mut self) -> Self {
        let id = |arn: &String| arn.rsplit('/').next().unwrap_or_default().to_owned();
        let mut line = format!("as {}", self.principal);
        if self.role_from_url {
            line += " (selected by the endpoint URL)";
        }
        line.extend(self.via_service.iter().map(|name| format!(" through {name}")));
        line.extend(self.source_arn.iter().map(|arn| format!(" for {arn}")));
        line.extend(self.key_arn.iter().map(|arn| format!(", key {}", id(arn))));
        line.extend(self.destination_key_arn.iter().map(|arn| format!(", to key {}", id(arn))));
        match self.read_mode {
            _ if self.lag => line += ", on the old state of a lag",
            Some(mode) => line += &format!(", {}", mode.name()),
            None => {}
        }
        let mut lines = vec![line];
        lines.extend(self.denial.iter().flat_map(|denial| denial.lines(false)));
        self.summary = lines.iter().map(|line| escape_for_terminal(line).into_owned()).collect();
        self
    }
}

/// Returns the advice for a denial that depends on these [`Denial::client_keys`], unless there are none.
pub fn client_advice(keys: &[String]) -> Option<String> {
    let first = keys.first()?;
    Some(format!(
        "This depends on {}. To say how your client reaches AWS, start a test cluster with \
         --client-context {first}=VALUE.",
        keys.join(" and ")
    ))
}

impl Denial {
    /// Returns the headline and the advice, which has a [`state_remedy`](Self::state_remedy) only with `may_change_state`.
    pub fn lines(&self, may_change_state: bool) -> Vec<String> {
        let mut lines = vec![self.headline()];
        let advice = self.advice.iter().enumerate();
        let shown = advice.filter(|(position, _)| may_change_state || Some(*position) != self.state_remedy);
        lines.extend(shown.map(|(_, line)| line.clone()));
        lines
    }

    /// Returns the action, the resource and the cause in one sentence.
    pub fn headline(&self) -> String {
        let (Some(action), Some(resource), Some(policy)) = (&self.action, &self.resource, &self.policy) else {
            return self.reason.clone();
        };
        let sid = self.sid.as_ref().map_or_default(|sid| format!(" ({sid})"));
        match self.statement {
            Some(number) => format!("{action} on {resource} is denied by statement {number}{sid} of the {policy}."),
            None => format!("{action} on {resource} is denied, because {}.", self.reason),
        }
    }
}

/// Returns the key identifier in a request's body.
pub(crate) fn key_identifier(request: &ApiRequest<'_>) -> Option<String> {
    let members = request.members().ok()?;
    match KEY_MEMBERS.iter().find_map(|name| json::find(&members, name))? {
        Value::Text(text) => Some(text.to_string()),
        _ => None,
    }
}

/// Shortens a text that a caller can make arbitrarily long.
pub fn truncate(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
        text.push('…');
    }
}
