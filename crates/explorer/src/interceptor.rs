//! The endpoint that the user's program calls under `keyrum lab explore`. A *run* is one execution of that program, and
//! `session` creates an interceptor for each. It forwards the run's requests to the cluster, and reports each call to
//! [`RunObservations`], which decides whether the call gets a fault.
//!
//! For example, with the fault `error-after` at CreateKey, [`Interceptor::handle_call`] records the call, learns that
//! the fault is due, lets the cluster create the key, and responds with status 500. The SDK's retry passes unchanged.
//!
//! `injection` carries out the faults. `control_routes` and `test_routes` serve the requests under `/_keyrum/`.

mod control_routes;
mod injection;
mod messages;
mod test_routes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::{Request, Response};
use keyrum_control::controller::LocalCluster;
use keyrum_control::faults::FaultSpec;
use keyrum_control::http::{HttpError, respond};
use keyrum_endpoint::api_faults::ApiFaults;
use keyrum_endpoint::call_log::CallLog;
use keyrum_endpoint::forward::is_on_behalf;
use keyrum_endpoint::hook_response;
use keyrum_endpoint::route::classify;
use keyrum_lab::same_work::{data_of, invocation_id};
use keyrum_lab::workload::recorder::Recorder;
use keyrum_runtime::{BoxFuture, World, lock};
use keyrum_server::decision::{ASKS_DECISION_HEADER, CallFacts, Detail};
use keyrum_server::http::client::exchange;
use keyrum_server::http::{Breakage, Handler, IncomingRequest};
use keyrum_server::{ApiAction, ApiRequest};
use keyrum_types::Operation;
use ring::digest::{SHA256, digest};
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

pub(crate) use self::control_routes::ResetRequest;
use self::messages::{json_body, parameters_of, request_error, request_id_of, user_agent};
pub(crate) use self::test_routes::TestRoutes;
use crate::cluster::ClusterAddress;
use crate::fault::Fault;
use crate::identity::ObservedCall;
use crate::observations::{Action, RequestError, RunObservations};
use crate::operator::Operator;
use crate::page;
use crate::properties::{Work, properties};
use crate::test_reports::TestReports;

/// A *set-up call* only prepares a test, so it never gets a fault, and is not among the run's calls. This text in the
/// User-Agent is one way to mark it.
const SETUP_AGENT: &str = "keyrum-setup";

/// The fault number in the `x-keyrum-fault` header of the explorer's own responses. The cluster numbers its faults from
/// 1.
const FAULT_NUMBER: u64 = 0;

/// The HTTP handler for one run.
pub(crate) struct Interceptor {
    pub(crate) world: World,
    pub(crate) cluster: ClusterAddress,
    /// The Region of unsigned calls.
    pub(crate) first_region: String,
    /// Records the run's calls for the lab's checkers, and redacts the secrets in requests.
    pub(crate) recorder: Recorder,
    /// The account of each declared access key.
    pub(crate) accounts: BTreeMap<String, String>,
    /// The start of the run, from which the observations measure time.
    pub(crate) started_at: Instant,
    /// Passes the program's requests to reset the cluster to the session.
    pub(crate) resets: mpsc::UnboundedSender<ResetRequest>,
    pub(crate) observations: Mutex<RunObservations>,
    pub(crate) effects: Effects,
    pub(crate) test_routes: TestRoutes,
}

/// The state that carrying out the run's faults requires, including what [`Interceptor::heal`] must undo.
#[derive(Default)]
pub(crate) struct Effects {
    /// The number of the fault that the explorer injected into the cluster. The lock is held while that fault is
    /// injected or cleared.
    cluster_fault: tokio::sync::Mutex<Option<u64>>,
    /// The operators (simulated administrators) that have each disabled a key, and can enable it again.
    disabled_keys: Mutex<Vec<Operator>>,
    /// The outages of the forwarded services, one for each Region that is down.
    forwarded_faults: Arc<ApiFaults>,
    /// The cluster's real response to a listing that got the `short-page` fault.
    complete_page: Mutex<Option<Value>>,
    /// The calls since the last reset, as the program saw them. The cluster's own log lacks the calls that the
    /// interceptor fails, and includes the operator's.
    log: CallLog,
    /// Becomes true when the program has ended. No later call gets a fault.
    has_ended: watch::Sender<bool>,
}

/// How the run treats a call that has just arrived.
struct Treatment {
    /// The call's *position*, which is its index in `RunObservations::calls`. A set-up call has none.
    position: Option<usize>,
    action: Action,
    /// Whether a stale read or a slow transition is over, so that the cluster's fault must be cleared before the call.
    ends_transient: bool,
    /// Whether the call must not see the explorer's lag, which is meant for another call.
    is_exempt_from_lag: bool,
}

/// A call in progress. If it is dropped without a response, its client has stopped waiting.
struct ApiCall<'i> {
    interceptor: &'i Interceptor,
    request: &'i ApiRequest<'i>,
    /// Whether the call must not see the explorer's lag, which is meant for another call.
    is_exempt_from_lag: bool,
    /// The request's parameters, with the secrets redacted.
    input: Value,
    observed: ObservedCall,
    /// The call's position in the run, or `None` for a set-up call.
    position: Option<usize>,
    has_response: bool,
}

impl Drop for ApiCall<'_> {
    fn drop(&mut self) {
        if !self.has_response
            && let Some(position) = self.position
        {
            let now = self.interceptor.started_at.elapsed();
            let mut observations = lock(&self.interceptor.observations);
            observations.end_call(position, Some(RequestError::unanswered("abandoned by the client")), now);
            // The time that the client has waited for the faulted call does not count toward the timeout.
            if observations.faulted_call == Some(position) {
                observations.timeout_start = observations.timeout_start.max(now);
            }
        }
    }
}

type HttpResponse = Response<Full<Bytes>>;

impl Interceptor {
    /// Handles a call to KMS, or one that assumes a role: records it, forwards it, and injects a fault if one is due.
    async fn handle_call(&self, operation: ApiAction, request: &ApiRequest<'_>) -> HttpResponse {
        // Describe the call, and decide whether it gets a fault.
        let body = parameters_of(operation, request);
        let input = self.recorder.redact(&body);
        let mut observed = self.observe(operation, request, &input);
        // The hash of the data lets `verdict` recognize the same work when it is done in another Region.
        observed.exchange.data_hash = data_of(&body).map(|data| digest(&SHA256, data.as_bytes()).as_ref().to_vec());

        let Treatment { position, action, ends_transient, is_exempt_from_lag } = self.choose_treatment(&observed);
        if ends_transient {
            self.clear_fault().await;
        }

        // Log the call before it runs. The `ticket` identifies its log entry, and is `None` for STS. The log normally
        // learns a call's fault from the response, but a call with the `silence` fault gets none.
        let region = observed.summary.region.parse().ok();
        let ticket = self.effects.log.begin(request, region.as_ref()).map(|call| call.ticket);
        if let (Some(ticket), Action::Inject(Fault::Silence)) = (ticket, action) {
            self.effects.log.set_fault(ticket, request, FAULT_NUMBER);
        }

        // Execute it. `HideWrite` marks the write that a later stale read must miss, so the lag starts first.
        let mut call =
            ApiCall { interceptor: self, request, is_exempt_from_lag, input, observed, position, has_response: false };
        let response = match action {
            Action::Forward => self.execute(&call).await,
            Action::HideWrite => {
                let region = call.observed.summary.region.parse().ok();
                self.inject(FaultSpec::Lag { region }).await;
                self.execute(&call).await
            }
            Action::Inject(fault) => self.execute_with_fault(&call, fault).await,
        };
        call.has_response = true;

        // Record the outcome that the client receives.
        if let Some(ticket) = ticket {
            self.effects.log.end(ticket, request, &response, CallFacts::in_headers(response.headers()));
        }
        let mut error = request_error(&response, request.http.id);
        // If the connection of a service's call breaks, the service's client still gets an error with the call's ID.
        if let Some(error) = &mut error
            && is_on_behalf(&request.http.parts)
        {
            error.request_id = Some(request_id_of(&response, request.http.id));
        }
        let mut observations = lock(&self.observations);
        observations.keys_created += usize::from(operation == Operation::CreateKey && error.is_none());
        match (position, error) {
            (Some(position), error) => observations.end_call(position, error, self.started_at.elapsed()),
            (None, Some(error)) => observations.fail_setup_call(error),
            (None, None) => {}
        }
        response
    }

    /// Decides how to treat a call, and adds it to the run unless it is a set-up call.
    fn choose_treatment(&self, observed: &ObservedCall) -> Treatment {
        // Calls after the program's end, such as those of `--check`, are treated as set-up calls too.
        let has_ended = *self.effects.has_ended.borrow();
        let mut observations = lock(&self.observations);
        let is_setup = observed.agent.contains(SETUP_AGENT) || has_ended || observations.is_in_setup();
        let mut position = None;
        let mut action = Action::Forward;
        let mut ends_transient = false;
        if !is_setup {
            position = Some(observations.calls.len());
            ends_transient = observations.advance_transient(observed);
            action = observations.record_and_decide(observed.clone());
        }

        // The cluster's lag affects a whole Region, but only the calls that get the fault may read stale data.
        let is_exempt_from_lag =
            observations.first_fault() == Some(Fault::StaleRead) && action != Action::Inject(Fault::StaleRead);
        Treatment { position, action, ends_transient, is_exempt_from_lag }
    }

    /// Describes a request and its client.
    fn observe(&self, operation: ApiAction, request: &ApiRequest<'_>, input: &Value) -> ObservedCall {
        let (access_key, region) = match request.claim() {
            Some(claim) => (claim.access_key(), claim.region()),
            // An unsigned call has no access key.
            None => ("", self.first_region.as_str()),
        };
        let request = request.http;
        let mut observed = lock(&self.observations).tracker.observe(region, operation, access_key, input);
        observed.agent = user_agent(request);

        let invocation = invocation_id(&request.parts.headers);
        // Identify the connection, which tells clients apart: the request IDs of one connection share their first 8
        // bytes. Do so only for SDKs, and not for the AWS CLI, which starts a process for each call.
        if invocation.is_some() && !observed.agent.contains("aws-cli/") {
            observed.exchange.connection = request.id.bytes().first_chunk().copied().map(u64::from_be_bytes);
        }
        observed.exchange.invocation = invocation.map(str::to_owned);
        observed.exchange.body_hash = digest(&SHA256, &request.body).as_ref().to_vec();
        observed.exchange.at = self.started_at.elapsed();

        // The pytest plugin sends a JSON string, because a file's name can have any character.
        let test_line = request.parts.headers.get("x-keyrum-test-line");
        observed.exchange.test_line = test_line.and_then(|line| serde_json::from_slice(line.as_bytes()).ok());
        observed
    }

    /// Lets the cluster execute a call, and records what it did.
    async fn execute(&self, call: &ApiCall<'_>) -> HttpResponse {
        let operation = call.observed.summary.operation;

        // Only `execute_with_short_page` hands out `page::MARKER`, so the cluster does not know it. Answer a request
        // for that page from the saved response.
        let complete_page = lock(&self.effects.complete_page).clone();
        if let Some(complete) = complete_page
            && call.input["Marker"] == page::MARKER
        {
            lock(&self.observations).has_unread_page = false;
            return call.request.response(complete.to_string().into_bytes());
        }

        let mut parts = call.request.http.parts.clone();
        // Ask for the authorization decision. The recording endpoint in front of this handler removes the decision from
        // the response.
        parts.headers.entry(&ASKS_DECISION_HEADER).or_insert(Detail::Full.header_value());
        // Bypass the lag with a linearizable read, unless the request has chosen its own read mode.
        if call.is_exempt_from_lag {
            let header = parts.headers.entry("x-keyrum-consistency");
            header.or_insert(HeaderValue::from_static("linearizable"));
        }
        let response = self.forward(Request::from_parts(parts, call.request.http.body.clone())).await;
        let succeeded = response.status().is_success();
        let body = json_body(&response);

        // Record what the cluster did, even if a fault then replaces the response.
        let shows_transient_state = {
            let mut observations = lock(&self.observations);
            if succeeded {
                observations.tracker.record_success(call.position, &call.observed, &body);
                observations.keys_discarded += usize::from(operation == Operation::ScheduleKeyDeletion);
            }
            if let Some(position) = call.position {
                let exchange = &mut observations.calls[position].exchange;
                // A write has succeeded even if its response gets lost. A read succeeds only once the client has the
                // result, which `end_call` records.
                exchange.succeeded = succeeded && operation.is_write();
                exchange.can_shorten_page = page::can_shorten(&call.input, &body);
            }
            observations.look_for_transient_state(call.position, &call.observed.summary, &body)
        };
        // A slow transition must not hold up the set-up, so it ends as soon as a set-up call sees it.
        if shows_transient_state && call.position.is_none() {
            self.clear_fault().await;
        }

        // Deliver the messages between Regions now. Otherwise, timing would decide whether the next call sees a state
        // such as `Creating`.
        if succeeded && properties(operation).starts_transition {
            self.deliver_messages().await;
        }
        response
    }

    /// Stops injecting faults, and releases the calls that wait. Forgets the tests, so that one which the program has
    /// left open does not block those of the check.
    pub(crate) fn end(&self) {
        lock(&self.observations).tests = TestReports::default();
        self.effects.has_ended.send_replace(true);
    }

    /// Delivers all pending replication messages between the Regions.
    async fn deliver_messages(&self) {
        // Delivery fails during a partition, whether the explorer or the program injected it.
        let _ = LocalCluster::at(self.cluster.data_dir.clone()).deliver_all().await;
    }

    /// Forwards a request to the cluster. If that fails, the client's connection is reset.
    async fn forward(&self, mut request: Request<Bytes>) -> HttpResponse {
        let forwarded = async {
            // Rewrite the request for HTTP/1.1, in which the host is a header and not part of the target.
            let target = request.uri().path_and_query().map_or("/", |target| target.as_str()).parse()?;
            if let Some(host) = request.uri().authority().map(|host| host.as_str().parse()) {
                request.headers_mut().entry(header::HOST).or_insert(host?);
            }
            *request.uri_mut() = target;
            *request.version_mut() = hyper::Version::HTTP_11;
            request.headers_mut().remove(header::TRANSFER_ENCODING);

            let stream = self.world.network.connect(self.cluster.url.address()).await?;
            exchange(stream, request, usize::MAX).await
        };
        match forwarded.await {
            Ok(response) => response.map(Full::new),
            Err(error) => {
                let mut response = hook_response(respond(Err(HttpError(502, error.to_string()))));
                response.extensions_mut().insert(Breakage::Reset);
                response
            }
        }
    }
}

impl Handler for Interceptor {
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, HttpResponse> {
        Box::pin(async move {
            if let Some(call) = classify(&request)
                && let Some(operation) = call.action
                && properties(operation).work != Work::Unexplored
            {
                return self.handle_call(operation, &call).await;
            }
            self.handle_control(request).await
        })
    }
}
