//! What the front end needs from the nodes behind it, whether they run in this process or in others.

use std::future::ready;
use std::sync::Arc;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::http::request::Parts;
use keyrum_server::decision::CallFacts;
use keyrum_server::http::{IncomingRequest, error_response};
use keyrum_server::{ApiRequest, RequestFeed, RequestMetrics};
use keyrum_types::Region;

use crate::api_faults::{ApiFaults, KeyAndCallerNames};
use crate::call_log::BegunCall;
use crate::console::{self, ConsoleHandler};
use crate::forward::services::protocol::QuietRoute;
use crate::hooks::{HookResponse, not_served_on_this_port};

pub(crate) type HttpResponse = Response<Full<Bytes>>;

/// The response to an API request, and what the node found out about a KMS call.
pub(crate) struct Reply {
    pub(crate) response: HttpResponse,
    pub(crate) facts: Option<Arc<CallFacts>>,
}

impl From<HttpResponse> for Reply {
    fn from(response: HttpResponse) -> Self {
        Self { response, facts: None }
    }
}

/// Where an endpoint counts and lists its requests.
#[derive(Default)]
pub(crate) struct Monitors {
    pub(crate) metrics: Arc<RequestMetrics>,
    /// The recent requests, which operators can watch.
    pub(crate) feed: Option<RequestFeed>,
    /// Whether the endpoint has a call log, for which a node in another process must send its decision.
    pub(crate) logs_calls: bool,
}

impl Monitors {
    /// Returns the feed, if it lists this request.
    pub(crate) fn feed_for(&self, request: &ApiRequest<'_>) -> Option<&RequestFeed> {
        let feed = self.feed.as_ref()?;
        if feed.is_recording(request.http.received_at) && console::is_listed(request) { Some(feed) } else { None }
    }
}

/// Takes requests to the nodes. Choosing a node and failing over are the executor's own concerns.
pub(crate) trait Executor: Send + Sync + 'static {
    /// Executes a request, and adds it to the monitors. `logged` is set if the call log has the request.
    fn execute<'r>(
        &self,
        request: &ApiRequest<'r>,
        logged: Option<BegunCall<'r>>,
        monitors: &Monitors,
    ) -> impl Future<Output = Reply> + Send;

    /// Returns the Region that would serve a request, if the cluster has it.
    fn region(&self, request: &ApiRequest<'_>) -> impl Future<Output = Option<Region>> + Send;

    /// Returns the names of a request's keys and caller without executing it, or `None` if no node resolves them.
    fn names(&self, request: &ApiRequest<'_>) -> impl Future<Output = Option<KeyAndCallerNames>> + Send;

    /// Returns the text of `/metrics`: the endpoint's `own` metrics and those of the nodes.
    fn metrics(&self, request: &IncomingRequest, own: &RequestMetrics) -> impl Future<Output = String> + Send;

    /// Returns the readiness of a listener without hooks, or `None` if it has none to report.
    fn readiness(&self) -> impl Future<Output = Option<HookResponse>> + Send;

    /// Returns the console's feed that this executor fills.
    fn console_feed(console: &dyn ConsoleHandler) -> RequestFeed;

    /// Adapts an API request of the console's page before it is classified.
    fn prepare_console_request(_parts: &mut Parts) {}

    /// Responds to a quiet request, which only an endpoint with an upstream serves.
    fn respond_quietly(
        &self,
        _route: QuietRoute,
        _http: &IncomingRequest,
        _faults: &ApiFaults,
    ) -> impl Future<Output = HttpResponse> + Send {
        ready(error_response(&not_served_on_this_port()))
    }

    /// Completes LocalStack's reset after the control API has responded to it.
    fn follow_localstack_reset(&self, response: HttpResponse) -> impl Future<Output = HttpResponse> + Send {
        ready(response)
    }
}
