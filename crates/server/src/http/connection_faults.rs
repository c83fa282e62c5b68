//! Responses that break their connection on purpose, for injected faults.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, Either, Full, StreamBody};
use hyper::Response;
use hyper::body::{Bytes, Frame};
use hyper::header::{CONTENT_LENGTH, HeaderValue};
use keyrum_runtime::{BoxStream, reset_on_drop};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::event_stream::ResponseBody;

/// How long hyper gets to write the first half of a truncated response.
const FLUSH_WAIT: Duration = Duration::from_millis(5);

/// How to break a connection. A handler requests this by putting the value into its response's extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Breakage {
    /// The connection is reset before any of the response is sent.
    Reset,
    /// The connection is closed after half of the response body.
    Truncate,
}

/// Lets a response end the connection that it belongs to.
#[derive(Default)]
pub(super) struct Breaker {
    broken: Notify,
    must_reset: AtomicBool,
    closed: watch::Sender<bool>,
}

impl Breaker {
    /// Waits until the connection must be dropped.
    pub(super) async fn broken(&self) {
        self.broken.notified().await;
    }

    /// Arranges a TCP reset if a response requested one. Must be called just before `stream` is dropped.
    pub(super) fn close(&self, stream: &BoxStream) {
        if self.must_reset.load(Ordering::Relaxed) {
            reset_on_drop(stream);
        }
        self.closed.send_replace(true);
    }

    /// Returns the response to send. Breaks the connection if the response has a [`Breakage`] extension.
    pub(super) async fn apply(self: &Arc<Self>, response: Response<Full<Bytes>>) -> Response<ResponseBody> {
        match response.extensions().get::<Breakage>() {
            None => response.map(Either::Left),
            Some(Breakage::Reset) => {
                self.must_reset.store(true, Ordering::Relaxed);
                self.broken.notify_one();
                // Under HTTP/2 this task outlives the connection, so it must return. By then the response cannot be
                // delivered.
                let _ = self.closed.subscribe().wait_for(|closed| *closed).await;
                response.map(Either::Left)
            }
            Some(Breakage::Truncate) => self.truncate(response).await,
        }
    }

    async fn truncate(self: &Arc<Self>, response: Response<Full<Bytes>>) -> Response<ResponseBody> {
        let (mut parts, body) = response.into_parts();
        let Ok(body) = body.collect().await;
        let body = body.to_bytes();
        // An empty body cannot be cut short, so the client is promised one byte.
        let promised = HeaderValue::from(body.len().max(1));
        parts.headers.insert(CONTENT_LENGTH, promised);
        let half = Frame::data(body.slice(..body.len() / 2));
        let breaker = self.clone();
        let end = stream::once(async move {
            sleep(FLUSH_WAIT).await;
            breaker.broken.notify_one();
            pending().await
        });
        let frames = stream::iter([Ok(half)]).chain(end);
        Response::from_parts(parts, Either::Right(StreamBody::new(frames.boxed())))
    }
}
