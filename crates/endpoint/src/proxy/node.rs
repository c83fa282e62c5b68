//! The proxy's client for one node: its address, its connection pools, and how requests are sent to it.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, Entry, HeaderMap, HeaderValue};
use hyper::{Request, Response, StatusCode, Uri};
use keyrum_consensus::ReadMode;
use keyrum_peers::{NodeName, OperatorConnector};
use keyrum_runtime::{BoxFuture, IdleConnections, Network, descriptors};
use keyrum_server::http::client::{Connection, RequestError};
use keyrum_server::http::{CLOSING_HEADER, ClientInfo, IncomingRequest, ProxyToken};
use keyrum_server::paths::{METRICS_PATH, READINESS_PATH, RESOLVE_NAMES_HEADER};
use keyrum_server::sigv4::SignatureClaim;
use keyrum_types::NodeId;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::polling::PolledState;
use super::timeouts::ProxyTimeouts;
use crate::request_headers::{
    CALL_NUMBER_HEADER, CONSISTENCY_HEADER, CONSISTENCY_IS_DEFAULT_HEADER, DECLINE_HEADER, TIME_LEFT_HEADER,
    TRACEPARENT, read_mode_header_value, remove_hop_by_hop,
};

/// The address of one node, and how the proxy authenticates to it.
#[derive(Clone, PartialEq, Eq)]
pub struct ProxyTarget {
    /// The node's ID in its Region. A node without one is never preferred as the leader.
    pub id: Option<NodeId>,
    /// The address of the node's API, as `HOST:PORT`.
    pub addr: String,
    /// The token that makes the node trust the forwarded client details. Without it, the node sees the proxy as the
    /// client.
    pub token: Option<ProxyToken>,
    /// The mutual TLS settings for a node on another host. The node then trusts the proxy because of its certificate.
    pub mutual_tls: Option<MutualTls>,
}

/// The settings for a connection on which both ends present certificates of the cluster.
#[derive(Clone)]
pub struct MutualTls {
    /// The credentials that this end presents.
    pub operator: Arc<OperatorConnector>,
    /// The node whose certificate the other end must present.
    pub node: NodeName,
}

impl std::fmt::Debug for MutualTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MutualTls({})", self.node)
    }
}

impl PartialEq for MutualTls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.operator, &other.operator) && self.node == other.node
    }
}

impl Eq for MutualTls {}

/// The most headers that the proxy adds to a request.
const ADDED_HEADERS_MAX: usize = 8;

/// A client's request, and what the proxy adds to it. It can be sent to any number of nodes.
#[derive(Clone)]
pub(super) struct OutgoingRequest<'a> {
    original: &'a IncomingRequest,
    claim: Option<&'a SignatureClaim<'a>>,
    /// The read mode that applies unless the client has selected one.
    pub(super) default_read_mode: Option<ReadMode>,
    /// The `traceparent` value that makes the proxy's span the parent of the node's spans.
    pub(super) parent_span: Option<HeaderValue>,
    /// Whether the node should return the names of the request's keys and caller instead of executing it.
    pub(super) only_resolves_names: bool,
    /// Whether the node may have to generate a key pair before it responds.
    pub(super) may_generate_key_pair: bool,
    /// Whether the proxy logs the call, and so wants the node's decision.
    pub(super) is_logged: bool,
    /// The call's number in that log.
    pub(super) call_number: Option<u64>,
    /// Whether the node may decline a write, because another node can take over.
    pub(super) may_decline: bool,
}

impl<'a> OutgoingRequest<'a> {
    pub(super) fn new(original: &'a IncomingRequest, claim: Option<&'a SignatureClaim<'a>>) -> Self {
        Self {
            original,
            claim,
            default_read_mode: None,
            parent_span: None,
            only_resolves_names: false,
            may_generate_key_pair: false,
            is_logged: false,
            call_number: None,
            may_decline: false,
        }
    }

    fn is_signed(&self, header_name: &str) -> bool {
        self.claim.is_some_and(|claim| claim.signs_header(header_name))
    }

    /// Builds the request for one attempt, preserving everything that its signature may cover. The body is shared.
    fn build(&self, target: &ProxyTarget, time_left: Duration) -> Request<Bytes> {
        let parts = &self.original.parts;
        let mut request = Request::new(self.original.body.clone());
        *request.method_mut() = parts.method.clone();
        if let Some(path) = parts.uri.path_and_query() {
            *request.uri_mut() = path.clone().into();
        }

        let headers = request.headers_mut();
        self.copy_headers(headers);
        if let Some(mode) = self.default_read_mode
            && let Entry::Vacant(unselected) = headers.entry(CONSISTENCY_HEADER)
        {
            unselected.insert(read_mode_header_value(mode));
            const TRUE: HeaderValue = HeaderValue::from_static("true");
            headers.insert(CONSISTENCY_IS_DEFAULT_HEADER, TRUE);
        }
        if let Some(parent_span) = &self.parent_span
            && !self.is_signed(TRACEPARENT)
        {
            headers.insert(TRACEPARENT, parent_span.clone());
        }
        if self.only_resolves_names {
            headers.insert(RESOLVE_NAMES_HEADER, HeaderValue::from_static("1"));
        }
        if self.may_decline && !self.is_signed(DECLINE_HEADER.as_str()) {
            headers.insert(DECLINE_HEADER, HeaderValue::from_static("1"));
        }
        if let Some(number) = self.call_number
            && !self.is_signed(CALL_NUMBER_HEADER.as_str())
        {
            headers.insert(CALL_NUMBER_HEADER, number.into());
        }

        // Forward the client's details. The node trusts them because of the proxy's certificate or token.
        let mut client = self.original.client;
        client.is_logged_by_proxy = self.is_logged;
        match (&target.mutual_tls, &target.token) {
            (Some(_), _) => client.set_header_without_token(headers),
            (None, Some(token)) => token.set_header(&client, headers),
            (None, None) => {}
        }

        let time_left_ms = u64::try_from(time_left.as_millis()).unwrap_or(u64::MAX);
        headers.insert(TIME_LEFT_HEADER, time_left_ms.into());
        request
    }

    /// Copies the client's headers, except for those that concern only its own connection.
    fn copy_headers(&self, headers: &mut HeaderMap) {
        let parts = &self.original.parts;
        headers.reserve(parts.headers.len() + ADDED_HEADERS_MAX);
        for (name, value) in &parts.headers {
            let is_kept = match *name {
                // hyper would frame the body by this value, so it must be right.
                header::CONTENT_LENGTH => self.is_signed(name.as_str()) && self.is_body_length(value),
                header::EXPECT => self.is_signed(name.as_str()),
                _ => true,
            };
            if is_kept {
                headers.append(name, value.clone());
            }
        }
        // HTTP/2 has the host in the URI. The node needs it as a header, because signatures cover it.
        if let Some(host) = parts.uri.authority()
            && !headers.contains_key(header::HOST)
            && let Ok(host) = host.as_str().parse()
        {
            headers.insert(header::HOST, host);
        }
        // Keep the rare hop-by-hop header that is signed, because removing it would break the signature. With
        // `Transfer-Encoding`, the body is sent in chunks again.
        remove_hop_by_hop(headers, |name| self.is_signed(name.as_str()));
    }

    fn is_body_length(&self, value: &HeaderValue) -> bool {
        value.to_str().is_ok_and(|text| text.parse() == Ok(self.original.body.len()))
    }
}

/// Why a node did not respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SendError {
    /// No part of the request was sent, or a stopping node reported that it did not execute it.
    NotSent,
    /// Nothing was sent, because this process cannot spare a file descriptor for a connection.
    NoDescriptor,
    /// The request was at least partly sent, so it may have taken effect.
    NoResponse,
}

/// A node behind the proxy, with its last polled state and its idle connections.
pub(super) struct Node {
    target: ProxyTarget,
    network: Arc<dyn Network>,
    pub(super) polled: PolledState,
    /// Connections for health and metrics requests.
    monitoring_pool: IdleConnections<Connection>,
    pub(super) pool: IdleConnections<Connection>,
}

impl Node {
    pub(super) fn new(target: ProxyTarget, network: Arc<dyn Network>) -> Self {
        Self {
            target,
            network,
            polled: PolledState::default(),
            monitoring_pool: IdleConnections::new(Connection::is_reusable),
            pool: IdleConnections::new(Connection::is_reusable),
        }
    }

    pub(super) fn id(&self) -> Option<NodeId> {
        self.target.id
    }

    pub(super) fn addr(&self) -> &str {
        &self.target.addr
    }

    /// Returns whether this node has the same address and credentials as `target`.
    pub(super) fn has_target(&self, target: &ProxyTarget) -> bool {
        self.target == *target
    }

    /// Sends a request, and waits for the response until `deadline`. Nothing is sent if no time is left.
    ///
    /// The node is told the remaining time, so that it can report an error before the deadline. With `halve_time_left`,
    /// the node may wait for its Region for only half of that time.
    pub(super) async fn send(
        &self,
        outgoing: &OutgoingRequest<'_>,
        timeouts: &ProxyTimeouts,
        deadline: Instant,
        halve_time_left: bool,
    ) -> Result<Response<Full<Bytes>>, SendError> {
        // Each iteration tries one connection. A pooled connection that turns out to be closed is replaced, as long as
        // no part of the request was written to it.
        loop {
            let (mut connection, is_new) = match self.pool.take() {
                Some(connection) => (connection, false),
                None if descriptors::are_scarce() => return Err(SendError::NoDescriptor),
                None => {
                    let connect_by = deadline.min(Instant::now() + timeouts.connect);
                    let connected = timeout_at(connect_by, self.connect()).await;
                    (connected.ok().flatten().ok_or(SendError::NotSent)?, true)
                }
            };

            let left = timeouts.time_left_for_node(deadline).ok_or(SendError::NotSent)?;
            let left = if halve_time_left { left / 2 } else { left };
            let sent = tokio::select! {
                biased;
                sent = connection.send(outgoing.build(&self.target, left), usize::MAX) => sent,
                () = self.wait_until_timeout(outgoing, timeouts, deadline) => return Err(SendError::NoResponse),
            };

            match sent {
                // The node is stopping, and did not execute the request.
                Ok(response) if response.headers().contains_key(CLOSING_HEADER) => {
                    return Err(SendError::NotSent);
                }
                Ok(response) => {
                    self.pool.put(connection);
                    return Ok(self.for_client(response));
                }
                Err(RequestError::NotSent(_)) if is_new => return Err(SendError::NotSent),
                Err(RequestError::NotSent(_)) => {}
                Err(RequestError::NoResponse(_)) => return Err(SendError::NoResponse),
            }
        }
    }

    /// Waits until the proxy should give up on a response. A request that may generate a key pair can exceed `deadline`
    /// while the node responds to liveness checks.
    async fn wait_until_timeout(&self, outgoing: &OutgoingRequest<'_>, timeouts: &ProxyTimeouts, deadline: Instant) {
        if !outgoing.may_generate_key_pair {
            return sleep_until(deadline).await;
        }
        let generation_deadline = Instant::now() + timeouts.key_pair_generation;
        // Start probing early enough to detect a dead node by the deadline.
        sleep_until(deadline - timeouts.connect).await;
        let mut probe_timeout = timeouts.connect;
        while Instant::now() < generation_deadline && Box::pin(self.probe(probe_timeout)).await {
            sleep(timeouts.connect).await;
            // The node has shown that it is alive but busy, so allow more time for the next probe.
            probe_timeout = timeouts.total;
        }
    }

    /// Returns whether the node sends any HTTP response within `wait`.
    pub(super) async fn probe(&self, wait: Duration) -> bool {
        self.health(wait).await.is_some()
    }

    /// Returns the status and body of the node's readiness endpoint, or `None` if it does not respond within `wait`.
    pub(super) async fn health(&self, wait: Duration) -> Option<(u16, Vec<u8>)> {
        let fetch = self.fetch(READINESS_PATH, None);
        let (status, body) = timeout(wait, fetch).await.ok()??;
        Some((status.as_u16(), body.to_vec()))
    }

    /// Returns the node's `/metrics` text, or `None` if that fails or takes longer than `wait`.
    pub(super) async fn metrics(&self, client: &ClientInfo, wait: Duration) -> Option<String> {
        let fetch = self.fetch(METRICS_PATH, Some(client));
        let (status, body) = timeout(wait, fetch).await.ok()??;
        if status.is_success() { String::from_utf8(body.to_vec()).ok() } else { None }
    }

    /// Fetches a health or metrics path, on behalf of `client` or of the proxy itself.
    async fn fetch(&self, path: &'static str, client: Option<&ClientInfo>) -> Option<(StatusCode, Bytes)> {
        // A pooled connection may be stale if the node has restarted, so retry with a new one.
        if let Some(connection) = self.monitoring_pool.take()
            && let Some(response) = self.get(connection, path, client).await
        {
            return Some(response);
        }
        self.get(self.connect().await?, path, client).await
    }

    /// Sends a GET request on this connection, and returns the connection to the monitoring pool afterwards.
    async fn get(
        &self,
        mut connection: Connection,
        path: &'static str,
        client: Option<&ClientInfo>,
    ) -> Option<(StatusCode, Bytes)> {
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = Uri::from_static(path);
        let headers = request.headers_mut();
        // Under its real host name, the node could reject this request as a DNS rebinding attack.
        headers.insert(header::HOST, HeaderValue::from_static("localhost"));
        if let (Some(token), Some(client)) = (&self.target.token, client) {
            token.set_header(client, headers);
        }
        let body_bytes_max = usize::MAX;
        let response = connection.send(request, body_bytes_max).await.ok()?;
        self.monitoring_pool.put(connection);
        Some((response.status(), response.into_body()))
    }

    /// Opens a connection. The future is boxed, because a TLS handshake would enlarge the future of every request.
    fn connect(&self) -> BoxFuture<'_, Option<Connection>> {
        Box::pin(async {
            let (network, addr) = (&*self.network, &self.target.addr);
            let stream = match &self.target.mutual_tls {
                None => network.connect(addr).await,
                Some(MutualTls { operator, node }) => operator.connect(network, addr, node).await,
            };
            let stream = stream.inspect_err(|error| tracing::debug!(%addr, %error, "cannot connect to a node")).ok()?;
            Connection::open(stream).await.ok()
        })
    }

    /// Converts this node's response for the client, by removing the hop-by-hop headers.
    fn for_client(&self, mut response: Response<Bytes>) -> Response<Full<Bytes>> {
        if response.status().is_server_error() {
            self.poll_soon();
        } else if self.is_stalled() {
            self.set_stalled(false);
        }
        remove_hop_by_hop(response.headers_mut(), |_| false);
        response.headers_mut().remove(header::CONTENT_LENGTH);
        *response.version_mut() = hyper::Version::default();
        response.map(Full::new)
    }
}

#[cfg(test)]
mod tests {
    use keyrum_http_fixtures::world;
    use keyrum_server::http::{Handler, Limits, Server, build_response};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::proxy::{HttpResponse, Proxy, ProxyTargets};

    /// A node that responds with the framing headers and the body that it received.
    struct EchoFraming;

    impl Handler for EchoFraming {
        fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, HttpResponse> {
            let names = [header::CONTENT_LENGTH, header::TRANSFER_ENCODING, header::TRAILER, header::UPGRADE];
            let headers = request.parts.headers.iter().filter(|(name, _)| names.contains(name));
            let mut text: String = headers.map(|(name, value)| format!("{name}={value:?} ")).collect();
            text += str::from_utf8(&request.body).unwrap();
            Box::pin(async { build_response(200, HeaderValue::from_static("text/plain"), text.into_bytes()) })
        }
    }

    /// Catches a signed framing header that the proxy drops, so that the node rejects the signature.
    #[tokio::test(start_paused = true)]
    async fn signed_framing_headers_reach_the_node() {
        let (world, node_addr, proxy_addr) = (world(), "127.0.0.1:1", "127.0.0.1:2");
        let _node = Server::start(&world, node_addr, EchoFraming, Limits::default()).await.unwrap();
        let targets = ProxyTargets::new(&world);
        let target = ProxyTarget { id: None, addr: node_addr.to_owned(), token: None, mutual_tls: None };
        targets.set(vec![("us-east-1".parse().unwrap(), vec![target])]);
        let proxy = Proxy::new(targets, ProxyTimeouts::default(), None);
        let _proxy = Server::start(&world, proxy_addr, proxy, Limits::default()).await.unwrap();

        let (chunked, chunks) = ("transfer-encoding: chunked", "2\r\n{}\r\n0\r\n\r\n");
        for (signed, header, body, expected) in [
            ("content-length;host", "content-length: 0", "", r#"content-length="0" "#),
            ("host;transfer-encoding", chunked, chunks, r#"transfer-encoding="chunked" {}"#),
            ("host;transfer-encoding", chunked, "0\r\n\r\n", r#"transfer-encoding="chunked" "#),
            ("host;trailer", "trailer: a", "", r#"trailer="a" "#),
            ("host;upgrade", "upgrade: a", "", r#"upgrade="a" "#),
            ("host", chunked, chunks, r#"content-length="2" {}"#),
        ] {
            let request = format!(
                "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\nx-amz-target: TrentService.ListKeys\r\n\
                 x-amz-date: 20260101T000000Z\r\nauthorization: AWS4-HMAC-SHA256 \
                 Credential=test/20260101/us-east-1/kms/aws4_request, SignedHeaders={signed}, Signature={}\r\n\
                 {header}\r\n\r\n{body}",
                "0".repeat(64)
            );
            let mut stream = world.network.connect(proxy_addr).await.unwrap();
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert_eq!(response.split_once("\r\n\r\n").unwrap().1, expected, "{header}");
        }
    }
}
