//! Serves the external key store (XKS) proxy protocol over HTTP: reads each request, passes it to a handler and writes
//! the response.

use std::future::Future;
use std::io;
use std::sync::Arc;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use keyrum_runtime::BoxStream;
use tokio::sync::Notify;
use zeroize::Zeroizing;

use super::protocol::Rejection;
use crate::body;
use crate::error::ProxyError;
use crate::wire::{SecretText, XksResponse, to_json};

/// A request whose body has been read completely.
pub(crate) struct ReceivedRequest {
    pub(crate) parts: Parts,
    pub(crate) body: Zeroizing<Vec<u8>>,
}

/// The body of a successful response, or the error to return.
pub(crate) type Reply = Result<Zeroizing<Vec<u8>>, Rejection>;

/// Handles the requests of a connection.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Returns the response to a request, or `None` to close the connection without responding.
    fn handle(&self, request: ReceivedRequest) -> impl Future<Output = Option<Reply>> + Send;
}

/// Serves the requests on one connection, until either side closes it.
pub(crate) async fn serve(stream: BoxStream, handler: Arc<impl Handler>) {
    let hang_up = Arc::new(Notify::new());
    let service = service_fn(|request| {
        let handler = handler.clone();
        let hang_up = hang_up.clone();
        async move {
            match dispatch(request, &*handler).await {
                Some(response) => Ok(response),
                None => {
                    hang_up.notify_one();
                    Err(io::Error::other("an injected fault dropped the response"))
                }
            }
        }
    });

    let server = Builder::new(TokioExecutor::new());
    let connection = server.serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        biased;
        () = hang_up.notified() => {}
        ended = connection => {
            if let Err(error) = ended {
                tracing::debug!(%error, "a connection was closed");
            }
        }
    }
}

/// Reads a request and passes it to the handler. Returns `None` if the connection must close without a response.
async fn dispatch(request: Request<Incoming>, handler: &impl Handler) -> Option<Response<Full<Bytes>>> {
    let (parts, body) = request.into_parts();
    if parts.method != Method::POST {
        let mut response = Response::new(Full::default());
        *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
        let allowed = HeaderValue::from_static("POST");
        response.headers_mut().insert(header::ALLOW, allowed);
        return Some(response);
    }
    let reply = match body::read_body(body).await {
        Ok(body) => handler.handle(ReceivedRequest { parts, body }).await?,
        Err(error) => Err(Rejection::new(ProxyError::Validation, format!("the body cannot be read: {error}"))),
    };
    Some(response(reply))
}

fn response(reply: Reply) -> Response<Full<Bytes>> {
    let (status, json) = match reply {
        Ok(json) => (StatusCode::OK, json),
        Err(Rejection { error, message }) => {
            let error_body = XksResponse {
                error_name: Some(SecretText::borrowed(error.name())),
                error_message: Some(SecretText::borrowed(&message)),
                ..XksResponse::default()
            };
            let status = StatusCode::from_u16(error.status());
            let secrets_bytes = 0;
            (status.expect("every error has a valid HTTP status code"), to_json(&error_body, secrets_bytes))
        }
    };
    let mut response = Response::new(Full::new(Bytes::from_owner(json)));
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}
