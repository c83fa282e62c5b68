//! The arguments of `keyrum node` and `keyrum endpoint`, which each run one process of a cluster.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use keyrum_types::{NodeId, Region};

use super::{Console, UnlockArgs, headings};

#[derive(Debug, Args)]
pub(crate) struct Node {
    /// Topology file that describes the cluster's Regions and nodes
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Region that the node belongs to
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Region,
    /// ID of the node within its Region [default: the Region's only node in this data directory]
    #[arg(long, value_name = "ID")]
    pub(crate) node: Option<NodeId>,
    /// Data directory [default: the topology file's `data`, or .keyrum]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) console: Console,
    /// Allow changes to keys from this node's web console, which is read-only by default
    #[arg(long, conflicts_with = "no_console", help_heading = headings::CONSOLE)]
    pub(crate) console_acts: bool,
    #[command(flatten)]
    pub(crate) unlock_args: UnlockArgs,
    /// Read the keys that unlock the domain key from standard input, up to an empty line, and exit when standard input
    /// closes. `cluster up` uses this flag so that its nodes exit when it dies
    #[arg(long, hide = true)]
    pub(crate) supervised: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Endpoint {
    /// Topology file; use the same file as the nodes
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Data directory, which records the nodes' addresses [default: the topology file's `data`, or .keyrum]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Address to listen on [default: the topology file's `bind`]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) bind: Option<IpAddr>,
    /// Port to listen on; 0 picks a free port [default: the topology file's `port`]
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<u16>,
}
