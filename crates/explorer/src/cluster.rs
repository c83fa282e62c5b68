//! Starts and stops the explorer's private cluster: `keyrum dev` in a child process.
//!
//! The *explorer* (`keyrum lab explore`) reruns a user's program with one fault at a time, and starts one cluster for
//! each parallel job. The child stops when its standard input closes, so it never outlives this process.
//!
//! A started cluster writes a *ready file*, which is JSON with its endpoint, its Regions and their nodes. The user's
//! program gets a copy that names the explorer's own endpoint. Unless `--regions` fixes the list, a further Region
//! starts on *first use*, when a request first names it.

use std::ffi::OsString;
use std::io::{Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use keyrum_control::Failure;
use keyrum_control::api_client::EndpointUrl;
use keyrum_control::controller::Controller;
use keyrum_control::discovery::run_file::RunFile;
use keyrum_node::data::DataDir;
use keyrum_peers::certs;
use keyrum_runner::processes::last_message;
use keyrum_runtime::World;
use keyrum_server::http::Tls;
use keyrum_types::{Region, hex};
use serde_json::Value;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

/// How often to look for the ready file.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long the cluster may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The endpoint and the data directory of the explorer's cluster.
#[derive(Clone)]
pub(crate) struct ClusterAddress {
    pub(crate) url: EndpointUrl,
    pub(crate) data_dir: PathBuf,
}

impl ClusterAddress {
    pub(crate) fn controller(&self) -> Controller {
        Controller::Remote(self.url.clone())
    }

    /// Returns the settings with which a port serves HTTPS beside HTTP, with the cluster's self-signed certificate.
    pub(crate) fn optional_tls(&self, world: &World) -> Result<Tls, Failure> {
        let (certificate, key) = certs::ensure_endpoint(&DataDir::certs_in(&self.data_dir), world.clock.now())?;
        Ok(Tls::load(&certificate, &key)?.optional())
    }

    /// Returns the Regions that are currently running.
    pub(crate) fn regions(&self) -> Result<Vec<Region>, Failure> {
        Ok(RunFile::find(&self.data_dir)?.regions.into_iter().map(|(name, _)| name).collect())
    }
}

/// Returns the data directory that a ready file implies. A node's directory is `DATA/REGION/node-ID`.
fn data_dir_in(ready: &Value) -> Option<&Path> {
    let node_dir = ready["regions"].as_object()?.values().find_map(|region| region["nodes"][0]["data"].as_str())?;
    Path::new(node_dir).ancestors().nth(2)
}

/// A running `keyrum dev` process.
pub(crate) struct DevCluster {
    child: Child,
    pub(crate) address: ClusterAddress,
    /// The contents of the ready file, in which the started cluster reports its endpoint and its Regions.
    ready: Value,
    /// Whether `--regions` lists all Regions, so that none starts on first use.
    has_fixed_regions: bool,
    /// Whether the cluster has loaded seed files, which define its initial keys. Keyrum's client libraries check this
    /// if a test asks for seed files.
    has_seed_files: bool,
}

impl DevCluster {
    /// Starts `keyrum dev` with these arguments, and waits until it is ready.
    pub(crate) async fn start(world: &World, arguments: &[OsString]) -> Result<Self, Failure> {
        let mut random = [0; 12];
        world.entropy.fill(&mut random);
        // The cluster removes the ready file and its data when it stops. Its output goes to an unnamed file, which
        // needs no cleanup.
        let ready_file = std::env::temp_dir().join(format!("keyrum-explore-{}.json", hex(&random)));
        let mut output = tempfile::tempfile()?;

        // Launch this binary again, as `keyrum dev`.
        let mut command = Command::new(std::env::current_exe()?);
        // Remove inherited settings, so that a replay command describes the cluster completely.
        let settings = std::env::vars_os().map(|(name, _)| name);
        for name in settings.filter(|name| name.to_string_lossy().starts_with("KEYRUM_")) {
            command.env_remove(name);
        }
        command.args(["dev", "--ephemeral", "--port", "0", "--until-stdin-closes", "--ready-file"]);
        command.arg(&ready_file).args(arguments);
        command.stdin(Stdio::piped()).stdout(output.try_clone()?).stderr(output.try_clone()?);
        let mut child = command.process_group(0).spawn()?;

        // Wait for the ready file. If the child exits first, report its last message.
        while !ready_file.exists() {
            if child.try_wait()?.is_some() {
                let mut text = String::new();
                output.rewind()?;
                output.read_to_string(&mut text)?;
                return Err(format!("the explorer's cluster did not start: {}", last_message(&text)).into());
            }
            sleep(POLL_INTERVAL).await;
        }

        // Read where the cluster listens and keeps its data. The cluster always names its endpoint, and `EndpointUrl`
        // rejects that only if it is HTTPS.
        let ready: Value = serde_json::from_slice(&std::fs::read(&ready_file)?)?;
        let url = ready["endpoint"]
            .as_str()
            .unwrap_or_default()
            .parse()
            .map_err(|_| "the explorer serves HTTPS with its own certificate; omit --tls-cert and --tls-key")?;
        let data_dir = data_dir_in(&ready).ok_or("the cluster's ready file names no node")?.to_owned();
        // Matching a prefix covers `--regions=LIST`.
        let has_flag = |prefix: &str| arguments.iter().any(|argument| argument.to_string_lossy().starts_with(prefix));
        Ok(Self {
            child,
            address: ClusterAddress { url, data_dir },
            ready,
            has_seed_files: has_flag("--seed-file"),
            has_fixed_regions: has_flag("--regions"),
        })
    }

    /// Returns the named Region if it can start on first use.
    pub(crate) fn first_use_region(&self, name: &str) -> Option<Region> {
        if self.has_fixed_regions { None } else { Region::from_aws_name(name) }
    }

    /// Writes a copy of the ready file that names `endpoint` instead of the cluster's endpoint, and returns its path.
    /// Keyrum's client libraries read this copy. It is assembled as text to keep the order of the Regions, because the
    /// first one is the default.
    pub(crate) fn write_ready_file(&self, endpoint: &str, project: Option<&Path>) -> Result<PathBuf, Failure> {
        let region = |name: &Region| format!("\"{name}\":{}", self.ready["regions"][name.as_str()]);
        let regions: Vec<String> = self.address.regions()?.iter().map(region).collect();
        // Only a cluster that has loaded CloudFormation templates reports `stacks`.
        let stacks = self.ready.get("stacks").map(|stacks| format!(",\"stacks\":{stacks}"));
        let inputs = self.ready["inputs"].as_array().cloned().unwrap_or_default();
        let project = project.map(|file| format!(",\"project\":{}", Value::from(file.to_string_lossy())));
        let text = format!(
            "{{\"endpoint\":\"{endpoint}\",\"seeded\":{},\"regions\":{{{}}},\"inputs\":{}{}{}}}\n",
            self.has_seed_files,
            regions.join(","),
            Value::from(inputs),
            stacks.unwrap_or_default(),
            project.unwrap_or_default()
        );

        let path = self.address.data_dir.join("explore.json");
        std::fs::write(&path, text)?;
        Ok(path)
    }

    /// Stops the cluster, which removes its data.
    pub(crate) async fn stop(mut self) {
        drop(self.child.stdin.take());
        if timeout(STOP_TIMEOUT, self.child.wait()).await.is_err() {
            // Killing fails if the process has just exited.
            let _ = self.child.kill().await;
        }
    }
}
