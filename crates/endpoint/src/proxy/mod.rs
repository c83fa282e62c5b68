//! The proxy that provides one endpoint for nodes in several processes, as under `keyrum cluster up`.
//!
//! The proxy reads the Region from a request's signature, and spreads the requests over that Region's ready nodes. It
//! does not verify signatures, and does not modify anything that a signature may cover. [`targets`] orders the nodes,
//! and [`retry`] has the rules for trying more than one.
//!
//! # Design decisions
//!
//! **The proxy uses TLS only to reach nodes on other hosts.** Traffic to a node on the same host stays on the loopback
//! interface, and the proxy authenticates with a token. Trade-off: a user who can capture loopback traffic, which
//! requires root, can read requests.
//!
//! **The proxy passes the cluster's default read mode to the node in a header**, so the mode does not depend on which
//! node handles the request. Trade-off: if one node has a different mode in its `reads` setting, only clients that
//! connect directly to that node get that mode.

mod node;
mod polling;
mod retry;
mod targets;
mod timeouts;

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Full};
use hyper::Response;
use hyper::body::Bytes;
use keyrum_consensus::ReadMode;
use keyrum_runtime::{BoxFuture, Span, spawn};
use keyrum_server::http::{
    ClientInfo, EventStream, Handler, IncomingRequest, Tls, cancellable, error_response,
};
use keyrum_server::metrics::{self, RequestMetrics, RequestTimer};
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::sigv4::SignatureClaim;
use keyrum_server::{ApiError, FeedRecorder, RequestFeed, iam, sts};
use keyrum_types::Region;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::api_faults::{ApiFaults, KeyAndCallerNames};
use crate::console::{ConsoleHandler, ConsoleOutcome};
use crate::hooks::{ControlApi, HookResponse, Hooks, hook_response};
use crate::request_headers::{request_span, time_left};
use crate::route::Route;
use crate::{api_faults, console, health, hooks, unsupported_services, unverified_caller};
pub use node::{MutualTls, ProxyTarget};
use node::{Node, OutgoingRequest};
use retry::Attempts;
pub(crate) use retry::{no_node_responded, no_response_to_write};
pub use targets::ProxyTargets;
use targets::RegionNodes;
pub use timeouts::ProxyTimeouts;

/// A request's signature as the client sent it: absent, parsed, or malformed.
type ParsedClaim<'a> = Result<Option<SignatureClaim<'a>>, ApiError>;

/// The properties of an operation that decide how its requests are sent.
#[derive(Clone, Copy)]
struct RequestKind {
    is_read_only: bool,
    may_generate_key_pair: bool,
}

/// The HTTP handler that passes KMS and STS requests to nodes in other processes.
pub struct Proxy {
    nodes: ProxyTargets,
    timeouts: ProxyTimeouts,
    hooks: Option<Arc<dyn Hooks>>,
    control: Option<Arc<dyn ControlApi>>,
    console: Option<Arc<dyn ConsoleHandler>>,
    /// The read mode for requests that do not select one. With `None`, the node's default applies.
    consistency: Option<ReadMode>,
    /// Whether each Region's first available node gets all of that Region's requests.
    single_node_routing: bool,
    api_faults: Option<Arc<ApiFaults>>,
    request_metrics: Arc<RequestMetrics>,
    /// The listener's TLS configuration, if any. It is used only to report the certificate's expiry.
    tls: Option<Tls>,
    polling_task: JoinHandle<()>,
}

impl Proxy {
    /// Creates a proxy for `nodes`, which may change later. Starts a task that polls them until the proxy is dropped.
    pub fn new(
        nodes: ProxyTargets,
        timeouts: ProxyTimeouts,
        hooks: Option<Arc<dyn Hooks>>,
    ) -> Self {
        let polling_task = spawn(polling::run(nodes.clone(), timeouts.poll_interval));
        Self {
            nodes,
            timeouts,
            hooks,
            control: None,
            console: None,
            consistency: None,
            single_node_routing: false,
            api_faults: None,
            request_metrics: Arc::new(RequestMetrics::default()),
            tls: None,
            polling_task,
        }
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
        }
        self.console = console;
        self
    }

    /// Sets the read mode for requests that do not select one, whichever node serves them.
    pub fn with_default_read_mode(mut self, mode: ReadMode) -> Self {
        self.consistency = Some(mode);
        self
    }

    /// Applies these API faults to KMS requests, and records the requests in the faults' call log.
    pub fn with_api_faults(mut self, api_faults: Arc<ApiFaults>) -> Self {
        self.api_faults = Some(api_faults);
        self
    }

    /// Sends all of a Region's requests to one node while that node is up. Each node enforces request quotas
    /// separately, so this makes a quota apply to the proxy's whole traffic.
    pub fn with_single_node_routing(mut self) -> Self {
        self.single_node_routing = true;
        self
    }

    /// Reports the expiry time of the listener's certificate at `/metrics`.
    pub fn with_tls_metrics(mut self, tls: Option<Tls>) -> Self {
        self.tls = tls;
        self
    }

    /// Sends a request to the nodes of its Region, and returns a node's response.
    async fn send_to_region(
        &self,
        request: &IncomingRequest,
        claim: &ParsedClaim<'_>,
        kind: RequestKind,
        timer: &mut RequestTimer,
        span: &Span,
    ) -> Result<Response<Full<Bytes>>, ApiError> {
        let claim = claim.as_ref().map_err(Clone::clone)?.as_ref();
        let time_limit = self.timeouts.total;
        let client_time_left = time_left(&request.parts.headers)?;
        let time_limit = client_time_left.map_or(time_limit, |left| left.min(time_limit));
        let regions = self.nodes.regions.load_full();
        let entry = match claim {
            // IAM is global, and the first Region manages the identities.
            Some(claim) if claim.service() != "iam" => regions
                .iter()
                .find(|entry| entry.region.as_str() == claim.region()),
            _ => regions.first(),
        };
        let entry = entry.ok_or_else(unverified_caller::unknown_region)?;
        timer.set_region(&entry.region);
        span.set_attribute("cloud.region", entry.region.as_str());
        let mut outgoing = OutgoingRequest::new(request, claim);
        outgoing.may_generate_key_pair = kind.may_generate_key_pair && client_time_left.is_none();
        outgoing.parent_span = span.traceparent().and_then(|text| text.parse().ok());
        outgoing.default_read_mode = self.consistency;
        let attempts = Attempts {
            outgoing: &outgoing,
            region: &entry.region,
            timeouts: &self.timeouts,
            deadline: Instant::now() + time_limit,
        };
        let candidates = entry.candidates(self.single_node_routing, !kind.is_read_only);
        // Canceling is safe: a node that has received the request finishes it, and writes its audit record.
        if kind.is_read_only {
            cancellable(pin!(attempts.send_read(candidates))).await
        } else {
            cancellable(Box::pin(attempts.send_write(candidates))).await
        }
    }

    /// Returns the Region of a request with this signature, if the cluster has it.
    fn region_of(&self, claim: Option<&SignatureClaim<'_>>) -> Option<Region> {
        // IAM is global, and the first Region manages the identities.
        let requested = claim
            .filter(|claim| claim.service() != "iam")
            .map(SignatureClaim::region);
        let regions = self.nodes.regions.load();
        let mut regions = regions.iter().map(|entry| &entry.region);
        let matching = regions.find(|region| requested.is_none_or(|name| region.as_str() == name));
        matching.cloned()
    }

    /// Queries a node for the names of a request's keys and caller. Returns `None` if that fails.
    async fn resolve_names(&self, request: &IncomingRequest) -> Option<KeyAndCallerNames> {
        let claim = SignatureClaim::parse(&request.parts).ok()?;
        let region = self.region_of(claim.as_ref())?;
        let regions = self.nodes.regions.load_full();
        let entry = regions.iter().find(|entry| entry.region == region)?;
        let (fixed_order, is_write) = (true, false);
        let candidates = entry.candidates(fixed_order, is_write);
        let mut outgoing = OutgoingRequest::new(request, claim.as_ref());
        outgoing.only_resolves_names = true;
        let attempts = Attempts {
            outgoing: &outgoing,
            region: &region,
            timeouts: &self.timeouts,
            deadline: Instant::now() + self.timeouts.total,
        };
        let response = cancellable(attempts.send_read(candidates)).await.ok()?;
        let body = response.into_body().collect().await.ok()?.to_bytes();
        serde_json::from_slice(&body).ok()
    }

    /// Returns the console's feed for the requests that the proxy fails itself.
    fn feed(&self) -> Option<&RequestFeed> {
        self.console.as_ref().map(|console| console.proxy_feed())
    }

    /// Responds to a KMS request, subject to the API faults if `meets_faults` is set.
    async fn handle_kms(
        &self,
        operation: &'static OperationModel,
        request: &IncomingRequest,
        meets_faults: bool,
    ) -> Response<Full<Bytes>> {
        let claim = SignatureClaim::parse(&request.parts);
        let execute = pin!(self.execute_kms(operation, request, &claim));
        let Some(api_faults) = self.api_faults.as_ref().filter(|_| meets_faults) else {
            return execute.await;
        };
        // A malformed signature names no Region, and gets its usual error.
        let claim = claim.as_ref().ok().map(Option::as_ref);
        let names = async {
            Box::pin(self.resolve_names(request))
                .await
                .unwrap_or_default()
        };
        api_faults::intercept(
            api_faults,
            (operation, claim.and_then(|claim| self.region_of(claim))),
            (request, claim.flatten()),
            (&self.request_metrics, self.feed()),
            names,
            execute,
        )
        .await
    }

    async fn execute_kms(
        &self,
        operation: &'static OperationModel,
        request: &IncomingRequest,
        claim: &ParsedClaim<'_>,
    ) -> Response<Full<Bytes>> {
        let mut timer = RequestTimer::kms(operation);
        let kind = RequestKind {
            is_read_only: operation.id.is_read_only(),
            may_generate_key_pair: operation.id.descriptor().generates_key_pair,
        };
        let (span, started_at) = (request_span("endpoint", operation, request), Instant::now());
        let response = self
            .send_to_region(request, claim, kind, &mut timer, &span)
            .await;
        let response = response.unwrap_or_else(|error| {
            span.record_error(error.code, error.status >= 500);
            let feed = self
                .feed()
                .filter(|_| !console::is_page_read(operation, &request.parts));
            if let Some(mut recorder) = FeedRecorder::begin(feed, operation, request) {
                if let Ok(claim) = claim
                    && let Some(region) = self.region_of(claim.as_ref())
                {
                    recorder.set_region(&region);
                }
                recorder.end_at_endpoint(request, &error, None, started_at.elapsed());
            }
            error_response(&error)
        });
        self.request_metrics.record_response(&timer, &response);
        response
    }

    /// Responds to an STS or IAM request, subject to the API faults if `meets_faults` is set.
    async fn handle_sts_or_iam(
        &self,
        request: &IncomingRequest,
        meets_faults: bool,
    ) -> Response<Full<Bytes>> {
        let execute = self.execute_sts_or_iam(request);
        let Some(faults) = self
            .api_faults
            .as_ref()
            .filter(|faults| meets_faults && faults.has_active())
        else {
            return execute.await;
        };
        let claim = SignatureClaim::parse(&request.parts).ok();
        let region = claim.and_then(|claim| self.region_of(claim.as_ref()));
        let names = async { self.resolve_names(request).await.unwrap_or_default() };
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

    /// Sends an STS or IAM request to a node. These are not traced.
    async fn execute_sts_or_iam(&self, request: &IncomingRequest) -> Response<Full<Bytes>> {
        let mut timer = RequestTimer::unknown();
        let mut kind = RequestKind {
            is_read_only: true,
            may_generate_key_pair: false,
        };
        let is_iam = iam::is_iam_request(&request.parts, &request.body);
        if is_iam && let Ok(parsed) = iam::Request::parse(&request.parts, &request.body) {
            timer.set_operation(parsed.name());
            kind.is_read_only = !parsed.is_write();
        } else if let Ok(action) = sts::parse(&request.parts, &request.body) {
            timer.set_operation(action.name());
        }
        let claim = SignatureClaim::parse(&request.parts);
        let response = self
            .send_to_region(request, &claim, kind, &mut timer, &Span::default())
            .await;
        let response = response.unwrap_or_else(|error| {
            if is_iam {
                return iam::error_response(&error, request.id);
            }
            let format = sts::Format::from_accept_header(&request.parts.headers);
            sts::error_response(&error, request.id, format)
        });
        self.request_metrics.record_response(&timer, &response);
        response
    }

    /// Returns the `/metrics` text of each node that responds.
    async fn scrape_nodes(&self, client: &ClientInfo) -> Vec<String> {
        let nodes = self.nodes.all_nodes();
        let scrapes = nodes
            .iter()
            .map(|node| node.metrics(client, self.timeouts.connect));
        join_all(scrapes).await.into_iter().flatten().collect()
    }

    /// Returns the readiness response, which is successful if every Region has a ready node.
    async fn health(&self) -> HookResponse {
        let regions: Vec<_> = {
            let regions = self.nodes.regions.load();
            let region = |entry: &RegionNodes| (entry.region.clone(), entry.nodes.clone());
            regions.iter().map(region).collect()
        };
        health::cluster_readiness(regions, |node: Arc<Node>| async move { node.poll().await }).await
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.polling_task.abort();
    }
}

impl Handler for Proxy {
    fn handle(&self, mut request: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>> {
        Box::pin(async move {
            let is_from_console = self.console.is_some() && console::is_for_console(&request.parts);
            let route = match &self.console {
                Some(console) if is_from_console => match console.handle(&request).await {
                    ConsoleOutcome::Response(response) => return response,
                    ConsoleOutcome::ApiRequest => {
                        let route = Route::from_api_request(&request.parts);
                        console::rewrite_for_node(&mut request.parts);
                        route
                    }
                },
                _ => Route::from_request(&request.parts),
            };
            match (route, &self.hooks) {
                (Ok(Route::Kms(operation)), _) => {
                    let meets_faults = !is_from_console || console::meets_api_faults(operation);
                    self.handle_kms(operation, &request, meets_faults).await
                }
                (Ok(Route::Sts), _) => {
                    Box::pin(self.handle_sts_or_iam(&request, !is_from_console)).await
                }
                (Ok(Route::Metrics), _) => {
                    let nodes = self.scrape_nodes(&request.client).await;
                    let own = metrics::render(
                        &self.request_metrics,
                        &self.nodes.region_names(),
                        &[],
                        self.tls.as_ref().and_then(Tls::certificate_expiry),
                    );
                    metrics::response(metrics::merge(own, &nodes))
                }
                (Ok(Route::Liveness), _) => hook_response(health::liveness()),
                (Ok(Route::Health), Some(hooks)) => hook_response(hooks.health().await),
                (Ok(Route::Control(path)), _) => {
                    hooks::control(self.control.as_ref(), path, request).await
                }
                (Ok(Route::LocalStack(page)), hooks) => {
                    hooks::localstack(hooks.as_ref(), page, request).await
                }
                (Ok(Route::Health), None) => hook_response(self.health().await),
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

#[cfg(test)]
mod tests;
