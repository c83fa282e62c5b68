//! `keyrum fault ...`: faults by hand.

use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use keyrum_peers::NodeName;
use keyrum_peers::faults::{DELAY_MAX, Direction, Party, Rate, Shape};

use super::{FaultAnswer, Status, StoreFault, Target};
use keyrum_control::leader::OrLeader;

/// What is done to a running cluster. A PARTY is a node, such as us-east-1/2, or a Region; us-east-1/leader is the
/// node that leads now.
#[derive(Debug, Subcommand)]
pub(crate) enum Fault {
    /// Let nothing through, and close nothing: what is sent waits, and arrives once it is healed
    ///
    /// One node: from every other node. A Region: from all other Regions. Two: from each other.
    Cut(Cut),
    /// Let everything take longer, each way
    ///
    /// Within a Region, a delay acts as a partition once the round trip reaches half the election timeout: 175ms each
    /// way by default.
    Delay(Delay),
    /// Let segments get lost: TCP sends them again, so what follows comes at least 200ms later
    Lose(Lose),
    /// Limit the bandwidth of each link, in each direction
    ///
    /// All connections between two nodes share their link's limit. With --clients, a node's clients share one limit.
    Bandwidth(Bandwidth),
    /// Answer calls of the API with an error, late or not at all
    Answer(Box<FaultAnswer>),
    /// End a node's process at once, as a crash would
    Kill(Process),
    /// Freeze a node's process
    Pause(Process),
    /// Let a node's disk fail, or damage a file of one that is killed
    Error(DiskError),
    /// Have what is behind custom key stores do something wrong: the stand-ins for a proxy and for an HSM
    Store(StoreFault),
    /// Lift one fault, or all: then what was killed is started and what was paused goes on
    Heal(Heal),
    /// Show what is in force and what it has done
    Status(Status),
}

/// Which connections.
#[derive(Debug, Args)]
pub(crate) struct Between {
    /// One or two, such as us-east-1/2 or eu-west-1
    #[arg(value_name = "PARTY", num_args = 1..=2, required = true)]
    pub(crate) parties: Vec<OrLeader<Party>>,
    /// Only what the first party receives (in) or sends (out)
    #[arg(long, value_parser = direction(), default_value = "both")]
    pub(crate) direction: Direction,
    /// The connections of clients in place of those of other nodes; the cluster's endpoint is a client
    #[arg(long)]
    pub(crate) clients: bool,
}

/// Which cluster, and for how long.
#[derive(Debug, Args)]
pub(crate) struct Lasting {
    /// Lift it by itself after this long, such as 30s, whatever becomes of this command
    #[arg(long = "for", value_parser = millis, value_name = "DURATION")]
    pub(crate) lasts: Option<Duration>,
    #[command(flatten)]
    pub(crate) target: Target,
}

#[derive(Debug, Args)]
pub(crate) struct Cut {
    #[command(flatten)]
    pub(crate) between: Between,
    /// Cut a Region's nodes from each other in this shape
    #[arg(long, value_parser = shape(), conflicts_with_all = ["clients", "direction"])]
    pub(crate) shape: Option<Shape>,
    #[command(flatten)]
    pub(crate) lasting: Lasting,
}

#[derive(Debug, Args)]
pub(crate) struct Delay {
    /// How much longer, such as 50ms; at most 5m
    #[arg(value_parser = short, value_name = "DURATION")]
    pub(crate) by: Duration,
    #[command(flatten)]
    pub(crate) between: Between,
    /// Up to how much more, by chance
    #[arg(long, value_parser = short, value_name = "DURATION")]
    pub(crate) jitter: Option<Duration>,
    #[command(flatten)]
    pub(crate) lasting: Lasting,
}

#[derive(Debug, Args)]
pub(crate) struct Lose {
    /// Of how many segments, such as 5% or 0.05
    #[arg(value_parser = share, value_name = "SHARE")]
    pub(crate) share: f64,
    #[command(flatten)]
    pub(crate) between: Between,
    #[command(flatten)]
    pub(crate) lasting: Lasting,
}

#[derive(Debug, Args)]
pub(crate) struct Bandwidth {
    /// Bits per second, such as 500kbit or 1Mbit
    #[arg(value_name = "RATE")]
    pub(crate) rate: Rate,
    #[command(flatten)]
    pub(crate) between: Between,
    #[command(flatten)]
    pub(crate) lasting: Lasting,
}

#[derive(Debug, Args)]
pub(crate) struct Process {
    /// Such as us-east-1/2, or us-east-1/leader for the one that leads now
    #[arg(value_name = "REGION/ID")]
    pub(crate) node: OrLeader<NodeName>,
    #[command(flatten)]
    pub(crate) lasting: Lasting,
}

/// How a disk fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskTrouble {
    Sync,
    Full,
    Slow(Duration),
    Read,
}

#[derive(Debug, Args)]
pub(crate) struct DiskError {
    /// Such as us-east-1/2, or us-east-1/leader for the one that leads now
    #[arg(value_name = "REGION/ID")]
    pub(crate) node: OrLeader<NodeName>,
    /// sync: syncs fail. full: no room for more. slow=DURATION: each sync takes longer. read: reads fail
    #[arg(value_parser = trouble, value_name = "sync|full|slow=DURATION|read",
          required_unless_present_any = ["flip", "tear"], conflicts_with_all = ["flip", "tear"])]
    pub(crate) trouble: Option<DiskTrouble>,
    /// Let so many operations of that kind succeed first
    #[arg(long, default_value_t = 0, value_name = "N", requires = "trouble")]
    pub(crate) after: u64,
    /// Turn a bit over in a file of a killed node: journal, mark, rows, snapshot, history, or a path
    /// below its store folder. Heal does not undo it
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true,
          default_missing_value = "journal", conflicts_with_all = ["tear", "lasts"])]
    pub(crate) flip: Option<String>,
    /// Take away the last bytes that were written to it, as a torn write does
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true,
          default_missing_value = "journal", conflicts_with = "lasts")]
    pub(crate) tear: Option<String>,
    #[command(flatten)]
    pub(crate) lasting: Lasting,
}

#[derive(Debug, Args)]
pub(crate) struct Heal {
    /// Only this fault, by its number; killed and paused nodes stay so
    #[arg(value_name = "NUMBER")]
    pub(crate) number: Option<u64>,
    #[command(flatten)]
    pub(crate) target: Target,
}

fn direction() -> impl TypedValueParser<Value = Direction> {
    PossibleValuesParser::new(["both", "in", "out"]).map(|name| match &*name {
        "in" => Direction::In,
        "out" => Direction::Out,
        _ => Direction::Both,
    })
}

fn shape() -> impl TypedValueParser<Value = Shape> {
    let values = Shape::ALL.map(|shape| {
        PossibleValue::new(shape.name()).help(match shape {
            Shape::Halves => {
                "The first half from the rest, by their ids; the first is larger by one if need be"
            }
            Shape::Minority => "The leader, with as many as still are no majority, from the rest",
            Shape::Bridge => "Two halves that only the node in the middle reaches",
            Shape::Ring => "Each node reaches its two neighbours only; four nodes at least",
        })
    });
    PossibleValuesParser::new(values).map(|name| {
        let shape = Shape::ALL.into_iter().find(|shape| shape.name() == name);
        shape.expect("only these are possible")
    })
}

pub(super) fn millis(text: &str) -> Result<Duration, String> {
    let by = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if by.subsec_nanos() % 1_000_000 != 0 || by.is_zero() {
        return Err("it is a number of whole milliseconds, at least one".to_owned());
    }
    Ok(by)
}

pub(super) fn short(text: &str) -> Result<Duration, String> {
    let by = millis(text)?;
    if by > DELAY_MAX {
        return Err(format!("it is at most {} s", DELAY_MAX.as_secs()));
    }
    Ok(by)
}

pub(super) fn share(text: &str) -> Result<f64, String> {
    let parsed = match text.strip_suffix('%') {
        Some(percent) => percent.parse().map(|percent: f64| percent / 100.0),
        None => text.parse(),
    };
    match parsed {
        Ok(share) if share > 0.0 && share <= 1.0 => Ok(share),
        _ => Err("it is above 0 and at most 100%, such as 5% or 0.05".to_owned()),
    }
}

fn trouble(text: &str) -> Result<DiskTrouble, String> {
    match text.split_once('=') {
        Some(("slow", by)) => short(by).map(DiskTrouble::Slow),
        None if text == "sync" => Ok(DiskTrouble::Sync),
        None if text == "full" => Ok(DiskTrouble::Full),
        None if text == "read" => Ok(DiskTrouble::Read),
        _ => Err("it is one of sync, full, slow=DURATION (such as slow=200ms) and read".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::Cli;
    use crate::cli::Verb;

    fn parse(line: &str) -> Result<Fault, String> {
        match Cli::try_parse_from(line.split(' ')).map(|cli| cli.verb) {
            Ok(Verb::Fault(fault)) => Ok(fault),
            Ok(_) => Err("another verb".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Catches a command of the documentation that is refused, and one that means nothing and is not.
    #[test]
    fn the_commands_of_the_documentation_are_taken() {
        for good in [
            "cut us-east-1/1",
            "cut us-east-1/leader",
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
        let Ok(Fault::Lose(lose)) = parse("keyrum fault lose 5% us-east-1/1") else {
            panic!()
        };
        assert!((lose.share - 0.05).abs() < 1e-9);
    }
}
