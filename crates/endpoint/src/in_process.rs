//! The endpoint for nodes that run in this process.
//!
//! [`Endpoint`] checks a request in the same order as AWS KMS: the target header, the signature, the JSON syntax, and
//! then the constraints of the service model. `keyrum-service` performs all later checks.
//!
//! A *claim* is a request's parsed but unverified signature. The *feed* is the list of recent requests that operators
//! can watch. The *gate* delays a request until its Region runs. Read modes are ordered from strongest to weakest, so a
//! greater [`ReadMode`] is a weaker one.

mod iam;
mod sts;

use std::ops::ControlFlow;
use std::sync::Arc;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{HeaderMap, Response};
use keyrum_consensus::ReadMode;
use keyrum_runtime::{BoxFuture, Span, with_request_deadline};
use keyrum_server::http::{
    EventStream, Handler, IncomingRequest, RequestFacts, error_response, json_response,
};
use keyrum_server::metrics::{self, NodeMetricsSource, RequestMetrics, RequestTimer};
use keyrum_server::paths::{LOCALSTACK_RESET, RESOLVE_NAMES_HEADER};
use keyrum_server::protocol::json::Value;
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::protocol::validate;
use keyrum_server::service_call::{self, ServiceCall};
use keyrum_server::sigv4::{AcceptedCredentials, CredentialError, SignatureClaim, Verifier};
use keyrum_server::{ApiError, FeedRecorder, RequestFeed};
use keyrum_service::{AuditTrace, RequestContext};
use keyrum_types::{AccountId, Operation, Region};
use tokio::time::Instant;

use crate::api_faults::{self, ApiFaults, KeyAndCallerNames};
use crate::console::{self, ConsoleHandler, ConsoleOutcome};
use crate::failover::Attempt;
use crate::forward::Upstream;
use crate::hooks::{self, ControlApi, Hooks, RegionGate, hook_response, not_served_on_this_port};
use crate::local_kms::RequestScope;
use crate::local_regions::{ChosenNode, LocalRegions, allows_any_node};
use crate::request_headers::{
    CONSISTENCY_HEADER, CONSISTENCY_IS_DEFAULT_HEADER, request_span, time_left,
};
use crate::route::Route;
use crate::{health, unsupported_services, unverified_caller};

/// An endpoint's defaults and limits for requests.
#[derive(Debug, Clone)]
pub struct EndpointSettings {
    /// The account of callers whose access key id does not name one.
    pub default_account: AccountId,
    /// The default read mode.
    pub consistency: ReadMode,
    /// The weakest read mode that a request may select.
    pub weakest_read_mode: ReadMode,
    /// The credentials that the endpoint accepts.
    pub credentials: AcceptedCredentials,
}

/// The HTTP handler that serves the KMS API and subsets of the STS and IAM APIs for the nodes in this process.
pub struct Endpoint {
    regions: LocalRegions,
    settings: EndpointSettings,
    hooks: Option<Arc<dyn Hooks>>,
    gate: Option<Arc<dyn RegionGate>>,
    control: Option<Arc<dyn ControlApi>>,
    console: Option<Arc<dyn ConsoleHandler>>,
    verifier: Verifier,
    /// Whether each Region's leader gets all its requests.
    leaders_only: bool,
    api_faults: Option<Arc<ApiFaults>>,
    request_metrics: Arc<RequestMetrics>,
    node_metrics: Option<Arc<dyn NodeMetricsSource>>,
    feed: Option<RequestFeed>,
    upstream: Option<Arc<Upstream>>,
}

impl Endpoint {
    /// Creates an endpoint for `regions`, whose nodes may change later.
    pub fn new(
        regions: LocalRegions,
        settings: EndpointSettings,
        hooks: Option<Arc<dyn Hooks>>,
    ) -> Self {
        Self {
            regions,
            settings,
            hooks,
            gate: None,
            control: None,
            console: None,
            verifier: Verifier::default(),
            leaders_only: false,
            api_faults: None,
            request_metrics: Arc::new(RequestMetrics::default()),
            node_metrics: None,
            feed: None,
            upstream: None,
        }
    }

    /// Adds the metrics of these nodes to `/metrics`, in addition to the endpoint's own request metrics.
    pub fn with_node_metrics(mut self, nodes: Arc<dyn NodeMetricsSource>) -> Self {
        self.node_metrics = Some(nodes);
        self
    }

    /// Lets a gate start the Regions that requests name.
    pub fn with_gate(mut self, gate: Arc<dyn RegionGate>) -> Self {
        self.gate = Some(gate);
        self
    }

    /// Shares identities, role sessions and LocalStack's reset with the emulator of the other services, if any.
    pub fn with_upstream(mut self, upstream: Option<Arc<Upstream>>) -> Self {
        self.upstream = upstream;
        self
    }

    /// Serves the control API too.
    pub fn with_control(mut self, control: Arc<dyn ControlApi>) -> Self {
        self.control = Some(control);
        self
    }

    /// Serves the web console too, if there is one.
    pub fn with_console(mut self, console: Option<Arc<dyn ConsoleHandler>>) -> Self {
        if let Some(console) = &console {
            console.watch(&self.request_metrics);
            self.feed = Some(console.feed());
        }
        self.console = console;
        self
    }

    /// Applies these API faults to requests, and records the KMS requests in the faults' call log.
    pub fn with_api_faults(mut self, api_faults: Arc<ApiFaults>) -> Self {
        self.api_faults = Some(api_faults);
        self
    }

    /// Records requests in this feed, unless the console has already provided one.
    pub fn with_feed(mut self, feed: RequestFeed) -> Self {
        self.feed.get_or_insert(feed);
        self
    }

    /// Sends all of a Region's requests to its leader, regardless of their read mode. Each node enforces request quotas
    /// separately, so this makes a quota apply to the endpoint's whole traffic.
    pub fn with_leader_only_routing(mut self) -> Self {
        self.leaders_only = true;
        self
    }

    /// Chooses a node and executes a KMS request on it. A read fails over to another node if necessary.
    async fn execute_kms(
        &self,
        operation: &'static OperationModel,
        request: &IncomingRequest,
        timer: &mut RequestTimer,
        span: &Span,
        recorder: &mut Option<FeedRecorder>,
    ) -> Result<Vec<u8>, ApiError> {
        let claim = SignatureClaim::parse(&request.parts)?;
        let mode = read_mode(&request.parts.headers, &self.settings)?;
        let chosen = self
            .choose_node(
                request,
                claim.as_ref(),
                "kms",
                allows_any_node(operation, mode),
            )
            .await?;
        timer.set_region(&chosen.region);
        span.set_attribute("cloud.region", chosen.region.as_str());
        if let Some(recorder) = recorder {
            recorder.set_region(&chosen.region);
        }
        let mut attempt = Attempt::first(
            chosen,
            operation.id.is_read_only(),
            time_left(&request.parts.headers).ok().flatten(),
        );
        loop {
            let work = self.execute_kms_on_node(
                &attempt,
                operation,
                request,
                (claim.as_ref(), mode),
                span,
                recorder,
            );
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
        operation: &'static OperationModel,
        request: &IncomingRequest,
        (claim, mode): (Option<&SignatureClaim<'_>>, ReadMode),
        span: &Span,
        recorder: &mut Option<FeedRecorder>,
    ) -> Result<Vec<u8>, ApiError> {
        let chosen = &attempt.chosen;
        // The `cross_link` methods apply injected network faults between the client and the node.
        chosen.cross_link_to_node(request).await?;
        // Authenticate the caller, start the audit record, and validate the input.
        let mut context = self.authenticate(request, claim, chosen, mode).await?;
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

    /// Executes a KMS request and returns the HTTP response. Records the request in the metrics, the trace and the
    /// feed.
    async fn respond_to_kms(
        &self,
        operation: &'static OperationModel,
        request: &IncomingRequest,
    ) -> Response<Full<Bytes>> {
        let mut timer = RequestTimer::kms(operation);
        let span = request_span(operation.name, operation, request);
        let is_listed = !console::is_page_read(operation, &request.parts);
        let feed = self.feed.as_ref().filter(|_| is_listed);
        let mut recorder = FeedRecorder::begin(feed, operation, request);
        let result = self
            .execute_kms(operation, request, &mut timer, &span, &mut recorder)
            .await;
        let error = result.as_ref().err();
        let duration = self
            .request_metrics
            .record(&timer, error.map(|error| error.code));
        if let Some(recorder) = recorder {
            recorder.end(error, duration);
        }
        if let Some(error) = error {
            span.record_error(error.code, error.status >= 500);
        }
        drop(span);
        match result {
            Ok(body) => json_response(body),
            Err(error) => error_response(&error),
        }
    }

    /// Authenticates and validates a request without executing it, and returns the names of its keys and caller.
    async fn resolve_names(
        &self,
        operation: &'static OperationModel,
        request: &IncomingRequest,
    ) -> Result<KeyAndCallerNames, ApiError> {
        let claim = SignatureClaim::parse(&request.parts)?;
        let mode = ReadMode::Local;
        let any_node = true;
        let chosen = self
            .choose_node(request, claim.as_ref(), "kms", any_node)
            .await?;
        let context = self
            .authenticate(request, claim.as_ref(), &chosen, mode)
            .await?;
        let input =
            validate::check_with_tags(operation, &request.body, chosen.node.has_custom_tags())?;
        Ok(KeyAndCallerNames::resolve(&*chosen.node, &context, &input))
    }

    /// Waits until the gate lets requests use a Region.
    async fn wait_for_region(&self, region: Option<&str>) -> Result<(), ApiError> {
        match self.gate.clone().and_then(|gate| gate.prepare(region)) {
            Some(work) => work.await.map_err(ApiError::dependency_timeout),
            None => Ok(()),
        }
    }

    /// Chooses a node in the request's Region, after starting that Region if necessary. Fails if the request is signed
    /// for an unknown Region, or for a service other than `service`. `any_node` means that the request does not need
    /// the leader.
    async fn choose_node(
        &self,
        request: &IncomingRequest,
        claim: Option<&SignatureClaim<'_>>,
        service: &str,
        any_node: bool,
    ) -> Result<ChosenNode, ApiError> {
        let region = requested_region(request, claim);
        if claim.is_none_or(|claim| claim.service() == service) {
            self.wait_for_region(region).await?;
        }
        let chosen = self
            .regions
            .choose(region, any_node && !self.leaders_only)
            .ok_or_else(unverified_caller::unknown_region)?;
        if let Some(claim) = claim {
            claim.check_service(service)?;
        }
        chosen
    }

    /// Authenticates the caller, and builds the context for executing the request.
    async fn authenticate(
        &self,
        request: &IncomingRequest,
        claim: Option<&SignatureClaim<'_>>,
        chosen: &ChosenNode,
        mode: ReadMode,
    ) -> Result<RequestContext, ApiError> {
        let headers = &request.parts.headers;
        // A new Region must wait until it can authorize requests.
        if let Some(admission) = chosen.node.admission() {
            admission.await?;
        }
        let accepted = self.settings.credentials;
        let signer = self
            .verifier
            .identify(request, claim, accepted, chosen.node.credentials());
        let mut caller = match signer.await? {
            Some(signer) => signer,
            None if let (Some(upstream), Some(claim)) = (&self.upstream, claim)
                && upstream.has_issued(claim.access_key()) =>
            {
                return Err(CredentialError::Unknown.into());
            }
            // The signature was not verified, so the caller is whoever the request claims to be.
            None => {
                let scope = request.parts.extensions.get::<RequestScope>();
                let default = scope.map_or(self.settings.default_account, |scope| scope.account);
                let credentials = chosen.node.credentials();
                unverified_caller::caller(claim, default, &chosen.region, credentials)?
            }
        };
        let access_key = claim.map(SignatureClaim::access_key);
        let client = RequestFacts::from_request(request, access_key);
        let details = &mut caller.details;
        details.request = request.id.bytes();
        // A caller with a verified signature already has the access key.
        if details.access_key.is_empty() {
            details.access_key = access_key.unwrap_or_default().to_owned();
        }
        details.at = Some(request.received_at);
        details.source_ip = client.source;
        details.user_agent = client.user_agent.map(str::to_owned);
        details.secure = client.tls.is_some();
        if let Some(call) = ServiceCall::from_headers(headers) {
            caller = match accepted {
                AcceptedCredentials::Any => call
                    .apply_to(caller, &chosen.region)
                    .map_err(ApiError::validation)?,
                AcceptedCredentials::Declared => return Err(service_call::not_allowed()),
            };
        }
        // An injected lag makes the node serve stale reads, unless the client chose the read mode itself.
        let is_lagging = chosen.node.is_lagging()
            && (!headers.contains_key(CONSISTENCY_HEADER)
                || headers.contains_key(CONSISTENCY_IS_DEFAULT_HEADER));
        Ok(RequestContext {
            caller,
            mode: if is_lagging { ReadMode::Eventual } else { mode },
            request_id: request.id.bytes(),
            trace: AuditTrace::default(),
            dry_run: false,
        })
    }

    /// Responds to a KMS request, subject to the API faults that match it.
    async fn respond_with_faults(
        &self,
        faults: &ApiFaults,
        operation: &'static OperationModel,
        request: &IncomingRequest,
    ) -> Response<Full<Bytes>> {
        let claim = SignatureClaim::parse(&request.parts).ok().flatten();
        let region = requested_region(request, claim.as_ref());
        // If the Region fails to start, executing the request reports the error.
        let _ = self.wait_for_region(region).await;
        let region = self.regions.find_region(region);
        let names = async {
            self.resolve_names(operation, request)
                .await
                .unwrap_or_default()
        };
        let execute = self.respond_to_kms(operation, request);
        api_faults::intercept(
            faults,
            (operation, region),
            (request, claim.as_ref()),
            (&self.request_metrics, self.feed.as_ref()),
            names,
            execute,
        )
        .await
    }

    /// Responds to an STS or IAM request, subject to the API faults if `meets_faults` is set.
    async fn respond_to_sts_or_iam(
        &self,
        request: &IncomingRequest,
        meets_faults: bool,
    ) -> Response<Full<Bytes>> {
        let is_iam = keyrum_server::iam::is_iam_request(&request.parts, &request.body);
        let execute = async {
            if is_iam {
                self.respond_to_iam(request).await
            } else {
                self.respond_to_sts(request).await
            }
        };
        let Some(faults) = self
            .api_faults
            .as_ref()
            .filter(|faults| meets_faults && faults.has_active())
        else {
            return execute.await;
        };
        let claim = SignatureClaim::parse(&request.parts).ok().flatten();
        let region = requested_region(request, claim.as_ref()).filter(|_| !is_iam);
        // If the Region fails to start, executing the request reports the error.
        let _ = self.wait_for_region(region).await;
        let names = async { self.resolve_caller_names(request).await.unwrap_or_default() };
        let region = self.regions.find_region(region);
        api_faults::intercept_query(
            faults,
            request,
            region,
            &self.request_metrics,
            names,
            execute,
        )
        .await
    }

    /// Authenticates an STS or IAM request without executing it, and returns the names of its caller.
    async fn resolve_caller_names(
        &self,
        request: &IncomingRequest,
    ) -> Result<KeyAndCallerNames, ApiError> {
        let claim = SignatureClaim::parse(&request.parts)?;
        let chosen = if keyrum_server::iam::is_iam_request(&request.parts, &request.body) {
            self.first_region_node().await?
        } else {
            let any_node = true;
            self.choose_node(request, claim.as_ref(), "sts", any_node)
                .await?
        };
        let context = self
            .authenticate(request, claim.as_ref(), &chosen, ReadMode::Local)
            .await?;
        Ok(KeyAndCallerNames::of_caller(&context.caller))
    }

    async fn respond_with_metrics(&self, request: &IncomingRequest) -> Response<Full<Bytes>> {
        let mut nodes = match &self.node_metrics {
            Some(source) => source.nodes().await,
            None => Vec::new(),
        };
        for node in &mut nodes {
            node.status.machine_clock = Some(request.received_at);
        }
        let certificate_expiry = None;
        metrics::response(metrics::render(
            &self.request_metrics,
            &self.regions.names(),
            &nodes,
            certificate_expiry,
        ))
    }
}

impl Handler for Endpoint {
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>> {
        Box::pin(async move {
            let is_from_console = self.console.is_some() && console::is_for_console(&request.parts);
            let route = match &self.console {
                Some(console) if is_from_console => match console.handle(&request).await {
                    ConsoleOutcome::Response(response) => return response,
                    ConsoleOutcome::ApiRequest => Route::from_api_request(&request.parts),
                },
                _ => Route::from_request(&request.parts),
            };
            match (route, &self.hooks) {
                // A proxy in another process requests the names of the key and caller, to match its API faults.
                (Ok(Route::Kms(operation)), _)
                    if request.parts.headers.contains_key(RESOLVE_NAMES_HEADER) =>
                {
                    match self.resolve_names(operation, &request).await {
                        Ok(names) => json_response(names.to_json()),
                        Err(error) => error_response(&error),
                    }
                }
                (Ok(Route::Kms(operation)), _) => {
                    let meets_faults = !is_from_console || console::meets_api_faults(operation);
                    match self.api_faults.as_ref().filter(|_| meets_faults) {
                        Some(faults) => self.respond_with_faults(faults, operation, &request).await,
                        None => self.respond_to_kms(operation, &request).await,
                    }
                }
                (Ok(Route::Sts), _) if request.parts.headers.contains_key(RESOLVE_NAMES_HEADER) => {
                    match Box::pin(self.resolve_caller_names(&request)).await {
                        Ok(names) => json_response(names.to_json()),
                        Err(error) => error_response(&error),
                    }
                }
                (Ok(Route::Sts), _) => {
                    Box::pin(self.respond_to_sts_or_iam(&request, !is_from_console)).await
                }
                (Ok(Route::Metrics), _) => self.respond_with_metrics(&request).await,
                (Ok(Route::Liveness), _) => hook_response(health::liveness()),
                (Ok(Route::Health), Some(hooks)) => hook_response(hooks.health().await),
                (Ok(Route::Control(path)), _) => {
                    let is_reset = request.parts.uri.path() == LOCALSTACK_RESET;
                    let response = hooks::control(self.control.as_ref(), path, request).await;
                    match self.upstream.as_ref().filter(|_| is_reset) {
                        Some(upstream) => upstream.follow_reset(response).await,
                        None => response,
                    }
                }
                (Ok(Route::LocalStack(page)), hooks) => {
                    hooks::localstack(hooks.as_ref(), page, request).await
                }
                // Without hooks, this is a node's own port, which reports only that node's readiness.
                (Ok(Route::Health), None) => {
                    match self
                        .node_metrics
                        .as_ref()
                        .and_then(|node| node.own_status())
                    {
                        Some(status) => hook_response(health::node_readiness(&status)),
                        None => error_response(&not_served_on_this_port()),
                    }
                }
                (Err(error), _) => {
                    self.request_metrics
                        .record(&RequestTimer::unknown(), Some(error.code));
                    unsupported_services::unrouted_response(&request, &error)
                }
            }
        })
    }

    fn event_stream<'a>(
        &'a self,
        request: &'a IncomingRequest,
    ) -> BoxFuture<'a, Option<EventStream>> {
        Box::pin(async move { self.console.clone()?.event_stream(request).await })
    }
}

/// Returns the Region that a request's port or signature names.
fn requested_region<'r>(
    request: &'r IncomingRequest,
    claim: Option<&'r SignatureClaim<'_>>,
) -> Option<&'r str> {
    match request.parts.extensions.get::<RequestScope>() {
        Some(scope) => Some(scope.region.as_str()),
        None => claim.map(SignatureClaim::region),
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
