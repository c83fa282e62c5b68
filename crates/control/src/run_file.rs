//! The files that locate a running cluster: `run.json` in its data directory, and the ready file.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use keyrum_node::data::{self, DataFolder};
use keyrum_node::files;
use keyrum_peers::NodeName;
use keyrum_server::Protected;
use keyrum_types::{NodeId, Region};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Where a running cluster and its nodes are.
#[derive(Debug, Serialize)]
pub struct Addresses {
    /// URL of the endpoint for all Regions.
    pub endpoint: String,
    /// In the topology's order.
    #[serde(serialize_with = "as_map")]
    pub regions: Vec<(Region, Nodes)>,
}

/// A Region's nodes.
#[derive(Debug, Serialize, Deserialize)]
pub struct Nodes {
    /// In the order in which they joined.
    pub nodes: Vec<Node>,
}

/// One node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Node {
    /// Its id within its Region.
    pub id: NodeId,
    /// URL for KMS calls.
    pub api: String,
    /// `HOST:PORT` for its peers.
    pub peer: String,
    /// URL for operators; the token is in `admin.token` in `data`.
    pub admin: String,
    /// Its own folder.
    pub data: PathBuf,
    /// Its process; 0 while it has none.
    pub pid: u32,
    /// How operators reach it in a cluster of several machines.
    #[serde(skip)]
    pub protected: Option<Protected>,
}

impl Node {
    /// Returns the node's name, given its Region.
    pub fn name(&self, region: &Region) -> NodeName {
        NodeName {
            region: region.clone(),
            id: self.id,
        }
    }
}

/// What `run.json` holds: enough for other commands to find the cluster. It names secrets' files,
/// never secrets.
#[derive(Debug, Deserialize)]
pub struct RunFile {
    /// The process that was started by hand.
    pub pid: u32,
    /// Where it takes requests about its nodes; `None` if it could not make the socket.
    pub control: Option<PathBuf>,
    /// The URL of its endpoint.
    pub endpoint: String,
    /// The working directory of that process.
    pub started_in: Option<String>,
    /// In the order of the topology.
    #[serde(deserialize_with = "from_map")]
    pub regions: Vec<(Region, Nodes)>,
}

fn as_map<S: Serializer>(regions: &[(Region, Nodes)], to: S) -> Result<S::Ok, S::Error> {
    let mut map = to.serialize_map(Some(regions.len()))?;
    for (name, nodes) in regions {
        map.serialize_entry(name, nodes)?;
    }
    map.end()
}

fn from_map<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<(Region, Nodes)>, D::Error> {
    struct InOrder;

    impl<'de> Visitor<'de> for InOrder {
        type Value = Vec<(Region, Nodes)>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a map of Regions")
        }

        fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
            std::iter::from_fn(|| map.next_entry().transpose()).collect()
        }
    }
    from.deserialize_map(InOrder)
}

impl Addresses {
    /// Collects it; `pid` gives a node's process, `scheme` is that of URLs of the API.
    pub fn of(
        folder: &DataFolder,
        endpoint: String,
        scheme: &str,
        pid: impl Fn(&NodeName) -> Option<u32>,
    ) -> Self {
        let regions = folder.record().regions.iter().map(|region| {
            let nodes = region.nodes.iter().map(|node| {
                let name = NodeName {
                    region: region.name.clone(),
                    id: node.id,
                };
                Node {
                    id: node.id,
                    api: format!("{scheme}://{}", node.api_at()),
                    peer: node.peer_at(),
                    admin: format!("http://{}", node.admin_at()),
                    data: folder.node_folder(&name),
                    pid: pid(&name).unwrap_or(0),
                    protected: None,
                }
            });
            (
                region.name.clone(),
                Nodes {
                    nodes: nodes.collect(),
                },
            )
        });
        Self {
            regions: regions.collect(),
            endpoint,
        }
    }

    /// Writes the ready file: one line of JSON, whole from the first moment it can be seen.
    pub fn write_ready_file(&self, file: &Path) -> io::Result<()> {
        let mut line = serde_json::to_vec(self)?;
        line.push(b'\n');
        files::replace(file, &line).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!(
                    "--ready-file {} cannot be written: {error}; choose another file",
                    file.display()
                ),
            )
        })
    }

    /// Writes the data folder's `run.json`.
    pub fn write_run_file(&self, file: &Path, control: Option<&Path>) -> io::Result<()> {
        #[derive(Serialize)]
        struct Run<'a> {
            pid: u32,
            control: Option<&'a Path>,
            started_in: Option<String>,
            #[serde(flatten)]
            addresses: &'a Addresses,
        }
        let here = std::env::current_dir().ok();
        let run = Run {
            pid: std::process::id(),
            control,
            started_in: here.map(|here| here.to_string_lossy().into_owned()),
            addresses: self,
        };
        let mut text = serde_json::to_vec_pretty(&run)?;
        text.push(b'\n');
        files::replace(file, &text).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("{} cannot be written: {error}", file.display()),
            )
        })
    }

    /// The Region that takes unsigned requests.
    pub fn first_region(&self) -> &str {
        let first = self.regions.first();
        first.expect("a cluster has a Region").0.as_str()
    }
}

/// Removes a ready file: scripts take one that is there for a cluster that is. What another start
/// left behind, killed or not, says nothing about this one.
pub fn remove_ready_file(file: Option<&Path>) -> io::Result<()> {
    let Some(file) = file else { return Ok(()) };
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

/// Why no running cluster was found.
#[derive(Debug, thiserror::Error)]
pub enum NotRunning {
    /// There is nothing to find it by.
    #[error("no cluster is running on the data directory {}. If a cluster is running on another data directory, pass \
             that directory with --data or set KEYRUM_DATA. Otherwise, start a cluster with `keyrum cluster up` or \
             `keyrum dev`", folder.display())]
    NoRunFile {
        /// Which folder.
        folder: PathBuf,
    },
    /// It ended without removing what it is found by.
    #[error("no cluster is running on the data directory {}: process {pid} exited without a graceful shutdown; \
             start the cluster again with `keyrum cluster up` or `keyrum dev`", folder.display())]
    Ended {
        /// Which folder.
        folder: PathBuf,
        /// The process that ran it.
        pid: u32,
    },
    /// What there is cannot be used.
    #[error("{}: {cause}", file.display())]
    Unreadable {
        /// Which file.
        file: PathBuf,
        /// Why not.
        cause: io::Error,
    },
}

impl RunFile {
    /// Whether all nodes share one process.
    pub fn is_one_process(&self) -> bool {
        let mut nodes = self.regions.iter().flat_map(|(_, region)| &region.nodes);
        nodes.all(|node| node.pid == self.pid)
    }

    /// Whether there is a process of the id it names; that may be another one by now.
    fn is_alive(&self) -> bool {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        pid.is_some_and(|pid| test_kill_process(pid) != Err(Errno::SRCH))
    }

    /// Reads the data folder's `run.json`.
    pub fn find(folder: &Path) -> Result<Self, NotRunning> {
        let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
        let file = folder.join("run.json");
        match std::fs::read(&file) {
            Ok(text) => {
                let run: Self =
                    serde_json::from_slice(&text).map_err(|error| NotRunning::Unreadable {
                        file,
                        cause: error.into(),
                    })?;
                // A process of another container cannot be seen, but holds the folder.
                if !run.is_alive() && !data::is_held(&folder) {
                    let pid = run.pid;
                    return Err(NotRunning::Ended { folder, pid });
                }
                Ok(run)
            }
            Err(cause)
                if matches!(
                    cause.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                Err(NotRunning::NoRunFile { folder })
            }
            Err(cause) => Err(NotRunning::Unreadable { file, cause }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a ready file that is not the one line scripts wait for, or that loses the order of
    /// Regions.
    #[test]
    fn the_ready_file_is_one_line_of_json() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("ready.json");
        let node = Node {
            id: 1,
            api: "http://127.0.0.1:1".to_owned(),
            peer: "127.0.0.1:2".to_owned(),
            admin: "http://127.0.0.1:3".to_owned(),
            data: PathBuf::from("d"),
            pid: 7,
            protected: None,
        };
        let region = |name: &str| {
            (
                name.parse().unwrap(),
                Nodes {
                    nodes: vec![node.clone()],
                },
            )
        };
        let addresses = Addresses {
            endpoint: "http://127.0.0.1:4599".to_owned(),
            regions: vec![region("us-east-1"), region("eu-west-1")],
        };
        addresses.write_ready_file(&file).unwrap();
        let one = r#"{"nodes":[{"id":1,"api":"http://127.0.0.1:1","peer":"127.0.0.1:2","admin":"http://127.0.0.1:3","data":"d","pid":7}]}"#;
        assert_eq!(
            std::fs::read_to_string(&file).unwrap(),
            format!(
                "{{\"endpoint\":\"http://127.0.0.1:4599\",\"regions\":{{\"us-east-1\":{one},\"eu-west-1\":{one}}}}}\n"
            )
        );
        let run = folder.path().join("run.json");
        addresses.write_run_file(&run, None).unwrap();
        let found = RunFile::find(folder.path()).unwrap();
        assert_eq!((found.pid, found.regions.len()), (std::process::id(), 2));
    }
}
