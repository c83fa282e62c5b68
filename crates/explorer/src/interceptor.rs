//! The endpoint that the user's program calls under `keyrum lab explore`. A *run* is one execution of that program, and
//! `session` creates an interceptor for each. It forwards the run's requests to the cluster, and reports each call to
//! [`RunObservations`], which decides whether the call gets a fault.
//!
//! For example, with the fault `error-after` at CreateKey, [`Interceptor::handle_call`] records the call, learns that
//! the fault is due, lets the cluster create the key, and responds with status 500. The SDK's retry passes unchanged.
//!
//! The interceptor produces most faults itself, such as errors and delays. Two need the cluster's help: its `lag` fault
//! hides new writes to produce a *stale read*, and its `hold` fault keeps a resource in a state such as `Creating` to
//! produce a *slow transition*. In an outage, the cluster also partitions the Region from the others.

mod test_routes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Request, Response};
use keyrum_control::api::{parse_call_filter, parse_optional_body};
use keyrum_control::controller::LocalCluster;
use keyrum_control::diagnosis::{Diagnosis, DiagnosisRequest, diagnose_briefly};
use keyrum_control::faults::{FaultRequest, FaultSpec, OutageMode};
use keyrum_control::http::{HttpError, parse_body, respond};
use keyrum_endpoint::api_faults::{ApiFault, ApiFaultEffect, ApiFaultInjection, ApiFaults, NO_RESPONSE};
use keyrum_endpoint::call_log::{CallFilter, CallLog, OtherFailure};
use keyrum_endpoint::forward::is_on_behalf;
use keyrum_endpoint::hook_response;
use keyrum_endpoint::route::classify;
use keyrum_lab::same_work::{data_of, invocation_id};
use keyrum_lab::workload::recorder::Recorder;
use keyrum_runtime::{BoxFuture, World, lock};
use keyrum_server::decision::{ASKS_DECISION_HEADER, DECISION_HEADER, Detail};
use keyrum_server::http::client::exchange;
use keyrum_server::http::{Breakage, Handler, IncomingRequest, REQUEST_ID, RequestUid, cancellable, json_body_of};
use keyrum_server::metrics::error_of;
use keyrum_server::role_url::route_path;
use keyrum_server::{ApiAction, ApiRequest, ApiService, sts};
use keyrum_types::{Operation, account_of};
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

pub(crate) use self::test_routes::TestRoutes;
use crate::cluster::ClusterAddress;
use crate::fault::Fault;
use crate::identity::ObservedCall;
use crate::observations::{Action, RequestError, RunObservations, SLOW_DELAY};
use crate::operator::{Change, Operator};
use crate::page;
use crate::properties::{Work, properties};
use crate::test_reports::TestReports;

/// A *set-up call* only prepares a test, so it never gets a fault, and is not among the run's calls. This text in the
/// User-Agent is one way to mark it.
const SETUP_AGENT: &str = "keyrum-setup";

/// The fault number in the `x-keyrum-fault` header of the explorer's own responses. The cluster numbers its faults from
/// 1.
const FAULT_NUMBER: u64 = 0;

/// The body of `POST /_keyrum/explore/setup`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SetupRequest {
    active: bool,
}

/// The program's request to reset the cluster. The session looks for duplicate keys and grants, and then restores a
/// saved state.
pub(crate) struct ResetRequest {
    /// The handle of the program's own snapshot, or `None` for the state in which the run began.
    pub(crate) snapshot: Option<String>,
    pub(crate) finished: oneshot::Sender<Result<(), HttpError>>,
}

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
        if let Some(position) = self.position.filter(|_| !self.has_response) {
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
        let ticket = self.effects.log.begin(request, region.as_ref());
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
            self.effects.log.end(ticket, request, &response);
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
        let connection = request.id.bytes().first_chunk().copied().map(u64::from_be_bytes);
        let keeps_connection = invocation.is_some() && !observed.agent.contains("aws-cli/");
        observed.exchange.connection = connection.filter(|_| keeps_connection);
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
        if let Some(complete) = complete_page.filter(|_| call.input["Marker"] == page::MARKER) {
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

    /// Returns the response to a call that gets a fault.
    async fn execute_with_fault(&self, call: &ApiCall<'_>, fault: Fault) -> HttpResponse {
        let is_sts = call.request.service == ApiService::Sts;
        let error = |of_kms: &str, of_sts: &str| ApiFaultEffect::Error(if is_sts { of_sts } else { of_kms }.to_owned());
        let internal_error = error("KMSInternalException", "InternalFailure");

        // The first arms yield the error that the client receives, and the response that it replaces if the call was
        // executed. The arms after `Silence` return a response themselves.
        let (effect, replaced) = match fault {
            Fault::Throttle | Fault::Burst => (error("ThrottlingException", "Throttling"), None),
            Fault::ErrorBefore => (internal_error, None),
            Fault::SessionExpired => (error("ExpiredTokenException", "ExpiredToken"), None),
            Fault::ErrorAfter => (internal_error, Some(self.execute(call).await)),
            Fault::Reset => (ApiFaultEffect::Reset, Some(self.execute(call).await)),
            Fault::Outage | Fault::OutageRefused => {
                // Cut the Region off from the others too, so that replication stops as in a real outage.
                if let Some(partition) = self.region_partition_fault(&call.observed) {
                    self.inject(partition).await;
                }
                let mode = if fault == Fault::Outage { OutageMode::Unavailable } else { OutageMode::Refused };
                self.fail_forwarded(&call.observed, mode);
                (mode.api_effect(), None)
            }
            Fault::Silence => {
                // Withhold the response until the client gives up or the program ends.
                self.log_sts_failure(call, NO_RESPONSE);
                cancellable(self.program_end()).await;
                (ApiFaultEffect::Reset, None)
            }
            Fault::Slow => {
                // Delay the response by `SLOW_DELAY`, or less if the client gives up or the program ends first.
                let response = self.execute(call).await;
                let _ = cancellable(timeout(SLOW_DELAY, self.program_end())).await;
                return response;
            }
            // The lag has been active since the `HideWrite` call, so nothing remains to inject.
            Fault::StaleRead => return self.execute(call).await,
            Fault::SlowTransition => {
                // Hold the transitions of all keys. `pending_rotations` also keeps a key without replicas on its old
                // material.
                let pending_rotations = call.observed.summary.operation == Operation::RotateKeyOnDemand;
                self.inject(FaultSpec::Hold { key: None, pending_rotations }).await;
                return self.execute(call).await;
            }
            Fault::ShortPage => {
                return self.execute_with_short_page(call).await;
            }
            Fault::AliasMoved | Fault::KeyRotated | Fault::PrimaryMoved | Fault::KeyDisabled => {
                return self.execute_with_change(call, fault).await;
            }
        };

        // The response to a rejected write can be lost too, but then the write's outcome is known.
        let took_effect = replaced.as_ref().is_some_and(|response| response.status().is_success());
        let injected = effect.injected_error(FAULT_NUMBER, call.observed.summary.operation.name(), took_effect);
        match (injected, replaced) {
            (Some(injected), replaced) => {
                self.log_sts_failure(call, injected.error.code);
                injected.respond(call.request, replaced)
            }
            // The operation cannot return this error, so the client gets the real response. Execute the call only once.
            (None, Some(response)) => response,
            (None, None) => self.execute(call).await,
        }
    }

    /// Logs an injected error for the report of a failed test, unless the call is in the list of KMS calls.
    fn log_sts_failure(&self, call: &ApiCall<'_>, error: &str) {
        let summary = &call.observed.summary;
        if call.request.service == ApiService::Sts
            && let Ok(region) = summary.region.parse()
        {
            self.effects.log.add_other_failure(OtherFailure {
                region,
                service: ApiService::Sts.name().to_owned(),
                operation: summary.operation.name().to_owned(),
                error: error.to_owned(),
                fault: FAULT_NUMBER,
            });
        }
    }

    /// Executes a listing, but returns a *short page*: an empty first page whose marker leads to the real response.
    async fn execute_with_short_page(&self, call: &ApiCall<'_>) -> HttpResponse {
        let mut response = self.execute(call).await;
        let complete = json_body(&response);

        // Keep the authorization decision that `execute` has asked for.
        let decision = response.headers_mut().remove(&DECISION_HEADER);
        let mut short = call.request.response(page::shorten(&complete).to_string().into_bytes());
        short.headers_mut().extend(decision.map(|value| (DECISION_HEADER.clone(), value)));

        *lock(&self.effects.complete_page) = Some(complete);
        lock(&self.observations).has_unread_page = true;
        short
    }

    /// Executes a call, and has an [`Operator`] change its key or alias just before or after it, with real KMS calls.
    async fn execute_with_change(&self, call: &ApiCall<'_>, fault: Fault) -> HttpResponse {
        let summary = &call.observed.summary;

        // Execute the call first to learn its key, which a request may omit or name by an alias. That is harmless for a
        // read. Only `primary-moved` applies to writes, so it takes the key from the request instead.
        let (response, body) = match fault {
            Fault::PrimaryMoved => (None, Value::Null),
            _ => {
                let response = self.execute(call).await;
                let body = json_body(&response);
                (Some(response), body)
            }
        };
        let names = [&body["KeyId"], &body["KeyMetadata"]["Arn"], &call.input["KeyId"]];
        let key = names.into_iter().find_map(Value::as_str).unwrap_or_default();

        // Find the key's account: the one in its ARN, or else the caller's account.
        let account = account_of(key).or(self.accounts.get(&summary.access_key).map(String::as_str));
        let alias = summary.alias.as_deref().filter(|_| fault == Fault::AliasMoved);
        // Make the change as that account's root user, whose access key is the account ID.
        let operator = Operator {
            world: self.world.clone(),
            cluster: self.cluster.clone(),
            access_key: account.unwrap_or(&summary.access_key).to_owned(),
            region: summary.region.clone(),
            key: alias.unwrap_or(key).to_owned(),
        };
        let has_cluster_fault = self.effects.cluster_fault.lock().await.is_some();
        let is_degraded = has_cluster_fault || !lock(&self.effects.disabled_keys).is_empty();
        match operator.change(fault, is_degraded).await {
            Ok(Change::Made) => {}
            Ok(Change::Inapplicable(reason)) => lock(&self.observations).inapplicable = Some(reason),
            Err(error) => lock(&self.observations).injection_error = Some(error.to_string()),
        }
        if fault == Fault::KeyDisabled {
            lock(&self.effects.disabled_keys).push(operator);
        }

        // Execute the call (again) if the change is meant to precede it. That holds for a disabled key, for a call that
        // has not run yet, and for `Work::Reverses`: an operation such as Decrypt, whose input predates the change.
        let is_change_first = fault == Fault::KeyDisabled || properties(summary.operation).work == Work::Reverses;
        match response {
            Some(response) if !is_change_first => response,
            _ => self.execute(call).await,
        }
    }

    /// Waits until the program has ended.
    async fn program_end(&self) {
        // This cannot fail, because the interceptor owns the sender.
        let _ = self.effects.has_ended.subscribe().wait_for(|has_ended| *has_ended).await;
    }

    /// Stops injecting faults, and releases the calls that wait. Forgets the tests, so that one which the program has
    /// left open does not block those of the check.
    pub(crate) fn end(&self) {
        lock(&self.observations).tests = TestReports::default();
        self.effects.has_ended.send_replace(true);
    }

    /// Makes KMS healthy again before the user's `--check` program or a test's invariants are evaluated. A moved alias,
    /// a rotation and a new primary stay.
    pub(crate) async fn heal(&self) {
        self.clear_fault().await;
        self.effects.forwarded_faults.clear(None);
        let disabled_keys = std::mem::take(&mut *lock(&self.effects.disabled_keys));
        for operator in disabled_keys {
            // Ignore an error, because the program may have scheduled the key for deletion.
            let _ = operator.call_on_key("EnableKey").await;
        }
    }

    /// Begins the outage of the forwarded services in a call's Region, unless it has begun.
    fn fail_forwarded(&self, observed: &ObservedCall, mode: OutageMode) {
        let faults = &self.effects.forwarded_faults;
        let region = observed.summary.region.parse().ok();
        if faults.active().iter().all(|active| active.fault.region != region) {
            let fault = ApiFault { all_services: true, ..ApiFault::for_region(mode.api_effect(), region) };
            let injection = ApiFaultInjection { number: FAULT_NUMBER, fault, times: None, for_ms: None };
            faults.inject(injection).expect("an outage is a valid fault");
        }
    }

    /// Returns the faults that apply to a request for a forwarded service, or `None` if it is a set-up call.
    pub(crate) fn forwarded_faults(&self, request: &Parts) -> Option<Arc<ApiFaults>> {
        let agent = request.headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
        let is_setup = agent.is_some_and(|agent| agent.contains(SETUP_AGENT))
            || *self.effects.has_ended.borrow()
            || lock(&self.observations).is_in_setup();
        (!is_setup).then(|| self.effects.forwarded_faults.clone())
    }

    /// Records the response with which an outage has failed a request for a forwarded service.
    pub(crate) fn record_forwarded_failure(&self, response: &HttpResponse, id: RequestUid) {
        if let Some(error) = request_error(response, id) {
            lock(&self.observations).fail_forwarded_request(error);
        }
    }

    /// Returns the fault that partitions a call's Region from the other Regions, or `None` if there is only one Region.
    fn region_partition_fault(&self, observed: &ObservedCall) -> Option<FaultSpec> {
        if self.cluster.regions().ok()?.len() <= 1 {
            return None;
        }
        serde_json::from_value(json!({ "fault": "cut", "targets": [observed.summary.region] })).ok()
    }

    /// Injects a fault into the cluster, and stores its number or the error. Does nothing if the explorer already has
    /// a fault there, as at the second call of an outage.
    async fn inject(&self, spec: FaultSpec) {
        let mut cluster_fault = self.effects.cluster_fault.lock().await;
        if cluster_fault.is_some() {
            return;
        }
        match self.cluster.controller().inject(FaultRequest { spec, for_ms: None }).await {
            Ok(fault) => *cluster_fault = fault.number,
            Err(error) => lock(&self.observations).injection_error = Some(error.to_string()),
        }
    }

    /// Clears the explorer's fault in the cluster, and waits for the delivery of the messages that it held back.
    async fn clear_fault(&self) {
        let mut cluster_fault = self.effects.cluster_fault.lock().await;
        if let Some(number) = cluster_fault.take() {
            lock(&self.observations).clear_transient();
            // Ignore an error, because the program may have cleared all faults itself.
            let _ = self.cluster.controller().heal(Some(number)).await;
            self.deliver_messages().await;
        }
    }

    /// Delivers all pending replication messages between the Regions.
    async fn deliver_messages(&self) {
        // Delivery fails during a partition, whether the explorer or the program injected it.
        let _ = LocalCluster::at(self.cluster.data_dir.clone()).deliver_all().await;
    }

    /// Has the session restore the state in which the run began, or else a snapshot. That ends the run's active fault.
    async fn reset(&self, snapshot: Option<String>) -> Result<(), HttpError> {
        let run_is_over = || HttpError(503, "the run is over".to_owned());
        let (finished, result) = oneshot::channel();
        self.resets.send(ResetRequest { snapshot, finished }).map_err(|_| run_is_over())?;
        result.await.map_err(|_| run_is_over())??;

        // The restore has cleared the explorer's fault in the cluster.
        *self.effects.cluster_fault.lock().await = None;
        self.effects.forwarded_faults.clear(None);
        lock(&self.observations).reset();
        self.effects.log.clear();
        Ok(())
    }

    /// Handles any request that cannot get a fault, such as one under `/_keyrum/`. Unless its match arm returns, the
    /// request is then forwarded to the cluster.
    async fn handle_control(&self, request: IncomingRequest) -> HttpResponse {
        let path = route_path(&request.parts.uri);
        let acknowledge =
            |result: Result<(), HttpError>| hook_response(respond(result.map(|()| json!({ "status": "ok" }))));
        match (request.parts.method.as_str(), path) {
            // The program reads the call log, for example to count its calls.
            ("GET", "/_keyrum/calls") => {
                let mut observations = lock(&self.observations);
                observations.mark_counted();
                // Once the explorer has injected a fault, only its own log shows what the program saw. Until then,
                // prefer the cluster's log, which knows more about the faults that the program has injected.
                if observations.has_fault_since_reset() {
                    let filter = parse_call_filter(request.parts.uri.query().unwrap_or_default());
                    let list = filter.map(|filter| json!(self.effects.log.list(&filter)));
                    return hook_response(respond(list));
                }
            }
            // A test has failed. Its report has the same calls, in a form that cannot be taken for the program's
            // output.
            ("POST", "/_keyrum/diagnosis") => {
                let report = async { Ok(json!(self.brief_report(parse_optional_body(&request.body)?).await?)) };
                return hook_response(respond(report.await));
            }
            // The cluster does not see the calls that the explorer fails, so it cannot tell which faults were idle.
            ("POST", "/_keyrum/review") => return hook_response(respond(Ok(json!({ "notices": [] })))),
            // The program injects or clears a fault of its own.
            (method @ ("POST" | "DELETE"), "/_keyrum/faults") => {
                lock(&self.observations).has_own_fault = method == "POST"
            }
            // The program marks the start or the end of set-up calls.
            ("POST", "/_keyrum/explore/setup") => {
                let mark = |SetupRequest { active }| lock(&self.observations).has_setup_mark = active;
                return acknowledge(parse_body(&request.body).map(mark));
            }
            // A test package reports on its tests.
            ("POST", "/_keyrum/test/begin") => return hook_response(respond(self.begin_test(&request.body).await)),
            ("POST", "/_keyrum/test/phase") => return hook_response(respond(self.enter_phase(&request.body).await)),
            ("POST", "/_keyrum/test/error") => return hook_response(respond(self.report_error(&request.body).await)),
            ("POST", "/_keyrum/test/end") => return hook_response(respond(self.end_test(&request.body).await)),
            // The program resets the cluster, as a test suite without a package does between its tests.
            ("POST", "/_keyrum/reset" | "/_localstack/state/reset") => return acknowledge(self.reset(None).await),
            // The program waits for propagation or uses a snapshot, so a lag or a slow transition ends here.
            ("POST", _) if path == "/_keyrum/settle" || path.starts_with("/_keyrum/snapshots") => {
                self.clear_fault().await;
                lock(&self.observations).tracker.mark_propagated();
                if path.ends_with("/restore") {
                    self.effects.log.clear();
                }
            }
            // The program advances time or steps through messages. It expects progress, so a slow transition ends.
            ("POST", "/_keyrum/clock/advance" | "/_keyrum/step")
                if lock(&self.observations).first_fault() == Some(Fault::SlowTransition) =>
            {
                self.clear_fault().await;
            }
            _ => {}
        }
        self.forward(Request::from_parts(request.parts, request.body)).await
    }

    /// Returns the calls and faults of a failed test, without causes and error messages.
    async fn brief_report(&self, request: DiagnosisRequest) -> Result<Diagnosis, HttpError> {
        let has_fault = lock(&self.observations).has_fault_since_reset();
        let own_calls = has_fault.then(|| self.effects.log.list(&CallFilter::default()));
        let cluster = LocalCluster::at(self.cluster.data_dir.clone());
        Ok(diagnose_briefly(&cluster, request, own_calls).await?)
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

/// Returns a request's parameters. Of an STS request that assumes a role, only the role's name counts.
fn parameters_of(operation: ApiAction, request: &ApiRequest<'_>) -> Value {
    match sts::parameter(&request.http.parts, &request.http.body, "RoleArn") {
        Some(arn) if properties(operation).work == Work::AssumesRole => json!({ "RoleName": arn.rsplit('/').next() }),
        _ => serde_json::from_slice(&request.json_body()).unwrap_or_default(),
    }
}

/// Returns the error of a response, or `None` for a success. The server adds its own `id` to a response without one.
fn request_error(response: &HttpResponse, id: RequestUid) -> Option<RequestError> {
    let status = response.status();
    if status.is_success() {
        return None;
    }

    let body = json_body(response);
    let sts_error = error_of(response);
    let name = body["__type"].as_str().or(sts_error.as_deref()).unwrap_or(status.as_str());
    if response.extensions().get::<Breakage>().is_some() {
        return Some(RequestError::unanswered(name));
    }

    let message = body["message"].as_str().or(body["Message"].as_str()).unwrap_or_default();
    let request_id = Some(request_id_of(response, id));
    Some(RequestError { name: name.to_owned(), message: message.to_owned(), request_id })
}

/// Returns the request ID in a response, or else the endpoint's own `id`.
fn request_id_of(response: &HttpResponse, id: RequestUid) -> String {
    let header = response.headers().get(REQUEST_ID).and_then(|value| value.to_str().ok());
    header.map_or_else(|| id.to_string(), str::to_owned)
}

/// Returns a response's body, or null if it is neither JSON nor CBOR.
fn json_body(response: &HttpResponse) -> Value {
    serde_json::from_slice(&json_body_of(response)).unwrap_or_default()
}

/// Returns a request's user agent. It omits the `m/` part, in which SDKs list the features that one request uses.
fn user_agent(request: &IncomingRequest) -> String {
    let headers = ["user-agent", "x-amz-user-agent"].map(|name| request.parts.headers.get(name));
    let texts: Vec<_> = headers.into_iter().flatten().map(|text| String::from_utf8_lossy(text.as_bytes())).collect();
    let words: Vec<&str> =
        texts.iter().flat_map(|text| text.split(' ')).filter(|word| !word.starts_with("m/")).collect();
    words.join(" ")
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
