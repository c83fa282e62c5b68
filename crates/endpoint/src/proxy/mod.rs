//! The proxy that provides one endpoint for nodes in several processes, as under `keyrum cluster up`.
//!
//! The proxy reads the Region from a request's signature, and spreads the requests over that Region's ready nodes. It
//! does not verify signatures, and does not modify anything that a signature may cover. [`targets`] orders the nodes,
//! [`leader`] puts the leader first if the nodes share a host, and [`retry`] has the rules for trying more than one.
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

mod leader;
mod node;
mod polling;
mod retry;
mod targets;
mod timeouts;

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::join_all;
use http_body_util::BodyExt as _;
use hyper::http::request::Parts;
use keyrum_consensus::ReadMode;
use keyrum_runtime::{Span, spawn};
use keyrum_server::decision::{CallFacts, DECISION_HEADER};
use keyrum_server::http::{IncomingRequest, Tls, cancellable};
use keyrum_server::metrics::{self, RequestMetrics, RequestTimer};
use keyrum_server::sigv4::SignatureClaim;
use keyrum_server::{ApiAction, ApiError, ApiRequest, ApiService, CallOutcome, RequestFeed, sts};
use keyrum_types::Region;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::api_faults::KeyAndCallerNames;
use crate::call_log::BegunCall;
use crate::console::ConsoleHandler;
use crate::executor::{Executor, HttpResponse, Monitors, Reply};
use crate::front_end::FrontEnd;
use crate::hooks::{HookResponse, Hooks};
use crate::request_headers::{request_span, time_left};
use crate::{console, health, unverified_caller};
pub use leader::LeaderPreference;
use leader::{PreferredLeader, is_decided_by_leader};
pub use node::{MutualTls, ProxyTarget};
use node::{Node, OutgoingRequest};
use retry::Attempts;
pub(crate) use retry::{no_node_responded, no_response_to_write};
pub use targets::ProxyTargets;
use targets::RegionNodes;
pub use timeouts::ProxyTimeouts;

/// The HTTP handler that passes API requests to nodes in other processes.
pub type Proxy = FrontEnd<RemoteNodes>;

/// Executes the requests of a [`Proxy`].
pub struct RemoteNodes {
    nodes: ProxyTargets,
    timeouts: ProxyTimeouts,
    /// The read mode for requests that do not select one. With `None`, the node's default applies.
    consistency: Option<ReadMode>,
    /// Whether each Region's first available node gets all of that Region's requests.
    single_node_routing: bool,
    leader_preference: Option<Arc<LeaderPreference>>,
    shares_decisions: bool,
    /// The listener's TLS configuration, if any. It is used only to report the certificate's expiry.
    tls: Option<Tls>,
    polling_task: JoinHandle<()>,
}

impl Proxy {
    /// Creates a proxy for `nodes`, which may change later. Starts a task that polls them until the proxy is dropped.
    pub fn new(nodes: ProxyTargets, timeouts: ProxyTimeouts, hooks: Option<Arc<dyn Hooks>>) -> Self {
        let polling_task = spawn(polling::run(nodes.clone(), timeouts.poll_interval));
        let nodes = RemoteNodes {
            nodes,
            timeouts,
            consistency: None,
            single_node_routing: false,
            leader_preference: None,
            shares_decisions: false,
            tls: None,
            polling_task,
        };
        Self::for_executor(nodes, hooks)
    }

    /// Sets the read mode for requests that do not select one, whichever node serves them.
    pub fn with_default_read_mode(mut self, mode: ReadMode) -> Self {
        self.executor.consistency = Some(mode);
        self
    }

    /// Sends all of a Region's requests to one node while that node is up. Each node enforces request quotas
    /// separately, so this makes a quota apply to the proxy's whole traffic.
    pub fn with_single_node_routing(mut self) -> Self {
        self.executor.single_node_routing = true;
        self
    }

    /// Sends the requests that need a Region's leader straight to it, unless single-node routing is set.
    pub fn with_leader_preference(mut self, preference: Option<Arc<LeaderPreference>>) -> Self {
        self.executor.leader_preference = preference;
        self
    }

    /// Leaves the node's decision in the response to each logged call. Use it only behind a handler that removes it.
    pub fn with_shared_decisions(mut self) -> Self {
        self.executor.shares_decisions = true;
        self
    }

    /// Reports the expiry time of the listener's certificate at `/metrics`.
    pub fn with_tls_metrics(mut self, tls: Option<Tls>) -> Self {
        self.executor.tls = tls;
        self
    }
}

impl RemoteNodes {
    /// Sends a request to the nodes of its Region, and returns a node's response.
    async fn send_to_region(
        &self,
        request: &ApiRequest<'_>,
        call_number: Option<u64>,
        timer: &mut RequestTimer,
        span: &Span,
        monitors: &Monitors,
    ) -> Result<HttpResponse, ApiError> {
        let claim = request.checked_claim()?;
        let client_time_left = time_left(&request.http.parts.headers)?;
        let time_limit = client_time_left.map_or(self.timeouts.total, |left| left.min(self.timeouts.total));

        let regions = self.nodes.regions.load_full();
        let entry = find_region(&regions, claim).ok_or_else(unverified_caller::unknown_region)?;
        timer.set_region(&entry.region);
        span.set_attribute("cloud.region", entry.region.as_str());

        let mut outgoing = OutgoingRequest::new(request.signed().http, claim);
        outgoing.may_generate_key_pair =
            request.kms_operation().is_some_and(|operation| operation.id.descriptor().generates_key_pair)
                && client_time_left.is_none();
        outgoing.parent_span = span.traceparent().and_then(|text| text.parse().ok());
        outgoing.is_logged = monitors.logs_calls;
        outgoing.call_number = call_number;
        outgoing.default_read_mode = self.consistency;

        let attempts = Attempts {
            outgoing: &outgoing,
            region: &entry.region,
            timeouts: &self.timeouts,
            deadline: Instant::now() + time_limit,
            leader: self.preferred_leader(request, entry),
        };
        let mut candidates = entry.candidates(self.single_node_routing, request.is_write());
        if let Some(leader) = &attempts.leader {
            candidates.sort_by_key(|node| !leader.is(node));
        }

        // Canceling is safe: a node that has received the request finishes it, and writes its audit record.
        if request.is_write() {
            cancellable(Box::pin(attempts.send_write(candidates))).await
        } else {
            cancellable(pin!(attempts.send_read(candidates))).await
        }
    }

    /// Returns the leader that a request tries first, if any.
    fn preferred_leader<'a>(
        &'a self,
        request: &ApiRequest<'_>,
        region: &'a RegionNodes,
    ) -> Option<PreferredLeader<'a>> {
        let has_choice = !self.single_node_routing && region.nodes.len() > 1;
        let preference = self.leader_preference.as_ref()?;
        if has_choice && is_decided_by_leader(request, self.consistency) { preference.choose(region) } else { None }
    }

    /// Returns the Region of a request, if the cluster has it. A malformed signature names none.
    fn region_of(&self, request: &ApiRequest<'_>) -> Option<Region> {
        let (regions, claim) = (self.nodes.regions.load(), request.checked_claim().ok()?);
        Some(find_region(&regions, claim)?.region.clone())
    }

    /// Reads the node's decision from the response to a logged call, and keeps it from the client.
    fn take_facts(&self, response: &mut HttpResponse) -> Option<Arc<CallFacts>> {
        let facts = CallFacts::in_headers(response.headers());
        if !self.shares_decisions {
            response.headers_mut().remove(&DECISION_HEADER);
        }
        facts
    }
}

impl Executor for RemoteNodes {
    async fn execute<'r>(&self, request: &ApiRequest<'r>, logged: Option<BegunCall<'r>>, monitors: &Monitors) -> Reply {
        let (mut timer, started_at) = (start_timer(request), Instant::now());
        let call_number = logged.map(|call| call.ticket.number);
        // Only KMS requests are traced.
        let span = request
            .kms_operation()
            .map_or_else(Span::default, |operation| request_span("endpoint", operation, request.http));

        let mut response = match self.send_to_region(request, call_number, &mut timer, &span, monitors).await {
            Ok(response) => response,
            Err(error) => {
                span.record_error(error.code, error.status >= 500);
                let response = request.error_response(&error);
                // The nodes list the calls to which they have responded.
                if let Some(feed) = monitors.feed_for(request) {
                    let outcome = CallOutcome::new(self.region_of(request), Err(error));
                    feed.add(request, call_number, &outcome, started_at.elapsed(), None);
                }
                response
            }
        };
        monitors.metrics.record_response(&timer, &response);

        let facts = if monitors.logs_calls { self.take_facts(&mut response) } else { None };
        Reply { response, facts }
    }

    async fn region(&self, request: &ApiRequest<'_>) -> Option<Region> {
        self.region_of(request)
    }

    async fn names(&self, request: &ApiRequest<'_>) -> Option<KeyAndCallerNames> {
        let (regions, claim) = (self.nodes.regions.load_full(), request.checked_claim().ok()?);
        let entry = find_region(&regions, claim)?;
        let (fixed_order, is_write) = (true, false);
        let candidates = entry.candidates(fixed_order, is_write);
        let mut outgoing = OutgoingRequest::new(request.signed().http, claim);
        outgoing.only_resolves_names = true;
        // Only in a logged call does a node heed the step of a tagging change, and return the whole caller.
        outgoing.is_logged = request.kms_operation().is_some();
        let attempts = Attempts {
            outgoing: &outgoing,
            region: &entry.region,
            timeouts: &self.timeouts,
            deadline: Instant::now() + self.timeouts.total,
            leader: None,
        };
        let response = cancellable(attempts.send_read(candidates)).await.ok()?;
        let body = response.into_body().collect().await.ok()?.to_bytes();
        serde_json::from_slice(&body).ok()
    }

    async fn metrics(&self, request: &IncomingRequest, own: &RequestMetrics) -> String {
        let nodes = self.nodes.all_nodes();
        let scrapes = nodes.iter().map(|node| node.metrics(&request.client, self.timeouts.connect));
        let scraped: Vec<_> = join_all(scrapes).await.into_iter().flatten().collect();
        let certificate_expiry = self.tls.as_ref().and_then(Tls::certificate_expiry);
        let own = metrics::render(own, &self.nodes.region_names(), &[], certificate_expiry);
        metrics::merge(own, &scraped)
    }

    /// Returns a response that is successful if every Region has a ready node.
    async fn readiness(&self) -> Option<HookResponse> {
        let regions: Vec<_> = {
            let regions = self.nodes.regions.load();
            let region = |entry: &RegionNodes| (entry.region.clone(), entry.nodes.clone());
            regions.iter().map(region).collect()
        };
        let poll = |node: Arc<Node>| async move { node.poll().await };
        Some(health::cluster_readiness(regions, poll).await)
    }

    fn console_feed(console: &dyn ConsoleHandler) -> RequestFeed {
        console.proxy_feed().clone()
    }

    fn prepare_console_request(parts: &mut Parts) {
        console::rewrite_for_node(parts);
    }
}

impl Drop for RemoteNodes {
    fn drop(&mut self) {
        self.polling_task.abort();
    }
}

/// Returns the nodes that serve a request with this signature.
fn find_region<'r>(regions: &'r [RegionNodes], claim: Option<&SignatureClaim<'_>>) -> Option<&'r RegionNodes> {
    // IAM is global, and the first Region manages the identities.
    match claim.filter(|claim| claim.service() != ApiService::Iam.name()) {
        Some(claim) => regions.iter().find(|entry| entry.region.as_str() == claim.region()),
        None => regions.first(),
    }
}

/// Starts to time a request under the name that the node's metrics give it.
fn start_timer(request: &ApiRequest<'_>) -> RequestTimer {
    match request.action {
        None => RequestTimer::unknown(),
        Some(action @ (ApiAction::Kms(_) | ApiAction::Iam(_) | ApiAction::Tagging(_))) => RequestTimer::of(action),
        Some(ApiAction::Sts(_)) => {
            let mut timer = RequestTimer::unknown();
            if let Ok(parsed) = sts::parse(&request.http.parts, &request.http.body) {
                timer.set_operation(parsed.name());
            }
            timer
        }
    }
}

#[cfg(test)]
mod tests;
