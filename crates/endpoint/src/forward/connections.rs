//! Sends requests to the upstream over pooled HTTP/1.1 connections.
//!
//! A streamed body cannot be sent again if a pooled connection turns out to be closed, and a write must not take effect
//! twice. So a connection is reused only for a moment, which is shorter than the idle timeout of any common server. A
//! request is repeated only if none of it was written, or if it is idempotent and has no body.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http_body_util::{BodyExt as _, Either, Full};
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::client::conn::http1::SendRequest;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode, Version};
use keyrum_runtime::{BoxFuture, IdleConnections, Network, descriptors, spawn};
use keyrum_server::http::client::{self, ClientError};
use keyrum_server::http::{RelayedBody, RequestBody};
use keyrum_server::role_url;
use keyrum_server::sigv4::SignatureClaim;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::notices::Scanner;
use crate::request_headers::remove_hop_by_hop;

/// How long connecting to the upstream may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the upstream may take to begin its response. Long polls take 20 s or more, but a request whose client
/// has vanished without closing its connection must not stay in flight forever.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a connection stays in the pool.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a pooled connection must stay open before it is used, until the upstream has served a second request on
/// one. Some servers close every connection after one response without announcing it.
const PROBATION: Duration = Duration::from_millis(100);

/// How long a body waits for `100 Continue`, which some servers never send. Source: RFC 9110, section 10.1.1.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

/// The most requests in flight. This leaves file descriptors for KMS, and ends a forwarding loop.
const IN_FLIGHT_MAX: usize = 256;

/// The connections to the upstream.
pub(super) struct Connections {
    /// The upstream's `HOST:PORT`.
    pub(super) address: String,
    network: Arc<dyn Network>,
    in_flight: Arc<Semaphore>,
    /// Each idle connection, with the time at which it expires.
    idle: Arc<IdleConnections<(SendRequest<OutgoingBody>, Instant)>>,
    /// Whether the last request on a reused connection got a response.
    reuse_works: AtomicBool,
}

impl Connections {
    pub(super) fn new(address: String, network: Arc<dyn Network>) -> Self {
        let idle = IdleConnections::new(|(sender, expires): &mut (SendRequest<OutgoingBody>, Instant)| {
            !sender.is_closed() && Instant::now() < *expires
        });
        Self {
            address,
            network,
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            idle: Arc::new(idle),
            reuse_works: AtomicBool::new(false),
        }
    }

    /// Sends a request, and returns as soon as the response's headers arrive.
    pub(super) async fn send(
        &self,
        parts: Parts,
        body: RequestBody,
        scanner: Option<Scanner>,
    ) -> Result<Response<RelayedBody>, String> {
        let expect = parts.headers.get(header::EXPECT);
        let client_waits = matches!(body, Either::Left(_))
            && !body.is_end_stream()
            && expect.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let body = OutgoingBody { body, gate: None, scanner };
        let mut request = Request::from_parts(for_http1(parts), body);
        let expectation = client_waits.then(|| Expectation::attach(&mut request));

        let mut response = self.exchange(request).await?;
        *response.version_mut() = Version::HTTP_11;
        remove_hop_by_hop(response.headers_mut(), is_framing);
        if expectation.as_ref().is_some_and(Expectation::withhold_body) {
            // The client's connection is in the middle of a request whose body will never be read.
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(header::CONNECTION, close);
        }

        Ok(response.map(|body| {
            let body = body.map_frame(move |frame| {
                // The closure owns the expectation, so it lives as long as the response.
                let _expectation = &expectation;
                frame
            });
            body.boxed_unsync()
        }))
    }

    /// Sends a request on a pooled connection, or else on a new one.
    async fn exchange(&self, mut request: Request<OutgoingBody>) -> Result<Response<Incoming>, String> {
        let permit = self.in_flight.clone().try_acquire_owned().map_err(|_| {
            format!(
                "{IN_FLIGHT_MAX} forwarded requests are already in flight: the emulator has stopped responding, or the \
                 URL leads back to Keyrum"
            )
        })?;

        let mut pooled = self.take_idle().await;
        loop {
            let is_reused = pooled.is_some();
            let mut sender = match pooled.take() {
                Some(sender) => sender,
                None => self.connect().await?,
            };

            let copy = copy_if_repeatable(&request);
            let cause = match timeout(RESPONSE_TIMEOUT, sender.try_send_request(request)).await {
                Ok(Ok(response)) => {
                    self.reuse_works.fetch_or(is_reused, Relaxed);
                    self.release(sender, permit);
                    return Ok(response);
                }
                Ok(Err(mut error)) => {
                    self.reuse_works.fetch_and(!is_reused, Relaxed);
                    if is_reused && let Some(again) = error.take_message().or(copy) {
                        request = again;
                        continue;
                    }
                    error.into_error().to_string()
                }
                Err(_) => format!("no response within {RESPONSE_TIMEOUT:?}"),
            };
            return Err(format!("{cause}; the request may have taken effect"));
        }
    }

    async fn take_idle(&self) -> Option<SendRequest<OutgoingBody>> {
        let (sender, _) = self.idle.take()?;
        if !self.reuse_works.load(Relaxed) {
            sleep(PROBATION).await;
        }
        sender.is_ready().then_some(sender)
    }

    async fn connect(&self) -> Result<SendRequest<OutgoingBody>, String> {
        if descriptors::are_scarce() {
            return Err("Keyrum is close to its limit on open files (`ulimit -n`)".to_owned());
        }
        self.network.prepare_to_connect(&self.address).await;
        let stream = timeout(CONNECT_TIMEOUT, self.network.connect(&self.address)).await;
        let stream = stream.map_err(|_| format!("no connection within {CONNECT_TIMEOUT:?}"))?;
        let stream = stream.map_err(|error| error.to_string())?;
        let opened = client::open_streaming(stream).await;
        let mut sender = opened.map_err(|error| error.to_string())?;
        sender.ready().await.map_err(|error| error.to_string())?;
        Ok(sender)
    }

    /// Returns a connection to the pool once both of its bodies have ended. Until then, its request is in flight.
    fn release(&self, mut sender: SendRequest<OutgoingBody>, permit: OwnedSemaphorePermit) {
        let idle = self.idle.clone();
        spawn(async move {
            if sender.ready().await.is_err() {
                return;
            }
            idle.put((sender, Instant::now() + IDLE_TIMEOUT));
            drop(permit);
            // Close the expired connections, which would block a server that handles one connection at a time.
            sleep(IDLE_TIMEOUT).await;
            if let Some(newest) = idle.take() {
                idle.put(newest);
            }
        });
    }
}

/// Returns a request's head for an HTTP/1.1 connection. Everything that its signature may cover stays, except for the
/// path of a role URL, which means nothing to the upstream.
fn for_http1(mut parts: Parts) -> Parts {
    let mut headers = parts.headers.clone();
    let claim = SignatureClaim::parse(&parts).ok().flatten();
    remove_hop_by_hop(&mut headers, |name| {
        is_framing(name) || (claim.as_ref()).is_some_and(|claim| claim.signs_header(name.as_str()))
    });
    if let Some(Ok(host)) = parts.uri.authority().map(|host| host.as_str().parse()) {
        headers.entry(header::HOST).or_insert(host);
    }
    if parts.version == Version::HTTP_2 {
        join_cookies(&mut headers);
    }
    if let Some(target) = role_url::plain_target(&parts.uri) {
        parts.uri = target;
    } else if let Some(target) = parts.uri.path_and_query() {
        parts.uri = target.clone().into();
    }
    (parts.headers, parts.version) = (headers, Version::HTTP_11);
    parts
}

/// Joins the `Cookie` fields, which HTTP/2 may split and HTTP/1.1 may not. Source: RFC 9113, section 8.2.3.
fn join_cookies(headers: &mut HeaderMap) {
    let cookies = Vec::from_iter(headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes));
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(header::COOKIE, joined);
    }
}

/// Returns whether a header describes the body's framing, which a streamed body keeps.
fn is_framing(name: &HeaderName) -> bool {
    [header::CONTENT_LENGTH, header::TRAILER, header::TRANSFER_ENCODING].contains(name)
}

/// Returns a copy of a request that is safe to send twice.
fn copy_if_repeatable(request: &Request<OutgoingBody>) -> Option<Request<OutgoingBody>> {
    if !request.method().is_idempotent() || !request.body().is_end_stream() {
        return None;
    }
    let mut copy = Request::new(OutgoingBody { body: Either::Right(Full::default()), gate: None, scanner: None });
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    *copy.extensions_mut() = request.extensions().clone();
    Some(copy)
}

/// The state of a request with `Expect: 100-continue`. The client gets its `100 Continue` when its body is first read,
/// so the body stays unread until the upstream asks for it.
struct Expectation {
    /// Whether the body is sent. The first of these decides: `100 Continue`, the timeout, and the final response.
    sends_body: Arc<OnceLock<bool>>,
    /// Dropped at the end of the response, which then closes a connection whose body was withheld.
    _response_ended: oneshot::Sender<()>,
    decided: Arc<Notify>,
}

impl Expectation {
    /// Makes a request's body wait for the upstream.
    fn attach(request: &mut Request<OutgoingBody>) -> Self {
        let (response_ended, end) = oneshot::channel();
        let (sends_body, decided) = (Arc::<OnceLock<bool>>::default(), Arc::<Notify>::default());
        let (decision, notify) = (sends_body.clone(), decided.clone());
        hyper::ext::on_informational(request, move |response| {
            if response.status() == StatusCode::CONTINUE && decision.set(true).is_ok() {
                notify.notify_one();
            }
        });
        let (decision, notify) = (sends_body.clone(), decided.clone());
        request.body_mut().gate = Some(Box::pin(async move {
            let _ = timeout(CONTINUE_TIMEOUT, notify.notified()).await;
            if *decision.get_or_init(|| true) {
                return Ok(());
            }
            let _ = end.await;
            Err("the upstream responded without reading the body".into())
        }));
        Self { sends_body, _response_ended: response_ended, decided }
    }

    /// Withholds the body unless it is already being sent, and returns whether it is withheld.
    fn withhold_body(&self) -> bool {
        let is_withheld = !*self.sends_body.get_or_init(|| false);
        self.decided.notify_one();
        is_withheld
    }
}

/// A request's body on its way to the upstream.
struct OutgoingBody {
    body: RequestBody,
    /// Must complete before the body is read.
    gate: Option<BoxFuture<'static, Result<(), ClientError>>>,
    scanner: Option<Scanner>,
}

impl Body for OutgoingBody {
    type Data = Bytes;
    type Error = ClientError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, ClientError>>> {
        if let Some(gate) = &mut self.gate {
            let opened = ready!(gate.as_mut().poll(cx));
            self.gate = None;
            opened?;
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let (Some(Ok(frame)), Some(scanner)) = (&frame, &mut self.scanner)
            && let Some(data) = frame.data_ref()
        {
            scanner.scan(data);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches the cookies of an HTTP/2 request that reach the upstream as several fields, of which it would keep one.
    #[test]
    fn only_the_cookies_of_http2_are_joined() {
        for (version, expected) in [(Version::HTTP_2, &["a=1; b=2"][..]), (Version::HTTP_11, &["a=1", "b=2"])] {
            let request = Request::builder().version(version).header("cookie", "a=1").header("cookie", "b=2");
            let parts = for_http1(request.body(()).unwrap().into_parts().0);
            assert_eq!(Vec::from_iter(parts.headers.get_all(header::COOKIE)), expected);
        }
    }
}
