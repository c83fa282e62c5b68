//! What the request feed keeps of one KMS call.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::USER_AGENT;
use keyrum_types::{Region, UnixMillis};
use serde_json::{Value, json};

use super::RecentCall;
use crate::decision::{CallFacts, key_identifier, truncate};
use crate::http::RequestUid;
use crate::{ApiAction, ApiRequest, CallOutcome};

/// The maximum stored length of a string that a caller provided, in bytes.
const TEXT_BYTES_MAX: usize = 512;

/// The maximum stored length of an error's message, in bytes.
const MESSAGE_BYTES_MAX: usize = 4096;

/// A completed request.
#[derive(Debug, Clone, Default)]
pub(super) struct FeedEntry {
    /// The sequence number, starting at 1.
    pub(super) number: u64,
    /// The number in the call log, if a test cluster's endpoint has received the request.
    pub(super) call: Option<u64>,
    pub(super) request_id: RequestUid,
    pub(super) at: UnixMillis,
    pub(super) duration: Duration,
    pub(super) operation: &'static str,
    pub(super) region: Option<Region>,
    pub(super) user_agent: String,
    pub(super) facts: Option<Arc<CallFacts>>,
    /// Without `facts`, the caller's ARN if a node has named it, or else the access key ID.
    pub(super) named_caller: String,
    /// The key as the request wrote it, unless `facts` has the key.
    pub(super) named_key: String,
    pub(super) alias: Option<String>,
    /// The error's name and message, if the request failed.
    pub(super) error: Option<(&'static str, String)>,
    /// The explanation, if the request was denied access.
    pub(super) explanation: Option<Arc<Value>>,
    /// The number of the injected fault that failed the request.
    pub(super) fault: Option<u64>,
}

impl FeedEntry {
    pub(super) fn new(request: &ApiRequest<'_>, call: Option<u64>, outcome: &CallOutcome, duration: Duration) -> Self {
        let http = request.http;
        let user_agent = http.parts.headers.get(USER_AGENT).and_then(|agent| str::from_utf8(agent.as_bytes()).ok());
        let mut entry = Self {
            call,
            request_id: http.id,
            at: http.received_at,
            duration,
            operation: request.action.map_or("", ApiAction::name),
            region: outcome.region.clone(),
            user_agent: shortened(user_agent.unwrap_or_default(), TEXT_BYTES_MAX),
            facts: outcome.facts.clone(),
            alias: outcome.alias.as_deref().map(|alias| shortened(alias, TEXT_BYTES_MAX)),
            error: outcome.error().map(|error| (error.code, shortened(outcome.shareable_message(), MESSAGE_BYTES_MAX))),
            fault: outcome.fault.as_ref().map(|fault| fault.number),
            ..Self::default()
        };

        if outcome.facts.is_none() {
            let arn = outcome.fault.as_ref().and_then(|fault| fault.principal.as_deref());
            let access_key = request.claim().map(|claim| claim.access_key());
            entry.named_caller = shortened(arn.or(access_key).unwrap_or_default(), TEXT_BYTES_MAX);
        }
        if outcome.facts.as_ref().is_none_or(|facts| facts.key.is_none()) {
            entry.named_key = shortened(&key_identifier(request).unwrap_or_default(), TEXT_BYTES_MAX);
        }
        entry
    }

    pub(super) fn principal(&self) -> &str {
        match &self.facts {
            Some(facts) => &facts.principal,
            None => &self.named_caller,
        }
    }

    /// Returns the key's ID, or else the key as the request wrote it.
    pub(super) fn key(&self) -> Cow<'_, str> {
        match self.facts.as_ref().and_then(|facts| facts.key) {
            Some(key) => key.id.to_string().into(),
            None => self.named_key.as_str().into(),
        }
    }

    pub(super) fn to_call(&self) -> RecentCall {
        let facts = self.facts.as_deref();
        let rare = facts.map(CallFacts::rare);
        let details = json!({
            "call": self.call,
            "took_us": u64::try_from(self.duration.as_micros()).unwrap_or(u64::MAX),
            "request_id": self.request_id.to_string(),
            "operation": self.operation,
            "region": self.region.as_ref().map(Region::as_str),
            "principal": shortened(self.principal(), TEXT_BYTES_MAX),
            "undeclared_role": rare.is_some_and(|rare| rare.undeclared_role.is_some()),
            "agent": self.user_agent,
            "key": self.key(),
            "alias": self.alias,
            "destination_key": rare.and_then(|rare| rare.destination_key).map(|key| key.id.to_string()),
            "via_service": rare.and_then(|rare| rare.via_service.as_ref()),
            "source_arn": rare.and_then(|rare| rare.source_arn.as_ref()),
            "read_mode": facts.and_then(CallFacts::read_mode),
            "lag": facts.is_some_and(CallFacts::is_lagging),
            "error": self.error.as_ref().map(|(code, _)| code),
            "message": self.error.as_ref().map(|(_, message)| message),
            "why": self.explanation.as_deref(),
            "fault": self.fault,
        });
        RecentCall { number: self.number, at_ms: self.at.0, details }
    }
}

fn shortened(text: &str, bytes_max: usize) -> String {
    let mut text = text.to_owned();
    truncate(&mut text, bytes_max);
    // Otherwise the entry would keep the whole text's memory.
    text.shrink_to_fit();
    text
}
