//! Wraps each call at a test cluster's endpoint, to apply the active API faults. Calls to KMS and the tagging
//! API are logged too.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join_all, poll_immediate};
use hyper::header::{HeaderName, HeaderValue};
use keyrum_server::decision::DECISION_HEADER;
use keyrum_server::http::{Breakage, REQUEST_ID};
use keyrum_server::metrics::RequestTimer;
use keyrum_server::tagging::{self, Change};
use keyrum_server::{ApiAction, ApiError, ApiRequest, FeedRecorder};
use keyrum_types::Region;
use tokio::time::{Instant, timeout};

use super::{ApiFaults, FAULT_HEADER, InjectedError, KeyAndCallerNames, NO_RESPONSE};
use crate::call_log::{CallLog, Injected, OtherFailure};
use crate::executor::{Executor, HttpResponse, Monitors};
use crate::tag_writes::{KeyWrite, Outcome, Step, change_of, result_of};

// Values for the `executed` argument of `ApiFaults::apply`.
const BEFORE_EXECUTION: bool = false;
const AFTER_EXECUTION: bool = true;

/// How long an injected error waits for a node to name its caller. Without the caller, the call is not rerun.
const CALLER_WAIT: Duration = Duration::from_millis(100);

impl ApiFaults {
    /// Logs a call and executes it, unless a fault responds first.
    pub(crate) async fn intercept(
        &self,
        request: &ApiRequest<'_>,
        executor: &impl Executor,
        monitors: &Monitors,
    ) -> HttpResponse {
        match change_of(request) {
            Some(change) => {
                let execute = || self.execute_in_steps(&change, request, executor, monitors);
                Box::pin(self.wrap(request, executor, monitors, execute)).await
            }
            None => self.wrap(request, executor, monitors, || executor.execute(request, monitors)).await,
        }
    }

    /// Executes a change of the tagging API so that each key's write is a call of its own.
    async fn execute_in_steps(
        &self,
        change: &Change,
        request: &ApiRequest<'_>,
        executor: &impl Executor,
        monitors: &Monitors,
    ) -> HttpResponse {
        let action = ApiAction::Tagging(change.operation());
        let first_step = Step::request(request.http, None);
        let checked = executor.execute(&ApiRequest::rpc(&first_step, action, request.protocol), monitors).await;
        if !Step::is_confirmed(&checked) {
            return checked;
        }

        let writes = (0..change.arns().len()).map(|index| async move {
            let step = Step::request(request.http, Some(index));
            let origin = ApiRequest::rpc(&step, action, request.protocol);
            let write = KeyWrite::new(change, index, request.http)?;
            let write = write.request(&origin);
            result_of(&self.wrap(&write, executor, monitors, || executor.execute(&write, monitors)).await)
        });
        let Outcome { body, keys_written } = Outcome::of(change, join_all(writes).await);
        match body {
            Ok(body) => request.response(body),
            Err(error) => request.error_response(&Change::interrupted(tagging::own_error(error), keys_written)),
        }
    }

    /// Logs a call, and applies the faults around `execute`.
    async fn wrap<F: Future<Output = HttpResponse>>(
        &self,
        request: &ApiRequest<'_>,
        executor: &impl Executor,
        monitors: &Monitors,
        execute: impl FnOnce() -> F,
    ) -> HttpResponse {
        let has_faults = self.has_active();
        // Looking for a Region can start it, so do that only for the log or for a fault.
        let region =
            if has_faults || CallLog::logged_action(request).is_some() { executor.region(request).await } else { None };
        let ticket = self.log.begin(request, region.as_ref());

        let response = match (request.action, region) {
            (Some(action), Some(region)) if has_faults => {
                let call = FaultedCall {
                    faults: self,
                    monitors,
                    request,
                    action,
                    region,
                    ticket,
                    started_at: Instant::now(),
                    has_failed: AtomicBool::new(false),
                };
                Box::pin(call.execute(executor, execute)).await
            }
            // The upstream may serve an IAM action that Keyrum does not know.
            (None, Some(region)) if let Some(outage) = self.select_forwarded(region.as_str()) => {
                Box::pin(outage.fail(&request.http.parts, &request.http.body)).await.respond(request, None)
            }
            // A request for an unknown action or Region gets its usual error.
            _ => execute().await,
        };

        if let Some(ticket) = ticket {
            self.log.end(ticket, request, &response);
        }
        response
    }
}

/// A call that active faults may match.
struct FaultedCall<'c> {
    faults: &'c ApiFaults,
    monitors: &'c Monitors,
    request: &'c ApiRequest<'c>,
    action: ApiAction,
    region: Region,
    /// The call's place in the log, unless it is for STS or IAM.
    ticket: Option<u64>,
    started_at: Instant,
    /// Whether a fault has already failed the call.
    has_failed: AtomicBool,
}

impl FaultedCall<'_> {
    /// Applies the faults that act before execution, executes the request, and applies those that act after it.
    async fn execute<F: Future<Output = HttpResponse>>(
        self,
        executor: &impl Executor,
        execute: impl FnOnce() -> F,
    ) -> HttpResponse {
        let faults = self.faults;
        let request = self.request;
        let metrics = &self.monitors.metrics;
        let operation = self.action.name();
        let region = &self.region;

        let mut timer = RequestTimer::of(self.action);
        timer.set_region(region);
        let names = if faults.needs_names(operation, region) {
            executor.names(request).await.unwrap_or_default()
        } else {
            KeyAndCallerNames::default()
        };

        // A fault that withholds the response is logged at once, because the client may disconnect while it waits.
        let on_silence = |fault| {
            self.log_failure(fault, &ApiError::server(NO_RESPONSE, ""));
            if let Some(ticket) = self.ticket {
                faults.log.begin_silence(ticket, request);
            }
        };
        let apply = |executed| {
            faults.apply(operation, region, &names, executed, on_silence).inspect(|_| {
                if let Some(ticket) = self.ticket {
                    faults.log.end_silence(ticket);
                }
            })
        };
        let fail = |injected: InjectedError, real_response| {
            metrics.faulted(&timer, injected.error.code);
            self.log_failure(injected.number, &injected.error);
            injected.respond(request, real_response)
        };

        // A withheld response may never come, so the caller is logged as soon as a fault has failed the call.
        let mut applying = pin!(apply(BEFORE_EXECUTION));
        let at_once = poll_immediate(&mut applying).await;
        if matches!(at_once, Some(Some(_))) || self.has_failed.load(Ordering::Relaxed) {
            self.log_caller(executor, &names).await;
        }
        let injected = match at_once {
            Some(injected) => injected,
            None => applying.await,
        };
        if let Some(injected) = injected {
            metrics.record(&timer, Some(injected.error.code));
            return fail(injected, None);
        }

        let response = execute().await;
        // The client may disconnect while a fault withholds the response.
        if let Some(ticket) = self.ticket {
            faults.log.set_decision(ticket, &response);
        }

        // A failed request changed nothing, so the faults that act after a change do not apply.
        if response.status().is_success()
            && let Some(injected) = apply(AFTER_EXECUTION).await
        {
            return fail(injected, Some(response));
        }
        response
    }

    /// Logs the caller of a KMS call that no node will execute, so that it can be rerun in another Region.
    async fn log_caller(&self, executor: &impl Executor, known: &KeyAndCallerNames) {
        let (Some(ticket), ApiAction::Kms(_)) = (self.ticket, self.action) else {
            return;
        };
        let caller = if known.callers.is_empty() {
            let names = timeout(CALLER_WAIT, executor.names(self.request)).await;
            names.ok().flatten().and_then(|names| names.caller)
        } else {
            known.caller.clone()
        };
        if let Some(caller) = caller {
            self.faults.log.set_caller(ticket, self.request, *caller);
        }
    }

    /// Logs that a fault has failed the call. A KMS call also goes to the feed, which otherwise lists nodes' responses.
    fn log_failure(&self, fault: u64, error: &ApiError) {
        // A silence ends with an error, which is not a second failure.
        let is_first = !self.has_failed.swap(true, Ordering::Relaxed);

        if let Some(ticket) = self.ticket {
            self.faults.log.set_fault(ticket, self.request, fault);
            let feed = self.monitors.feed.as_ref();
            if is_first
                && let Some(operation) = self.request.kms_operation()
                && let Some(mut recorder) = FeedRecorder::begin(feed, operation, self.request.http)
            {
                recorder.set_region(&self.region);
                recorder.end_at_endpoint(self.request, error, Some(fault), self.started_at.elapsed());
            }
        } else if is_first {
            self.faults.log.add_other_failure(OtherFailure {
                region: self.region.clone(),
                service: self.request.service.name().to_owned(),
                operation: self.action.name().to_owned(),
                error: error.code.to_owned(),
                fault,
            });
        }
    }
}

impl Drop for FaultedCall<'_> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.faults.log.release_client(ticket, self.request);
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
        if let Some(real_response) = real_response.filter(|_| self.breakage == Some(Breakage::Truncate)) {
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
