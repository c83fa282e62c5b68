//! Serves the requests that cannot get a fault, such as those of the control API. Most go on to the cluster. The
//! explorer responds itself where the cluster does not know what the program has seen, and it notes the requests that
//! change the course of a run, such as a reset.

use hyper::Request;
use keyrum_control::api::{parse_call_filter, parse_optional_body};
use keyrum_control::controller::LocalCluster;
use keyrum_control::diagnosis::{Diagnosis, DiagnosisRequest, diagnose_briefly};
use keyrum_control::http::{HttpError, parse_body, respond};
use keyrum_endpoint::call_log::CallFilter;
use keyrum_endpoint::hook_response;
use keyrum_runtime::lock;
use keyrum_server::http::IncomingRequest;
use keyrum_server::role_url::route_path;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::oneshot;

use super::{HttpResponse, Interceptor};
use crate::fault::Fault;

/// The body of `POST /_keyrum/explore/setup`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SetupRequest {
    active: bool,
}

/// The program's request to reset the cluster. The session looks for duplicate keys and grants, and then restores a
/// saved state.
pub(crate) struct ResetRequest {
    /// The handle of the program's own snapshot, or `None` for the state in which the run began.
    pub(crate) snapshot: Option<String>,
    pub(crate) finished: oneshot::Sender<Result<(), HttpError>>,
}

impl Interceptor {
    /// Has the session restore the state in which the run began, or else a snapshot. That ends the run's active fault.
    pub(super) async fn reset(&self, snapshot: Option<String>) -> Result<(), HttpError> {
        let run_is_over = || HttpError(503, "the run is over".to_owned());
        let (finished, result) = oneshot::channel();
        self.resets.send(ResetRequest { snapshot, finished }).map_err(|_| run_is_over())?;
        result.await.map_err(|_| run_is_over())??;

        // The restore has cleared the explorer's fault in the cluster.
        *self.effects.cluster_fault.lock().await = None;
        self.effects.forwarded_faults.clear(None);
        lock(&self.observations).reset();
        self.effects.log.clear();
        Ok(())
    }

    /// Handles any request that cannot get a fault, such as one under `/_keyrum/`. Unless its match arm returns, the
    /// request is then forwarded to the cluster.
    pub(super) async fn handle_control(&self, request: IncomingRequest) -> HttpResponse {
        let path = route_path(&request.parts.uri);
        let acknowledge =
            |result: Result<(), HttpError>| hook_response(respond(result.map(|()| json!({ "status": "ok" }))));
        match (request.parts.method.as_str(), path) {
            // The program reads the call log, for example to count its calls.
            ("GET", "/_keyrum/calls") => {
                let mut observations = lock(&self.observations);
                observations.mark_counted();
                // Once the explorer has injected a fault, only its own log shows what the program saw. Until then,
                // prefer the cluster's log, which knows more about the faults that the program has injected.
                if observations.has_fault_since_reset() {
                    let filter = parse_call_filter(request.parts.uri.query().unwrap_or_default());
                    let list = filter.map(|filter| json!(self.effects.log.list(&filter)));
                    return hook_response(respond(list));
                }
            }
            // A test has failed. Its report has the same calls, in a form that cannot be taken for the program's
            // output.
            ("POST", "/_keyrum/diagnosis") => {
                let report = async { Ok(json!(self.brief_report(parse_optional_body(&request.body)?).await?)) };
                return hook_response(respond(report.await));
            }
            // The cluster does not see the calls that the explorer fails, so it cannot tell which faults were idle.
            ("POST", "/_keyrum/review") => return hook_response(respond(Ok(json!({ "notices": [] })))),
            // The program injects or clears a fault of its own.
            (method @ ("POST" | "DELETE"), "/_keyrum/faults") => {
                lock(&self.observations).has_own_fault = method == "POST"
            }
            // The program marks the start or the end of set-up calls.
            ("POST", "/_keyrum/explore/setup") => {
                let mark = |SetupRequest { active }| lock(&self.observations).has_setup_mark = active;
                return acknowledge(parse_body(&request.body).map(mark));
            }
            // A test package reports on its tests.
            ("POST", "/_keyrum/test/begin") => return hook_response(respond(self.begin_test(&request.body).await)),
            ("POST", "/_keyrum/test/phase") => return hook_response(respond(self.enter_phase(&request.body).await)),
            ("POST", "/_keyrum/test/error") => return hook_response(respond(self.report_error(&request.body).await)),
            ("POST", "/_keyrum/test/end") => return hook_response(respond(self.end_test(&request.body).await)),
            // The program resets the cluster, as a test suite without a package does between its tests.
            ("POST", "/_keyrum/reset" | "/_localstack/state/reset") => return acknowledge(self.reset(None).await),
            // The program waits for propagation or uses a snapshot, so a lag or a slow transition ends here.
            ("POST", _) if path == "/_keyrum/settle" || path.starts_with("/_keyrum/snapshots") => {
                self.clear_fault().await;
                lock(&self.observations).tracker.mark_propagated();
                if path.ends_with("/restore") {
                    self.effects.log.clear();
                }
            }
            // The program advances time or steps through messages. It expects progress, so a slow transition ends.
            ("POST", "/_keyrum/clock/advance" | "/_keyrum/step")
                if lock(&self.observations).first_fault() == Some(Fault::SlowTransition) =>
            {
                self.clear_fault().await;
            }
            _ => {}
        }
        self.forward(Request::from_parts(request.parts, request.body)).await
    }

    /// Returns the calls and faults of a failed test, without causes and error messages.
    pub(super) async fn brief_report(&self, request: DiagnosisRequest) -> Result<Diagnosis, HttpError> {
        let has_fault = lock(&self.observations).has_fault_since_reset();
        let own_calls = has_fault.then(|| self.effects.log.list(&CallFilter::default()));
        let cluster = LocalCluster::at(self.cluster.data_dir.clone());
        Ok(diagnose_briefly(&cluster, request, own_calls).await?)
    }
}
