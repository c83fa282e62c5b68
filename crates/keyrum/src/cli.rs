//! The definition of the command line, with one submodule for each larger group of subcommands or flags.
//!
//! Doc comments on the variants and fields of these types are the `--help` text, from which the command reference in
//! docs/reference is generated.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use keyrum_types::{AccountId, NodeId, Region};

mod bundle;
mod cluster;
mod command_groups;
mod console;
mod dev;
pub(crate) mod environment;
mod explore;
mod failover;
mod fault;
mod headings;
mod key_files;
mod key_stores;
mod lab;
mod log;
mod outputs;
pub(crate) mod parser;
mod policy;
mod project;
mod role;
mod suggestions;
mod test;
mod variable_names;
mod xks;

pub(crate) use self::role::{CreateSession, RoleArgs};
pub(crate) use bundle::{CreateBundle, UnpackBundle};
pub(crate) use cluster::{
    AddNode, AddRegion, BackUpCluster, Certs, Cluster, ClusterSelector, NodeTarget, RemoveNode, RemoveRegion,
    RestoreCluster, Status, Up,
};
pub(crate) use console::Console;
pub(crate) use dev::Dev;
pub(crate) use explore::LabExplore;
pub(crate) use failover::{Failover, FailoverCheck, FailoverReduce};
pub(crate) use fault::Fault;
pub(crate) use key_files::{KeyFiles, LockArgs, UnlockArgs};
pub(crate) use lab::{Lab, LabCompare, LabOutputs, LabReport, LabSim, LabSweep};
pub(crate) use log::{Log, LogShow, LogVerify};
pub(crate) use policy::{Explain, Policy};
pub(crate) use project::{NamedProject, ProjectChoice, ShowProject};
pub(crate) use test::{ListCalls, Test};
pub(crate) use xks::{Hsm, HsmModule, XksCommand, XksFault, XksProxy, XksRotate, XksRun};

/// The default data directory.
pub(crate) const DEFAULT_DATA_DIR: &str = ".keyrum";

/// The endpoint's default port.
pub(crate) const DEFAULT_PORT: u16 = 4599;

/// An AWS KMS emulator, replicated with Raft
#[derive(Debug, Parser)]
#[command(
    name = "keyrum",
    version,
    max_term_width = command_groups::HELP_WIDTH_MAX,
    arg_required_else_help = true,
    after_help = "Examples:
  # Start a local cluster at http://127.0.0.1:4599
  keyrum dev

  # In another terminal, point AWS clients at it, and check it
  eval \"$(keyrum env)\"
  keyrum status

  # Run a test suite against a temporary cluster
  keyrum dev -- pytest

  # Find the KMS failures that break an application
  keyrum lab explore --may-fail -- python3 app.py

  # List the built-in fault experiments, and simulate one
  keyrum lab list
  keyrum lab sim leader-crash"
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: CliCommand,
    /// Whether the subcommand has `--json`, which [`parser`] defines.
    #[arg(skip)]
    pub(crate) json: bool,
    /// The files that the subcommand reads and writes.
    #[arg(skip)]
    pub(crate) files: outputs::NamedFiles,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Run a local cluster with all Regions and nodes in one process
    ///
    /// Every flag can also be set with an environment variable. For example, KEYRUM_ALLOW_ORIGIN sets --allow-origin. A
    /// flag on the command line overrides its variable, and both override the project file, keyrum.toml.
    #[command(after_help = "`keyrum dev --help` lists all flags, with details and examples.")]
    #[command(after_long_help = "Examples:
  # Start two Regions of three nodes each, and keep their data in .keyrum
  keyrum dev

  # Start a single node on a free port, and discard its data on exit
  keyrum dev --regions us-east-1 --nodes 1 --port 0 --ephemeral

  # Run a command against a temporary cluster
  keyrum dev -- aws kms create-key

  # Emulate eventual consistency and request quotas
  keyrum dev --propagation-delay 2s --request-quotas")]
    Dev(Box<Dev>),
    /// Print shell commands that point AWS clients and `keyrum` at a running cluster
    ///
    /// The printed commands set the same environment variables as `keyrum dev -- COMMAND`, such as the URL for KMS. If
    /// you already have a Region or AWS_ENDPOINT_URL, they stay unchanged. So do your credentials, unless they may be
    /// real ones. If you select no cluster and none is found, `keyrum env` tries 127.0.0.1:4599.
    #[command(after_help = "Examples:
  # Configure bash, zsh or another POSIX shell
  eval \"$(keyrum env)\"

  # Configure fish, with eu-west-1 as the Region
  keyrum env --shell fish --region eu-west-1 | source")]
    Env(Env),
    /// Show a running cluster's endpoint, Regions and faults; exit with status 1 if a Region is unavailable
    ///
    /// If you select no cluster and none is found, this command tries 127.0.0.1:4599. `keyrum cluster status` shows
    /// each node.
    Status(ClusterSelector),
    /// Show the project file, keyrum.toml, and the settings that apply
    ///
    /// The nearest keyrum.toml in the working directory or above describes the deployment for `keyrum dev`, the test
    /// packages, `lab explore`, `failover check` and `policy explain`. A flag or its variable replaces the file's setting.
    #[command(after_help = "Examples:
  # Show the deployment that tests get in this directory
  keyrum project")]
    Project(Box<ShowProject>),
    /// Run a single node of a cluster in this process
    #[command(after_help = "Examples:
  # Run one node from the data directory .keyrum, which `cluster unpack` or `cluster up` created
  keyrum node --config .keyrum/topology.toml --region us-east-1 --node 1")]
    Node(Node),
    /// Run a standalone endpoint that forwards API requests to the nodes of all Regions
    ///
    /// The endpoint routes requests to available nodes, and follows changes to the cluster's nodes and Regions. It is
    /// stateless, so you can run any number of endpoints, such as one per machine, and stop each at any time.
    #[command(after_help = "Examples:
  # Forward requests from port 4600 to the nodes recorded in the data directory .keyrum
  keyrum endpoint --config .keyrum/topology.toml --port 4600")]
    Endpoint(Endpoint),
    /// Start a cluster with one process per node, or manage any cluster
    #[command(after_help = "Examples:
  # Start two Regions of three nodes each
  keyrum cluster up

  # In another terminal, crash a node, check the cluster, and restart the node
  keyrum fault kill us-east-1/1
  keyrum cluster status
  keyrum cluster restart us-east-1/1")]
    #[command(subcommand)]
    Cluster(Cluster),
    /// Query and verify the event history
    #[command(after_help = "Examples:
  # Show every event in us-east-1
  keyrum log show --region us-east-1")]
    #[command(subcommand)]
    Log(Log),
    /// Move the clocks of a test cluster forward
    #[command(after_help = "Examples:
  # Skip a year, which triggers automatic key rotation
  keyrum clock advance 365d

  # Align the clock of a Region that was down during the advance
  keyrum clock level")]
    #[command(subcommand)]
    Clock(Clock),
    /// Manage accounts, users, roles and access keys
    ///
    /// A NAME is an account ID, or a user or role, such as ops, role/ops, 111122223333:role/ops or an ARN.
    #[command(after_help = "Examples:
  # Create the identities in a file, and list them
  keyrum identity apply identities.toml
  keyrum identity list

  # Create an access key for a user
  keyrum identity create-access-key 111122223333:user/ada")]
    #[command(subcommand)]
    Identity(Identity),
    /// Explain authorization decisions
    #[command(after_help = "Examples:
  # Check whether a user may decrypt with a key
  keyrum policy explain 111122223333:user/ada Decrypt alias/app --region us-east-1")]
    #[command(subcommand)]
    Policy(Policy),
    /// Find out what breaks if a Region is lost
    #[command(after_help = "Examples:
  # Check the keys and roles of a CDK app
  keyrum failover check --seed-file cdk.out")]
    #[command(subcommand)]
    Failover(Failover),
    /// Manage the domain keys, which encrypt each Region's key material and other secrets
    ///
    /// Each Region has one domain key, stored in a file outside the Raft log. A secret that is encrypted under the
    /// domain key is called sealed. The active version of the domain key seals new secrets.
    #[command(after_help = "Examples:
  # Show the domain key versions of a running cluster
  keyrum domain-key status

  # Rotate one Region's domain key, then back it up under a passphrase
  keyrum domain-key rotate --region us-east-1
  keyrum domain-key backup --region us-east-1 --output us-east-1.backup")]
    #[command(subcommand)]
    DomainKey(DomainKey),
    /// Run fault experiments, and check the results for consistency violations
    #[command(after_help = "Examples:
  # List the built-in experiments, and simulate one
  keyrum lab list
  keyrum lab sim leader-crash

  # Run an experiment on real processes, and write an HTML report
  keyrum lab run stale-read-local --output stale.html")]
    #[command(subcommand)]
    Lab(Lab),
    /// Inject network, disk, process and API faults into a running cluster
    ///
    /// `kill`, `pause`, `flip`, `tear` and `heal` work on any cluster that `keyrum cluster up` runs. The other commands
    /// need a test cluster: `keyrum dev`, `keyrum cluster up` without a topology file, or a cluster with `test_clock =
    /// true` in that file. Network faults apply to a PARTY, which is a node (us-east-1/2), a Region's current leader
    /// (us-east-1/leader) or a whole Region (us-east-1).
    #[command(after_help = "Examples:
  # Isolate the leader of us-east-1 for 30 seconds
  keyrum fault cut us-east-1/leader --for 30s

  # Throttle 10% of Decrypt requests
  keyrum fault answer ThrottlingException Decrypt --share 10%

  # List the active faults, then clear them all
  keyrum fault status
  keyrum fault heal")]
    #[command(subcommand)]
    Fault(Fault),
    /// Control a test cluster without sleeping: wait for propagation, list calls, save and restore its state
    #[command(after_help = "Examples:
  # Wait until new replica keys are enabled
  keyrum test settle

  # List the Decrypt calls since the last reset
  keyrum test calls Decrypt

  # Save the cluster's state, and return to it later
  SAVED=$(keyrum test snapshot)
  keyrum test restore $SAVED")]
    #[command(subcommand)]
    Test(Test),
    /// Run a mock external key store (XKS) proxy, to test a KMS against it or to explore the XKS protocol
    #[command(after_help = "Examples:
  # Start the mock proxy on port 8443
  keyrum xks-proxy

  # In another terminal, delay its responses, then clear the fault
  keyrum xks-proxy fault --delay 300ms
  keyrum xks-proxy fault")]
    XksProxy(XksProxy),
    /// Manage the mock HSMs of a test cluster
    #[command(after_help = "Examples:
  # Unlock the mock HSM's crypto user after too many wrong passwords
  keyrum hsm unlock")]
    #[command(subcommand)]
    Hsm(Hsm),
    /// Serve one token of a PKCS#11 library; only nodes start this command
    #[command(hide = true)]
    HsmModule(HsmModule),
    /// Check that an endpoint or a node is ready for requests; exit with status 1 if not
    #[command(after_help = "Examples:
  # Check whether the local `keyrum dev` is ready
  keyrum health

  # Check only that the process at a URL responds
  keyrum health --live http://127.0.0.1:4599")]
    Health(Health),
    /// Print a shell completion script
    #[command(after_help = "Examples:
  # Install the completion script for bash
  mkdir -p ~/.local/share/bash-completion/completions
  keyrum completions bash > ~/.local/share/bash-completion/completions/keyrum")]
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
}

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

#[derive(Debug, Subcommand)]
pub(crate) enum Clock {
    /// Move every Region's clock forward permanently (test clusters only)
    ///
    /// Key deletions, expirations and rotations in the skipped time happen in order, each at its due date. Advancing by
    /// a year therefore has the same effect as advancing by a day 365 times.
    ///
    /// If a Region is unreachable or has no quorum, its clock stays behind, and the command reports that Region and
    /// fails. Run `keyrum clock level` when the Region is available again.
    Advance(ClockAdvance),
    /// Move lagging Region clocks forward to match the most advanced one (test clusters only)
    ///
    /// Use this command if a Region was down during `keyrum clock advance`. Rotations, expirations and deletions that
    /// fall due in the skipped time happen immediately.
    Level(ClusterSelector),
    /// Accept a jump of the system clock that has suspended key deletion in a Region with one voter
    ///
    /// Check the system clock first. The Region's clock never goes back, and deletions and expirations that fall due in
    /// the skipped time happen immediately.
    Accept(ClockAccept),
}

#[derive(Debug, Args)]
pub(crate) struct ClockAccept {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Region whose clock is to follow the system clock
    #[arg(value_name = "NAME")]
    pub(crate) region: Region,
}

#[derive(Debug, Args)]
pub(crate) struct ClockAdvance {
    /// Amount of time to skip, such as 8d, 90s, 500ms or 1h30m
    #[arg(value_parser = parse_whole_millis, value_name = "DURATION")]
    pub(crate) by: Duration,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

/// A NAME is 111122223333, 111122223333:user/ada, 111122223333:role/ops, or an ARN.
#[derive(Debug, Subcommand)]
pub(crate) enum Identity {
    /// List accounts, users, roles and their access key IDs
    List {
        /// List only this account
        #[arg(long, value_name = "12 DIGITS")]
        account: Option<AccountId>,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Print an account, user, role or organization as JSON, including its policies
    Show {
        /// Account, user or role, such as 111122223333, ada, user/ada, 111122223333:user/ada or an ARN, or the
        /// organization's ID
        name: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Create or replace the identities in a TOML file; identities not in the file are kept
    Apply {
        /// Identities file, in the same format as for `keyrum dev --identities`
        file: PathBuf,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Delete a user, a role, an account that has no users or roles, or the organization by its ID
    ///
    /// The identity's access keys and sessions stop working. An identity that you create later with the same name is a
    /// different principal, so policies and grants that named the deleted identity do not apply to it.
    Delete {
        /// Account, user or role, such as 111122223333, ada, user/ada, 111122223333:user/ada or an ARN
        name: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Create an access key for a user or an account's root user, and print its secret once
    CreateAccessKey {
        /// Account or user, such as 111122223333, ada, user/ada, 111122223333:user/ada or an ARN
        name: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Create a session of a role, as the AWS service that the role trusts would, and print its credentials
    ///
    /// Use this command to test as a role, such as a Lambda function's, without editing its trust policy. That policy
    /// must allow an AWS service or the role's own account, and its conditions apply. The cluster must accept any
    /// credentials, as `keyrum dev` does by default.
    CreateSession(CreateSession),
    /// Enable a disabled access key
    EnableAccessKey {
        /// Access key ID, such as AKIA...
        id: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Disable an access key, so that requests signed with it are rejected
    DisableAccessKey {
        /// Access key ID, such as AKIA...
        id: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Delete an access key
    DeleteAccessKey {
        /// Access key ID, such as AKIA...
        id: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// End all sessions of declared users and roles, by replacing the key that encrypts session tokens
    RotateSessionKey(ClusterSelector),
    /// Attach a policy to a user or role, replacing any policy with the same name
    PutPolicy {
        /// User or role, such as ops, role/ops, 111122223333:role/ops or an ARN
        name: String,
        /// Name of the policy
        policy: String,
        /// File that contains the policy document in JSON
        file: PathBuf,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Remove a policy from a user or role
    DeletePolicy {
        /// User or role, such as ops, role/ops, 111122223333:role/ops or an ARN
        name: String,
        /// Name of the policy
        policy: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
}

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

/// Parses a duration that is a positive, whole number of milliseconds.
fn parse_whole_millis(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if duration.subsec_nanos() % 1_000_000 != 0 || duration.is_zero() {
        return Err("expected a duration in whole milliseconds, at least 1ms".to_owned());
    }
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<CliCommand, clap::Error> {
        parser::parse(line.split(' ')).map(|cli| cli.command)
    }

    /// Catches inconsistent flag definitions, which clap otherwise detects only when a debug build runs the command.
    #[test]
    fn the_clap_definition_is_consistent() {
        parser::command().debug_assert();
    }

    /// Catches a default that differs from what docs/guides/clients.md and `--help` promise.
    #[test]
    fn dev_needs_no_flags() {
        let Ok(CliCommand::Dev(dev)) = parse("keyrum dev") else { panic!() };
        assert_eq!(dev.deployment.regions, []);
        assert_eq!((dev.nodes, dev.ports()), (None, vec![4599]));
        assert_eq!(dev.data(), PathBuf::from(".keyrum"));
        assert!(!dev.is_ephemeral());
        let Ok(CliCommand::Dev(dev)) = parse("keyrum dev --ephemeral --port 0") else { panic!() };
        assert!(dev.is_ephemeral());
        assert_eq!(dev.deployment.emulation.propagation_delay.or(dev.deployment.emulation.hold_transient), None);
        let delays = "--propagation-delay 5m --hold-transient 1500ms";
        let Ok(CliCommand::Dev(dev)) = parse(&format!("keyrum dev {delays}")) else { panic!() };
        let delays = [dev.deployment.emulation.propagation_delay, dev.deployment.emulation.hold_transient];
        assert_eq!(delays.map(|delay| delay.unwrap().as_millis()), [300_000, 1_500]);
        assert!(parse("keyrum dev --propagation-delay 301s").is_err());
        assert!(parse("keyrum dev --hold-transient 2").is_err());
        assert!(parse("keyrum dev --ephemeral --data x").is_err());
        assert!(parse("keyrum dev --regions nowhere").is_err());
    }

    /// Catches a `keyrum dev -- COMMAND` that conflicts with a cluster that is already running, or that discards data
    /// despite `--data`.
    #[test]
    fn dev_with_a_command_defaults_to_a_private_cluster() {
        for (flags, port, ephemeral) in [("", 0, true), ("--port 4599 ", 4599, true), ("--data x ", 0, false)] {
            let Ok(CliCommand::Dev(dev)) = parse(&format!("keyrum dev {flags}-- pytest --port 1")) else {
                panic!("{flags}")
            };
            assert_eq!((dev.ports(), dev.is_ephemeral()), (vec![port], ephemeral));
            assert_eq!(dev.command, ["pytest", "--port", "1"]);
        }
        assert!(parse("keyrum dev pytest").is_err());
    }

    /// Catches a common duration format that is rejected or misread.
    #[test]
    fn common_duration_formats_are_parsed() {
        for (text, ms) in [("8d", 691_200_000), ("90s", 90_000), ("500ms", 500), ("1h30m", 5_400_000)] {
            let Ok(CliCommand::Clock(Clock::Advance(advance))) = parse(&format!("keyrum clock advance {text}")) else {
                panic!("{text}")
            };
            assert_eq!(advance.by.as_millis(), ms, "{text}");
        }
        for bad in ["8", "-8d", "0s", "10us", "soon"] {
            assert!(parse(&format!("keyrum clock advance {bad}")).is_err(), "{bad}");
        }
    }

    /// Catches a simulation that needs a seed, and a default seed that ends the search of `--without`.
    #[test]
    fn only_a_missing_mechanism_starts_a_search() {
        for (flags, is_search) in [
            ("sim", false),
            ("sim bridge", false),
            ("sim --without pre-vote", true),
            ("sim bridge --without pre-vote", true),
            ("sim bridge --without pre-vote --seed 1", false),
        ] {
            let Ok(CliCommand::Lab(Lab::Sim(args))) = parse(&format!("keyrum lab {flags}")) else { panic!("{flags}") };
            assert_eq!(args.is_search(), is_search, "{flags}");
        }
    }

    /// Catches a simulation of zero length, which would always pass, and numbers of Regions or nodes that the simulator
    /// would not honour.
    #[test]
    fn simulation_flags_are_validated() {
        for bad in ["-1", "0", "-0", "inf", "-inf", "nan", "1e9", "x", ""] {
            let parsed = parse(&format!("keyrum lab sim --seed 1 --minutes={bad}"));
            let message = parsed.unwrap_err().to_string();
            assert!(message.contains("--minutes"), "{bad}: {message}");
        }
        for good in ["0.25", "1", "90"] {
            assert!(parse(&format!("keyrum lab sim --seed 1 --minutes {good}")).is_ok());
        }
        for (flags, is_valid) in [
            ("--region-count 0", false),
            ("--region-count 2", true),
            ("--region-count 3", true),
            ("--region-count 4", false),
            ("--nodes 0", false),
            ("--nodes 5", true),
            ("--nodes 6", false),
            ("x", true),
            ("x --nodes 5", false),
            ("x y", false),
            ("--regions 2", false),
            ("--set nodes=5", false),
            ("--markdown", false),
            ("--seeds 2 --markdown", true),
        ] {
            let parsed = parse(&format!("keyrum lab sim --seed 1 {flags}"));
            assert_eq!(parsed.is_ok(), is_valid, "{flags}");
        }
    }
}
