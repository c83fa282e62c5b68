//! Serves STS requests, each in the Region that it is signed for.

use std::ops::ControlFlow;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use keyrum_consensus::ReadMode;
use keyrum_server::audit::QueryCall;
use keyrum_server::metrics::{RequestMetrics, RequestTimer};
use keyrum_server::sts::{self, Request};
use keyrum_server::{ApiError, ApiRequest, Backend};
use keyrum_service::{Applicant, AssumeRoleInput, RequestContext, undeclared_role_of};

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
                let error = unsupported_services::clarify_invalid_action(&request.http.parts, self.explain(error));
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
        let mut action = sts::parse(&request.http.parts, &request.http.body)?.limited_to(self.settings.credentials)?;
        timer.set_operation(action.name());

        let mode = self.settings.consistency;
        let any_node = mode > ReadMode::Lease;
        let chosen = self.choose_node(request, any_node).await?;
        timer.set_region(&chosen.region);

        if let (Some(input), Some(upstream)) = (action.role_session(), &self.upstream)
            && !console::is_for_console(&request.http.parts)
            && !matches!(input.applicant, Applicant::TrustedService(_))
        {
            input.access_key = upstream.session_access_key(request.http).await;
            input.is_known_upstream = upstream.has_role(request.http).await;
        }

        let client_time_left = None;
        let mut attempt = Attempt::first(chosen, !request.is_write(), client_time_left);
        loop {
            let work = self.execute_sts_on_node(&attempt.chosen, action.clone(), request);
            match attempt.run(&self.regions, work).await {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(next) => attempt = next,
            }
        }
    }

    /// Withholds the session of an undeclared role, if the upstream has that role in another account.
    fn check_session(&self, response: sts::StsResponse) -> Result<sts::StsResponse, ApiError> {
        if let (Some(upstream), sts::StsResponse::Role(role) | sts::StsResponse::WebRole(role, _)) =
            (&self.upstream, &response)
            && let Some(arn) = undeclared_role_of(&role.credentials.token)
        {
            upstream.check_undeclared_role(&arn)?;
        }
        Ok(response)
    }

    /// Executes an STS request on one node.
    async fn execute_sts_on_node(
        &self,
        chosen: &ChosenNode,
        mut action: Request,
        request: &ApiRequest<'_>,
    ) -> Result<sts::StsResponse, ApiError> {
        chosen.cross_link_to_node(request.http).await?;
        let mut authenticated = self.authenticate(request, chosen, self.settings.consistency).await?;
        // Creating a session is part of a test's set-up, which no lag or propagation delay may fail.
        if let Request::AssumeRole(AssumeRoleInput { applicant: Applicant::TrustedService(_), .. }) = action {
            authenticated.context.mode = ReadMode::Linearizable;
        }

        let audit_request = action.for_audit();
        let role = action.role_session().and_then(|input| input.role_arn.clone());
        let result = loop {
            let mut result = call(&*chosen.node, &authenticated.context, action.clone()).await;
            if !self.must_repeat(request, chosen, &mut authenticated, &mut result).await {
                break result.and_then(|response| self.check_session(response));
            }
        };

        if let Some(audit) = &chosen.audit {
            let audit_response = result.as_ref().map_or_default(sts::StsResponse::for_audit);
            let (action, parameters) = &audit_request;
            let call = QueryCall {
                service: request.service.name(),
                read_only: !request.is_write(),
                action,
                role: if result.is_ok() { role.as_deref() } else { None },
                request: request.http,
                context: &authenticated.context,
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

async fn call(node: &dyn Backend, context: &RequestContext, action: Request) -> Result<sts::StsResponse, ApiError> {
    match action {
        Request::GetCallerIdentity => node.get_caller_identity(context).await.map(sts::StsResponse::Identity),
        Request::AssumeRole(input) => node.assume_role(context, input).await.map(sts::StsResponse::Role),
        Request::AssumeRoleWithWebIdentity(input, identity) => {
            node.assume_role(context, input).await.map(|role| sts::StsResponse::WebRole(role, identity))
        }
        Request::GetSessionToken(input) => node.get_session_token(context, input).await.map(sts::StsResponse::Session),
    }
}
