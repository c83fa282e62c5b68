//! The KMS endpoint that the user's application under test (the *program*) calls. It forwards each request to the
//! cluster, and records every KMS call in the run's history.
//!
//! The node reports each call's principal, account and read mode. A write that gets no response has no such report, but
//! may still change a key, so until the report arrives a call has the account of its access key.

use std::collections::BTreeMap;
use std::sync::Mutex;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::http::request::Parts;
use keyrum_endpoint::KeyResponses;
use keyrum_endpoint::api_faults::FAULT_HEADER;
use keyrum_endpoint::route::{classify, kms_target};
use keyrum_lab::experiment::{Cause, DEFAULT_ACCOUNT, Outcome, PROGRAM_CLIENT_PREFIX};
use keyrum_lab::same_work::invocation_id;
use keyrum_lab::script::ScenarioClock;
use keyrum_lab::workload::api::outcome_of;
use keyrum_lab::workload::recorder::{CallStart, Recorder};
use keyrum_runtime::{BoxFuture, lock};
use keyrum_server::decision::CallDecision;
use keyrum_server::http::{Breakage, Handler, IncomingRequest, body_of, json_body_of};
use keyrum_server::metrics::error_of;
use keyrum_server::protocol::query_response::{account_in, member};
use keyrum_server::protocol::rpc::Protocol;
use keyrum_server::sigv4::SignatureClaim;
use keyrum_server::{ApiAction, tagging};
use keyrum_types::AccountId;
use serde_json::Value;

/// An HTTP handler that records KMS calls, and forwards all requests to another handler.
pub struct RecordingEndpoint {
    upstream: Box<dyn Handler>,
    recorder: Recorder,
    clock: ScenarioClock,
    lanes: Mutex<Vec<Lane>>,
    /// The Region of unsigned calls.
    default_region: String,
    /// The account of undeclared access keys, unless it is that of a call without a `caller`.
    default_account: Option<String>,
    /// The accounts of the declared access keys, and of those that STS has issued to the program.
    accounts: Mutex<BTreeMap<String, String>>,
}

/// One of the clients that represent the program in the history. A program may make concurrent calls, but each client
/// in a history makes one call at a time. Each call is therefore assigned to the first idle lane.
struct Lane {
    client: usize,
    is_busy: bool,
}

impl RecordingEndpoint {
    /// Creates an endpoint in front of `upstream`. `accounts` maps each declared access key ID to its account.
    pub fn new(
        upstream: impl Handler,
        recorder: Recorder,
        default_region: String,
        accounts: BTreeMap<String, String>,
    ) -> Self {
        Self {
            upstream: Box::new(upstream),
            recorder,
            clock: ScenarioClock::default(),
            lanes: Mutex::default(),
            default_region,
            default_account: None,
            accounts: Mutex::new(accounts),
        }
    }

    /// Sets the account to which the cluster assigns undeclared access keys.
    pub fn with_default_account(mut self, account: Option<AccountId>) -> Self {
        self.default_account = account.map(|account| account.to_string()).filter(|account| account != DEFAULT_ACCOUNT);
        self
    }

    /// Sets the clock that the first KMS call starts.
    pub(crate) fn with_clock(mut self, clock: ScenarioClock) -> Self {
        self.clock = clock;
        self
    }

    /// Returns the account of an access key ID, if it is known. An undeclared ID of 12 digits is itself an account ID.
    fn account(&self, access_key: &str) -> Option<String> {
        let is_account_id = access_key.len() == 12 && access_key.bytes().all(|byte| byte.is_ascii_digit());
        let known = lock(&self.accounts).get(access_key).cloned();
        known.or_else(|| is_account_id.then(|| access_key.to_owned()))
    }

    /// Forwards a request that is not a KMS call. If the response issues an STS session, remembers the session's
    /// account.
    async fn forward_unrecorded(&self, request: IncomingRequest) -> Response<Full<Bytes>> {
        let response = self.upstream.handle(request).await;
        let body = body_of(&response);
        if let Some((key, account)) = member(&body, "AccessKeyId").zip(account_in(&body)) {
            lock(&self.accounts).insert(key, account.to_string());
        }
        response
    }

    /// Records the start of a KMS call with this JSON body.
    fn start_call(&self, parts: &Parts, operation: &str, body: &[u8]) -> InFlightCall<'_> {
        let claim = SignatureClaim::parse(parts).ok().flatten();
        let (caller, region) = match &claim {
            Some(claim) => (self.account(claim.access_key()), claim.region()),
            None => (None, self.default_region.as_str()),
        };
        let caller = caller.or_else(|| self.default_account.clone());

        self.clock.start();
        let (lane, client) = self.acquire_lane();
        let call_number = self.recorder.start_call(CallStart {
            client,
            region,
            node: None,
            operation,
            caller: caller.as_deref(),
            reads: None,
            input: &serde_json::from_slice(body).unwrap_or(Value::Null),
            role: None,
            is_retry: is_retry(parts),
            invocation: invocation_id(&parts.headers),
        });
        InFlightCall { endpoint: self, lane, call_number, outcome: None }
    }

    /// Records the start of the KMS calls behind a write of the tagging API, one for each key. Any other request has none.
    fn start_tag_writes(&self, request: &IncomingRequest) -> Vec<InFlightCall<'_>> {
        if let Some(call) = classify(request)
            && let Some(ApiAction::Tagging(operation)) = call.action
            && let Ok(tagging::Request::Change(change)) = tagging::Request::parse(operation, &call)
        {
            let writes = change.arns().iter().filter_map(|arn| change.kms_request(arn).ok());
            writes.map(|(operation, body)| self.start_call(&request.parts, operation.name(), &body)).collect()
        } else {
            Vec::new()
        }
    }

    fn lanes(&self) -> std::sync::MutexGuard<'_, Vec<Lane>> {
        lock(&self.lanes)
    }

    /// Marks the first idle lane as busy, adding a lane if none is idle. Returns the lane's index and its client
    /// number.
    fn acquire_lane(&self) -> (usize, usize) {
        let mut lanes = self.lanes();
        let idle = lanes.iter().position(|lane| !lane.is_busy);
        let index = idle.unwrap_or_else(|| {
            let client = self.recorder.register_client(&format!("{PROGRAM_CLIENT_PREFIX}{}", lanes.len() + 1));
            lanes.push(Lane { client, is_busy: false });
            lanes.len() - 1
        });
        lanes[index].is_busy = true;
        (index, lanes[index].client)
    }
}

/// A call in flight. Dropping it records the end of the call and frees its lane. If no outcome was set, the client
/// closed the connection, and the outcome is recorded as unknown.
struct InFlightCall<'n> {
    endpoint: &'n RecordingEndpoint,
    lane: usize,
    call_number: usize,
    outcome: Option<Outcome>,
}

impl InFlightCall<'_> {
    /// Records the call's end, and removes the node's decision from its response.
    fn end(mut self, response: &mut Response<Full<Bytes>>) {
        let value = serde_json::from_slice(&json_body_of(response)).unwrap_or(Value::Null);
        if let Some(decision) = CallDecision::take_from(response.headers_mut()) {
            self.endpoint.recorder.set_decision(self.call_number, decision);
        }

        let headers = response.headers();
        let is_outcome_unknown = headers.get("x-keyrum-outcome").is_some_and(|outcome| outcome == "unknown");
        self.outcome = Some(if response.extensions().get::<Breakage>() == Some(&Breakage::Truncate) {
            // The response has the status and the body of a success, but the program gets only half of it.
            Outcome::Unknown(Cause::other("an injected fault cut the response short"))
        } else if headers.contains_key(FAULT_HEADER) && !is_outcome_unknown {
            // An injected API error reveals nothing about the cluster's state.
            Outcome::NotDone(Cause::other("an injected fault produced the response"))
        } else {
            outcome_of(response.status().as_u16(), is_outcome_unknown, value)
        });
    }
}

/// Records the end of the KMS calls behind a write of the tagging API, which has this response.
fn end_tag_writes(mut writes: Vec<InFlightCall<'_>>, response: &mut Response<Full<Bytes>>) {
    if let Some(KeyResponses(responses)) = response.extensions_mut().remove::<KeyResponses>() {
        for (write, mut response) in writes.into_iter().zip(responses) {
            write.end(&mut response);
        }
        return;
    }

    // The request has failed as a whole. The prefix keeps the checkers from taking its error for one of KMS.
    let is_rejected = response.status().is_client_error() && !response.headers().contains_key(FAULT_HEADER);
    for write in &mut writes {
        write.outcome = Some(match error_of(response) {
            Some(error) if is_rejected => {
                Outcome::Refused { error: format!("tagging:{error}"), message: String::new() }
            }
            _ => Outcome::Unknown(Cause::other("its request to the tagging API failed")),
        });
    }
}

impl Drop for InFlightCall<'_> {
    fn drop(&mut self) {
        let outcome = self.outcome.take();
        let abandoned = || Outcome::Unknown(Cause::other("the client closed the connection before the response"));
        let outcome = outcome.unwrap_or_else(abandoned);
        self.endpoint.recorder.end_call(self.call_number, &outcome);
        self.endpoint.lanes()[self.lane].is_busy = false;
    }
}

/// Returns whether an AWS SDK has marked a request as a retry, with a header value such as `attempt=2; max=3`.
fn is_retry(parts: &Parts) -> bool {
    let attributes = parts.headers.get("amz-sdk-request").and_then(|value| value.to_str().ok());
    let mut attributes = attributes.into_iter().flat_map(|attributes| attributes.split(';'));
    attributes.any(|attribute| attribute.trim().strip_prefix("attempt=").is_some_and(|attempt| attempt != "1"))
}

impl Handler for RecordingEndpoint {
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>> {
        Box::pin(async move {
            let Some(operation) = kms_target(&request.parts) else {
                let tag_writes = self.start_tag_writes(&request);
                let mut response = self.forward_unrecorded(request).await;
                end_tag_writes(tag_writes, &mut response);
                return response;
            };

            let body = Protocol::of(&request.parts.headers).to_json(&request.body);
            let in_flight = self.start_call(&request.parts, operation, &body);
            let mut response = self.upstream.handle(request).await;
            in_flight.end(&mut response);
            response
        })
    }
}
