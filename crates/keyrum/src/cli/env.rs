//! The arguments of `keyrum env`.

use clap::{Args, ValueEnum};
use keyrum_types::Region;

use super::{ClusterSelector, RoleArgs};

#[derive(Debug, Args)]
pub(crate) struct Env {
    /// Region for AWS clients [default: $AWS_REGION or the profile's, if the cluster serves it, or else the cluster's
    /// first Region]
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<Region>,
    /// Syntax of the commands
    #[arg(long, value_enum, default_value = "sh")]
    pub(crate) shell: ShellSyntax,
    /// For the test packages: print the variables for this URL and the profile's facts as JSON, without a cluster
    #[arg(long, hide = true, value_name = "URL", requires = "region", conflicts_with = "role")]
    pub(crate) offline: Option<String>,
    /// With --offline, the URL of another cluster of the package. May be repeated
    #[arg(long, hide = true, value_name = "URL", requires = "offline")]
    pub(crate) own: Vec<String>,
    #[command(flatten)]
    pub(crate) role: RoleArgs,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum ShellSyntax {
    #[value(alias = "bash", alias = "zsh")]
    Sh,
    Fish,
}
