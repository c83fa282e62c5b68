//! Serves KMS requests, and records each in the metrics, the trace, the feed and the audit trail.

use std::future::ready;
use std::ops::ControlFlow;
use std::pin::pin;

use hyper::HeaderMap;
use hyper::header::HeaderValue;
use keyrum_consensus::ReadMode;
use keyrum_runtime::{Span, with_request_deadline};
use keyrum_server::decision::{CallFacts, DECISION_HEADER, Detail, FailureContext};
use keyrum_server::explain::DeniedCall;
use keyrum_server::explain::rerun::SavedCaller;
use keyrum_server::metrics::RequestTimer;
use keyrum_server::protocol::fields::Fields;
use keyrum_server::protocol::json::Value;
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::protocol::validate;
use keyrum_server::{AcceptedCredentials, ApiAction, ApiError, ApiRequest, FeedRecorder};
use keyrum_service::{CallTrace, RequestContext};
use keyrum_types::{Operation, Region};
use tokio::time::Instant;

use super::authentication::Authenticated;
use super::{EndpointSettings, LocalNodes};
use crate::console;
use crate::executor::{HttpResponse, Monitors};
use crate::failover::Attempt;
use crate::local_regions::{ChosenNode, allows_any_node};
use crate::request_headers::{CONSISTENCY_HEADER, parse_read_mode, request_span, time_left};

/// A KMS request in progress, across all of its attempts.
struct KmsCall<'c> {
    request: &'c ApiRequest<'c>,
    operation: &'static OperationModel,
    timer: RequestTimer,
    span: Span,
    recorder: Option<FeedRecorder>,
    /// How much of the node's decision the response must have.
    detail: Option<Detail>,
    /// The decision of the current attempt, once it has one.
    decision: Option<HeaderValue>,
}

impl KmsCall<'_> {
    /// Passes what a node has decided to the response and to the feed.
    async fn report(
        &mut self,
        chosen: &ChosenNode,
        Authenticated { context, role_from_url, .. }: Authenticated,
        trace: CallTrace,
        error: Option<&ApiError>,
        deadline: Option<Instant>,
    ) {
        let operation = self.operation;
        let request = self.request;
        let resolve = |name: &str| chosen.node.resolve_key(&context, name);
        let mut facts = CallFacts::new(operation, request, &trace, resolve);
        facts.role_from_url = role_from_url;

        let failure = match error {
            Some(_) if self.detail == Some(Detail::Full) => SavedCaller::of(&context.caller).map(|caller| {
                let index = trace.rejected_entry().unwrap_or_else(|| chosen.node.state_index());
                Box::new(FailureContext { index, caller })
            }),
            _ => None,
        };

        let denied = error.filter(|error| error.code == "AccessDeniedException");
        let mut explanation = denied.map(|error| {
            chosen.node.explain(DeniedCall {
                operation,
                caller: context.caller.clone(),
                body: request.json_body(),
                error: error.clone(),
                trace,
            })
        });
        let mut denial = None;
        if let Some(pending) = explanation.take_if(|_| self.detail == Some(Detail::Full)) {
            let explained = by_deadline(deadline, pending).await;
            facts.key = facts.key.or(explained.key);
            denial = Some(explained.denial.clone());
            explanation = Some(Box::pin(ready(explained)));
        }

        if self.detail.is_some() {
            self.decision = Some(facts.encode(&chosen.region, &context.caller, denial, failure));
        }
        if let Some(recorder) = &mut self.recorder {
            recorder.set_decision(request, context.caller, facts, explanation);
        }
    }
}

impl LocalNodes {
    /// Returns how much of the decision a request's sender asks for and may have.
    pub(super) fn asked_detail(&self, request: &ApiRequest<'_>) -> Option<Detail> {
        match self.settings.credentials {
            _ if !self.settings.is_test_cluster => None,
            _ if request.http.client.is_logged_by_proxy => Some(Detail::Full),
            AcceptedCredentials::Any => Detail::asked_in(&request.http.parts.headers),
            AcceptedCredentials::Declared => None,
        }
    }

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
            detail: if monitors.logs_calls { Some(Detail::Full) } else { self.asked_detail(request) },
            decision: None,
        };

        let result = self.execute_kms(&mut call).await;
        let error = result.as_ref().err();
        let duration = monitors.metrics.record(&call.timer, error.map(|error| error.code));
        if let Some(recorder) = call.recorder {
            recorder.end(error, duration);
        }

        let mut response = match result {
            Ok(body) => request.response(body),
            Err(error) => {
                call.span.record_error(error.code, error.status >= 500);
                request.error_response(&self.explain(error))
            }
        };
        if let Some(decision) = call.decision {
            response.headers_mut().insert(&DECISION_HEADER, decision);
        }
        response
    }

    /// Chooses a node and executes a KMS request on it. A read fails over to another node if necessary.
    async fn execute_kms(&self, call: &mut KmsCall<'_>) -> Result<Vec<u8>, ApiError> {
        let (request, headers) = (call.request, &call.request.http.parts.headers);
        request.checked_claim()?;
        let mode = read_mode(headers, &self.settings)?;
        let any_node = allows_any_node(call.operation, mode);
        let chosen = self.choose_node(request, any_node).await?;
        call.timer.set_region(&chosen.region);
        call.span.set_attribute("cloud.region", chosen.region.as_str());
        if let Some(recorder) = &mut call.recorder {
            recorder.set_region(&chosen.region);
        }
        let mut attempt = Attempt::first(chosen, !request.is_write(), time_left(headers).ok().flatten());
        loop {
            let outcome = {
                // Passing the future itself would copy it, and double the size of every request's own future.
                let work = pin!(self.execute_kms_on_node(&attempt, call, mode));
                attempt.run(&self.regions, work).await
            };
            match outcome {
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
        let request = call.request.http;
        let operation = call.operation;
        call.decision = None;
        let chosen = &attempt.chosen;

        // The `cross_link` methods apply injected network faults between the client and the node.
        chosen.cross_link_to_node(request).await?;

        // Authenticate the caller, start the audit record, and validate the input.
        let mut authenticated = self.authenticate(call.request, chosen, mode).await?;
        let client_time_left = time_left(&request.parts.headers)?;
        let audit = chosen.audit.as_ref();
        let mut audit_record = audit.map(|audit| audit.begin(operation, request)).transpose()?;
        let custom_tags = chosen.node.has_custom_tags();
        let validated_input = || validate::check_request(operation, call.request, custom_tags);
        let mut input = validated_input();

        // Execute the operation, by the deadline that remains after a failover or else by the client's deadline.
        let client_deadline = client_time_left.map(|left| Instant::now() + left);
        let deadline = attempt.shortened_deadline().or(client_deadline);
        let mut trace = (call.detail.is_some() || call.recorder.is_some()).then(CallTrace::default);
        let result = {
            let work = pin!(async {
                loop {
                    let fields = input?;
                    if let Some(audit_record) = &mut audit_record {
                        audit_record.validated(&fields, &mut authenticated.context);
                    }
                    if let Some(recorder) = &mut call.recorder {
                        recorder.mark_validated();
                    }

                    let context = &authenticated.context;
                    // The caller may have lost its `tag:` permission since the tagging API checked it.
                    let permitted = match call.request.origin.and_then(|origin| origin.action) {
                        Some(ApiAction::Tagging(origin)) => chosen.node.permit_tagging(context, origin).await,
                        _ if operation.id == Operation::ReplicateKey => {
                            Box::pin(self.start_replica_region(chosen, operation, context, validated_input()?)).await
                        }
                        _ => Ok(()),
                    };
                    let mut result = match permitted {
                        Ok(()) => call.span.in_scope(chosen.node.call(operation, context, fields)).await,
                        Err(error) => Err(error),
                    };
                    if !self.must_repeat(call.request, chosen, &mut authenticated, &mut result).await {
                        return result;
                    }
                    // The attempt has consumed the input.
                    input = validated_input();
                }
            });
            let work = pin!(by_deadline(deadline, work));
            match &mut trace {
                Some(trace) => trace.observe(work).await,
                None => work.await,
            }
        };

        let result = match &mut audit_record {
            Some(audit_record) => audit_record.end(&authenticated.context, result).await,
            None => result,
        };
        if let Some(trace) = trace {
            call.report(chosen, authenticated, trace, result.as_ref().err(), deadline).await;
        }

        let length = result.as_ref().map_or(0, Vec::len);
        chosen.cross_link_to_client(request, length, !operation.id.is_read_only()).await?;
        result
    }

    /// Lets the gate start the Region to which a request replicates a key. Returns the request's error instead, if the
    /// request would be rejected anyway.
    async fn start_replica_region(
        &self,
        chosen: &ChosenNode,
        operation: &'static OperationModel,
        context: &RequestContext,
        fields: Fields<'_>,
    ) -> Result<(), ApiError> {
        let Some(Value::Text(name)) = fields.get("ReplicaRegion") else { return Ok(()) };
        if !name.parse().is_ok_and(|to: Region| to.partition() == chosen.region.partition()) {
            return Ok(());
        }
        let Some(start) = self.gate.clone().and_then(|gate| gate.prepare(Some(name))) else { return Ok(()) };

        // The gate starts no Region that AWS lacks, and the error about such a name precedes the others.
        if Region::from_aws_name(name).is_some() {
            let dry_run = RequestContext { dry_run: true, ..context.clone() };
            if let Err(error) = chosen.node.call(operation, &dry_run, fields).await
                && error.code != "DryRunOperationException"
            {
                return Err(error);
            }
        }
        start.await.map_err(ApiError::dependency_timeout)
    }
}

/// Awaits work whose waits must end by the request's deadline, if it has one.
pub(super) async fn by_deadline<F: Future>(deadline: Option<Instant>, work: F) -> F::Output {
    match deadline {
        Some(deadline) => with_request_deadline(deadline, work).await,
        None => work.await,
    }
}

/// Returns the read mode that a request selects, or the default. Fails if the mode is unknown or weaker than allowed.
pub(super) fn read_mode(headers: &HeaderMap, settings: &EndpointSettings) -> Result<ReadMode, ApiError> {
    let Some(header) = headers.get(CONSISTENCY_HEADER) else {
        return Ok(settings.consistency);
    };
    let requested = parse_read_mode(header).ok_or_else(|| {
        ApiError::validation("The header x-keyrum-consistency must be linearizable, lease, local or eventual.")
    })?;
    if requested > settings.weakest_read_mode {
        let allowed = ReadMode::ALL.into_iter().filter(|mode| *mode <= settings.weakest_read_mode);
        let allowed: Vec<_> = allowed.map(ReadMode::name).collect();
        return Err(ApiError::validation(format!(
            "The header x-keyrum-consistency must be {} on this endpoint, because its weakest_reads setting does not \
             allow weaker read modes.",
            allowed.join(" or ")
        )));
    }
    Ok(requested)
}
