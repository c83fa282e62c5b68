//! The arguments of `keyrum cluster bundle` and `keyrum cluster unpack`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use keyrum_peers::NodeName;

#[derive(Debug, Args)]
pub(crate) struct CreateBundle {
    /// Nodes that the other machine will run, such as us-east-1/2 eu-west-1/2
    #[arg(value_name = "REGION/ID", required = true)]
    pub(crate) nodes: Vec<NodeName>,
    /// Bundle file to create; it must not exist yet
    #[arg(long, short, value_name = "FILE")]
    pub(crate) output: PathBuf,
    /// Topology file; required for the first bundle, and after the file has changed
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Data directory [default: the topology file's `data`, or $KEYRUM_DATA, or .keyrum]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Time until the bundle expires and can no longer be unpacked
    #[arg(long = "for", default_value = "24h", value_parser = humantime::parse_duration, value_name = "DURATION")]
    pub(crate) valid_for: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct UnpackBundle {
    /// Bundle file from `keyrum cluster bundle`
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Data directory to set up on this machine [default: $KEYRUM_DATA, or .keyrum]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
}
