//! HTTP/1.1 and HTTP/2 on one port, with TLS or without: connections, limits, request ids, a graceful stop.
//!
//! What a request means is for a [`Handler`] to say; this module knows nothing of KMS but the
//! shape of its errors. Every answer of a handler or of this module carries a request id; only
//! bytes that are not HTTP at all are answered by hyper itself, without one.

mod abandoned;
mod admission;
mod body;
mod breakage;
mod closing;
mod connection;
mod facts;
mod forwarding;
mod hangup;
mod header_case;
mod live;
#[cfg(test)]
mod overload_tests;
mod request_uid;
mod response;
mod stamp;
mod tls;
#[cfg(test)]
mod tls_tests;
mod web;
#[cfg(test)]
mod web_tests;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::http::request::Parts;
use keyrum_peers::TlsCredentials;
use keyrum_runtime::{BoxFuture, Listener, World, spawn};
use keyrum_types::{Clock, Entropy, UnixMillis};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

pub(crate) use abandoned::cancellable;
pub(crate) use admission::overloaded;
pub use breakage::Breakage;
pub(crate) use closing::CLOSING;
pub use facts::{Origin, ProxyToken, RequestFacts, TlsFacts};
pub use forwarding::{Destination, Forwarder, RequestBody};
pub use live::Live;
pub use request_uid::RequestUid;
pub use response::plain_answer;
pub(crate) use response::{error_answer, json_answer};
pub use tls::{Tls, TlsError};
pub use web::{InvalidWebOrigin, WebOrigin};

/// A whole request.
pub struct Incoming {
    /// Method, target and headers.
    pub parts: Parts,
    /// The body, at most [`Limits::body_bytes_max`] long.
    pub body: Bytes,
    /// The id the answer will carry, unless the handler gives it another.
    pub id: RequestUid,
    /// When it had arrived, by the machine's clock.
    pub at: UnixMillis,
    /// Where it comes from.
    pub from: Origin,
}

/// Answers requests. Its futures are boxed, so that hyper's connection code is compiled once for all handlers.
pub trait Handler: Send + Sync + 'static {
    /// Answers one request. Ids and dates are added where the answer lacks them.
    fn handle(&self, request: Incoming) -> BoxFuture<'_, Response<Full<Bytes>>>;

    /// Goes on telling whoever asks for server-sent events, if this is something to hear more of.
    fn follow<'a>(&'a self, _: &'a Incoming) -> BoxFuture<'a, Option<Live>> {
        Box::pin(std::future::ready(None))
    }
}

impl<H: Handler + ?Sized> Handler for Arc<H> {
    fn handle(&self, request: Incoming) -> BoxFuture<'_, Response<Full<Bytes>>> {
        H::handle(self, request)
    }

    fn follow<'a>(&'a self, request: &'a Incoming) -> BoxFuture<'a, Option<Live>> {
        H::follow(self, request)
    }
}

/// What a client may cost a server.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Longest body of a request, in bytes. The longest valid ones, a policy of 131,072 characters
    /// each written as an escape and an attestation document of 262,144 bytes, fit into 1 MiB.
    pub body_bytes_max: usize,
    /// How much room all bodies of more than 16 KiB have together, in bytes: what senders of long
    /// bodies can make a server hold, however many and slow they are. A body takes room as it comes;
    /// who finds none waits.
    pub bodies_bytes_max: usize,
    /// How much of a body that nobody wants is read and thrown away after the answer, so that a client
    /// that sends before it reads still sees that. In bytes.
    pub drain_bytes_max: u64,
    /// Longest request head, in bytes.
    pub head_bytes_max: usize,
    /// Most connections at a time. A few more are accepted, but serve only the routes for operators.
    pub connections_max: usize,
    /// Most requests at a time on one HTTP/2 connection.
    pub streams_max: u32,
    /// How long a request head may take from its first byte.
    pub head_wait: Duration,
    /// How long a body may take.
    pub body_wait: Duration,
    /// How long a connection may be idle.
    pub idle_wait: Duration,
    /// How long a stopping server waits for requests it has taken.
    pub stop_wait: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes_max: 1 << 20,
            bodies_bytes_max: 64 << 20,
            drain_bytes_max: 64 << 20,
            head_bytes_max: 64 << 10,
            connections_max: 10_000,
            streams_max: 256,
            head_wait: Duration::from_secs(10),
            body_wait: Duration::from_secs(30),
            idle_wait: Duration::from_secs(75),
            stop_wait: Duration::from_millis(1500),
        }
    }
}

/// What a server does beside answering.
#[derive(Clone, Default)]
pub struct Options {
    /// What a client may cost.
    pub limits: Limits,
    /// With it, connections may use TLS. Unless it is optional, a request without TLS gets an error that says so.
    pub tls: Option<Tls>,
    /// With it, a proxy that shows this token is believed what it says of the client, and need not
    /// use TLS itself.
    pub proxy: Option<ProxyToken>,
    /// With it, an endpoint of the cluster on another machine is let in by its certificate, whatever `tls` says, and
    /// believed like `proxy`.
    pub endpoints: Option<Arc<TlsCredentials>>,
    /// Whose web pages may ask. What a browser sends for others is refused.
    pub origins: Vec<WebOrigin>,
    /// Whether all of it is for operators, and so for no web page at all.
    pub for_operators: bool,
    /// Whether a request is dropped as soon as its client hangs up. Otherwise it runs up to its next cancellable wait.
    pub drops_abandoned: bool,
    /// With it, requests for other services go to another server.
    pub forwarder: Option<Arc<dyn Forwarder>>,
}

impl From<Limits> for Options {
    fn from(limits: Limits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }
}

/// What the connections of a server do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Serve,
    /// Finish what was taken, take nothing more.
    Finish,
}

/// What all connections of a server share.
struct Shared {
    handler: Box<dyn Handler>,
    limits: Limits,
    tls: Option<Tls>,
    proxy: Option<ProxyToken>,
    endpoints: Option<Arc<TlsCredentials>>,
    drops_abandoned: bool,
    forwarder: Option<Arc<dyn Forwarder>>,
    pages: web::Pages,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    dates: stamp::Dates,
    for_operators: bool,
    admission: admission::Admission,
    room: body::Room,
    /// Keeps a graceful stop waiting while a connection or a request is left.
    _alive: mpsc::Sender<()>,
}

/// A listener and its connections. Dropping it closes all of them at once.
pub struct Server {
    local: SocketAddr,
    stage: watch::Sender<Stage>,
    accepting: JoinHandle<()>,
    /// Closed when the last connection and request have ended.
    ended: mpsc::Receiver<()>,
    stop_wait: Duration,
}

impl Server {
    /// Listens on `addr` (`HOST:PORT`; port 0 takes a free one) and answers from then on.
    pub fn start<'a>(
        world: &'a World,
        addr: &'a str,
        handler: impl Handler,
        options: impl Into<Options>,
    ) -> BoxFuture<'a, io::Result<Self>> {
        Self::start_boxed(world, addr, Box::new(handler), options.into())
    }

    /// Not generic, so that connections are compiled in this crate alone.
    fn start_boxed<'a>(
        world: &'a World,
        addr: &'a str,
        handler: Box<dyn Handler>,
        options: Options,
    ) -> BoxFuture<'a, io::Result<Self>> {
        Box::pin(Self::listen(world, addr, handler, options))
    }

    async fn listen(
        world: &World,
        addr: &str,
        handler: Box<dyn Handler>,
        options: Options,
    ) -> io::Result<Self> {
        let Options {
            limits,
            tls,
            proxy,
            endpoints,
            origins,
            for_operators,
            drops_abandoned,
            forwarder,
        } = options;
        let listener = world.network.listen(addr).await?;
        let local = listener.local_addr()?;
        let stop_wait = limits.stop_wait;
        let (alive, ended) = mpsc::channel(1);
        let shared = Arc::new(Shared {
            handler,
            admission: admission::Admission::new(limits.connections_max),
            room: body::Room::new(&limits),
            limits,
            tls,
            proxy,
            endpoints,
            drops_abandoned,
            forwarder,
            pages: web::Pages::new(origins, for_operators),
            clock: world.clock.clone(),
            entropy: world.entropy.clone(),
            dates: stamp::Dates::new(world.clock.clone()),
            for_operators,
            _alive: alive,
        });
        let (stage, stages) = watch::channel(Stage::Serve);
        let accepting = spawn(accept(listener, shared, stages));
        Ok(Self {
            local,
            stage,
            accepting,
            ended,
            stop_wait,
        })
    }

    /// The address in use.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Takes no more connections and requests, waits for those taken for at most
    /// [`Limits::stop_wait`], then closes what is left.
    pub async fn stop(mut self) {
        // The listener closes first, so that a client that reconnects is refused before it has sent anything.
        self.accepting.abort();
        let _ = (&mut self.accepting).await;
        self.stage.send_replace(Stage::Finish);
        if tokio::time::timeout(self.stop_wait, self.ended.recv())
            .await
            .is_err()
        {
            tracing::warn!(addr = %self.local, "shutdown interrupted requests in flight");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The connections end by themselves: the sender of their stage is gone.
        self.accepting.abort();
    }
}

async fn accept(
    mut listener: Box<dyn Listener>,
    shared: Arc<Shared>,
    stages: watch::Receiver<Stage>,
) {
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            // It was gone before it was taken; the others do not wait for that.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) => {
                // Out of file descriptors.
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let slot = shared.admission.admit().await;
        let (shared, stages) = (shared.clone(), stages.clone());
        spawn(async move { connection::serve(&shared, stream, &from, stages, &slot).await });
    }
}
