//! The trait through which a listener serves the web console. `keyrum-console` implements it.

use std::fmt;
use std::sync::Arc;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Response, Uri};
use keyrum_runtime::BoxFuture;
use keyrum_server::http::{EventStream, IncomingRequest};
use keyrum_server::metrics::RequestMetrics;
use keyrum_server::paths::{is_console_path, is_navigation_to_root};
use keyrum_server::{ApiAction, ApiRequest, RequestFeed};
use keyrum_types::Operation;

/// The header in which the console's page sends its token.
pub const CONSOLE_TOKEN_HEADER: HeaderName = HeaderName::from_static("x-keyrum-console");

/// Serves the console's requests on behalf of a listener.
pub trait ConsoleHandler: fmt::Debug + Send + Sync + 'static {
    /// Starts to record the cluster's timeline from a listener's request metrics.
    fn watch(&self, metrics: &Arc<RequestMetrics>);

    /// Returns the feed of recent requests, which the listener must fill. The console then stops querying the nodes for
    /// their requests.
    fn feed(&self) -> RequestFeed;

    /// Returns the feed for the requests that a proxy fails itself. The console merges it with the nodes' feeds.
    fn proxy_feed(&self) -> &RequestFeed;

    /// Responds to a request, unless it is a KMS or STS request that the console's page has sent.
    fn handle<'a>(&'a self, request: &'a IncomingRequest) -> BoxFuture<'a, ConsoleOutcome>;

    /// Returns a stream of updates, if the request subscribes to them and is permitted.
    fn event_stream(self: Arc<Self>, request: &IncomingRequest) -> BoxFuture<'_, Option<EventStream>>;
}

/// The console's decision about a request.
pub enum ConsoleOutcome {
    /// The console's own response.
    Response(Response<Full<Bytes>>),
    /// The request is for the KMS or STS API, so the listener must execute it.
    ApiRequest,
}

/// Returns whether a request is for the console's path, or comes from a browser that opens the endpoint's address.
pub(crate) fn is_for_console(parts: &Parts) -> bool {
    is_console_path(parts) || is_navigation_to_root(parts)
}

/// Returns whether API faults apply to a request of the page. They apply only to the requests of its encryption form,
/// which acts as an application. The rest of the console keeps showing and changing the cluster's real state.
pub(crate) fn meets_api_faults(request: &ApiRequest<'_>) -> bool {
    matches!(request.action, Some(ApiAction::Kms(Operation::Encrypt | Operation::Decrypt)))
}

/// Returns whether the Calls page lists a request. It has the KMS calls, except for the reads that keep the page current.
pub(crate) fn is_listed(request: &ApiRequest<'_>) -> bool {
    let Some(operation) = request.kms_operation() else {
        return false;
    };
    let is_lookup = ["Describe", "GetKey", "List"].into_iter().any(|prefix| operation.name.starts_with(prefix));
    !(is_lookup && request.http.parts.headers.contains_key(CONSOLE_TOKEN_HEADER))
}

/// Rewrites the page's API request for a node, which has no console. Signatures cover the path `/`. The token's header
/// loses its secret, and remains for [`is_listed`].
pub(crate) fn rewrite_for_node(parts: &mut Parts) {
    parts.uri = Uri::from_static("/");
    let no_token = HeaderValue::from_static("forwarded");
    parts.headers.insert(CONSOLE_TOKEN_HEADER, no_token);
}
