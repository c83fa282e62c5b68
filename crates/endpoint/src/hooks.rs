//! The traits for the routes that a listener serves in addition to the KMS and STS APIs. Higher-level crates implement
//! them.

use std::io;
use std::sync::Arc;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use hyper::{Method, Response};
use keyrum_runtime::BoxFuture;
use keyrum_server::ApiError;
use keyrum_server::http::{IncomingRequest, build_response, error_response};
use keyrum_server::paths::LOCALSTACK_RESET;
use keyrum_server::role_url::route_path;
use serde::Serialize as _;
use serde_json::Value;
use serde_json::ser::{Formatter, Serializer};

use crate::route::{LocalStackRoute, post_only};

/// The response of a hook: an HTTP status and a JSON document.
pub struct HookResponse {
    /// HTTP status.
    pub status: u16,
    /// The body, already serialized.
    pub json: String,
}

/// Provides the cluster's readiness endpoint and the LocalStack-compatible routes. A listener without hooks computes
/// readiness itself, and has no LocalStack routes.
pub trait Hooks: Send + Sync + 'static {
    /// Responds to `GET /_keyrum/health`.
    fn health(&self) -> BoxFuture<'_, HookResponse>;

    /// Responds to a LocalStack-compatible route. `body` is the request's body.
    fn localstack(self: Arc<Self>, route: LocalStackRoute, body: Vec<u8>) -> BoxFuture<'static, HookResponse>;
}

/// Delays requests until their Region runs, and may start it.
pub trait RegionGate: Send + Sync + 'static {
    /// Returns the work that must finish before a request can use a Region, if there is any. A `region` of `None` means
    /// the first Region. If the work fails, the request fails with its error and may be retried.
    fn prepare(self: Arc<Self>, region: Option<&str>) -> Option<BoxFuture<'static, Result<(), String>>>;
}

/// The header of the liveness response that identifies this run of the cluster.
pub const RUN_ID_HEADER: &str = "x-keyrum-run-id";

/// Serves the paths below `/_keyrum/` other than health, liveness and the console.
pub trait ControlApi: Send + Sync + 'static {
    /// Returns the ID of this run of the cluster, even if the API is disabled.
    fn run_id(&self) -> Option<&str> {
        None
    }

    /// Responds to one request. `path` is the part after `/_keyrum/`, with its query.
    fn handle(self: Arc<Self>, method: Method, path: String, body: Bytes) -> BoxFuture<'static, HookResponse>;
}

/// Converts a hook's response to an HTTP response.
pub fn hook_response(response: HookResponse) -> Response<Full<Bytes>> {
    build_response(response.status, HeaderValue::from_static("application/json"), response.json.into_bytes())
}

/// Returns the error for a control or LocalStack path that this listener does not serve.
pub(crate) fn not_served_on_this_port() -> ApiError {
    ApiError {
        status: 404,
        ..ApiError::client(
            "UnknownOperationException",
            "This path is not served on this port. A node's own port serves only /_keyrum/health and /_keyrum/live. \
             The control API is at the cluster's endpoint, and /_localstack/ is at the endpoint of `keyrum dev`.",
        )
    }
}

/// Passes a request to the control API, if the listener has one.
pub(crate) async fn control(
    api: Option<&Arc<dyn ControlApi>>,
    path: String,
    request: IncomingRequest,
) -> Response<Full<Bytes>> {
    let Some(api) = api.cloned() else {
        return error_response(&not_served_on_this_port());
    };
    let is_localstack = route_path(&request.parts.uri) == LOCALSTACK_RESET;
    let path = match request.parts.uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path,
    };
    let response = api.handle(request.parts.method, path, request.body).await;
    hook_response(if is_localstack { format_like_localstack(response) } else { response })
}

/// Serves a LocalStack-compatible route, if the listener has hooks.
pub(crate) async fn localstack(
    hooks: Option<&Arc<dyn Hooks>>,
    route: LocalStackRoute,
    request: IncomingRequest,
) -> Response<Full<Bytes>> {
    match (hooks, route) {
        (Some(hooks), _) => {
            hook_response(format_like_localstack(hooks.clone().localstack(route, request.body.into()).await))
        }
        (None, LocalStackRoute::Root) => error_response(&post_only()),
        (None, _) => error_response(&not_served_on_this_port()),
    }
}

/// Formats JSON as LocalStack does, because scripts search its responses for text such as `"kms": "running"`.
fn format_like_localstack(response: HookResponse) -> HookResponse {
    let Ok(document) = serde_json::from_str::<Value>(&response.json) else {
        return response;
    };
    let mut bytes = Vec::new();
    let written = document.serialize(&mut Serializer::with_formatter(&mut bytes, SpacedFormatter));
    written.expect("writing to memory cannot fail");
    HookResponse { json: String::from_utf8_lossy_owned(bytes) + "\n", ..response }
}

/// Writes a space after each comma and colon.
struct SpacedFormatter;

impl Formatter for SpacedFormatter {
    fn begin_array_value<W: ?Sized + io::Write>(&mut self, to: &mut W, first: bool) -> io::Result<()> {
        to.write_all(if first { b"" } else { b", " })
    }

    fn begin_object_key<W: ?Sized + io::Write>(&mut self, to: &mut W, first: bool) -> io::Result<()> {
        self.begin_array_value(to, first)
    }

    fn begin_object_value<W: ?Sized + io::Write>(&mut self, to: &mut W) -> io::Result<()> {
        to.write_all(b": ")
    }
}
