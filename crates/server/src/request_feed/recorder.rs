//! Collects the details of one KMS request while it runs, and then adds it to the request feed, which is the list of
//! recent requests that operators can watch.

use std::borrow::Cow;
use std::time::Duration;

use keyrum_runtime::BoxFuture;
use keyrum_service::{AuditTrace, RequestContext};
use keyrum_state::Caller;
use keyrum_types::Region;
use serde_json::Value;

use super::{FeedEntry, RequestFeed, RequestKey};
use crate::ApiRequest;
use crate::backend::Backend;
use crate::http::IncomingRequest;
use crate::protocol::error::ApiError;
use crate::protocol::json;
use crate::protocol::model::OperationModel;

/// The request members that name a key, in order of precedence.
const KEY_MEMBERS: [&str; 4] = ["KeyId", "SourceKeyId", "TargetKeyId", "AliasName"];

/// The feed entry of a request in progress.
pub struct FeedRecorder {
    feed: RequestFeed,
    entry: FeedEntry,
    operation: &'static OperationModel,
    /// Whether the request has passed validation. If not, its error message is not stored, because it can echo
    /// arbitrary input.
    is_validated: bool,
    explanation: Option<BoxFuture<'static, Value>>,
}

impl FeedRecorder {
    /// Starts an entry, or returns `None` if the feed is not recording.
    pub fn begin(
        feed: Option<&RequestFeed>,
        operation: &'static OperationModel,
        request: &IncomingRequest,
    ) -> Option<Self> {
        let feed = feed.filter(|feed| feed.is_recording(request.received_at))?;
        Some(Self {
            feed: feed.clone(),
            entry: FeedEntry {
                at: request.received_at,
                operation: operation.name,
                ..FeedEntry::default()
            },
            operation,
            is_validated: false,
            explanation: None,
        })
    }

    /// Records the Region that serves the request.
    pub fn set_region(&mut self, region: &Region) {
        self.entry.region = Some(region.clone());
    }

    /// Marks the request as valid, just before it is executed. Enables the context's trace, which records
    /// the keys that the request uses, unless the audit trail has already enabled it (`is_traced`).
    pub fn mark_validated(&mut self, context: &mut RequestContext, is_traced: bool) {
        self.is_validated = true;
        if !is_traced {
            context.trace = AuditTrace::enabled();
        }
    }

    /// Records the request's key, and prepares the explanation of a denial. Must be called before the audit trail takes
    /// the trace.
    pub fn record_result(
        &mut self,
        request: &IncomingRequest,
        context: &RequestContext,
        node: &dyn Backend,
        result: &Result<Vec<u8>, ApiError>,
    ) {
        self.entry.key = match context.trace.first_used() {
            Some(key) => RequestKey::Id(key.id),
            // The request used no key for a cryptographic operation, so fall back to the key that it names.
            None => key_identifier(&request.body).map_or(RequestKey::Absent, |text| {
                match node.resolve_key(context, &text) {
                    Some(key) => RequestKey::Id(key.id),
                    None => RequestKey::Unresolved(text.into_owned()),
                }
            }),
        };
        if let Err(error) = result
            && error.code == "AccessDeniedException"
        {
            let (context, body) = (context.clone(), request.body.clone());
            self.explanation = Some(node.explain(self.operation, context, body));
        }
    }

    /// Records the caller's ARN and user agent.
    pub fn set_caller(&mut self, caller: Caller) {
        self.entry.is_undeclared_role = caller.undeclared_role().is_some();
        self.entry.principal = caller.arn;
        self.entry.user_agent = caller.details.user_agent.unwrap_or_default();
    }

    /// Adds the completed request to the feed, and starts to explain a denial in the background.
    pub fn end(self, error: Option<&ApiError>, duration: Duration) {
        let Self {
            feed,
            mut entry,
            is_validated,
            explanation,
            ..
        } = self;
        entry.duration = duration;
        entry.error = error.map(|error| {
            if is_validated {
                (error.code, error.message.to_string())
            } else {
                (error.code, String::new())
            }
        });
        let number = feed.record(entry);
        if let Some(explanation) = explanation {
            keyrum_runtime::spawn(async move { feed.explain(number, explanation).await });
        }
    }

    /// Adds a request that the endpoint has failed itself, perhaps because of the injected `fault`. No node has
    /// resolved its names, so the entry shows the key as the request wrote it, and the access key ID as the caller.
    pub fn end_at_endpoint(
        mut self,
        request: &ApiRequest<'_>,
        error: &ApiError,
        fault: Option<u64>,
        duration: Duration,
    ) {
        let (claim, request) = (request.claim(), request.http);
        let agent = request.parts.headers.get("user-agent");
        let key = key_identifier(&request.body).map(Cow::into_owned);
        let entry = &mut self.entry;
        entry.principal = claim.map_or(String::new(), |claim| claim.access_key().to_owned());
        entry.user_agent =
            String::from_utf8_lossy(agent.map_or(&[], |agent| agent.as_bytes())).into();
        entry.key = key.map_or(RequestKey::Absent, RequestKey::Unresolved);
        entry.fault = fault;
        // The messages of injected errors do not echo arbitrary input.
        self.is_validated = fault.is_some();
        self.end(Some(error), duration);
    }
}

/// Returns the key identifier in a request's body.
fn key_identifier(body: &[u8]) -> Option<Cow<'_, str>> {
    let json::Value::Object(members) = json::parse(body)? else {
        return None;
    };
    let member = KEY_MEMBERS
        .iter()
        .find_map(|name| json::find(&members, name))?;
    match member {
        json::Value::Text(text) => Some(text.clone()),
        _ => None,
    }
}
