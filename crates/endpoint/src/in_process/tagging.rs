//! Serves the Resource Groups Tagging API, in the Region that a request is signed for.
//!
//! [`crate::tag_writes`] describes how a change writes its keys.

use std::ops::ControlFlow;

use futures_util::future::join_all;
use keyrum_consensus::ReadMode;
use keyrum_server::audit::QueryCall;
use keyrum_server::metrics::RequestTimer;
use keyrum_server::paths::RESOLVE_NAMES_HEADER;
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::tagging::{self, Change, Request, Search};
use keyrum_server::{ApiAction, ApiError, ApiRequest};
use keyrum_types::TaggingOperation;
use tokio::time::Instant;

use super::LocalNodes;
use super::authentication::Authenticated;
use super::kms::{by_deadline, read_mode};
use crate::executor::{HttpResponse, Monitors};
use crate::failover::Attempt;
use crate::local_regions::ChosenNode;
use crate::request_headers::time_left;
use crate::tag_writes::{KeyWrite, Outcome, Step, change_of, result_of};

impl LocalNodes {
    /// Executes a request of the tagging API and returns the HTTP response. Records the request in the metrics.
    pub(super) async fn respond_to_tagging(
        &self,
        operation: TaggingOperation,
        request: &ApiRequest<'_>,
        monitors: &Monitors,
    ) -> HttpResponse {
        let mut timer = RequestTimer::of(ApiAction::Tagging(operation));
        let result = self.execute_tagging(operation, request, monitors, &mut timer).await.map_err(tagging::own_error);
        monitors.metrics.record(&timer, result.as_ref().err().map(|error| error.code));
        match result {
            Ok(body) => request.response(body),
            Err(error) => request.error_response(&error),
        }
    }

    /// Executes one step of a change for a test cluster's endpoint.
    pub(super) async fn respond_to_tagging_step(
        &self,
        step: Step,
        request: &ApiRequest<'_>,
        monitors: &Monitors,
    ) -> HttpResponse {
        let Some(change) = change_of(request) else {
            return request.error_response(&ApiError::unknown_operation());
        };
        let http = step.with_request_id(request.http);
        let origin = ApiRequest::rpc(&http, ApiAction::Tagging(change.operation()), request.protocol);

        let Some(index) = step.key else {
            return Step::confirm(self.respond_to_tagging(change.operation(), &origin, monitors).await);
        };
        match KeyWrite::new(&change, index, &http) {
            Ok(write) if http.parts.headers.contains_key(RESOLVE_NAMES_HEADER) => {
                self.respond_with_names(&write.request(&origin)).await
            }
            Ok(write) => self.write_key(&write, &origin, monitors).await,
            Err(error) => request.error_response(&error),
        }
    }

    async fn write_key(&self, write: &KeyWrite, origin: &ApiRequest<'_>, monitors: &Monitors) -> HttpResponse {
        self.respond_to_kms(OperationModel::of(write.operation), &write.request(origin), None, monitors).await.response
    }

    /// Chooses a node and executes the request on it. A search fails over to another node if necessary.
    async fn execute_tagging(
        &self,
        operation: TaggingOperation,
        request: &ApiRequest<'_>,
        monitors: &Monitors,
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
            let work = self.execute_tagging_on_node(operation, request, monitors, &attempt.chosen, mode);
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
        monitors: &Monitors,
        chosen: &ChosenNode,
        mode: ReadMode,
    ) -> Result<Vec<u8>, ApiError> {
        chosen.cross_link_to_node(request.http).await?;
        let authenticated = self.authenticate(request, chosen, mode).await?;
        let parsed = Request::parse(operation, request);

        let mut call = TaggingCall { nodes: self, request, monitors, chosen, authenticated, keys_written: 0 };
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

/// An authenticated request on one node.
struct TaggingCall<'c> {
    nodes: &'c LocalNodes,
    request: &'c ApiRequest<'c>,
    monitors: &'c Monitors,
    chosen: &'c ChosenNode,
    authenticated: Authenticated,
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

        // The endpoint that has sent this step writes the keys itself.
        if Step::of(self.request).is_some() {
            return Ok(Change::response(&[]));
        }

        let (nodes, request, monitors) = (self.nodes, self.request, self.monitors);
        let writes = (0..change.arns().len()).map(|index| async move {
            let write = KeyWrite::new(change, index, request.http)?;
            result_of(&nodes.write_key(&write, request, monitors).await)
        });
        let outcome = Outcome::of(change, join_all(writes).await);
        self.keys_written = outcome.keys_written;
        outcome.body
    }

    /// Checks the `tag:` permission.
    async fn permit(&mut self, change: &Change) -> Result<(), ApiError> {
        loop {
            let mut result = self.chosen.node.permit_tagging(&self.authenticated.context, change.operation()).await;
            if !self.must_repeat(&mut result).await {
                return result;
            }
        }
    }

    /// Returns whether a step has found its caller stale, and must run again with the new one.
    async fn must_repeat<T>(&mut self, result: &mut Result<T, ApiError>) -> bool {
        self.nodes.must_repeat(self.request, self.chosen, &mut self.authenticated, result).await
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
