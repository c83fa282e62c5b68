//! Streams server-sent events until the client disconnects or the server shuts down.

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use http_body_util::{Either, Full, StreamBody};
use hyper::Response;
use hyper::body::{Bytes, Frame};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;

use super::build_response;
use super::connection::RequestGuard;

/// The events to send to a client. Each one is a single line of JSON.
pub type EventStream = BoxStream<'static, String>;

/// A response body that is either complete or streamed.
pub(super) type ResponseBody = Either<Full<Bytes>, StreamBody<BoxStream<'static, Item>>>;

type Item = Result<Frame<Bytes>, hyper::Error>;

const EVENT_STREAM_TYPE: &str = "text/event-stream";

/// Returns whether a request accepts server-sent events.
pub(super) fn is_requested(parts: &Parts) -> bool {
    let accepted = parts.headers.get(header::ACCEPT);
    accepted.is_some_and(|accepted| accepted == EVENT_STREAM_TYPE)
}

/// Returns a response that streams `events`. The connection counts as busy until the stream ends.
pub(super) fn stream_response(events: EventStream, guard: RequestGuard) -> Response<ResponseBody> {
    let mut stages = guard.stages();
    let shutdown = Box::pin(async move {
        // This also returns if the server was dropped.
        let _ = stages.changed().await;
    });
    let frames = events.take_until(shutdown).map(move |event| {
        // The closure owns the guard, so the guard lives as long as the stream.
        let _busy = &guard;
        Ok(Frame::data(Bytes::from(format!("data: {event}\n\n"))))
    });
    let response = build_response(200, HeaderValue::from_static(EVENT_STREAM_TYPE), Vec::new());
    response.map(|_| Either::Right(StreamBody::new(frames.boxed())))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::stream;
    use http_body_util::BodyExt as _;
    use hyper::Request;
    use hyper::client::conn::http1::handshake;
    use hyper_util::rt::TokioIo;
    use keyrum_http_fixtures::world;
    use keyrum_runtime::BoxFuture;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::http::{Handler, IncomingRequest, Limits, Server};

    const ADDR: &str = "127.0.0.1:4599";

    struct Ticking;

    impl Handler for Ticking {
        fn handle(&self, _: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>> {
            Box::pin(async { build_response(200, HeaderValue::from_static("text/plain"), b"once".into()) })
        }

        fn event_stream<'a>(&'a self, _: &'a IncomingRequest) -> BoxFuture<'a, Option<EventStream>> {
            let ticks = stream::unfold(0, async |tick| {
                sleep(Duration::from_secs(20)).await;
                Some((tick.to_string(), tick + 1))
            });
            Box::pin(async { Some(ticks.boxed()) })
        }
    }

    /// Catches a stream that the idle timeout closes, and a shutdown that waits for a stream.
    #[tokio::test(start_paused = true)]
    async fn a_stream_outlasts_the_idle_timeout_and_ends_at_shutdown() {
        let world = world();
        let limits = Limits::default();
        let server = Server::start(&world, ADDR, Ticking, limits).await.unwrap();
        let io = TokioIo::new(world.network.connect(ADDR).await.unwrap());
        let (mut sender, connection) = handshake(io).await.unwrap();
        keyrum_runtime::spawn(connection);
        let request = Request::get("/").header("host", "localhost");
        let request = request.header("accept", EVENT_STREAM_TYPE);
        let request = request.body(Full::<Bytes>::default()).unwrap();
        let mut response = sender.send_request(request).await.unwrap().into_body();
        // Nine ticks of 20 seconds take more than twice the idle timeout.
        for tick in 0..9 {
            let frame = response.frame().await.unwrap().unwrap();
            assert_eq!(frame.into_data().unwrap(), format!("data: {tick}\n\n").as_bytes());
        }
        let begin = Instant::now();
        server.stop().await;
        assert!(begin.elapsed() < Duration::from_secs(1));
        assert!(response.frame().await.is_none(), "the stream did not end cleanly at shutdown");
    }
}
