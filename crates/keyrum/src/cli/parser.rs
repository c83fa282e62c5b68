//! Completes the command tree that the derived types define, and parses a command line with it.
//!
//! Every command gets `--json` here, unless it is listed with a reason. The flag switches `keyrum_terminal::output`, so a
//! command needs no flag of its own.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command, CommandFactory, FromArgMatches};

use super::command_groups::with_grouped_help;
use super::headings::OUTPUT;
use super::outputs::NamedFiles;
use super::suggestions::add_tip;
use super::{Cli, CliCommand, Lab};

const JSON: &str = "json";

/// The commands without `--json`, and why.
const WITHOUT_JSON: [(&str, &str); 7] = [
    ("dev", "runs until it is stopped; --ready-file has its JSON"),
    ("cluster up", "runs until it is stopped; --ready-file has its JSON"),
    ("node", "runs until it is stopped"),
    ("endpoint", "runs until it is stopped"),
    ("xks-proxy", "runs until it is stopped"),
    ("hsm-module", "talks only to the node that starts it"),
    ("completions", "prints a shell script"),
];

/// The flags that choose another form of output, and so conflict with `--json`.
const OTHER_FORMATS: [&str; 3] = ["watch", "markdown", "shell"];

/// Returns the whole command tree.
pub(crate) fn command() -> Command {
    with_grouped_help(Cli::command().mut_subcommands(|command| add_json(command, "")))
}

fn add_json(command: Command, parent: &str) -> Command {
    let path = format!("{parent}{}", command.get_name());
    if command.has_subcommands() {
        return command.mut_subcommands(|command| add_json(command, &format!("{path} ")));
    }
    if WITHOUT_JSON.iter().any(|(listed, _)| *listed == path) {
        return command;
    }
    let has_flag = |id: &&str| command.get_arguments().any(|arg| arg.get_id() == *id);
    let json = Arg::new(JSON)
        .long(JSON)
        .action(ArgAction::SetTrue)
        .help("Print the result as JSON")
        .help_heading(OUTPUT)
        .conflicts_with_all(OTHER_FORMATS.into_iter().filter(has_flag));
    command.arg(json)
}

/// Parses a command line, which starts with the program's name.
pub(crate) fn parse(args: impl IntoIterator<Item: Into<OsString>>) -> Result<Cli, clap::Error> {
    let mut args = Vec::from_iter(args.into_iter().map(Into::into));
    super::fault::prepare(&mut args)?;
    let mut command = command();
    let matches = command.try_get_matches_from_mut(&args).map_err(|error| add_tip(error, &command, &args))?;
    let mut innermost = &matches;
    while let Some((_, matches)) = innermost.subcommand() {
        innermost = matches;
    }
    let mut cli = Cli::from_arg_matches(&matches)?;
    if let CliCommand::Lab(Lab::Sweep(sweep)) = &mut cli.command {
        sweep.add_default_axes()?;
    }
    let lab = match &cli.command {
        CliCommand::Lab(lab) => Some(lab),
        _ => None,
    };
    Ok(Cli {
        json: matches!(innermost.try_get_one(JSON), Ok(Some(&true))),
        files: NamedFiles::collect(&command, &matches).with_derived(lab),
        ..cli
    })
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    /// The commands without `--endpoint`, and why.
    const WITHOUT_ENDPOINT: [(&str, &str); 12] = [
        ("dev", "starts a cluster"),
        ("project", "reads a file"),
        ("failover reduce", "reads a file"),
        ("node", "starts a node"),
        ("endpoint", "starts an endpoint"),
        ("cluster up", "starts a cluster"),
        ("cluster restore", "creates a data directory"),
        ("cluster bundle", "may create the data directory"),
        ("cluster unpack", "creates a data directory"),
        ("lab", "runs its own clusters"),
        ("xks-proxy", "is not part of a cluster"),
        ("completions", "prints a shell script"),
    ];

    /// Returns every command that can be run and is shown in help, with its path.
    fn runnable(parent: &Command, prefix: &str) -> Vec<(String, Command)> {
        let mut all = Vec::new();
        for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
            let path = format!("{prefix}{}", command.get_name());
            all.extend(runnable(command, &format!("{path} ")));
            if !command.is_subcommand_required_set() {
                all.push((path, command.clone()));
            }
        }
        all
    }

    /// Catches a command that lacks `--endpoint` or `--json` without a stated reason, or has a long, ungrouped list of
    /// flags.
    #[test]
    fn every_command_has_the_shared_flags() {
        let commands = runnable(&command(), "");
        assert!(commands.len() > 80);
        for (path, command) in commands {
            let has = |flag| command.get_arguments().any(|arg| arg.get_long() == Some(flag));
            let is_under = |(listed, _): &(&str, &str)| format!("{path} ").starts_with(&format!("{listed} "));
            assert_ne!(has("endpoint"), WITHOUT_ENDPOINT.iter().any(is_under), "--endpoint of {path}");
            let is_listed = WITHOUT_JSON.iter().any(|(listed, _)| *listed == path);
            assert_ne!(has(JSON), is_listed, "--json of {path}");
            let flags = command.get_arguments().filter(|arg| !arg.is_positional());
            let ungrouped = flags.filter(|arg| arg.get_help_heading().is_none()).count();
            assert!(ungrouped <= 10, "give the flags of {path} a `help_heading`");
        }
    }

    /// Catches a flag that takes one kind of value in one command, and another kind in the next.
    #[test]
    fn a_flag_has_one_meaning() {
        let mut kinds: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (_, command) in runnable(&command(), "") {
            for arg in command.get_arguments() {
                if let Some(flag) = arg.get_long() {
                    let kind = format!("{:?}", arg.get_value_parser().type_id());
                    kinds.entry(flag.to_owned()).or_default().insert(kind);
                }
            }
        }
        for flag in ["seed", "seed-file", "regions", "at", "json", "output", "endpoint"] {
            assert_eq!(kinds[flag].len(), 1, "--{flag}");
        }
        // `--to` names a Region, and never an output.
        assert_eq!(kinds["to"], kinds["lose"]);
        assert!(["out", "report"].iter().all(|flag| !kinds.contains_key(*flag)));
    }

    /// Catches a second name for a command or flag, which `--help` and the reference would not show.
    #[test]
    fn every_command_and_flag_has_one_name() {
        for (path, command) in runnable(&command(), "") {
            assert_eq!(command.get_all_aliases().next(), None, "{path}");
            for arg in command.get_arguments() {
                assert_eq!(arg.get_all_aliases(), None, "{arg} of {path}");
            }
        }
    }
}
