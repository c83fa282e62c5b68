//! Collects the details of one KMS request while it runs, and then adds it to the request feed, which is the list of
//! recent requests that operators can watch.

use std::time::Duration;

use keyrum_authz::VIA_SERVICE;
use keyrum_runtime::BoxFuture;
use keyrum_state::Caller;
use keyrum_types::Region;
use serde_json::json;

use super::{FeedEntry, RequestFeed, RequestKey};
use crate::ApiRequest;
use crate::decision::{CallFacts, condition, key_identifier};
use crate::explain::ExplainedDenial;
use crate::http::IncomingRequest;
use crate::protocol::error::ApiError;
use crate::protocol::model::OperationModel;
use crate::service_call::SOURCE_ARN;

/// The feed entry of a request in progress.
pub struct FeedRecorder {
    feed: RequestFeed,
    entry: FeedEntry,
    /// Whether the request has passed validation. If not, its error message is not stored, because it can echo
    /// arbitrary input.
    is_validated: bool,
    explanation: Option<BoxFuture<'static, ExplainedDenial>>,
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
                request_id: request.id,
                at: request.received_at,
                operation: operation.name,
                ..FeedEntry::default()
            },
            is_validated: false,
            explanation: None,
        })
    }

    /// Records the Region that serves the request.
    pub fn set_region(&mut self, region: &Region) {
        self.entry.region = Some(region.clone());
    }

    /// Marks the request as valid, just before it is executed.
    pub fn mark_validated(&mut self) {
        self.is_validated = true;
    }

    /// Records what the node decided. `explanation` is set for a denial.
    pub fn set_decision(
        &mut self,
        request: &ApiRequest<'_>,
        caller: Caller,
        facts: CallFacts,
        explanation: Option<BoxFuture<'static, ExplainedDenial>>,
    ) {
        self.explanation = explanation;
        self.entry.key = match facts.key {
            Some(key) => RequestKey::Id(key.id),
            None => key_identifier(request).map_or(RequestKey::Absent, RequestKey::Unresolved),
        };
        self.entry.facts = facts;
        self.entry.via_service = condition(&caller, VIA_SERVICE);
        self.entry.source_arn = condition(&caller, SOURCE_ARN);
        self.entry.is_undeclared_role = caller.undeclared_role().is_some();
        self.entry.principal = caller.arn;
        self.entry.user_agent = caller.details.user_agent.unwrap_or_default();
    }

    /// Adds the completed request to the feed, and starts to explain a denial in the background.
    pub fn end(self, error: Option<&ApiError>, duration: Duration) {
        let Self { feed, mut entry, is_validated, explanation } = self;
        entry.duration = duration;
        entry.error =
            error.map(
                |error| {
                    if is_validated { (error.code, error.message.to_string()) } else { (error.code, String::new()) }
                },
            );
        let number = feed.record(entry);
        if let Some(explanation) = explanation {
            let explanation = async move { json!(explanation.await.explanation) };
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
        let claim = request.claim();
        let agent = request.http.parts.headers.get("user-agent");
        let key = key_identifier(request);
        let entry = &mut self.entry;
        entry.principal = claim.map_or(String::new(), |claim| claim.access_key().to_owned());
        entry.user_agent = String::from_utf8_lossy(agent.map_or(&[], |agent| agent.as_bytes())).into();
        entry.key = key.map_or(RequestKey::Absent, RequestKey::Unresolved);
        entry.fault = fault;
        // The messages of injected errors do not echo arbitrary input.
        self.is_validated = fault.is_some();
        self.end(Some(error), duration);
    }
}
