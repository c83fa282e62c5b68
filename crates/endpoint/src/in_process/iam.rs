//! Serves IAM requests. IAM is a global service, so they all go to the first Region, which manages the identities,
//! whichever Region they are signed for.

use std::ops::ControlFlow;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use keyrum_consensus::ReadMode;
use keyrum_server::audit::QueryCall;
use keyrum_server::metrics::{RequestMetrics, RequestTimer};
use keyrum_server::{ApiError, ApiRequest, iam};
use keyrum_service::{AuditTrace, RequestContext};
use keyrum_state::Caller;
use keyrum_types::AccountId;
use tokio::time::Instant;

use super::LocalNodes;
use super::kms::by_deadline;
use crate::failover::Attempt;
use crate::forward::IamCopy;
use crate::local_regions::ChosenNode;
use crate::request_headers::time_left;
use crate::{console, unverified_caller};

impl LocalNodes {
    /// Executes an IAM request and returns the HTTP response, unless the upstream serves IAM. Records the
    /// request in the metrics.
    pub(super) async fn respond_to_iam(
        &self,
        request: &ApiRequest<'_>,
        metrics: &RequestMetrics,
    ) -> Response<Full<Bytes>> {
        if let Some(upstream) = &self.upstream
            && !console::is_for_console(&request.http.parts)
        {
            return upstream.forward_iam(request.http, self).await;
        }
        let mut timer = RequestTimer::unknown();
        let result = self.execute_iam(request, &mut timer).await;
        metrics.record(&timer, result.as_ref().err().map(|error| error.code));
        result.unwrap_or_else(|error| request.error_response(&error))
    }

    async fn execute_iam(
        &self,
        request: &ApiRequest<'_>,
        timer: &mut RequestTimer,
    ) -> Result<Response<Full<Bytes>>, ApiError> {
        let parsed = iam::Request::parse(&request.http.parts, &request.http.body)?;
        timer.set_operation(parsed.name());
        let chosen = self.first_region_node().await?;
        timer.set_region(&chosen.region);

        let client_deadline = time_left(&request.http.parts.headers)?.map(|left| Instant::now() + left);
        let mut attempt = Attempt::first(chosen, !parsed.is_write(), None);
        loop {
            let work = by_deadline(client_deadline, self.execute_iam_on_node(&attempt.chosen, &parsed, request));
            match attempt.run(&self.regions, work).await {
                ControlFlow::Break(result) => {
                    return Ok(iam::http_response(parsed.name(), result?, request.http.id));
                }
                ControlFlow::Continue(next) => attempt = next,
            }
        }
    }

    pub(super) async fn first_region_node(&self) -> Result<ChosenNode, ApiError> {
        self.wait_for_region(None).await?;
        let any_node = false;
        self.regions.choose(None, any_node).ok_or_else(unverified_caller::unknown_region)?
    }

    async fn execute_iam_on_node(
        &self,
        chosen: &ChosenNode,
        parsed: &iam::Request,
        request: &ApiRequest<'_>,
    ) -> Result<iam::Output, ApiError> {
        request.checked_claim()?;
        chosen.cross_link_to_node(request.http).await?;

        // IAM reads the latest state. The read mode only decides whether a new caller is visible yet.
        let mut authenticated = self.authenticate(request, chosen, self.settings.consistency).await?;
        let result = loop {
            let mut result = chosen.node.iam(&authenticated.context, parsed).await;
            if !self.must_repeat(request, chosen, &mut authenticated, &mut result).await {
                break result;
            }
        };

        if let Some(audit) = &chosen.audit {
            let call = QueryCall {
                service: request.service.name(),
                read_only: !parsed.is_write(),
                action: parsed.name(),
                role: None,
                request: request.http,
                context: &authenticated.context,
                parameters: &parsed.for_audit(),
                response: &[],
                error: result.as_ref().err(),
            };
            audit.query(call).await?;
        }

        let length = 0;
        chosen.cross_link_to_client(request.http, length, parsed.is_write()).await?;
        result
    }
}

impl IamCopy for LocalNodes {
    fn default_account(&self) -> AccountId {
        self.settings.default_account
    }

    async fn check_writable(&self) -> Result<(), ApiError> {
        self.first_region_node().await?.node.check_iam_writable()
    }

    async fn write(&self, request: &iam::Request, account: AccountId) -> Result<(), ApiError> {
        let chosen = self.first_region_node().await?;
        let context = RequestContext {
            caller: Caller::root(&chosen.region, account),
            based_on: Vec::new(),
            retry: None,
            mode: ReadMode::Linearizable,
            request_id: Default::default(),
            trace: AuditTrace::default(),
            dry_run: false,
            pinned_view: None,
        };
        chosen.node.iam(&context, request).await.map(drop)
    }
}
