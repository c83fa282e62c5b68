//! The web console, which shows and controls the cluster and its keys.
//!
//! The frontend is plain JavaScript and CSS that is compiled into the binary and served under [`CONSOLE_PATH`] of the
//! endpoint. This module serves those files, checks access and routes the page's requests. A `GET` reads a *view*,
//! which is a named JSON document such as `keys`. A `POST` executes an action.
//!
//! Every request from the page must carry the *page token*, which is generated at startup and embedded in the page.
//! `keyrum-server` decides which browser origins and hosts may reach the console at all. The page's KMS requests are
//! ordinary requests: they are signed as the principal that the user selected, and then authorized and audited. Views
//! and actions are not signed, so a console can require a second secret for them, the *operator token*.

mod backend;
mod cluster_sample;
mod live_updates;
mod recent_history;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response};
use keyrum_control::controller::LocalCluster;
use keyrum_endpoint::console::{CONSOLE_TOKEN_HEADER, ConsoleHandler, ConsoleOutcome};
use keyrum_endpoint::route::is_write;
use keyrum_endpoint::{HookResponse, hook_response};
use keyrum_runtime::{BoxFuture, World, spawn};
use keyrum_server::http::{EventStream, IncomingRequest, build_response};
use keyrum_server::paths::CONSOLE_PATH;
use keyrum_server::protocol::form::form_pairs;
use keyrum_server::protocol::model::Model;
use keyrum_server::{RequestFeed, RequestMetrics, SecretToken};
use keyrum_types::{Region, hex};
use serde_json::{Value, json};

use backend::Backend;
use live_updates::LiveView;
use recent_history::RecentHistory;

/// The route for the page's AWS API requests. The standard path, `/`, accepts browser requests only from explicitly
/// allowed origins.
const API_ROUTE: &str = "api";

/// The route that explains an authorization decision. It is the only control `POST` that changes nothing.
const EXPLAIN_ROUTE: &str = "explain";

/// The header that carries the operator token.
const OPERATOR_TOKEN_HEADER: HeaderName = HeaderName::from_static("x-keyrum-operator");

/// The placeholder in `index.html` for the page token.
const TOKEN_PLACEHOLDER: &str = "{{token}}";

/// The placeholder in `index.html` for the access mode: `act`, or `look` for a read-only console.
const ACCESS_MODE_PLACEHOLDER: &str = "{{may}}";

/// Allows only files from this server, and no inline scripts or styles. User-supplied text, such as a key's
/// description, therefore cannot run as code.
const CSP: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);

const INDEX_HTML: &str = include_str!("../page/index.html");

/// Pairs the name of each file in `page/` with its text, after the colors that all pages share.
macro_rules! page_files {
    ($($name:literal),* $(,)?) => {
        &[("colours.css", keyrum_control::COLOURS), $(($name, include_str!(concat!("../page/", $name)))),*]
    };
}

/// The frontend's files other than `index.html`.
const FILES: &[(&str, &str)] = page_files![
    "actions.js",
    "aliases.js",
    "banners.js",
    "call-aliases.js",
    "call-details.js",
    "calls.js",
    "cluster.js",
    "commands.js",
    "console.css",
    "denials.js",
    "dialog.js",
    "diff.js",
    "dom.js",
    "draft.js",
    "encrypt.js",
    "failover.js",
    "families.js",
    "faults.js",
    "format.js",
    "grants.js",
    "health.js",
    "history.js",
    "icon.svg",
    "identity.js",
    "key-details.js",
    "key.js",
    "keys.js",
    "main.js",
    "material.js",
    "moments.js",
    "partitions.js",
    "past.js",
    "policy-edit.js",
    "policy.js",
    "principal-input.js",
    "protocol.js",
    "regions.js",
    "replicate.js",
    "route.js",
    "search.js",
    "sequence.js",
    "server.js",
    "store-advice.js",
    "store-form.js",
    "store.js",
    "stores.js",
    "tags.js",
    "timeline.js",
    "whatif.js",
    "widgets.js",
    "wizard-steps.js",
    "wizard.js",
];

/// Returns the Regions that start when a request first names them.
pub type StartableRegions = Box<dyn Fn() -> BTreeSet<Region> + Send + Sync>;

/// The access settings of a console.
#[derive(Default)]
pub struct Access {
    /// Whether other machines may use the console.
    pub shared: bool,
    /// The listener's own address. A local connection to that address has it as its source, instead of a loopback
    /// address.
    pub own_address: Option<IpAddr>,
    /// Whether the console is read-only.
    pub read_only: bool,
    /// Whether the console's endpoint also serves the control API, so that `keyrum` commands can use that endpoint.
    pub control_api: bool,
    /// `None` if the endpoint starts no Regions.
    pub startable_regions: Option<StartableRegions>,
    /// A description of where the operator token is stored, and the token itself.
    ///
    /// The token protects everything that request signatures do not: the list of all keys, the log and the nodes.
    /// `None` if every caller has full access anyway.
    pub operator: Option<(String, String)>,
}

/// The web console of one endpoint.
pub struct Console {
    world: World,
    backend: Arc<Backend>,
    page_token: String,
    page_token_verifier: SecretToken,
    shared: bool,
    own_address: Option<IpAddr>,
    /// The feed of the endpoint's recent requests, if they pass through this process.
    request_feed: OnceLock<RequestFeed>,
    read_only: bool,
    control_api: bool,
    startable_regions: Option<StartableRegions>,
    /// The cluster's data directory, for the `keyrum` commands that the page shows.
    directory: PathBuf,
    /// A description of where the operator token is stored, and its verifier.
    operator: Option<(String, SecretToken)>,
    recent_history: Arc<RecentHistory>,
    /// Whether the tasks that sample the cluster have been started. A restarted node has a new listener but keeps its
    /// console, and must not start them again.
    is_sampling: AtomicBool,
}

impl fmt::Debug for Console {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Console")
    }
}

impl ConsoleHandler for Console {
    /// Starts the background tasks that sample the listener's request metrics, the cluster and its faults.
    fn watch(&self, calls: &Arc<RequestMetrics>) {
        let history = Arc::downgrade(&self.recent_history);
        let sampler = recent_history::sample_calls(self.world.clone(), Arc::downgrade(calls), history);
        spawn(sampler);
        if self.is_sampling.swap(true, Ordering::Relaxed) {
            return;
        }
        let (backend, history) = (Arc::downgrade(&self.backend), Arc::downgrade(&self.recent_history));
        recent_history::start_sampling_views(self.world.clone(), backend, history);
    }

    fn feed(&self) -> RequestFeed {
        let records_always = true;
        self.request_feed.get_or_init(|| RequestFeed::new(records_always)).clone()
    }

    fn proxy_feed(&self) -> &RequestFeed {
        &self.backend.proxy_feed
    }

    fn handle<'a>(&'a self, request: &'a IncomingRequest) -> BoxFuture<'a, ConsoleOutcome> {
        Box::pin(self.respond(request))
    }

    fn event_stream(self: Arc<Self>, request: &IncomingRequest) -> BoxFuture<'_, Option<EventStream>> {
        Box::pin(async move {
            if request.parts.method != Method::GET {
                return None;
            }
            let name = request.parts.uri.path().strip_prefix(CONSOLE_PATH)?;
            let live_view = LiveView::find_by_name(name)?;

            // An ordinary request for the view checks access and the parameters first.
            match self.respond(request).await {
                ConsoleOutcome::Response(response) if response.status().is_success() => {
                    Some(live_view.subscribe(self.clone(), query_parameters(&request.parts)))
                }
                _ => None,
            }
        })
    }
}

impl Console {
    /// Creates a cluster's console. `mock_stores` describes how custom key stores reach the mocks.
    pub fn new(world: &World, cluster: LocalCluster, mock_stores: Value, access: Access) -> Self {
        let mut bytes = [0; 32];
        world.entropy.fill(&mut bytes);
        let token = hex(&bytes);

        let operator = access.operator;
        let directory = &cluster.directory;
        let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.clone());
        Self {
            world: world.clone(),
            backend: Arc::new(Backend::new(world, cluster, mock_stores)),
            page_token_verifier: SecretToken::new(&token),
            page_token: token,
            shared: access.shared,
            own_address: access.own_address,
            read_only: access.read_only,
            control_api: access.control_api,
            startable_regions: access.startable_regions,
            directory,
            operator: operator.map(|(location, token)| (location, SecretToken::new(&token))),
            request_feed: OnceLock::new(),
            recent_history: Arc::default(),
            is_sampling: AtomicBool::new(false),
        }
    }

    /// Checks a request's access and routes it. The frontend's files need no token, and KMS requests need only the page
    /// token. Views and actions also need the operator token, if the console has one.
    async fn respond(&self, request: &IncomingRequest) -> ConsoleOutcome {
        let parts = &request.parts;
        let is_local =
            request.client.is_loopback() || self.own_address.is_some_and(|address| request.client.is_from(address));
        if !is_local && !self.shared {
            let message = "The console is available only from the machine that runs Keyrum. To allow other \
                 machines, start Keyrum with `--share-console` (in a container, set \
                 KEYRUM_SHARE_CONSOLE=1).\n";
            return ConsoleOutcome::Response(text_response(403, message));
        }

        let Some(name) = parts.uri.path().strip_prefix(CONSOLE_PATH) else {
            return ConsoleOutcome::Response(redirect_to_console());
        };
        if parts.method == Method::GET
            && let Some(file) = self.file(name)
        {
            return ConsoleOutcome::Response(file);
        }

        if !self.has_page_token(parts) {
            let message = "This route accepts only requests from the console page, which carry the page's \
                 token. Nothing was done. Reload the console and try again.";
            return ConsoleOutcome::Response(hook_response(error_response(403, message)));
        }
        if parts.method == Method::POST && name == API_ROUTE {
            return if self.read_only && is_write(parts, &request.body) {
                ConsoleOutcome::Response(hook_response(error_response(403, READ_ONLY_MESSAGE)))
            } else {
                ConsoleOutcome::ApiRequest
            };
        }

        if let Some((location, token)) = &self.operator
            && !has_operator_token(token, parts)
        {
            let message = format!(
                "This console requires the operator token, which is stored in {location}. Nothing \
                 was done."
            );
            return ConsoleOutcome::Response(hook_response(error_response(401, &message)));
        }

        let result = match parts.method {
            Method::GET => self.view(name, query_parameters(parts)).await,
            Method::POST if self.read_only && name != EXPLAIN_ROUTE => error_response(403, READ_ONLY_MESSAGE),
            Method::POST => {
                let response = self.backend.handle_post(name, &request.body).await;
                if name != EXPLAIN_ROUTE {
                    self.recent_history.sample_now();
                }
                response
            }
            _ => error_response(405, "The console accepts only GET and POST requests."),
        };
        ConsoleOutcome::Response(hook_response(result))
    }

    /// Responds to a `GET` of the view `name`. The view `minutes` is the timeline of the last ten minutes.
    async fn view(&self, name: &str, query: BTreeMap<String, String>) -> HookResponse {
        match name {
            "minutes" => self.recent_history(&query),
            "operations" => HookResponse { status: 200, json: json!({ "operations": operations() }).to_string() },
            "calls" => {
                keyrum_control::http::respond(Box::pin(self.backend.calls(self.request_feed.get(), query)).await)
            }
            _ => self.backend.handle_get(name, query).await,
        }
    }

    /// Returns the timeline's samples after the Unix time `since`, in milliseconds.
    fn recent_history(&self, query: &BTreeMap<String, String>) -> HookResponse {
        let since = query.get("since").map_or(Ok(0), |since| since.parse());
        match since {
            Ok(since) => {
                let mut timeline = self.recent_history.samples_since(since, &*self.world.clock);
                timeline["data_directory"] = json!(self.directory.to_string_lossy());
                timeline["control_api"] = json!(self.control_api);
                // Only the first response has this list, because computing it reads files.
                if let (0, Some(startable_regions)) = (since, &self.startable_regions) {
                    timeline["startable_regions"] = json!(startable_regions());
                }
                HookResponse { status: 200, json: timeline.to_string() }
            }
            Err(_) => error_response(400, "The parameter `since` must be a Unix time in milliseconds."),
        }
    }

    fn has_page_token(&self, parts: &Parts) -> bool {
        let presented = parts.headers.get(CONSOLE_TOKEN_HEADER);
        presented.is_some_and(|presented| self.page_token_verifier.matches(presented.as_bytes()))
    }

    /// Returns a file of the frontend with its security headers. An empty name means `index.html`.
    fn file(&self, name: &str) -> Option<Response<Full<Bytes>>> {
        let body = match name {
            "" => {
                let access_mode = if self.read_only { "look" } else { "act" };
                INDEX_HTML.replace(TOKEN_PLACEHOLDER, &self.page_token).replace(ACCESS_MODE_PLACEHOLDER, access_mode)
            }
            name => FILES.iter().find(|(known, _)| *known == name)?.1.to_owned(),
        };
        let content_type = match name.rsplit_once('.') {
            Some((_, "js")) => "text/javascript; charset=utf-8",
            Some((_, "css")) => "text/css; charset=utf-8",
            Some((_, "svg")) => "image/svg+xml",
            _ => "text/html; charset=utf-8",
        };

        let mut response = build_response(200, HeaderValue::from_static(content_type), body.into_bytes());
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_SECURITY_POLICY, CSP);
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
        for policy in ["cross-origin-opener-policy", "cross-origin-resource-policy"] {
            headers.insert(policy, HeaderValue::from_static("same-origin"));
        }
        Some(response)
    }
}

fn query_parameters(parts: &Parts) -> BTreeMap<String, String> {
    form_pairs(parts.uri.query().unwrap_or_default()).collect()
}

/// Returns the names of all KMS operations, sorted.
fn operations() -> Vec<&'static str> {
    let operations = Model::get().operations().iter();
    let mut names: Vec<_> = operations.map(|operation| operation.name).collect();
    names.sort_unstable();
    names
}

const READ_ONLY_MESSAGE: &str = "This console is read-only, so nothing was done. To allow changes, start the node with \
     `--console-acts`.";

fn has_operator_token(secret: &SecretToken, parts: &Parts) -> bool {
    let presented = parts.headers.get(OPERATOR_TOKEN_HEADER);
    presented.is_some_and(|presented| secret.matches(presented.as_bytes()))
}

fn redirect_to_console() -> Response<Full<Bytes>> {
    let mut response = text_response(303, "");
    let location = HeaderValue::from_static(CONSOLE_PATH);
    response.headers_mut().insert(header::LOCATION, location);
    response
}

fn text_response(status: u16, message: &str) -> Response<Full<Bytes>> {
    let content_type = HeaderValue::from_static("text/plain; charset=utf-8");
    build_response(status, content_type, message.as_bytes().to_vec())
}

fn error_response(status: u16, message: &str) -> HookResponse {
    HookResponse { status, json: json!({ "error": message }).to_string() }
}
