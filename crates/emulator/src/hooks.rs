//! The health endpoint of `keyrum dev`, and the pages that LocalStack has.

use std::future::ready;
use std::sync::Arc;

use keyrum_control::host::in_process::InProcessHost;
use keyrum_control::supervisor::Supervisor;
use keyrum_runtime::BoxFuture;
use keyrum_server::{HookAnswer, Hooks, LocalStackPage};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::init_scripts::InitScripts;
use crate::localstack;

/// Serves those endpoints.
pub struct DevHooks {
    /// The cluster's supervisor.
    pub supervisor: Arc<Supervisor>,
    /// The host of its nodes.
    pub host: Arc<InProcessHost>,
    /// The init scripts, whose progress is reported.
    pub scripts: Arc<InitScripts>,
    /// When the process started.
    pub started: Instant,
}

impl DevHooks {
    fn readiness(&self) -> (u16, Value) {
        if !self.supervisor.is_ready() {
            return (503, json!({ "status": "starting" }));
        }
        match self.host.health() {
            (true, regions) => (200, json!({ "status": "ok", "regions": regions })),
            (false, regions) => (503, json!({ "status": "degraded", "regions": regions })),
        }
    }
}

impl Hooks for DevHooks {
    fn health(&self) -> BoxFuture<'_, HookAnswer> {
        let (status, body) = self.readiness();
        respond(status, &body)
    }

    fn localstack(&self, page: LocalStackPage) -> BoxFuture<'_, HookAnswer> {
        let (health, _) = self.readiness();
        let body = localstack::page(page, health == 200, self.started, &self.scripts);
        let is_health = page == LocalStackPage::Health;
        respond(if is_health { health } else { 200 }, &body)
    }
}

fn respond(status: u16, body: &Value) -> BoxFuture<'static, HookAnswer> {
    let json = format!("{body}\n");
    Box::pin(ready(HookAnswer { status, json }))
}
