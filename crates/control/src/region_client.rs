//! [`RegionClient`], through which commands read and change a Region's replicated state.
//!
//! A node's own status does not show whether it can serve: a leader that was just partitioned still reports that it
//! leads. The client therefore has every node try a linearizable read, and uses the first one that succeeds. A silent
//! node costs no time, and the chosen node has applied every write that was acknowledged before.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use hyper::StatusCode;
use keyrum_consensus::NodeStatus;
use keyrum_runtime::lock;
use keyrum_service::PropagationQuery;
use keyrum_types::Region;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::admin_client::{AdminClient, AdminError};
use crate::discovery::RunningCluster;
use crate::membership::{MAJORITY_WAIT, election_wait, guard};
use crate::supervisor::error::{Leaderless, SupervisorError};

/// How much earlier the leader starts its read than a follower.
const HEAD_START: Duration = Duration::from_millis(250);

/// How long after its last response a node receives further requests without another check.
const CHOICE_LIFETIME: Duration = Duration::from_millis(100);

/// The pause before the nodes are tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How often a read is repeated after its node has failed.
const READ_RETRIES_MAX: usize = 2;

/// How often a node's status is requested while it works on a request.
const SILENCE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long those status requests may fail before the request is given up.
const SILENCE_MAX: Duration = Duration::from_secs(8);

/// How often a node's readiness is checked while it works on a request that goes to every node.
const READINESS_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a node may take to respond to that check.
const READINESS_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a request to a Region failed.
#[derive(Debug, thiserror::Error)]
pub enum RegionError {
    /// No node responds, so the request was not sent.
    #[error("no node of {0} responds; check the nodes with `keyrum cluster status`")]
    NoNodeResponds(Region),
    /// No node reaches a quorum, so the request was not sent.
    #[error(transparent)]
    Leaderless(Leaderless),
    /// A read has failed, or a write was rejected.
    #[error(transparent)]
    Failed(AdminError),
    /// A write was sent, and may have taken effect. A node's own message says so itself.
    #[error("{0}{note}", note = if matches!(.0, AdminError::Rejected { .. }) { "" } else { "; the change may still take effect" })]
    OutcomeUnknown(AdminError),
}

/// A client for one Region, which sends each request to a node that can serve it.
pub struct RegionClient {
    region: Region,
    nodes: Vec<AdminClient>,
    /// The node that served the last request, and when it responded.
    chosen: Mutex<Option<(AdminClient, Instant)>>,
}

impl RegionClient {
    /// Creates a client for the Region of these nodes.
    pub fn new(region: Region, nodes: Vec<AdminClient>) -> Self {
        Self { region, nodes, chosen: Mutex::default() }
    }

    /// Creates a client for a Region of a running cluster.
    pub fn of(cluster: &RunningCluster, region: &Region) -> Self {
        Self::new(region.clone(), cluster.admins_of(region))
    }

    /// Returns the client's Region.
    pub fn region(&self) -> &Region {
        &self.region
    }

    /// Sends a request that changes nothing, and repeats it on another node if its node fails.
    pub async fn read<T, F>(&self, request: impl Fn(AdminClient) -> F) -> Result<T, RegionError>
    where
        F: Future<Output = Result<T, AdminError>>,
    {
        let mut retries = 0;
        loop {
            match self.write(&request).await {
                Err(RegionError::OutcomeUnknown(_)) if retries < READ_RETRIES_MAX => retries += 1,
                Err(RegionError::OutcomeUnknown(error)) => return Err(RegionError::Failed(error)),
                result => return result,
            }
        }
    }

    /// Sends a request at most once.
    pub async fn write<T, F>(&self, request: impl FnOnce(AdminClient) -> F) -> Result<T, RegionError>
    where
        F: Future<Output = Result<T, AdminError>>,
    {
        let recent = lock(&self.chosen).clone().filter(|(_, at)| at.elapsed() < CHOICE_LIFETIME);
        let node = match recent {
            Some((node, _)) => node,
            None => self.serving_node().await?,
        };

        let response = tokio::select! {
            biased;
            response = request(node.clone()) => response,
            error = wait_for_silence(&node) => Err(error),
        };
        *lock(&self.chosen) = response.is_ok().then(|| (node, Instant::now()));
        response.map_err(|error| {
            if is_unavailable(&error) { RegionError::OutcomeUnknown(error) } else { RegionError::Failed(error) }
        })
    }

    /// Returns a client for each of the Region's nodes.
    pub(crate) fn nodes(&self) -> &[AdminClient] {
        &self.nodes
    }

    /// Returns the status of a node that has applied every write that was acknowledged before this call.
    pub async fn status(&self) -> Result<NodeStatus, RegionError> {
        // Unlike other reads, a status is linearizable only because of the check that chooses its node.
        lock(&self.chosen).take();
        self.read(|node| async move { node.status().await }).await
    }

    /// Returns a node that has just served a linearizable read, preferably the leader. Waits for an election.
    pub async fn serving_node(&self) -> Result<AdminClient, RegionError> {
        let started = Instant::now();
        let responses = match self.try_all_nodes().await {
            Ok(node) => return Ok(node),
            Err(responses) => responses,
        };

        let statuses = Vec::from_iter(responses.iter().flatten().cloned());
        if statuses.is_empty() {
            // Prefer a specific cause, such as an unreadable admin token.
            let cause = responses.into_iter().filter_map(Result::err).find(|error| !is_unavailable(error));
            return Err(cause.map_or_else(|| RegionError::NoNodeResponds(self.region.clone()), RegionError::Failed));
        }
        let (cause, wait) = match guard::check_majority(&self.region, &statuses, None) {
            Err(SupervisorError::Leaderless(cause @ Leaderless::NoQuorum { .. })) => (cause, MAJORITY_WAIT),
            _ => (Leaderless::NoLeader { region: self.region.clone() }, election_wait(&statuses)),
        };

        let retry = async {
            loop {
                sleep(RETRY_PAUSE).await;
                if let Ok(node) = self.try_all_nodes().await {
                    return node;
                }
            }
        };
        timeout_at(started + wait, retry).await.map_err(|_| RegionError::Leaderless(cause))
    }

    /// Returns the first node that serves a linearizable read, or else every node's response to a status request.
    async fn try_all_nodes(&self) -> Result<AdminClient, Vec<Result<NodeStatus, AdminError>>> {
        let mut attempts = FuturesUnordered::from_iter(self.nodes.iter().map(try_node));
        let mut responses = Vec::new();
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Attempt::Serves(node) => return Ok(node.clone()),
                Attempt::CannotServe(status) => responses.push(Ok(*status)),
                Attempt::NoStatus(error) => responses.push(Err(error)),
            }
        }
        Err(responses)
    }
}

/// The result of trying a linearizable read on one node.
enum Attempt<'n> {
    Serves(&'n AdminClient),
    CannotServe(Box<NodeStatus>),
    NoStatus(AdminError),
}

async fn try_node(node: &AdminClient) -> Attempt<'_> {
    let status = match node.status().await {
        Ok(status) => Box::new(status),
        Err(error) => return Attempt::NoStatus(error),
    };
    if !status.leads_quorum() {
        sleep(HEAD_START).await;
    }

    // An empty query changes nothing. A version that lacks this route is tested by the request itself.
    match node.propagation(&PropagationQuery::default()).await {
        Err(error) if is_unavailable(&error) => Attempt::CannotServe(status),
        _ => Attempt::Serves(node),
    }
}

/// Waits until a node has stopped responding. A request's own timeout must allow for much longer work.
async fn wait_for_silence(node: &AdminClient) -> AdminError {
    let mut responded_at = Instant::now();
    loop {
        sleep(SILENCE_POLL_INTERVAL).await;
        match node.status().await {
            Err(error) if is_unavailable(&error) && responded_at.elapsed() > SILENCE_MAX => return error,
            Err(_) => {}
            Ok(_) => responded_at = Instant::now(),
        }
    }
}

/// Sends a request to all of these nodes, and returns those on which it has succeeded. Stops waiting for a node that is
/// silent or not ready.
pub(crate) async fn send_to_ready_nodes<T, F>(
    nodes: Vec<AdminClient>,
    request: impl Fn(AdminClient) -> F,
) -> Vec<AdminClient>
where
    F: Future<Output = Result<T, AdminError>>,
{
    let requests = Vec::from_iter(nodes.into_iter().map(|node| {
        let response = request(node.clone());
        async move {
            tokio::select! {
                biased;
                response = response => response.ok().map(|_| node.clone()),
                () = wait_until_unready(&node) => None,
            }
        }
    }));
    join_all(requests).await.into_iter().flatten().collect()
}

/// Waits until a node is silent, or reports that it is not ready.
async fn wait_until_unready(node: &AdminClient) {
    loop {
        sleep(READINESS_POLL_INTERVAL).await;
        let status = timeout(READINESS_TIMEOUT, node.status()).await;
        if !matches!(status, Ok(Ok(status)) if status.not_ready.is_none()) {
            return;
        }
    }
}

/// Returns whether a node could not finish a request, as opposed to rejecting it.
fn is_unavailable(error: &AdminError) -> bool {
    matches!(
        error,
        AdminError::NoResponse { .. } | AdminError::Rejected { status: StatusCode::SERVICE_UNAVAILABLE, .. }
    )
}

/// Returns a client for each selected Region, or the reason why it cannot serve. Also waits for nodes that are starting.
pub async fn serving_regions(
    cluster: &RunningCluster,
    is_selected: impl Fn(&Region) -> bool,
) -> Vec<(Region, Result<RegionClient, RegionError>)> {
    let started = Instant::now();
    let clients = cluster.order.iter().filter(|region| is_selected(region)).map(|region| async move {
        let client = RegionClient::of(cluster, region);
        loop {
            match client.serving_node().await {
                Err(RegionError::NoNodeResponds(_)) if started.elapsed() < MAJORITY_WAIT => sleep(RETRY_PAUSE).await,
                node => return (region.clone(), node.map(|_| client)),
            }
        }
    });
    join_all(clients).await
}
