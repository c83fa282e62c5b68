//! The top-level commands. Their subcommands and flags are in the submodules.
//!
//! Doc comments on the variants and fields of these types are the `--help` text, from which the command reference in
//! docs/reference is generated.

use clap::{Parser, Subcommand};

mod bundle;
mod clock;
mod cluster;
mod command_groups;
mod console;
mod dev;
mod domain_key;
mod duration;
mod env;
pub(crate) mod environment;
mod explore;
mod failover;
mod fault;
mod headings;
mod health;
mod identity;
mod key_files;
mod key_stores;
mod lab;
mod log;
mod outputs;
pub(crate) mod parser;
mod policy;
mod project;
mod role;
mod standalone;
mod suggestions;
mod test;
#[cfg(test)]
mod tests;
mod variable_names;
mod xks;

pub(crate) use self::role::{CreateSession, RoleArgs};
pub(crate) use bundle::{CreateBundle, UnpackBundle};
pub(crate) use clock::Clock;
pub(crate) use cluster::{
    AddNode, AddRegion, BackUpCluster, Certs, Cluster, ClusterSelector, NodeTarget, RemoveNode, RemoveRegion,
    RestoreCluster, Status, Up,
};
pub(crate) use console::Console;
pub(crate) use dev::Dev;
pub(crate) use domain_key::{DomainKey, KeyVersions};
use duration::parse_whole_millis;
pub(crate) use env::{Env, ShellSyntax};
pub(crate) use explore::LabExplore;
pub(crate) use failover::{Failover, FailoverCheck, FailoverReduce};
pub(crate) use fault::Fault;
pub(crate) use health::Health;
pub(crate) use identity::Identity;
pub(crate) use key_files::{KeyFiles, LockArgs, UnlockArgs};
pub(crate) use lab::{Lab, LabCompare, LabOutputs, LabReport, LabSim, LabSweep};
pub(crate) use log::{Log, LogShow, LogVerify};
pub(crate) use policy::{Explain, Policy};
pub(crate) use project::{NamedProject, ProjectChoice, ShowProject};
pub(crate) use standalone::{Endpoint, Node};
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
