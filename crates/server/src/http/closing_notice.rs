//! Notifies a proxy that a stopping server did not execute the request that the proxy may just have sent.
//!
//! A request can be in flight while the server closes an idle connection, and the proxy would have to report an unknown
//! outcome. So the server sends one last response, the *closing notice*, before it closes. An idle proxy discards the
//! notice with the connection. A waiting proxy treats it as the response to its request, and tries another node.
//!
//! Limit: if a write is the first request on a new connection, the proxy still reports an unknown outcome.

use std::io;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, ready};

use hyper::header::HeaderName;
use keyrum_runtime::BoxStream;
use tokio::io::AsyncWrite as _;

use crate::protocol::error::ApiError;

/// The header that marks the notice, and any other response to a proxy whose request was not executed.
pub const CLOSING_HEADER: HeaderName = HeaderName::from_static("x-keyrum-closing");

/// The bytes of the notice. It is also a valid API error.
static NOTICE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let error = ApiError::dependency_timeout("The node is stopping. Nothing was changed.".to_owned());
    let (status, body) = (error.status, error.body());
    let head = format!(
        "HTTP/1.1 {status} \r\n{}: true\r\nconnection: close\r\ncontent-type: application/x-amz-json-1.1\r\n\
         content-length: {}\r\n\r\n",
        CLOSING_HEADER.as_str(),
        body.len()
    );
    [head.into_bytes(), body].concat()
});

/// The progress of writing the notice to one connection.
#[derive(Default)]
pub(super) struct Notice {
    written: usize,
}

impl Notice {
    /// Writes the rest of the notice. The responses to all executed requests must already have been written.
    pub(super) fn poll_write(&mut self, stream: &mut BoxStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < NOTICE.len() {
            match ready!(Pin::new(&mut *stream).poll_write(cx, &NOTICE[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.written += bytes,
            }
        }
        Poll::Ready(Ok(()))
    }
}
