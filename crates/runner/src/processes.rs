//! Starts, stops and connects to the cluster of a run on real processes. The cluster is `keyrum cluster up` in a child
//! process, called the *supervisor*, which starts and stops the nodes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use keyrum_control::Failure;
use keyrum_control::discovery::{RunningCluster, load_operator};
use keyrum_control::faults::FaultInjector;
use keyrum_control::host::proxy::routes;
use keyrum_control::supervisor::protocol::{Reply, Request};
use keyrum_endpoint::ProxyTarget;
use keyrum_lab::workload::cluster_map::ClusterMap;
use keyrum_node::data::DataDir;
use keyrum_node::deployment::Deployment;
use keyrum_server::admin::identities::IdentityList;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

/// How long the cluster may take to elect a leader in every Region.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the cluster may take to shut down before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why an experiment's cluster failed to start.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error("the experiment's cluster exited during startup ({status}): {cause}")]
    Exited { status: std::process::ExitStatus, cause: String },
    #[error("the experiment's cluster did not start within {} s; see {} for details", START_TIMEOUT.as_secs(), output.display())]
    TimedOut { output: PathBuf },
}

/// Returns the last message in the output of a `keyrum` process.
pub fn last_message(output: &str) -> String {
    let last = output.rsplit_once("keyrum: ").map_or(output, |(_, last)| last);
    last.trim().to_owned()
}

/// Returns a fault injector for the current nodes of the cluster that runs on a data directory.
pub(crate) fn injector(data_dir: &Path) -> Result<FaultInjector, Failure> {
    Ok(FaultInjector::new(RunningCluster::supervised(data_dir)?)?)
}

/// Returns the identities of an experiment's cluster.
pub(crate) async fn identities(data_dir: &Path) -> Result<IdentityList, Failure> {
    let cluster = RunningCluster::supervised(data_dir)?;
    let started = Instant::now();
    while started.elapsed() < START_TIMEOUT {
        if let Some(identities) = cluster.identities().await {
            return Ok(identities);
        }
        sleep(super::POLL_INTERVAL).await;
    }
    Err("cannot list the roles of the experiment's cluster, because no Region has a quorum; use --keep to see its logs"
        .into())
}

/// Sends a request to the supervisor of an experiment's cluster.
pub(crate) async fn request(data_dir: &Path, request: Request) -> Result<Reply, Failure> {
    Ok(RunningCluster::supervised(data_dir)?.request(request).await?)
}

/// Updates the clients' map of the cluster to its current nodes. The map is left unchanged if the cluster's manifest
/// cannot be read, which happens while the manifest is being replaced.
pub fn update_cluster_map(cluster_map: &ClusterMap, data_path: &Path) {
    let Ok(data_dir) = DataDir::read(data_path) else {
        return;
    };
    let mut nodes = BTreeMap::new();
    for entry in &data_dir.manifest().regions {
        let Some(region) = cluster_map.region_index(entry.name.as_str()) else {
            continue;
        };
        for node in &entry.nodes {
            nodes.insert(cluster_map.location(region, node.id), node.api_address());
        }
    }
    cluster_map.set(nodes);
}

/// Returns the endpoint's route to the node at `addr`, with its token or, between hosts, its certificate.
fn trusted_route(data_path: &Path, addr: &str) -> Option<ProxyTarget> {
    let data_dir = DataDir::read(data_path).ok()?;
    let routes = routes(&data_dir, load_operator(&data_dir).ok()?.as_ref());
    let mut routes = routes.into_iter().flat_map(|(_, routes)| routes);
    routes.find(|route| route.addr == addr && (route.token.is_some() || route.mutual_tls.is_some()))
}

/// A running cluster. Dropping it kills its supervisor process.
pub(crate) struct Cluster {
    child: Child,
    /// The cluster's data directory.
    pub(crate) data_dir: PathBuf,
}

impl Cluster {
    /// Starts a cluster in `dir` from the text of a topology file, and waits until every Region has a leader. With the
    /// `power_loss` library, the nodes can simulate power loss. If `hosts` lists network namespaces, the nodes run in
    /// them.
    pub(crate) async fn start(
        dir: &Path,
        topology: &str,
        power_loss: Option<&Path>,
        hosts: &[PathBuf],
    ) -> Result<Self, Failure> {
        let config = dir.join("topology.toml");
        std::fs::write(&config, topology)?;
        let data_dir = dir.join("data");
        let ready = dir.join("ready.json");
        let output = dir.join("output");
        let output_file = std::fs::File::create(&output)?;

        let mut command = Command::new(std::env::current_exe()?);
        command.args(["cluster", "up"]);
        if let Some(library) = power_loss {
            command.arg("--power-loss").arg(library);
        }
        for namespace in hosts {
            command.arg("--host").arg(namespace);
        }
        let mut child = command
            .arg("--config")
            .arg(&config)
            .arg("--data")
            .arg(&data_dir)
            .arg("--ready-file")
            .arg(&ready)
            .stdin(Stdio::null())
            .stdout(output_file.try_clone()?)
            .stderr(output_file)
            // A separate process group keeps Ctrl-C from reaching the cluster. The runner handles it, and stops the
            // cluster.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;

        let deadline = Instant::now() + START_TIMEOUT;
        while !ready.exists() {
            if let Some(status) = child.try_wait()? {
                let cause = last_message(&std::fs::read_to_string(&output)?);
                return Err(StartError::Exited { status, cause }.into());
            }
            if Instant::now() > deadline {
                return Err(StartError::TimedOut { output }.into());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(Self { child, data_dir })
    }

    /// Returns a map of the nodes' API addresses, with the Regions in the order of `deployment`.
    pub(crate) fn cluster_map(&self, deployment: &Deployment) -> Rc<ClusterMap> {
        let path = self.data_dir.clone();
        let cluster_map = ClusterMap::new(&deployment.regions, deployment.account())
            .with_trusted_routes(move |addr| trusted_route(&path, &addr));
        update_cluster_map(&cluster_map, &self.data_dir);
        Rc::new(cluster_map)
    }

    /// Shuts the cluster down gracefully, and kills it if that takes longer than [`STOP_TIMEOUT`].
    pub(crate) async fn stop(mut self) -> io::Result<()> {
        let pid = self.child.id().and_then(|pid| i32::try_from(pid).ok());
        if let Some(pid) = pid.and_then(Pid::from_raw) {
            kill_process(pid, Signal::TERM)?;
        }
        if tokio::time::timeout(STOP_TIMEOUT, self.child.wait()).await.is_err() {
            self.child.kill().await?;
        }
        Ok(())
    }
}
