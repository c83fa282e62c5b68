//! The paths and headers beside the KMS API that both the HTTP layer and its handlers know.

use hyper::Method;
use hyper::header::HeaderName;
use hyper::http::request::Parts;

/// The readiness endpoint: 200 while requests can be served, otherwise 503.
pub const READINESS_PATH: &str = "/_keyrum/health";

/// The liveness endpoint: 200 whenever the process responds.
pub const LIVENESS_PATH: &str = "/_keyrum/live";

/// LocalStack's health document. A POST to it can restart the cluster.
pub const LOCALSTACK_HEALTH: &str = "/_localstack/health";

/// What LocalStack calls a reset.
pub(crate) const LOCALSTACK_RESET: &str = "/_localstack/state/reset";

/// Where Prometheus looks unless it is told otherwise. Source: its configuration, `metrics_path`.
pub(crate) const METRICS: &str = "/metrics";

/// Makes a node return the keys and caller of a request instead of executing it. Only the cluster's own endpoint may
/// send this header.
pub(crate) const ASKS_NAMES: HeaderName = HeaderName::from_static("x-keyrum-asks-names");

/// Where the console is.
pub const CONSOLE_PATH: &str = "/_keyrum/console/";

const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// Whether a browser asks for a page to show. No program says so.
pub(crate) fn wants_page(parts: &Parts) -> bool {
    let dest = parts.headers.get(FETCH_DEST);
    parts.method == Method::GET && dest.is_some_and(|dest| dest == "document")
}

/// Whether a browser opens the endpoint's address, where programs call the APIs.
pub(crate) fn is_front_door(parts: &Parts) -> bool {
    parts.uri.path() == "/" && parts.uri.query().is_none() && wants_page(parts)
}

/// Also without the slash at the end, as people type it.
pub(crate) fn is_console_path(parts: &Parts) -> bool {
    let path = parts.uri.path();
    path.starts_with(CONSOLE_PATH) || Some(path) == CONSOLE_PATH.strip_suffix('/')
}
