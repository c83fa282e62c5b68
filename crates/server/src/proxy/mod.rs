//! One endpoint for the nodes of several processes: reads the Region off a request and passes it
//! on, unread otherwise, to a node of that Region.
//!
//! A request that changes something is sent once. It goes to another node only if nothing of it
//! was sent; if the answer does not come, the client is told that the outcome is unknown. A
//! request that only reads goes to further nodes while the first is silent or follows a deposed leader; the first good
//! answer counts.
//!
//! A node that looks for a key pair may take longer than that. It is waited for as long as it answers
//! when it is asked whether it is there, and no other is asked unless the leader has changed: all would look on the same
//! cores.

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
use keyrum_peers::{NodeName, Operator};
use keyrum_runtime::{BoxFuture, Network, Span, World, spawn};
use keyrum_types::{NodeId, Region};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use crate::answers::{self, Answers, Names};
use crate::console::{self, ConsoleHandler, ConsoleOutcome};
use crate::endpoint::{span_of, time_left};
use crate::error::ApiError;
use crate::health;
use crate::hooks::{self, ControlApi, HookAnswer, Hooks, hook_answer};
use crate::http::{
    Handler, Incoming, Live, Origin, ProxyToken, Tls, cancellable, error_answer, overloaded,
};
use crate::identity;
use crate::metrics::{self, Call, Calls};
use crate::model::Operation;
use crate::other_services;
use crate::paths::ASKS_NAMES;
use crate::route::Route;
use crate::sigv4::Claim;
use crate::sts;
use node::{Failure, Node, Outgoing};
use polling::State;

/// How long nodes may take to answer. A Region without a quorum has 5 s to say so, with the way to
/// the client and back; a node by itself gives up after 4.5 s.
#[derive(Debug, Clone)]
pub struct ProxyWaits {
    /// For a connection to a node.
    pub connect: Duration,
    /// Until a read is also sent to another node.
    pub hedge: Duration,
    /// For the whole, however many nodes are asked.
    pub answer: Duration,
    /// How much of that a node leaves for its answer's way back.
    pub way_back: Duration,
    /// Between two polls of a node that is down or not ready.
    pub probe: Duration,
    /// For a node that looks for a key pair: longer than it does.
    pub search: Duration,
}

impl Default for ProxyWaits {
    fn default() -> Self {
        Self {
            connect: Duration::from_millis(1000),
            hedge: Duration::from_millis(1500),
            answer: Duration::from_millis(4900),
            way_back: Duration::from_millis(400),
            probe: Duration::from_millis(250),
            search: Duration::from_secs(58),
        }
    }
}

impl ProxyWaits {
    /// How long a node that is asked now may work, if that is any time at all.
    fn left(&self, deadline: Instant) -> Option<Duration> {
        let left = deadline.checked_duration_since(Instant::now() + self.way_back)?;
        (left >= Duration::from_millis(1)).then_some(left)
    }
}

/// Where one node is.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeAt {
    /// Its API's address, `HOST:PORT`.
    pub addr: String,
    /// What it believes this proxy by; without it, it takes requests as coming from here.
    pub token: Option<ProxyToken>,
    /// How it is reached on another machine: protected, and believing this proxy by its certificate.
    pub protected: Option<Protected>,
}

/// A connection that both ends protect with certificates of the cluster.
#[derive(Clone)]
pub struct Protected {
    /// What this end shows.
    pub by: Arc<Operator>,
    /// Who must be at the other one.
    pub node: NodeName,
}

impl std::fmt::Debug for Protected {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Protected({})", self.node)
    }
}

impl PartialEq for Protected {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.by, &other.by) && self.node == other.node
    }
}

impl Eq for Protected {}

/// Where the nodes of a cluster are. Cheap to clone; all clones change together.
#[derive(Clone)]
pub struct Nodes {
    network: Arc<dyn Network>,
    regions: Arc<ArcSwap<Vec<Entry>>>,
    /// Changes when a node is added or removed.
    membership: watch::Sender<()>,
}

struct Entry {
    region: Region,
    nodes: Vec<Arc<Node>>,
    turn: AtomicUsize,
}

impl Nodes {
    /// No Regions yet; connections will be made through the world's network.
    pub fn new(world: &World) -> Self {
        Self {
            network: world.network.clone(),
            regions: Arc::default(),
            membership: watch::Sender::new(()),
        }
    }

    /// Puts these Regions, each with its nodes, in place of the former ones. The first Region takes unsigned requests. Nodes that stay keep their
    /// connections.
    pub fn set(&self, regions: Vec<(Region, Vec<NodeAt>)>) {
        let former = self.regions.load();
        let before = self.all();
        let known = |at: &NodeAt| {
            let mut nodes = former.iter().flat_map(|entry| &entry.nodes);
            nodes.find(|node| node.is_at(at)).cloned()
        };
        let node = |at: NodeAt| {
            known(&at).unwrap_or_else(|| Arc::new(Node::new(at, self.network.clone())))
        };
        let turn = |region: &Region| {
            let entry = former.iter().find(|entry| entry.region == *region);
            entry.map_or(0, |entry| entry.turn.load(Ordering::Relaxed))
        };
        let entry = |(region, nodes): (Region, Vec<NodeAt>)| Entry {
            turn: AtomicUsize::new(turn(&region)),
            region,
            nodes: nodes.into_iter().map(node).collect(),
        };
        self.regions
            .store(Arc::new(regions.into_iter().map(entry).collect()));
        let after = self.all();
        if before
            .iter()
            .map(Arc::as_ptr)
            .ne(after.iter().map(Arc::as_ptr))
        {
            self.membership.send_replace(());
        }
    }

    fn all(&self) -> Vec<Arc<Node>> {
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

impl Entry {
    /// Returns the nodes in the order they are tried: ready, then alive, then down. The best ones take turns to be
    /// first, unless `fixed`. A write is sent only once, so it also avoids nodes that are slow or follow a deposed leader.
    fn order(&self, fixed: bool, is_write: bool) -> Vec<Arc<Node>> {
        let leaders = || self.nodes.iter().filter_map(|node| node.leader());
        let has_majority = |leader: &NodeId| {
            leaders().filter(|other| other == leader).count() * 2 > self.nodes.len()
        };
        let is_careful = is_write && !fixed;
        let leader = leaders().take_while(|_| is_careful).find(has_majority);
        let is_avoided = |node: &Node| {
            is_careful && node.is_slow() || leader.is_some() && node.leader() != leader
        };
        let mut nodes: Vec<_> = self
            .nodes
            .iter()
            .map(|node| ((node.state(), is_avoided(node)), node))
            .collect();
        nodes.sort_by_key(|(rank, _)| *rank);
        if !fixed && let Some(best) = nodes.chunk_by_mut(|a, b| a.0 == b.0).next() {
            best.rotate_left(self.turn.fetch_add(1, Ordering::Relaxed) % best.len());
        }
        nodes.into_iter().map(|(_, node)| node.clone()).collect()
    }
}

/// How long a node may take to say how it is: less than whoever asks waits.
const HEALTH_WAIT: Duration = Duration::from_secs(3);

/// Passes requests on.
pub struct Proxy {
    nodes: Nodes,
    waits: ProxyWaits,
    hooks: Option<Arc<dyn Hooks>>,
    control: Option<Arc<dyn ControlApi>>,
    console: Option<Arc<dyn ConsoleHandler>>,
    /// How requests read that do not say; `None` leaves it to the node.
    consistency: Option<ReadMode>,
    /// Whether each Region's first node that is up gets all its requests.
    one_node: bool,
    answers: Option<Arc<Answers>>,
    calls: Arc<Calls>,
    /// What callers are shown, if anything.
    tls: Option<Tls>,
    looking_after: JoinHandle<()>,
}

impl Proxy {
    /// A proxy for `nodes`, which may still change. Starts a task that ends with the proxy.
    pub fn new(nodes: Nodes, waits: ProxyWaits, hooks: Option<Arc<dyn Hooks>>) -> Self {
        let looking_after = spawn(polling::run(nodes.clone(), waits.probe));
        Self {
            nodes,
            waits,
            hooks,
            control: None,
            console: None,
            consistency: None,
            one_node: false,
            answers: None,
            calls: Arc::new(Calls::new()),
            tls: None,
            looking_after,
        }
    }

    /// Serves the control API too.
    pub fn with_control(mut self, control: Arc<dyn ControlApi>) -> Self {
        self.control = Some(control);
        self
    }

    /// Has a page for people, too.
    pub fn with_console(mut self, console: Option<Arc<dyn ConsoleHandler>>) -> Self {
        if let Some(console) = &console {
            console.watch(&self.calls);
        }
        self.console = console;
        self
    }

    /// Has requests that do not say how they read, read so, whichever node gets them.
    pub fn reading(mut self, mode: ReadMode) -> Self {
        self.consistency = Some(mode);
        self
    }

    /// Has faults that somebody puts in force answer calls of KMS.
    pub fn with_answers(mut self, answers: Arc<Answers>) -> Self {
        self.answers = Some(answers);
        self
    }

    /// Gives one node of each Region all its requests while it is up: so that request quotas,
    /// which each node keeps by itself, hold for all that comes this way.
    pub fn counting(mut self) -> Self {
        self.one_node = true;
        self
    }

    /// Tells when the certificate ends that its listener shows.
    pub fn showing(mut self, tls: Option<Tls>) -> Self {
        self.tls = tls;
        self
    }

    async fn pass_on(
        &self,
        request: &Incoming,
        (reads, searches): (bool, bool),
        counted: &mut Call,
        span: &Span,
    ) -> Result<Response<Full<Bytes>>, ApiError> {
        let claim = Claim::of(&request.parts)?;
        let answer = self.waits.answer;
        let hurried = time_left(&request.parts.headers)?;
        let answer = hurried.map_or(answer, |left| left.min(answer));
        let deadline = Instant::now() + answer;
        let (region, order) = {
            let regions = self.nodes.regions.load();
            let entry = match &claim {
                Some(claim) => regions
                    .iter()
                    .find(|entry| entry.region.as_str() == claim.region()),
                None => regions.first(),
            };
            let entry = entry.ok_or_else(identity::wrong_region)?;
            (entry.region.clone(), entry.order(self.one_node, !reads))
        };
        counted.is_for(&region);
        let mut outgoing = Outgoing::of(request, claim.as_ref());
        outgoing.searches = searches && hurried.is_none();
        span.note("cloud.region", region.as_str());
        outgoing.is_part_of(span, claim.as_ref());
        if let Some(mode) = self.consistency {
            outgoing.read_by_default(mode);
        }
        // A node that has received the request finishes it, and writes its audit record.
        if reads {
            cancellable(self.read(&region, order, &outgoing, deadline)).await
        } else {
            cancellable(self.change(&region, order, &outgoing, deadline)).await
        }
    }

    /// The cluster's Region that a request is for.
    fn region_of(&self, request: &Incoming) -> Option<Region> {
        let claim = Claim::of(&request.parts).ok()?;
        let named = claim.as_ref().map(Claim::region);
        let regions = self.nodes.regions.load();
        let mut regions = regions.iter().map(|entry| &entry.region);
        let found = regions.find(|region| named.is_none_or(|name| region.as_str() == name));
        found.cloned()
    }

    /// What a call is about, if a node can tell.
    async fn names(&self, request: &Incoming) -> Option<Names> {
        let claim = Claim::of(&request.parts).ok()?;
        let region = self.region_of(request)?;
        let order = {
            let regions = self.nodes.regions.load();
            let entry = regions.iter().find(|entry| entry.region == region)?;
            entry.order(true, false)
        };
        let mut outgoing = Outgoing::of(request, claim.as_ref());
        outgoing.ask(ASKS_NAMES);
        let deadline = Instant::now() + self.waits.answer;
        let answer = cancellable(self.read(&region, order, &outgoing, deadline))
            .await
            .ok()?;
        let body = answer.into_body().collect().await.ok()?.to_bytes();
        serde_json::from_slice(&body).ok()
    }

    async fn kms(
        &self,
        operation: &'static Operation,
        request: &Incoming,
    ) -> Response<Full<Bytes>> {
        let mut call = Call::kms(operation);
        let how = (operation.reads, operation.searches());
        let span = span_of("endpoint", operation, request);
        let answer = self.pass_on(request, how, &mut call, &span).await;
        let answer = answer.unwrap_or_else(|error| {
            span.failed(error.code, error.status >= 500);
            error_answer(&error)
        });
        self.calls.end_with(&call, &answer);
        answer
    }

    async fn change(
        &self,
        region: &Region,
        order: Vec<Arc<Node>>,
        outgoing: &Outgoing,
        deadline: Instant,
    ) -> Result<Response<Full<Bytes>>, ApiError> {
        for node in &order {
            if self.waits.left(deadline).is_none() {
                break;
            }
            let mut response = pin!(node.ask(outgoing, &self.waits, deadline, false));
            let response = loop {
                match timeout(self.waits.probe, &mut response).await {
                    Ok(response) => break response,
                    // The polls show later writes whether the Region has another leader by now.
                    Err(_) => order.iter().for_each(|node| node.poll_soon()),
                }
            };
            match response {
                Ok(answer) => return Ok(answer),
                Err(Failure::NoDescriptor) => return Err(overloaded()),
                Err(failure) => {
                    node.mark_down();
                    if failure == Failure::Unanswered {
                        return Err(unanswered(region));
                    }
                }
            }
        }
        Err(nobody(region))
    }

    async fn read(
        &self,
        region: &Region,
        mut untried: Vec<Arc<Node>>,
        outgoing: &Outgoing,
        deadline: Instant,
    ) -> Result<Response<Full<Bytes>>, ApiError> {
        let mut fallback = None;
        let mut asked = FuturesUnordered::new();
        let mut silent: Vec<Arc<Node>> = Vec::new();
        // When another node is asked even if nothing is known against the silent ones.
        let mut hedge = Instant::now();
        loop {
            let next = if silent.is_empty() {
                (!untried.is_empty()).then_some(0)
            } else if Instant::now() >= hedge {
                untried.iter().position(|node| node.state() != State::Down)
            } else {
                let is_ahead = |node: &Arc<Node>| {
                    node.leader().is_some()
                        && silent.iter().all(|other| other.leader() != node.leader())
                };
                untried.iter().position(is_ahead)
            };
            if let Some(next) = next.filter(|_| self.waits.left(deadline).is_some()) {
                let node = untried.remove(next);
                // Silence may mean that the node is generating a key pair. A partitioned node must therefore report its
                // failure while there is still time for another node.
                let is_first = silent.is_empty() && fallback.is_none();
                let halves = outgoing.searches
                    && is_first
                    && untried.iter().any(|other| other.state() == State::Ready);
                silent.push(node.clone());
                asked.push(async move {
                    let answer = node.ask(outgoing, &self.waits, deadline, halves).await;
                    (node, answer)
                });
                hedge = Instant::now()
                    + match outgoing.searches {
                        true => self.waits.search,
                        false => self.waits.hedge,
                    };
            }
            if asked.is_empty() {
                return fallback.unwrap_or_else(|| Err(nobody(region)));
            }
            let checked = Instant::now();
            tokio::select! {
                biased;
                Some((node, answer)) = asked.next() => {
                    silent.retain(|other| !Arc::ptr_eq(other, &node));
                    match answer {
                        Ok(answer) if answer.status().is_server_error() => fallback = Some(Ok(answer)),
                        Ok(answer) => return Ok(answer),
                        Err(Failure::NoDescriptor) => fallback = fallback.or(Some(Err(overloaded()))),
                        Err(_) => node.mark_down(),
                    }
                    hedge = Instant::now();
                }
                () = sleep_until(checked + self.waits.probe) => {
                    // The polls show whether the Region has another leader by now.
                    silent.iter().chain(&untried).for_each(|node| node.poll_soon());
                    // A slow node gets no new requests until it responds to a poll.
                    if let Some(slow) = silent.last().filter(|_| checked < hedge && hedge <= Instant::now()) {
                        slow.mark_down();
                    }
                }
            }
        }
    }

    /// What the nodes that answer tell of themselves.
    async fn measure(&self, from: &Origin) -> Vec<String> {
        let nodes = self.nodes.all();
        let asked = nodes
            .iter()
            .map(|node| node.metrics(from, self.waits.connect));
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Whether each Region has a node that is well.
    async fn health(&self) -> HookAnswer {
        let regions: Vec<_> = {
            let regions = self.nodes.regions.load();
            let region = |entry: &Entry| (entry.region.clone(), entry.nodes.clone());
            regions.iter().map(region).collect()
        };
        health::of_regions(regions, |node: Arc<Node>| async move { node.poll().await }).await
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.looking_after.abort();
    }
}

impl Handler for Proxy {
    fn handle(&self, mut request: Incoming) -> BoxFuture<'_, Response<Full<Bytes>>> {
        Box::pin(async move {
            // Who looks at the cluster there sees it as it is.
            let by_console = self.console.is_some() && console::is_for_console(&request.parts);
            let route = match &self.console {
                Some(console) if by_console => match console.handle(&request).await {
                    ConsoleOutcome::Response(answer) => return answer,
                    ConsoleOutcome::ApiRequest => {
                        let route = Route::of_call(&request.parts);
                        console::rewrite_for_node(&mut request.parts);
                        route
                    }
                },
                _ => Route::of(&request.parts),
            };
            match (route, &self.hooks) {
                (Ok(Route::Kms(operation)), _) => {
                    let Some(answers) = self.answers.as_ref().filter(|_| !by_console) else {
                        return self.kms(operation, &request).await;
                    };
                    let region = self.region_of(&request);
                    let names = async { self.names(&request).await.unwrap_or_default() };
                    let pass = self.kms(operation, &request);
                    answers::meet(
                        answers,
                        (operation, region),
                        &request,
                        &self.calls,
                        names,
                        pass,
                    )
                    .await
                }
                (Ok(Route::Sts), _) => {
                    let mut call = Call::unknown();
                    if let Ok(action) = sts::parse(&request.parts, &request.body) {
                        call.is(action.name());
                    }
                    let no_span = Span::default();
                    let answer = self
                        .pass_on(&request, (true, false), &mut call, &no_span)
                        .await;
                    let answer = answer.unwrap_or_else(|error| {
                        let format = sts::Format::asked(&request.parts.headers);
                        sts::error(&error, request.id, format)
                    });
                    self.calls.end_with(&call, &answer);
                    answer
                }
                (Ok(Route::Metrics), _) => {
                    let nodes = self.measure(&request.from).await;
                    let own = metrics::page(
                        &self.calls,
                        &self.nodes.region_names(),
                        &[],
                        self.tls.as_ref().and_then(Tls::ends),
                    );
                    metrics::answer(metrics::together(own, &nodes))
                }
                (Ok(Route::Liveness), _) => hook_answer(health::liveness()),
                (Ok(Route::Health), Some(hooks)) => hook_answer(hooks.health().await),
                (Ok(Route::Control(path)), _) => {
                    hooks::control(self.control.as_ref(), path, request).await
                }
                (Ok(Route::LocalStack(page)), hooks) => {
                    hooks::localstack(hooks.as_ref(), page, request).await
                }
                (Ok(Route::Health), None) => hook_answer(self.health().await),
                (Err(error), _) => {
                    self.calls.end(&Call::unknown(), Some(error.code));
                    other_services::answer(&request, &error)
                }
            }
        })
    }

    fn follow<'a>(&'a self, request: &'a Incoming) -> BoxFuture<'a, Option<Live>> {
        Box::pin(async move { self.console.clone()?.follow(request).await })
    }
}

pub(crate) fn unanswered(region: &Region) -> ApiError {
    ApiError::outcome_unknown(format!(
        "The request was sent to a node of the Region {region}, but no response arrived. It may still take effect."
    ))
}

pub(crate) fn nobody(region: &Region) -> ApiError {
    ApiError::dependency_timeout(format!(
        "No node of the Region {region} responded in time. Nothing was changed."
    ))
}

#[cfg(test)]
#[path = "proxy_tests.rs"]
mod tests;
