//! The subcommands and arguments of `keyrum fault`, and their conversion to requests of the control API.
//!
//! A *party* of a network fault is a node or a Region.

use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use keyrum_control::discovery::leader::OrLeader;
use keyrum_control::faults::{FaultRequest, FaultSpec, OutageMode};
use keyrum_peers::NodeName;
use keyrum_peers::faults::{DELAY_MAX, Direction, HeldKey, NodeOrRegion, PartitionShape, Rate};
use keyrum_types::Region;

use super::api_fault::ApiFaultArgs;
use super::disk_fault_alias::{DiskFaultAlias, disk_fault};
use super::key_store_fault::{MockStoreFault, StoreFaultAlias};
use super::{ClusterSelector, Status};
use crate::Failure;

/// The subcommands of `keyrum fault`. A PARTY is a node, such as us-east-1/2, or a Region; us-east-1/leader is the
/// Region's current leader.
#[derive(Debug, Subcommand)]
pub(crate) enum Fault {
    #[command(flatten)]
    Inject(Inject),
    /// Clear one fault, or clear all faults and also restart killed nodes and resume paused nodes
    Heal(Heal),
    /// Show the active faults and their effects so far
    Status(Status),
}

/// The faults. They have the same names in the control API and in scenario files.
#[derive(Debug, Subcommand)]
pub(crate) enum Inject {
    /// Partition the network between nodes or Regions
    ///
    /// With one node, the partition isolates that node from every other node. With one Region, it isolates that Region
    /// from all other Regions. With two parties, it separates them from each other. Connections stay open: data is held
    /// back, and is delivered when the fault is cleared.
    #[command(after_help = "Examples:
  # Isolate one node for 30 seconds
  keyrum fault cut us-east-1/2 --for 30s

  # Partition two Regions from each other
  keyrum fault cut us-east-1 eu-west-1

  # Put the leader on the minority side of a partition
  keyrum fault cut us-east-1 --shape minority")]
    Cut(Cut),
    /// Add network latency, in each direction
    ///
    /// Within a Region, a delay acts as a partition once the round trip nears the election timeout: about 330ms
    /// each way by default.
    #[command(after_help = "Examples:
  # Add 50 to 60 ms of latency in each direction between two Regions
  keyrum fault delay 50ms us-east-1 eu-west-1 --jitter 10ms")]
    Delay(Delay),
    /// Simulate packet loss. TCP retransmits each lost segment, which delays later data by at least 200ms
    Lose(Lose),
    /// Limit the bandwidth of each link, in each direction
    ///
    /// All connections between two nodes share their link's limit. With --clients, a node's clients share one limit.
    Bandwidth(Bandwidth),
    /// Respond to API requests with an error, with a delay, or not at all
    #[command(after_help = "Examples:
  # Throttle 10% of Decrypt requests
  keyrum fault answer ThrottlingException Decrypt --share 10%

  # Execute the next CreateKey request, but return an error to the caller
  keyrum fault answer KMSInternalException CreateKey --after-change --times 1")]
    Answer(Box<ApiFaultArgs>),
    /// Fail all KMS requests of a Region, and partition it from the other Regions
    #[command(after_help = "Examples:
  # Make the requests of us-east-1 hang for 30 seconds
  keyrum fault outage us-east-1 --mode hanging --for 30s")]
    Outage(Outage),
    /// Hide new writes from reads and from dependent writes, as the eventual consistency of AWS KMS can
    Lag(Lag),
    /// Keep keys in the states Creating and Updating, and keep rotations in progress
    ///
    /// Messages between Regions wait until the fault is cleared. `keyrum test step` delivers them one by one.
    Hold(Hold),
    /// Kill a node immediately, to simulate a crash
    Kill(ProcessFault),
    /// Pause a node, so that it hangs with its connections open
    Pause(ProcessFault),
    /// Make a node's disk syncs fail, which stops the node until `keyrum fault heal`
    SyncFails(FailingDisk),
    /// Make a node's disk full, which stops the node until the fault is cleared
    #[command(after_help = "Examples:
  # Fill a node's disk for 30 seconds
  keyrum fault disk-full us-east-1/2 --for 30s")]
    DiskFull(FailingDisk),
    /// Make a node's disk reads fail, which stops the node until `keyrum fault heal`
    ReadFails(FailingDisk),
    /// Add latency to each of a node's disk syncs
    SlowDisk(SlowDisk),
    /// Flip a bit in a file of a killed node
    #[command(after_help = "Examples:
  # Corrupt the journal of a killed node
  keyrum fault kill us-east-1/3
  keyrum fault flip us-east-1/3")]
    Flip(CorruptFile),
    /// Remove the last bytes written to a file of a killed node, as a torn write does
    Tear(CorruptFile),
    #[command(flatten)]
    MockStore(MockStoreFault),
    /// Alias for the disk faults and for flip and tear
    #[command(hide = true)]
    Error(DiskFaultAlias),
    /// Alias for the store-* faults
    #[command(hide = true)]
    Store(StoreFaultAlias),
}

impl Inject {
    /// Returns the fault request, and the cluster to send it to.
    pub(crate) fn into_request(self) -> Result<(FaultRequest, ClusterSelector), Failure> {
        let (spec, common) = match self {
            Self::Cut(args) => {
                let spec = FaultSpec::Cut {
                    targets: args.links.parties,
                    direction: args.links.direction,
                    clients: args.links.clients,
                    shape: args.shape,
                };
                (spec, args.common)
            }
            Self::Delay(args) => {
                let spec = FaultSpec::Delay {
                    targets: args.links.parties,
                    direction: args.links.direction,
                    clients: args.links.clients,
                    by_ms: to_millis(args.by),
                    jitter_ms: args.jitter.map_or(0, to_millis),
                };
                (spec, args.common)
            }
            Self::Lose(args) => {
                let spec = FaultSpec::Lose {
                    targets: args.links.parties,
                    direction: args.links.direction,
                    clients: args.links.clients,
                    share: args.share,
                };
                (spec, args.common)
            }
            Self::Bandwidth(args) => {
                let spec = FaultSpec::Bandwidth {
                    targets: args.links.parties,
                    direction: args.links.direction,
                    clients: args.links.clients,
                    bits_per_second: args.rate,
                };
                (spec, args.common)
            }
            Self::Answer(args) => {
                let spec = FaultSpec::Answer {
                    answer: args.effect,
                    operations: args.operations,
                    region: args.region,
                    key: args.key,
                    caller: args.caller,
                    share: Some(args.share),
                    seed: args.seed,
                    times: args.times,
                    after_change: args.after_change,
                };
                (spec, args.common)
            }
            Self::Outage(Outage {
                region,
                mode,
                kms_only,
                common,
            }) => (
                FaultSpec::Outage {
                    region,
                    mode,
                    kms_only: kms_only.then_some(true),
                },
                common,
            ),
            Self::Lag(Lag { region, common }) => (FaultSpec::Lag { region }, common),
            Self::Hold(Hold {
                key,
                pending_rotations,
                common,
            }) => (
                FaultSpec::Hold {
                    key,
                    pending_rotations,
                },
                common,
            ),
            Self::Kill(args) => (FaultSpec::Kill { node: args.node }, args.common),
            Self::Pause(args) => (FaultSpec::Pause { node: args.node }, args.common),
            Self::SyncFails(FailingDisk {
                node,
                after,
                common,
            }) => (FaultSpec::SyncFails { node, after }, common),
            Self::DiskFull(FailingDisk {
                node,
                after,
                common,
            }) => (FaultSpec::DiskFull { node, after }, common),
            Self::ReadFails(FailingDisk {
                node,
                after,
                common,
            }) => (FaultSpec::ReadFails { node, after }, common),
            Self::SlowDisk(SlowDisk { by, node, common }) => {
                let by_ms = to_millis(by);
                (FaultSpec::SlowDisk { node, by_ms }, common)
            }
            Self::Flip(CorruptFile {
                node,
                file,
                cluster,
            }) => {
                let (duration, file) = (None, Some(file));
                (
                    FaultSpec::Flip { node, file },
                    CommonFaultArgs { duration, cluster },
                )
            }
            Self::Tear(CorruptFile {
                node,
                file,
                cluster,
            }) => {
                let (duration, file) = (None, Some(file));
                (
                    FaultSpec::Tear { node, file },
                    CommonFaultArgs { duration, cluster },
                )
            }
            Self::MockStore(fault) => fault.into_spec(),
            Self::Error(args) => (disk_fault(&args)?, args.common),
            Self::Store(args) => args.stores.into_fault_spec(args.fault),
        };
        let for_ms = common.duration.map(to_millis);
        Ok((FaultRequest { spec, for_ms }, common.cluster))
    }
}

pub(super) fn to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[derive(Debug, Args)]
pub(crate) struct Outage {
    /// Region, such as us-east-1
    region: Region,
    /// How the Region's requests fail
    #[arg(long, value_parser = outage_mode_parser(), default_value = "unavailable")]
    mode: OutageMode,
    /// Keep STS and IAM up. KEYRUM_OUTAGE_KMS_ONLY=1, for this command or for the cluster, has the same effect
    #[arg(long)]
    kms_only: bool,
    #[command(flatten)]
    common: CommonFaultArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Lag {
    /// Region, such as us-east-1 [default: all Regions]
    region: Option<Region>,
    #[command(flatten)]
    common: CommonFaultArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Hold {
    /// Key ID or key ARN of the only key to hold, with its replicas [default: all keys and custom key stores]
    #[arg(long, value_name = "KEY_ID", value_parser = |text: &str| HeldKey::try_from(text.to_owned()))]
    key: Option<HeldKey>,
    /// Make a key without replicas keep its old material after RotateKeyOnDemand, until the hold ends
    #[arg(long)]
    pending_rotations: bool,
    #[command(flatten)]
    common: CommonFaultArgs,
}

#[derive(Debug, Args)]
pub(crate) struct FailingDisk {
    /// Node, such as us-east-1/2, or us-east-1/leader for the current leader
    #[arg(value_name = "REGION/ID")]
    node: OrLeader<NodeName>,
    /// Number of disk operations of this kind that succeed first
    #[arg(long, default_value_t = 0, value_name = "N")]
    after: u64,
    #[command(flatten)]
    common: CommonFaultArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SlowDisk {
    /// Latency to add, such as 200ms; at most 5m
    #[arg(value_parser = parse_delay, value_name = "DURATION")]
    by: Duration,
    /// Node, such as us-east-1/2, or us-east-1/leader for the current leader
    #[arg(value_name = "REGION/ID")]
    node: OrLeader<NodeName>,
    #[command(flatten)]
    common: CommonFaultArgs,
}

#[derive(Debug, Args)]
pub(crate) struct CorruptFile {
    /// Killed node, such as us-east-1/2
    #[arg(value_name = "REGION/ID")]
    node: OrLeader<NodeName>,
    /// File to corrupt: journal, mark, rows, snapshot, history, or a path in the node's store directory. `keyrum fault
    /// heal` does not repair it
    #[arg(value_name = "FILE", default_value = "journal")]
    file: String,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

/// Selects the connections that a network fault affects.
#[derive(Debug, Args)]
pub(crate) struct LinkSelector {
    /// One or two nodes or Regions, such as us-east-1/2, us-east-1/leader or eu-west-1
    #[arg(value_name = "PARTY", num_args = 1..=2, required = true)]
    pub(crate) parties: Vec<OrLeader<NodeOrRegion>>,
    /// Affect only the traffic that the first party receives (in) or sends (out)
    #[arg(long, value_parser = direction_parser(), default_value = "both")]
    pub(crate) direction: Direction,
    /// Affect client connections instead of connections between nodes. The cluster's endpoint counts as a client
    #[arg(long)]
    pub(crate) clients: bool,
}

/// The flags that all faults share: the cluster, and the fault's duration.
#[derive(Debug, Args)]
pub(crate) struct CommonFaultArgs {
    /// Clear the fault automatically after this duration, such as 30s. The command itself returns immediately
    #[arg(long = "for", value_parser = parse_millis, value_name = "DURATION")]
    pub(crate) duration: Option<Duration>,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

#[derive(Debug, Args)]
pub(crate) struct Cut {
    #[command(flatten)]
    pub(crate) links: LinkSelector,
    /// Partition the nodes within one Region, in this shape
    #[arg(long, value_parser = shape_parser(), conflicts_with_all = ["clients", "direction"])]
    pub(crate) shape: Option<PartitionShape>,
    #[command(flatten)]
    pub(crate) common: CommonFaultArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Delay {
    /// Latency to add, such as 50ms; at most 5m
    #[arg(value_parser = parse_delay, value_name = "DURATION")]
    pub(crate) by: Duration,
    #[command(flatten)]
    pub(crate) links: LinkSelector,
    /// Maximum random latency to add on top of the fixed delay
    #[arg(long, value_parser = parse_delay, value_name = "DURATION")]
    pub(crate) jitter: Option<Duration>,
    #[command(flatten)]
    pub(crate) common: CommonFaultArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Lose {
    /// Fraction of TCP segments to lose, such as 5% or 0.05
    #[arg(value_parser = parse_share, value_name = "SHARE")]
    pub(crate) share: f64,
    #[command(flatten)]
    pub(crate) links: LinkSelector,
    #[command(flatten)]
    pub(crate) common: CommonFaultArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Bandwidth {
    /// Bandwidth limit in bits per second, such as 500kbit or 1Mbit
    #[arg(value_name = "RATE")]
    pub(crate) rate: Rate,
    #[command(flatten)]
    pub(crate) links: LinkSelector,
    #[command(flatten)]
    pub(crate) common: CommonFaultArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ProcessFault {
    /// Node, such as us-east-1/2, or us-east-1/leader for the Region's current leader
    #[arg(value_name = "REGION/ID")]
    pub(crate) node: OrLeader<NodeName>,
    #[command(flatten)]
    pub(crate) common: CommonFaultArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Heal {
    /// Clear only the fault with this number, as shown by `keyrum fault status`. Killed and paused nodes are left as
    /// they are
    #[arg(value_name = "NUMBER")]
    pub(crate) number: Option<u64>,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

fn outage_mode_parser() -> impl TypedValueParser<Value = OutageMode> {
    let modes = [
        PossibleValue::new("unavailable")
            .alias("503")
            .help("Respond with status 503"),
        PossibleValue::new("refused").help("Reset the connection"),
        PossibleValue::new("hanging").help("Do not respond"),
    ];
    PossibleValuesParser::new(modes).map(|name| match &*name {
        "refused" => OutageMode::Refused,
        "hanging" => OutageMode::Hanging,
        _ => OutageMode::Unavailable,
    })
}

fn direction_parser() -> impl TypedValueParser<Value = Direction> {
    PossibleValuesParser::new(["both", "in", "out"]).map(|name| match &*name {
        "in" => Direction::In,
        "out" => Direction::Out,
        _ => Direction::Both,
    })
}

fn shape_parser() -> impl TypedValueParser<Value = PartitionShape> {
    let values = PartitionShape::ALL.map(|shape| {
        PossibleValue::new(shape.name()).help(match shape {
            PartitionShape::Halves => {
                "Split the nodes into two halves by ID; with an odd number of nodes, the first half is larger"
            }
            PartitionShape::Minority => "Isolate the leader, together with the largest group that is still a minority",
            PartitionShape::Bridge => "Split the nodes into two halves, with one middle node that reaches both",
            PartitionShape::Ring => "Let each node reach only its two neighbours; requires at least four nodes",
        })
    });
    PossibleValuesParser::new(values).map(|name| {
        let shape = PartitionShape::ALL
            .into_iter()
            .find(|shape| shape.name() == name);
        shape.expect("clap accepts only the names of partition shapes")
    })
}

/// Parses a duration that is a positive, whole number of milliseconds.
pub(super) fn parse_millis(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if duration.subsec_nanos() % 1_000_000 != 0 || duration.is_zero() {
        return Err("expected a duration in whole milliseconds, at least 1ms".to_owned());
    }
    Ok(duration)
}

/// Parses a delay in whole milliseconds, from 1 ms to `DELAY_MAX`.
pub(super) fn parse_delay(text: &str) -> Result<Duration, String> {
    let delay = parse_millis(text)?;
    if delay > DELAY_MAX {
        return Err(format!(
            "expected a duration of at most {} s",
            DELAY_MAX.as_secs()
        ));
    }
    Ok(delay)
}

/// Parses a fraction above 0 and at most 1, written as `5%` or `0.05`.
pub(super) fn parse_share(text: &str) -> Result<f64, String> {
    let parsed = match text.strip_suffix('%') {
        Some(percent) => percent.parse().map(|percent: f64| percent / 100.0),
        None => text.parse(),
    };
    match parsed {
        Ok(share) if share > 0.0 && share <= 1.0 => Ok(share),
        _ => Err("expected a fraction above 0 and at most 100%, such as 5% or 0.05".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{CliCommand, parser};

    fn parse(line: &str) -> Result<Fault, String> {
        match parser::parse(line.split(' ')).map(|cli| cli.command) {
            Ok(CliCommand::Fault(fault)) => Ok(fault),
            Ok(_) => Err("parsed as a different subcommand".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Catches an alias whose meaning differs from its fault's, and a command whose name differs from the API's.
    #[test]
    fn aliases_and_names_agree_with_the_control_api() {
        let request = |line: &str| match parse(&format!("keyrum fault {line}")).unwrap() {
            Fault::Inject(fault) => fault.into_request().unwrap().0,
            other => panic!("{other:?}"),
        };
        for (line, alias) in [
            (
                "sync-fails us-east-1/1 --after 3",
                "error us-east-1/1 sync --after 3",
            ),
            (
                "disk-full us-east-1/1 --for 1s",
                "error us-east-1/1 full --for 1s",
            ),
            ("read-fails us-east-1/1", "error us-east-1/1 read"),
            ("slow-disk 20ms us-east-1/1", "error us-east-1/1 slow=20ms"),
            ("flip us-east-1/1", "error us-east-1/1 --flip"),
            ("tear us-east-1/1 mark", "error us-east-1/1 --tear=mark"),
            ("store-slow 1s --only hsm", "store slow=1s --only hsm"),
            (
                "store-refuses ThrottlingException",
                "store refuses=ThrottlingException",
            ),
            ("store-garbage --for 1s", "store garbage --for 1s"),
            ("store-wrong-integrity", "store wrong-integrity"),
            ("store-forgets foo", "store forgets=foo"),
            ("store-rotates", "store rotates"),
            ("store-locks-out", "store locks-out"),
            ("store-dies", "store dies"),
        ] {
            assert_eq!(request(line), request(alias));
            assert_eq!(
                request(line).to_json()["fault"],
                line.split(' ').next().unwrap()
            );
        }
    }

    /// Catches a documented command that is rejected, and an invalid command that is accepted.
    #[test]
    fn documented_commands_parse_and_invalid_ones_fail() {
        for good in [
            "cut us-east-1/1",
            "cut us-east-1/leader",
            "hold --key mrk-1234abcd12ab34cd56ef1234567890ab",
            "cut us-east-1/1 us-east-1/2 --direction in --for 30s",
            "cut us-east-1 eu-west-1",
            "cut us-east-1 --shape minority",
            "cut us-east-1/1 --clients",
            "delay 50ms us-east-1/1 --jitter 10ms",
            "lose 5% us-east-1/1",
            "lose 0.05 us-east-1/1",
            "bandwidth 1Mbit us-east-1/3 --direction in",
            "answer ThrottlingException Decrypt --share 10%",
            "answer silence --region us-east-1 --for 30s",
            "answer slow=300ms Encrypt Decrypt --key alias/app",
            "answer KMSInternalException CreateKey --after-change --times 1",
            "kill us-east-1/1 --for 10s",
            "pause us-east-1/1",
            "error us-east-1/1 sync --after 3",
            "error us-east-1/1 slow=200ms",
            "error us-east-1/1 --flip",
            "error us-east-1/1 --flip=rows",
            "store slow=300ms --for 30s",
            "store refuses",
            "store refuses=ThrottlingException --only proxy",
            "store forgets=foo",
            "store locks-out",
            "heal",
            "heal 3",
            "status --json",
        ] {
            parse(&format!("keyrum fault {good}")).unwrap();
        }
        for bad in [
            "cut",
            "cut nowhere",
            "hold --key alias/app",
            "cut us-east-1/0",
            "cut us-east-1/1 us-east-1/2 us-east-1/3",
            "cut us-east-1 --shape minority --clients",
            "cut us-east-1/1 --for 0s",
            "delay us-east-1/1",
            "delay 10m us-east-1/1",
            "bandwidth 1000 us-east-1/3",
            "lose 0 us-east-1/1",
            "lose 101% us-east-1/1",
            "answer",
            "answer slow",
            "answer throttling",
            "answer silence --times 0",
            "error us-east-1/1",
            "error us-east-1/1 slow",
            "error us-east-1/1 sync --flip",
            "error us-east-1/1 --flip --tear",
            "store",
            "store slow",
            "store refuses=garbage",
            "store dies=foo",
        ] {
            assert!(parse(&format!("keyrum fault {bad}")).is_err(), "{bad}");
        }
        let Ok(Fault::Inject(Inject::Lose(lose))) = parse("keyrum fault lose 5% us-east-1/1")
        else {
            panic!()
        };
        assert!((lose.share - 0.05).abs() < 1e-9);
    }
}
