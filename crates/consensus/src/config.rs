//! What a node needs to know to start, and why it does not, or stops.

use std::collections::BTreeMap;

use keyrum_peers::OtherDomainKey;
use keyrum_store::StoreError;
use keyrum_types::{NodeId, Region};

use crate::timing::Timing;

/// What a node needs to know of its group.
#[derive(Debug, Clone)]
pub struct GroupConfig {
    /// Names the cluster; peers of another are refused. Letters, digits and hyphens.
    pub cluster_id: String,
    /// The group's Region.
    pub region: Region,
    /// This node.
    pub node: NodeId,
    /// Where this node listens for its peers, `HOST:PORT`; port 0 takes a free one.
    pub listen: String,
    /// The peer addresses of the nodes as configured; they win over addresses in the log. Not
    /// needed for nodes that joined later.
    pub peers: BTreeMap<NodeId, String>,
    /// The other Regions of the cluster, with the peer addresses of their nodes as of now; see
    /// [`Group::set_neighbours`].
    pub neighbours: BTreeMap<Region, BTreeMap<NodeId, String>>,
    /// Whether `peers` found the group if it does not exist yet. False for a node that is added.
    pub bootstrap: bool,
    /// A snapshot is taken after this many log entries, or after a quarter as many as there are keys,
    /// whichever is more. At least 1.
    pub snapshot_every: u64,
    /// The heartbeat interval and election timeout.
    pub timing: Timing,
}

/// Why a node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The folder belongs to another node.
    #[error(
        "this data belongs to node {found}, not to {expected}; nothing was changed. Move each node's directory back to \
         its original location. If a node's directory is lost, replace the node with `keyrum cluster remove` and \
         `keyrum cluster add`. If only the cluster ids differ, cluster.json belongs to another cluster"
    )]
    OtherIdentity {
        /// Whose data it is.
        found: String,
        /// Who was to be started.
        expected: String,
    },
    /// The peer address cannot be listened on.
    #[error(
        "cannot listen for peers on {addr} ({source}): stop the process that uses the port, or set another port for \
         the node in the topology file"
    )]
    Listen {
        /// The address.
        addr: String,
        /// What the system said.
        source: std::io::Error,
    },
    /// The Region has another domain key.
    #[error(transparent)]
    OtherDomainKey(OtherDomainKey),
    /// The node has lost a part of what it had.
    #[error("{0}")]
    Lost(String),
    /// The data cannot be used.
    #[error("{0}")]
    Storage(String),
    /// openraft refused.
    #[error("the consensus layer cannot start: {0}")]
    Raft(String),
}

impl From<StoreError> for StartError {
    fn from(error: StoreError) -> Self {
        Self::Storage(error.to_string())
    }
}

/// Why a node stopped by itself.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StopReason(pub String);
