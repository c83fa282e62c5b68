//! The arguments of `keyrum health`.

use clap::Args;

use super::ClusterSelector;

#[derive(Debug, Args)]
pub(crate) struct Health {
    /// Check only that the process responds (liveness), whether or not it is ready
    #[arg(long)]
    pub(crate) live: bool,
    /// Also fail until the init scripts of `keyrum dev` have finished, and if one of them failed on a new cluster
    #[arg(long, conflicts_with = "live")]
    pub(crate) init_scripts: bool,
    /// URL of the endpoint or node, such as http://127.0.0.1:4599 [default: the endpoint of the cluster that other
    /// commands would use, or else the address that `keyrum dev` would listen on in this environment]
    #[arg(conflicts_with_all = ["config", "data", "endpoint"])]
    pub(crate) url: Option<String>,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}
