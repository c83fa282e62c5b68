//! The contents of a ready file, the JSON file in which a cluster publishes its addresses once it accepts requests.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::Error;

/// The addresses of the cluster's endpoint and nodes.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Facts {
    /// The endpoint URL, which serves all Regions.
    pub endpoint: String,
    /// Each Region's nodes, by Region name.
    pub regions: BTreeMap<String, Nodes>,
    /// The project file, if the cluster has one.
    pub project: Option<PathBuf>,
    /// Whether the explorer's cluster has seed files.
    pub(crate) seeded: Option<bool>,
    /// The CloudFormation stacks that the cluster has loaded.
    #[serde(default)]
    pub stacks: Vec<Stack>,
}

impl Facts {
    /// Reads a ready file.
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let facts = fs::read(path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        facts.map_err(|error| Error(format!("{}: {error}", path.display())))
    }
}

/// A Region's nodes.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Nodes {
    /// The nodes, sorted by ID.
    pub nodes: Vec<Node>,
}

/// One node's ID, addresses, data directory and process ID.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Node {
    /// The node's ID within its Region.
    pub id: u64,
    /// The URL of the node's own KMS and STS API.
    pub api: String,
    /// The `HOST:PORT` address that other nodes connect to.
    pub peer: String,
    /// The URL of the node's admin API. Its token is in the file `admin.token` in the `data` directory.
    pub admin: String,
    /// The node's data directory.
    pub data: PathBuf,
    /// The ID of the process that runs the node.
    pub pid: u32,
}

/// A CloudFormation stack. [`Cluster::arn`](crate::Cluster::arn) looks up its resources.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Stack {
    /// The stack's name.
    pub name: String,
    /// The stack's Region.
    pub region: String,
    /// The outputs whose values Keyrum knows.
    pub outputs: BTreeMap<String, String>,
}
