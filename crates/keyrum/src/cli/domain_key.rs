//! The subcommands of `keyrum domain-key`, and the arguments of those that manage its versions.

use std::time::Duration;

use clap::{Args, Subcommand};
use keyrum_types::Region;

use super::{ClusterSelector, KeyFiles, UnlockArgs};

/// Selects a cluster, and the Region whose domain key to use.
#[derive(Debug, Args)]
pub(crate) struct DomainKeySelector {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Region whose domain key to use [default: all Regions; `abandon` and `destroy` require this flag if the cluster
    /// has several Regions]
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<Region>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KeyVersions {
    /// Show the versions of each Region's domain key, and the progress of any rotation or destruction
    Status {
        #[command(flatten)]
        selector: DomainKeySelector,
    },
    /// Create a new domain key version, and re-encrypt all of the Region's secrets under it
    ///
    /// The new version becomes active once every node has stored it on disk. Existing secrets are then re-encrypted in
    /// the background. The old version is kept until you destroy it, so that the import tokens that
    /// GetParametersForImport has already returned stay valid.
    Rotate {
        #[command(flatten)]
        selector: DomainKeySelector,
        /// How long to wait for the rotation to finish. After this time, the command fails and the rotation continues
        /// in the background
        #[arg(long, default_value = "60s", value_parser = humantime::parse_duration, value_name = "DURATION")]
        wait: Duration,
    },
    /// Cancel the rotation to a domain key version that is not active yet
    Abandon {
        /// Number of the version to abandon
        version: u32,
        #[command(flatten)]
        selector: DomainKeySelector,
    },
    /// Destroy an old domain key version that is no longer needed
    ///
    /// Each node removes the version from its domain key file once every node has purged the log entries from the time
    /// when the version was active. Key material that was deleted earlier is then unrecoverable, even from copies of
    /// the nodes' data, unless a copy of the old domain key file exists.
    ///
    /// The first host of a multi-host cluster also keeps the key files of Regions that it does not run. Run the command
    /// there to erase the version from those files, with --unlock if they are locked. The command fails while another
    /// host of the cluster may still have the version. It cannot check a removed host, so erase that host's disk.
    Destroy {
        /// Number of the version to destroy
        version: u32,
        #[command(flatten)]
        selector: DomainKeySelector,
        /// How long to wait for the destruction to finish. After this time, the command fails and the destruction
        /// continues in the background
        #[arg(long, default_value = "60s", value_parser = humantime::parse_duration, value_name = "DURATION")]
        wait: Duration,
        /// State that the first host has no copy, because this command has succeeded there or its disk is erased.
        /// Needed if that host runs no node, and so cannot be checked
        #[arg(long)]
        first_host_erased: bool,
        #[command(flatten)]
        unlock_args: UnlockArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum DomainKey {
    #[command(flatten)]
    Versions(KeyVersions),
    #[command(flatten)]
    Files(KeyFiles),
}
