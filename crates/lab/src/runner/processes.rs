//! The cluster of an experiment on processes: `keyrum cluster up` in a process of its own.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use keyrum_control::Failure;
use keyrum_control::faults::FaultInjector;
use keyrum_control::protocol::{Reply, Request};
use keyrum_control::running::RunningCluster;
use keyrum_node::data::DataFolder;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use crate::workload::directory::{Directory, Place};

/// How long a cluster may take until each Region has a leader.
const START_LIMIT: Duration = Duration::from_secs(60);

/// How long it may take to end.
const STOP_LIMIT: Duration = Duration::from_secs(10);

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Why an experiment's cluster does not run.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error("the experiment's cluster exited during startup ({status}): {cause}")]
    Ended {
        status: std::process::ExitStatus,
        cause: String,
    },
    #[error("the experiment's cluster did not start within {} s; see {} for details", START_LIMIT.as_secs(), output.display())]
    Late { output: PathBuf },
}

/// Returns the last message in the output of a `keyrum` process.
pub(super) fn last_message(output: &str) -> String {
    let last = output
        .rsplit_once("keyrum: ")
        .map_or(output, |(_, last)| last);
    last.trim().to_owned()
}

/// Returns the fault holders of an experiment's cluster, with the nodes that it has now.
pub(super) fn injector(data: &Path) -> Result<FaultInjector, Failure> {
    Ok(FaultInjector::new(RunningCluster::supervised(data)?)?)
}

/// Sends a request to the supervisor of an experiment's cluster.
pub(super) async fn request(data: &Path, request: Request) -> Result<Reply, Failure> {
    RunningCluster::supervised(data)?.request(request).await
}

/// Sets a directory to the nodes that a cluster has now. It stays as it is while the cluster's record is being replaced.
pub(super) fn update(directory: &Directory, data: &Path) {
    let Ok(folder) = DataFolder::look(data) else {
        return;
    };
    let mut nodes = BTreeMap::new();
    for record in &folder.record().regions {
        let Some(region) = directory
            .regions
            .iter()
            .position(|name| name == record.name.as_str())
        else {
            continue;
        };
        for node in &record.nodes {
            nodes.insert(
                Place {
                    region,
                    node: node.id,
                },
                node.api_at(),
            );
        }
    }
    directory.set(nodes);
}

/// A running cluster. Dropped, it is killed.
pub(super) struct Cluster {
    child: Child,
    /// Its data folder.
    pub(super) data: PathBuf,
}

impl Cluster {
    /// Starts a cluster of this topology in an empty folder, and waits until each Region has a leader.
    /// With the library, its nodes can lose their power; with hosts, by their networks, they run there.
    pub(super) async fn up(
        folder: &Path,
        topology: &str,
        power_loss: Option<&Path>,
        hosts: &[PathBuf],
    ) -> Result<Self, Failure> {
        let config = folder.join("topology.toml");
        std::fs::write(&config, topology)?;
        let (data, ready) = (folder.join("data"), folder.join("ready.json"));
        let output = folder.join("output");
        let told = std::fs::File::create(&output)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["cluster", "up"]);
        if let Some(library) = power_loss {
            command.arg("--power-loss").arg(library);
        }
        for network in hosts {
            command.arg("--host").arg(network);
        }
        let mut child = command
            .arg("--config")
            .arg(&config)
            .arg("--data")
            .arg(&data)
            .arg("--ready-file")
            .arg(&ready)
            .stdin(Stdio::null())
            .stdout(told.try_clone()?)
            .stderr(told)
            // Ctrl-C is for the experiment, which stops its cluster itself.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let deadline = Instant::now() + START_LIMIT;
        while !ready.exists() {
            if let Some(status) = child.try_wait()? {
                let cause = last_message(&std::fs::read_to_string(&output)?);
                return Err(StartError::Ended { status, cause }.into());
            }
            if Instant::now() > deadline {
                return Err(StartError::Late { output }.into());
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(Self { child, data })
    }

    /// Where its nodes take calls, with Regions in the order given.
    pub(super) fn directory(&self, regions: &[String]) -> Rc<Directory> {
        let directory = Directory::new(regions.to_vec());
        update(&directory, &self.data);
        Rc::new(directory)
    }

    /// Stops it in order.
    pub(super) async fn stop(mut self) -> io::Result<()> {
        let pid = self.child.id().and_then(|pid| i32::try_from(pid).ok());
        if let Some(pid) = pid.and_then(Pid::from_raw) {
            kill_process(pid, Signal::TERM)?;
        }
        if tokio::time::timeout(STOP_LIMIT, self.child.wait())
            .await
            .is_err()
        {
            self.child.kill().await?;
        }
        Ok(())
    }
}
