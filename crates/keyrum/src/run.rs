//! Saying where a running cluster is: in the ready file, in the data folder and on the screen.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use keyrum_node::data::{self, DataFolder};
use keyrum_node::{files, output};
use keyrum_peers::NodeName;
use keyrum_server::Protected;
use keyrum_server::console::PATH as CONSOLE_PATH;
use keyrum_types::{NodeId, Region};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use sd_notify::NotifyState;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

use crate::Failure;
use crate::exposed::network;

/// Where a running cluster and its nodes are.
#[derive(Debug, Serialize)]
pub(crate) struct Whereabouts {
    /// URL of the endpoint for all Regions.
    pub(crate) endpoint: String,
    /// In the topology's order.
    #[serde(serialize_with = "as_map")]
    pub(crate) regions: Vec<(Region, Nodes)>,
}

/// A Region's nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Nodes {
    pub(crate) nodes: Vec<Node>,
}

/// One node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    /// URL for KMS calls.
    pub(crate) api: String,
    /// `HOST:PORT` for its peers.
    pub(crate) peer: String,
    /// URL for operators; the token is in `admin.token` in `data`.
    pub(crate) admin: String,
    /// Its own folder.
    pub(crate) data: PathBuf,
    /// Its process; 0 while it has none.
    pub(crate) pid: u32,
    /// How operators reach it in a cluster of several machines.
    #[serde(skip)]
    pub(crate) protected: Option<Protected>,
}

/// What `run.json` holds: enough for other commands to find the cluster. It names secrets' files,
/// never secrets.
#[derive(Debug, Deserialize)]
pub(crate) struct RunFile {
    /// The process that was started by hand.
    pub(crate) pid: u32,
    /// Where it takes requests about its nodes; `None` if it could not make the socket.
    pub(crate) control: Option<PathBuf>,
    /// By name.
    pub(crate) regions: BTreeMap<Region, Nodes>,
}

fn as_map<S: Serializer>(regions: &[(Region, Nodes)], to: S) -> Result<S::Ok, S::Error> {
    let mut map = to.serialize_map(Some(regions.len()))?;
    for (name, nodes) in regions {
        map.serialize_entry(name, nodes)?;
    }
    map.end()
}

impl Whereabouts {
    /// Collects it; `pid` gives a node's process, `scheme` is that of URLs of the API.
    pub(crate) fn of(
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
    pub(crate) fn write_ready_file(&self, file: &Path) -> io::Result<()> {
        let mut line = serde_json::to_vec(self)?;
        line.push(b'\n');
        files::replace(file, &line).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!(
                    "--ready-file {} cannot be written: {error}; name another file",
                    file.display()
                ),
            )
        })
    }

    /// Writes the data folder's `run.json`.
    pub(crate) fn write_run_file(&self, file: &Path, control: Option<&Path>) -> io::Result<()> {
        #[derive(Serialize)]
        struct Run<'a> {
            pid: u32,
            control: Option<&'a Path>,
            #[serde(flatten)]
            whereabouts: &'a Whereabouts,
        }
        let run = Run {
            pid: std::process::id(),
            control,
            whereabouts: self,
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
    pub(crate) fn first_region(&self) -> &str {
        let first = self.regions.first();
        first.expect("a cluster has a Region").0.as_str()
    }

    /// Greets whoever started the cluster: where it is, how to point a client at it, and three
    /// commands to try. systemd hears that what needs the service may start.
    pub(crate) fn greet(
        &self,
        folder: &DataFolder,
        listeners: &[SocketAddr],
        ephemeral: bool,
        console: bool,
    ) {
        if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
            tracing::warn!(%error, "systemd cannot be told that the cluster is ready");
        }
        let first = self.first_region();
        let ready = match io::stdout().is_terminal() {
            true => "\x1b[1mkeyrum is ready\x1b[0m",
            false => "keyrum is ready",
        };
        let endpoint = &self.endpoint;
        let kept = if ephemeral {
            ", removed at the end"
        } else {
            ""
        };
        let console = match console {
            true => format!("\n  console  {endpoint}{CONSOLE_PATH}"),
            false => String::new(),
        };
        let open = network::describe(listeners);
        let open = open.map_or_else(String::new, |open| format!("\n  bound to {open}"));
        let text = format!(
            "\
: {held}
  endpoint {endpoint}   data {data}{kept}{open}{console}

Point AWS clients at it:

  export AWS_ENDPOINT_URL_KMS={endpoint} AWS_ENDPOINT_URL_STS={endpoint}
  export AWS_REGION={first} AWS_DEFAULT_REGION={first}
  export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test

and try:

  aws kms create-key --description 'my first key'
  aws kms create-alias --alias-name alias/first --target-key-id KEY_ID
  aws kms generate-data-key --key-id alias/first --key-spec AES_256

Ctrl-C stops it.
",
            held = folder.record().describe_now(),
            data = folder.root().display(),
        );
        output::say_styled(ready, &text);
    }
}

/// Removes a ready file: scripts take one that is there for a cluster that is. What another start
/// left behind, killed or not, says nothing about this one.
pub(crate) fn remove_ready_file(file: Option<&Path>) -> io::Result<()> {
    let Some(file) = file else { return Ok(()) };
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io::Error::new(
            error.kind(),
            format!(
                "--ready-file {} is there and cannot be removed: {error}; name another file",
                file.display()
            ),
        )),
        _ => Ok(()),
    }
}

/// Ends a command that did what it could in each of several Regions: what failed is said of each.
pub(crate) fn conclude(failed: Vec<Failure>) -> Result<(), Failure> {
    let texts: Vec<_> = failed.iter().map(ToString::to_string).collect();
    match texts.is_empty() {
        true => Ok(()),
        false => Err(texts.join("\nkeyrum: ").into()),
    }
}

/// Why no running cluster was found.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotRunning {
    /// There is nothing to find it by.
    #[error("no cluster runs on the data folder {}: start one with `keyrum cluster up` or `keyrum dev`, or name its folder with --data", folder.display())]
    NoRunFile {
        /// Which folder.
        folder: PathBuf,
    },
    /// It ended without removing what it is found by.
    #[error("no cluster runs on the data folder {}: process {pid} ended without stopping it in order; start it again with `keyrum cluster up` or `keyrum dev`", folder.display())]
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
    pub(crate) fn is_one_process(&self) -> bool {
        let mut nodes = self.regions.values().flat_map(|region| &region.nodes);
        nodes.all(|node| node.pid == self.pid)
    }

    /// Whether there is a process of the id it names; that may be another one by now.
    fn is_alive(&self) -> bool {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        pid.is_some_and(|pid| test_kill_process(pid) != Err(Errno::SRCH))
    }

    /// Reads the data folder's `run.json`.
    pub(crate) fn find(folder: &Path) -> Result<Self, NotRunning> {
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
        let whereabouts = Whereabouts {
            endpoint: "http://127.0.0.1:4599".to_owned(),
            regions: vec![region("us-east-1"), region("eu-west-1")],
        };
        whereabouts.write_ready_file(&file).unwrap();
        let one = r#"{"nodes":[{"id":1,"api":"http://127.0.0.1:1","peer":"127.0.0.1:2","admin":"http://127.0.0.1:3","data":"d","pid":7}]}"#;
        assert_eq!(
            std::fs::read_to_string(&file).unwrap(),
            format!(
                "{{\"endpoint\":\"http://127.0.0.1:4599\",\"regions\":{{\"us-east-1\":{one},\"eu-west-1\":{one}}}}}\n"
            )
        );
        let run = folder.path().join("run.json");
        whereabouts.write_run_file(&run, None).unwrap();
        let found = RunFile::find(folder.path()).unwrap();
        assert_eq!((found.pid, found.regions.len()), (std::process::id(), 2));
    }
}
