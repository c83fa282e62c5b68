//! The subcommands of `keyrum fault`. Those that inject a fault come from the [`grammar`] that the lab shares.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};
use keyrum_control::faults::grammar;
use keyrum_lab::scenario::fault_modes::why_only_in_lab;
use keyrum_lab::scenario::fault_suggestions::faults_meant_by;

use super::{ClusterSelector, Status};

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

#[derive(Debug, Args)]
pub(crate) struct Heal {
    /// Clear only the fault with this number, as shown by `keyrum fault status`. Killed and paused nodes are left as
    /// they are
    #[arg(value_name = "NUMBER")]
    pub(crate) number: Option<u64>,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

/// A fault, and the cluster to inject it into.
#[derive(Debug)]
pub(crate) struct Inject {
    pub(crate) fault: grammar::Inject,
    pub(crate) cluster: ClusterSelector,
}

impl FromArgMatches for Inject {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let fault = grammar::Inject::from_arg_matches(matches)?;
        let (_, arguments) = matches.subcommand().expect("the fault is a subcommand");
        let cluster = ClusterSelector::from_arg_matches(arguments)?;
        Ok(Self { fault, cluster })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|updated| *self = updated)
    }
}

impl Subcommand for Inject {
    fn augment_subcommands(command: Command) -> Command {
        let selector = ClusterSelector::augment_args(Command::new("selector"));
        grammar::Inject::add_subcommands(command).mut_subcommands(|fault| fault.args(selector.get_arguments()))
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        grammar::is_fault(name)
    }
}

/// Splits `keyrum fault "WORDS"`, the form that the client packages use, and explains words that only the lab accepts.
pub(super) fn prepare(args: &mut Vec<OsString>) -> Result<(), clap::Error> {
    let usage_error = |message: String| clap::Error::raw(ErrorKind::InvalidSubcommand, message + "\n");
    if args.get(1).is_none_or(|command| command != "fault") {
        return Ok(());
    }
    let Some(text) = args.get(2).and_then(|text| text.to_str()) else {
        return Ok(());
    };
    let words = grammar::split(text).map_err(usage_error)?;
    let Some(name) = words.first().cloned() else {
        return Ok(());
    };
    let meant =
        if ["list", "ls", "show"].contains(&name.as_str()) { Some(&["status"][..]) } else { faults_meant_by(&name) };
    if let Some(meant) = meant {
        let commands = meant.join("` or `keyrum fault ");
        return Err(usage_error(format!("`keyrum fault {name}` is not a command; use `keyrum fault {commands}`")));
    }

    args.splice(2..3, words.into_iter().map(OsString::from));
    let words = Vec::from_iter(args[2..].iter().map(|word| word.to_string_lossy().into_owned()));
    match why_only_in_lab(&words) {
        Some(reason) => Err(usage_error(format!("fault {name}: {reason}"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use keyrum_lab::scenario::fault_modes::rows;

    use super::*;
    use crate::cli::{CliCommand, parser};

    fn parse(line: &str) -> Result<Fault, String> {
        match parser::parse(line.split(' ')).map(|cli| cli.command) {
            Ok(CliCommand::Fault(fault)) => Ok(fault),
            Ok(_) => Err("parsed as a different subcommand".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Catches a command whose name differs from that of its fault in the control API.
    #[test]
    fn names_agree_with_the_control_api() {
        for row in rows().into_iter().filter(|row| row.cluster_error.is_none()) {
            let Fault::Inject(args) = parse(&format!("keyrum fault {}", row.words)).unwrap() else {
                panic!("`{}` injects no fault", row.words);
            };
            assert_eq!(args.fault.into_request().to_json()["fault"], row.words.split(' ').next().unwrap());
        }
    }

    /// Catches an attempt to clear faults that is answered with the suggestion to corrupt a file.
    #[test]
    fn clear_suggests_heal() {
        for line in ["keyrum fault clear", "keyrum fault clear 1", "keyrum fault clean"] {
            let message = parse(line).unwrap_err();
            assert!(message.contains("`keyrum fault heal`") && !message.contains("tear"), "{message}");
        }
    }

    /// Catches a documented command that is rejected, and an invalid command that is accepted.
    #[test]
    fn documented_commands_parse_and_invalid_ones_fail() {
        for good in [
            "cut us-east-1/1",
            "cut us-east-1/leader",
            "cut us-east-1/follower us-east-1/follower2",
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
            "sync-fails us-east-1/1 --after 3",
            "slow-disk 200ms us-east-1/1",
            "flip us-east-1/1",
            "flip us-east-1/1 rows",
            "store-slow 300ms --for 30s",
            "store-refuses",
            "store-refuses ThrottlingException --only proxy",
            "store-forgets foo",
            "store-locks-out",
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
            "cut us-east-1/follower0",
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
            "slow-disk us-east-1/1",
            "flip us-east-1/1 --for 1s",
            "store-slow",
            "store-refuses garbage",
            "store-dies foo",
        ] {
            assert!(parse(&format!("keyrum fault {bad}")).is_err(), "{bad}");
        }
        let Ok(Fault::Inject(lose)) = parse("keyrum fault lose 5% us-east-1/1") else { panic!("`lose` is rejected") };
        assert_eq!(lose.fault.into_request().to_json()["share"], 0.05);
    }
}
