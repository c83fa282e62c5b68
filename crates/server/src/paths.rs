//! The paths and headers outside the KMS API that both the HTTP layer and its handlers use.

use hyper::Method;
use hyper::header::HeaderName;
use hyper::http::request::Parts;

/// The readiness endpoint: 200 while requests can be served, otherwise 503.
pub const READINESS_PATH: &str = "/_keyrum/health";

/// The liveness endpoint: 200 whenever the process responds.
pub const LIVENESS_PATH: &str = "/_keyrum/live";

/// LocalStack's health document. A POST to it can restart the cluster.
pub const LOCALSTACK_HEALTH: &str = "/_localstack/health";

/// LocalStack's path for resetting all state.
pub const LOCALSTACK_RESET: &str = "/_localstack/state/reset";

/// The path that Prometheus scrapes by default. Source: its configuration, `metrics_path`.
pub const METRICS_PATH: &str = "/metrics";

/// Makes a node return the keys and caller of a request instead of executing it. Only the cluster's own endpoint may
/// send this header.
pub const RESOLVE_NAMES_HEADER: HeaderName = HeaderName::from_static("x-keyrum-asks-names");

/// The header with which the explorer changes a key as the deployer of a seed file does, whom no key policy or control
/// policy limits. Only a test cluster that accepts any credentials heeds it.
pub const SKIP_POLICIES_HEADER: HeaderName = HeaderName::from_static("x-keyrum-skip-policies");

/// The path prefix of the web console.
pub const CONSOLE_PATH: &str = "/_keyrum/console/";

const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// Returns whether a browser is navigating to a page. SDKs and tools do not send `Sec-Fetch-Dest`.
pub(crate) fn is_navigation(parts: &Parts) -> bool {
    let dest = parts.headers.get(FETCH_DEST);
    parts.method == Method::GET && dest.is_some_and(|dest| dest == "document")
}

/// Returns whether a browser is navigating to the endpoint's root URL.
pub fn is_navigation_to_root(parts: &Parts) -> bool {
    parts.uri.path() == "/" && parts.uri.query().is_none() && is_navigation(parts)
}

/// Returns whether a request is for the console. The trailing slash is optional, because users often omit it.
pub fn is_console_path(parts: &Parts) -> bool {
    let path = parts.uri.path();
    path.starts_with(CONSOLE_PATH) || Some(path) == CONSOLE_PATH.strip_suffix('/')
}
