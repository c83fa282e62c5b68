//! An HTTP/1.1 and HTTP/2 server on one port, with optional TLS, resource limits, request ids and graceful shutdown.
//!
//! A [`Handler`] interprets the requests. This module knows nothing about KMS except the format of its errors. Every
//! response from a handler or from this module has a request id. The exception is input that is not valid HTTP, to
//! which hyper responds itself.

mod abandoned;
mod admission;
mod body;
mod browser;
#[cfg(test)]
mod browser_tests;
pub mod client;
mod client_info;
mod closing_notice;
mod connection;
mod connection_faults;
mod date_header;
mod event_stream;
mod forwarder;
mod hangup;
mod header_case;
#[cfg(test)]
mod overload_tests;
mod request_uid;
mod response;
pub(crate) mod secret_token;
mod tls;
#[cfg(test)]
mod tls_tests;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::http::request::Parts;
use keyrum_peers::TlsCredentials;
use keyrum_runtime::{Blocking, BoxFuture, Listener, World, spawn};
use keyrum_types::{Clock, Entropy, UnixMillis};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

pub use abandoned::cancellable;
pub use admission::overloaded;
pub use browser::{InvalidWebOrigin, WebOrigin};
pub use client_info::{ClientInfo, ProxyToken, RequestFacts, TlsFacts};
pub use closing_notice::CLOSING_HEADER;
pub use connection::REQUEST_ID;
pub use connection_faults::Breakage;
pub use event_stream::EventStream;
pub use forwarder::{Arrival, Destination, Forwarder, RelayedBody, RequestBody};
pub use request_uid::RequestUid;
pub use response::{
    OUTCOME_HEADER, body_of, build_response, error_response, error_response_to, json_body_of, json_response,
};
pub(crate) use response::{cbor_error_response, cbor_response, mark_outcome};
pub use tls::{Tls, TlsError};

/// A request whose body has been read completely.
#[derive(Clone)]
pub struct IncomingRequest {
    /// The method, URI and headers.
    pub parts: Parts,
    /// The body, at most [`Limits::body_bytes_max`] long.
    pub body: Bytes,
    /// The request id for the response, unless the handler sets another.
    pub id: RequestUid,
    /// The time at which the request had fully arrived, by the host's system clock.
    pub received_at: UnixMillis,
    /// The client's address and TLS details.
    pub client: ClientInfo,
    /// Becomes true once an HTTP/1 client has closed its end of the connection, which usually means that it has left.
    pub has_hung_up: Arc<AtomicBool>,
}

/// Responds to requests. The futures are boxed, so that hyper's connection code is compiled only once for all handlers.
pub trait Handler: Send + Sync + 'static {
    /// Responds to one request. The server adds the `Date` header, and a request id if the response has none.
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>>;

    /// Returns the stream for a request that accepts server-sent events. With `None`, the request goes to
    /// [`Self::handle`].
    fn event_stream<'a>(&'a self, _: &'a IncomingRequest) -> BoxFuture<'a, Option<EventStream>> {
        Box::pin(std::future::ready(None))
    }
}

impl<H: Handler + ?Sized> Handler for Arc<H> {
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>> {
        H::handle(self, request)
    }

    fn event_stream<'a>(&'a self, request: &'a IncomingRequest) -> BoxFuture<'a, Option<EventStream>> {
        H::event_stream(self, request)
    }
}

/// The most header fields in an HTTP/1 message: the documented 1,000, and room for those that the proxy adds. hyper's
/// default is 100. It allocates 64 bytes for each permitted field whenever it parses a message.
const HEADERS_MAX: usize = 1024;

/// Limits on the memory, connections and time that clients can use.
#[derive(Debug, Clone)]
pub struct Limits {
    /// The maximum size of a request body, in bytes. The largest valid requests fit into 1 MiB: a policy of 131,072
    /// characters that are all escaped, and an attestation document of 262,144 bytes.
    pub body_bytes_max: usize,
    /// The memory budget that all bodies over 16 KiB share, in bytes. It bounds the memory for large bodies, however
    /// many slow clients there are. A body takes memory from the budget as its data arrives, and waits if the budget is
    /// exhausted.
    pub body_budget_bytes: usize,
    /// The maximum number of bytes to read and discard from a rejected body. This lets a client that sends its whole
    /// request before reading still receive the error.
    pub drain_bytes_max: u64,
    /// The maximum size of the request line and headers, in bytes.
    pub head_bytes_max: usize,
    /// The maximum number of concurrent connections. A few more are accepted, but serve only the routes for operators.
    pub connections_max: usize,
    /// The maximum number of concurrent requests on one HTTP/2 connection.
    pub streams_max: u32,
    /// How long the request line and headers may take to arrive, from their first byte.
    pub head_timeout: Duration,
    /// How long a request body may take to arrive.
    pub body_timeout: Duration,
    /// How long a connection may be idle.
    pub idle_timeout: Duration,
    /// How long a graceful shutdown waits for the requests in flight.
    pub shutdown_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes_max: 1 << 20,
            body_budget_bytes: 64 << 20,
            drain_bytes_max: 64 << 20,
            head_bytes_max: 64 << 10,
            connections_max: 10_000,
            streams_max: 256,
            head_timeout: Duration::from_secs(10),
            body_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(75),
            shutdown_timeout: Duration::from_millis(1500),
        }
    }
}

/// The configuration of a server.
#[derive(Clone, Default)]
pub struct Options {
    /// The limits on clients.
    pub limits: Limits,
    /// If set, connections may use TLS. Unless TLS is optional, a plain HTTP request gets an error that says TLS is
    /// required.
    pub tls: Option<Tls>,
    /// If set, the server trusts the client information from a proxy that presents this token. That proxy need not use
    /// TLS.
    pub proxy: Option<ProxyToken>,
    /// If set, the cluster's proxies on other hosts can authenticate with these certificates, regardless of `tls`. The
    /// server trusts them like a proxy that presents the token.
    pub remote_proxies: Option<Arc<TlsCredentials>>,
    /// The web origins that may send requests. Browser requests from other origins are rejected.
    pub origins: Vec<WebOrigin>,
    /// Whether all routes are for operators, so that every request from a web page is rejected.
    pub for_operators: bool,
    /// Whether a request is dropped as soon as its client hangs up. Otherwise it continues until it finishes or reaches
    /// a wait that is marked as safe to cancel.
    pub drops_abandoned: bool,
    /// If set, requests for other services go to another server.
    pub forwarder: Option<Arc<dyn Forwarder>>,
}

impl From<Limits> for Options {
    fn from(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }
}

/// Tells a server's connections whether it is shutting down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServerStage {
    Serving,
    /// Finish the requests in flight, and accept no more.
    Draining,
}

/// The state that all connections of a server share.
struct ServerContext {
    handler: Arc<dyn Handler>,
    limits: Limits,
    tls: Option<Tls>,
    proxy: Option<ProxyToken>,
    remote_proxies: Option<Arc<TlsCredentials>>,
    drops_abandoned: bool,
    forwarder: Option<Arc<dyn Forwarder>>,
    browser_policy: browser::BrowserPolicy,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    blocking: Blocking,
    dates: date_header::DateCache,
    for_operators: bool,
    admission: admission::Admission,
    body_budget: body::BodyBudget,
    /// Keeps a graceful shutdown waiting while a connection or a request remains.
    _alive: mpsc::Sender<()>,
}

/// A listener and its connections. Dropping it closes all of them at once.
pub struct Server {
    local: SocketAddr,
    stage: watch::Sender<ServerStage>,
    accepting: JoinHandle<()>,
    /// Closed when the last connection and request have ended.
    ended: mpsc::Receiver<()>,
    shutdown_timeout: Duration,
}

impl Server {
    /// Starts to serve on `addr`, which is `HOST:PORT`. Port 0 selects a free port. `world` provides the network, the
    /// clock and randomness, which tests can replace.
    pub fn start<'a>(
        world: &'a World,
        addr: &'a str,
        handler: impl Handler,
        options: impl Into<Options>,
    ) -> BoxFuture<'a, io::Result<Self>> {
        Self::start_boxed(world, addr, Box::new(handler), options.into())
    }

    /// Starts the server. This function is not generic, so that the connection code is compiled only in this crate.
    fn start_boxed<'a>(
        world: &'a World,
        addr: &'a str,
        handler: Box<dyn Handler>,
        options: Options,
    ) -> BoxFuture<'a, io::Result<Self>> {
        Box::pin(Self::listen(world, addr, handler, options))
    }

    async fn listen(world: &World, addr: &str, handler: Box<dyn Handler>, options: Options) -> io::Result<Self> {
        let Options { limits, tls, proxy, remote_proxies, origins, for_operators, drops_abandoned, forwarder } =
            options;
        let listener = world.network.listen(addr).await?;
        let local = listener.local_addr()?;

        let shutdown_timeout = limits.shutdown_timeout;
        let (alive, ended) = mpsc::channel(1);
        let shared = Arc::new(ServerContext {
            handler: handler.into(),
            admission: admission::Admission::new(limits.connections_max),
            body_budget: body::BodyBudget::new(&limits),
            limits,
            tls,
            proxy,
            remote_proxies,
            drops_abandoned,
            forwarder,
            browser_policy: browser::BrowserPolicy::new(origins, for_operators),
            clock: world.clock.clone(),
            entropy: world.entropy.clone(),
            blocking: world.blocking,
            dates: date_header::DateCache::new(world.clock.clone()),
            for_operators,
            _alive: alive,
        });

        let (stage, stages) = watch::channel(ServerStage::Serving);
        let accepting = spawn(accept(listener, shared, stages));
        Ok(Self { local, stage, accepting, ended, shutdown_timeout })
    }

    /// Returns the address that the server listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Shuts down gracefully. Stops accepting connections and requests, waits up to [`Limits::shutdown_timeout`] for
    /// those in flight, and then closes the remaining connections.
    pub async fn stop(mut self) {
        // Close the listener first, so that a reconnecting client fails before it has sent anything.
        self.accepting.abort();
        let _ = (&mut self.accepting).await;
        self.stage.send_replace(ServerStage::Draining);
        if tokio::time::timeout(self.shutdown_timeout, self.ended.recv()).await.is_err() {
            tracing::warn!(addr = %self.local, "shutdown interrupted requests in flight");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The connections close when they see that the `stage` sender was dropped.
        self.accepting.abort();
    }
}

/// Accepts connections until the task is aborted, and serves each one in its own task.
async fn accept(mut listener: Box<dyn Listener>, shared: Arc<ServerContext>, stages: watch::Receiver<ServerStage>) {
    loop {
        let (stream, peer_addr) = match listener.accept().await {
            Ok(accepted) => accepted,
            // The client disconnected before it was accepted. There is no need to delay the other clients.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) => {
                // The process has probably run out of file descriptors.
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let slot = shared.admission.admit().await;
        let (shared, stages) = (shared.clone(), stages.clone());
        spawn(async move { connection::serve(&shared, stream, &peer_addr, stages, &slot).await });
    }
}
