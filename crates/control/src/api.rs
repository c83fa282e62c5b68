//! The control API: HTTP operations on faults, nodes, clocks and snapshots. The endpoint serves it below `/_keyrum/`,
//! without authentication.
//!
//! `openapi.json` documents every operation. The HTTP server rejects requests from web pages to these paths.

use std::num::{NonZeroU64, NonZeroUsize};
use std::sync::Arc;

use hyper::Method;
use hyper::body::Bytes;
use keyrum_endpoint::HookResponse;
use keyrum_endpoint::call_log::{CallFilter, CallSelection};
use keyrum_node::topology::{Credentials, Topology};
use keyrum_runtime::BoxFuture;
use keyrum_server::protocol::form::form_pairs;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::controller::{Controller, LocalCluster};
use crate::diagnosis::diagnose;
use crate::discovery::run_file::RUN_ID;
use crate::discovery::run_file::RunFile;
use crate::faults::FaultRequest;
use crate::http::{HttpError, invalid_body, parse_body, respond, respond_detached};
use crate::review::review;
use crate::test_protocol::{TestServer, parse_request};

const OPENAPI: &str = include_str!("../openapi.json");

/// The list of operations that the error message for an unknown operation shows.
const PATHS: &str = "GET health, GET live, GET openapi.json, GET and POST nodes, GET consistency, POST probe, \
                     GET, POST and DELETE faults, DELETE faults/NUMBER, POST clock/advance, POST clock/level, \
                     POST settle, POST step, GET calls, POST review, POST diagnosis, GET log, POST resolve, \
                     POST identities/lookup, POST failover/check, POST snapshots, POST snapshots/HANDLE/restore, \
                     DELETE snapshots/HANDLE, POST reset, POST test/begin, POST test/phase, POST test/error and \
                     POST test/end";

/// Serves the control API of one cluster.
pub struct ControlServer {
    cluster: LocalCluster,
    /// The reason why the API is disabled, or `None` if it is enabled.
    disabled_reason: Option<&'static str>,
    /// Whether this server belongs to `keyrum endpoint`. It then controls only *standalone* nodes, which are started
    /// individually with `keyrum node` and have no supervisor process.
    is_for_standalone_nodes: bool,
    /// Serializes fault injections, and `step` requests, which each deliver one held message between Regions.
    /// Concurrent injections would choose the same fault number, and concurrent steps the same message.
    injection_lock: tokio::sync::Mutex<()>,
    tests: TestServer,
}

/// The body of `POST /_keyrum/clock/advance`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClockAdvance {
    /// How far to advance the clocks, in milliseconds.
    pub by_ms: NonZeroU64,
}

impl ControlServer {
    /// Creates a server that is open to every client of the endpoint, as under `keyrum dev`.
    pub fn open(cluster: LocalCluster) -> Arc<Self> {
        Arc::new(Self::new(cluster, None))
    }

    /// Creates a server that is enabled only for a test cluster that accepts any credentials and is reachable only from
    /// this host. Without a supervisor in `cluster`, the server controls only standalone nodes.
    pub fn for_topology(cluster: LocalCluster, topology: &Topology) -> Arc<Self> {
        let disabled_reason = if !topology.test_clock {
            Some("this is not a test cluster (the topology file does not set `test_clock = true`)")
        } else if topology.credentials != Credentials::Any {
            Some("this cluster accepts only declared credentials")
        } else if !topology.bind.to_canonical().is_loopback() || topology.is_multi_host() {
            Some("this cluster is reachable from other machines")
        } else {
            None
        };
        Arc::new(Self { is_for_standalone_nodes: cluster.supervisor.is_none(), ..Self::new(cluster, disabled_reason) })
    }

    /// Returns whether the API executes requests.
    pub fn is_enabled(&self) -> bool {
        self.disabled_reason.is_none()
    }

    /// Returns the server of the test protocol.
    pub fn tests(&self) -> &TestServer {
        &self.tests
    }

    fn new(cluster: LocalCluster, disabled_reason: Option<&'static str>) -> Self {
        Self {
            tests: TestServer::new(cluster.clone()),
            cluster,
            disabled_reason,
            is_for_standalone_nodes: false,
            injection_lock: tokio::sync::Mutex::new(()),
        }
    }

    /// Fails if this server may not control the cluster.
    fn check_access(&self) -> Result<(), HttpError> {
        if let Some(cause) = self.disabled_reason {
            return Err(HttpError(
                403,
                format!(
                    "nothing was changed: the control API is disabled because {cause}; use the `keyrum` command with --data"
                ),
            ));
        }
        // A supervisor (`keyrum dev` or `keyrum cluster up`) has since started a cluster on this data directory. That
        // cluster's topology decides who may control it, and injected API errors take effect only on its own endpoint.
        if self.is_for_standalone_nodes
            && let Ok(run) = RunFile::find(&self.cluster.directory)
        {
            let message = format!(
                "nothing was changed: send the request to this cluster's control API, which is at {}",
                run.endpoint
            );
            return Err(HttpError(409, message));
        }
        Ok(())
    }

    /// Routes a request to its operation. `path` is the part after `/_keyrum/`, including the query.
    async fn execute(&self, method: &str, path: &str, body: &[u8]) -> Result<HookResponse, HttpError> {
        self.check_access()?;

        let controller = Controller::Local(self.cluster.clone());
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let snapshot_path = path.strip_prefix("snapshots/");
        // The response of an operation that returns no report.
        let ok = |()| report_response(&json!({ "status": "ok" }), None);
        let fault_number = path.strip_prefix("faults/").and_then(|n| n.parse().ok());

        Ok(match (method, path) {
            ("GET", "openapi.json") => HookResponse { status: 200, json: OPENAPI.to_owned() },
            ("GET", "nodes") => report_response(&controller.status().await?, None),
            ("GET", "consistency") => {
                let nodes = controller.status().await?.nodes;
                report_response(&controller.consistency(&nodes).await?, None)
            }
            ("POST", "probe") => report_response(&controller.probe().await?, None),
            ("POST", "nodes") => report_response(&controller.control_node(parse_body(body)?).await?, None),
            ("GET", "faults") => report_response(&controller.faults().await?, None),
            ("POST", "faults") => {
                let request = FaultRequest::from_json(parse_body(body)?).map_err(invalid_body)?;
                let _one_at_a_time = self.injection_lock.lock().await;
                report_response(&controller.inject(request).await?, None)
            }
            ("DELETE", _) if path == "faults" || fault_number.is_some() => {
                let healed = controller.heal(fault_number).await?;
                let error = (!healed.failed.is_empty()).then(|| healed.failed.join("; "));
                report_response(&healed, error)
            }
            ("POST", "clock/advance") => {
                let ClockAdvance { by_ms } = parse_body(body)?;
                let moved = controller.advance_clock(by_ms.get()).await?;
                report_response(&moved, moved.error())
            }
            ("POST", "clock/level") => {
                let moved = controller.align_clocks().await?;
                report_response(&moved, moved.error())
            }
            ("POST", "settle") => ok(controller.settle().await?),
            ("POST", "step") => {
                let _one_at_a_time = self.injection_lock.lock().await;
                report_response(&controller.step().await?, None)
            }
            ("GET", "calls") => {
                // The list can be long, and a `Value` of it would take several times its memory.
                let list = controller.calls(parse_call_filter(query)?).await?;
                let json = serde_json::to_string(&list).map_err(|error| HttpError(500, error.to_string()))?;
                HookResponse { status: 200, json: json + "\n" }
            }
            ("POST", "review") => {
                let notices = review(&self.cluster, parse_optional_body(body)?).await?;
                report_response(&json!({ "notices": notices }), None)
            }
            ("POST", "diagnosis") => report_response(&diagnose(&self.cluster, parse_optional_body(body)?).await?, None),
            ("GET", "log") => {
                report_response(&controller.history_from_parameters(form_pairs(query).collect::<Vec<_>>()).await?, None)
            }
            ("POST", "resolve") => report_response(&controller.resolve(&parse_body(body)?).await?, None),
            ("POST", "identities/lookup") => {
                report_response(&controller.look_up_identities(&parse_body(body)?).await?, None)
            }
            ("POST", "failover/check") => {
                report_response(&controller.check_failover(parse_optional_body(body)?).await?, None)
            }
            ("POST", "snapshots") => report_response(&controller.snapshot().await?, None),
            ("POST", _) if let Some(handle) = snapshot_path.and_then(|rest| rest.strip_suffix("/restore")) => {
                reset_response(&controller.reset_for_test(Some(handle)).await?)
            }
            ("DELETE", _) if let Some(handle) = snapshot_path => ok(controller.discard(handle).await?),
            ("POST", "reset") => reset_response(&controller.reset_for_test(None).await?),
            ("POST", "test/begin") => report_response(&self.tests.begin(parse_request(body)?).await?, None),
            ("POST", "test/phase") => {
                self.tests.phase(&parse_request(body)?).await?;
                report_response(&json!({}), None)
            }
            ("POST", "test/error") => report_response(&self.tests.error(&parse_request(body)?).await?, None),
            ("POST", "test/end") => report_response(&self.tests.end(&parse_request(body)?).await?, None),
            _ => {
                let message =
                    format!("the control API has no such operation; the operations under /_keyrum/ are {PATHS}");
                return Err(HttpError(404, message));
            }
        })
    }
}

impl keyrum_endpoint::ControlApi for ControlServer {
    fn run_id(&self) -> Option<&str> {
        Some(&RUN_ID)
    }

    fn handle(self: Arc<Self>, method: Method, path: String, body: Bytes) -> BoxFuture<'static, HookResponse> {
        respond_detached(async move {
            let executed = self.execute(method.as_str(), &path, &body).await;
            executed.unwrap_or_else(|error| respond(Err(error)))
        })
    }
}

/// Parses a body whose members are all optional, so that it may be empty.
pub fn parse_optional_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, HttpError> {
    parse_body(if body.is_empty() { b"{}" } else { body })
}

/// Parses the query of `GET /_keyrum/calls`.
pub fn parse_call_filter(query: &str) -> Result<CallFilter, HttpError> {
    let mut filter = CallFilter::default();
    let (mut limit, mut marker) = (None, None);
    for (name, value) in form_pairs(query) {
        match name.as_str() {
            "operation" => filter.operation = Some(value),
            "region" => {
                let invalid = |_| HttpError(400, format!("{value:?} is not a Region name, such as us-east-1"));
                filter.region = Some(value.parse().map_err(invalid)?);
            }
            "explain" => {
                let invalid = |_| HttpError(400, format!("explain must be true or false, not {value:?}"));
                filter.explain = value.parse().map_err(invalid)?;
            }
            "limit" => {
                let invalid = |_| HttpError(400, format!("limit must be a positive whole number, not {value:?}"));
                limit = Some(value.parse::<NonZeroUsize>().map_err(invalid)?.get());
            }
            "marker" => marker = Some(value.parse().map_err(|message| HttpError(400, message))?),
            _ => {
                return Err(HttpError(
                    400,
                    format!("unknown query parameter {name:?}; use operation, region, explain, limit or marker"),
                ));
            }
        }
    }

    if limit.is_some() || marker.is_some() {
        filter.selection = CallSelection::Page { limit: limit.unwrap_or(usize::MAX), marker };
    }
    Ok(filter)
}

/// Returns the response to a reset or a restore.
fn reset_response(notices: &[String]) -> HookResponse {
    let mut body = json!({ "status": "ok" });
    if !notices.is_empty() {
        body["notices"] = json!(notices);
    }
    report_response(&body, None)
}

/// Converts a report to a response. After a partial failure, the response has status 409 and an `error` field.
fn report_response(report: &impl Serialize, error: Option<String>) -> HookResponse {
    let mut body = json!(report);
    let status = if error.is_some() { 409 } else { 200 };
    if let Some(error) = error {
        body["error"] = error.into();
    }
    HookResponse { status, ..respond(Ok(body)) }
}

#[cfg(test)]
mod tests;
