//! The subcommands and arguments of `keyrum test`.

use clap::{Args, Subcommand};
use keyrum_types::Region;

use super::ClusterSelector;

#[derive(Debug, Subcommand)]
pub(crate) enum Test {
    /// Wait until every write has propagated to all nodes and Regions
    ///
    /// This also ends the propagation delay of past writes. It fails during a lag, an outage or a hold of all keys.
    Settle(ClusterSelector),
    /// Deliver one message between Regions that `keyrum fault hold` keeps back
    Step(ClusterSelector),
    /// List the KMS and tagging calls that the endpoint has received since the last reset or restore
    Calls(ListCalls),
    /// Save the state of all Regions in the cluster's memory, and print the snapshot's handle
    Snapshot(ClusterSelector),
    /// Return all Regions to a snapshot, which deletes every later write, and clear all faults
    Restore(RestoreSnapshot),
    /// Delete all keys of a test cluster, and clear all faults
    Reset(ResetCluster),
    /// Free the memory of a snapshot
    Discard(SnapshotHandle),
}

#[derive(Debug, Args)]
pub(crate) struct ListCalls {
    /// List only the calls of this operation, such as GenerateDataKey
    pub(crate) operation: Option<String>,
    /// List only the calls to this Region
    #[arg(long)]
    pub(crate) region: Option<Region>,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotHandle {
    /// Handle that `keyrum test snapshot` printed
    pub(crate) handle: String,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreSnapshot {
    /// Handle that `keyrum test snapshot` printed
    pub(crate) handle: String,
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

#[derive(Debug, Args)]
pub(crate) struct ResetCluster {
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

#[derive(Debug, Args)]
pub(crate) struct Confirmation {
    /// Do not ask for confirmation. The command asks only on a terminal, and only if the cluster runs without
    /// --ephemeral or --disposable
    #[arg(long)]
    pub(crate) yes: bool,
}
