//! The command line.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use keyrum_control::client_environment::DATA_VARIABLE;
use keyrum_types::{AccountId, KeyId, NodeId, Region};

mod answer;
mod bundle;
mod cluster;
mod console;
mod dev;
pub(crate) mod environment;
mod fault;
mod fault_store;
mod key_files;
mod key_stores;
mod lab;
mod policy;
mod xks;

pub(crate) use answer::{Answer as FaultAnswer, How as AnswerHow};
pub(crate) use bundle::{MakeBundle, UnpackBundle};
pub(crate) use cluster::{
    AddRegion, Certs, CertsStatus, Cluster, CopyCluster, NewNode, NodeTarget, OneNode, Place,
    Rescue, Reunite, RotateCerts, Show, Status, Target, Up,
};
pub(crate) use console::Console;
pub(crate) use dev::Dev;
pub(crate) use fault::{DiskError, DiskTrouble, Fault, Lasting};
pub(crate) use fault_store::{StoreFault, WhichStore};
pub(crate) use key_files::{
    KeyFiles, KeyFilesBackup, KeyFilesLock, KeyFilesRestore, KeyFilesUnlock, LockWith, Opener,
    STANDARD_INPUT, ShareCounts,
};
pub(crate) use lab::{Lab, LabReport, LabSim};
pub(crate) use policy::{Explain, Policy};
pub(crate) use xks::{Hsm, HsmModule, XksFault, XksProxy, XksRotate, XksRun, XksVerb};

/// The data folder unless one is named.
pub(crate) const DEFAULT_DATA: &str = ".keyrum";

/// The endpoint's port unless one is named.
pub(crate) const DEFAULT_PORT: u16 = 4599;

/// Returns the data directory that the environment names.
pub(crate) fn data_variable() -> Option<PathBuf> {
    let named = std::env::var_os(DATA_VARIABLE).filter(|folder| !folder.is_empty());
    named.map(PathBuf::from)
}

/// The data folder of the cluster that a command is about, unless one is named.
pub(crate) fn running_data() -> PathBuf {
    data_variable().unwrap_or_else(|| PathBuf::from(DEFAULT_DATA))
}

/// A key management service with the AWS KMS API, on Raft.
#[derive(Debug, Parser)]
#[command(
    name = "keyrum",
    version,
    max_term_width = 100,
    arg_required_else_help = true
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Run every Region and node in one process
    ///
    /// Each flag is an environment variable, too: --allow-origin is KEYRUM_ALLOW_ORIGIN.
    Dev(Box<Dev>),
    /// Run one node in one process
    Node(Node),
    /// Run the endpoint for all Regions by itself, such as one on each machine
    ///
    /// It passes calls on to nodes that live, follows nodes and Regions that come and go, and keeps nothing: any
    /// number may run, and each may end at any time.
    Endpoint(Endpoint),
    /// Run and handle a local cluster, one process per node
    #[command(subcommand)]
    Cluster(Cluster),
    /// Read the event history
    #[command(subcommand)]
    Log(Log),
    /// Move the Regions' clocks
    #[command(subcommand)]
    Clock(Clock),
    /// Declare and change accounts, users, roles and access keys
    #[command(subcommand)]
    Identity(Identity),
    /// Ask who may do what
    #[command(subcommand)]
    Policy(Policy),
    /// Handle the domain keys, which seal everything secret
    #[command(subcommand)]
    DomainKey(DomainKey),
    /// Run experiments with faults
    #[command(subcommand)]
    Lab(Lab),
    /// Break a running test cluster by hand: links, disks, processes
    #[command(subcommand)]
    Fault(Fault),
    /// Run a stand-in for an external key store proxy: to test a KMS against, or to learn the protocol
    XksProxy(XksProxy),
    /// Manage the mock HSMs of a test cluster
    #[command(subcommand)]
    Hsm(Hsm),
    /// Answer for a token of a PKCS#11 module; nodes start this
    #[command(hide = true)]
    HsmModule(HsmModule),
    /// Check that an endpoint or a node is ready for requests; exit with status 1 if not
    Health(Health),
    /// Print what lets a shell complete these commands, such as for bash in
    /// ~/.local/share/bash-completion/completions/keyrum
    Completions {
        /// Which shell
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Health {
    /// Check only that the process responds (liveness), whether or not it is ready
    #[arg(long)]
    pub(crate) live: bool,
    /// Such as http://127.0.0.1:4599 [default: where `keyrum dev` listens in this environment]
    pub(crate) url: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Node {
    /// Topology file
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// The node's Region
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Region,
    /// The node's id
    #[arg(long, value_name = "ID")]
    pub(crate) node: NodeId,
    /// Data folder; else the topology file's, else .keyrum
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) console: Console,
    /// Let the console change keys, and not only show them
    #[arg(long, conflicts_with = "no_console")]
    pub(crate) console_acts: bool,
    #[command(flatten)]
    pub(crate) opener: Opener,
    /// Read what opens the domain key from standard input, up to an empty line, and stop when that
    /// closes: how `cluster up` takes its nodes along when it dies
    #[arg(long, hide = true)]
    pub(crate) supervised: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Endpoint {
    /// Topology file, the nodes' own
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Data folder, which says where the nodes are; else the topology file's, else .keyrum
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Address to listen on [default: the topology file's]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) bind: Option<IpAddr>,
    /// Port to listen on; 0 takes a free one [default: the topology file's]
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<u16>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Log {
    /// Show a Region's events, oldest first, and where the history begins
    Show(LogShow),
}

#[derive(Debug, Args)]
pub(crate) struct LogShow {
    /// Whose events
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Region,
    /// Only the events of this key
    #[arg(long, value_name = "ID")]
    pub(crate) key_id: Option<KeyId>,
    /// Show that key as it was after this entry, as JSON
    #[arg(long, value_name = "INDEX", requires = "key_id")]
    pub(crate) at: Option<u64>,
    #[command(flatten)]
    pub(crate) cluster: Place,
    /// Print one JSON object per log entry
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Clock {
    /// Move the clock of every Region ahead, for good; test clusters only
    ///
    /// Of a Region that does not answer or has no quorum, the clock stays behind, and the command
    /// says so and fails. `keyrum clock level` moves it once the Region is back.
    Advance(ClockAdvance),
    /// Move the clocks that stayed behind to the one furthest ahead; test clusters only
    ///
    /// Needed after `keyrum clock advance` while a Region was down. What was due there in the time
    /// that is skipped happens then.
    Level(Target),
}

#[derive(Debug, Args)]
pub(crate) struct ClockAdvance {
    /// How far, such as 8d, 90s, 500ms or 1h30m
    #[arg(value_parser = whole_millis, value_name = "DURATION")]
    pub(crate) by: Duration,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// Which cluster's identities, and how they are shown.
#[derive(Debug, Args)]
pub(crate) struct IdentityPlace {
    #[command(flatten)]
    pub(crate) cluster: Place,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// A NAME is 111122223333, 111122223333:user/ada, 111122223333:role/ops, or an ARN.
#[derive(Debug, Subcommand)]
pub(crate) enum Identity {
    /// List accounts, users, roles and the ids of their access keys
    List {
        /// Only this account
        #[arg(long, value_name = "12 DIGITS")]
        account: Option<AccountId>,
        #[command(flatten)]
        place: IdentityPlace,
    },
    /// Show one with its policies, as JSON
    Show {
        /// An account, user or role
        name: String,
        #[command(flatten)]
        place: IdentityPlace,
    },
    /// Make what a TOML file describes, or replace it; what the file does not describe stays
    Apply {
        /// As for `--identities`
        file: PathBuf,
        #[command(flatten)]
        place: IdentityPlace,
    },
    /// Delete a user, a role, or an account without any
    ///
    /// Its access keys and sessions are worth nothing from then on. One made later under the same
    /// name is another: what named this one does not name that.
    Delete {
        /// An account, user or role
        name: String,
        #[command(flatten)]
        place: IdentityPlace,
    },
    /// Make an access key for a user, or for an account's root, and show its secret this once
    CreateAccessKey {
        /// An account or user
        name: String,
        #[command(flatten)]
        place: IdentityPlace,
    },
    /// Let a disabled access key be used again
    EnableAccessKey {
        /// Such as AKIA...
        id: String,
        #[command(flatten)]
        place: IdentityPlace,
    },
    /// Stop an access key from being used
    DisableAccessKey {
        /// Such as AKIA...
        id: String,
        #[command(flatten)]
        place: IdentityPlace,
    },
    /// Delete an access key
    DeleteAccessKey {
        /// Such as AKIA...
        id: String,
        #[command(flatten)]
        place: IdentityPlace,
    },
    /// Give a user or role a policy, or replace the one of that name
    PutPolicy {
        /// A user or role
        name: String,
        /// What the policy is called
        policy: String,
        /// Its JSON
        file: PathBuf,
        #[command(flatten)]
        place: IdentityPlace,
    },
    /// Take a policy away from a user or role
    DeletePolicy {
        /// A user or role
        name: String,
        /// What the policy is called
        policy: String,
        #[command(flatten)]
        place: IdentityPlace,
    },
}

/// Which Region's domain key.
#[derive(Debug, Args)]
pub(crate) struct DomainKeyPlace {
    #[command(flatten)]
    pub(crate) cluster: Place,
    /// Which Region's [default: all; `abandon` and `destroy` act on one, which is the default where
    /// there is no other]
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<Region>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KeyVersions {
    /// Show the versions, and what each waits for
    Status {
        #[command(flatten)]
        place: DomainKeyPlace,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Make a new version, and have everything sealed under it
    ///
    /// It seals once every node has it on its disk. What was sealed before is sealed anew in the
    /// background; the old version stays, to open what callers hold of its time, until it is
    /// destroyed.
    Rotate {
        #[command(flatten)]
        place: DomainKeyPlace,
        /// How long to wait for the end; it goes on without
        #[arg(long, default_value = "60s", value_parser = humantime::parse_duration, value_name = "DURATION")]
        wait: Duration,
    },
    /// Take a version back that does not seal yet
    Abandon {
        /// Which version
        version: u32,
        #[command(flatten)]
        place: DomainKeyPlace,
    },
    /// Destroy a version that nothing needs any more
    ///
    /// Once every node has forgotten the log of its time, each takes it from its file: whatever was
    /// deleted before is beyond recovery then, wherever copies of disks may be.
    Destroy {
        /// Which version
        version: u32,
        #[command(flatten)]
        place: DomainKeyPlace,
        /// How long to wait for the end; it goes on without
        #[arg(long, default_value = "60s", value_parser = humantime::parse_duration, value_name = "DURATION")]
        wait: Duration,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum DomainKey {
    #[command(flatten)]
    Versions(KeyVersions),
    #[command(flatten)]
    Files(KeyFiles),
}

fn whole_millis(text: &str) -> Result<Duration, String> {
    let by = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if by.subsec_nanos() % 1_000_000 != 0 || by.is_zero() {
        return Err("a clock moves by whole milliseconds, at least one".to_owned());
    }
    Ok(by)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parse(line: &str) -> Result<Verb, clap::Error> {
        Cli::try_parse_from(line.split(' ')).map(|cli| cli.verb)
    }

    /// Catches flags that contradict each other in a way only a debug build would meet.
    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    /// Catches a default that differs from what docs/guides/clients.md and `--help` promise.
    #[test]
    fn dev_needs_no_flags() {
        let Ok(Verb::Dev(dev)) = parse("keyrum dev") else {
            panic!()
        };
        assert_eq!(dev.regions, []);
        assert_eq!((dev.nodes, dev.ports()), (None, vec![4599]));
        assert_eq!(dev.data(), PathBuf::from(".keyrum"));
        assert!(!dev.is_ephemeral());
        let Ok(Verb::Dev(dev)) = parse("keyrum dev --ephemeral --port 0") else {
            panic!()
        };
        assert!(dev.is_ephemeral());
        assert_eq!(dev.propagation_delay + dev.hold_transient, Duration::ZERO);
        let waits = "--propagation-delay 5m --hold-transient 1500ms";
        let Ok(Verb::Dev(dev)) = parse(&format!("keyrum dev {waits}")) else {
            panic!()
        };
        let waits = [dev.propagation_delay, dev.hold_transient];
        assert_eq!(waits.map(|wait| wait.as_millis()), [300_000, 1_500]);
        assert!(parse("keyrum dev --propagation-delay 301s").is_err());
        assert!(parse("keyrum dev --hold-transient 2").is_err());
        assert!(parse("keyrum dev --ephemeral --data x").is_err());
        assert!(parse("keyrum dev --regions nowhere").is_err());
    }

    /// Catches a command that gets in the way of a cluster that runs already, or loses data that it was to keep.
    #[test]
    fn a_command_has_a_cluster_of_its_own() {
        for (flags, port, ephemeral) in [
            ("", 0, true),
            ("--port 4599 ", 4599, true),
            ("--data x ", 0, false),
        ] {
            let Ok(Verb::Dev(dev)) = parse(&format!("keyrum dev {flags}-- pytest --port 1")) else {
                panic!("{flags}")
            };
            assert_eq!((dev.ports(), dev.is_ephemeral()), (vec![port], ephemeral));
            assert_eq!(dev.command, ["pytest", "--port", "1"]);
        }
        assert!(parse("keyrum dev pytest").is_err());
    }

    /// Catches durations people type being refused, or read as something else.
    #[test]
    fn durations_are_what_people_type() {
        for (text, ms) in [
            ("8d", 691_200_000),
            ("90s", 90_000),
            ("500ms", 500),
            ("1h30m", 5_400_000),
        ] {
            let Ok(Verb::Clock(Clock::Advance(advance))) =
                parse(&format!("keyrum clock advance {text}"))
            else {
                panic!("{text}")
            };
            assert_eq!(advance.by.as_millis(), ms, "{text}");
        }
        for bad in ["8", "-8d", "0s", "10us", "soon"] {
            assert!(
                parse(&format!("keyrum clock advance {bad}")).is_err(),
                "{bad}"
            );
        }
    }

    /// Catches a simulation of no length at all, which would pass, and one of other Regions than
    /// are asked for.
    #[test]
    fn a_simulation_has_a_length() {
        for bad in ["-1", "0", "-0", "inf", "-inf", "nan", "1e9", "x", ""] {
            let parsed = parse(&format!("keyrum lab sim --seed 1 --minutes={bad}"));
            let words = parsed.unwrap_err().to_string();
            assert!(words.contains("--minutes"), "{bad}: {words}");
        }
        for good in ["0.25", "1", "90"] {
            assert!(parse(&format!("keyrum lab sim --seed 1 --minutes {good}")).is_ok());
        }
        for (what, fits) in [
            ("--regions 0", false),
            ("--regions 2", true),
            ("--regions 3", true),
            ("--regions 4", false),
            ("--nodes 0", false),
            ("--nodes 5", true),
            ("--nodes 6", false),
            ("--scenario x", true),
            ("--scenario x --nodes 5", false),
            ("--markdown", false),
            ("--seeds 2 --markdown", true),
        ] {
            let parsed = parse(&format!("keyrum lab sim --seed 1 {what}"));
            assert_eq!(parsed.is_ok(), fits, "{what}");
        }
    }
}
