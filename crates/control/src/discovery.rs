//! Finds a running cluster from its data directory, and connects to its nodes and its supervisor.
//!
//! The *supervisor* is the `keyrum dev` or `keyrum cluster up` process that runs the nodes. It writes `run.json` to the
//! data directory. *Standalone* nodes, which are started individually with `keyrum node`, have no supervisor and are
//! found through `cluster.json`. Nodes on other hosts are reached with the *operator certificate*, a TLS client
//! certificate that every host has.

mod aws_profiles;
pub mod client_environment;
pub mod confirm;
pub mod ephemeral;
pub mod fixture_environment;
pub mod identities;
pub mod leader;
pub mod no_proxy;
pub mod own_identity;
pub mod run_file;
pub mod user_environment;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::join_all;
use keyrum_endpoint::MutualTls;
use keyrum_node::data::{CancelFlag, DataDir};
use keyrum_node::deployment::ClientCondition;
use keyrum_peers::{NodeName, OperatorConnector, TlsCredentialsError, certs};
use keyrum_runtime::{Blocking, World};
use keyrum_types::Region;
use keyrum_types::text::shell_quote;

use crate::admin_client::AdminClient;
use crate::api_client::{QUERY_TIMEOUT, no_response_error};
use crate::process_state::ProcessState;
use crate::supervisor::protocol;
use crate::supervisor::protocol::{ProcessInfo, Reply, Request, RequestHandler};
use crate::{ControlError, command_lock};
use run_file::{ClusterAddresses, NodeAddresses, NotRunning, RegionAddresses, RunFile, check_not_suspended};

/// The reason why a request did not reach the cluster.
#[derive(Debug, thiserror::Error)]
enum ConnectError {
    #[error(
        "nothing was changed: the running `keyrum dev` has no control socket (its startup output gives the cause); \
         use --endpoint"
    )]
    NoSocket,
    #[error(
        "nothing was changed: this operation requires `keyrum dev` or `keyrum cluster up`, but this cluster \
         consists of standalone nodes (`keyrum node`); stop and start each node on its own host"
    )]
    NoSupervisor,
    #[error("the cluster on {} does not respond ({cause}), because it has exited; start it again \
             with `keyrum cluster up` or `keyrum dev`. If you moved the directory while it ran, first stop it with \
             Ctrl-C in its terminal", directory.display())]
    SupervisorGone { directory: PathBuf, cause: std::io::Error },
    #[error(
        "{cause}. This machine needs the operator certificate to connect to the cluster's nodes. Unpack a bundle \
         from `keyrum cluster bundle`, or copy operator.pem and operator.key from the `certs` directory of another \
         machine of the cluster"
    )]
    NoOperator { cause: TlsCredentialsError },
}

impl From<ConnectError> for ControlError {
    fn from(error: ConnectError) -> Self {
        Self::conflict(error)
    }
}

/// The error for a request that names a node or Region that the cluster does not have.
#[derive(Debug, thiserror::Error)]
#[error("nothing was changed: {}", self.cause())]
pub struct NoSuchTarget {
    target: String,
    existing: String,
}

impl NoSuchTarget {
    /// Says what is missing, and what the cluster has instead.
    pub(crate) fn cause(&self) -> String {
        let Self { target, existing } = self;
        format!("there is no {target}; the cluster has {existing}")
    }
}

impl From<NoSuchTarget> for ControlError {
    fn from(error: NoSuchTarget) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// Returns the error for a supervisor that does not respond.
pub fn supervisor_gone_error(directory: &Path, cause: std::io::Error) -> ControlError {
    let directory = directory.to_owned();
    ConnectError::SupervisorGone { directory, cause }.into()
}

/// A handle to a running cluster. It holds the list of nodes from the time when the cluster was found.
pub struct RunningCluster {
    /// The nodes of each Region.
    pub regions: BTreeMap<Region, RegionAddresses>,
    /// The Regions in the order of the topology.
    pub order: Vec<Region>,
    /// Where the endpoint takes its clients to be. Standalone nodes have no such setting.
    pub client_context: Vec<ClientCondition>,
    /// The failover check's gaps for the edits of the cluster's files that its start has not applied.
    pub(crate) gaps: Vec<keyrum_failover::Gap>,
    /// The project file with which the cluster was started.
    pub(crate) project: Option<PathBuf>,
    directory: PathBuf,
    /// The connection to the supervisor, or `None` for standalone nodes.
    supervisor: Option<SupervisorLink>,
    is_single_process: bool,
}

/// How requests reach the supervisor.
enum SupervisorLink {
    /// The supervisor runs in this process.
    Local(Arc<dyn RequestHandler>),
    Socket {
        path: PathBuf,
        pid: u32,
    },
    /// The supervisor could not create its control socket.
    Unreachable,
}

impl RunningCluster {
    /// Finds the cluster that `keyrum dev` or `keyrum cluster up` runs on a data directory.
    pub fn supervised(directory: &Path) -> Result<Self, NotRunning> {
        let run = RunFile::find(directory)?;
        let is_single_process = run.is_single_process();
        let order = run.regions.iter().map(|(name, _)| name.clone()).collect();
        let mut regions = run.regions.into_iter().collect();
        // `keyrum lab run --hosts` runs a supervised cluster on emulated hosts, which require the operator certificate.
        // The console gets here every second, so test for that certificate before reading the whole directory.
        if !is_single_process
            && certs::has_operator(&DataDir::certs_in(directory))
            && let Ok(data_dir) = DataDir::read(directory)
            && let Ok(Some(operator)) = load_operator(&data_dir)
        {
            use_mutual_tls(&mut regions, &operator);
        }
        let link =
            run.control.map_or(SupervisorLink::Unreachable, |path| SupervisorLink::Socket { path, pid: run.pid });
        Ok(Self {
            regions,
            order,
            client_context: run.client_context,
            gaps: run.gaps,
            project: run.project,
            directory: directory.to_owned(),
            supervisor: Some(link),
            is_single_process,
        })
    }

    /// Makes this handle send its requests directly to a supervisor in this process.
    pub fn with_supervisor(mut self, supervisor: Arc<dyn RequestHandler>) -> Self {
        self.supervisor = Some(SupervisorLink::Local(supervisor));
        self
    }

    /// Finds the cluster of a data directory, in any run mode.
    pub async fn find(directory: &Path) -> Result<Self, ControlError> {
        let not_running = match Blocking::Threads.in_place(|| Self::supervised(directory)) {
            Ok(cluster) => return cluster.check_nodes_not_suspended().map(|()| cluster),
            Err(error @ NotRunning::Unreadable { .. }) => return Err(error.into()),
            Err(error) => error,
        };

        let read = || {
            let data_dir = DataDir::read(directory).ok()?;
            Some((Self::standalone(&data_dir), data_dir.manifest().is_multi_host()))
        };
        let Some((cluster, is_multi_host)) = Blocking::Threads.in_place(read) else {
            return Err(Blocking::Threads.in_place(|| mention_cluster_above(not_running, directory)));
        };

        // In a multi-host cluster, the nodes of this host may all be down while the cluster is running.
        let cluster = cluster?;
        if is_multi_host || cluster.is_any_node_running().await { Ok(cluster) } else { Err(not_running.into()) }
    }

    /// Fails if the nodes are suspended together with their supervisor. Ctrl-Z does not reach child processes.
    pub fn check_nodes_not_suspended(&self) -> Result<(), ControlError> {
        match self.supervisor {
            Some(SupervisorLink::Socket { pid, .. }) if self.is_single_process => check_not_suspended(pid),
            _ => Ok(()),
        }
    }

    /// Returns the standalone nodes that a data directory records, whether or not they run.
    pub fn standalone(data_dir: &DataDir) -> Result<Self, ControlError> {
        // Without a supervisor, neither the endpoint nor the nodes' process IDs are known.
        let no_endpoint = String::new();
        let addresses = ClusterAddresses::from_data_dir(data_dir, no_endpoint, "http", |_| None);
        let order = addresses.regions.iter().map(|(name, _)| name.clone()).collect();
        let mut regions: BTreeMap<_, _> = addresses.regions.into_iter().collect();
        if let Some(operator) = load_operator(data_dir)? {
            use_mutual_tls(&mut regions, &operator);
            for node in regions.values_mut().flat_map(|region| &mut region.nodes) {
                node.admin = node.admin.replacen("http://", "https://", 1);
            }
        }
        Ok(Self {
            regions,
            order,
            client_context: Vec::new(),
            gaps: Vec::new(),
            project: None,
            directory: data_dir.root().to_owned(),
            supervisor: None,
            is_single_process: false,
        })
    }

    /// Returns the data directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns every node with its name.
    pub fn nodes(&self) -> Vec<(NodeName, &NodeAddresses)> {
        let mut all = Vec::new();
        for (region, addresses) in &self.regions {
            all.extend(addresses.nodes.iter().map(|node| (node.name(region), node)));
        }
        all
    }

    /// Returns the names of a Region's nodes.
    pub fn nodes_of(&self, region: &Region) -> Vec<NodeName> {
        let addresses = self.regions.get(region).into_iter();
        let nodes = addresses.flat_map(|addresses| &addresses.nodes);
        nodes.map(|node| node.name(region)).collect()
    }

    /// Fails unless the cluster has this node.
    pub fn check_node(&self, node: &NodeName) -> Result<(), NoSuchTarget> {
        let nodes = self.nodes();
        if nodes.iter().any(|(name, _)| name == node) {
            return Ok(());
        }
        let existing: Vec<_> = nodes.iter().map(|(name, _)| name.to_string()).collect();
        Err(NoSuchTarget { target: format!("node {node}"), existing: existing.join(", ") })
    }

    /// Fails unless the cluster has this Region.
    pub fn check_region(&self, region: &Region) -> Result<(), NoSuchTarget> {
        if self.regions.contains_key(region) {
            Ok(())
        } else {
            Err(NoSuchTarget { target: format!("Region {region}"), existing: self.region_names() })
        }
    }

    /// Returns a client for a node's admin API, if the node exists.
    pub fn admin(&self, world: &World, node: &NodeName) -> Option<AdminClient> {
        let nodes = &self.regions.get(&node.region)?.nodes;
        let candidate = nodes.iter().find(|candidate| candidate.id == node.id)?;
        Some(AdminClient::for_node(world, candidate))
    }

    /// Returns a client for the admin API of each node of a Region.
    pub fn admins_of(&self, region: &Region) -> Vec<AdminClient> {
        let world = World::real();
        self.nodes_of(region).iter().filter_map(|node| self.admin(&world, node)).collect()
    }

    /// Returns a client for every node's admin API.
    pub fn admins(&self, world: &World) -> BTreeMap<NodeName, AdminClient> {
        let nodes = self.nodes().into_iter();
        nodes.map(|(name, node)| (name, AdminClient::for_node(world, node))).collect()
    }

    async fn is_any_node_running(&self) -> bool {
        let admins = self.admins(&World::real());
        let running = join_all(admins.values().map(AdminClient::is_running)).await;
        running.contains(&true)
    }

    /// Returns whether a supervisor accepts requests about the nodes.
    pub fn has_reachable_supervisor(&self) -> bool {
        !matches!(self.supervisor, None | Some(SupervisorLink::Unreachable))
    }

    /// Returns whether all nodes share one process.
    pub fn is_single_process(&self) -> bool {
        self.is_single_process
    }

    /// Returns the state that reports show for a running node.
    pub fn running_state(&self) -> ProcessState {
        if self.is_single_process { ProcessState::InOneProcess } else { ProcessState::Running }
    }

    /// Returns whether the nodes run without a supervisor, on this host or on others.
    pub fn is_standalone(&self) -> bool {
        self.supervisor.is_none()
    }

    /// Returns whether the nodes are standalone and on several hosts.
    pub fn is_multi_host(&self) -> bool {
        let mut nodes = self.regions.values().flat_map(|region| &region.nodes);
        self.is_standalone() && nodes.any(|node| node.mutual_tls.is_some())
    }

    /// Returns the names of the Regions, separated by commas.
    pub fn region_names(&self) -> String {
        let names: Vec<_> = self.regions.keys().map(Region::as_str).collect();
        names.join(", ")
    }

    /// Sends a request to the supervisor.
    pub async fn request(&self, request: Request) -> Result<Reply, ControlError> {
        match self.supervisor.as_ref().ok_or(ConnectError::NoSupervisor)? {
            SupervisorLink::Local(handler) => Ok(handler.clone().handle(request, CancelFlag::default()).await),
            SupervisorLink::Socket { path, pid } => {
                check_not_suspended(*pid)?;
                if request.exclusive_command().is_some() {
                    command_lock::report_wait(&self.directory);
                }
                let sending = protocol::send(path, &request);
                let reply = if request.is_query() {
                    let cluster = format!("the cluster on {}", self.directory.display());
                    tokio::time::timeout(QUERY_TIMEOUT, sending).await.map_err(|_| no_response_error(&cluster))?
                } else {
                    sending.await
                };
                reply.map_err(|cause| supervisor_gone_error(&self.directory, cause))
            }
            SupervisorLink::Unreachable => Err(ConnectError::NoSocket.into()),
        }
    }

    /// Sends a request to the supervisor and returns its message for the user.
    pub async fn execute(&self, request: Request) -> Result<String, ControlError> {
        let reply = self.request(request).await?;
        reply.into_message().map_err(ControlError::Conflict)
    }

    /// Returns the nodes that are neither down nor paused, as far as the supervisor knows.
    pub async fn running_nodes(&self) -> Result<Vec<NodeName>, ControlError> {
        let processes = self.processes().await?;
        let names = self.nodes().into_iter().map(|(name, _)| name);
        let is_running = |name: &NodeName| processes.get(name).is_none_or(ProcessInfo::is_running);
        Ok(names.filter(is_running).collect())
    }

    /// Returns the nodes' processes. Without a supervisor there are none.
    pub async fn processes(&self) -> Result<BTreeMap<NodeName, ProcessInfo>, ControlError> {
        if self.has_reachable_supervisor()
            && let Reply::Processes(all) = self.request(Request::Processes).await?
        {
            let by_node = all.into_iter().map(|process| (process.node.clone(), process));
            return Ok(by_node.collect());
        }
        Ok(BTreeMap::new())
    }
}

/// Makes admin clients authenticate to these nodes with the operator certificate.
fn use_mutual_tls(regions: &mut BTreeMap<Region, RegionAddresses>, operator: &Arc<OperatorConnector>) {
    for (region, addresses) in regions {
        for node in &mut addresses.nodes {
            node.mutual_tls = Some(MutualTls { operator: operator.clone(), node: node.name(region) });
        }
    }
}

/// Reads the operator certificate of a cluster on several hosts. A cluster on one host needs none.
pub fn load_operator(data_dir: &DataDir) -> Result<Option<Arc<OperatorConnector>>, ControlError> {
    if !data_dir.manifest().is_multi_host() {
        return Ok(None);
    }
    // If files are missing, prefer the more specific error that this host has lost its nodes' certificates.
    if certs::is_authority_missing(&data_dir.certs()) || !certs::has_operator(&data_dir.certs()) {
        data_dir.check_certificates().map_err(ControlError::conflict)?;
    }
    let read = OperatorConnector::read(&data_dir.certs(), &data_dir.manifest().cluster_id);
    let operator = read.map_err(|cause| ConnectError::NoOperator { cause })?;
    Ok(Some(Arc::new(operator)))
}

/// Returns the error with a pointer to the nearest cluster that runs above the working directory, if there is one. That
/// cluster is never selected, because it may belong to another project.
fn mention_cluster_above(error: NotRunning, directory: &Path) -> ControlError {
    if directory.is_absolute() {
        return error.into();
    }

    let working_dir = std::env::current_dir().unwrap_or_default();
    let temporary = ephemeral::running();
    let above = working_dir.ancestors().skip(1).find_map(|parent| {
        let same_name = parent.join(directory);
        if RunFile::find(&same_name).is_ok() {
            return Some(same_name);
        }
        temporary.iter().find(|(_, run)| ephemeral::is_started_in(run, parent)).map(|(data_dir, _)| data_dir.clone())
    });

    match above {
        Some(data_dir) => ControlError::NotRunning(format!(
            "{error}. To use the cluster that is running in a parent directory, pass --data {}",
            shell_quote(&data_dir.to_string_lossy())
        )),
        None => error.into(),
    }
}
