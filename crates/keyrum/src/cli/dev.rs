//! The arguments of `keyrum dev`, which runs every Region and node in one process.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Arg, Args};
use keyrum_consensus::ReadMode;
use keyrum_endpoint::forward::UpstreamUrl;
use keyrum_node::deployment::Deployment;
use keyrum_node::switch::Switch;
use keyrum_node::topology::DEFAULT_PORT;
use keyrum_provision::contents::SeedOptions;
use keyrum_server::http::WebOrigin;
use keyrum_types::Region;

use super::headings::{AUDIT, AUTOMATION, CLUSTER, DATA, NETWORK};
use super::key_stores::KeyStores;
use super::project::{ProjectChoice, describe_default_regions};
use super::{Console, DEFAULT_DATA_DIR, UnlockArgs};

/// The ID and summary of each argument that `-h` shows. A summary fits on one line of 80 columns.
const SHORT_HELP: [(&str, &str); 13] = [
    ("command", "Run this command against a temporary cluster, and then exit"),
    ("role", "Run COMMAND as this IAM role"),
    ("regions", "Run only these Regions [default: any, when used]"),
    ("seed_files", "Load a template, cdk.out, state, plan or seed file"),
    ("enforce_iam", "Reject unknown roles, principals and access keys"),
    ("propagation_delay", "Let reads lag by up to this duration"),
    ("request_quotas", "Throttle at the request quotas of AWS KMS"),
    ("require_waits", "Replicas and rotations take 2s [default: true]"),
    ("nodes", "Number of nodes in each Region [default: 3]"),
    ("port", "Endpoint's ports; 0 picks a free one [default: 4599]"),
    ("forward", "Forward other AWS services to this emulator"),
    ("data", "Data directory [default: .keyrum]"),
    ("ephemeral", "Discard the data on exit"),
];

#[derive(Debug, Args)]
#[command(mut_arg("role", |role| role.requires("command")), mut_args(describe_default_regions), mut_args(shorten_help))]
pub(crate) struct Dev {
    #[command(flatten)]
    pub(crate) choice: ProjectChoice,
    #[command(flatten)]
    pub(crate) deployment: Deployment,
    #[command(flatten)]
    pub(crate) seed_options: SeedOptions,
    /// First Region of a new cluster, which receives unsigned requests. Other Regions still start on first use. Ignored
    /// with --regions [default: us-east-1]
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    pub(crate) default_region: Option<Region>,
    /// Number of nodes in each Region. Without this flag, an existing data directory keeps its nodes [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=9), help_heading = CLUSTER)]
    pub(crate) nodes: Option<u64>,
    /// Ports that the endpoint listens on. 0 picks a free port, and is the default with a COMMAND [default: 4599]
    #[arg(long, value_delimiter = ',', value_name = "PORT,...", help_heading = NETWORK)]
    port: Vec<u16>,
    /// Also listen on this port as local-kms does: ignore signatures, and serve one account in one Region. Keyrum then
    /// reads the environment variables of local-kms and its seed file
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    pub(crate) local_kms_port: Option<u16>,
    /// URL of another AWS emulator, such as http://moto:5000. Keyrum forwards IAM requests to it, and requests for
    /// services and STS actions that Keyrum lacks. Forwarded IAM changes also apply to Keyrum
    #[arg(long, value_name = "URL", help_heading = NETWORK)]
    pub(crate) forward: Option<UpstreamUrl>,
    /// With --forward, serve all of the Resource Groups Tagging API, or with =false none of it [default: the requests whose type filters or ARNs name only keys]
    #[arg(long, switch(), help_heading = NETWORK)]
    pub(crate) serve_tagging: Option<bool>,
    /// With --forward, make the KMS calls that S3, Secrets Manager and SSM make on AWS, and fail a request whose call
    /// fails [default: true, but a key that no Region has is a placeholder, and passes]
    #[arg(long, switch(), help_heading = NETWORK)]
    pub(crate) service_calls: Option<bool>,
    /// Address that the endpoint listens on
    #[arg(long, default_value = "127.0.0.1", value_name = "ADDRESS", help_heading = NETWORK)]
    pub(crate) bind: IpAddr,
    /// Data directory [default: .keyrum]
    #[arg(long, value_name = "DIR", help_heading = DATA)]
    data: Option<PathBuf>,
    /// Store the data in a temporary directory that is removed on exit. This is the default with a COMMAND
    #[arg(long, conflicts_with = "data", help_heading = DATA)]
    ephemeral: bool,
    /// Let LocalStack's restart action erase the data directory, as it always does with --ephemeral
    #[arg(long, help_heading = DATA)]
    pub(crate) disposable: bool,
    /// Make code fail every time if it does not wait for a new replica, a move of the primary Region or an on-demand
    /// rotation. Each takes at least 2s, or the time of --hold-transient, of which 0s turns the waits off [default: true]
    #[arg(long, switch(), help_heading = keyrum_node::deployment::EMULATION)]
    pub(crate) require_waits: Option<bool>,
    /// Interval between a Raft leader's heartbeats, from 10ms to a third of the election timeout [default: 200ms]
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION", help_heading = CLUSTER)]
    pub(crate) heartbeat: Option<Duration>,
    /// How long a follower waits for its leader before it votes for another node, from 100ms to 30s. Failover takes 1
    /// to 2 times as long [default: 700ms]
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION", help_heading = CLUSTER)]
    pub(crate) election_timeout: Option<Duration>,
    /// Weakest read mode that callers may request with the header `x-keyrum-consistency`
    #[arg(long, default_value = ReadMode::Eventual.name(), value_parser = read_mode_parser(),
          value_name = "MODE", help_heading = CLUSTER)]
    pub(crate) weakest_reads: ReadMode,
    /// Allow web pages from this origin, such as http://localhost:3000, to call the APIs (CORS). Requests from other
    /// origins are rejected. May be repeated
    #[arg(long, value_delimiter = ',', value_name = "ORIGIN", help_heading = NETWORK)]
    pub(crate) allow_origin: Vec<WebOrigin>,
    #[command(flatten)]
    pub(crate) console: Console,
    #[command(flatten)]
    pub(crate) key_stores: KeyStores,
    /// Serve only HTTPS, with the certificate chain in this PEM file, server certificate first. Keyrum reloads the
    /// certificate and its key when the files change. Without this flag, each port serves both HTTP and HTTPS, with the
    /// self-signed certificate certs/endpoint.pem in the data directory
    #[arg(long, value_name = "FILE", requires = "tls_key", help_heading = NETWORK)]
    pub(crate) tls_cert: Option<PathBuf>,
    /// PEM file with the private key for --tls-cert
    #[arg(long, value_name = "FILE", requires = "tls_cert", help_heading = NETWORK)]
    pub(crate) tls_key: Option<PathBuf>,
    /// Write an audit record of every request to this directory, in CloudTrail format. Each node writes its own file,
    /// with one line of JSON per record
    #[arg(long, value_name = "DIR", help_heading = AUDIT)]
    pub(crate) audit: Option<PathBuf>,
    /// Reject requests while their audit records cannot be written
    #[arg(long, requires = "audit", help_heading = AUDIT)]
    pub(crate) audit_required: bool,
    #[command(flatten)]
    pub(crate) unlock_args: UnlockArgs,
    /// Run the *.sh and *.py scripts in this directory in name order, once every Region has a leader. Keyrum writes
    /// --ready-file and prints `Ready.` after the scripts have finished. May be repeated
    #[arg(long, value_name = "DIR", help_heading = DATA)]
    pub(crate) init: Vec<PathBuf>,
    /// Write the cluster's addresses to this file as one line of JSON, once every Region has a leader
    #[arg(long, value_name = "FILE", help_heading = AUTOMATION)]
    pub(crate) ready_file: Option<PathBuf>,
    /// Exit when standard input closes. A parent process can use this flag to make sure that the cluster stops when the
    /// parent exits or crashes. With --ready-file, Keyrum prints no startup banner
    #[arg(long, conflicts_with = "command", help_heading = AUTOMATION)]
    pub(crate) until_stdin_closes: bool,
    #[command(flatten)]
    pub(crate) role: super::RoleArgs,
    /// Command to run once every Region has a leader, with environment variables that point AWS clients at the cluster.
    /// When the command exits, Keyrum stops and exits with the same status, or with 1 if a fault has affected nothing
    #[arg(id = "command", last = true, value_name = "COMMAND")]
    pub(crate) program: Vec<OsString>,
}

impl Dev {
    /// Returns whether the user has declared that the cluster's data need not last.
    pub(crate) fn is_disposable(&self) -> bool {
        self.is_ephemeral() || self.disposable
    }

    /// Returns the ports that the endpoint listens on. The list is never empty.
    pub(crate) fn ports(&self) -> Vec<u16> {
        match &self.port[..] {
            [] if self.program.is_empty() => vec![DEFAULT_PORT],
            [] => vec![0],
            ports => ports.to_vec(),
        }
    }

    /// Returns whether the data is stored in a temporary directory: with `--ephemeral`, or with a program and no
    /// `--data`.
    pub(crate) fn is_ephemeral(&self) -> bool {
        self.ephemeral || (self.data.is_none() && !self.program.is_empty())
    }

    /// Returns the data directory. An ephemeral cluster does not use it.
    pub(crate) fn data(&self) -> PathBuf {
        let flag = self.data.clone();
        flag.unwrap_or_else(|| PathBuf::from(DEFAULT_DATA_DIR))
    }
}

fn read_mode_parser() -> impl TypedValueParser<Value = ReadMode> {
    PossibleValuesParser::new(ReadMode::ALL.map(ReadMode::name)).map(|name| {
        let mode = ReadMode::ALL.into_iter().find(|mode| mode.name() == name);
        mode.expect("clap accepts only the names of read modes")
    })
}

/// Summarizes an argument in `-h`, or hides it there. `--help` keeps its full description.
fn shorten_help(arg: Arg) -> Arg {
    let Some((_, summary)) = SHORT_HELP.iter().find(|(id, _)| arg.get_id() == id) else {
        return arg.hide_short_help(true);
    };
    let description = arg.get_long_help().or(arg.get_help()).cloned().unwrap_or_default();
    arg.help(*summary).long_help(description)
}

#[cfg(test)]
mod tests {
    use super::SHORT_HELP;
    use crate::cli::parser;

    /// Catches a short help that outgrows a screen or loses a renamed flag, and a flag that neither help shows.
    #[test]
    fn the_short_help_fits_on_a_screen() {
        let mut dev = parser::command().find_subcommand("dev").unwrap().clone().term_width(80);
        let short = dev.render_help().to_string();
        assert!(short.lines().count() <= 40, "{short}");
        for (id, summary) in SHORT_HELP {
            assert!(short.contains(summary), "{id}: {short}");
        }

        let long = dev.render_long_help().to_string();
        for flag in dev.get_arguments().filter(|arg| !arg.is_hide_set()).filter_map(|arg| arg.get_long()) {
            assert!(long.contains(&format!("--{flag}")), "{flag}");
        }
    }
}
