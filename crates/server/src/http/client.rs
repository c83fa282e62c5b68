//! The HTTP/1.1 client of the proxy, the forwarder, the control plane and the lab.
//!
//! The caller opens the stream, and sets its own timeouts and rules for retries. The key store client in `keyrum-xks`
//! is separate, because that crate cannot depend on this one and must zeroize the bodies that it reads.

use std::error::Error;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body, Bytes};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use keyrum_runtime::{BoxFuture, BoxStream, spawn};

/// The handle through which requests are sent on one connection. Dropping it closes the connection.
pub type Sender<B = Full<Bytes>> = SendRequest<B>;

/// A connection error, or a response body that exceeds its limit.
pub type ClientError = Box<dyn Error + Send + Sync>;

/// Starts HTTP on a stream. If the connection fails, the request in flight reports the error.
pub async fn open(stream: BoxStream) -> hyper::Result<Sender> {
    let preserve_header_case = false;
    open_with(stream, preserve_header_case, drop).await
}

/// Starts HTTP on a stream, for any type of request body. `on_close` receives the connection's result when it ends.
pub async fn open_with<B>(
    stream: BoxStream,
    preserve_header_case: bool,
    on_close: impl FnOnce(hyper::Result<()>) + Send + 'static,
) -> hyper::Result<Sender<B>>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<ClientError>,
{
    let (sender, connection) = Builder::new()
        .preserve_header_case(preserve_header_case)
        .max_headers(super::HEADERS_MAX)
        .handshake(TokioIo::new(stream))
        .await?;
    spawn(async move {
        let result = connection.await;
        on_close(result);
    });
    Ok(sender)
}

/// Sends a request on an idle connection, and returns the whole response. Its body may have at most `limit` bytes.
pub async fn send(
    sender: &mut Sender,
    request: Request<Bytes>,
    limit: usize,
) -> Result<Response<Bytes>, ClientError> {
    let response = sender.send_request(request.map(Full::new)).await?;
    let (parts, body) = response.into_parts();
    let body = Limited::new(body, limit).collect().await?;
    Ok(Response::from_parts(parts, body.to_bytes()))
}

/// Sends a single request on a new stream, as [`send`] does.
///
/// The future is boxed so that callers do not compile hyper's connection code again.
pub fn exchange(
    stream: BoxStream,
    request: Request<Bytes>,
    limit: usize,
) -> BoxFuture<'static, Result<Response<Bytes>, ClientError>> {
    Box::pin(async move {
        let mut sender = open(stream).await?;
        send(&mut sender, request, limit).await
    })
}
