//! Starts an AWS Region when a request or a fault first names it, and holds requests until their Region is running.
//!
//! A missing Region is added through the supervisor, which runs the cluster's nodes, as with
//! `keyrum cluster add-region`. Regions start one at a time, each in its own task. Concurrent requests therefore create
//! only one Raft group, and a client that disconnects does not interrupt the start.
//!
//! [`FirstUsePolicy`] decides which Regions may start.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_control::host::in_process::InProcessHost;
use keyrum_control::supervisor::Supervisor;
use keyrum_endpoint::{LocalRegions, RegionGate};
use keyrum_provision::first_use::FirstUsePolicy;
use keyrum_runtime::{BoxFuture, lock, spawn_in_place};
use keyrum_terminal::output;
use keyrum_types::{Region, escape_for_terminal};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long a request waits for the cluster's first start. Programs that wait only for the port to open send their
/// requests before the cluster is ready.
const START_WAIT: Duration = Duration::from_secs(10);

/// The maximum number of distinct rejected Region names that are logged. Clients can send any number of names.
const REPORTS_MAX: usize = 64;

/// The maximum number of characters of a rejected Region name that are logged.
const LOGGED_NAME_CHARS_MAX: usize = 40;

/// The gate in front of the endpoint of `keyrum dev`, which holds each request until its Region is running.
pub(crate) struct FirstUseGate {
    supervisor: Arc<Supervisor>,
    routes: LocalRegions,
    policy: FirstUsePolicy,
    has_started: watch::Sender<bool>,
    /// The number of starts in progress, including the cluster's own. While it is 0, no request takes a lock.
    starts_in_progress: AtomicUsize,
    /// The Regions that are starting. The endpoint may route to one before it is ready.
    starting: Mutex<BTreeSet<Region>>,
    /// Held while a Region starts, so that Regions start one at a time.
    start_lock: tokio::sync::Mutex<()>,
    /// The rejected Region names that have already been logged.
    reported: Mutex<BTreeSet<String>>,
}

impl FirstUseGate {
    /// Creates the gate. It holds all requests until [`open`](Self::open).
    pub(crate) fn new(supervisor: Arc<Supervisor>, host: &InProcessHost, policy: FirstUsePolicy) -> Arc<Self> {
        let gate = Arc::new(Self {
            supervisor,
            routes: host.routes(),
            policy,
            has_started: watch::Sender::new(false),
            starts_in_progress: AtomicUsize::new(1),
            starting: Mutex::default(),
            start_lock: tokio::sync::Mutex::default(),
            reported: Mutex::default(),
        });
        gate.supervisor.set_region_gate(Arc::<Self>::downgrade(&gate));
        gate
    }

    /// Returns the rules for which Regions may start.
    pub(crate) fn policy(&self) -> &FirstUsePolicy {
        &self.policy
    }

    /// Lets requests pass, because the cluster has started.
    pub(crate) fn open(&self) {
        if !self.has_started.send_replace(true) {
            self.starts_in_progress.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Waits for the cluster's start, then starts the named Region if necessary. A Region that may not start is only
    /// logged here, and the endpoint rejects the request.
    async fn wait_for_region(self: Arc<Self>, name: Option<String>) -> Result<(), String> {
        let mut has_started = self.has_started.subscribe();
        let _ = timeout(START_WAIT, has_started.wait_for(|started| *started)).await;
        let Some(name) = name else { return Ok(()) };
        let is_running =
            self.routes.find_region(Some(&name)).is_some_and(|region| !lock(&self.starting).contains(&region));
        if is_running {
            return Ok(());
        }
        match self.policy.admit(&name) {
            // Start the Region in a separate task, so that a client that disconnects does not interrupt it.
            Ok(region) => spawn_in_place(self.start(region)).await.map_err(|error| error.to_string())?,
            Err(reason) => {
                self.log_rejection(&name, reason);
                Ok(())
            }
        }
    }

    /// Logs a rejected Region name, once per name.
    fn log_rejection(&self, name: &str, reason: &str) {
        let name: String = name.chars().take(LOGGED_NAME_CHARS_MAX).collect();
        let is_new = {
            let mut reported = lock(&self.reported);
            reported.len() < REPORTS_MAX && reported.insert(name.clone())
        };
        if is_new {
            let name = escape_for_terminal(&name);
            output::print_stderr(&format!("keyrum: rejected a request that names the Region {name}, which {reason}"));
        }
    }

    /// Starts a Region, unless an earlier request has already done so, and prints the outcome.
    async fn start(self: Arc<Self>, region: Region) -> Result<(), String> {
        let _start_guard = self.start_lock.lock().await;
        let exists = || self.routes.find_region(Some(region.as_str())).is_some();
        if exists() && !lock(&self.starting).contains(&region) {
            return Ok(());
        }

        if lock(&self.starting).insert(region.clone()) {
            self.starts_in_progress.fetch_add(1, Ordering::SeqCst);
        }
        let started = Instant::now();
        let added = if exists() { Ok(()) } else { self.add(&region).await };
        // A concurrent `cluster add-region` may have added it.
        let outcome = if exists() { Ok(()) } else { added };
        lock(&self.starting).remove(&region);
        self.starts_in_progress.fetch_sub(1, Ordering::SeqCst);

        let outcome = outcome.map_err(|cause| format!("cannot start the Region {region}: {cause}"));
        output::print_stderr(&match &outcome {
            Ok(()) => {
                format!("keyrum: started the Region {region} on first use ({} ms)", started.elapsed().as_millis())
            }
            Err(error) => format!("keyrum: {error}"),
        });
        outcome
    }

    async fn add(&self, region: &Region) -> Result<(), String> {
        self.supervisor.add_region_on_first_use(region, self.policy.nodes).await.map_err(|error| error.to_string())
    }
}

impl RegionGate for FirstUseGate {
    fn prepare(self: Arc<Self>, region: Option<&str>) -> Option<BoxFuture<'static, Result<(), String>>> {
        // Check the route before the counter, because a start is counted before the endpoint routes to its Region.
        if self.routes.find_region(region).is_some() && self.starts_in_progress.load(Ordering::SeqCst) == 0 {
            return None;
        }
        Some(Box::pin(self.wait_for_region(region.map(str::to_owned))))
    }
}
