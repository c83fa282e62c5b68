//! Serves KMS requests, and records each in the metrics, the trace, the feed and the audit trail.

use std::ops::ControlFlow;

use hyper::HeaderMap;
use keyrum_consensus::ReadMode;
use keyrum_runtime::{Span, with_request_deadline};
use keyrum_server::http::{error_response, json_response};
use keyrum_server::metrics::RequestTimer;
use keyrum_server::protocol::json::Value;
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::protocol::validate;
use keyrum_server::{ApiError, ApiRequest, FeedRecorder};
use keyrum_types::{Operation, Region};
use tokio::time::Instant;

use super::{EndpointSettings, LocalNodes};
use crate::console;
use crate::executor::{HttpResponse, Monitors};
use crate::failover::Attempt;
use crate::local_regions::allows_any_node;
use crate::request_headers::{CONSISTENCY_HEADER, request_span, time_left};

/// A KMS request in progress, across all of its attempts.
struct KmsCall<'c> {
    request: &'c ApiRequest<'c>,
    operation: &'static OperationModel,
    timer: RequestTimer,
    span: Span,
    recorder: Option<FeedRecorder>,
}

impl LocalNodes {
    /// Executes a KMS request and returns the HTTP response.
    pub(super) async fn respond_to_kms(
        &self,
        operation: &'static OperationModel,
        request: &ApiRequest<'_>,
        monitors: &Monitors,
    ) -> HttpResponse {
        let is_listed = |_: &_| !console::is_page_read(operation, &request.http.parts);
        let feed = monitors.feed.as_ref().filter(is_listed);
        let mut call = KmsCall {
            request,
            operation,
            timer: RequestTimer::kms(operation),
            span: request_span(operation.name, operation, request.http),
            recorder: FeedRecorder::begin(feed, operation, request.http),
        };
        let result = self.execute_kms(&mut call).await;
        let error = result.as_ref().err();
        let duration = monitors
            .metrics
            .record(&call.timer, error.map(|error| error.code));
        if let Some(recorder) = call.recorder {
            recorder.end(error, duration);
        }
        match result {
            Ok(body) => json_response(body),
            Err(error) => {
                call.span.record_error(error.code, error.status >= 500);
                error_response(&error)
            }
        }
    }

    /// Chooses a node and executes a KMS request on it. A read fails over to another node if necessary.
    async fn execute_kms(&self, call: &mut KmsCall<'_>) -> Result<Vec<u8>, ApiError> {
        let (request, headers) = (call.request, &call.request.http.parts.headers);
        request.checked_claim()?;
        let mode = read_mode(headers, &self.settings)?;
        let any_node = allows_any_node(call.operation, mode);
        let chosen = self.choose_node(request, any_node).await?;
        call.timer.set_region(&chosen.region);
        call.span
            .set_attribute("cloud.region", chosen.region.as_str());
        if let Some(recorder) = &mut call.recorder {
            recorder.set_region(&chosen.region);
        }
        let mut attempt = Attempt::first(
            chosen,
            !request.is_write(),
            time_left(headers).ok().flatten(),
        );
        loop {
            let work = self.execute_kms_on_node(&attempt, call, mode);
            match attempt.run(&self.regions, work).await {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(next) => attempt = next,
            }
        }
    }

    /// Executes a KMS request on one node.
    async fn execute_kms_on_node(
        &self,
        attempt: &Attempt,
        call: &mut KmsCall<'_>,
        mode: ReadMode,
    ) -> Result<Vec<u8>, ApiError> {
        let (request, operation) = (call.request.http, call.operation);
        let (span, recorder) = (&call.span, &mut call.recorder);
        let chosen = &attempt.chosen;
        // The `cross_link` methods apply injected network faults between the client and the node.
        chosen.cross_link_to_node(request).await?;
        // Authenticate the caller, start the audit record, and validate the input.
        let mut context = self.authenticate(call.request, chosen, mode).await?;
        let client_time_left = time_left(&request.parts.headers)?;
        let audit = chosen.audit.as_ref();
        let mut audit_record = audit
            .map(|audit| audit.begin(operation, request))
            .transpose()?;
        let custom_tags = chosen.node.has_custom_tags();
        let mut input = validate::check_with_tags(operation, &request.body, custom_tags);
        // The replica's Region may not be running yet, so let the gate start it too.
        if let (Operation::ReplicateKey, Ok(fields)) = (operation.id, &input)
            && let Some(Value::Text(name)) = fields.get("ReplicaRegion")
            && name
                .parse()
                .is_ok_and(|to: Region| to.partition() == chosen.region.partition())
            && let Err(error) = self.wait_for_region(Some(name)).await
        {
            input = Err(error);
        }
        // Execute the operation, by the deadline that remains after a failover or else by the client's deadline.
        let result = match input {
            Ok(input) => {
                if let Some(audit_record) = &mut audit_record {
                    audit_record.validated(&input, &mut context);
                }
                if let Some(recorder) = recorder {
                    recorder.mark_validated(&mut context, audit_record.is_some());
                }
                let call = chosen.node.call(operation, &context, input);
                let call = span.in_scope(call);
                let client_deadline = client_time_left.map(|left| Instant::now() + left);
                match attempt.shortened_deadline().or(client_deadline) {
                    Some(deadline) => with_request_deadline(deadline, call).await,
                    None => call.await,
                }
            }
            Err(error) => Err(error),
        };
        // Record the result in the feed and in the audit trail.
        if let Some(recorder) = recorder {
            recorder.record_result(request, &context, &*chosen.node, &result);
        }
        let result = match &mut audit_record {
            Some(audit_record) => audit_record.end(&context, result).await,
            None => result,
        };
        if let Some(recorder) = recorder {
            recorder.set_caller(context.caller);
        }
        let length = result.as_ref().map_or(0, Vec::len);
        chosen
            .cross_link_to_client(request, length, !operation.id.is_read_only())
            .await?;
        result
    }
}

/// Returns the read mode that a request selects, or the default. Fails if the mode is unknown or weaker than allowed.
fn read_mode(headers: &HeaderMap, settings: &EndpointSettings) -> Result<ReadMode, ApiError> {
    let Some(header) = headers.get(CONSISTENCY_HEADER) else {
        return Ok(settings.consistency);
    };
    let requested = ReadMode::ALL
        .into_iter()
        .find(|mode| mode.name().as_bytes() == header.as_bytes());
    let requested = requested.ok_or_else(|| {
        ApiError::validation(
            "The header x-keyrum-consistency must be linearizable, lease, local or eventual.",
        )
    })?;
    if requested > settings.weakest_read_mode {
        let allowed = ReadMode::ALL
            .into_iter()
            .filter(|mode| *mode <= settings.weakest_read_mode);
        let allowed: Vec<_> = allowed.map(ReadMode::name).collect();
        return Err(ApiError::validation(format!(
            "The header x-keyrum-consistency must be {} on this endpoint, because its weakest_reads setting does not \
             allow weaker read modes.",
            allowed.join(" or ")
        )));
    }
    Ok(requested)
}
