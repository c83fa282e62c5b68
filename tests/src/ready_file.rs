//! The ready file, which a cluster writes once it has started. It lists the addresses of the endpoint and all nodes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use keyrum_node::ports::PortAllocator;
use serde::Deserialize;

use crate::wait;

/// The contents of a ready file.
#[derive(Debug, Clone, Deserialize)]
pub struct ReadyFile {
    /// The URL of the endpoint that serves all Regions.
    pub endpoint: String,
    /// The Regions, by name.
    pub regions: BTreeMap<String, RegionNodes>,
    /// The stacks of the loaded templates.
    #[serde(default)]
    pub stacks: Vec<serde_json::Value>,
}

/// A Region's nodes.
#[derive(Debug, Clone, Deserialize)]
pub struct RegionNodes {
    /// The nodes, ordered by ID.
    pub nodes: Vec<Node>,
}

/// One node in a ready file.
#[derive(Debug, Clone, Deserialize)]
pub struct Node {
    /// The node's ID.
    pub id: u64,
    /// The URL for KMS requests.
    pub api: String,
    /// The `HOST:PORT` that other nodes connect to.
    pub peer: String,
    /// The URL of the admin API.
    pub admin: String,
    /// The node's data directory.
    pub data: PathBuf,
    /// The node's process ID, or 0 if it has no process.
    pub pid: u32,
}

impl ReadyFile {
    /// Returns every node of every Region.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.regions.values().flat_map(|region| &region.nodes)
    }

    /// Reserves the ports of a stopped cluster for its standalone nodes, until the result is dropped. Only a supervisor
    /// reserves ports, so without this, another test's cluster can take those of a node that is not running.
    pub async fn reserve_ports(&self) -> PortAllocator {
        let mut ports = PortAllocator::default();
        for node in self.nodes() {
            let address = node.peer.parse().expect("a local node has an IP address");
            wait::until_true("another cluster to release the ports", wait::LONG, async || ports.try_reuse(address))
                .await;
        }
        ports
    }

    /// Returns the cluster's data directory.
    pub fn data(&self) -> PathBuf {
        let node = self.nodes().next().expect("a cluster has a node");
        // A node's directory is <data>/<region>/node-<id>.
        node.data.ancestors().nth(2).expect("a node's directory is in the data directory").to_owned()
    }
}
