//! The HTTP/1.1 client of the proxy, the forwarder, the control plane and the lab.
//!
//! The caller opens the stream, and sets its own timeouts and rules for retries. The key store client in `keyrum-xks`
//! is separate, because that crate cannot depend on this one and must zeroize the bodies that it reads.
//!
//! hyper splits a connection into a handle for requests and a future that does the I/O. If that future runs in a task
//! of its own, each request passes through the scheduler four times. A [`Connection`] therefore polls it from the
//! caller's task. Only [`open_streaming`] starts a task, because its bodies outlive the call that sends the request.

use std::error::Error;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body, Bytes, Frame, SizeHint};
use hyper::client::conn::http1::{self, Builder, SendRequest};
use hyper::header::TRANSFER_ENCODING;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use keyrum_runtime::{BoxFuture, BoxStream, spawn};

use super::HEADERS_MAX;

/// How many times a request and its connection may wake each other before their task yields to other tasks.
const ROUNDS_MAX: usize = 8;

/// A connection error, or a response body that exceeds its limit.
pub type ClientError = Box<dyn Error + Send + Sync>;

/// Why a request got no complete response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The connection was closed before any part of the request was written.
    #[error(transparent)]
    NotSent(hyper::Error),
    /// The server may have executed the request.
    #[error(transparent)]
    NoResponse(ClientError),
}

/// A connection that sends one request at a time. Dropping it closes the stream.
pub struct Connection {
    sender: SendRequest<WholeBody>,
    driver: Driver,
}

impl Connection {
    /// Starts HTTP on a stream to a node. This sends nothing yet.
    ///
    /// A response may have 100 header fields, which is as many as hyper parses without allocating.
    pub async fn open(stream: BoxStream) -> hyper::Result<Self> {
        Self::open_with(stream, &Builder::new()).await
    }

    async fn open_with(stream: BoxStream, settings: &Builder) -> hyper::Result<Self> {
        let (sender, io) = settings.handshake(TokioIo::new(stream)).await?;
        let driver = Driver::new(io);
        Ok(Self { sender, driver })
    }

    /// Returns whether the connection can take another request. This is where an idle connection notices that the
    /// server has closed it.
    pub fn is_reusable(&mut self) -> bool {
        self.driver.poll_io();
        self.sender.is_ready()
    }

    /// Sends a request, and returns the whole response. Its body may have at most `body_bytes_max` bytes.
    pub async fn send(
        &mut self,
        request: Request<Bytes>,
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, RequestError> {
        let is_empty_and_chunked = request.body().is_empty() && request.headers().contains_key(TRANSFER_ENCODING);
        let request = request.map(|bytes| WholeBody { bytes: Full::new(bytes), is_empty_and_chunked });
        let head = pin!(self.sender.try_send_request(request));
        let response = self.driver.run(head).await.map_err(|error| {
            if error.message().is_some() {
                RequestError::NotSent(error.into_error())
            } else {
                RequestError::NoResponse(error.into_error().into())
            }
        })?;
        let (parts, body) = response.into_parts();
        let body = pin!(Limited::new(body, body_bytes_max).collect());
        let body = self.driver.run(body).await;
        let body = body.map_err(RequestError::NoResponse)?;
        Ok(Response::from_parts(parts, body.to_bytes()))
    }
}

/// A request's body in memory.
struct WholeBody {
    bytes: Full<Bytes>,
    /// hyper removes `Transfer-Encoding` if the body has ended before it is read, and a signature may cover that header.
    is_empty_and_chunked: bool,
}

impl Body for WholeBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        Pin::new(&mut self.bytes).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        !self.is_empty_and_chunked && self.bytes.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes.size_hint()
    }
}

/// The future that reads and writes a connection's stream.
type Io = http1::Connection<TokioIo<BoxStream>, WholeBody>;

/// Runs a connection's I/O inside the task that waits for it.
struct Driver {
    /// `None` once the connection has ended. Dropping the future fails the request in flight.
    io: Option<Box<Io>>,
    signal: Arc<Signal>,
    /// Raises `signal`. The stream and hyper's channels get this waker, never the task's.
    waker: Waker,
}

/// Records that a connection can make progress, and wakes the task that waits for it, if any.
///
/// A request and its connection wake each other while their task is running. Passing that on would make tokio schedule
/// the task again, so `waiting_task` is set only while the task is suspended.
struct Signal {
    is_raised: AtomicBool,
    waiting_task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_raised.store(true, Ordering::Release);
        self.waiting_task.wake();
    }
}

impl Driver {
    fn new(io: Io) -> Self {
        let signal = Arc::new(Signal { is_raised: AtomicBool::new(true), waiting_task: AtomicWaker::new() });
        Self { io: Some(Box::new(io)), waker: signal.clone().into(), signal }
    }

    /// Polls the I/O if the signal is raised, and lowers the signal.
    fn poll_io(&mut self) {
        if self.signal.is_raised.swap(false, Ordering::AcqRel)
            && let Some(io) = &mut self.io
            && let Poll::Ready(result) = Pin::new(io).poll(&mut Context::from_waker(&self.waker))
        {
            if let Err(error) = result {
                tracing::debug!(%error, "a client connection was closed");
            }
            self.io = None;
        }
    }

    /// Runs the I/O until `work`, which waits for nothing but this connection, is complete.
    fn run<T>(&mut self, mut work: Pin<&mut impl Future<Output = T>>) -> impl Future<Output = T> {
        poll_fn(move |task| {
            self.signal.waiting_task.take();
            for _ in 0..ROUNDS_MAX {
                self.poll_io();
                let polled = work.as_mut().poll(&mut Context::from_waker(&self.waker));
                if polled.is_ready() {
                    return polled;
                }
                if !self.signal.is_raised.load(Ordering::Acquire) {
                    break;
                }
            }
            // Check the signal after registering, so that a wake-up from another thread cannot fall between the two.
            self.signal.waiting_task.register(task.waker());
            if self.signal.is_raised.load(Ordering::Acquire) {
                task.waker().wake_by_ref();
            }
            Poll::Pending
        })
    }
}

/// Sends a single request on a new stream to any server, as [`Connection::send`] does.
///
/// The future is boxed so that callers do not compile hyper's connection code again.
pub fn exchange(
    stream: BoxStream,
    request: Request<Bytes>,
    body_bytes_max: usize,
) -> BoxFuture<'static, Result<Response<Bytes>, ClientError>> {
    Box::pin(async move {
        let mut connection = Connection::open_with(stream, Builder::new().max_headers(HEADERS_MAX)).await?;
        Ok(connection.send(request, body_bytes_max).await?)
    })
}

/// Starts HTTP on a stream for relayed messages, which keep the case of their header names and stream their bodies.
/// If the connection fails, the response or its body reports the error. Dropping the handle closes the connection.
pub async fn open_streaming<B>(stream: BoxStream) -> hyper::Result<SendRequest<B>>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<ClientError>,
{
    let (sender, io) =
        Builder::new().preserve_header_case(true).max_headers(HEADERS_MAX).handshake(TokioIo::new(stream)).await?;
    spawn(io);
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

    async fn connect() -> (Connection, DuplexStream) {
        let (client, server) = duplex(64);
        (Connection::open(Box::new(client)).await.unwrap(), server)
    }

    async fn read_request(server: &mut DuplexStream) {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(server.read_u8().await.unwrap());
        }
    }

    /// Sends a request, and responds with a body that needs many rounds to pass through the stream's buffer.
    async fn round_trip(connection: &mut Connection, server: &mut DuplexStream) {
        let body = "x".repeat(50_000);
        let respond = async {
            read_request(server).await;
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 50000\r\n\r\n{body}");
            server.write_all(response.as_bytes()).await.unwrap();
        };
        let (response, ()) = tokio::join!(connection.send(Request::default(), 50_000), respond);
        assert_eq!(response.unwrap().body(), &body);
    }

    /// Catches a lost wake-up, and a connection that is dropped after each request or reused after it was closed.
    #[tokio::test]
    async fn an_idle_connection_is_reusable_until_the_server_closes_it() {
        let (mut connection, mut server) = connect().await;
        for _ in 0..3 {
            round_trip(&mut connection, &mut server).await;
            assert!(connection.is_reusable());
        }
        drop(server);
        assert!(!connection.is_reusable());
    }

    /// Catches a request that is reported as not sent although the server has read it, which would let the proxy send
    /// a write twice.
    #[tokio::test]
    async fn only_an_unwritten_request_counts_as_not_sent() {
        let (mut connection, mut server) = connect().await;
        round_trip(&mut connection, &mut server).await;
        assert!(connection.is_reusable());
        drop(server);
        let sent = connection.send(Request::default(), 0).await;
        assert_matches!(sent, Err(RequestError::NotSent(_)));

        let (mut connection, mut server) = connect().await;
        let hang_up = async move { read_request(&mut server).await };
        let (sent, ()) = tokio::join!(connection.send(Request::default(), 0), hang_up);
        assert_matches!(sent, Err(RequestError::NoResponse(_)));
    }
}
