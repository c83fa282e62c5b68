//! An HTTP client for tests, and the requests that it sends.

use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use keyrum_runtime::{World, spawn};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// A response whose body has been read completely.
#[derive(Debug)]
pub struct TestResponse {
    /// The HTTP status.
    pub status: u16,
    /// The headers, whose names are case-insensitive.
    pub headers: hyper::HeaderMap,
    /// The body, which must be UTF-8.
    pub body: String,
}

impl TestResponse {
    async fn read(response: Response<hyper::body::Incoming>) -> Self {
        let (parts, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        Self { status: parts.status.as_u16(), headers: parts.headers, body: String::from_utf8(body.to_vec()).unwrap() }
    }

    /// Returns a header's value, or an empty string if it is missing.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

/// Sends requests one after the other on one connection.
pub enum Client {
    /// An HTTP/1.1 connection.
    Http1(hyper::client::conn::http1::SendRequest<Full<Bytes>>),
    /// An HTTP/2 connection.
    Http2(hyper::client::conn::http2::SendRequest<Full<Bytes>>),
}

impl Client {
    /// Connects with HTTP/1.1.
    pub async fn http1(world: &World, addr: &str) -> Self {
        let io = TokioIo::new(world.network.connect(addr).await.unwrap());
        let (sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
        spawn(connection);
        Self::Http1(sender)
    }

    /// Connects with HTTP/2.
    pub async fn http2(world: &World, addr: &str) -> Self {
        let io = TokioIo::new(world.network.connect(addr).await.unwrap());
        let executor = hyper_util::rt::TokioExecutor::new();
        let (sender, connection) = hyper::client::conn::http2::handshake(executor, io).await.unwrap();
        spawn(connection);
        Self::Http2(sender)
    }

    /// Sends a request, and returns the response or the connection's error.
    pub async fn try_send(&mut self, request: Request<Full<Bytes>>) -> hyper::Result<TestResponse> {
        let response = match self {
            Self::Http1(sender) => {
                sender.ready().await?;
                sender.send_request(request).await?
            }
            Self::Http2(sender) => {
                sender.ready().await?;
                sender.send_request(request).await?
            }
        };
        Ok(TestResponse::read(response).await)
    }

    /// Sends a request, and returns the response. Panics if the connection fails.
    pub async fn send(&mut self, request: Request<Full<Bytes>>) -> TestResponse {
        self.try_send(request).await.unwrap()
    }
}

/// Returns a request for an operation. With a `scope` of `ACCESS-KEY/REGION`, it has a dummy signature.
pub fn request(operation: &str, scope: Option<&str>, body: &str) -> Request<Full<Bytes>> {
    let mut request = Request::post("http://kms.example/")
        .header("content-type", "application/x-amz-json-1.1")
        .header("x-amz-target", format!("TrentService.{operation}"));
    if let Some(scope) = scope {
        request = request.header("authorization", authorization(scope, "kms"));
    }
    request.body(Full::new(Bytes::from(body.to_owned()))).unwrap()
}

/// Returns an Authorization header with a dummy signature. `scope` is `ACCESS-KEY/REGION`.
pub fn authorization(scope: &str, service: &str) -> String {
    let (key, region) = scope.split_once('/').unwrap();
    format!(
        "AWS4-HMAC-SHA256 Credential={key}/20260912/{region}/{service}/aws4_request, \
         SignedHeaders=host, Signature=00"
    )
}

/// Sends `bytes` on a new connection and closes the sending direction. Returns everything that the server sends until
/// it closes, or `None` if that takes longer than `wait`.
pub async fn exchange(world: &World, addr: &str, bytes: &[u8], timeout: Duration) -> Option<Vec<u8>> {
    let (mut reading, mut writing) = tokio::io::split(world.network.connect(addr).await.unwrap());
    let mut response = Vec::new();
    let work = async {
        // Write and read concurrently, because otherwise each side could wait for the other to read. The server may
        // close early, so errors are ignored.
        let write = async {
            let _ = writing.write_all(bytes).await;
            let _ = writing.shutdown().await;
        };
        let _ = tokio::join!(write, reading.read_to_end(&mut response));
    };
    tokio::time::timeout(timeout, work).await.ok()?;
    Some(response)
}
