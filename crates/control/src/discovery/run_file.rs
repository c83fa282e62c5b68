//! Reads and writes the two files that locate a running cluster.
//!
//! The supervisor (the `keyrum dev` or `keyrum cluster up` process) writes `run.json` to the data directory, where
//! other `keyrum` commands read it. The *ready file* (`--ready-file`) is for the user's scripts: it appears once the
//! cluster is ready, and is removed when the cluster stops.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{fmt, io};

use keyrum_endpoint::MutualTls;
use keyrum_failover::Gap;
use keyrum_node::data::{self, DataDir, FileId};
use keyrum_node::deployment::ClientCondition;
use keyrum_node::files;
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_types::{NodeId, Region};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ControlError;

/// Identifies this process in its run file and at its endpoint. A process ID would repeat across containers.
pub(crate) static RUN_ID: LazyLock<String> = LazyLock::new(|| {
    let mut bytes = [0; 16];
    World::real().entropy.fill(&mut bytes);
    format!("{:032x}", u128::from_le_bytes(bytes))
});

/// The addresses of a running cluster and its nodes. This is the content of the ready file.
#[derive(Debug, Serialize)]
pub struct ClusterAddresses {
    /// The URL of the endpoint, which serves all Regions.
    pub endpoint: String,
    /// Each Region's nodes, in the topology's order.
    #[serde(serialize_with = "as_map")]
    pub regions: Vec<(Region, RegionAddresses)>,
}

/// The addresses of a Region's nodes.
#[derive(Debug, Serialize, Deserialize)]
pub struct RegionAddresses {
    /// The nodes, in the order in which they joined.
    pub nodes: Vec<NodeAddresses>,
}

/// The addresses, directory and process of one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeAddresses {
    /// The node's ID within its Region.
    pub id: NodeId,
    /// The URL of the node's KMS API.
    pub api: String,
    /// The address at which the node listens for its peers, as `HOST:PORT`.
    pub peer: String,
    /// The URL of the node's admin API. Its token is in the file `admin.token` in `data`.
    pub admin: String,
    /// The node's own directory.
    pub data: PathBuf,
    /// The node's process ID, or 0 while it has no process.
    pub pid: u32,
    /// The mutual TLS credentials with which operators connect to the node in a multi-host cluster.
    #[serde(skip)]
    pub mutual_tls: Option<MutualTls>,
}

impl NodeAddresses {
    /// Returns the node's name, given its Region.
    pub fn name(&self, region: &Region) -> NodeName {
        NodeName { region: region.clone(), id: self.id }
    }
}

/// The content of `run.json`, from which other commands find the cluster. It holds paths of secret files, but no
/// secrets.
#[derive(Debug, Deserialize)]
pub struct RunFile {
    /// The process ID of the supervisor.
    pub pid: u32,
    /// The random ID that the supervisor's endpoint reports, or `None` before version 1.5.
    pub run_id: Option<String>,
    /// The path of the supervisor's control socket, or `None` if the socket could not be created.
    pub control: Option<PathBuf>,
    /// The URL of the cluster's endpoint.
    pub endpoint: String,
    /// The working directory of the supervisor.
    pub started_in: Option<String>,
    /// Whether other AWS Regions start on first use.
    #[serde(default)]
    pub first_use: bool,
    /// Whether the cluster's data need not last.
    #[serde(default)]
    pub disposable: bool,
    /// Where the endpoint takes its clients to be.
    #[serde(default)]
    pub client_context: Vec<ClientCondition>,
    /// The failover check's gaps for the edits of the cluster's files that its start has not applied.
    #[serde(default)]
    pub gaps: Vec<Gap>,
    /// The project file with which the cluster was started.
    pub project: Option<PathBuf>,
    /// Each Region's nodes, in the topology's order.
    #[serde(deserialize_with = "from_map")]
    pub regions: Vec<(Region, RegionAddresses)>,
}

/// The fields of a [`RunFile`] that the supervisor chooses.
#[derive(Default, Serialize)]
pub(crate) struct RunSettings<'a> {
    pub(crate) control: Option<&'a Path>,
    pub(crate) first_use: bool,
    pub(crate) disposable: bool,
    pub(crate) client_context: &'a [ClientCondition],
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) gaps: Vec<Gap>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) project: Option<String>,
}

/// Serializes the Regions as a JSON object, preserving their order.
fn as_map<S: Serializer>(regions: &[(Region, RegionAddresses)], serializer: S) -> Result<S::Ok, S::Error> {
    let mut map = serializer.serialize_map(Some(regions.len()))?;
    for (name, nodes) in regions {
        map.serialize_entry(name, nodes)?;
    }
    map.end()
}

/// Deserializes a JSON object of Regions, preserving their order.
fn from_map<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<(Region, RegionAddresses)>, D::Error> {
    struct InOrder;

    impl<'de> Visitor<'de> for InOrder {
        type Value = Vec<(Region, RegionAddresses)>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a map of Regions")
        }

        fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
            std::iter::from_fn(|| map.next_entry().transpose()).collect()
        }
    }
    deserializer.deserialize_map(InOrder)
}

impl ClusterAddresses {
    /// Collects the addresses that a data directory records. `pid` returns a node's process ID, and `scheme` is the URL
    /// scheme of the nodes' KMS APIs.
    pub fn from_data_dir(
        data_dir: &DataDir,
        endpoint: String,
        scheme: &str,
        pid: impl Fn(&NodeName) -> Option<u32>,
    ) -> Self {
        let regions = data_dir.manifest().regions.iter().map(|region| {
            let nodes = region.nodes.iter().map(|node| {
                let name = NodeName { region: region.name.clone(), id: node.id };
                NodeAddresses {
                    id: node.id,
                    api: format!("{scheme}://{}", node.api_address()),
                    peer: node.peer_address(),
                    admin: format!("http://{}", node.admin_address()),
                    data: data_dir.node_dir(&name),
                    pid: pid(&name).unwrap_or(0),
                    mutual_tls: None,
                }
            });
            (region.name.clone(), RegionAddresses { nodes: nodes.collect() })
        });
        Self { regions: regions.collect(), endpoint }
    }

    /// Writes the ready file as one line of JSON. The write is atomic, so readers never see a partial file.
    pub fn write_ready_file(
        &self,
        file: &Path,
        stacks: Vec<serde_json::Value>,
        project: Option<&Path>,
        inputs: &[PathBuf],
    ) -> io::Result<()> {
        #[derive(Serialize)]
        struct Ready<'a> {
            #[serde(flatten)]
            addresses: &'a ClusterAddresses,
            #[serde(skip_serializing_if = "Vec::is_empty")]
            stacks: Vec<serde_json::Value>,
            #[serde(skip_serializing_if = "Option::is_none")]
            project: Option<String>,
            inputs: Vec<String>,
        }

        let absolute = |file: &Path| std::path::absolute(file).map(|file| file.display().to_string());
        let inputs =
            project.into_iter().chain(inputs.iter().map(PathBuf::as_path)).map(absolute).collect::<io::Result<_>>()?;
        let project = project.map(|file| file.display().to_string());
        let mut line = serde_json::to_vec(&Ready { addresses: self, stacks, project, inputs })?;
        line.push(b'\n');

        let written = if is_stream(file) {
            // Opening a pipe only for writing would wait for a reader.
            let stream = OpenOptions::new().read(true).write(true).open(file);
            stream.and_then(|mut stream| stream.write_all(&line))
        } else {
            files::replace(file, &line)
        };
        written.map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("--ready-file {} cannot be written: {error}; choose another file", file.display()),
            )
        })
    }

    /// Writes `run.json` atomically.
    pub(crate) fn write_run_file(&self, file: &Path, settings: &RunSettings<'_>) -> io::Result<()> {
        #[derive(Serialize)]
        struct Run<'a> {
            pid: u32,
            run_id: &'a str,
            started_in: Option<String>,
            #[serde(flatten)]
            settings: &'a RunSettings<'a>,
            #[serde(flatten)]
            addresses: &'a ClusterAddresses,
        }

        let working_dir = std::env::current_dir().ok();
        let run = Run {
            pid: std::process::id(),
            run_id: &RUN_ID,
            started_in: working_dir.map(|working_dir| working_dir.to_string_lossy().into_owned()),
            settings,
            addresses: self,
        };

        let mut text = serde_json::to_vec_pretty(&run)?;
        text.push(b'\n');
        files::replace(file, &text)
            .map_err(|error| io::Error::new(error.kind(), format!("{} cannot be written: {error}", file.display())))
    }

    /// Returns the first Region, which serves unsigned requests.
    pub fn first_region(&self) -> &str {
        let first = self.regions.first();
        first.expect("a cluster has at least one Region").0.as_str()
    }
}

/// Returns whether a path is a device or a link to a pipe or socket, such as `/dev/null` or `/dev/stdout`. Other programs
/// need such a path, so the ready file must not replace it.
fn is_stream(file: &Path) -> bool {
    file.metadata().is_ok_and(|metadata| {
        let kind = metadata.file_type();
        kind.is_char_device() || (file.is_symlink() && (kind.is_fifo() || kind.is_socket()))
    })
}

/// Removes the ready file, if it exists. Scripts treat the file as proof that the cluster is ready, so a file from an
/// earlier run must not remain.
pub fn remove_ready_file(file: Option<&Path>) -> io::Result<()> {
    let Some(file) = file.filter(|file| !is_stream(file)) else {
        return Ok(());
    };
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io::Error::new(
            error.kind(),
            format!(
                "--ready-file {} already exists and cannot be removed: {error}; choose another file",
                file.display()
            ),
        )),
        _ => Ok(()),
    }
}

/// The reason why no running cluster was found.
#[derive(Debug, thiserror::Error)]
pub enum NotRunning {
    /// The data directory has no `run.json`.
    #[error("no cluster is running on the data directory {}. Start one with `keyrum dev` or `keyrum cluster up`, \
             or select another with --data, --endpoint or KEYRUM_DATA", data_dir.display())]
    NoRunFile {
        /// The data directory.
        data_dir: PathBuf,
    },
    /// The supervisor exited without removing `run.json`.
    #[error("no cluster is running on the data directory {}: process {pid} exited without a graceful shutdown; \
             start the cluster again with `keyrum cluster up` or `keyrum dev`", data_dir.display())]
    Exited {
        /// The data directory.
        data_dir: PathBuf,
        /// The process ID of the supervisor.
        pid: u32,
    },
    /// `run.json` cannot be read or parsed.
    #[error("{}: {cause}", file.display())]
    Unreadable {
        /// The path of `run.json`.
        file: PathBuf,
        /// The I/O or parse error.
        cause: io::Error,
    },
}

impl From<NotRunning> for ControlError {
    fn from(error: NotRunning) -> Self {
        match error {
            NotRunning::NoRunFile { .. } | NotRunning::Exited { .. } => Self::NotRunning(error.to_string()),
            NotRunning::Unreadable { .. } => Self::Unavailable(error.to_string()),
        }
    }
}

/// Fails if a signal has stopped the supervisor, which would execute a request only when it is continued. This can be
/// detected only on Linux.
pub fn check_not_suspended(pid: u32) -> Result<(), ControlError> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    if status.contains("\nState:\tT") {
        return Err(ControlError::Unavailable(format!(
            "the cluster is suspended, as by Ctrl-Z; continue it with `fg` in its terminal, or with `kill -CONT {pid}`"
        )));
    }
    Ok(())
}

impl RunFile {
    /// Returns whether a signal has stopped the supervisor.
    pub fn is_suspended(&self) -> bool {
        check_not_suspended(self.pid).is_err()
    }

    /// Returns whether all nodes run in the supervisor's process.
    pub fn is_single_process(&self) -> bool {
        let mut nodes = self.regions.iter().flat_map(|(_, region)| &region.nodes);
        nodes.all(|node| node.pid == self.pid)
    }

    /// Returns whether a process with the recorded ID exists. The ID may have been reused by an unrelated process.
    fn is_alive(&self) -> bool {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        pid.is_some_and(|pid| test_kill_process(pid) != Err(Errno::SRCH))
    }

    /// Returns whether the file's paths lead to another cluster's directory, as they do in a copy of that directory.
    fn describes_another_directory(&self, data_dir: &Path) -> bool {
        // A node's directory is REGION/node-ID in the data directory.
        let mut nodes = self.regions.iter().flat_map(|(_, region)| &region.nodes);
        let recorded = nodes.next().and_then(|node| node.data.ancestors().nth(2));
        recorded.is_some_and(|recorded| DataDir::has_manifest(recorded) && FileId::of(recorded) != FileId::of(data_dir))
    }

    /// Reads the `run.json` of a data directory. Fails if the supervisor that wrote it has exited.
    pub fn find(data_dir: &Path) -> Result<Self, NotRunning> {
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let file = data_dir.join("run.json");
        match std::fs::read(&file) {
            Ok(text) => {
                let run: Self = serde_json::from_slice(&text)
                    .map_err(|error| NotRunning::Unreadable { file, cause: error.into() })?;
                // A supervisor in another container has no visible process, but it holds the data directory's lock.
                if !run.is_alive() && !data::is_locked(&data_dir) {
                    let pid = run.pid;
                    return Err(NotRunning::Exited { data_dir, pid });
                }
                if run.describes_another_directory(&data_dir) {
                    return Err(NotRunning::NoRunFile { data_dir });
                }
                Ok(run)
            }
            Err(cause) if matches!(cause.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Err(NotRunning::NoRunFile { data_dir })
            }
            Err(cause) => Err(NotRunning::Unreadable { file, cause }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a ready file that is not the single line that scripts expect, or that loses the order of the Regions.
    #[test]
    fn the_ready_file_is_one_line_of_json() {
        let data_dir = tempfile::tempdir().unwrap();
        let file = data_dir.path().join("ready.json");
        let node = NodeAddresses {
            id: 1,
            api: "http://127.0.0.1:1".to_owned(),
            peer: "127.0.0.1:2".to_owned(),
            admin: "http://127.0.0.1:3".to_owned(),
            data: PathBuf::from("d"),
            pid: 7,
            mutual_tls: None,
        };
        let region = |name: &str| (name.parse().unwrap(), RegionAddresses { nodes: vec![node.clone()] });
        let addresses = ClusterAddresses {
            endpoint: "http://127.0.0.1:4599".to_owned(),
            regions: vec![region("us-east-1"), region("eu-west-1")],
        };
        addresses.write_ready_file(&file, Vec::new(), None, &["/seed.yaml".into()]).unwrap();
        let nodes = r#"{"nodes":[{"id":1,"api":"http://127.0.0.1:1","peer":"127.0.0.1:2","admin":"http://127.0.0.1:3","data":"d","pid":7}]}"#;
        assert_eq!(
            std::fs::read_to_string(&file).unwrap(),
            format!(
                "{{\"endpoint\":\"http://127.0.0.1:4599\",\"regions\":{{\"us-east-1\":{nodes},\"eu-west-1\":{nodes}}},\"inputs\":[\"/seed.yaml\"]}}\n"
            )
        );
        let run = data_dir.path().join("run.json");
        addresses.write_run_file(&run, &RunSettings::default()).unwrap();
        let found = RunFile::find(data_dir.path()).unwrap();
        assert_eq!((found.pid, found.regions.len()), (std::process::id(), 2));
    }
}
