//! Serves the health endpoint of `keyrum dev`, and LocalStack's `/_localstack/` routes, including its restart action.
//!
//! The *upstream* is the emulator to which `--forward` sends the requests for other AWS services.

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyrum_control::controller::LocalCluster;
use keyrum_control::host::in_process::InProcessHost;
use keyrum_control::supervisor::Supervisor;
use keyrum_endpoint::forward::Upstream;
use keyrum_endpoint::{HookResponse, Hooks, LocalStackRoute};
use keyrum_runtime::{BoxFuture, spawn_in_place};
use keyrum_service::RequiredWaits;
use keyrum_terminal::output;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::init_scripts::InitScripts;
use super::localstack;

/// The line that LocalStack prints after its init scripts have finished. Programs that start LocalStack wait for it.
pub(crate) const READY: &str = "Ready.\n";

/// How long the init scripts wait for the upstream, which usually starts at the same time as Keyrum.
const UPSTREAM_WAIT: Duration = Duration::from_secs(30);
/// How often the upstream is polled during that wait.
const UPSTREAM_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Implements the endpoint's health and LocalStack routes for `keyrum dev`.
pub(crate) struct DevHooks {
    /// The cluster's supervisor.
    pub(crate) supervisor: Arc<Supervisor>,
    /// The host that runs the cluster's nodes.
    pub(crate) host: Arc<InProcessHost>,
    /// The init scripts, whose progress is reported.
    pub(crate) scripts: InitScripts,
    /// The endpoint's URL and the first Region, for the init scripts. Set when they first run.
    pub(crate) scripts_target: OnceLock<(String, String)>,
    /// The emulator of the other AWS services, if there is one.
    pub(crate) upstream: Option<Arc<Upstream>>,
    /// The waits that the init scripts skip.
    pub(crate) required_waits: Option<RequiredWaits>,
    /// Whether a restart erases the data.
    pub(crate) is_disposable: bool,
    /// Whether the init scripts ran on data from an earlier start, in which their resources may already exist.
    pub(crate) had_data: AtomicBool,
    /// Whether a program (`keyrum dev -- COMMAND`) owns standard output, so that `Ready.` must not be printed.
    pub(crate) runs_program: bool,
    /// When the process started.
    pub(crate) started: Instant,
}

impl DevHooks {
    /// Runs the init scripts, once the upstream responds.
    pub(crate) async fn run_scripts(&self, endpoint: &str, region: &str) {
        self.scripts_target.get_or_init(|| (endpoint.to_owned(), region.to_owned()));
        if !self.scripts.is_empty()
            && let Some(upstream) = self.upstream.as_deref()
        {
            wait_for_upstream(upstream).await;
        }
        let data = self.supervisor.data_dir().root().to_owned();

        // Like a seed file, the scripts create what the application expects to find ready.
        let suspended =
            if self.scripts.is_empty() { None } else { self.required_waits.as_ref().map(RequiredWaits::suspend) };
        self.scripts.run(endpoint, region, &data).await;
        if suspended.is_some() {
            let cluster = LocalCluster { directory: data, supervisor: Some(self.supervisor.clone()) };
            // This fails only under a fault that a script has injected.
            let _ = cluster.deliver_all().await;
        }
    }

    /// Returns the status code and body of the health endpoint.
    fn readiness(&self) -> (u16, Value) {
        if !self.supervisor.is_ready() {
            return (503, json!({ "status": "starting" }));
        }
        let (is_healthy, regions) = self.host.health();
        let (status, mut body) = if is_healthy {
            (200, json!({ "status": "ok", "regions": regions }))
        } else {
            (503, json!({ "status": "degraded", "regions": regions }))
        };
        if !self.scripts.is_empty() {
            let (completed, _) = self.scripts.progress();
            body["init_scripts"] = json!({
            "completed": completed,
                "failed": self.scripts.failed(),
                "on_existing_data": self.had_data.load(Ordering::SeqCst),
            });
        }
        (status, body)
    }

    /// Executes the action in the body of a POST to LocalStack's health path.
    async fn execute_action(self: Arc<Self>, body: &[u8]) -> (u16, Value) {
        let request: Value = serde_json::from_slice(body).unwrap_or_default();
        if request["action"] != "restart" {
            return (400, json!({ "error": r#"the body must be {"action": "restart"}"# }));
        }
        // Restart in a separate task, so that a client that disconnects does not interrupt it.
        match spawn_in_place(self.restart()).await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(()) => (200, json!({ "status": "OK" })),
            Err(error) => (503, json!({ "error": error })),
        }
    }

    /// Restarts the cluster and reruns the init scripts. If that empties the cluster, it also empties the upstream.
    /// Fails while the scripts are still running.
    async fn restart(self: Arc<Self>) -> Result<(), String> {
        let (endpoint, region) = match self.scripts_target.get() {
            Some(target) if self.scripts.progress().0 => target,
            _ => return Err("the cluster is starting; retry after `Ready.`".to_owned()),
        };

        let restarted = self.supervisor.restart(self.is_disposable).await;
        restarted.map_err(|error| error.to_string())?;
        self.scripts.reset_states();
        self.had_data.store(!self.is_disposable, Ordering::SeqCst);
        output::print_stderr(if self.is_disposable {
            "keyrum: restarted on request, without any keys"
        } else {
            "keyrum: restarted on request; the data directory is persistent, so all keys were kept"
        });

        let mut emptied = Ok(());
        if self.is_disposable
            && let Some(upstream) = self.upstream.as_deref()
        {
            emptied = upstream.restart().await;
            // `run_scripts` waits only if there are scripts.
            if emptied.is_ok() && self.scripts.is_empty() {
                wait_for_upstream(upstream).await;
            }
        }

        self.run_scripts(endpoint, region).await;
        if !self.runs_program {
            output::print_best_effort(READY);
        }
        emptied
    }
}

impl Hooks for DevHooks {
    fn health(&self) -> BoxFuture<'_, HookResponse> {
        Box::pin(ready(respond(self.readiness())))
    }

    fn localstack(self: Arc<Self>, route: LocalStackRoute, body: Vec<u8>) -> BoxFuture<'static, HookResponse> {
        Box::pin(async move {
            let (completed, scripts) = self.scripts.progress();
            respond(match route {
                LocalStackRoute::Health => {
                    let (status, _) = self.readiness();
                    (status, localstack::health(status == 200, self.upstream.as_deref()).await)
                }
                LocalStackRoute::Root => (self.readiness().0, localstack::info(self.started)),
                LocalStackRoute::Info => (200, localstack::info(self.started)),
                LocalStackRoute::Init => (200, json!({ "completed": { "READY": completed }, "scripts": scripts })),
                LocalStackRoute::InitReady => (200, json!({ "completed": completed, "scripts": scripts })),
                LocalStackRoute::Action => self.execute_action(&body).await,
            })
        })
    }
}

/// Waits until the upstream responds, for at most [`UPSTREAM_WAIT`].
async fn wait_for_upstream(upstream: &Upstream) {
    let (url, deadline) = (upstream.url(), Instant::now() + UPSTREAM_WAIT);
    let mut is_first = true;
    while let Err(cause) = upstream.health().await {
        if Instant::now() > deadline {
            return output::print_stderr(&format!(
                "keyrum: {url} (--forward) does not respond ({cause}); continuing without it"
            ));
        }
        if std::mem::take(&mut is_first) {
            output::print_stderr(&format!("keyrum: waiting up to {UPSTREAM_WAIT:?} for {url} (--forward) to respond"));
        }
        sleep(UPSTREAM_POLL_INTERVAL).await;
    }
}

fn respond((status, body): (u16, Value)) -> HookResponse {
    let json = format!("{body}\n");
    HookResponse { status, json }
}
