//! Starts and controls Keyrum clusters through the commands that users run: `keyrum cluster up` and `keyrum dev`.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::client::{self, Connection, KmsRequest};
use crate::process::{ChildGuard, POLL_INTERVAL, signal, wait_for_exit};
use crate::{Failure, RunSettings};

/// How long to wait for a cluster to become ready, elect a leader or serve a request before the benchmark fails.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The variable of `--require-waits`. The benchmarks turn it off, because they time the protocol between Regions.
const REQUIRE_WAITS: &str = "KEYRUM_REQUIRE_WAITS";

/// The "Setup" column of rows that measure one Region of three nodes. Every write is synced before it is acknowledged.
pub(crate) const THREE_NODES: &str = "3 nodes, fsynced";

/// The "Setup" column of rows that measure [`Cluster::fixture`].
pub(crate) const FIXTURE: &str = "2 x 1 nodes in one process, ephemeral";

/// The addresses of a cluster and its nodes, which the cluster writes to its `--ready-file` once it serves requests.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReadyFile {
    pub(crate) endpoint: String,
    pub(crate) regions: BTreeMap<String, Region>,
}

/// A Region's nodes.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Region {
    pub(crate) nodes: Vec<Node>,
}

/// A node's API address, admin address, data directory and process ID.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Node {
    pub(crate) api: String,
    pub(crate) admin: String,
    pub(crate) data: PathBuf,
    pub(crate) pid: u32,
}

/// A running cluster. Starting another one in the same directory restarts it with its data.
pub(crate) struct Cluster {
    supervisor: ChildGuard,
    ready: ReadyFile,
}

impl Cluster {
    /// Runs `keyrum cluster up` in `dir` with one Region of three nodes, and waits until it is ready.
    pub(crate) async fn up(settings: &RunSettings, dir: &Path) -> Result<Self, Failure> {
        Self::up_regions(settings, dir, &[client::REGION]).await
    }

    /// Runs `keyrum cluster up` in `dir` with one Region of one node, and waits until it is ready.
    pub(crate) async fn up_single_node(settings: &RunSettings, dir: &Path) -> Result<Self, Failure> {
        Self::up_nodes(settings, dir, &[client::REGION], "{ id = 1 }").await
    }

    /// Like [`Self::up`], with `extra_config` added to the top level of the topology file.
    pub(crate) async fn up_with_config(
        settings: &RunSettings,
        dir: &Path,
        extra_config: &str,
    ) -> Result<Self, Failure> {
        let nodes = "{ id = 1 }, { id = 2 }, { id = 3 }";
        Self::up_with_topology(settings, dir, &[client::REGION], nodes, extra_config).await
    }

    /// Runs `keyrum cluster up` in `dir` with three nodes in each of `regions`, and waits until it is ready.
    pub(crate) async fn up_regions(settings: &RunSettings, dir: &Path, regions: &[&str]) -> Result<Self, Failure> {
        let nodes = "{ id = 1 }, { id = 2 }, { id = 3 }";
        Self::up_nodes(settings, dir, regions, nodes).await
    }

    async fn up_nodes(settings: &RunSettings, dir: &Path, regions: &[&str], nodes: &str) -> Result<Self, Failure> {
        Self::up_with_topology(settings, dir, regions, nodes, "").await
    }

    /// Writes a topology file and starts it. `nodes` is the TOML list of each Region's nodes, without its brackets.
    async fn up_with_topology(
        settings: &RunSettings,
        dir: &Path,
        regions: &[&str],
        nodes: &str,
        extra_config: &str,
    ) -> Result<Self, Failure> {
        let topology = dir.join("topology.toml");
        std::fs::create_dir_all(dir)?;
        let mut text = "port = 0\ncredentials = \"any\"\ntest_clock = true\nrequire_waits = false\n".to_owned();
        text.push_str(extra_config);
        for region in regions {
            text.push_str(&format!("\n[[region]]\nname = \"{region}\"\nnodes = [{nodes}]\n"));
        }
        std::fs::write(&topology, text)?;
        let mut command = settings.server_command(&settings.keyrum);
        command.args(["cluster", "up", "--config"]).arg(topology);
        Self::start(command, dir).await
    }

    /// Runs `keyrum dev` in `dir` with three nodes in each of `regions`, and waits until it is ready.
    pub(crate) async fn dev(settings: &RunSettings, dir: &Path, regions: &[&str]) -> Result<Self, Failure> {
        Self::dev_nodes(settings, dir, regions, 3).await
    }

    /// Runs `keyrum dev` in `dir` with `nodes` nodes in each of `regions`, and waits until it is ready.
    pub(crate) async fn dev_nodes(
        settings: &RunSettings,
        dir: &Path,
        regions: &[&str],
        nodes: usize,
    ) -> Result<Self, Failure> {
        std::fs::create_dir_all(dir)?;
        let mut command = settings.server_command(&settings.keyrum);
        command.args(["dev", "--port", "0", "--regions", &regions.join(",")]);
        command.args(["--nodes", &nodes.to_string()]).env(REQUIRE_WAITS, "0");
        Self::start(command, dir).await
    }

    /// Runs the test packages' default cluster: two Regions of one node, which syncs nothing.
    pub(crate) async fn fixture(settings: &RunSettings, dir: &Path, extra_flags: &[&str]) -> Result<Self, Failure> {
        std::fs::create_dir_all(dir)?;
        let mut command = settings.server_command(&settings.keyrum);
        command.args(["dev", "--ephemeral", "--port", "0", "--nodes", "1"]).args(extra_flags);
        command.env(REQUIRE_WAITS, "0");
        Self::start(command, dir).await
    }

    /// Runs a command that starts a cluster, and waits for its ready file.
    pub(crate) async fn start(mut command: Command, dir: &Path) -> Result<Self, Failure> {
        let ready_file = dir.join("ready.json");
        let _ = std::fs::remove_file(&ready_file);
        let output = dir.join("output");
        let output_file = File::create(&output)?;
        let data = dir.join("data");
        if command.get_args().all(|argument| argument != "--ephemeral") {
            command.arg("--data").arg(&data);
        }
        command.arg("--ready-file").arg(&ready_file);
        command.stdin(Stdio::null()).stdout(output_file.try_clone()?).stderr(output_file);
        let mut supervisor = ChildGuard::start(&mut command)?;
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Ok(line) = std::fs::read(&ready_file) {
                return Ok(Self { supervisor, ready: serde_json::from_slice(&line)? });
            }
            let read_output = || std::fs::read_to_string(&output).unwrap_or_default();
            supervisor.check_running().map_err(|error| format!("{error}: {}", read_output()))?;
            if Instant::now() > deadline {
                return Err(format!("the cluster did not become ready: {}", read_output()).into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the contents of the ready file.
    pub(crate) fn ready(&self) -> &ReadyFile {
        &self.ready
    }

    /// Returns the process ID of `keyrum cluster up` or `keyrum dev`.
    pub(crate) fn pid(&self) -> u32 {
        self.supervisor.pid()
    }

    /// Returns the nodes of a cluster that has only one Region.
    pub(crate) fn nodes(&self) -> &[Node] {
        self.ready.regions.values().next().map_or(&[], |region| &region.nodes)
    }

    /// Returns the nodes of a Region.
    pub(crate) fn nodes_of(&self, region: &str) -> &[Node] {
        self.ready.regions.get(region).map_or(&[], |region| &region.nodes)
    }

    /// Returns the process IDs of all nodes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        let regions = self.ready.regions.values();
        let nodes = regions.flat_map(|region| &region.nodes);
        nodes.map(|node| node.pid).collect()
    }

    /// Waits for a leader in a cluster that has only one Region, and returns it.
    pub(crate) async fn leader(&self) -> Result<&Node, Failure> {
        wait_for_leader(self.nodes()).await
    }

    /// Returns the leader and the followers of a cluster that has only one Region.
    pub(crate) async fn leader_and_followers(&self) -> Result<(&Node, Vec<&Node>), Failure> {
        let leader = self.leader().await?;
        let followers = self.nodes().iter().filter(|node| node.api != leader.api);
        Ok((leader, followers.collect()))
    }

    /// Waits until a Region has a leader, and returns it.
    pub(crate) async fn leader_of(&self, region: &str) -> Result<&Node, Failure> {
        wait_for_leader(self.nodes_of(region)).await
    }

    /// Shuts the cluster down gracefully, and waits until all its processes have exited.
    pub(crate) async fn stop(self) -> Result<(), Failure> {
        let pids = self.pids();
        self.supervisor.stop().await?;
        wait_for_exit(&pids).await
    }

    /// Kills all processes of the cluster with SIGKILL, and waits until they have exited.
    pub(crate) async fn kill(self) -> Result<(), Failure> {
        let mut pids = self.pids();
        pids.push(self.pid());
        pids.iter().for_each(|&pid| signal(pid, Signal::KILL));
        wait_for_exit(&pids).await
    }
}

/// Runs `keyrum endpoint` for the cluster that [`Cluster::up`] has started in `dir`, and waits until it serves a
/// request. Returns its process and address.
pub(crate) async fn start_standalone_endpoint(
    settings: &RunSettings,
    dir: &Path,
) -> Result<(ChildGuard, String), Failure> {
    let addr = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let mut command = settings.server_command(&settings.keyrum);
    command.args(["endpoint", "--port", &addr.port().to_string()]);
    command.arg("--config").arg(dir.join("topology.toml")).arg("--data").arg(dir.join("data"));
    let process = ChildGuard::start(command.stdin(Stdio::null()).stdout(Stdio::null()))?;

    let addr = addr.to_string();
    time_to_first_success(&addr, &KmsRequest::new("ListKeys", "{}"), Instant::now()).await?;
    Ok((process, addr))
}

/// Polls the nodes until one reports that it is the leader, and returns it. Unreachable nodes are skipped.
async fn wait_for_leader(nodes: &[Node]) -> Result<&Node, Failure> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        for node in nodes {
            if node.status().await.is_ok_and(|s| s["role"] == "leader") {
                return Ok(node);
            }
        }
        if Instant::now() > deadline {
            return Err("no leader was elected in time".into());
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Node {
    /// Returns the node's status from its admin API.
    pub(crate) async fn status(&self) -> Result<Value, Failure> {
        self.admin("GET", "/status", "").await
    }

    /// Advances the clock of the node's Region, and waits until the work that became due has been done there.
    pub(crate) async fn advance_clock(&self, by: Duration) -> Result<Value, Failure> {
        let body = format!("{{\"by_ms\":{}}}", by.as_millis());
        self.admin("POST", "/clock/advance", &body).await
    }

    /// Makes the node take a snapshot, and waits until it has finished.
    pub(crate) async fn snapshot(&self) -> Result<(), Failure> {
        self.admin("POST", "/snapshot", "").await.map(drop)
    }

    async fn admin(&self, method: &str, path: &str, body: &str) -> Result<Value, Failure> {
        let token = std::fs::read_to_string(self.data.join("admin.token"))?;
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\
             content-length: {}\r\n\r\n{body}",
            token.trim(),
            body.len(),
        );
        let mut connection = Connection::open(&self.admin).await?;
        let response = connection.exchange(request.as_bytes()).await?;
        response.check_ok()?;
        Ok(serde_json::from_slice(response.body)?)
    }
}

/// Retries a request until it succeeds, and returns the time from `since` until then.
pub(crate) async fn time_to_first_success(
    addr: &str,
    call: &KmsRequest<'_>,
    since: Instant,
) -> Result<Duration, Failure> {
    loop {
        match client::call_once(addr, call).await {
            Ok(_) => return Ok(since.elapsed()),
            Err(error) if since.elapsed() > START_TIMEOUT => return Err(error),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
