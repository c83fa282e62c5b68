//! [`Controller`], the entry point for all operations on a running cluster.
//!
//! A local controller executes an operation in this process, using the cluster's data directory. A remote controller
//! sends the operation to an endpoint's control API.
//!
//! Some operations need the *supervisor*, which runs the nodes of `keyrum dev` or `keyrum cluster up`. Other processes
//! reach it through a Unix socket, the *control socket*.

use std::path::PathBuf;
use std::sync::Arc;

use hyper::Method;
use keyrum_endpoint::api_faults::{ApiOperation, operation_named};
use keyrum_endpoint::call_log::{CallFilter, CallList, CallSelection, RerunInputs};
use keyrum_node::fault_rules::FaultRules;
use keyrum_peers::NodeName;
use keyrum_server::ApiService;
use keyrum_state::Stacks;
use keyrum_types::Region;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::ControlError;
use crate::api_client::EndpointUrl;
use crate::clock::{self, ClockReport};
use crate::command_lock::{CommandLock, next_reset};
use crate::discovery::RunningCluster;
use crate::discovery::identities::{FoundIdentities, IdentityLookup};
use crate::discovery::leader::OrLeader;
use crate::discovery::run_file::RunFile;
use crate::fault_tolerance::{self, ProbeReport};
use crate::faults::ledger::{LedgerEntry, lags_hid_nothing};
use crate::faults::{self, FaultInjector, FaultReport, FaultRequest, InjectionResult};
use crate::history::{self, HistoryPage, HistoryQuery, IndexProgress};
use crate::logical_ids::{Lookup, Resolved};
use crate::propagation::{self, StepResponse};
use crate::recovery::consistency;
use crate::recovery::consistency::ConsistencyReport;
use crate::status::{self, NodeReport};
use crate::supervisor::protocol::{
    ApiFaultRequest, HealReport, LedgerRequest, NO_SUCH_SNAPSHOT, Reply, Request, RequestHandler,
};
use crate::{diagnosis, failover, review};

/// A cluster's data directory, and its supervisor if the supervisor runs in this process.
#[derive(Clone)]
pub struct LocalCluster {
    /// The data directory.
    pub directory: PathBuf,
    /// The supervisor in this process. For `None`, requests use the control socket.
    pub supervisor: Option<Arc<dyn RequestHandler>>,
}

impl LocalCluster {
    /// Creates a handle to the cluster in a data directory, without an in-process supervisor.
    pub fn at(directory: PathBuf) -> Self {
        Self { directory, supervisor: None }
    }

    /// Finds the cluster's current nodes.
    pub async fn find(&self) -> Result<RunningCluster, ControlError> {
        let cluster = RunningCluster::find(&self.directory).await?;
        Ok(match &self.supervisor {
            Some(supervisor) => cluster.with_supervisor(supervisor.clone()),
            None => cluster,
        })
    }

    /// Finds the cluster's nodes for an operation that names `regions`. That is a first use of those Regions, so the
    /// operation does not depend on whether an earlier request has started them.
    async fn find_using(&self, regions: Vec<Region>) -> Result<RunningCluster, ControlError> {
        let cluster = self.find().await?;
        let is_running = |region: &Region| cluster.regions.contains_key(region);
        let joining = FaultRules::of(&self.directory).joining_region();
        if joining.is_none() && regions.iter().all(is_running) {
            return Ok(cluster);
        }
        // If no supervisor can start a Region, the operation reports that the Region is unknown.
        match cluster.request(Request::UseRegions { regions }).await {
            Ok(reply) => drop(reply.into_message().map_err(ControlError::Conflict)?),
            Err(_) => return Ok(cluster),
        }
        self.find().await
    }

    /// Takes the command lock, and finds the nodes that the cluster then has.
    pub async fn lock(&self, command: &str) -> Result<(CommandLock, RunningCluster), ControlError> {
        match CommandLock::acquire(&self.directory, command).await {
            Ok(turn) => Ok((turn, self.find_joined().await?)),
            // A missing directory has a more helpful error.
            Err(error) => self.find().await.and(Err(error)),
        }
    }

    /// Finds the cluster's nodes, and waits until none of their Regions is still starting on first use.
    pub async fn find_joined(&self) -> Result<RunningCluster, ControlError> {
        let cluster = self.find().await?;
        if cluster.has_reachable_supervisor() && FaultRules::of(&self.directory).joining_region().is_some() {
            cluster.execute(Request::UseRegions { regions: Vec::new() }).await?;
        }
        Ok(cluster)
    }

    async fn advance_clock(&self, by_ms: u64) -> Result<ClockReport, ControlError> {
        let reset = next_reset(&self.directory);
        let (_turn, before) = self.lock("clock advance").await?;
        let mut report = clock::advance(&before, by_ms, reset).await;

        // A Region that has started on first use meanwhile has the time of an earlier step.
        if let Ok(after) = self.find_joined().await {
            for region in after.order.iter().filter(|region| !before.regions.contains_key(region)) {
                let aligned = clock::align(&after, Some(region)).await;
                report.moved.extend(aligned.moved);
                report.failed.extend(aligned.failed);
                report.may_have_moved.extend(aligned.may_have_moved);
            }
        }
        Ok(report)
    }

    /// Sends a request to the supervisor.
    pub async fn request(&self, request: Request) -> Result<Reply, ControlError> {
        match &self.supervisor {
            // A direct call also works before `run.json` has been written.
            Some(supervisor) => {
                let never_cancelled = Arc::default();
                Ok(supervisor.clone().handle(request, never_cancelled).await)
            }
            None => self.find().await?.request(request).await,
        }
    }

    /// Returns the ledger's entries, and the lines about misaddressed clients.
    pub(crate) async fn ledger(&self, request: LedgerRequest) -> Result<(Vec<LedgerEntry>, Vec<String>), ControlError> {
        match self.request(Request::Ledger { request }).await? {
            Reply::Ledger { entries, misaddressed } => Ok((entries, misaddressed)),
            other => Err(unexpected(other)),
        }
    }

    pub(crate) async fn calls_in(&self, selection: CallSelection) -> Result<CallList, ControlError> {
        self.calls(CallFilter { selection, ..CallFilter::default() }).await
    }

    pub(crate) async fn rerun_inputs(&self, number: u64) -> Result<Option<RerunInputs>, ControlError> {
        match self.request(Request::ApiFaults { request: ApiFaultRequest::RerunInputs(number) }).await? {
            Reply::RerunInputs(inputs) => Ok(inputs.map(|inputs| *inputs)),
            other => Err(unexpected(other)),
        }
    }

    async fn calls(&self, filter: CallFilter) -> Result<CallList, ControlError> {
        let mut list = match self.request(Request::ApiFaults { request: ApiFaultRequest::Calls(filter) }).await? {
            Reply::Calls(list) => list,
            other => return Err(unexpected(other)),
        };

        // Until a lag has hidden a write, its state is the latest one, and explains no error.
        let has_lagged = list.calls.iter().filter_map(|call| call.decision.as_ref()).any(|decision| decision.lag);
        if has_lagged && lags_hid_nothing(&self.ledger(LedgerRequest::List).await?.0) {
            for decision in list.calls.iter_mut().filter_map(|call| call.decision.as_deref_mut()) {
                decision.lag = false;
                *decision = std::mem::take(decision).with_summary();
            }
        }
        Ok(list)
    }

    /// Returns the request ID of the newest call.
    pub(crate) async fn last_call(&self) -> Result<Option<Box<str>>, ControlError> {
        match self.request(Request::ApiFaults { request: ApiFaultRequest::LastCall }).await? {
            Reply::LastCall(request_id) => Ok(request_id),
            other => Err(unexpected(other)),
        }
    }

    /// Sends a request to the supervisor, and returns its message.
    async fn execute(&self, request: Request) -> Result<String, ControlError> {
        let reply = self.request(request).await?;
        let to_error: fn(String) -> ControlError = match reply {
            Reply::ResetFailed(_) => ControlError::Internal,
            Reply::NoSuchSnapshot => ControlError::NotFound,
            _ => ControlError::Conflict,
        };
        reply.into_message().map_err(to_error)
    }

    /// Waits until every message between Regions that is not held has been delivered.
    pub async fn deliver_all(&self) -> Result<(), ControlError> {
        propagation::deliver_all(&self.injector().await?).await
    }

    pub(crate) async fn injector(&self) -> Result<FaultInjector, ControlError> {
        Ok(FaultInjector::new(self.find().await?)?)
    }
}

/// Returns the error for a reply that does not have the requested result.
fn unexpected(reply: Reply) -> ControlError {
    ControlError::Conflict(reply.into_message().unwrap_or_else(|cause| cause))
}

/// An action on a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeAction {
    /// Kill the node immediately, as a crash would.
    Kill,
    /// Start the node, after shutting it down gracefully if it is running.
    Restart,
    /// Pause the node, so that it hangs with its connections open.
    Pause,
    /// Resume a paused node.
    Resume,
}

/// The body of `POST /_keyrum/nodes`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeRequest {
    /// What to do with the node.
    #[serde(rename = "do")]
    pub action: NodeAction,
    /// The target node.
    pub node: OrLeader<NodeName>,
}

/// The response to `POST /_keyrum/nodes`.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeActionResponse {
    /// A message for the user that describes the result.
    pub message: String,
    /// The node that the action affected, as `REGION/ID`.
    pub node: Option<String>,
}

/// The response to `POST /_keyrum/snapshots`.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotResponse {
    /// The snapshot's handle.
    pub snapshot: String,
}

/// The response to a reset or a restore, apart from its `status`.
#[derive(Debug, Deserialize)]
struct ResetResponse {
    #[serde(default)]
    notices: Vec<String>,
}

/// The response to `GET /_keyrum/nodes`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterReport {
    /// Every node, ordered by Region.
    pub nodes: Vec<NodeReport>,
    /// The first Region, which receives unsigned requests.
    pub default_region: Option<Region>,
    /// Whether other AWS Regions start on first use.
    pub first_use: bool,
    /// Whether the cluster's data need not last.
    #[serde(default)]
    pub disposable: bool,
}

/// Executes control operations on one cluster, either locally or through the control API.
#[derive(Clone)]
pub enum Controller {
    /// Executes operations in this process, with access to the data directory.
    Local(LocalCluster),
    /// Sends operations to an endpoint's control API, which executes them the same way.
    Remote(EndpointUrl),
}

impl Controller {
    /// Returns the status of every node.
    pub async fn status(&self) -> Result<ClusterReport, ControlError> {
        match self {
            Self::Local(local) => {
                let cluster = local.find().await?;
                let run = RunFile::find(&local.directory).ok();
                Ok(ClusterReport {
                    nodes: status::report(&cluster).await?,
                    default_region: cluster.order.first().cloned(),
                    first_use: run.as_ref().is_some_and(|run| run.first_use),
                    disposable: run.is_some_and(|run| run.disposable),
                })
            }
            Self::Remote(url) => url.query("nodes").await,
        }
    }

    /// Compares the Regions with each other. `nodes` is a recent result of [`status`](Self::status).
    pub async fn consistency(&self, nodes: &[NodeReport]) -> Result<ConsistencyReport, ControlError> {
        match self {
            Self::Local(local) => {
                consistency::compare(&local.find().await?, nodes).await.map_err(ControlError::conflict)
            }
            Self::Remote(url) => url.call(Method::GET, "consistency", None).await,
        }
    }

    /// Checks that each Region serves, and would survive the loss of a node.
    pub async fn probe(&self) -> Result<ProbeReport, ControlError> {
        match self {
            Self::Local(local) => Ok(fault_tolerance::check_cluster(&local.find().await?).await),
            Self::Remote(url) => url.call(Method::POST, "probe", None).await,
        }
    }

    /// Returns the uses of keys that break if a Region is lost.
    pub async fn check_failover(&self, request: failover::Request) -> Result<failover::Report, ControlError> {
        match self {
            Self::Local(local) => failover::check(&local.find().await?, request).await,
            Self::Remote(url) => {
                let body = Some(json!(request));
                url.call(Method::POST, "failover/check", body).await
            }
        }
    }

    /// Kills, restarts, pauses or resumes a node.
    pub async fn control_node(&self, request: NodeRequest) -> Result<NodeActionResponse, ControlError> {
        let cluster = match self {
            Self::Local(local) => local.find_using(vec![request.node.region()]).await?,
            Self::Remote(url) => {
                return url.call(Method::POST, "nodes", Some(json!(request))).await;
            }
        };
        let target = request.node.resolve(&cluster).await?;
        cluster.check_node(&target)?;
        let node = target.clone();
        let request = match request.action {
            NodeAction::Kill => Request::Kill { node, for_ms: None },
            NodeAction::Restart => Request::Restart { node },
            NodeAction::Pause => Request::Pause { node, for_ms: None },
            NodeAction::Resume => Request::Resume { node },
        };
        let message = cluster.execute(request).await?;
        Ok(NodeActionResponse { message, node: Some(target.to_string()) })
    }

    /// Returns the active faults.
    pub async fn faults(&self) -> Result<FaultReport, ControlError> {
        match self {
            Self::Local(local) => faults::list(&local.injector().await?).await,
            Self::Remote(url) => url.query("faults").await,
        }
    }

    /// Injects a fault.
    pub async fn inject(&self, request: FaultRequest) -> Result<InjectionResult, ControlError> {
        match self {
            Self::Local(local) => {
                let cluster = local.find_using(request.spec.regions()).await?;
                faults::inject(&FaultInjector::new(cluster)?, request).await
            }
            Self::Remote(url) => url.call(Method::POST, "faults", Some(request.to_json())).await,
        }
    }

    /// Clears one fault. Without a number, clears all faults, restarts killed nodes and resumes paused ones.
    pub async fn heal(&self, number: Option<u64>) -> Result<HealReport, ControlError> {
        match self {
            Self::Local(local) => faults::heal(&local.injector().await?, number).await,
            Self::Remote(url) => {
                let path = number.map_or_else(|| "faults".to_owned(), |n| format!("faults/{n}"));
                url.call(Method::DELETE, &path, None).await
            }
        }
    }

    /// Waits until every write has propagated to every node and Region.
    pub async fn settle(&self) -> Result<(), ControlError> {
        match self {
            Self::Local(local) => propagation::settle(&local.injector().await?).await,
            Self::Remote(url) => url.call::<IgnoredAny>(Method::POST, "settle", None).await.map(drop),
        }
    }

    /// Delivers one of the messages between Regions that a `hold` fault is holding back.
    pub async fn step(&self) -> Result<StepResponse, ControlError> {
        match self {
            Self::Local(local) => propagation::step(&local.injector().await?).await,
            Self::Remote(url) => url.call(Method::POST, "step", None).await,
        }
    }

    /// Returns the KMS and tagging calls that the endpoint has received since the last reset.
    pub async fn calls(&self, filter: CallFilter) -> Result<CallList, ControlError> {
        if let Some(operation) = &filter.operation
            && ApiOperation::named(operation).is_none_or(|known| known.service != ApiService::Tagging.name())
        {
            operation_named(operation).map_err(|error| ControlError::Invalid(error.to_string()))?;
        }

        match self {
            Self::Local(local) => {
                // An AWS Region may still start on first use, but any other unknown name is a mistake.
                let mut warning = None;
                if let Some(region) = &filter.region
                    && let Err(error) = local.find().await?.check_region(region)
                {
                    if Region::from_aws_name(region.as_str()).is_none() {
                        return Err(error.into());
                    }
                    warning = Some(error.cause());
                }

                let explains = filter.explain;
                let mut list = CallList { warning, ..local.calls(filter).await? };
                if explains {
                    diagnosis::explain_recent(local, &mut list.calls).await?;
                }
                Ok(list)
            }
            Self::Remote(url) => {
                let operation = filter.operation.map(|name| format!("operation={name}"));
                let region = filter.region.map(|name| format!("region={name}"));
                let explain = filter.explain.then(|| "explain=true".to_owned());
                let mut query: Vec<_> = operation.into_iter().chain(region).chain(explain).collect();
                if let CallSelection::Page { limit, marker } = filter.selection {
                    query.push(format!("limit={limit}"));
                    query.extend(marker.map(|marker| format!("marker={marker}")));
                }
                url.query(&format!("calls?{}", query.join("&"))).await
            }
        }
    }

    /// Returns the resource that has a logical ID.
    pub async fn resolve(&self, lookup: &Lookup) -> Result<Resolved, ControlError> {
        match self {
            Self::Local(local) => lookup.run(&local.find().await?).await,
            Self::Remote(url) => url.call(Method::POST, "resolve", Some(json!(lookup))).await,
        }
    }

    /// Returns which of some access keys, users and roles exist.
    pub async fn look_up_identities(&self, lookup: &IdentityLookup) -> Result<FoundIdentities, ControlError> {
        match self {
            Self::Local(local) => lookup.run(&local.find().await?).await,
            Self::Remote(url) => url.call(Method::POST, "identities/lookup", Some(json!(lookup))).await,
        }
    }

    /// Returns a page of the event history. Only a local controller reports progress.
    pub async fn history(
        &self,
        query: &HistoryQuery,
        progress: IndexProgress<'_>,
    ) -> Result<HistoryPage, ControlError> {
        match self {
            Self::Local(local) => history::page(&local.find().await?, query, progress).await,
            Self::Remote(url) => url.call(Method::GET, &format!("log?{}", query.to_url_query()), None).await,
        }
    }

    /// Returns the page of the event history that the query parameters of a URL select.
    pub async fn history_from_parameters(
        &self,
        parameters: impl IntoIterator<Item = (String, String)>,
    ) -> Result<HistoryPage, ControlError> {
        let is_logical = |(name, value): &(String, String)| name == "key_id" && Stacks::is_logical_id(value);
        let (mut logical, others): (Vec<_>, Vec<_>) = parameters.into_iter().partition(is_logical);
        let mut query = HistoryQuery::from_pairs(others)?;
        if let Some((_, name)) = logical.pop() {
            let lookup = Lookup::of_key(&name, query.region.as_ref());
            query.key_id = Some(self.resolve(&lookup).await?.require_key_id()?);
        }
        let ignore_progress: IndexProgress<'_> = &|_, _, _| ();
        self.history(&query, ignore_progress).await
    }

    /// Deletes all keys and history, and clears all faults.
    pub async fn reset(&self) -> Result<(), ControlError> {
        self.call_supervisor(Request::Reset, Method::POST, "reset").await
    }

    /// Restores a snapshot, or resets the cluster for `None`, on behalf of a test. Returns the notices about the faults that
    /// this ends, which the cluster also keeps for the end of the test.
    pub async fn reset_for_test(&self, snapshot: Option<&str>) -> Result<Vec<String>, ControlError> {
        match (self, snapshot) {
            (Self::Local(local), None) => review::review_before(local, self.reset()).await,
            (Self::Local(local), Some(handle)) => review::review_before(local, self.restore(handle)).await,
            (Self::Remote(url), _) => {
                let path = match snapshot {
                    None => "reset".to_owned(),
                    Some(handle) => format!("snapshots/{}/restore", validate_handle(handle)?),
                };
                Ok(url.call::<ResetResponse>(Method::POST, &path, None).await?.notices)
            }
        }
    }

    /// Saves the cluster's state in the memory of its supervisor.
    pub async fn snapshot(&self) -> Result<SnapshotResponse, ControlError> {
        match self {
            Self::Local(local) => Ok(SnapshotResponse { snapshot: local.execute(Request::Snapshot).await? }),
            Self::Remote(url) => url.call(Method::POST, "snapshots", None).await,
        }
    }

    /// Restores the cluster to a snapshot, and clears all faults.
    pub async fn restore(&self, handle: &str) -> Result<(), ControlError> {
        let snapshot = validate_handle(handle)?;
        let path = format!("snapshots/{snapshot}/restore");
        self.call_supervisor(Request::Restore { snapshot }, Method::POST, &path).await
    }

    /// Deletes a snapshot and frees its memory.
    pub async fn discard(&self, handle: &str) -> Result<(), ControlError> {
        let snapshot = validate_handle(handle)?;
        let path = format!("snapshots/{snapshot}");
        self.call_supervisor(Request::Discard { snapshot }, Method::DELETE, &path).await
    }

    /// Executes a supervisor request that has no result. A remote controller calls `method` and `path` instead.
    async fn call_supervisor(&self, request: Request, method: Method, path: &str) -> Result<(), ControlError> {
        match self {
            Self::Local(local) => local.execute(request).await.map(drop),
            Self::Remote(url) => url.call::<IgnoredAny>(method, path, None).await.map(drop),
        }
    }

    /// Advances every Region's clock by `by_ms` milliseconds.
    pub async fn advance_clock(&self, by_ms: u64) -> Result<ClockReport, ControlError> {
        match self {
            Self::Local(local) => local.advance_clock(by_ms).await,
            Self::Remote(url) => {
                let body = json!({ "by_ms": by_ms });
                url.call(Method::POST, "clock/advance", Some(body)).await
            }
        }
    }

    /// Advances each clock that is behind to match the clock that is furthest ahead.
    pub async fn align_clocks(&self) -> Result<ClockReport, ControlError> {
        match self {
            Self::Local(local) => {
                let (_turn, cluster) = local.lock("clock level").await?;
                Ok(clock::align(&cluster, None).await)
            }
            Self::Remote(url) => url.call(Method::POST, "clock/level", None).await,
        }
    }
}

/// Rejects text that cannot be a snapshot's handle, before it becomes part of a path.
fn validate_handle(text: &str) -> Result<String, ControlError> {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        Ok(text.to_owned())
    } else {
        Err(ControlError::NotFound(NO_SUCH_SNAPSHOT.to_owned()))
    }
}
