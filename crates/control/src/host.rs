//! Node hosts, which run nodes as child processes ([`child`]) or as tasks of this process ([`in_process`]). A *host*
//! here is such a runner, not a machine.
//!
//! A host only starts, stops and pauses nodes, and routes the requests of the cluster's API endpoint to them. The
//! supervisor, which manages the cluster, decides when to do so, in the same way for both hosts.

pub mod child;
mod freezer;
pub mod in_process;
mod power_loss;
pub mod proxy;

use std::collections::BTreeMap;
use std::io;
use std::process::ExitStatus;
use std::sync::Arc;

use keyrum_consensus::{NodeStatus, RewindPoint};
use keyrum_crypto::Unlock;
use keyrum_endpoint::LeaderPreference;
use keyrum_node::data::DataDir;
use keyrum_node::topology::Topology;
use keyrum_peers::NodeName;
use keyrum_runtime::BoxFuture;
use keyrum_service::Service;
use keyrum_types::Region;

use crate::Failure;
use crate::admin_client::AdminClient;
pub use crate::process_state::ProcessState;

/// A consistent cut of all Regions, to which running nodes can return.
pub type RewindPoints = BTreeMap<Region, RewindPoint>;

/// Replaces the files that belong to a rewound state, while no node uses them.
pub type ReplaceFiles<'a> = &'a (dyn Fn() -> Result<(), Failure> + Sync);

/// Runs a cluster's nodes, and routes the endpoint's requests to them.
pub trait NodeHost: Send + Sync + 'static {
    /// Returns a node that is not started yet.
    fn create(self: Arc<Self>, data_dir: &DataDir, node: &NodeName) -> Box<dyn HostedNode>;

    /// Updates routing with the Regions and nodes that the data directory records.
    fn update_routes(&self, data_dir: &DataDir);

    /// Returns the preference of a proxy that sends requests to the leaders. The supervisor tells it about faults.
    fn leader_preference(&self) -> Option<&LeaderPreference> {
        None
    }

    /// Waits until the nodes can serve requests, if the host can observe that without polling them. The supervisor
    /// calls this after starting all nodes of a cluster that was completely down.
    fn wait_until_serving(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Makes the initial keys and identities visible immediately, even if the topology sets a propagation delay to
    /// emulate eventual consistency. The default implementation does nothing.
    fn end_propagation_delay(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Makes the endpoint route to every ready node.
    fn open(&self) -> BoxFuture<'_, ()>;

    /// Makes the endpoint reject requests until the next [`open`](Self::open), if the host supports that.
    fn close(&self) {}

    /// Returns the current points of all Regions, or `None` if the host cannot rewind its nodes.
    fn rewind_points(&self) -> BoxFuture<'_, Option<RewindPoints>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns all Regions to earlier points without restarting their nodes. The endpoint must be closed. Returns
    /// `None` if that is not possible, after which the caller must stop all nodes and replace their data.
    fn rewind<'a>(&'a self, _points: &'a RewindPoints, _replace_files: ReplaceFiles<'a>) -> BoxFuture<'a, Option<()>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns the topology and the unlock keys with which a node would start now. This may read files.
    fn startup_config(&self) -> Result<(Topology, Arc<Unlock>), Failure>;

    /// Returns the services of the nodes that run in this process.
    fn local_services(&self) -> Vec<Service> {
        Vec::new()
    }

    /// Returns whether the nodes share this process.
    fn is_in_process(&self) -> bool {
        false
    }

    /// Returns whether nodes and Regions can be neither added nor removed.
    fn has_fixed_nodes(&self) -> bool {
        false
    }
}

/// One node that a [`NodeHost`] runs.
pub trait HostedNode: Send + Sync {
    /// Starts the node, which must be down. The node may not respond yet when this returns.
    fn start(&mut self) -> BoxFuture<'_, Result<(), Failure>>;

    /// Finishes the work that needs a quorum, because all nodes are about to stop.
    fn drain(&mut self, admin: AdminClient) -> BoxFuture<'_, ()>;

    /// Shuts the node down gracefully, if it is up.
    fn stop(&mut self) -> BoxFuture<'_, io::Result<()>>;

    /// Kills the node immediately, as a crash would.
    fn kill(&mut self) -> BoxFuture<'_, io::Result<()>>;

    /// Makes the node hang, with its connections open.
    fn pause(&mut self) -> BoxFuture<'_, io::Result<()>>;

    /// Resumes a paused node.
    fn resume(&self) -> io::Result<()>;

    /// Returns the node's process ID, or `None` while the node is down.
    fn pid(&self) -> Option<u32>;

    /// Returns the exit status if the node's process has exited on its own. Each exit is returned only once.
    fn poll_exit(&mut self) -> Option<ExitStatus> {
        None
    }

    /// Returns the error with which the node exited or failed to start.
    fn last_error(&self) -> Option<String>;

    /// Returns the node's status, if it is available without a request to the node.
    fn status(&self) -> Option<NodeStatus> {
        None
    }

    /// Returns whether the node has stopped serving, although its process runs.
    fn has_failed(&self) -> bool {
        false
    }

    /// Returns the node as a child process, if it is one. Only child processes support emulated power loss.
    fn as_child(&mut self) -> Option<&mut child::ChildNode> {
        None
    }
}
