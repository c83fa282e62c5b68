//! The errors of the supervisor.

use std::path::PathBuf;
use std::time::Duration;

use keyrum_node::data::DataError;
use keyrum_peers::NodeName;
use keyrum_store::StoreError;
use keyrum_types::{NodeId, Region};

use crate::Failure;
use crate::admin::AdminError;
use crate::host::Condition;

/// How long a node may take from its start to its first response.
pub(super) const START_LIMIT: Duration = Duration::from_secs(20);

fn names(region: &Region, ids: &[NodeId]) -> String {
    let names: Vec<_> = ids.iter().map(|id| format!("{region}/{id}")).collect();
    names.join(", ")
}

/// Why the cluster did not come up, or a request was not carried out.
#[derive(Debug, thiserror::Error)]
pub(super) enum SupervisorError {
    #[error("{node} could not be started: {error}")]
    NotStarted { node: NodeName, error: Failure },
    #[error(
        "nothing was stopped: this `keyrum dev` runs a command, and stops when that command exits"
    )]
    RunsCommand,
    #[error(
        "nothing was copied: this cluster runs in one process (`keyrum dev`); stop it (`keyrum cluster stop`), and the \
         same command copies it"
    )]
    CopyInProcess,
    #[error(
        "nothing was changed: `keyrum lab run` checks one history of its scenario's Regions, so a program cannot stop \
         or reset the cluster, or add a Region"
    )]
    InLab,
    #[error("the reset failed: {0}")]
    Reset(Failure),
    #[error("the endpoint that clients use does not respond: {0}")]
    Forward(std::io::Error),
    #[error(
        "nothing was changed: each host of `keyrum lab run --hosts` keeps its own nodes; without --hosts nodes and \
         Regions come and go"
    )]
    HostsStay,
    #[error("{region} cannot get a leader: {ended} of its {nodes} nodes ended by themselves; `output` in their folders below {} says why", folder.display())]
    NoQuorum {
        region: Region,
        ended: usize,
        nodes: usize,
        folder: PathBuf,
    },
    #[error("there is no node {node}; the cluster has {have}")]
    NoSuchNode { node: String, have: String },
    #[error("node {node} is {condition}")]
    WrongCondition {
        node: NodeName,
        condition: Condition,
    },
    #[error("node {node} is {condition}: `keyrum cluster restart {node}` first")]
    NoProcess {
        node: NodeName,
        condition: Condition,
    },
    #[error(
        "nothing was damaged: node {node} is {condition}, and would write over it: `keyrum fault kill {node}` first"
    )]
    HasProcess {
        node: NodeName,
        condition: Condition,
    },
    #[error("nothing was damaged at {node}: {error}")]
    Undamaged { node: NodeName, error: StoreError },
    #[error("node {node}: {error}")]
    KeptPower {
        node: NodeName,
        error: std::io::Error,
    },
    #[error("node {node} ended ({status}){words}")]
    Ended {
        node: NodeName,
        status: std::process::ExitStatus,
        words: String,
    },
    #[error("node {node} did not answer within {} s of its start; see {}", START_LIMIT.as_secs(), output.display())]
    Silent { node: NodeName, output: PathBuf },
    #[error("no node of {region} answers")]
    NobodyAnswers { region: Region },
    #[error(
        "nothing was changed: {region} has no quorum, since {silent} of its {voters} voters do not answer; start {} first (`keyrum cluster restart` or `resume`, where `cluster up` runs them)",
        names(region, down)
    )]
    NoMajority {
        region: Region,
        silent: usize,
        voters: usize,
        down: Vec<NodeId>,
    },
    #[error(
        "nothing was changed: the data of {gone} of the {voters} voters of {region} is gone, and no majority is left to change anything. Put it back from where it went, or stop the cluster and start all Regions from a copy"
    )]
    MajorityGone {
        region: Region,
        gone: usize,
        voters: usize,
    },
    #[error("nothing was changed: {region} has no leader; `keyrum cluster status` shows its nodes")]
    NoLeader { region: Region },
    #[error("nothing was changed: without {node}, {region} would have no quorum, since {} would be needed and {} not answer; start what does not answer first (`keyrum cluster restart` or `resume`, where `cluster up` runs it)", names(region, down), if down.len() == 1 { "does" } else { "do" })]
    Needed {
        region: Region,
        node: NodeName,
        down: Vec<NodeId>,
    },
    #[error("{}", crate::protocol::BUSY)]
    Busy,
    #[error("{0:?} is not a Region name such as ap-south-1")]
    NoRegionName(String),
    #[error("{region} got no leader within {} s of its start, and was removed again", START_LIMIT.as_secs())]
    NotFounded { region: Region },
    #[error(
        "{cause}; and what {region} had could not be removed ({removal}): it is founded at the next start"
    )]
    HalfJoined {
        region: Region,
        cause: Box<SupervisorError>,
        removal: Box<SupervisorError>,
    },
    #[error("{node} is the last node of its Region: stop the cluster instead")]
    LastNode { node: NodeName },
    #[error(
        "nothing was changed: {node} has a vote in its Region's group already; a new node takes an id that none had"
    )]
    Votes { node: NodeName },
    #[error(
        "{cause}; the addition of {node} is not finished: `keyrum cluster add {node}` goes on with it, `keyrum cluster remove {node}` takes it back"
    )]
    NotAdded {
        node: NodeName,
        cause: Box<SupervisorError>,
    },
    #[error("nothing was stopped: {words}. {anyway} all the same")]
    KeysInMemory { words: String, anyway: &'static str },
    #[error("nothing was stopped: {node} could not start again: {error}")]
    WouldNotStart { node: NodeName, error: String },
    #[error(
        "nothing was changed: {node} was a member of its Region's group and has left it, so its id is used up: `keyrum cluster remove {node}`, and add a node with another id"
    )]
    HasLeft { node: NodeName },
    #[error(
        "nothing was copied: {node} could not be held still ({error}); `keyrum cluster status` shows how it fares"
    )]
    NotStill {
        node: NodeName,
        error: std::io::Error,
    },
    #[error(
        "{cause}; and {node} could not be taken out of its group again ({removal}): `keyrum cluster remove {node}` when a majority of the group answers"
    )]
    HalfAdded {
        node: NodeName,
        cause: Box<SupervisorError>,
        removal: Box<SupervisorError>,
    },
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error(transparent)]
    Data(#[from] DataError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}
