//! Serves STS requests, each in the Region that it is signed for.

use std::ops::ControlFlow;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use keyrum_consensus::ReadMode;
use keyrum_server::ApiError;
use keyrum_server::audit::QueryCall;
use keyrum_server::http::IncomingRequest;
use keyrum_server::metrics::RequestTimer;
use keyrum_server::sigv4::SignatureClaim;
use keyrum_server::sts::{self, Action};
use keyrum_service::{Applicant, AssumeRoleInput};

use super::Endpoint;
use crate::failover::Attempt;
use crate::local_regions::ChosenNode;
use crate::{console, unsupported_services};

impl Endpoint {
    /// Executes an STS request and returns the HTTP response. Records the request in the metrics.
    pub(super) async fn respond_to_sts(&self, request: &IncomingRequest) -> Response<Full<Bytes>> {
        let format = sts::Format::from_accept_header(&request.parts.headers);
        let mut timer = RequestTimer::unknown();
        let result = self.execute_sts(request, &mut timer).await;
        self.request_metrics
            .record(&timer, result.as_ref().err().map(|error| error.code));
        match result {
            Ok(response) => sts::http_response(&response, request.id, format),
            Err(error) => {
                if let Some(upstream) = &self.upstream
                    && let Some(response) = upstream.session_token(request, &error).await
                {
                    return response;
                }
                let error = unsupported_services::clarify_invalid_action(&request.parts, error);
                sts::error_response(&error, request.id, format)
            }
        }
    }

    /// Chooses a node and executes an STS request on it, failing over to another node if necessary.
    async fn execute_sts(
        &self,
        request: &IncomingRequest,
        timer: &mut RequestTimer,
    ) -> Result<sts::StsResponse, ApiError> {
        let parse =
            || sts::parse(&request.parts, &request.body)?.limited_to(self.settings.credentials);
        let mut action = parse()?;
        timer.set_operation(action.name());
        let claim = SignatureClaim::parse(&request.parts)?;
        let mode = self.settings.consistency;
        let any_node = mode > ReadMode::Lease;
        let chosen = self
            .choose_node(request, claim.as_ref(), "sts", any_node)
            .await?;
        timer.set_region(&chosen.region);
        let (upstream_access_key, is_known_upstream) = match (&action, &self.upstream) {
            (
                Action::AssumeRole(input) | Action::AssumeRoleWithWebIdentity(input, _),
                Some(upstream),
            ) if !console::is_for_console(&request.parts)
                && !matches!(input.applicant, Applicant::TrustedService(_)) =>
            {
                (
                    upstream.session_access_key(request).await,
                    upstream.has_role(request).await,
                )
            }
            _ => (None, false),
        };
        // No STS action changes the state.
        let (is_read, client_time_left) = (true, None);
        let mut attempt = Attempt::first(chosen, is_read, client_time_left);
        loop {
            if let Action::AssumeRole(input) | Action::AssumeRoleWithWebIdentity(input, _) =
                &mut action
            {
                input.access_key.clone_from(&upstream_access_key);
                input.is_known_upstream = is_known_upstream;
            }
            let work = self.execute_sts_on_node(&attempt.chosen, action, request, claim.as_ref());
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
        action: Action,
        request: &IncomingRequest,
        claim: Option<&SignatureClaim<'_>>,
    ) -> Result<sts::StsResponse, ApiError> {
        chosen.cross_link_to_node(request).await?;
        let mut context = self
            .authenticate(request, claim, chosen, self.settings.consistency)
            .await?;
        // Creating a session is part of a test's set-up, which no lag or propagation delay may fail.
        if let Action::AssumeRole(AssumeRoleInput {
            applicant: Applicant::TrustedService(_),
            ..
        }) = action
        {
            context.mode = ReadMode::Linearizable;
        }
        let node = &chosen.node;
        let audit_request = action.for_audit();
        let role = match &action {
            Action::AssumeRole(input) | Action::AssumeRoleWithWebIdentity(input, _) => {
                input.role_arn.clone()
            }
            Action::GetCallerIdentity | Action::GetSessionToken(_) => None,
        };
        let result = match action {
            Action::GetCallerIdentity => {
                let identity = node.get_caller_identity(&context).await;
                identity.map(sts::StsResponse::Identity)
            }
            Action::AssumeRole(input) => {
                let assumed = node.assume_role(&context, input).await;
                assumed.map(sts::StsResponse::Role)
            }
            Action::AssumeRoleWithWebIdentity(input, identity) => {
                let assumed = node.assume_role(&context, input).await;
                assumed.map(|role| sts::StsResponse::WebRole(role, identity))
            }
            Action::GetSessionToken(input) => {
                let session = node.get_session_token(&context, input).await;
                session.map(sts::StsResponse::Session)
            }
        };
        if let Some(audit) = &chosen.audit {
            let audit_response = result
                .as_ref()
                .map(sts::StsResponse::for_audit)
                .unwrap_or_default();
            let (action, parameters) = &audit_request;
            let call = QueryCall {
                service: "sts",
                read_only: true,
                action,
                role: role.as_deref().filter(|_| result.is_ok()),
                request,
                context: &context,
                parameters,
                response: &audit_response,
                error: result.as_ref().err(),
            };
            audit.query(call).await?;
        }
        // For injected network faults, an STS response counts as an empty response to a read.
        let (length, is_write) = (0, false);
        chosen
            .cross_link_to_client(request, length, is_write)
            .await?;
        result
    }
}
