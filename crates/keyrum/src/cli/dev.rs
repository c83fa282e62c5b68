//! `keyrum dev ...`: every Region and node in one process.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use keyrum_consensus::ReadMode;
use keyrum_node::topology::{DEFAULT_PORT, short_wait};
use keyrum_server::http::WebOrigin;
use keyrum_types::{AccountId, Region};

use super::key_stores::KeyStores;
use super::{Console, DEFAULT_DATA, Opener};

#[derive(Debug, Args)]
pub(crate) struct Dev {
    /// Regions, the first of which takes unsigned requests [default: those of the data folder; in an
    /// empty one us-east-1,eu-west-1]
    #[arg(long, value_delimiter = ',', value_name = "NAME,...")]
    pub(crate) regions: Vec<Region>,
    /// Nodes in each Region; those of the data folder if it has some [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub(crate) nodes: Option<u64>,
    /// Port of the endpoint, or several; 0 takes a free one, which is also the default with a COMMAND
    /// [default: 4599]
    #[arg(long, value_delimiter = ',', value_name = "PORT,...")]
    port: Vec<u16>,
    /// Address of the endpoint
    #[arg(long, default_value = "127.0.0.1")]
    pub(crate) bind: IpAddr,
    /// Data folder [default: .keyrum]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Keep the data in a temporary folder that is removed at the end; the default with a COMMAND
    #[arg(long, conflicts_with = "data")]
    ephemeral: bool,
    /// Account of every caller whose access key id is not itself 12 digits
    #[arg(long, default_value = "000000000000", value_name = "12 DIGITS")]
    pub(crate) account: AccountId,
    /// Let reads lag behind by up to this long, 0 to 5m, on each node by another time, as the real
    /// service warns that they may. A call with the header `x-keyrum-consistency: linearizable`
    /// does not lag
    #[arg(long, default_value = "0s", value_parser = short_wait, value_name = "DURATION")]
    pub(crate) propagation_delay: Duration,
    /// Interval between a leader's heartbeats, from 10ms to a third of the election timeout [default: 200ms]
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
    pub(crate) heartbeat: Option<Duration>,
    /// How long a follower waits for its leader before it votes for another, 100ms to 30s. Failover takes 1.5 to 2
    /// times as long [default: 700ms]
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
    pub(crate) election_timeout: Option<Duration>,
    /// Let callers choose no weaker reads than these with the header `x-keyrum-consistency`
    #[arg(long, default_value = ReadMode::Eventual.name(), value_parser = read_mode(), value_name = "MODE")]
    pub(crate) weakest_reads: ReadMode,
    /// Let web pages of this origin call the APIs, such as http://localhost:3000; may be repeated.
    /// Pages of others are refused
    #[arg(long, value_delimiter = ',', value_name = "ORIGIN")]
    pub(crate) allow_origin: Vec<WebOrigin>,
    #[command(flatten)]
    pub(crate) console: Console,
    /// Keep every Creating and Updating of keys, and every CONNECTING and DISCONNECTING of custom key stores, for
    /// at least this long, 0 to 5m
    #[arg(long, default_value = "0s", value_parser = short_wait, value_name = "DURATION")]
    pub(crate) hold_transient: Duration,
    /// Believe documents of attested callers (Recipient) that lead to a certificate in this PEM file,
    /// in place of AWS's root of Nitro enclaves
    #[arg(long, value_name = "FILE")]
    pub(crate) attestation_root: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) key_stores: KeyStores,
    /// Speak HTTPS with the certificate in this PEM file, followed by those it leads through. Both
    /// files are read again when they change
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key of the certificate, in a PEM file
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Make the keys and aliases that this YAML file describes, with the material it gives, unless
    /// they are there already; Keyrum's own form, or local-kms'
    #[arg(long, value_name = "FILE")]
    pub(crate) seed: Option<PathBuf>,
    /// Declare the accounts, users, roles and access keys of this TOML file, unless they are there
    /// already (cluster-config/identities.toml explains it). Their signatures are checked; other
    /// access keys are taken as before
    #[arg(long, value_name = "FILE")]
    pub(crate) identities: Option<PathBuf>,
    /// Let accounts make only as many calls in a second as the real service does by default, or, with
    /// a factor such as 0.1, so many times that
    #[arg(long, value_name = "FACTOR", num_args = 0..=1, require_equals = true,
          default_missing_value = "1", value_parser = factor)]
    pub(crate) request_quotas: Option<f64>,
    /// Keep a record of every call in this folder, in the form of CloudTrail's: one file for each node,
    /// a line of JSON for each record
    #[arg(long, value_name = "DIR")]
    pub(crate) audit: Option<PathBuf>,
    /// Refuse calls while their records cannot be written
    #[arg(long, requires = "audit")]
    pub(crate) audit_required: bool,
    #[command(flatten)]
    pub(crate) opener: Opener,
    /// Run the scripts (*.sh, *.py) of this folder, in the order of their names, once every Region has a leader.
    /// The ready file and the line `Ready.` wait for them
    #[arg(long, value_name = "DIR")]
    pub(crate) init: Option<PathBuf>,
    /// Write one line of JSON here once every Region has a leader
    #[arg(long, value_name = "FILE")]
    pub(crate) ready_file: Option<PathBuf>,
    /// Stop when standard input closes: for a program that takes the cluster along when it ends, however
    /// it ends
    #[arg(long, conflicts_with = "command")]
    pub(crate) until_stdin_closes: bool,
    /// Run this once every Region has a leader, with an environment that leads AWS clients to the cluster, and
    /// end with it and its status
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

impl Dev {
    /// At least one.
    pub(crate) fn ports(&self) -> Vec<u16> {
        match &self.port[..] {
            [] if self.command.is_empty() => vec![DEFAULT_PORT],
            [] => vec![0],
            named => named.to_vec(),
        }
    }

    pub(crate) fn is_ephemeral(&self) -> bool {
        self.ephemeral || (self.data.is_none() && !self.command.is_empty())
    }

    /// The data folder, unless it is ephemeral.
    pub(crate) fn data(&self) -> PathBuf {
        let named = self.data.clone();
        named.unwrap_or_else(|| PathBuf::from(DEFAULT_DATA))
    }
}

fn read_mode() -> impl TypedValueParser<Value = ReadMode> {
    PossibleValuesParser::new(ReadMode::ALL.map(ReadMode::name)).map(|name| {
        let mode = ReadMode::ALL.into_iter().find(|mode| mode.name() == name);
        mode.expect("only these are possible")
    })
}

fn factor(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(factor) if factor > 0.0 && factor.is_finite() => Ok(factor),
        _ => Err("a factor is a number greater than 0".to_owned()),
    }
}
