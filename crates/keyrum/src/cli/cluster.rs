//! `keyrum cluster`: nodes as processes, on one machine or several.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use keyrum_node::topology::Address;
use keyrum_peers::NodeName;
use keyrum_types::Region;

use super::{Console, MakeBundle, Opener, UnpackBundle};
use keyrum_control::leader::OrLeader;
use keyrum_control::remote::EndpointUrl;

#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Start every node and the endpoint, and stay in the foreground
    Up(Up),
    /// Show every node: process, role, term, log, digest, readiness
    Status(ClusterStatus),
    /// Stop a running `cluster up` or `dev` from another terminal
    Stop(Place),
    /// End a node's process at once, as a crash would
    Kill(NodeTarget),
    /// Start a node's process again, ending a running one first
    Restart(NodeTarget),
    /// Freeze a node's process
    Pause(NodeTarget),
    /// Let a frozen process go on
    Resume(NodeTarget),
    /// Start a new node and make it a voter once it has caught up
    Add(NewNode),
    /// Take a node out of its group and stop it
    Remove(OneNode),
    /// Have a Region begin again with one of its nodes, after a majority of them was lost for good
    ///
    /// To be run where that node's data is, while it does not run. What only the lost nodes had is gone: changes that
    /// were acknowledged while this node was away or behind. Refused while any of the nodes named as lost answers, and
    /// as long as a majority may be left.
    Rescue(Rescue),
    /// Recover nodes that an earlier version wrongly marked as diverged after a network partition
    ///
    /// Run it on each affected host while its nodes are stopped. It removes only that marker, loses no data and is
    /// safe to rerun.
    Recover(Place),
    /// Have other Regions go on with one that has lost a part of its log
    ///
    /// Needed after `rescue`, or after a Region was put back from an older copy, when `status` says that two Regions do
    /// not fit together. The others tell it again what they know of keys that both have.
    Reunite(Reunite),
    /// Have a new Region join the running cluster
    ///
    /// Makes its keys and nodes, founds its group, and has every node of the other Regions know it
    /// without a restart: requests signed for it reach it, and keys can be replicated there. The
    /// topology file need not name it afterwards; its nodes take the file's settings.
    AddRegion(AddRegion),
    /// Copy the whole cluster, as it is at one moment, to a folder that is not there yet
    ///
    /// Whether it runs or not. Nodes that run stand still meanwhile. The copy has all that was acknowledged
    /// before, and the keys; it starts as a cluster of its own, also beside this one.
    Copy(CopyCluster),
    /// Show and replace the certificates by which nodes know each other
    #[command(subcommand)]
    Certs(Certs),
    /// Make one sealed file with all that another machine needs to run nodes of the cluster
    ///
    /// For a cluster of several machines; the first time this also makes its keys and certificates. Prints the code that
    /// opens the file: without it the file is worth nothing. From then on the nodes are the other machine's.
    Bundle(MakeBundle),
    /// Make a machine's data folder from a bundle
    ///
    /// Asks for the bundle's code, or reads it from standard input.
    Unpack(UnpackBundle),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Certs {
    /// Show the certificates that lie there, and which ones running nodes use
    Status(CertsStatus),
    /// Give nodes new keys and certificates, without a stop
    ///
    /// Running nodes take theirs up and make their links anew, one node after the other; the command
    /// ends when no former certificate is in use. A node without a process takes its own up when it
    /// starts. Whatever stops the command, the same command again finishes what it began.
    Rotate(RotateCerts),
}

#[derive(Debug, Args)]
pub(crate) struct RotateCerts {
    #[command(flatten)]
    pub(crate) place: Place,
    /// Such as us-east-1/2, or us-east-1/leader; without any, all nodes
    #[arg(value_name = "REGION/ID", conflicts_with = "authority")]
    pub(crate) nodes: Vec<OrLeader<NodeName>>,
    /// Replace the authority, too: what it has signed is worth nothing at the end
    #[arg(long)]
    pub(crate) authority: bool,
    /// For how many days the new certificates of nodes are valid; without it, they are until 4096
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=36_500))]
    pub(crate) days: Option<u64>,
}

/// Which cluster.
#[derive(Debug, Args)]
pub(crate) struct Place {
    /// Topology file; needed only to find the data folder it names
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Data folder; else the topology file's, else $KEYRUM_DATA, else .keyrum
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
}

/// Which running cluster, for operations that the control API has too.
#[derive(Debug, Args)]
pub(crate) struct Target {
    #[command(flatten)]
    pub(crate) place: Place,
    /// Use the control API of this endpoint instead of a data directory, such as http://127.0.0.1:4599
    #[arg(long, value_name = "URL", conflicts_with_all = ["config", "data"])]
    pub(crate) endpoint: Option<EndpointUrl>,
}

#[derive(Debug, Args)]
pub(crate) struct Up {
    /// Topology file
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Data folder; else the topology file's, else .keyrum
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Address the endpoint listens on [default: the topology file's `bind`]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) bind: Option<IpAddr>,
    #[command(flatten)]
    pub(crate) console: Console,
    #[command(flatten)]
    pub(crate) opener: Opener,
    /// Write one line of JSON here once every Region has a leader and every node listens
    #[arg(long, value_name = "FILE")]
    pub(crate) ready_file: Option<PathBuf>,
    /// For `lab run`: start nodes with this library, which takes their power away
    #[arg(long, value_name = "LIBRARY", hide = true)]
    pub(crate) power_loss: Option<PathBuf>,
    /// For `lab run --hosts`: the network of the host that has each Region's first node, then that of the next one
    #[arg(long, value_name = "FILE", hide = true)]
    pub(crate) host: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) show: Show,
}

#[derive(Debug, Args)]
pub(crate) struct CertsStatus {
    #[command(flatten)]
    pub(crate) place: Place,
    #[command(flatten)]
    pub(crate) show: Show,
}

/// How a status is shown.
#[derive(Debug, Args)]
pub(crate) struct Show {
    /// Print JSON instead of a table
    #[arg(long)]
    pub(crate) json: bool,
    /// Show it anew once a second, until Ctrl-C
    #[arg(long, conflicts_with = "json")]
    pub(crate) watch: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ClusterStatus {
    #[command(flatten)]
    pub(crate) status: Status,
    /// Exit with status 1 unless every node is ready
    #[arg(long, conflicts_with = "watch")]
    pub(crate) check: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CopyCluster {
    #[command(flatten)]
    pub(crate) place: Place,
    /// The copy's data folder
    #[arg(long, value_name = "DIR")]
    pub(crate) to: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct NodeTarget {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Such as us-east-1/2, or us-east-1/leader for the one that leads now
    #[arg(value_name = "REGION/ID")]
    pub(crate) node: OrLeader<NodeName>,
}

#[derive(Debug, Args)]
pub(crate) struct OneNode {
    #[command(flatten)]
    pub(crate) place: Place,
    /// Such as us-east-1/2, or us-east-1/leader for the one that leads now
    #[arg(value_name = "REGION/ID")]
    pub(crate) node: OrLeader<NodeName>,
}

#[derive(Debug, Args)]
pub(crate) struct NewNode {
    #[command(flatten)]
    pub(crate) place: Place,
    /// Such as us-east-1/4
    #[arg(value_name = "REGION/ID")]
    pub(crate) node: NodeName,
    /// In a cluster of several machines: where the others reach it, an IP address or a name
    #[arg(long, value_name = "HOST")]
    pub(crate) address: Option<Address>,
    /// Where it listens, if elsewhere than at its address
    #[arg(long, value_name = "ADDRESS", requires = "address")]
    pub(crate) bind: Option<IpAddr>,
    /// Its ports for calls, peers and operators [default: those of its Region's other nodes]
    #[arg(long, value_name = "API,PEER,ADMIN", value_parser = three_ports, requires = "address")]
    pub(crate) ports: Option<[u16; 3]>,
}

#[derive(Debug, Args)]
pub(crate) struct Rescue {
    #[command(flatten)]
    pub(crate) place: Place,
    /// The node that is left, such as us-east-1/3
    #[arg(value_name = "REGION/ID")]
    pub(crate) node: NodeName,
    /// The nodes that will never come back, such as us-east-1/1,us-east-1/2
    #[arg(
        long,
        value_name = "REGION/ID,...",
        value_delimiter = ',',
        required = true
    )]
    pub(crate) lost: Vec<NodeName>,
}

#[derive(Debug, Args)]
pub(crate) struct Reunite {
    #[command(flatten)]
    pub(crate) place: Place,
    /// The Region that has lost something
    #[arg(value_name = "NAME")]
    pub(crate) region: Region,
}

#[derive(Debug, Args)]
pub(crate) struct AddRegion {
    #[command(flatten)]
    pub(crate) place: Place,
    /// The new Region, such as ap-south-1
    #[arg(value_name = "NAME")]
    pub(crate) name: Region,
    /// How many nodes it gets
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub(crate) nodes: u64,
    /// In a cluster of several machines: where its nodes are to be reached, an IP address or a name for each
    #[arg(
        long,
        value_name = "HOST,...",
        value_delimiter = ',',
        conflicts_with = "nodes"
    )]
    pub(crate) at: Vec<Address>,
    /// Their ports for calls, peers and operators [default: such as no other Region has]
    #[arg(long, value_name = "API,PEER,ADMIN", value_parser = three_ports, requires = "at")]
    pub(crate) ports: Option<[u16; 3]>,
}

fn three_ports(text: &str) -> Result<[u16; 3], String> {
    let ports: Result<Vec<u16>, _> = text.split(',').map(str::parse).collect();
    let ports = ports
        .ok()
        .and_then(|ports| <[u16; 3]>::try_from(ports).ok());
    let named = ports.filter(|ports| !ports.contains(&0));
    named.ok_or_else(|| "three ports are needed, such as 4601,4701,4801".to_owned())
}
