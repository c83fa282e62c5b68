//! Serves one connection: its TLS handshake, its requests and its timeouts.
//!
//! A listener recognizes TLS by the first byte, so one port can serve HTTP and HTTPS. If TLS is required, a plain HTTP
//! request gets an error that says so, unless it is a local health check or comes from the cluster's proxy on the same
//! host. The handshake has the same time limit as the request headers. A proxy on another host is recognized by the
//! server name in its handshake, and must present a certificate of the cluster.
//!
//! hyper has no idle timeout, and its header timeout costs one timer per request and also counts idle time. So each
//! connection has one timer that periodically checks a few counters.

mod streams;

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use http_body_util::{Either, Full};
use hyper::body::Bytes;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, Version};
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use keyrum_runtime::{BoxStream, lock, spawn};
use rustls::server::Acceptor;
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;

use self::streams::{BreakableStream, ObservedStream, PeekedStream};
use super::abandoned::{Detachable, cancellable};
use super::admission::{self, Slot};
use super::body::{self, BodyError};
use super::client_info::{ClientInfo, TlsFacts};
use super::closing_notice::CLOSING_HEADER;
use super::connection_faults::Breaker;
use super::forwarder::{Arrival, Destination, Forwarder, RequestBody};
use super::hangup::ReadAhead;
use super::request_uid::{RequestUid, UidSource};
use super::{
    HEADERS_MAX, IncomingRequest, Limits, ServerContext, ServerStage, Tls, browser, client_info, error_response_to,
    event_stream, forwarder, header_case,
};
use crate::paths::{LIVENESS_PATH, READINESS_PATH, RESOLVE_NAMES_HEADER};
use crate::protocol::error::ApiError;
use crate::protocol::rpc::Protocol;
use crate::role_url::path::route_path;

/// The response header that contains the request id.
/// The response header with the request's ID.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// The first byte of every TLS connection. Source: RFC 8446, section 5.1, `handshake`.
const TLS_HANDSHAKE: u8 = 22;

/// The suffix of the node names in a cluster's certificates.
const NODE_NAME_SUFFIX: &str = ".keyrum.internal";

/// The HTTP/2 flow-control window of one request, in bytes. The windows are small to limit the memory of each
/// connection, which `tests/e2e/api/protocol/slow_clients.rs` expects to be about 32 KiB.
const STREAM_WINDOW: u32 = 64 << 10;
/// The HTTP/2 flow-control window of a whole connection, in bytes.
const CONNECTION_WINDOW: u32 = 128 << 10;

/// How many times a connection's timer fires within the shortest timeout.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// How long a cancellable wait continues after the client's input has ended. Such a client has usually left, but may
/// still read the response.
const HALF_CLOSED_WAIT: Duration = Duration::from_secs(2);

/// The state that a connection shares with its requests. The connection's timer checks the counters.
struct Activity {
    /// The number of requests in progress.
    running: AtomicUsize,
    /// The number of requests that have started.
    started: AtomicU64,
    /// Whether bytes have arrived since the last request ended. They are most likely part of the next request's
    /// headers.
    has_partial_head: AtomicBool,
    /// Whether this is HTTP/2, whose control frames must not be mistaken for partial headers.
    is_http2: AtomicBool,
    /// Whether a proxy has sent a request on this connection.
    is_from_proxy: AtomicBool,
    /// Whether the input has ended during a request.
    has_hung_up: Arc<AtomicBool>,
    request_ids: Arc<UidSource>,
    /// Lets an injected fault reset or close the connection.
    breaker: Arc<Breaker>,
    stages: watch::Receiver<ServerStage>,
}

impl Activity {
    fn new(shared: &ServerContext, breaker: Arc<Breaker>, stages: watch::Receiver<ServerStage>) -> Self {
        Self {
            running: AtomicUsize::new(0),
            started: AtomicU64::new(0),
            has_partial_head: AtomicBool::new(false),
            is_http2: AtomicBool::new(false),
            is_from_proxy: AtomicBool::new(false),
            has_hung_up: Arc::default(),
            request_ids: Arc::new(UidSource::new(&*shared.entropy)),
            breaker,
            stages,
        }
    }
}

/// Serves one connection until it closes.
///
/// `stages` reports the server's shutdown. `slot` is the connection's place within the connection limit. A connection
/// beyond that limit has a reserve slot, which serves only the routes for operators and from which a new connection can
/// evict it.
pub(super) async fn serve(
    shared: &Arc<ServerContext>,
    stream: BoxStream,
    peer_addr: &str,
    mut stages: watch::Receiver<ServerStage>,
    slot: &Slot,
) {
    let breaker = Arc::<Breaker>::default();
    let stream = BreakableStream::boxed(stream, breaker.clone());
    let mut evicted = pin!(shared.admission.evicted(slot));
    let opened = open_in_time(shared, stream, peer_addr, &mut stages, evicted.as_mut()).await;
    let Some((stream, info)) = opened else { return };
    // Hand the stream to hyper, which calls `respond` for each request.
    let activity = Arc::new(Activity::new(shared, breaker.clone(), stages.clone()));
    let input = Arc::new(Mutex::new(ReadAhead::new(stream)));
    let io = TokioIo::new(ObservedStream::new(input.clone(), activity.clone()));
    let builder = connection_builder(shared);
    // True while a request is in progress and not at a wait that is safe to cancel.
    let is_working = Arc::<AtomicBool>::default();
    let service = service_fn(|request| {
        let (shared, activity) = (shared.clone(), activity.clone());
        let has_regular_slot = shared.admission.try_upgrade_to_regular(slot);
        let server = (!shared.drops_abandoned).then(|| activity.stages.clone());
        let work = async move { Ok::<_, !>(respond(&shared, activity, info, has_regular_slot, request).await) };
        Detachable::new(Box::pin(work), is_working.clone(), server)
    });
    let mut connection = pin!(builder.serve_connection(io, service));

    // Drive the connection until it ends by itself, or through a fault, a hangup, an eviction, a shutdown or a timeout.
    let mut idle = IdleTracker::new(&shared.limits);
    let mut timer = pin!(sleep(idle.check_interval));
    let mut broken = pin!(breaker.broken());
    let mut hung_up = pin!(wait_for_hangup(shared, &activity, &input, &is_working));
    let mut is_closing = false;
    loop {
        tokio::select! {
            biased;
            result = connection.as_mut() => {
                if let Err(error) = result {
                    tracing::debug!(from = %peer_addr, %error, "connection ended");
                }
                return;
            }
            () = broken.as_mut() => return,
            () = hung_up.as_mut() => return,
            () = evicted.as_mut(), if !is_closing => {
                if activity.started.load(Relaxed) == 0 {
                    return;
                }
            }
            changed = stages.changed() => {
                if changed.is_err() {
                    return; // The server was dropped.
                }
            }
            () = timer.as_mut() => {
                timer.as_mut().reset(tokio::time::Instant::now() + idle.check_interval);
                match idle.check(&activity, is_closing, peer_addr) {
                    IdleAction::KeepOpen => continue,
                    IdleAction::CloseGracefully => {}
                    IdleAction::CloseNow => return,
                }
            }
        }
        is_closing = true;
        connection.as_mut().graceful_shutdown();
    }
}

/// Returns hyper's settings for a connection, for both HTTP/1 and HTTP/2.
fn connection_builder(shared: &ServerContext) -> auto::Builder<Spawner> {
    let limits = &shared.limits;
    let mut builder = auto::Builder::new(Spawner);
    builder
        .http1()
        .auto_date_header(false)
        .header_read_timeout(None)
        .preserve_header_case(shared.forwarder.is_some())
        .max_buf_size(limits.head_bytes_max)
        .max_headers(HEADERS_MAX)
        // `wait_for_hangup` handles the end of the input.
        .half_close(!shared.drops_abandoned);
    builder
        .http2()
        .auto_date_header(false)
        .max_concurrent_streams(limits.streams_max)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_header_list_size(u32::try_from(limits.head_bytes_max).unwrap_or(u32::MAX));
    builder
}

/// Waits until an HTTP/1 client has closed its sending direction during a request, and the connection should be
/// dropped. Unless too many connections are half-closed, the request first gets [`HALF_CLOSED_WAIT`], and then runs
/// until it reaches a wait that is safe to cancel.
async fn wait_for_hangup(
    shared: &ServerContext,
    activity: &Activity,
    input: &Mutex<ReadAhead>,
    is_working: &AtomicBool,
) {
    // Read ahead only while an HTTP/1 request is in progress, because at other times hyper does the reading. The
    // loop in `serve` polls this future after each poll of the connection.
    let is_waiting = || activity.running.load(Relaxed) > 0 && !activity.is_http2.load(Relaxed);
    poll_fn(|cx| if is_waiting() { lock(input).poll_end(cx) } else { Poll::Pending }).await;
    activity.has_hung_up.store(true, Relaxed);

    if let Some(_permit) = shared.admission.keep_half_closed() {
        sleep(HALF_CLOSED_WAIT).await;
        poll_fn(|_| if is_waiting() && !is_working.load(Relaxed) { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

/// Measures how long a connection has been idle, in steps of `check_interval`.
struct IdleTracker<'a> {
    limits: &'a Limits,
    check_interval: Duration,
    started_at_last_check: u64,
    idle_time: Duration,
}

/// What a check of the timeouts requires of a connection.
enum IdleAction {
    KeepOpen,
    CloseGracefully,
    CloseNow,
}

impl<'a> IdleTracker<'a> {
    fn new(limits: &'a Limits) -> Self {
        let shortest_timeout = limits.head_timeout.min(limits.idle_timeout);
        Self {
            limits,
            check_interval: (shortest_timeout / CHECKS_PER_TIMEOUT).max(Duration::from_millis(1)),
            started_at_last_check: 0,
            idle_time: Duration::ZERO,
        }
    }

    /// Accounts for one more `check_interval`, and compares the idle time with the timeouts.
    fn check(&mut self, activity: &Activity, is_closing: bool, peer_addr: &str) -> IdleAction {
        let started_now = activity.started.load(Relaxed);
        let busy = activity.running.load(Relaxed) > 0 || started_now != self.started_at_last_check;
        self.started_at_last_check = started_now;
        self.idle_time = if busy { Duration::ZERO } else { self.idle_time + self.check_interval };
        let has_partial_head = activity.has_partial_head.load(Relaxed) && !activity.is_http2.load(Relaxed);
        if has_partial_head && self.idle_time > self.limits.head_timeout {
            tracing::debug!(from = %peer_addr, "timed out reading the request headers");
            IdleAction::CloseNow
        } else if self.idle_time > self.limits.idle_timeout && !is_closing {
            self.idle_time = Duration::ZERO;
            IdleAction::CloseGracefully
        } else if is_closing && self.idle_time > self.limits.head_timeout {
            // The client is not reading its response.
            IdleAction::CloseNow
        } else {
            IdleAction::KeepOpen
        }
    }
}

/// The properties of a connection that are known after its TLS handshake, if any.
#[derive(Clone, Copy)]
struct ConnectionInfo {
    client: ClientInfo,
    /// Whether the port requires TLS and this connection does not use it. Only the proxy and local health checks are
    /// then served.
    lacks_required_tls: bool,
    /// Whether the client is one of the cluster's proxies, authenticated by its certificate.
    is_remote_proxy: bool,
}

/// Runs [`open`] with a time limit. Returns `None` if it fails, or if a shutdown or an eviction comes first.
async fn open_in_time(
    shared: &ServerContext,
    stream: BoxStream,
    peer_addr: &str,
    stages: &mut watch::Receiver<ServerStage>,
    evicted: Pin<&mut impl Future<Output = ()>>,
) -> Option<(BoxStream, ConnectionInfo)> {
    // Where TLS is optional, a client that has sent nothing yet counts as idle, so it gets the longer timeout.
    let open_timeout = if shared.tls.as_ref().is_some_and(Tls::is_optional) {
        shared.limits.idle_timeout
    } else {
        shared.limits.head_timeout
    };

    let opened = tokio::select! {
        biased;
        opened = timeout(open_timeout, open(shared, stream, peer_addr)) => opened,
        _ = stages.changed() => return None,
        () = evicted => return None,
    };
    match opened {
        Ok(Ok(opened)) => return Some(opened),
        Ok(Err(error)) => tracing::debug!(from = %peer_addr, %error, "the TLS handshake failed"),
        Err(_) => tracing::debug!(from = %peer_addr, "the TLS handshake timed out"),
    }
    None
}

/// Performs the TLS handshake, if the listener has TLS and the client starts one. A plain HTTP connection is usually
/// accepted even if TLS is required, so that its requests can get an error response.
async fn open(
    shared: &ServerContext,
    mut stream: BoxStream,
    peer_addr: &str,
) -> io::Result<(BoxStream, ConnectionInfo)> {
    let plain = |lacks_required_tls| ConnectionInfo {
        client: ClientInfo::new(peer_addr, None),
        lacks_required_tls,
        is_remote_proxy: false,
    };
    let tls = shared.tls.as_ref();
    let remote_proxies = shared.remote_proxies.as_ref();
    if tls.is_none() && remote_proxies.is_none() {
        let lacks_required_tls = false;
        return Ok((stream, plain(lacks_required_tls)));
    }

    let first_byte = stream.read_u8().await?;
    let stream = PeekedStream::new(first_byte, stream);
    if first_byte != TLS_HANDSHAKE && tls.is_some_and(|tls| !tls.responds_to_plain_http()) {
        return Err(io::Error::other("the client did not start a TLS handshake"));
    }
    if first_byte != TLS_HANDSHAKE {
        let lacks_required_tls = tls.is_some_and(|tls| !tls.is_optional());
        return Ok((Box::new(stream), plain(lacks_required_tls)));
    }

    let handshake = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    // Only the cluster's own proxies address a node by its internal name.
    let hello = handshake.client_hello();
    let is_remote_proxy = hello.server_name().is_some_and(|name| name.ends_with(NODE_NAME_SUFFIX));
    let config = match (remote_proxies, tls) {
        (Some(credentials), _) if is_remote_proxy => credentials.for_operators()?,
        (_, Some(tls)) => tls.current(shared.blocking).await?,
        (_, None) => {
            return Err(io::Error::other("TLS is not enabled for clients on this port"));
        }
    };
    let is_remote_proxy = is_remote_proxy && remote_proxies.is_some();

    let stream = handshake.into_stream(config).await?;
    let tls_details = TlsFacts::negotiated(stream.get_ref().1);
    let info = ConnectionInfo {
        client: ClientInfo::new(peer_addr, Some(tls_details)),
        lacks_required_tls: false,
        is_remote_proxy,
    };
    Ok((Box::new(stream), info))
}

/// Returns whether a request is a health check from this host. Container health checks do not have the certificate, so
/// they may use plain HTTP.
fn is_local_health_check(client: &ClientInfo, parts: &Parts) -> bool {
    client.is_loopback() && parts.method == Method::GET && matches!(parts.uri.path(), READINESS_PATH | LIVENESS_PATH)
}

/// The facts that decide how a request is served. They are known before its body is read.
struct Triage {
    /// The original client, if a trusted proxy has forwarded the request.
    proxied_client: Option<ClientInfo>,
    destination: Destination,
    /// The origin of the web page that sent the request, if any, or the error if that page is not allowed.
    web_origin: Result<Option<HeaderValue>, ApiError>,
    lacks_required_tls: bool,
    is_over_limit: bool,
    is_allowed_preflight: bool,
    /// Whether the request goes to the upstream server, whatever its body contains.
    must_forward: bool,
    is_http1: bool,
}

impl Triage {
    /// Examines a request's line and headers, and removes the headers that only a trusted proxy may send.
    fn new(
        shared: &ServerContext,
        activity: &Activity,
        info: &ConnectionInfo,
        has_regular_slot: bool,
        parts: &mut Parts,
    ) -> Self {
        let proxied_client =
            client_info::take_forwarded_client(&mut parts.headers, shared.proxy.as_ref(), info.is_remote_proxy);
        // This header makes the node return the names of a request's keys instead of executing the request. Only a
        // trusted proxy may send it.
        if proxied_client.is_none() {
            parts.headers.remove(RESOLVE_NAMES_HEADER);
        } else {
            activity.is_from_proxy.store(true, Relaxed);
        }

        let forwarder = shared.forwarder.as_deref();
        let destination = forwarder.map_or(Destination::Own, |to| to.destination(parts));
        let is_for_upstream = matches!(destination, Destination::Upstream | Destination::Application);
        // A trusted proxy has already checked the request's web origin. The upstream server has no routes for Keyrum's
        // operators, whatever the path.
        let web_origin = if proxied_client.is_some() {
            Ok(None)
        } else if is_for_upstream {
            shared.browser_policy.admit_to_api(parts)
        } else {
            shared.browser_policy.admit(parts, info.client.is_loopback())
        };
        // The upstream server responds to an allowed page's preflights. But one for `/` does not name its service, and
        // one for CBOR does only in its path, so this server responds to those.
        let is_own_preflight = browser::is_preflight(parts)
            && match destination {
                Destination::Own | Destination::DependsOnBody => true,
                Destination::Upstream => route_path(&parts.uri) == "/" || Protocol::Cbor.target(parts).is_some(),
                Destination::Application => false,
            };

        let lacks_required_tls =
            info.lacks_required_tls && proxied_client.is_none() && !is_local_health_check(&info.client, parts);
        let is_over_limit = !(has_regular_slot || shared.for_operators || admission::is_for_operators(parts));
        let is_allowed_preflight = matches!(web_origin, Ok(Some(_))) && is_own_preflight;
        let must_respond_here = lacks_required_tls || is_over_limit || is_allowed_preflight || web_origin.is_err();
        Self {
            proxied_client,
            destination,
            web_origin,
            lacks_required_tls,
            is_over_limit,
            is_allowed_preflight,
            must_forward: is_for_upstream && !must_respond_here,
            is_http1: parts.version < Version::HTTP_2,
        }
    }

    fn https_required_response(&self, request: &Parts) -> Response<Full<Bytes>> {
        let mut response = error_response_to(
            request,
            &ApiError::client(
                "HttpsRequired",
                "This port requires HTTPS: use an endpoint URL that starts with https://.",
            ),
        );
        if self.is_http1 {
            let headers = response.headers_mut();
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    fn over_limit_response(&self, shared: &ServerContext, request: &Parts) -> Response<Full<Bytes>> {
        let mut response = error_response_to(request, &shared.admission.reject());
        if self.proxied_client.is_some() {
            // The proxy then tries another node, even for a write.
            let headers = response.headers_mut();
            headers.insert(CLOSING_HEADER, HeaderValue::from_static("true"));
        }
        response
    }

    /// Adds the headers that all of this server's own responses have.
    fn add_common_headers<B>(self, shared: &ServerContext, id: RequestUid, response: &mut Response<B>) {
        let headers = response.headers_mut();
        if let Ok(Some(origin)) = self.web_origin {
            browser::add_cors_headers(origin, headers);
        }
        if !headers.contains_key(REQUEST_ID) {
            headers.insert(REQUEST_ID, id.header());
        }
        headers.insert(header::DATE, shared.dates.header());
        // The proxy sets the header case for its own client.
        if self.is_http1 && self.proxied_client.is_none() {
            header_case::apply(response);
        }
    }
}

/// Responds to one request. Depending on the connection, the origin and the destination, this rejects the request,
/// forwards it, or passes it to the handler.
async fn respond(
    shared: &ServerContext,
    activity: Arc<Activity>,
    info: ConnectionInfo,
    has_regular_slot: bool,
    request: Request<hyper::body::Incoming>,
) -> Response<event_stream::ResponseBody> {
    let id = activity.request_ids.next();
    let guard = RequestGuard::begin(activity, request.version());
    let (mut parts, mut body) = request.into_parts();
    let triage = Triage::new(shared, &guard.0, &info, has_regular_slot, &mut parts);
    let forwarder = shared.forwarder.as_deref();
    let client = triage.proxied_client.unwrap_or(info.client);

    // Forward the request if it is for another service.
    if triage.must_forward
        && let Some(forwarder) = forwarder
    {
        let body = Either::Left(body);
        return forward(forwarder, parts, body, guard.arrival(shared, id, client), guard).await;
    }

    // Otherwise reject the request, or read its body and handle it.
    let mut response = match &triage.web_origin {
        _ if triage.lacks_required_tls => triage.https_required_response(&parts).map(Either::Left),
        _ if triage.is_over_limit => {
            body::discard(body, &parts.headers, &shared.limits, ());
            triage.over_limit_response(shared, &parts).map(Either::Left)
        }
        Ok(_) if triage.is_allowed_preflight => browser::preflight_response(&parts).map(Either::Left),
        Ok(_) => match body::read(&shared.body_budget, &shared.limits, &mut body).await {
            Ok((body, _reservation)) => {
                if let (Some(forwarder), Destination::DependsOnBody) = (forwarder, triage.destination)
                    && !forwarder.is_own(&parts, &body)
                {
                    let body = Either::Right(Full::new(body));
                    return forward(forwarder, parts, body, guard.arrival(shared, id, client), guard).await;
                }
                let incoming = IncomingRequest {
                    parts,
                    body,
                    id,
                    received_at: shared.clock.now(),
                    client,
                    has_hung_up: guard.0.has_hung_up.clone(),
                };
                handle(shared, incoming, guard).await
            }
            Err(BodyError::TooLong) => {
                body::discard(body, &parts.headers, &shared.limits, guard);
                error_response_to(&parts, &body::too_long(&shared.limits)).map(Either::Left)
            }
            Err(BodyError::Incomplete(error)) => error_response_to(&parts, &error).map(Either::Left),
        },
        Err(error) => {
            body::discard(body, &parts.headers, &shared.limits, guard);
            error_response_to(&parts, error).map(Either::Left)
        }
    };

    triage.add_common_headers(shared, id, &mut response);
    response
}

/// Passes a request to the forwarder, and returns the other server's response or the forwarder's own.
async fn forward(
    forwarder: &dyn Forwarder,
    parts: Parts,
    body: RequestBody,
    arrival: Arrival,
    guard: RequestGuard,
) -> Response<event_stream::ResponseBody> {
    match cancellable(forwarder.forward(parts, body, arrival)).await {
        Ok(response) => forwarder::relay(response, guard),
        Err(response) => guard.0.breaker.apply(response).await,
    }
}

/// Passes a complete request to the handler, and returns its response or event stream.
async fn handle(
    shared: &ServerContext,
    request: IncomingRequest,
    guard: RequestGuard,
) -> Response<event_stream::ResponseBody> {
    if event_stream::is_requested(&request.parts)
        && let Some(events) = shared.handler.event_stream(&request).await
    {
        return event_stream::stream_response(events, guard);
    }
    let response = shared.handler.handle(request).await;
    guard.0.breaker.apply(response).await
}

/// A guard that counts a request as in progress until it is dropped.
pub(super) struct RequestGuard(Arc<Activity>);

impl RequestGuard {
    /// Returns a receiver that reports when the server shuts down.
    pub(super) fn stages(&self) -> watch::Receiver<ServerStage> {
        self.0.stages.clone()
    }

    /// Describes the request to a forwarder.
    fn arrival(&self, shared: &ServerContext, id: RequestUid, client: ClientInfo) -> Arrival {
        Arrival {
            id,
            handler: shared.handler.clone(),
            client,
            has_hung_up: self.0.has_hung_up.clone(),
            request_ids: self.0.request_ids.clone(),
            clock: shared.clock.clone(),
        }
    }

    fn begin(activity: Arc<Activity>, version: Version) -> Self {
        activity.running.fetch_add(1, Relaxed);
        activity.started.fetch_add(1, Relaxed);
        if version == Version::HTTP_2 {
            activity.is_http2.store(true, Relaxed);
        }
        Self(activity)
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.has_partial_head.store(false, Relaxed);
        let running = self.0.running.fetch_sub(1, Relaxed);
        assert!(running > 0, "a request has ended twice, so its connection would never count as idle");
    }
}

/// Runs hyper's own tasks, one per HTTP/2 request, through Keyrum's `spawn`.
#[derive(Clone, Copy)]
struct Spawner;

impl<F> hyper::rt::Executor<F> for Spawner
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, future: F) {
        spawn(future);
    }
}
