//! Serves the Resource Groups Tagging API, in the Region that a request is signed for.
//!
//! A change writes its keys concurrently, each through KMS's own TagResource or UntagResource. Each key is thus
//! authorized by the log, counted against KMS's quota, and recorded in the audit trail. A client error fails only its
//! key. A server error fails the request, because a client retries a request but not a failed key.

use std::ops::ControlFlow;

use futures_util::future::join_all;
use keyrum_consensus::ReadMode;
use keyrum_server::audit::QueryCall;
use keyrum_server::metrics::{RequestMetrics, RequestTimer};
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::protocol::validate;
use keyrum_server::tagging::{self, Change, Request, Search};
use keyrum_server::{ApiAction, ApiError, ApiRequest};
use keyrum_types::TaggingOperation;
use tokio::time::Instant;

use super::LocalNodes;
use super::authentication::Authenticated;
use super::kms::{by_deadline, read_mode};
use crate::executor::HttpResponse;
use crate::failover::Attempt;
use crate::local_regions::ChosenNode;
use crate::request_headers::time_left;

impl LocalNodes {
    /// Executes a request of the tagging API and returns the HTTP response. Records the request in the metrics.
    pub(super) async fn respond_to_tagging(
        &self,
        operation: TaggingOperation,
        request: &ApiRequest<'_>,
        metrics: &RequestMetrics,
    ) -> HttpResponse {
        let mut timer = RequestTimer::of(ApiAction::Tagging(operation));
        let result = self.execute_tagging(operation, request, &mut timer).await.map_err(tagging::own_error);
        metrics.record(&timer, result.as_ref().err().map(|error| error.code));
        match result {
            Ok(body) => request.response(body),
            Err(error) => request.error_response(&error),
        }
    }

    /// Chooses a node and executes the request on it. A search fails over to another node if necessary.
    async fn execute_tagging(
        &self,
        operation: TaggingOperation,
        request: &ApiRequest<'_>,
        timer: &mut RequestTimer,
    ) -> Result<Vec<u8>, ApiError> {
        let headers = &request.http.parts.headers;
        let mode = read_mode(headers, &self.settings)?;
        let any_node = !operation.is_write() && mode > ReadMode::Lease;
        let chosen = self.choose_node(request, any_node).await?;
        timer.set_region(&chosen.region);

        let client_time_left = time_left(headers)?;
        let client_deadline = client_time_left.map(|left| Instant::now() + left);
        let mut attempt = Attempt::first(chosen, !operation.is_write(), client_time_left);
        loop {
            let work = self.execute_tagging_on_node(operation, request, &attempt.chosen, mode);
            let work = by_deadline(attempt.shortened_deadline().or(client_deadline), Box::pin(work));
            match attempt.run(&self.regions, work).await {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(next) => attempt = next,
            }
        }
    }

    async fn execute_tagging_on_node(
        &self,
        operation: TaggingOperation,
        request: &ApiRequest<'_>,
        chosen: &ChosenNode,
        mode: ReadMode,
    ) -> Result<Vec<u8>, ApiError> {
        chosen.cross_link_to_node(request.http).await?;
        let authenticated = self.authenticate(request, chosen, mode).await?;
        let parsed = Request::parse(operation, request);

        let mut call =
            TaggingCall { nodes: self, request, chosen, authenticated, is_permitted: false, keys_written: 0 };
        let (result, parameters) = match &parsed {
            Ok(Request::Search(search)) => (call.search(search).await, Vec::new()),
            Ok(Request::Change(change)) => (call.change(change).await, change.for_audit()),
            Err(error) => (Err(error.clone()), Vec::new()),
        };
        let result = result.map_err(tagging::own_error);

        // The record of an invalid request has no message, which would repeat unvalidated input.
        let invalid = parsed.as_ref().err().map(|error| ApiError::client(error.code, ""));
        let recorded = call.record(operation, &parameters, invalid.as_ref().or(result.as_ref().err())).await;
        let result = result.and_then(|body| recorded.map(|()| body));
        let result = result.map_err(|error| Change::interrupted(error, call.keys_written));

        let length = result.as_ref().map_or(0, Vec::len);
        chosen.cross_link_to_client(request.http, length, operation.is_write()).await?;
        result
    }
}

/// An authenticated request on one node. Each key's write has a clone, in which it can replace a stale caller.
#[derive(Clone)]
struct TaggingCall<'c> {
    nodes: &'c LocalNodes,
    request: &'c ApiRequest<'c>,
    chosen: &'c ChosenNode,
    authenticated: Authenticated,
    /// Whether the current caller has been found to have the `tag:` permission of a change.
    is_permitted: bool,
    keys_written: usize,
}

impl TaggingCall<'_> {
    async fn search(&mut self, search: &Search) -> Result<Vec<u8>, ApiError> {
        loop {
            let mut result = self.chosen.node.search_tags(&self.authenticated.context, search).await;
            if !self.must_repeat(&mut result).await {
                return result;
            }
        }
    }

    async fn change(&mut self, change: &Change) -> Result<Vec<u8>, ApiError> {
        change.check_region(&self.chosen.region)?;
        self.permit(change).await?;

        let writes = change.arns().iter().map(|arn| self.clone().write_key(change, arn));
        let results = join_all(writes).await;
        self.keys_written = results.iter().filter(|result| result.is_ok()).count();

        let failures =
            change.arns().iter().zip(results).filter_map(|(arn, result)| Some((arn.as_str(), result.err()?)));
        let failures = Vec::from_iter(failures);
        // An unknown outcome takes precedence, because another server error may say that nothing was changed.
        let server_errors = failures.iter().map(|(_, error)| error).filter(|error| error.status >= 500);
        match server_errors.max_by_key(|error| error.outcome_unknown) {
            Some(error) => Err(error.clone()),
            None => Ok(Change::response(&failures)),
        }
    }

    /// Checks the `tag:` permission, unless the current caller has passed that check.
    async fn permit(&mut self, change: &Change) -> Result<(), ApiError> {
        while !self.is_permitted {
            let mut result = self.chosen.node.permit_tagging(&self.authenticated.context, change.operation()).await;
            if !self.must_repeat(&mut result).await {
                result?;
                self.is_permitted = true;
            }
        }
        Ok(())
    }

    /// Executes the KMS request for one key. If it finds the caller stale, only this key is repeated, so that the
    /// response still reports what happened to the others.
    async fn write_key(mut self, change: &Change, arn: &str) -> Result<(), ApiError> {
        let (operation, body) = change.kms_request(arn)?;
        let operation = OperationModel::of(operation);
        let (chosen, http) = (self.chosen, self.request.http);
        let mut audit_record = chosen.audit.as_ref().map(|audit| audit.begin(operation, http)).transpose()?;

        let result = loop {
            if let Err(denial) = self.permit(change).await {
                break Err(denial);
            }
            let input = validate::check(operation, &body)?;
            if let Some(audit_record) = &mut audit_record {
                audit_record.validated(&input, &mut self.authenticated.context);
            }

            let mut result = chosen.node.call(operation, &self.authenticated.context, input).await;
            if !self.must_repeat(&mut result).await {
                break result;
            }
        };

        match &mut audit_record {
            Some(audit_record) => audit_record.end(&self.authenticated.context, result).await.map(drop),
            None => result.map(drop),
        }
    }

    /// Returns whether a step has found its caller stale, and must run again with the new one.
    async fn must_repeat<T>(&mut self, result: &mut Result<T, ApiError>) -> bool {
        let has_new_caller = self.nodes.must_repeat(self.request, self.chosen, &mut self.authenticated, result).await;
        if has_new_caller {
            self.is_permitted = false;
        }
        has_new_caller
    }

    /// Writes the audit record of the request itself.
    async fn record(
        &self,
        operation: TaggingOperation,
        parameters: &[u8],
        error: Option<&ApiError>,
    ) -> Result<(), ApiError> {
        let Some(audit) = &self.chosen.audit else {
            return Ok(());
        };
        let call = QueryCall {
            service: self.request.service.name(),
            read_only: !operation.is_write(),
            action: operation.name(),
            role: None,
            request: self.request.http,
            context: &self.authenticated.context,
            parameters,
            response: &[],
            error,
        };
        audit.query(call).await
    }
}
