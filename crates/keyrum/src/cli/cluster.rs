//! The subcommands and arguments of `keyrum cluster`, which runs nodes as processes on one or several hosts.
//!
//! This module also defines the flags with which most other commands select a cluster: [`ClusterSelector`].

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use keyrum_control::api_client::EndpointUrl;
use keyrum_control::discovery::leader::OrLeader;
use keyrum_node::deployment::Deployment;
use keyrum_node::switch::Switch;
use keyrum_node::topology::Address;
use keyrum_peers::NodeName;
use keyrum_provision::contents::SeedOptions;
use keyrum_types::Region;

use super::headings::{OUTPUT, SELECTION};
use super::{Console, CreateBundle, UnlockArgs, UnpackBundle};

#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Start every node and the endpoint, and run in the foreground
    #[command(after_help = "Examples:
  # Start two Regions of three nodes each, and keep their data in the directory `data`
  keyrum cluster up --data data

  # Start the cluster of a topology file, with the keys and roles of a CDK app
  keyrum cluster up --config topology.toml --seed-file cdk.out")]
    Up(Box<Up>),
    /// Show each node's process, Raft role, term, log position, state digest and readiness
    Status(ClusterStatus),
    /// Stop a running `keyrum cluster up` or `keyrum dev` from another terminal
    Stop(ClusterSelector),
    /// Start a node again after `keyrum fault kill` or a crash; a running node is shut down gracefully first
    Restart(NodeTarget),
    /// Resume a node after `keyrum fault pause`
    Resume(NodeTarget),
    /// Add a node to a Region, and promote it to voter once it has caught up
    Add(AddNode),
    /// Remove a node from its Region's Raft group, and stop it
    Remove(RemoveNode),
    /// Recover a Region from permanent quorum loss by making one surviving node its only member
    ///
    /// Run this command on the machine that holds the surviving node's data, while that node is stopped. Acknowledged
    /// writes that were not replicated to the surviving node are lost. The command fails if a node named in --lost
    /// responds, or if a quorum of voters may remain.
    #[command(after_help = "Examples:
  # Make node 3 the only member of us-east-1, after nodes 1 and 2 were lost permanently
  keyrum cluster force-quorum us-east-1/3 --lost us-east-1/1,us-east-1/2")]
    ForceQuorum(ForceQuorum),
    /// Clear a false divergence marker that Keyrum 1.0.0 left after a network partition
    ///
    /// Use this command if a healthy node has stopped with an error that contains "has carried out the log through".
    /// Stop the nodes on its host, and run it there. It removes only the marker. Do not use it if any node of the Region
    /// was restored from an older copy: the stopped node may then hold the only copy of acknowledged writes.
    UnmarkDiverged(ClusterSelector),
    /// Resume replication between the other Regions and a Region that has lost part of its log
    ///
    /// Use this command after `keyrum cluster force-quorum`, or after restoring a Region from a backup, if `keyrum
    /// cluster status` reports that two Regions have diverged, or that a multi-Region key needs repair. The members of
    /// each such key merge their key material and agree on one primary. The command is safe to rerun.
    Reconcile(Reconcile),
    /// Add a Region to a running cluster
    ///
    /// The command creates the Region's domain key and nodes, bootstraps its Raft group, and announces it to the other
    /// Regions without restarting them. You can then send requests to the new Region and replicate keys to it. You do
    /// not need to add the Region to the topology file; its nodes use that file's settings.
    AddRegion(AddRegion),
    /// Remove a Region permanently, whether it is running or lost (not an AWS feature)
    ///
    /// The command shows what will be lost, and asks for confirmation. The remaining Regions then stop exchanging
    /// messages with the Region, and each multi-Region key that loses its primary gets a new one. Every remaining
    /// Region needs a quorum. If the command is interrupted, run it again to finish.
    #[command(after_help = "Examples:
  # Remove a Region whose hosts are gone, and prefer eu-west-1 for the new primaries
  keyrum cluster remove-region us-east-1 --lost --promote eu-west-1")]
    RemoveRegion(RemoveRegion),
    /// Back up the whole cluster at one point in time, to a new directory or file
    ///
    /// The cluster may be running or stopped. On several hosts, run the command on any of them while every Region has a
    /// quorum. The backup contains every acknowledged write, the domain keys, the certificate authority of a cluster on
    /// several hosts, and the mock key stores. If the cluster runs on one host, you can also start an independent copy
    /// directly from the backup directory.
    #[command(after_help = "Examples:
  # Back up a cluster to one encrypted file
  keyrum cluster backup --output monday.backup --passphrase-file passphrase")]
    Backup(BackUpCluster),
    /// Create a new cluster from a backup, optionally with other addresses or another number of nodes
    ///
    /// The command verifies the whole backup before it writes anything, and prints how to start the new cluster.
    #[command(after_help = "Examples:
  # Move a cluster onto three hosts
  keyrum cluster restore monday.backup --config three-hosts.toml --data restored")]
    Restore(RestoreCluster),
    /// Show and rotate the TLS certificates with which nodes authenticate each other
    #[command(subcommand)]
    Certs(Certs),
    /// Create an encrypted file with everything another machine needs to run nodes of the cluster
    ///
    /// Use this command to set up a cluster on several machines. The first run also creates the cluster's keys and
    /// certificates. Copy the resulting file, the bundle, to the machine that will run its nodes, and decrypt it there
    /// with `keyrum cluster unpack` and the code that this command prints. A node must run on only one machine.
    #[command(after_help = "Examples:
  # Bundle node 2 of each Region for a second machine
  keyrum cluster bundle us-east-1/2 eu-west-1/2 --output host2.bundle \\
    --config three-hosts.toml")]
    Bundle(CreateBundle),
    /// Set up this machine's data directory from a bundle
    ///
    /// The command prompts for the code that `keyrum cluster bundle` printed, or reads the code from standard input.
    Unpack(UnpackBundle),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Certs {
    /// Show the certificates on disk, and the certificates that running nodes use
    Status(Status),
    /// Issue new TLS keys and certificates to nodes, without downtime
    ///
    /// Running nodes load their new certificates and reconnect, one node at a time. The command exits when no old
    /// certificate is in use. A stopped node loads its new certificate when it starts. If the command is interrupted,
    /// run it again to finish the rotation.
    Rotate(RotateCerts),
}

#[derive(Debug, Args)]
pub(crate) struct RotateCerts {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Nodes whose certificates to rotate, such as us-east-1/2 or us-east-1/leader [default: all nodes]
    #[arg(value_name = "REGION/ID", conflicts_with = "authority")]
    pub(crate) nodes: Vec<OrLeader<NodeName>>,
    /// Also replace the certificate authority (CA). Afterwards, nodes reject certificates that the old CA signed
    #[arg(long)]
    pub(crate) authority: bool,
    /// Number of days for which the new node certificates are valid [default: until the year 4096]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=36_500))]
    pub(crate) days: Option<u64>,
}

/// Selects a cluster by its endpoint, data directory or topology file.
#[derive(Debug, Default, Args)]
pub(crate) struct ClusterSelector {
    /// Endpoint of the cluster, such as 127.0.0.1:4599 or http://127.0.0.1:4599
    #[arg(long, value_name = "URL", conflicts_with_all = ["config", "data"], help_heading = SELECTION)]
    pub(crate) endpoint: Option<EndpointUrl>,
    /// Data directory of the cluster [default: $KEYRUM_DATA, or the cluster at $KEYRUM_ENDPOINT, or .keyrum]
    #[arg(long, value_name = "DIR", help_heading = SELECTION)]
    pub(crate) data: Option<PathBuf>,
    /// Topology file; selects the data directory in its `data` setting, or else .keyrum
    #[arg(long, value_name = "FILE", help_heading = SELECTION)]
    pub(crate) config: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Up {
    /// Topology file that describes the cluster's Regions and nodes. A flag replaces the file's setting of the same name.
    /// Without a file, a test cluster starts with the Regions of `keyrum dev`, and accepts any access key
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Number of nodes in each Region. Without this flag, an existing data directory keeps its nodes [default: 3]
    #[arg(long, conflicts_with = "config", value_parser = clap::value_parser!(u64).range(1..=9))]
    pub(crate) nodes: Option<u64>,
    /// Port that the endpoint listens on. 0 picks a free port [default: the topology file's `port`, or 4599]
    #[arg(long)]
    pub(crate) port: Option<u16>,
    #[command(flatten)]
    pub(crate) project: super::NamedProject,
    #[command(flatten)]
    pub(crate) deployment: Deployment,
    #[command(flatten)]
    pub(crate) seed_options: SeedOptions,
    /// Make code fail every time if it does not wait for a new replica, a move of the primary Region or an on-demand
    /// rotation [default: true in a test cluster]
    #[arg(long, switch(), help_heading = keyrum_node::deployment::EMULATION)]
    pub(crate) require_waits: Option<bool>,
    /// Data directory [default: the topology file's `data`, or .keyrum]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Address the endpoint listens on [default: the topology file's `bind`, or 127.0.0.1]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) bind: Option<IpAddr>,
    #[command(flatten)]
    pub(crate) console: Console,
    #[command(flatten)]
    pub(crate) unlock_args: UnlockArgs,
    /// Write the cluster's addresses to this file as one line of JSON, once every Region has a leader and every node is
    /// listening
    #[arg(long, value_name = "FILE")]
    pub(crate) ready_file: Option<PathBuf>,
    /// Start the nodes with this power-loss library (used by `lab run`)
    #[arg(long, value_name = "LIBRARY", hide = true)]
    pub(crate) power_loss: Option<PathBuf>,
    /// Network namespace of a simulated host (used by `lab run --hosts`). The first value is for each Region's first
    /// node, the second value for its second node, and so on
    #[arg(long, value_name = "FILE", hide = true)]
    pub(crate) host: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Refresh the output every second, until you press Ctrl-C
    #[arg(long, help_heading = OUTPUT)]
    pub(crate) watch: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ClusterStatus {
    #[command(flatten)]
    pub(crate) status: Status,
    /// Exit with status 1 unless every node is a ready voter, each Region of three or more nodes would survive the loss
    /// of any one, and the Regions agree on identities and multi-Region keys
    #[arg(long, conflicts_with = "watch")]
    pub(crate) check: bool,
}

#[derive(Debug, Args)]
pub(crate) struct BackUpCluster {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Data directory to create for the backup, or the file with --archive; it must not exist yet
    #[arg(long, short, value_name = "PATH")]
    pub(crate) output: PathBuf,
    /// Write one file with a checksum instead of a data directory
    #[arg(long)]
    pub(crate) archive: bool,
    /// Write one file, and encrypt it with a passphrase that you enter at a prompt
    #[arg(long)]
    pub(crate) encrypt: bool,
    /// Like --encrypt, but read the passphrase from this file. Use `-` for standard input
    #[arg(long, value_name = "FILE|-")]
    pub(crate) passphrase_file: Option<PathBuf>,
    /// Write an incomplete backup instead of failing if a Region has no quorum, has diverged (holds inconsistent data)
    /// or lacks a key file. The backup lists what is missing
    #[arg(long)]
    pub(crate) partial: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreCluster {
    /// File or directory from `keyrum cluster backup`
    #[arg(value_name = "BACKUP")]
    pub(crate) backup: PathBuf,
    /// Topology file of the new cluster. It must list the backup's Regions [default: the original's nodes and
    /// addresses]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Data directory to create; it must be empty or not exist yet [default: the topology file's `data`, or
    /// $KEYRUM_DATA, or .keyrum]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// File with the passphrase of an encrypted backup. Use `-` for standard input. Without this flag, Keyrum prompts
    /// on the terminal
    #[arg(long, value_name = "FILE|-")]
    pub(crate) passphrase_file: Option<PathBuf>,
    /// Only verify the backup, and list its contents
    #[arg(long, conflicts_with = "authority_only")]
    pub(crate) check: bool,
    /// Restore only the certificate authority (CA), into this host's existing data directory of the original cluster
    #[arg(long)]
    pub(crate) authority_only: bool,
    /// Accept an incomplete backup, such as one that lacks a Region or a domain key version
    #[arg(long)]
    pub(crate) partial: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveRegion {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Regions to remove. If several are lost, name them all
    #[arg(value_name = "NAME", required = true)]
    pub(crate) regions: Vec<Region>,
    /// Attest that all nodes of these Regions are stopped permanently. Without this flag, the Regions are drained first
    #[arg(long)]
    pub(crate) lost: bool,
    /// New primary Region for multi-Region keys whose primary is in the removed Region. It applies to keys with a
    /// replica in NAME that is not pending deletion. An UpdatePrimaryRegion in progress keeps its own target [default:
    /// the first in alphabetical order]
    #[arg(long, value_name = "NAME")]
    pub(crate) promote: Option<Region>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct NodeTarget {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Node, such as us-east-1/2, or us-east-1/leader for the Region's current leader
    #[arg(value_name = "REGION/ID")]
    pub(crate) node: OrLeader<NodeName>,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveNode {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Node, such as us-east-1/2, or us-east-1/leader for the Region's current leader
    #[arg(value_name = "REGION/ID")]
    pub(crate) node: OrLeader<NodeName>,
}

#[derive(Debug, Args)]
pub(crate) struct AddNode {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Node to add, such as us-east-1/4. The ID must never have been used in that Region
    #[arg(value_name = "REGION/ID")]
    pub(crate) node: NodeName,
    /// IP address or host name at which the other nodes reach the new node (clusters on several machines only)
    #[arg(long, value_name = "HOST")]
    pub(crate) address: Option<Address>,
    /// Address that the new node listens on, if it differs from --address
    #[arg(long, value_name = "ADDRESS", requires = "address")]
    pub(crate) bind: Option<IpAddr>,
    /// The new node's API, peer and admin ports [default: the ports of the Region's other nodes]
    #[arg(long, value_name = "API,PEER,ADMIN", value_parser = parse_node_ports, requires = "address")]
    pub(crate) ports: Option<[u16; 3]>,
}

#[derive(Debug, Args)]
pub(crate) struct ForceQuorum {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Surviving node, such as us-east-1/3
    #[arg(value_name = "REGION/ID")]
    pub(crate) node: NodeName,
    /// Nodes that are permanently lost, such as us-east-1/1,us-east-1/2
    #[arg(long, value_name = "REGION/ID,...", value_delimiter = ',', required = true)]
    pub(crate) lost: Vec<NodeName>,
}

#[derive(Debug, Args)]
pub(crate) struct Reconcile {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Region that has lost part of its log
    #[arg(value_name = "NAME")]
    pub(crate) region: Region,
}

#[derive(Debug, Args)]
pub(crate) struct AddRegion {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Name of the new Region, such as ap-south-1
    #[arg(value_name = "NAME")]
    pub(crate) name: Region,
    /// Number of nodes in the new Region
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub(crate) nodes: u64,
    /// IP address or host name of each of the new Region's nodes (clusters on several machines only)
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', conflicts_with = "nodes")]
    pub(crate) addresses: Vec<Address>,
    /// The new nodes' API, peer and admin ports [default: ports that no other Region uses]
    #[arg(long, value_name = "API,PEER,ADMIN", value_parser = parse_node_ports, requires = "addresses")]
    pub(crate) ports: Option<[u16; 3]>,
}

/// Parses a node's ports in the form `API,PEER,ADMIN`.
fn parse_node_ports(text: &str) -> Result<[u16; 3], String> {
    let ports: Result<Vec<u16>, _> = text.split(',').map(str::parse).collect();
    let ports = ports.ok().and_then(|ports| <[u16; 3]>::try_from(ports).ok());
    let nonzero = ports.filter(|ports| !ports.contains(&0));
    nonzero.ok_or_else(|| "expected three nonzero ports, such as 4601,4701,4801".to_owned())
}
