//! Serves STS requests, each in the Region that it is signed for.

use std::ops::ControlFlow;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use keyrum_consensus::ReadMode;
use keyrum_server::audit::QueryCall;
use keyrum_server::metrics::{RequestMetrics, RequestTimer};
use keyrum_server::sts::{self, Request};
use keyrum_server::{ApiError, ApiRequest};
use keyrum_service::{Applicant, AssumeRoleInput};

use super::LocalNodes;
use crate::failover::Attempt;
use crate::local_regions::ChosenNode;
use crate::{console, unsupported_services};

impl LocalNodes {
    /// Executes an STS request and returns the HTTP response. Records the request in the metrics.
    pub(super) async fn respond_to_sts(
        &self,
        request: &ApiRequest<'_>,
        metrics: &RequestMetrics,
    ) -> Response<Full<Bytes>> {
        let format = sts::Format::from_accept_header(&request.http.parts.headers);
        let mut timer = RequestTimer::unknown();
        let result = self.execute_sts(request, &mut timer).await;
        metrics.record(&timer, result.as_ref().err().map(|error| error.code));
        match result {
            Ok(response) => sts::http_response(&response, request.http.id, format),
            Err(error) => {
                if let Some(upstream) = &self.upstream
                    && let Some(response) = upstream.session_token(request.http, &error).await
                {
                    return response;
                }
                let error = unsupported_services::clarify_invalid_action(&request.http.parts, error);
                sts::error_response(&error, request.http.id, format)
            }
        }
    }

    /// Chooses a node and executes an STS request on it, failing over to another node if necessary.
    async fn execute_sts(
        &self,
        request: &ApiRequest<'_>,
        timer: &mut RequestTimer,
    ) -> Result<sts::StsResponse, ApiError> {
        let parse = || sts::parse(&request.http.parts, &request.http.body)?.limited_to(self.settings.credentials);
        let mut action = parse()?;
        timer.set_operation(action.name());

        let mode = self.settings.consistency;
        let any_node = mode > ReadMode::Lease;
        let chosen = self.choose_node(request, any_node).await?;
        timer.set_region(&chosen.region);

        let (upstream_access_key, is_known_upstream) = match (action.role_session(), &self.upstream) {
            (Some(input), Some(upstream))
                if !console::is_for_console(&request.http.parts)
                    && !matches!(input.applicant, Applicant::TrustedService(_)) =>
            {
                (upstream.session_access_key(request.http).await, upstream.has_role(request.http).await)
            }
            _ => (None, false),
        };

        let client_time_left = None;
        let mut attempt = Attempt::first(chosen, !request.is_write(), client_time_left);
        loop {
            if let Some(input) = action.role_session() {
                input.access_key.clone_from(&upstream_access_key);
                input.is_known_upstream = is_known_upstream;
            }
            let work = self.execute_sts_on_node(&attempt.chosen, action, request);
            match attempt.run(&self.regions, work).await {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(next) => attempt = next,
            }
            // The failed attempt consumed the action.
            action = parse()?;
        }
    }

    /// Executes an STS request on one node.
    async fn execute_sts_on_node(
        &self,
        chosen: &ChosenNode,
        mut action: Request,
        request: &ApiRequest<'_>,
    ) -> Result<sts::StsResponse, ApiError> {
        chosen.cross_link_to_node(request.http).await?;
        let mut context = self.authenticate(request, chosen, self.settings.consistency).await?.context;
        // Creating a session is part of a test's set-up, which no lag or propagation delay may fail.
        if let Request::AssumeRole(AssumeRoleInput { applicant: Applicant::TrustedService(_), .. }) = action {
            context.mode = ReadMode::Linearizable;
        }

        let node = &chosen.node;
        let audit_request = action.for_audit();
        let role = action.role_session().and_then(|input| input.role_arn.clone());
        let result = match action {
            Request::GetCallerIdentity => node.get_caller_identity(&context).await.map(sts::StsResponse::Identity),
            Request::AssumeRole(input) => node.assume_role(&context, input).await.map(sts::StsResponse::Role),
            Request::AssumeRoleWithWebIdentity(input, identity) => {
                node.assume_role(&context, input).await.map(|role| sts::StsResponse::WebRole(role, identity))
            }
            Request::GetSessionToken(input) => {
                node.get_session_token(&context, input).await.map(sts::StsResponse::Session)
            }
        };

        if let Some(audit) = &chosen.audit {
            let audit_response = result.as_ref().map(sts::StsResponse::for_audit).unwrap_or_default();
            let (action, parameters) = &audit_request;
            let call = QueryCall {
                service: request.service.name(),
                read_only: !request.is_write(),
                action,
                role: role.as_deref().filter(|_| result.is_ok()),
                request: request.http,
                context: &context,
                parameters,
                response: &audit_response,
                error: result.as_ref().err(),
            };
            audit.query(call).await?;
        }

        // For injected network faults, an STS response counts as empty.
        let length = 0;
        chosen.cross_link_to_client(request.http, length, request.is_write()).await?;
        result
    }
}
