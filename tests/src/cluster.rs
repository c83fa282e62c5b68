//! Runs `keyrum cluster up` for a test: a supervisor and one real process per node, on a temporary data directory that
//! survives restarts.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use keyrum_runtime::Blocking;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde_json::Value;
use tempfile::TempDir;

use crate::{ReadyFile, binary, dev, wait};

/// The topology and start options of a cluster.
#[derive(Debug, Clone)]
pub struct ClusterSpec {
    /// The name and number of nodes of each Region.
    pub regions: Vec<(&'static str, u64)>,
    /// The number of log entries between two snapshots.
    pub snapshot_entries: u64,
    /// The topology's `credentials` setting: `any` or `declared`.
    pub credentials: &'static str,
    /// Whether the topology sets `test_clock`, which allows advancing the clock and injecting faults.
    pub test_clock: bool,
    /// The topology's `require_waits`, or `None` for its default. Most tests examine the protocol between Regions, and not
    /// an application that must wait for it.
    pub require_waits: Option<bool>,
    /// Whether each node has its own loopback address, `127.0.<Region number>.<node ID>`. Only Linux supports this.
    pub distinct_addresses: bool,
    /// Additional TOML for the top level of the topology file.
    pub extra_config: String,
    /// Additional environment variables for the supervisor and its nodes.
    pub envs: Vec<(String, String)>,
    /// Additional arguments for `cluster up`.
    pub arguments: Vec<String>,
}

impl ClusterSpec {
    /// Returns the spec of a test cluster with one Region of `nodes` nodes, which accepts any credentials.
    pub fn one_region(nodes: u64) -> Self {
        Self {
            regions: vec![(crate::sdk::FIRST_REGION, nodes)],
            snapshot_entries: 10_000,
            credentials: "any",
            test_clock: true,
            require_waits: Some(false),
            distinct_addresses: false,
            extra_config: String::new(),
            envs: Vec::new(),
            arguments: Vec::new(),
        }
    }

    fn topology_toml(&self) -> String {
        let mut text = format!(
            "port = 0\ncredentials = {:?}\ntest_clock = {}\nsnapshot_entries = {}\n",
            self.credentials, self.test_clock, self.snapshot_entries
        );
        text.extend(self.require_waits.map(|is_on| format!("require_waits = {is_on}\n")));
        writeln!(text, "{}", self.extra_config).expect("writing to a String cannot fail");
        for (number, (name, nodes)) in (1..).zip(&self.regions) {
            let node = |id| {
                if self.distinct_addresses {
                    format!("{{ id = {id}, address = \"127.0.{number}.{id}\" }}")
                } else {
                    format!("{{ id = {id} }}")
                }
            };
            let nodes: Vec<_> = (1..=*nodes).map(node).collect();
            let nodes = nodes.join(", ");
            writeln!(text, "[[region]]\nname = \"{name}\"\nnodes = [{nodes}]")
                .expect("writing to a String cannot fail");
        }
        text
    }
}

/// A cluster's temporary directory, and the supervisor (`keyrum cluster up`) that runs on it, if it is started.
///
/// Dropping it kills all of the cluster's processes and deletes the directory. If the test is failing, it also prints
/// the processes' output.
#[derive(Debug)]
pub struct Cluster {
    dir: TempDir,
    spec: ClusterSpec,
    supervisor: Option<Child>,
    ready: Option<ReadyFile>,
}

/// One node in the output of `keyrum cluster status --json`.
#[derive(Debug, Clone, Deserialize)]
pub struct NodeReport {
    /// The node's name, `REGION/ID`.
    pub node: String,
    /// The state of the node's process, such as `running`.
    pub process: String,
    /// The process ID.
    pub pid: Option<u32>,
    /// The URL for KMS requests.
    pub api: String,
    /// The node's data directory.
    pub data: PathBuf,
    /// The status that the node itself reports, or `None` if it does not respond.
    pub status: Option<Value>,
}

impl NodeReport {
    /// Returns a field of the node's status, or null if the node does not respond.
    pub fn field(&self, field: &str) -> &Value {
        self.status.as_ref().map_or(&Value::Null, |status| &status[field])
    }

    /// Returns a numeric field of the node's status, or 0 if it is missing.
    pub fn number(&self, field: &str) -> u64 {
        self.field(field).as_u64().unwrap_or(0)
    }
}

impl Cluster {
    /// Creates the directory and topology file of a cluster, without starting it.
    pub fn prepare(spec: &ClusterSpec) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let cluster = Self { dir, spec: spec.clone(), supervisor: None, ready: None };
        std::fs::write(cluster.config(), spec.topology_toml()).expect("the topology file can be written");
        cluster
    }

    /// Starts a new cluster and waits until it is ready.
    pub async fn up(spec: &ClusterSpec) -> Self {
        let mut cluster = Self::prepare(spec);
        cluster.start().await;
        cluster
    }

    /// Starts the cluster on its existing directory and waits until it is ready.
    pub async fn start(&mut self) {
        self.spawn();
        self.wait_until_ready().await;
    }

    /// Starts the cluster on its existing directory without waiting. See [`Self::wait_until_ready`].
    pub fn spawn(&mut self) {
        let child = self.launch();
        self.supervisor = Some(child);
    }

    /// Waits until a cluster that [`Self::spawn`] started is ready.
    pub async fn wait_until_ready(&mut self) {
        let (ready_file, output) = (self.ready_file(), self.output_file());
        let child = self.supervisor.as_mut().expect("`spawn` was called first");
        self.ready = Some(dev::wait_for_ready_file(&ready_file, child, &output).await);
    }

    /// Starts the cluster and waits until it is ready. If the supervisor exits instead, returns its exit status and
    /// output.
    pub async fn try_start(&mut self) -> Result<(), String> {
        let before = self.output().len();
        let mut child = self.launch();
        let ready_file = self.ready_file();
        let ready_or_exited = async || {
            if let Ok(contents) = std::fs::read(&ready_file) {
                return Some(Ok(contents));
            }
            let exit_status = child.try_wait().expect("a child can be waited for");
            exit_status.map(Err)
        };
        match wait::until("the ready file or the supervisor's exit", wait::LONG, ready_or_exited).await {
            Ok(contents) => {
                self.ready = Some(serde_json::from_slice(&contents).expect("the ready file is JSON"));
                self.supervisor = Some(child);
                Ok(())
            }
            Err(status) => Err(format!("{status}: {}", &self.output()[before..])),
        }
    }

    /// Rewrites the topology file and spawns the supervisor.
    fn launch(&mut self) -> Child {
        assert!(self.supervisor.is_none(), "the supervisor is already running");
        std::fs::write(self.config(), self.spec.topology_toml()).expect("the topology file can be written");
        let _ = std::fs::remove_file(self.ready_file());
        let mut output = std::fs::File::options();
        let output = output.create(true).append(true).open(self.output_file()).expect("the output file can be opened");
        let mut command = self.keyrum("cluster", &["up"]);
        command.arg("--config").arg(self.config()).arg("--ready-file").arg(self.ready_file());
        command.envs(self.spec.envs.iter().cloned());
        command.args(&self.spec.arguments);
        command.stdin(Stdio::null());
        command.stdout(output.try_clone().expect("a file handle can be duplicated")).stderr(output);
        command.spawn().expect("keyrum can be started")
    }

    /// Replaces the spec for the next start. The data directory is kept.
    pub fn set_spec(&mut self, spec: &ClusterSpec) {
        self.spec = spec.clone();
    }

    /// Returns the contents of the ready file from the latest start.
    pub fn ready(&self) -> &ReadyFile {
        self.ready.as_ref().expect("the cluster was started")
    }

    /// Returns the URL of the endpoint that serves all Regions.
    pub fn endpoint(&self) -> &str {
        &self.ready().endpoint
    }

    /// Returns clients of an account in the first Region: one for the endpoint, followed by one for each node.
    pub fn clients(&self, account: &str) -> Vec<aws_sdk_kms::Client> {
        let region = self.spec.regions[0].0;
        let nodes = &self.ready().regions[region].nodes;
        let urls = std::iter::once(self.endpoint()).chain(nodes.iter().map(|n| n.api.as_str()));
        urls.map(|url| crate::sdk::client(url, region, account)).collect()
    }

    /// Returns the temporary directory that holds all files of this cluster, including its data directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the cluster's data directory.
    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Returns the path of the topology file.
    pub fn config(&self) -> PathBuf {
        self.dir.path().join("topology.toml")
    }

    fn ready_file(&self) -> PathBuf {
        self.dir.path().join("ready.json")
    }

    fn output_file(&self) -> PathBuf {
        self.dir.path().join("output")
    }

    /// Returns everything that `cluster up` has printed, over all its runs.
    pub fn output(&self) -> String {
        std::fs::read_to_string(self.output_file()).unwrap_or_default()
    }

    /// Returns everything that the node `REGION/ID` has printed, over all its runs.
    pub fn node_output(&self, node: &str) -> String {
        let (region, id) = node.split_once('/').expect("a node's name is REGION/ID");
        let file = self.data().join(region).join(format!("node-{id}")).join("output");
        std::fs::read_to_string(file).unwrap_or_default()
    }

    /// Returns the command `keyrum <subcommand> <args>` with this cluster's `--data`.
    pub fn keyrum(&self, subcommand: &str, args: &[&str]) -> Command {
        let mut command = Command::new(binary::keyrum());
        command.arg(subcommand).args(args).arg("--data").arg(self.data());
        command
    }

    /// Runs `keyrum cluster <args>` without blocking the test's other tasks, and asserts that it succeeds.
    pub async fn command(&self, args: &[&str]) -> Output {
        let output = self.try_command(args).await;
        assert!(output.status.success(), "cluster {args:?}: {output:?}");
        output
    }

    /// Runs `keyrum cluster <args>`, which may fail.
    pub async fn try_command(&self, args: &[&str]) -> Output {
        self.run_keyrum("cluster", args).await
    }

    /// Runs `keyrum fault <args>`, and asserts that it succeeds.
    pub async fn fault(&self, args: &[&str]) {
        let output = self.run_keyrum("fault", args).await;
        assert!(output.status.success(), "fault {args:?}: {output:?}");
    }

    /// Runs `keyrum <subcommand> <args>` on this cluster, which may fail.
    pub async fn run_keyrum(&self, subcommand: &str, args: &[&str]) -> Output {
        run(self.keyrum(subcommand, args)).await
    }

    /// Returns every node as `keyrum cluster status` reports it.
    pub async fn status(&self) -> Vec<NodeReport> {
        let output = self.command(&["status", "--json"]).await;
        serde_json::from_slice(&output.stdout).expect("status is JSON")
    }

    /// Waits until every node responds and has no message waiting for another Region.
    pub async fn wait_until_settled(&self) {
        wait::until_true("the delivery of all messages between Regions", wait::LONG, async || {
            let reports = self.status().await;
            reports.iter().all(|report| {
                let channels = report.field("channels").as_array();
                channels.is_some_and(|all| all.iter().all(|channel| channel["waiting"] == 0))
            })
        })
        .await;
    }

    /// Waits until a node of the first Region is the leader in the highest known term, and returns its name,
    /// `REGION/ID`.
    pub async fn leader(&self) -> String {
        wait::until("leader", wait::LONG, async || {
            // Other Regions have their own terms.
            let mut reports = self.status().await;
            reports.retain(|report| report.node.starts_with(self.spec.regions[0].0));
            let term = reports.iter().map(|report| report.number("term")).max()?;
            let is_leader = |report: &&NodeReport| report.field("role") == "leader" && report.number("term") == term;
            reports.iter().find(is_leader).map(|report| report.node.clone())
        })
        .await
    }

    /// Waits until every node responds, and the nodes of each Region have the same applied index and state digest.
    /// Returns their reports.
    pub async fn wait_for_agreement(&self) -> Vec<NodeReport> {
        let mut previous = Vec::new();
        let deadline = tokio::time::Instant::now() + wait::LONG;
        loop {
            let reports = self.status().await;
            let agreed = reports.iter().all(|report| report.status.is_some())
                && self.spec.regions.iter().all(|(region, _)| {
                    let in_region: Vec<_> = reports.iter().filter(|report| report.node.starts_with(region)).collect();
                    in_region.windows(2).all(|pair| {
                        pair[0].number("applied") == pair[1].number("applied")
                            && pair[0].number("last_log") == pair[0].number("applied")
                            && pair[0].field("digest") == pair[1].field("digest")
                    })
                });
            if agreed {
                return reports;
            }
            assert!(
                tokio::time::Instant::now() < deadline,
                "the nodes do not agree: {reports:#?}; the previous poll returned {previous:#?}"
            );
            previous = reports;
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }

    /// Sends a signal to the supervisor.
    pub fn signal(&self, signal: Signal) {
        send_signal(self.pid(), signal);
    }

    /// Returns the supervisor's process ID.
    pub fn pid(&self) -> u32 {
        self.supervisor.as_ref().expect("the supervisor is running").id()
    }

    /// Waits until the supervisor exits, and returns its exit status. Panics after `timeout`.
    pub async fn wait_for_exit(&mut self, timeout: std::time::Duration) -> ExitStatus {
        let mut child = self.supervisor.take().expect("the supervisor is running");
        wait::until("the supervisor's exit", timeout, async || child.try_wait().expect("a child can be waited for"))
            .await
    }

    /// Stops the cluster with SIGINT, as Ctrl-C does, and asserts that the supervisor exits successfully.
    pub async fn stop(&mut self) {
        self.signal(Signal::INT);
        let status = self.wait_for_exit(wait::SHORT).await;
        assert!(status.success(), "{status:?}: {}", self.output());
    }

    /// Returns the process IDs of the nodes in `run.json`, followed by the supervisor's.
    pub fn pids(&self) -> Vec<u32> {
        let nodes = self.node_pids().into_iter();
        nodes.chain(self.supervisor.as_ref().map(Child::id)).collect()
    }

    /// Returns the process IDs of the nodes in `run.json`, in order.
    pub fn node_pids(&self) -> Vec<u32> {
        let file = std::fs::read(self.data().join("run.json")).unwrap_or_default();
        let run: Value = serde_json::from_slice(&file).unwrap_or_default();
        let nodes = run["regions"].as_object().into_iter().flat_map(|map| map.values());
        let nodes = nodes.flat_map(|region| region["nodes"].as_array().into_iter().flatten());
        let pids = nodes.filter_map(|node| node["pid"].as_u64()?.try_into().ok());
        pids.filter(|&pid| pid != 0).collect()
    }
}

/// Runs a command to completion without blocking the test's other tasks.
pub(crate) async fn run(mut command: Command) -> Output {
    let work = move || command.stdin(Stdio::null()).output().expect("keyrum can be started");
    Blocking::Threads.run(work).await
}

/// Sends a signal to a process. Does nothing if the process no longer exists.
pub(crate) fn send_signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}

/// Returns whether the process with this ID is a running `keyrum`. A zombie does not count as running.
pub(crate) fn is_running(pid: u32) -> bool {
    let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&arguments).contains("keyrum")
}

impl Cluster {
    /// Returns whether any of these processes is still running.
    pub fn any_running(pids: &[u32]) -> bool {
        pids.iter().any(|&pid| is_running(pid))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for pid in self.pids() {
            if is_running(pid) {
                send_signal(pid, Signal::KILL);
            }
        }
        if let Some(mut child) = self.supervisor.take() {
            // An error means that the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            eprintln!("keyrum cluster up printed:\n{}", self.output());
            for node in self.ready.iter().flat_map(ReadyFile::nodes) {
                let output = std::fs::read_to_string(node.data.join("output")).unwrap_or_default();
                eprintln!("{} printed:\n{output}", node.data.display());
            }
        }
    }
}
