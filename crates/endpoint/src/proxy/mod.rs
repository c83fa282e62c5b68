//! The proxy that provides one endpoint for nodes in several processes, as under `keyrum cluster up`.
//!
//! The proxy reads the Region from a request's signature, and spreads the requests over that Region's ready nodes. It
//! does not verify signatures, and does not modify anything that a signature may cover.
//!
//! - **A write is sent only once.** It fails over to another node only if no part of it was sent. If no response
//!   arrives, the client gets an error that says the outcome is unknown. Writes avoid a node that is slow to respond to
//!   a poll, or that reports another leader than the majority.
//! - **A read is hedged.** It also goes to another node if that node reports a different leader, or if the first node
//!   has not responded within 1.5 seconds. The first response that is not a server error wins.
//! - **All attempts share a deadline** of 4.9 seconds. The proxy passes the remaining time in the
//!   `x-keyrum-time-left-ms` header, so that the node can respond before the deadline.
//!
//! Generating an RSA key pair can take longer than that deadline. The proxy waits for such a request as long as the
//! node responds to liveness checks. It tries no other node unless the leader has changed, because the nodes would
//! compete for the same cores. For such a read, the first node may wait for its Region for only half of the time, so
//! that another node can take over if the first is partitioned.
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

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt as _, Full};
use hyper::Response;
use hyper::body::Bytes;
use keyrum_consensus::ReadMode;
use keyrum_peers::{NodeName, OperatorConnector};
use keyrum_runtime::{BoxFuture, Network, Span, World, spawn};
use keyrum_server::http::{
    ClientInfo, EventStream, Handler, IncomingRequest, ProxyToken, Tls, cancellable,
    error_response, overloaded,
};
use keyrum_server::metrics::{self, RequestMetrics, RequestTimer};
use keyrum_server::paths::RESOLVE_NAMES_HEADER;
use keyrum_server::protocol::model::Operation;
use keyrum_server::sigv4::SignatureClaim;
use keyrum_server::{ApiError, FeedRecorder, RequestFeed, iam, sts};
use keyrum_types::{NodeId, Region};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use crate::api_faults::{ApiFaults, KeyAndCallerNames};
use crate::console::{ConsoleHandler, ConsoleOutcome};
use crate::hooks::{ControlApi, HookResponse, Hooks, hook_response};
use crate::request_headers::{request_span, time_left};
use crate::route::Route;
use crate::{api_faults, console, health, hooks, unsupported_services, unverified_caller};
use node::{Node, OutgoingRequest, SendError};
use polling::NodeState;

/// The proxy's timeouts. A client must learn within 5 s that a Region has no quorum, including the network round trip.
/// A node on its own gives up after 4.5 s.
#[derive(Debug, Clone)]
pub struct ProxyTimeouts {
    /// How long connecting to a node may take.
    pub connect: Duration,
    /// How long to wait before a read is also sent to another node.
    pub hedge: Duration,
    /// The deadline for a whole request, however many nodes are tried.
    pub total: Duration,
    /// The part of `total` that is reserved for the response to travel back from the node.
    pub response_margin: Duration,
    /// The pause between two polls of a node that is down or not ready.
    pub poll_interval: Duration,
    /// The deadline for a request that may generate a key pair. It exceeds the node's own limit.
    pub key_pair_generation: Duration,
}

impl Default for ProxyTimeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_millis(1000),
            hedge: Duration::from_millis(1500),
            total: Duration::from_millis(4900),
            response_margin: Duration::from_millis(400),
            poll_interval: Duration::from_millis(250),
            key_pair_generation: Duration::from_secs(58),
        }
    }
}

impl ProxyTimeouts {
    /// Returns how long a node may work on a request that is sent now, or `None` if no time is left.
    fn time_left_for_node(&self, deadline: Instant) -> Option<Duration> {
        let left = deadline.checked_duration_since(Instant::now() + self.response_margin)?;
        (left >= Duration::from_millis(1)).then_some(left)
    }
}

/// The address of one node, and how the proxy authenticates to it.
#[derive(Clone, PartialEq, Eq)]
pub struct ProxyTarget {
    /// The address of the node's API, as `HOST:PORT`.
    pub addr: String,
    /// The token that makes the node trust the forwarded client details. Without it, the node sees the proxy as the
    /// client.
    pub token: Option<ProxyToken>,
    /// The mutual TLS settings for a node on another host. The node then trusts the proxy because of its certificate.
    pub mutual_tls: Option<MutualTls>,
}

/// The settings for a connection on which both ends present certificates of the cluster.
#[derive(Clone)]
pub struct MutualTls {
    /// The credentials that this end presents.
    pub operator: Arc<OperatorConnector>,
    /// The node whose certificate the other end must present.
    pub node: NodeName,
}

impl std::fmt::Debug for MutualTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MutualTls({})", self.node)
    }
}

impl PartialEq for MutualTls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.operator, &other.operator) && self.node == other.node
    }
}

impl Eq for MutualTls {}

/// The nodes that a proxy can send requests to, by Region. Clones are cheap, and share the same list.
#[derive(Clone)]
pub struct ProxyTargets {
    network: Arc<dyn Network>,
    regions: Arc<ArcSwap<Vec<RegionNodes>>>,
    /// Changes when a node is added or removed.
    membership: watch::Sender<()>,
}

/// The nodes of one Region, and the round-robin counter.
struct RegionNodes {
    region: Region,
    nodes: Vec<Arc<Node>>,
    turn: AtomicUsize,
}

impl ProxyTargets {
    /// Creates an empty list. Connections will use the world's network.
    pub fn new(world: &World) -> Self {
        Self {
            network: world.network.clone(),
            regions: Arc::default(),
            membership: watch::Sender::new(()),
        }
    }

    /// Replaces all Regions and their nodes. The first Region serves unsigned requests. Unchanged nodes keep their
    /// connections.
    pub fn set(&self, regions: Vec<(Region, Vec<ProxyTarget>)>) {
        let previous = self.regions.load();
        let before = self.all_nodes();
        let existing_node = |target: &ProxyTarget| {
            let mut nodes = previous.iter().flat_map(|entry| &entry.nodes);
            nodes.find(|node| node.has_target(target)).cloned()
        };
        let node_for = |target: ProxyTarget| {
            existing_node(&target)
                .unwrap_or_else(|| Arc::new(Node::new(target, self.network.clone())))
        };
        let previous_turn = |region: &Region| {
            let entry = previous.iter().find(|entry| entry.region == *region);
            entry.map_or(0, |entry| entry.turn.load(Ordering::Relaxed))
        };
        let entry = |(region, nodes): (Region, Vec<ProxyTarget>)| RegionNodes {
            turn: AtomicUsize::new(previous_turn(&region)),
            region,
            nodes: nodes.into_iter().map(node_for).collect(),
        };
        self.regions
            .store(Arc::new(regions.into_iter().map(entry).collect()));
        let after = self.all_nodes();
        let nodes_changed = before
            .iter()
            .map(Arc::as_ptr)
            .ne(after.iter().map(Arc::as_ptr));
        if nodes_changed {
            self.membership.send_replace(());
        }
    }

    fn all_nodes(&self) -> Vec<Arc<Node>> {
        let regions = self.regions.load();
        regions
            .iter()
            .flat_map(|entry| entry.nodes.clone())
            .collect()
    }

    fn region_names(&self) -> Vec<Region> {
        let regions = self.regions.load();
        regions.iter().map(|entry| entry.region.clone()).collect()
    }
}

impl RegionNodes {
    /// Returns the nodes in the order in which to try them: ready, then alive, then down. The best nodes take turns to
    /// be first, unless `fixed_order` is set. A write is sent only once, so without `fixed_order` it also avoids nodes
    /// that are slow or that report another leader than the majority does.
    fn candidates(&self, fixed_order: bool, is_write: bool) -> Vec<Arc<Node>> {
        let leaders = || self.nodes.iter().filter_map(|node| node.leader());
        let has_majority = |majority_leader: &NodeId| {
            leaders().filter(|other| other == majority_leader).count() * 2 > self.nodes.len()
        };
        let avoids_suspect_nodes = is_write && !fixed_order;
        let majority_leader = match avoids_suspect_nodes {
            true => leaders().find(has_majority),
            false => None,
        };
        let is_avoided = |node: &Node| {
            avoids_suspect_nodes && node.is_slow()
                || majority_leader.is_some() && node.leader() != majority_leader
        };
        // Sort the nodes by rank, and then rotate those that share the best rank.
        let mut nodes: Vec<_> = self
            .nodes
            .iter()
            .map(|node| ((node.state(), is_avoided(node)), node))
            .collect();
        nodes.sort_by_key(|(rank, _)| *rank);
        if !fixed_order && let Some(best) = nodes.chunk_by_mut(|a, b| a.0 == b.0).next() {
            best.rotate_left(self.turn.fetch_add(1, Ordering::Relaxed) % best.len());
        }
        nodes.into_iter().map(|(_, node)| node.clone()).collect()
    }
}

/// How long a node may take to respond to a readiness poll. It is shorter than the timeout of the clients that query
/// the proxy's health.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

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
        (is_read_only, may_generate_key_pair): (bool, bool),
        timer: &mut RequestTimer,
        span: &Span,
    ) -> Result<Response<Full<Bytes>>, ApiError> {
        let claim = SignatureClaim::parse(&request.parts)?;
        let time_limit = self.timeouts.total;
        let client_time_left = time_left(&request.parts.headers)?;
        let time_limit = client_time_left.map_or(time_limit, |left| left.min(time_limit));
        let deadline = Instant::now() + time_limit;
        let (region, candidates) = {
            let regions = self.nodes.regions.load();
            let entry = match &claim {
                // IAM is global, and the first Region manages the identities.
                Some(claim) if claim.service() != "iam" => regions
                    .iter()
                    .find(|entry| entry.region.as_str() == claim.region()),
                _ => regions.first(),
            };
            let entry = entry.ok_or_else(unverified_caller::unknown_region)?;
            (
                entry.region.clone(),
                entry.candidates(self.single_node_routing, !is_read_only),
            )
        };
        timer.set_region(&region);
        let mut outgoing = OutgoingRequest::new(request, claim.as_ref());
        outgoing.may_generate_key_pair = may_generate_key_pair && client_time_left.is_none();
        span.set_attribute("cloud.region", region.as_str());
        outgoing.set_parent_span(span, claim.as_ref());
        if let Some(mode) = self.consistency {
            outgoing.set_default_read_mode(mode);
        }
        // Cancelling is safe: a node that has received the request finishes it, and writes its audit record.
        if is_read_only {
            cancellable(self.send_read(&region, candidates, &outgoing, deadline)).await
        } else {
            cancellable(self.send_write(&region, candidates, &outgoing, deadline)).await
        }
    }

    /// Returns the Region of a request with this signature, if the cluster has it.
    fn region_of(&self, claim: Option<&SignatureClaim<'_>>) -> Option<Region> {
        let requested = claim.map(SignatureClaim::region);
        let regions = self.nodes.regions.load();
        let mut regions = regions.iter().map(|entry| &entry.region);
        let matching = regions.find(|region| requested.is_none_or(|name| region.as_str() == name));
        matching.cloned()
    }

    /// Queries a node for the names of a request's keys and caller. Returns `None` if that fails.
    async fn resolve_names(&self, request: &IncomingRequest) -> Option<KeyAndCallerNames> {
        let claim = SignatureClaim::parse(&request.parts).ok()?;
        let region = self.region_of(claim.as_ref())?;
        let candidates = {
            let regions = self.nodes.regions.load();
            let entry = regions.iter().find(|entry| entry.region == region)?;
            let (fixed_order, is_write) = (true, false);
            entry.candidates(fixed_order, is_write)
        };
        let mut outgoing = OutgoingRequest::new(request, claim.as_ref());
        outgoing.set_flag_header(RESOLVE_NAMES_HEADER);
        let deadline = Instant::now() + self.timeouts.total;
        let response = cancellable(self.send_read(&region, candidates, &outgoing, deadline))
            .await
            .ok()?;
        let body = response.into_body().collect().await.ok()?.to_bytes();
        serde_json::from_slice(&body).ok()
    }

    /// Returns the console's feed for the requests that the proxy fails itself.
    fn feed(&self) -> Option<&RequestFeed> {
        self.console.as_ref().map(|console| console.proxy_feed())
    }

    async fn respond_to_kms(
        &self,
        operation: &'static Operation,
        request: &IncomingRequest,
    ) -> Response<Full<Bytes>> {
        let mut timer = RequestTimer::kms(operation);
        let properties = (operation.is_read_only, operation.may_generate_key_pair());
        let (span, started_at) = (request_span("endpoint", operation, request), Instant::now());
        let response = self
            .send_to_region(request, properties, &mut timer, &span)
            .await;
        let response = response.unwrap_or_else(|error| {
            span.record_error(error.code, error.status >= 500);
            let feed = self
                .feed()
                .filter(|_| !console::is_page_read(operation, &request.parts));
            if let Some(mut recorder) = FeedRecorder::begin(feed, operation, request) {
                let claim = SignatureClaim::parse(&request.parts).ok();
                if let Some(region) = claim.and_then(|claim| self.region_of(claim.as_ref())) {
                    recorder.set_region(&region);
                }
                recorder.end_at_endpoint(request, &error, None, started_at.elapsed());
            }
            error_response(&error)
        });
        self.request_metrics.record_response(&timer, &response);
        response
    }

    /// Sends a write to the first of the `candidates` that it can be sent to. It is never sent to a second node.
    async fn send_write(
        &self,
        region: &Region,
        candidates: Vec<Arc<Node>>,
        outgoing: &OutgoingRequest,
        deadline: Instant,
    ) -> Result<Response<Full<Bytes>>, ApiError> {
        for node in &candidates {
            if self.timeouts.time_left_for_node(deadline).is_none() {
                break;
            }
            let halve_time_left = false;
            let mut response = pin!(node.send(outgoing, &self.timeouts, deadline, halve_time_left));
            let response = loop {
                match timeout(self.timeouts.poll_interval, &mut response).await {
                    Ok(response) => break response,
                    // Poll the nodes, so that later writes know whether the Region has a new leader.
                    Err(_) => candidates.iter().for_each(|node| node.poll_soon()),
                }
            };
            match response {
                Ok(node_response) => return Ok(node_response),
                Err(SendError::NoDescriptor) => return Err(overloaded()),
                Err(failure) => {
                    node.mark_down();
                    if failure == SendError::NoResponse {
                        return Err(no_response_to_write(region));
                    }
                }
            }
        }
        Err(no_node_responded(region))
    }

    /// Sends a read to the first node in `untried`, and hedges it: if that node is slow or fails, further nodes get the
    /// read too, and the first response wins. Returns a server error only if no node does better.
    async fn send_read(
        &self,
        region: &Region,
        mut untried: Vec<Arc<Node>>,
        outgoing: &OutgoingRequest,
        deadline: Instant,
    ) -> Result<Response<Full<Bytes>>, ApiError> {
        // The result to return if no node does better: a node's server error, or the proxy's own overload error.
        let mut fallback_error = None;
        let mut in_flight = FuturesUnordered::new();
        let mut pending_nodes: Vec<Arc<Node>> = Vec::new();
        // The time at which to try another node, even if the pending ones have shown no problem.
        let mut hedge_at = Instant::now();
        loop {
            // Choose the next node to try: the first one if nothing is pending, any node that is not down once it is
            // time to hedge, and before that only a node that follows another leader than the pending nodes.
            let next = if pending_nodes.is_empty() {
                (!untried.is_empty()).then_some(0)
            } else if Instant::now() >= hedge_at {
                untried
                    .iter()
                    .position(|node| node.state() != NodeState::Down)
            } else {
                let follows_other_leader = |node: &Arc<Node>| {
                    node.leader().is_some()
                        && pending_nodes
                            .iter()
                            .all(|other| other.leader() != node.leader())
                };
                untried.iter().position(follows_other_leader)
            };
            // Send the read to that node, if there is time left.
            if let Some(next) =
                next.filter(|_| self.timeouts.time_left_for_node(deadline).is_some())
            {
                let node = untried.remove(next);
                // A slow response may mean that the node is generating a key pair. A partitioned node must therefore
                // report its failure while there is still time for another node.
                let is_first = pending_nodes.is_empty() && fallback_error.is_none();
                let halve_time_left = outgoing.may_generate_key_pair
                    && is_first
                    && untried
                        .iter()
                        .any(|other| other.state() == NodeState::Ready);
                pending_nodes.push(node.clone());
                in_flight.push(async move {
                    let response = node
                        .send(outgoing, &self.timeouts, deadline, halve_time_left)
                        .await;
                    (node, response)
                });
                hedge_at = Instant::now()
                    + match outgoing.may_generate_key_pair {
                        true => self.timeouts.key_pair_generation,
                        false => self.timeouts.hedge,
                    };
            }
            if in_flight.is_empty() {
                return fallback_error.unwrap_or_else(|| Err(no_node_responded(region)));
            }
            // Wait for a response, for at most one poll interval. After a failure, the next node is tried at once.
            let wait_started = Instant::now();
            tokio::select! {
                biased;
                Some((node, response)) = in_flight.next() => {
                    pending_nodes.retain(|other| !Arc::ptr_eq(other, &node));
                    match response {
                        Ok(response) if response.status().is_server_error() => fallback_error = Some(Ok(response)),
                        Ok(response) => return Ok(response),
                        Err(SendError::NoDescriptor) => fallback_error = fallback_error.or(Some(Err(overloaded()))),
                        Err(_) => node.mark_down(),
                    }
                    hedge_at = Instant::now();
                }
                () = sleep_until(wait_started + self.timeouts.poll_interval) => {
                    // Poll the nodes to learn whether the Region has a new leader.
                    pending_nodes.iter().chain(&untried).for_each(|node| node.poll_soon());
                    // If the time to hedge passed during this wait, the last node is slow. It gets no new requests
                    // until it responds to a poll.
                    if let Some(slow) = pending_nodes.last().filter(|_| wait_started < hedge_at && hedge_at <= Instant::now()) {
                        slow.mark_down();
                    }
                }
            }
        }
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
                    let Some(api_faults) = self.api_faults.as_ref().filter(|_| meets_faults) else {
                        return self.respond_to_kms(operation, &request).await;
                    };
                    // A malformed signature names no Region, and gets its usual error.
                    let (region, claim) = match SignatureClaim::parse(&request.parts) {
                        Ok(claim) => (self.region_of(claim.as_ref()), claim),
                        Err(_) => (None, None),
                    };
                    let names = async { self.resolve_names(&request).await.unwrap_or_default() };
                    let execute = self.respond_to_kms(operation, &request);
                    api_faults::intercept(
                        api_faults,
                        (operation, region),
                        (&request, claim.as_ref()),
                        (&self.request_metrics, self.feed()),
                        names,
                        execute,
                    )
                    .await
                }
                (Ok(Route::Sts), _) => {
                    let mut timer = RequestTimer::unknown();
                    let (mut is_read_only, may_generate_key_pair) = (true, false);
                    let is_iam = iam::is_iam_request(&request.parts, &request.body);
                    if is_iam && let Ok(parsed) = iam::Request::parse(&request.parts, &request.body)
                    {
                        timer.set_operation(parsed.name());
                        is_read_only = !parsed.is_write();
                    } else if let Ok(action) = sts::parse(&request.parts, &request.body) {
                        timer.set_operation(action.name());
                    }
                    // STS and IAM requests are not traced.
                    let no_span = Span::default();
                    let response = self
                        .send_to_region(
                            &request,
                            (is_read_only, may_generate_key_pair),
                            &mut timer,
                            &no_span,
                        )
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

/// Returns the error for a write that was sent but got no response.
pub(crate) fn no_response_to_write(region: &Region) -> ApiError {
    ApiError::outcome_unknown(format!(
        "The request was sent to a node of the Region {region}, but no response arrived. It may still take effect."
    ))
}

/// Returns the error for a request that no node served in time, and that changed nothing.
pub(crate) fn no_node_responded(region: &Region) -> ApiError {
    ApiError::dependency_timeout(format!(
        "No node of the Region {region} responded in time. Nothing was changed."
    ))
}

#[cfg(test)]
mod tests;
