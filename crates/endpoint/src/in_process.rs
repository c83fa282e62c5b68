//! The endpoint for nodes that run in this process.
//!
//! [`Endpoint`] checks a request in the same order as AWS KMS: the operation, the signature, the body's syntax, and
//! then the constraints of the service model. `keyrum-service` performs all later checks.
//!
//! A *claim* is a request's parsed but unverified signature. The *feed* is the list of recent requests that operators
//! can watch. The *gate* delays a request until its Region runs. Read modes are ordered from strongest to weakest, so a
//! greater [`ReadMode`] is a weaker one.

mod authentication;
mod iam;
mod kms;
mod quiet;
mod sts;
mod tagging;

use std::sync::Arc;

use hyper::header::HeaderValue;
use keyrum_consensus::{ReadMode, decline_if_behind};
use keyrum_server::client_context::ClientCondition;
use keyrum_server::http::{IncomingRequest, error_response, json_response};
use keyrum_server::metrics::{self, NodeMetricsSource, RequestMetrics};
use keyrum_server::paths::RESOLVE_NAMES_HEADER;
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::protocol::validate;
use keyrum_server::sigv4::{AcceptedCredentials, SignatureClaim, Verifier};
use keyrum_server::{ApiAction, ApiError, ApiRequest, ApiService, RequestFeed};
use keyrum_types::{AccountId, Region};

use crate::api_faults::{ApiFaults, KeyAndCallerNames};
use crate::call_log::BegunCall;
use crate::console::ConsoleHandler;
use crate::executor::{Executor, HttpResponse, Monitors, Reply};
use crate::forward::Upstream;
use crate::forward::services::protocol::QuietRoute;
use crate::front_end::FrontEnd;
use crate::hooks::{HookResponse, Hooks, RegionGate};
use crate::local_kms::RequestScope;
use crate::local_regions::{ChosenNode, LocalRegions};
use crate::request_headers::DECLINE_HEADER;
use crate::tag_writes::Step;
use crate::{health, unverified_caller};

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
    /// Where clients appear to be. It applies only if the endpoint accepts any credentials.
    pub client_context: Vec<ClientCondition>,
    /// Whether the nodes belong to a test cluster. No other node reports its decisions.
    pub is_test_cluster: bool,
}

/// The HTTP handler that serves the KMS API and parts of STS, IAM and the tagging API for the nodes in this process.
pub type Endpoint = FrontEnd<LocalNodes>;

/// Executes the requests of an [`Endpoint`].
pub struct LocalNodes {
    regions: LocalRegions,
    settings: EndpointSettings,
    gate: Option<Arc<dyn RegionGate>>,
    verifier: Verifier,
    /// Whether each Region's leader gets all its requests.
    leaders_only: bool,
    node_metrics: Option<Arc<dyn NodeMetricsSource>>,
    upstream: Option<Arc<Upstream>>,
}

impl Endpoint {
    /// Creates an endpoint for `regions`, whose nodes may change later.
    pub fn new(regions: LocalRegions, settings: EndpointSettings, hooks: Option<Arc<dyn Hooks>>) -> Self {
        let nodes = LocalNodes {
            regions,
            settings,
            gate: None,
            verifier: Verifier::default(),
            leaders_only: false,
            node_metrics: None,
            upstream: None,
        };
        Self::for_executor(nodes, hooks)
    }

    /// Adds the metrics of these nodes to `/metrics`, in addition to the endpoint's own request metrics.
    pub fn with_node_metrics(mut self, nodes: Arc<dyn NodeMetricsSource>) -> Self {
        self.executor.node_metrics = Some(nodes);
        self
    }

    /// Lets a gate start the Regions that requests name.
    pub fn with_gate(mut self, gate: Arc<dyn RegionGate>) -> Self {
        self.executor.gate = Some(gate);
        self
    }

    /// Shares identities, role sessions and LocalStack's reset with the emulator of the other services, if any.
    pub fn with_upstream(mut self, upstream: Option<Arc<Upstream>>) -> Self {
        self.executor.upstream = upstream;
        self
    }

    /// Records requests in this feed, unless the console has already provided one.
    pub fn with_feed(mut self, feed: RequestFeed) -> Self {
        self.monitors.feed.get_or_insert(feed);
        self
    }

    /// Sends all of a Region's requests to its leader, regardless of their read mode. Each node enforces request quotas
    /// separately, so this makes a quota apply to the endpoint's whole traffic.
    pub fn with_leader_only_routing(mut self) -> Self {
        self.executor.leaders_only = true;
        self
    }
}

impl LocalNodes {
    /// Executes a request of any API.
    async fn respond<'r>(&self, request: &ApiRequest<'r>, logged: Option<BegunCall<'r>>, monitors: &Monitors) -> Reply {
        if let Some(step) = Step::of(request) {
            return Box::pin(self.respond_to_tagging_step(step, request, monitors)).await.into();
        }
        if request.http.parts.headers.contains_key(RESOLVE_NAMES_HEADER) {
            return Box::pin(self.respond_with_names(request)).await.into();
        }
        let response = match (request.service, request.action) {
            (_, Some(ApiAction::Kms(operation))) => {
                return self.respond_to_kms(OperationModel::of(operation), request, logged, monitors).await;
            }
            (_, Some(ApiAction::Tagging(operation))) => {
                Box::pin(self.respond_to_tagging(operation, request, monitors)).await
            }
            (ApiService::Kms | ApiService::Tagging, _) => request.error_response(&ApiError::unknown_operation()),
            (ApiService::Sts, _) => Box::pin(self.respond_to_sts(request, &monitors.metrics)).await,
            (ApiService::Iam, _) => Box::pin(self.respond_to_iam(request, &monitors.metrics)).await,
        };
        response.into()
    }

    /// Responds to a proxy in another process, which needs the names of the key and caller to match its API faults.
    async fn respond_with_names(&self, request: &ApiRequest<'_>) -> HttpResponse {
        // The proxy passes a client's own request for names on, so declared credentials must not get the caller.
        let shares_caller =
            request.http.client.is_logged_by_proxy && self.settings.credentials == AcceptedCredentials::Any;
        match self.resolve_names(request).await {
            Ok(names) if shares_caller => json_response(names.to_json()),
            Ok(names) => json_response(KeyAndCallerNames { caller: None, ..names }.to_json()),
            Err(error) => error_response(&error),
        }
    }

    /// Authenticates and validates a request without executing it, and returns the names of its keys and caller.
    async fn resolve_names(&self, request: &ApiRequest<'_>) -> Result<KeyAndCallerNames, ApiError> {
        let any_node = true;
        let chosen = match request.service {
            ApiService::Kms | ApiService::Sts | ApiService::Tagging => self.choose_node(request, any_node).await?,
            ApiService::Iam => self.first_region_node().await?,
        };
        let context = self.authenticate(request, &chosen, ReadMode::Local).await?.context;
        let Some(operation) = request.kms_operation() else {
            return Ok(KeyAndCallerNames::of_caller(&context.caller));
        };
        let input =
            validate::check_members(operation, request.members()?, request.protocol, chosen.node.has_custom_tags())?;
        Ok(KeyAndCallerNames::resolve(&*chosen.node, &context, &input))
    }

    /// Adds to an error what the upstream's IAM has to do with it.
    fn explain(&self, error: ApiError) -> ApiError {
        match &self.upstream {
            Some(upstream) => upstream.explain(error),
            None => error,
        }
    }

    /// Waits until the gate lets requests use a Region.
    async fn wait_for_region(&self, region: Option<&str>) -> Result<(), ApiError> {
        match self.gate.clone().and_then(|gate| gate.prepare(region)) {
            Some(work) => work.await.map_err(ApiError::dependency_timeout),
            None => Ok(()),
        }
    }

    /// Chooses a node in the request's Region, after starting that Region if necessary. Fails if the request is signed
    /// for an unknown Region, or for another service. `any_node` means that the request does not need the leader.
    async fn choose_node(&self, request: &ApiRequest<'_>, any_node: bool) -> Result<ChosenNode, ApiError> {
        let (claim, service) = (request.checked_claim()?, request.signed().service.name());
        let region = requested_region(request);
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
}

impl Executor for LocalNodes {
    async fn execute<'r>(&self, request: &ApiRequest<'r>, logged: Option<BegunCall<'r>>, monitors: &Monitors) -> Reply {
        if !request.http.parts.headers.contains_key(DECLINE_HEADER) {
            return self.respond(request, logged, monitors).await;
        }

        let (mut reply, is_declined) = decline_if_behind(Box::pin(self.respond(request, logged, monitors))).await;
        if is_declined && reply.response.status().is_server_error() {
            reply.response.headers_mut().insert(DECLINE_HEADER, HeaderValue::from_static("1"));
        }
        reply
    }

    async fn region(&self, request: &ApiRequest<'_>) -> Option<Region> {
        let region = requested_region(request);
        // If the Region fails to start, executing the request reports the error.
        let _ = self.wait_for_region(region).await;
        self.regions.find_region(region)
    }

    async fn names(&self, request: &ApiRequest<'_>) -> Option<KeyAndCallerNames> {
        self.resolve_names(request).await.ok()
    }

    async fn metrics(&self, request: &IncomingRequest, own: &RequestMetrics) -> String {
        let mut nodes = match &self.node_metrics {
            Some(source) => source.nodes().await,
            None => Vec::new(),
        };
        for node in &mut nodes {
            node.status.machine_clock = Some(request.received_at);
        }
        let certificate_expiry = None;
        metrics::render(own, &self.regions.names(), &nodes, certificate_expiry)
    }

    /// Returns one node's readiness, because a listener without hooks is that node's own port.
    async fn readiness(&self) -> Option<HookResponse> {
        let status = self.node_metrics.as_ref()?.own_status()?;
        Some(health::node_readiness(&status))
    }

    fn console_feed(console: &dyn ConsoleHandler) -> RequestFeed {
        console.feed()
    }

    async fn respond_quietly(&self, route: QuietRoute, http: &IncomingRequest, faults: &ApiFaults) -> HttpResponse {
        match self.execute_quietly(route, http, faults).await {
            Ok(body) => json_response(body),
            Err(error) => error_response(&error),
        }
    }

    async fn follow_localstack_reset(&self, response: HttpResponse) -> HttpResponse {
        match &self.upstream {
            Some(upstream) => upstream.follow_reset(response).await,
            None => response,
        }
    }
}

/// Returns the Region that a request's port or signature names. `None` means the first Region.
fn requested_region<'r>(request: &'r ApiRequest<'_>) -> Option<&'r str> {
    match request.http.parts.extensions.get::<RequestScope>() {
        _ if request.service == ApiService::Iam => None,
        Some(scope) => Some(scope.region.as_str()),
        None => request.claim().map(SignatureClaim::region),
    }
}
