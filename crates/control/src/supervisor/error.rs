//! The errors of the supervisor, which runs a cluster's nodes on one machine, and of membership changes. Also holds the
//! limits that their messages mention.

use std::path::PathBuf;
use std::time::Duration;

use keyrum_consensus::Voters;
use keyrum_node::data::DataError;
use keyrum_peers::NodeName;
use keyrum_store::StoreError;
use keyrum_types::{NodeId, Region};

use crate::Failure;
use crate::admin_client::AdminError;
use crate::host::ProcessState;

/// How long a node may take from its start to its first response.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The maximum total size of a cluster's test snapshots, in bytes.
pub(super) const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// Formats node IDs as a comma-separated list of `REGION/ID`.
fn format_nodes(region: &Region, ids: &[NodeId]) -> String {
    let names: Vec<_> = ids.iter().map(|id| format!("{region}/{id}")).collect();
    names.join(", ")
}

/// The reason why a Region has no leader that can commit, although some of its nodes respond.
#[derive(Debug, thiserror::Error)]
pub enum Leaderless {
    #[error(
        "{region} has no quorum, because {} of its {} voters do not respond; start \
         {} first (under `keyrum cluster up`, use `keyrum cluster restart` or `keyrum cluster resume`)",
        down.len(),
        voters.all().len(),
        format_nodes(region, down)
    )]
    NoQuorum { region: Region, voters: Voters, down: Vec<NodeId> },
    #[error("{region} has no leader; check the nodes with `keyrum cluster status`")]
    NoLeader { region: Region },
}

/// The reason why the cluster did not start, or why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum SupervisorError {
    #[error(
        "nothing was added: Keyrum has {} files open and may open {}, which leaves too few for more nodes and their \
         clients; raise the hard limit on open files (`ulimit -Hn`, or `--ulimit nofile` for a container) and restart \
         Keyrum, or run fewer nodes (`--nodes 1`) or Regions", .0.open, .0.limit
    )]
    TooFewDescriptors(keyrum_runtime::descriptors::Shortage),
    #[error("the data directory {} was emptied, moved or replaced. Keyrum keeps running while a node runs or is \
         paused; put the directory back, or press Ctrl-C twice", .0.display())]
    DirectoryLost(std::path::PathBuf),
    #[error(
        "stopped, because the cluster's Raft logs are no longer in {}, and every node has stopped. Start Keyrum again \
         where the data is now, or on an empty directory for a new cluster", .0.display()
    )]
    ClusterLost(std::path::PathBuf),
    #[error("{node} could not be started: {error}")]
    StartFailed { node: NodeName, error: Failure },
    #[error(
        "nothing was stopped: this cluster was started with `keyrum dev -- COMMAND`, and stops when that command exits"
    )]
    RunsProgram,
    #[error(
        "nothing was copied: a cluster that runs in one process (`keyrum dev`) cannot be copied while it is \
         running; stop it with `keyrum cluster stop`, then run this command again"
    )]
    CopyInProcess,
    #[error(
        "nothing was changed: under `keyrum lab run`, your application cannot stop the cluster, reset it or add a \
         Region, because the lab checks one continuous history of the scenario's Regions"
    )]
    LabAttached,
    #[error(
        "nothing was changed: only a test cluster has reset and snapshots; use `keyrum dev`, or set `test_clock = true` in \
         the topology file"
    )]
    NotATestCluster,
    #[error(
        "no snapshot was taken: {node} is down or has an injected fault, which a snapshot cannot preserve; clear all \
         faults first (`keyrum fault heal`)"
    )]
    SnapshotWithFault { node: NodeName },
    #[error(
        "no snapshot was taken: the cluster's snapshots would exceed {} MiB of memory; discard older snapshots",
        SNAPSHOT_BYTES_MAX >> 20
    )]
    SnapshotsTooLarge,
    #[error("{}", crate::supervisor::protocol::NO_SUCH_SNAPSHOT)]
    NoSuchSnapshot,
    #[error("nothing was changed: nodes were added or removed after this snapshot; take a new snapshot")]
    SnapshotOfOtherNodes,
    #[error(
        "nothing was changed: a reset or restore is unfinished, because the disk is full; free some space, and it \
         finishes automatically"
    )]
    ResetAwaitsSpace,
    #[error("no snapshot was taken: {0}; the nodes restart automatically once their disk has free space")]
    SnapshotFailed(Failure),
    #[error("the reset failed: {0}")]
    Reset(Failure),
    #[error("the endpoint that clients use does not respond: {0}")]
    Forward(std::io::Error),
    #[error(
        "nothing was changed: `keyrum lab run --hosts` does not support adding or removing nodes or Regions; run \
         the experiment without --hosts"
    )]
    MembershipFixed,
    #[error("{region} cannot elect a leader, because {exited} of its {nodes} nodes exited; see the `output` file in \
             each node's directory under {} for the cause", dir.display())]
    TooManyExited { region: Region, exited: usize, nodes: usize, dir: PathBuf },
    #[error("there is no node {node}; the cluster has {existing}")]
    NoSuchNode { node: String, existing: String },
    #[error("node {node} is {condition}")]
    UnexpectedProcessState { node: NodeName, condition: ProcessState },
    #[error("node {node} is {condition}; start it first with `keyrum cluster restart {node}`")]
    NodeDown { node: NodeName, condition: ProcessState },
    #[error(
        "nothing was corrupted: node {node} is {condition}, and could overwrite the corruption; kill it first with \
         `keyrum fault kill {node}`"
    )]
    NodeStillUp { node: NodeName, condition: ProcessState },
    #[error("nothing was corrupted on {node}: {error}")]
    CorruptionFailed { node: NodeName, error: StoreError },
    #[error("node {node}: {error}")]
    PowerLossFailed { node: NodeName, error: std::io::Error },
    #[error("node {node} exited ({status}){message}")]
    Exited { node: NodeName, status: String, message: String },
    #[error("node {node} did not respond within {} s of starting; see {}", START_TIMEOUT.as_secs(), output.display())]
    StartTimedOut { node: NodeName, output: PathBuf },
    #[error("no node of {region} responds; check the nodes with `keyrum cluster status`")]
    NoNodeResponds { region: Region },
    #[error("nothing was changed: {0}")]
    Leaderless(Leaderless),
    #[error(
        "nothing was changed: {region} has no quorum, because the data of {missing} of its {voters} voters is missing. \
         Move the data back if it was moved. Otherwise, stop the cluster, and run `keyrum cluster force-quorum` for a \
         node that still has its data, or restore all Regions from a backup"
    )]
    QuorumDataMissing { region: Region, missing: usize, voters: usize },
    #[error("nothing was changed: without {node}, {region} would have no quorum, because {} would be needed but {} \
             not respond; start the unreachable nodes first (under `keyrum cluster up`, use `keyrum cluster \
             restart` or `keyrum cluster resume`)", format_nodes(region, down), if down.len() == 1 { "does" } else { "do" })]
    WouldLoseQuorum { region: Region, node: NodeName, down: Vec<NodeId> },
    #[error("nothing was changed: {region} has no quorum, because {causes}")]
    Partitioned { region: Region, causes: String },
    #[error("nothing was changed: without {node}, {region} would have no quorum, because {causes}")]
    WouldBePartitioned { region: Region, node: NodeName, causes: String },
    #[error(
        "{node} was not made a voter, because the quorum would need it and its leader does not reach it in time; check \
         its `peer` port, or raise `election_timeout` above the round-trip time"
    )]
    LearnerUnreachable { node: NodeName },
    #[error("{node} was not made a voter, because its Region has lost its quorum; check `keyrum cluster status`")]
    QuorumLostWhileJoining { node: NodeName },
    #[error(
        "nothing was changed: {node} is the only ready node of its Region; repair another first, as `keyrum cluster \
         status` explains"
    )]
    LastReadyNode { node: NodeName },
    #[error("{}", crate::supervisor::protocol::BUSY)]
    Busy,
    #[error("{0:?} is not a valid Region name; use a name such as ap-south-1")]
    InvalidRegionName(String),
    #[error("{region} did not elect a leader within {} s of starting, so the new Region was removed again",
        START_TIMEOUT.as_secs())]
    BootstrapTimedOut { region: Region },
    #[error(
        "{cause}. Removing the partly added Region {region} also failed ({removal}); run the command again to \
         finish adding it"
    )]
    RegionRollbackFailed { region: Region, cause: Box<SupervisorError>, removal: Box<SupervisorError> },
    #[error("{node} is the last node of its Region, and cannot be removed; stop the cluster instead")]
    LastNode { node: NodeName },
    #[error(
        "nothing was changed: {node} is already a voter in its Region's Raft group; choose an ID that has never \
         been used"
    )]
    AlreadyVoter { node: NodeName },
    #[error(
        "{cause}. {node} is only partly added; run `keyrum cluster add {node}` to finish adding it, or `keyrum \
         cluster remove {node}` to remove it"
    )]
    PartlyAdded { node: NodeName, cause: Box<SupervisorError> },
    #[error("nothing was stopped: {message}. To proceed anyway, {override_hint}")]
    KeysOnlyInMemory { message: String, override_hint: &'static str },
    #[error("nothing was stopped, because {node} would fail to start again: {error}")]
    WouldNotStart { node: NodeName, error: String },
    #[error(
        "nothing was changed: {node} has left its Region's Raft group, and node IDs cannot be reused; run `keyrum \
         cluster remove {node}`, and add a node with a new ID"
    )]
    HasLeft { node: NodeName },
    #[error("nothing was copied: {node} could not be paused ({error}); check the node with `keyrum cluster status`")]
    PauseFailed { node: NodeName, error: std::io::Error },
    #[error(
        "{cause}. The attempt to remove {node} from its Raft group also failed ({removal}); run `keyrum cluster \
         remove {node}` when the Region has a quorum"
    )]
    NodeRollbackFailed { node: NodeName, cause: Box<SupervisorError>, removal: Box<SupervisorError> },
    #[error("{0}. The membership change may still take effect; check `keyrum cluster status`")]
    ChangeUnconfirmed(AdminError),
    #[error("nothing was changed: {0}")]
    Lock(#[from] crate::ControlError),
    #[error("nothing was changed: the command was interrupted while it waited for another one")]
    Abandoned,
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error(transparent)]
    Data(#[from] DataError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}
