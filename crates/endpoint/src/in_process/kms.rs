//! Serves KMS requests. Each ends in a [`CallOutcome`], from which the audit record, the metrics, the span, the feed and
//! the call log take what they need.

use std::future::ready;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;

use hyper::HeaderMap;
use keyrum_consensus::ReadMode;
use keyrum_runtime::{BoxFuture, Span, with_request_deadline};
use keyrum_server::audit::AuditedCall;
use keyrum_server::decision::{CallFacts, DECISION_HEADER, Detail, FailureContext};
use keyrum_server::explain::rerun::SavedCaller;
use keyrum_server::explain::{DeniedCall, ExplainedDenial};
use keyrum_server::metrics::RequestTimer;
use keyrum_server::protocol::fields::Fields;
use keyrum_server::protocol::json::{Members, Value};
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::protocol::validate;
use keyrum_server::{AcceptedCredentials, ApiAction, ApiError, ApiRequest, CallOutcome};
use keyrum_service::{CallTrace, RequestContext};
use keyrum_types::{Operation, Region};
use tokio::time::Instant;

use super::authentication::Authenticated;
use super::{EndpointSettings, LocalNodes, requested_region};
use crate::call_log::BegunCall;
use crate::executor::{Monitors, Reply};
use crate::failover::Attempt;
use crate::local_regions::{ChosenNode, allows_any_node};
use crate::request_headers::{CONSISTENCY_HEADER, call_number, parse_read_mode, request_span, time_left};

/// The request members that can have an alias, in order of precedence.
const ALIAS_MEMBERS: [&str; 3] = ["KeyId", "SourceKeyId", "AliasName"];

/// A KMS request in progress, across all of its attempts.
struct KmsCall<'c> {
    request: &'c ApiRequest<'c>,
    operation: &'static OperationModel,
    /// The body as the call log has parsed it, until the first validation consumes it.
    members: Option<Members<'c>>,
    span: Span,
    /// How much of the node's decision the call log or the sender needs.
    detail: Option<Detail>,
    /// Whether the feed lists the call.
    is_listed: bool,
    /// The explanation for the feed, if the last attempt was denied.
    explanation: Option<BoxFuture<'static, ExplainedDenial>>,
}

/// An attempt that a node has accepted.
struct Admitted<'a> {
    authenticated: Authenticated,
    /// The deadline that remains after a failover, or else the client's.
    deadline: Option<Instant>,
    audit_record: Option<Box<dyn AuditedCall + 'a>>,
}

impl<'c> KmsCall<'c> {
    /// Validates the request's members. An operation consumes them, so each run needs its own.
    fn validate(&mut self, chosen: &ChosenNode) -> Result<Fields<'c>, ApiError> {
        let members = match self.members.take() {
            Some(members) => members,
            None => self.request.members()?,
        };
        validate::check_members(self.operation, members, self.request.protocol, chosen.node.has_custom_tags())
    }

    /// Returns what the node has found out about the call, and prepares the explanation of a denial.
    async fn collect_facts(
        &mut self,
        chosen: &ChosenNode,
        authenticated: &Authenticated,
        trace: CallTrace,
        error: Option<&ApiError>,
        deadline: Option<Instant>,
    ) -> CallFacts {
        let context = &authenticated.context;
        let resolve = |name: &str| chosen.node.resolve_key(context, name);
        let mut facts = CallFacts::new(self.operation, self.request, &context.caller, &trace, resolve);
        if authenticated.role_from_url {
            facts.rare_mut().role_from_url = true;
        }
        let Some(error) = error else {
            return facts;
        };

        let is_full = self.detail == Some(Detail::Full);
        if is_full && let Some(caller) = SavedCaller::of(&context.caller) {
            let index = trace.rejected_entry().unwrap_or_else(|| chosen.node.state_index());
            facts.rare_mut().failure = Some(Box::new(FailureContext { index, caller }));
        }

        if error.code == "AccessDeniedException" {
            let mut explanation = chosen.node.explain(DeniedCall {
                operation: self.operation,
                caller: context.caller.clone(),
                body: self.request.json_body(),
                error: error.clone(),
                trace,
            });
            // Otherwise only the feed needs it, and the response does not wait.
            if is_full {
                let explained = by_deadline(deadline, explanation).await;
                facts.key = facts.key.or(explained.key);
                facts.rare_mut().denial = Some(explained.denial.clone());
                explanation = Box::pin(ready(explained));
            }
            self.explanation = Some(explanation);
        }
        facts
    }
}

impl LocalNodes {
    /// Executes a KMS request, and passes its outcome to the metrics, the span, the feed and the sender.
    pub(super) async fn respond_to_kms<'r>(
        &self,
        operation: &'static OperationModel,
        request: &ApiRequest<'r>,
        logged: Option<BegunCall<'r>>,
        monitors: &Monitors,
    ) -> Reply {
        let mut timer = RequestTimer::kms(operation);
        let feed = monitors.feed_for(request);
        let asked_detail = self.asked_detail(request);
        let number = logged.as_ref().map(|call| call.ticket.number);
        let mut call = KmsCall {
            request,
            operation,
            members: logged.and_then(|call| call.members),
            span: request_span(operation.name, operation, request.http),
            detail: if number.is_some() { Some(Detail::Full) } else { asked_detail },
            is_listed: feed.is_some(),
            explanation: None,
        };

        let outcome = self.execute_kms(&mut call).await;

        if let Some(region) = &outcome.region {
            timer.set_region(region);
            call.span.set_attribute("cloud.region", region.as_str());
        }
        if let Some(error) = outcome.error() {
            call.span.record_error(error.code, error.status >= 500);
        }
        let duration = monitors.metrics.record(&timer, outcome.error().map(|error| error.code));
        if let Some(feed) = feed {
            feed.add(request, number.or_else(|| call_number(request.http)), &outcome, duration, call.explanation);
        }
        self.reply(request, outcome, asked_detail.is_some())
    }

    /// Returns how much of the decision a request's sender, which is another process, asks for and may have.
    fn asked_detail(&self, request: &ApiRequest<'_>) -> Option<Detail> {
        match self.settings.credentials {
            _ if !self.settings.is_test_cluster => None,
            _ if request.http.client.is_logged_by_proxy => Some(Detail::Full),
            AcceptedCredentials::Any => Detail::asked_in(&request.http.parts.headers),
            AcceptedCredentials::Declared => None,
        }
    }

    /// Converts an outcome to the response, which has the node's decision in a header if `sends_decision`.
    fn reply(&self, request: &ApiRequest<'_>, outcome: CallOutcome, sends_decision: bool) -> Reply {
        let CallOutcome { region, result, facts, .. } = outcome;
        let mut response = match result {
            Ok(body) => request.response(body),
            Err(error) => request.error_response(&self.explain(error)),
        };
        if sends_decision && let (Some(region), Some(facts)) = (&region, &facts) {
            response.headers_mut().insert(&DECISION_HEADER, facts.encode(region));
        }
        Reply { response, facts }
    }

    /// Chooses a node and executes a KMS request on it. A read fails over to another node if necessary.
    async fn execute_kms(&self, call: &mut KmsCall<'_>) -> CallOutcome {
        let request = call.request;
        if let Err(error) = request.checked_claim() {
            return CallOutcome::new(None, Err(error));
        }
        let unserved =
            |error: ApiError| CallOutcome::new(self.regions.find_region(requested_region(request)), Err(error));
        let headers = &request.http.parts.headers;
        let mode = match read_mode(headers, &self.settings) {
            Ok(mode) => mode,
            Err(error) => return unserved(error),
        };
        let chosen = match self.choose_node(request, allows_any_node(call.operation, mode)).await {
            Ok(chosen) => chosen,
            Err(error) => return unserved(error),
        };

        let mut attempt = Attempt::first(chosen, !request.is_write(), time_left(headers).ok().flatten());
        loop {
            let next = {
                // Passing the future itself would copy it, and double the size of every request's own future.
                let work = pin!(self.execute_kms_on_node(&attempt, call, mode));
                attempt.run(&self.regions, work).await
            };
            match next {
                ControlFlow::Break(outcome) => return outcome,
                ControlFlow::Continue(next) => attempt = next,
            }
        }
    }

    /// Executes a KMS request on one node.
    async fn execute_kms_on_node(&self, attempt: &Attempt, call: &mut KmsCall<'_>, mode: ReadMode) -> CallOutcome {
        let chosen = &attempt.chosen;
        call.explanation = None;
        let mut admitted = match self.admit(attempt, call.operation, call.request, mode).await {
            Ok(admitted) => admitted,
            Err(error) => return CallOutcome::new(Some(chosen.region.clone()), Err(error)),
        };
        let deadline = admitted.deadline;

        let mut trace = (call.detail.is_some() || call.is_listed).then(CallTrace::default);
        let mut outcome = {
            let work = pin!(self.run_until_caller_is_current(chosen, call, &mut admitted));
            let work = pin!(by_deadline(deadline, work));
            match &mut trace {
                Some(trace) => trace.observe(work).await,
                None => work.await,
            }
        };

        if let Some(audit_record) = &mut admitted.audit_record
            && let Err(error) = audit_record.end(&admitted.authenticated.context, &outcome).await
        {
            outcome.result = Err(error);
        }
        if let Some(trace) = trace {
            let facts = call.collect_facts(chosen, &admitted.authenticated, trace, outcome.error(), deadline).await;
            outcome.facts = Some(Arc::new(facts));
        }

        let length = outcome.result.as_ref().map_or(0, Vec::len);
        if let Err(error) = chosen.cross_link_to_client(call.request.http, length, call.request.is_write()).await {
            outcome.result = Err(error);
        }
        outcome
    }

    /// Takes a request through any network fault to its node, authenticates the caller, and starts the audit record.
    async fn admit<'a>(
        &self,
        attempt: &'a Attempt,
        operation: &'static OperationModel,
        request: &'a ApiRequest<'a>,
        mode: ReadMode,
    ) -> Result<Admitted<'a>, ApiError> {
        let chosen = &attempt.chosen;
        chosen.cross_link_to_node(request.http).await?;
        let authenticated = self.authenticate(request, chosen, mode).await?;

        let client_deadline = time_left(&request.http.parts.headers)?.map(|left| Instant::now() + left);
        let audit_record = chosen.audit.as_ref().map(|audit| audit.begin(operation, request.http)).transpose()?;
        Ok(Admitted { authenticated, deadline: attempt.shortened_deadline().or(client_deadline), audit_record })
    }

    /// Validates the input and runs the operation, again if that has found its caller stale.
    async fn run_until_caller_is_current(
        &self,
        chosen: &ChosenNode,
        call: &mut KmsCall<'_>,
        admitted: &mut Admitted<'_>,
    ) -> CallOutcome {
        let region = Some(chosen.region.clone());
        loop {
            let fields = match call.validate(chosen) {
                Ok(fields) => fields,
                Err(error) => return CallOutcome { has_invalid_input: true, ..CallOutcome::new(region, Err(error)) },
            };
            let alias = if call.is_listed { alias_in(&fields) } else { None };
            if let Some(audit_record) = &mut admitted.audit_record {
                audit_record.validated(&fields, &mut admitted.authenticated.context);
            }

            let context = &admitted.authenticated.context;
            let mut result = match self.prepare_operation(chosen, call, context).await {
                Ok(()) => call.span.in_scope(chosen.node.call(call.operation, context, fields)).await,
                Err(error) => Err(error),
            };
            if !self.must_repeat(call.request, chosen, &mut admitted.authenticated, &mut result).await {
                return CallOutcome { alias, ..CallOutcome::new(region, result) };
            }
        }
    }

    /// Does what must precede a write for the tagging API, or a ReplicateKey.
    async fn prepare_operation(
        &self,
        chosen: &ChosenNode,
        call: &mut KmsCall<'_>,
        context: &RequestContext,
    ) -> Result<(), ApiError> {
        // The caller may have lost its `tag:` permission since the tagging API checked it.
        if let Some(ApiAction::Tagging(origin)) = call.request.origin.and_then(|origin| origin.action) {
            return chosen.node.permit_tagging(context, origin).await;
        }
        if call.operation.id == Operation::ReplicateKey {
            let fields = call.validate(chosen)?;
            return Box::pin(self.start_replica_region(chosen, call.operation, context, fields)).await;
        }
        Ok(())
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

/// Returns the alias that a request names.
fn alias_in(fields: &Fields<'_>) -> Option<String> {
    match ALIAS_MEMBERS.iter().find_map(|member| fields.get(member))? {
        Value::Text(name) if name.contains("alias/") => Some(name.to_string()),
        _ => None,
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
