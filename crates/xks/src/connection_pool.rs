//! A pool of HTTP/1.1 connections to an XKS proxy. Each request in flight has its own connection, and an idle
//! connection stays open for 30 seconds.

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use keyrum_runtime::{BoxStream, IdleConnections, World};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use zeroize::Zeroizing;

use crate::body::{read_body, transport_error};
use crate::error::CallError;
use crate::mock::MockKeyStore;
use crate::proxy_settings::TlsSettings;
use crate::tls::handshake_error;

type Sender = SendRequest<Full<Bytes>>;

/// The HTTP status and the body of a response.
pub(crate) type RawResponse = (StatusCode, Zeroizing<Vec<u8>>);

/// The transport to a proxy.
pub(crate) enum Transport {
    /// TLS to an address.
    Tls(String, TlsSettings),
    /// An in-process connection to a mock, with the store's URI path.
    InProcess(MockKeyStore, String),
}

/// The connections to one proxy. `world` supplies the network and tasks, which the simulator replaces.
pub(crate) struct ConnectionPool {
    world: World,
    transport: Transport,
    idle: IdleConnections<Sender>,
}

impl ConnectionPool {
    pub(crate) fn new(world: &World, transport: Transport) -> Self {
        Self { world: world.clone(), transport, idle: IdleConnections::new(|sender: &mut Sender| !sender.is_closed()) }
    }

    /// Sends an idempotent request. If a pooled connection turns out to be closed, sends the request again on another
    /// one.
    pub(crate) async fn exchange(
        &self,
        request: &Request<Full<Bytes>>,
        deadline: Instant,
    ) -> Result<RawResponse, CallError> {
        let result = self.send_on_any(request, deadline).await;
        match &self.transport {
            Transport::Tls(_, tls) => tls.client_certificate.explain(result),
            Transport::InProcess(..) => result,
        }
    }

    /// Sends a request on an idle connection, or on a new connection if none is idle.
    async fn send_on_any(&self, request: &Request<Full<Bytes>>, deadline: Instant) -> Result<RawResponse, CallError> {
        loop {
            let (mut sender, is_new_connection) = match self.idle.take() {
                Some(sender) => (sender, false),
                None => (self.connect(deadline).await?, true),
            };
            let result = timeout_at(deadline, send(&mut sender, request.clone())).await;
            match result.map_err(|_| CallError::TimedOut)? {
                Ok(response) => {
                    self.idle.put(sender);
                    return Ok(response);
                }
                // The connection was closed while it was idle.
                Err(CallError::ConnectionClosed { .. }) if !is_new_connection => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn connect(&self, deadline: Instant) -> Result<Sender, CallError> {
        match &self.transport {
            Transport::Tls(address, tls) => {
                let stream = self.connect_by_tls(address, tls, deadline).await?;
                self.start_http(stream).await
            }
            Transport::InProcess(mock, path) => self.start_http(mock.connect_as_proxy(path)).await,
        }
    }

    async fn connect_by_tls(
        &self,
        address: &str,
        tls: &TlsSettings,
        deadline: Instant,
    ) -> Result<TlsStream<BoxStream>, CallError> {
        let unreachable = |cause: String| CallError::Unreachable { cause };
        // Open the connection on the Tokio runtime that serves KMS requests, regardless of which task needs it first.
        let (network, to) = (self.world.network.clone(), address.to_owned());
        let connecting = async move { network.connect(&to).await };
        let stream = timeout_at(deadline, self.world.tasks.in_serving(connecting)).await;
        let stream = stream.map_err(|_| unreachable(format!("{address}: timed out while resolving or connecting")))?;
        let stream = stream.map_err(|error| unreachable(format!("{address}: {error}")))?;
        let connector = TlsConnector::from(tls.config.clone());
        let stream = connector.connect(tls.name.clone(), stream);
        let stream = timeout_at(deadline, stream).await;
        let stream = stream.map_err(|_| CallError::TimedOut)?;
        stream.map_err(handshake_error)
    }

    async fn start_http<S>(&self, stream: S) -> Result<Sender, CallError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let connected = handshake(TokioIo::new(stream)).await;
        let (sender, connection) = connected.map_err(transport_error)?;
        // This task ends when the sender is dropped or the peer closes the connection.
        self.world.tasks.spawn_serving(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "a connection to a key store was closed");
            }
        });
        Ok(sender)
    }
}

async fn send(sender: &mut Sender, request: Request<Full<Bytes>>) -> Result<RawResponse, CallError> {
    sender.ready().await.map_err(transport_error)?;
    read_response(sender.send_request(request).await).await
}

/// Reads a whole response.
pub(crate) async fn read_response(
    response: Result<Response<Incoming>, hyper::Error>,
) -> Result<RawResponse, CallError> {
    let response = response.map_err(transport_error)?;
    let status = response.status();
    Ok((status, read_body(response.into_body()).await?))
}
