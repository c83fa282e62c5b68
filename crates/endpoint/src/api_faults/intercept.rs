//! Wraps each call at a test cluster's endpoint, to apply the active API faults. KMS calls are logged too.

use std::sync::atomic::{AtomicBool, Ordering};

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::header::{HeaderName, HeaderValue};
use keyrum_server::http::{Breakage, IncomingRequest, error_response};
use keyrum_server::metrics::{RequestMetrics, RequestTimer};
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::sigv4::SignatureClaim;
use keyrum_server::{ApiError, FeedRecorder, RequestFeed, iam, sts};
use keyrum_types::Region;
use tokio::time::Instant;

use super::{ApiFaults, ApiOperation, FAULT_HEADER, InjectedError, KeyAndCallerNames};

// Values for the `executed` argument of `ApiFaults::apply`.
const BEFORE_EXECUTION: bool = false;
const AFTER_EXECUTION: bool = true;

/// Logs a call and runs `execute`, unless a fault responds first. `names` is awaited only if a fault needs the key or
/// caller. A call that a fault fails is also added to `feed`, which lists only the responses of nodes otherwise.
pub(crate) async fn intercept(
    faults: &ApiFaults,
    (operation, region): (&'static OperationModel, Option<Region>),
    (request, claim): (&IncomingRequest, Option<&SignatureClaim<'_>>),
    (metrics, feed): (&RequestMetrics, Option<&RequestFeed>),
    names: impl Future<Output = KeyAndCallerNames>,
    execute: impl Future<Output = Response<Full<Bytes>>>,
) -> Response<Full<Bytes>> {
    let ticket = faults
        .log
        .begin(operation, region.as_ref(), &request.body, claim);
    // A request for an unknown Region gets its usual error.
    let response = match region.filter(|_| faults.has_active()) {
        Some(region) => {
            let (started_at, is_listed) = (Instant::now(), AtomicBool::new(false));
            let on_failure = |fault, error: &ApiError| {
                faults.log.set_fault(ticket, fault);
                // A silence ends with an error, which is not a second failure.
                if !is_listed.swap(true, Ordering::Relaxed)
                    && let Some(mut recorder) = FeedRecorder::begin(feed, operation, request)
                {
                    recorder.set_region(&region);
                    recorder.end_at_endpoint(request, error, Some(fault), started_at.elapsed());
                }
            };
            let call = FaultedCall {
                operation: operation.name,
                timer: RequestTimer::kms(operation),
                region: &region,
                request,
            };
            Box::pin(execute_with_faults(
                faults, on_failure, call, metrics, names, execute,
            ))
            .await
        }
        None => execute.await,
    };
    faults.log.end(ticket, &response);
    response
}

/// Runs `execute` for an STS or IAM request to `region`, unless a fault responds first.
pub(crate) async fn intercept_query(
    faults: &ApiFaults,
    request: &IncomingRequest,
    region: Option<Region>,
    metrics: &RequestMetrics,
    names: impl Future<Output = KeyAndCallerNames>,
    execute: impl Future<Output = Response<Full<Bytes>>>,
) -> Response<Full<Bytes>> {
    // A request for an unknown operation or Region gets its usual error.
    let (Some(operation), Some(region)) = (query_operation(request), &region) else {
        return execute.await;
    };
    let mut timer = RequestTimer::unknown();
    timer.set_operation(operation.name);
    let call = FaultedCall {
        operation: operation.name,
        timer,
        region,
        request,
    };
    execute_with_faults(faults, |_, _| (), call, metrics, names, execute).await
}

/// Returns the STS or IAM operation of a request in the Query protocol.
pub fn query_operation(request: &IncomingRequest) -> Option<&'static ApiOperation> {
    let operation = ApiOperation::named(&sts::parameter(&request.parts, &request.body, "Action")?)?;
    let is_iam = iam::is_iam_request(&request.parts, &request.body);
    (operation.service == if is_iam { "iam" } else { "sts" }).then_some(operation)
}

/// A call that active faults may match.
struct FaultedCall<'c> {
    operation: &'static str,
    timer: RequestTimer,
    region: &'c Region,
    request: &'c IncomingRequest,
}

/// Applies the faults that act before execution, then executes the request, and then applies those that act after it.
/// `on_failure` receives the number and the error of a fault that fails the request.
async fn execute_with_faults(
    faults: &ApiFaults,
    on_failure: impl Fn(u64, &ApiError),
    FaultedCall {
        operation,
        mut timer,
        region,
        request,
    }: FaultedCall<'_>,
    metrics: &RequestMetrics,
    names: impl Future<Output = KeyAndCallerNames>,
    execute: impl Future<Output = Response<Full<Bytes>>>,
) -> Response<Full<Bytes>> {
    timer.set_region(region);
    let names = if faults.needs_names(operation, region) {
        names.await
    } else {
        KeyAndCallerNames::default()
    };
    // A fault that withholds the response is logged at once, because the client may disconnect while it waits.
    let on_silence = |fault| on_failure(fault, &ApiError::server("NoResponse", ""));
    if let Some(injected) = faults
        .apply(operation, region, &names, BEFORE_EXECUTION, on_silence)
        .await
    {
        metrics.record(&timer, Some(injected.error.code));
        metrics.faulted(&timer, injected.error.code);
        on_failure(injected.number, &injected.error);
        return injected.respond(request, None);
    }
    let response = execute.await;
    // A failed request changed nothing, so the faults that act after a change do not apply.
    if !response.status().is_success() {
        return response;
    }
    match faults
        .apply(operation, region, &names, AFTER_EXECUTION, on_silence)
        .await
    {
        Some(injected) => {
            metrics.faulted(&timer, injected.error.code);
            on_failure(injected.number, &injected.error);
            injected.respond(request, Some(response))
        }
        None => response,
    }
}

impl InjectedError {
    /// Returns the injected response, in the protocol of `request`. `real_response` is set if the request was executed.
    pub fn respond(
        &self,
        request: &IncomingRequest,
        real_response: Option<Response<Full<Bytes>>>,
    ) -> Response<Full<Bytes>> {
        let IncomingRequest {
            parts, body, id, ..
        } = request;
        let mut response = if parts.headers.contains_key("x-amz-target") {
            error_response(&self.error)
        } else if iam::is_iam_request(parts, body) {
            iam::error_response(&self.error, *id)
        } else {
            sts::error_response(
                &self.error,
                *id,
                sts::Format::from_accept_header(&parts.headers),
            )
        };
        if let Some(real_response) =
            real_response.filter(|_| self.breakage == Some(Breakage::Truncate))
        {
            *response.status_mut() = real_response.status();
            *response.body_mut() = real_response.into_body();
        }
        let number = HeaderValue::from(self.number);
        response
            .headers_mut()
            .insert(HeaderName::from_static(FAULT_HEADER), number);
        let extensions = response.extensions_mut();
        extensions.insert(super::call_log::Injected {
            fault: self.number,
            error: self.error.code,
        });
        if let Some(breakage) = self.breakage {
            extensions.insert(breakage);
        }
        response
    }
}
