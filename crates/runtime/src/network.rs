//! The interface for sockets, and its TCP implementation. No other code in the workspace opens a socket (see
//! `clippy.toml`).

use std::any::Any;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::resolver;
use crate::tasks::BoxFuture;

/// A bidirectional byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + Any {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + Any> Stream for T {}

/// A connection of any type: TCP, TLS or simulated.
pub type BoxStream = Box<dyn Stream>;

/// Makes a TCP connection end with a reset when it is dropped. Any other stream is closed as usual.
pub fn reset_on_drop(stream: &BoxStream) {
    let stream: &dyn Any = &**stream;
    if let Some(tcp) = stream.downcast_ref::<TcpStream>() {
        // This fails only if the connection is already closed.
        let _ = tcp.set_zero_linger();
    }
}

/// Accepts connections on one address.
pub trait Listener: Send {
    /// Waits for the next connection, and returns it with the remote address as text for messages.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, String)>>;

    /// Returns the bound address, including the port that the system chose for port 0.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// Opens sockets.
pub trait Network: Send + Sync + 'static {
    /// Listens on `HOST:PORT`. Port 0 selects a free port.
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;

    /// Connects to `HOST:PORT`.
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<BoxStream>>;

    /// Waits for the first lookup of the host name in `HOST:PORT`, which can take much longer than a connection. A
    /// caller that makes only one attempt to connect calls this before its timeout starts.
    fn prepare_to_connect<'a>(&'a self, _addr: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

/// Returns a TCP network whose outgoing IPv4 connections use this source address.
pub fn network_with_source_addr(address: Ipv4Addr) -> Arc<dyn Network> {
    Arc::new(Tcp { source_addr: Some(address) })
}

/// The host's real TCP network.
pub(crate) struct Tcp {
    /// The source address of outgoing connections. `None` lets the system choose.
    pub(crate) source_addr: Option<Ipv4Addr>,
}

impl Network for Tcp {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let mut failure = None;
            // A name may resolve to several addresses. Use the first one that can be bound.
            for addr in tokio::net::lookup_host(addr).await? {
                match listen_at(addr) {
                    Ok(listener) => return Ok(Box::new(TcpAcceptor(listener)) as Box<dyn Listener>),
                    Err(error) => failure = Some(error),
                }
            }
            Err(failure.unwrap_or_else(|| io::Error::other("the host name does not resolve to an address")))
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            let stream = match (self.source_addr, addr.parse()) {
                (Some(from), Ok(to @ SocketAddr::V4(_))) => {
                    let socket = TcpSocket::new_v4()?;
                    socket.bind((from, 0).into())?;
                    socket.connect(to).await?
                }
                #[expect(clippy::disallowed_methods, reason = "all other code connects through `Network`")]
                _ => TcpStream::connect(&resolver::SYSTEM.resolve(addr).await?[..]).await?,
            };
            stream.set_nodelay(true)?;
            SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
            Ok(Box::new(stream) as BoxStream)
        })
    }

    fn prepare_to_connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async {
            // After a timeout, the connection waits for the same lookup, and times out too.
            let _ = tokio::time::timeout(FIRST_LOOKUP_TIMEOUT, resolver::SYSTEM.prepare(addr)).await;
        })
    }
}

/// How long the first lookup of a name is waited for. A silent name server costs 5 s for each search domain.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// How many connections may wait to be accepted. Linux caps this at its own limit, 4096 by default. When the backlog is
/// full, a client waits a second or longer before it retries. `TcpListener::bind` requests only 128, which clients that
/// start together can fill.
const BACKLOG: u32 = 4096;

/// Makes the kernel close a connection whose other end has been gone for 30 seconds. A side that only reads would never
/// notice that the other side gave up during a network outage. The kernel of a paused process still responds.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(10)).with_interval(Duration::from_secs(5)).with_retries(4);

fn listen_at(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = match addr {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // This lets a restarted server bind without waiting for the previous server's connections to time out.
    #[cfg(not(windows))]
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit this setting.
    SockRef::from(&socket).set_tcp_keepalive(&KEEPALIVE)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

struct TcpAcceptor(TcpListener);

impl Listener for TcpAcceptor {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, String)>> {
        Box::pin(async move {
            let (stream, from) = self.0.accept().await?;
            match stream.set_nodelay(true) {
                // macOS returns EINVAL if the client has already reset the connection. The listener is healthy, and
                // the first read reports the reset. Source: its setsockopt(2).
                #[cfg(target_os = "macos")]
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
                outcome => outcome?,
            }
            Ok((Box::new(stream) as BoxStream, from.to_string()))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    /// Catches connections that do not use their node's source address.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn connections_use_the_source_address() {
        let source_addr = Ipv4Addr::new(127, 0, 0, 9);
        let mut listener = network_with_source_addr(source_addr).listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let network = World::real().network;
        for (network, expected) in [(network_with_source_addr(source_addr), "127.0.0.9:"), (network, "127.0.0.1:")] {
            let connected = network.connect(&addr).await.unwrap();
            let (_accepted, from) = listener.accept().await.unwrap();
            assert!(from.starts_with(expected), "{from}");
            drop(connected);
        }
    }

    /// Catches a backlog so small that simultaneous clients have to wait a second or more.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn many_connections_may_wait() {
        let backlog_max = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let clients = backlog_max.trim().parse::<usize>().unwrap().min(400);
        let network = World::real().network;
        let listener = network.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        // Nothing accepts these connections, so a client that overflows the backlog stays unconnected until the
        // timeout.
        let connecting = (0..clients).map(|_| network.connect(&addr));
        let connected = futures_util::future::try_join_all(connecting);
        let connected = tokio::time::timeout(Duration::from_secs(30), connected).await;
        assert_eq!(connected.unwrap().unwrap().len(), clients);
    }

    /// Catches a connection that stays open forever after its other end has vanished.
    #[tokio::test]
    async fn both_ends_probe_an_idle_connection() {
        let network = World::real().network;
        let mut listener = network.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let connected = network.connect(&addr).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        for stream in [connected, accepted] {
            let stream: &dyn Any = &*stream;
            let socket = SockRef::from(stream.downcast_ref::<TcpStream>().unwrap());
            assert!(socket.keepalive().unwrap());
            #[cfg(target_os = "linux")]
            assert_eq!(socket.tcp_keepalive_time().unwrap().as_secs(), 10);
        }
    }
}
