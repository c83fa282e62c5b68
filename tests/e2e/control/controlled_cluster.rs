//! Starts a three-node cluster in any run mode, and gives tests the same commands and KMS requests in each mode.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use keyrum_node::ports::PortAllocator;
use keyrum_runtime::Blocking;
use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Cluster, ClusterSpec, Dev, keyrum, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::time::Instant;

/// How the cluster is started: by `keyrum dev`, by `keyrum cluster up`, as standalone `keyrum node` processes without a
/// supervisor, or by `keyrum lab run`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunMode {
    Dev,
    /// `keyrum dev` with one node in each of its default Regions. Other Regions start on first use.
    DevWithFirstUse,
    ClusterUp,
    Standalone,
    Lab,
}

/// A running cluster, by default with three nodes in [`FIRST_REGION`]. Dropping it stops all of its processes.
pub(super) struct ControlledCluster {
    pub(super) mode: RunMode,
    pub(super) endpoint: String,
    pub(super) data: PathBuf,
    /// Whether commands select the cluster with `--endpoint` instead of `--data`.
    pub(super) over_http: bool,
    children: Vec<Child>,
    _dev: Option<Dev>,
    _standalone_ports: Option<PortAllocator>,
    /// The fixture that owns the temporary directory. It runs the nodes only in `RunMode::ClusterUp`.
    pub(super) fixture: Cluster,
}

impl ControlledCluster {
    /// Starts a cluster, and waits until it accepts writes.
    pub(super) async fn start(mode: RunMode) -> Self {
        let fixture = Cluster::prepare(&ClusterSpec::one_region(3));
        let mut controlled = Self {
            mode,
            endpoint: String::new(),
            data: fixture.data(),
            over_http: false,
            children: Vec::new(),
            _dev: None,
            _standalone_ports: None,
            fixture,
        };
        let data = controlled.data.display().to_string();
        match mode {
            RunMode::Dev | RunMode::DevWithFirstUse => {
                let [flag, value] = match mode {
                    RunMode::Dev => ["--regions", FIRST_REGION],
                    _ => ["--nodes", "1"],
                };
                let dev = Dev::start(&[flag, value, "--data", &data]).await;
                controlled.endpoint = dev.ready.endpoint.clone();
                controlled._dev = Some(dev);
            }
            RunMode::ClusterUp => {
                controlled.fixture.start().await;
                controlled.endpoint = controlled.fixture.endpoint().to_owned();
            }
            RunMode::Standalone => {
                // Run `cluster up` once, to create the data directory.
                controlled.fixture.start().await;
                controlled.fixture.stop().await;
                controlled._standalone_ports = Some(controlled.fixture.ready().reserve_ports().await);
                let config = controlled.fixture.config().display().to_string();
                let cluster_args = ["--config", &config, "--data", &data];
                for id in ["1", "2", "3"] {
                    let node = ["node", "--region", FIRST_REGION, "--node", id];
                    controlled.spawn(&[&node[..], &cluster_args].concat());
                }
                controlled.spawn(&[&["endpoint"][..], &cluster_args].concat());
                controlled.endpoint = controlled.wait_for_word_after("the endpoint accepts requests at ").await;
            }
            RunMode::Lab => {
                // The lab starts a cluster for an application. This one prints where that cluster is, and then sleeps.
                let scenario = controlled.fixture.dir().join("scenario.toml");
                let text = "title = 't'\nminutes = 0.05\nprogram_limit = '10m'\n[topology]\nregions = 1\n";
                std::fs::write(&scenario, text).unwrap();
                let program = r#"echo "data $KEYRUM_DATA url $KEYRUM_ENDPOINT " >>output; exec sleep 600"#;
                controlled.spawn(&["lab", "run", "scenario.toml", "--", "sh", "-c", program]);
                controlled.endpoint = controlled.wait_for_word_after(" url ").await;
                let path_below_root = controlled.wait_for_word_after("data /").await;
                controlled.data = PathBuf::from("/").join(path_below_root);
            }
        }
        controlled.wait_until_writable().await;
        controlled
    }

    /// Starts a `keyrum` process that appends its output to the fixture's output file.
    fn spawn(&mut self, args: &[&str]) {
        let mut options = std::fs::File::options();
        let output = options.create(true).append(true);
        let output = output.open(self.fixture.dir().join("output")).unwrap();
        let child = Command::new(keyrum())
            .args(args)
            .current_dir(self.fixture.dir())
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn();
        self.children.push(child.unwrap());
    }

    /// Waits until a process prints `prefix`, and returns the word that follows.
    async fn wait_for_word_after(&self, prefix: &str) -> String {
        wait::until(prefix, wait::LONG, async || {
            let output = self.fixture.output();
            let (word, _) = output.rsplit_once(prefix)?.1.split_once(' ')?;
            Some(word.to_owned())
        })
        .await
    }

    /// Runs a `keyrum` command against the cluster, and returns whether it succeeded and what it printed.
    pub(super) async fn try_run(&self, line: &str) -> (bool, String) {
        let mut command = Command::new(keyrum());
        command.args(line.split(' '));
        if self.over_http {
            command.args(["--endpoint", &self.endpoint])
        } else {
            command.arg("--data").arg(&self.data)
        };
        let output = Blocking::Threads.run(move || command.output().unwrap()).await;
        let printed = String::from_utf8([output.stdout, output.stderr].concat());
        let printed = printed.unwrap();
        // Drop the notice that names the target cluster. The `discovery` module tests it.
        let lines = printed.split_inclusive('\n').filter(|line| !line.starts_with("keyrum: target: "));
        (output.status.success(), lines.collect())
    }

    /// Runs a `keyrum` command that must succeed, and returns its output.
    pub(super) async fn run(&self, line: &str) -> String {
        let (succeeded, printed) = self.try_run(line).await;
        assert!(succeeded, "{line}: {printed}");
        printed
    }

    /// Runs a `keyrum` command that must fail with an error that contains `cause`.
    pub(super) async fn assert_rejected(&self, line: &str, cause: &str) {
        let (succeeded, printed) = self.try_run(line).await;
        assert!(!succeeded && printed.contains(cause), "{line}: {printed}");
    }

    /// Sends a KMS request to a Region, with a deadline of two seconds in case no node responds.
    pub(super) async fn call_in(&self, region: &str, operation: &str, body: &Value) -> RawResponse {
        let request = RawRequest::kms(operation, body.to_string()).with_dummy_signature("111122223333", region);
        let request = request.header("x-keyrum-time-left-ms", "2000");
        request.send(&self.endpoint).await.unwrap()
    }

    pub(super) async fn call(&self, operation: &str, body: &Value) -> RawResponse {
        self.call_in(FIRST_REGION, operation, body).await
    }

    /// Repeats a KMS request until it succeeds, and returns the response body.
    pub(super) async fn call_until_ok(&self, operation: &str, body: &Value) -> Value {
        self.call_until_ok_in(FIRST_REGION, operation, body).await
    }

    /// Works like [`call_until_ok`](Self::call_until_ok), in any Region.
    pub(super) async fn call_until_ok_in(&self, region: &str, operation: &str, body: &Value) -> Value {
        wait::until(operation, wait::LONG, async || {
            let response = self.call_in(region, operation, body).await;
            let body = || serde_json::from_slice(&response.body).unwrap_or_default();
            response.status.is_success().then(body)
        })
        .await
    }

    pub(super) async fn wait_until_writable(&self) {
        self.call_until_ok("CreateKey", &json!({})).await;
    }

    /// Asserts that a write fails with a server error. `why` appears in the panic message.
    pub(super) async fn assert_writes_fail(&self, why: &str) {
        let response = self.call("CreateKey", &json!({})).await;
        assert!(response.status.is_server_error(), "{why}: {}", response.text());
    }

    /// Returns how long one call takes, whatever its outcome.
    pub(super) async fn latency(&self, operation: &str) -> Duration {
        let started = Instant::now();
        self.call(operation, &json!({})).await;
        started.elapsed()
    }

    /// Returns the HTTP status of the health endpoint.
    pub(super) async fn health_status(&self) -> u16 {
        let response = RawRequest::keyrum_route("GET", "health").send(&self.endpoint).await;
        response.unwrap().status.as_u16()
    }

    /// Clears all faults, and waits until every node is ready again.
    pub(super) async fn heal(&self) {
        self.run("fault heal").await;
        assert_eq!(self.run("fault status").await, "no active faults\n");
        self.wait_until_ready().await;
    }

    /// Waits until every node is ready and the cluster accepts writes.
    pub(super) async fn wait_until_ready(&self) {
        wait::until_true("readiness", wait::LONG, async || self.try_run("cluster status --check").await.0).await;
        self.wait_until_writable().await;
    }
}

impl Drop for ControlledCluster {
    fn drop(&mut self) {
        // Send SIGTERM instead of SIGKILL, so that the lab can stop its own cluster and application.
        for child in &self.children {
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
        }
        for child in &mut self.children {
            let _ = child.wait();
        }
    }
}
