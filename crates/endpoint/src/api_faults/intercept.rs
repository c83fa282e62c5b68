//! Wraps each call at a test cluster's endpoint, to apply the active API faults. Calls to KMS and the tagging
//! API are logged too.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use hyper::header::{HeaderName, HeaderValue};
use keyrum_server::decision::DECISION_HEADER;
use keyrum_server::http::{Breakage, REQUEST_ID};
use keyrum_server::metrics::RequestTimer;
use keyrum_server::tagging::{self, Change};
use keyrum_server::{ApiAction, ApiError, ApiRequest, CallOutcome, FailingFault};
use keyrum_types::Region;
use tokio::time::{Instant, timeout};

use super::{ApiFaults, FAULT_HEADER, InjectedError, KeyAndCallerNames, NO_RESPONSE};
use crate::call_log::{BegunCall, CallLog, Injected, OtherFailure, Ticket};
use crate::executor::{Executor, HttpResponse, Monitors, Reply};
use crate::tag_writes::{KeyResponses, KeyWrite, Outcome, Step, change_of, result_of};

// Values for the `executed` argument of `ApiFaults::apply`.
const BEFORE_EXECUTION: bool = false;
const AFTER_EXECUTION: bool = true;

/// How long an injected error waits for a node to name its caller. Without the caller, the call is not rerun, and
/// the feed shows its access key ID.
const CALLER_WAIT: Duration = Duration::from_millis(100);

impl ApiFaults {
    /// Logs a call and executes it, unless a fault responds first.
    pub(crate) async fn intercept(
        &self,
        request: &ApiRequest<'_>,
        executor: &impl Executor,
        monitors: &Monitors,
    ) -> HttpResponse {
        let (call, logged) = self.begin(request, executor, monitors).await;
        match change_of(request) {
            Some(change) => {
                let execute = || self.execute_in_steps(&change, request, executor, monitors);
                Box::pin(call.run(executor, execute)).await
            }
            None => call.run(executor, || executor.execute(request, logged, monitors)).await,
        }
    }

    /// Logs and executes a call that no fault may affect.
    pub(crate) async fn log_without_faults(
        &self,
        request: &ApiRequest<'_>,
        executor: &impl Executor,
        monitors: &Monitors,
    ) -> HttpResponse {
        let (call, logged) = self.begin(request, executor, monitors).await;
        call.end(executor.execute(request, logged, monitors).await)
    }

    /// Finds a call's Region, and logs its start.
    async fn begin<'c>(
        &'c self,
        request: &'c ApiRequest<'c>,
        executor: &impl Executor,
        monitors: &'c Monitors,
    ) -> (InterceptedCall<'c>, Option<BegunCall<'c>>) {
        // Looking for a Region can start it, so do that only for the log or for a fault.
        let needs_region = self.has_active() || CallLog::logged_action(request).is_some();
        let region = if needs_region { executor.region(request).await } else { None };
        let logged = self.log.begin(request, region.as_ref());
        let ticket = logged.as_ref().map(|call| call.ticket);
        (InterceptedCall { faults: self, monitors, request, region, ticket }, logged)
    }

    /// Executes a change of the tagging API so that each key's write is a call of its own.
    async fn execute_in_steps(
        &self,
        change: &Change,
        request: &ApiRequest<'_>,
        executor: &impl Executor,
        monitors: &Monitors,
    ) -> Reply {
        let action = ApiAction::Tagging(change.operation());
        let first_step = Step::request(request.http, None);
        let checked = executor.execute(&ApiRequest::rpc(&first_step, action, request.protocol), None, monitors).await;
        if !Step::is_confirmed(&checked.response) {
            return checked;
        }

        let writes = (0..change.arns().len()).map(|index| async move {
            let step = Step::request(request.http, Some(index));
            let origin = ApiRequest::rpc(&step, action, request.protocol);
            let write = KeyWrite::new(change, index, request.http)?;
            let write = write.request(&origin);
            let (call, logged) = self.begin(&write, executor, monitors).await;
            Ok::<_, ApiError>(call.run(executor, || executor.execute(&write, logged, monitors)).await)
        });
        let responses = join_all(writes).await;

        let results = responses.iter().map(|response| result_of(response.as_ref().map_err(ApiError::clone)?));
        let Outcome { body, keys_written } = Outcome::of(change, results.collect());
        let mut response = match body {
            Ok(body) => request.response(body),
            Err(error) => request.error_response(&Change::interrupted(tagging::own_error(error), keys_written)),
        };
        response.extensions_mut().insert(KeyResponses(responses.into_iter().flatten().collect()));
        response.into()
    }
}

/// A call at a test cluster's endpoint.
struct InterceptedCall<'c> {
    faults: &'c ApiFaults,
    monitors: &'c Monitors,
    request: &'c ApiRequest<'c>,
    region: Option<Region>,
    /// The call's place in the log, unless it is for STS or IAM.
    ticket: Option<Ticket>,
}

impl InterceptedCall<'_> {
    /// Applies the faults around `execute`, and logs the call's end.
    async fn run<F: Future<Output = Reply>>(
        &self,
        executor: &impl Executor,
        execute: impl FnOnce() -> F,
    ) -> HttpResponse {
        let request = self.request;
        let reply = match (request.action, &self.region) {
            (Some(action), Some(region)) if self.faults.has_active() => {
                let call = FaultedCall {
                    call: self,
                    action,
                    region,
                    started_at: Instant::now(),
                    has_failed: AtomicBool::new(false),
                };
                Box::pin(call.execute(executor, execute)).await
            }
            // The upstream may serve an IAM action that Keyrum does not know.
            (None, Some(region)) if let Some(outage) = self.faults.select_forwarded(region.as_str()) => {
                Box::pin(outage.fail(&request.http.parts, &request.http.body)).await.respond(request, None).into()
            }
            // A request for an unknown action or Region gets its usual error.
            _ => execute().await,
        };
        self.end(reply)
    }

    fn end(&self, Reply { response, facts }: Reply) -> HttpResponse {
        if let Some(ticket) = self.ticket {
            self.faults.log.end(ticket, self.request, &response, facts);
        }
        response
    }
}

/// A call that active faults may match.
struct FaultedCall<'c> {
    call: &'c InterceptedCall<'c>,
    action: ApiAction,
    region: &'c Region,
    started_at: Instant,
    /// Whether a fault has already failed the call.
    has_failed: AtomicBool,
}

impl FaultedCall<'_> {
    /// Applies the faults that act before execution, executes the request, and applies those that act after it.
    async fn execute<F: Future<Output = Reply>>(self, executor: &impl Executor, execute: impl FnOnce() -> F) -> Reply {
        let InterceptedCall { faults, monitors, request, ticket, .. } = *self.call;
        let mut timer = RequestTimer::of(self.action);
        timer.set_region(self.region);
        let names = if faults.needs_names(self.action.name(), self.region) {
            executor.names(request).await.unwrap_or_default()
        } else {
            KeyAndCallerNames::default()
        };

        if let Some(injected) = self.apply(executor, &names, BEFORE_EXECUTION).await {
            monitors.metrics.record(&timer, Some(injected.error.code));
            monitors.metrics.faulted(&timer, injected.error.code);
            return injected.respond(request, None).into();
        }

        let Reply { response, facts } = execute().await;
        // The client may disconnect while a fault withholds the response.
        if let Some(ticket) = ticket {
            faults.log.set_execution(ticket, &response, facts.clone());
        }

        // A failed request changed nothing, so the faults that act after a change do not apply.
        if response.status().is_success()
            && let Some(injected) = self.apply(executor, &names, AFTER_EXECUTION).await
        {
            monitors.metrics.faulted(&timer, injected.error.code);
            return Reply { response: injected.respond(request, Some(response)), facts };
        }
        Reply { response, facts }
    }

    /// Applies the faults that act before or after the call is `executed`, and logs their effect.
    async fn apply(
        &self,
        executor: &impl Executor,
        names: &KeyAndCallerNames,
        executed: bool,
    ) -> Option<InjectedError> {
        let InterceptedCall { faults, request, ticket, .. } = *self.call;

        // A fault that withholds the response is logged at once, because the client may disconnect while it waits.
        let on_silence = move |fault| {
            if let Some(ticket) = ticket {
                faults.log.begin_silence(ticket, request);
            }
            self.log_failure(executor, names, executed, fault, ApiError::server(NO_RESPONSE, ""))
        };
        let injected = faults.apply(self.action.name(), self.region, names, executed, on_silence).await;
        if let Some(ticket) = ticket {
            faults.log.end_silence(ticket);
        }

        let injected = injected?;
        self.log_failure(executor, names, executed, injected.number, injected.error.clone()).await;
        Some(injected)
    }

    /// Logs that a fault has failed the call. A KMS call also goes to the feed, which otherwise lists nodes' responses.
    async fn log_failure(
        &self,
        executor: &impl Executor,
        names: &KeyAndCallerNames,
        executed: bool,
        fault: u64,
        error: ApiError,
    ) {
        let InterceptedCall { faults, monitors, request, ticket, .. } = *self.call;
        // A silence ends with an error, which is not a second failure.
        let is_first = !self.has_failed.swap(true, Ordering::Relaxed);

        let Some(ticket) = ticket else {
            if is_first {
                faults.log.add_other_failure(OtherFailure {
                    region: self.region.clone(),
                    service: request.service.name().to_owned(),
                    operation: self.action.name().to_owned(),
                    error: error.code.to_owned(),
                    fault,
                });
            }
            return;
        };
        faults.log.set_fault(ticket, request, fault);
        if !is_first || request.kms_operation().is_none() {
            return;
        }

        let duration = self.started_at.elapsed();
        let principal = if executed {
            faults.log.principal_of(ticket)
        } else {
            self.identify_caller(executor, names, ticket).await
        };
        if let Some(feed) = monitors.feed_for(request) {
            let fault = Some(FailingFault { number: fault, principal });
            let outcome = CallOutcome { fault, ..CallOutcome::new(Some(self.region.clone()), Err(error)) };
            feed.add(request, Some(ticket.number), &outcome, duration, None);
        }
    }

    /// Returns the caller's ARN for a KMS call that no node will execute. Also logs the caller, so that the call can be
    /// rerun in another Region.
    async fn identify_caller(
        &self,
        executor: &impl Executor,
        known: &KeyAndCallerNames,
        ticket: Ticket,
    ) -> Option<String> {
        let InterceptedCall { faults, request, .. } = *self.call;
        let names = if known.callers.is_empty() {
            timeout(CALLER_WAIT, executor.names(request)).await.ok()??
        } else {
            known.clone()
        };
        if let Some(caller) = names.caller {
            faults.log.set_caller(ticket, request, *caller);
        }
        names.callers.into_iter().next()
    }
}

impl Drop for FaultedCall<'_> {
    fn drop(&mut self) {
        if let Some(ticket) = self.call.ticket {
            self.call.faults.log.release_client(ticket, self.call.request);
        }
    }
}

impl InjectedError {
    /// Returns the injected response, in the protocol of `request`. `real_response` is set if the request was executed.
    pub fn respond(&self, request: &ApiRequest<'_>, real_response: Option<HttpResponse>) -> HttpResponse {
        let mut response = request.error_response(&self.error);
        // The node's request ID also identifies the call's log entry.
        for name in [&DECISION_HEADER, &REQUEST_ID] {
            if let Some(value) = real_response.as_ref().and_then(|real| real.headers().get(name)) {
                response.headers_mut().insert(name, value.clone());
            }
        }
        if self.breakage == Some(Breakage::Truncate)
            && let Some(real_response) = real_response
        {
            *response.status_mut() = real_response.status();
            *response.body_mut() = real_response.into_body();
        }
        self.mark(response)
    }

    /// Marks an error response as injected, and tells the server whether to break the connection instead.
    pub(crate) fn mark(&self, mut response: HttpResponse) -> HttpResponse {
        let number = HeaderValue::from(self.number);
        response.headers_mut().insert(HeaderName::from_static(FAULT_HEADER), number);
        let extensions = response.extensions_mut();
        extensions.insert(Injected { fault: self.number, error: self.error.code });
        if let Some(breakage) = self.breakage {
            extensions.insert(breakage);
        }
        response
    }
}
