//! Completes the command tree that the derived types define, and parses a command line with it.
//!
//! Every command gets `--json` here, unless it is listed with a reason. The flag switches `keyrum_terminal::output`, so a
//! command needs no flag of its own.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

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
    rename_json_file(&mut args);
    rename_region_count(&mut args);
    remove_scenario_flag(&mut args);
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

/// Replaces `lab explore --json FILE`, a former spelling, with `--json-file FILE`. An alias cannot do that, because
/// `--json` without a value is another flag.
fn rename_json_file(args: &mut [OsString]) {
    if !args.iter().skip(1).take(2).eq(["lab", "explore"]) {
        return;
    }
    for at in 3..args.iter().position(|arg| arg == "--").unwrap_or(args.len()) {
        let is_value = |arg: &OsString| arg == "-" || !arg.as_encoded_bytes().starts_with(b"-");
        if args[at].as_encoded_bytes().starts_with(b"--json=")
            || args[at] == "--json" && args.get(at + 1).is_some_and(is_value)
        {
            let rest = &args[at].as_encoded_bytes()["--json".len()..];
            args[at] = OsString::from_vec([b"--json-file", rest].concat());
        }
    }
}

/// Replaces `lab sim --regions NUMBER`, a former spelling, with `--region-count NUMBER`.
fn rename_region_count(args: &mut [OsString]) {
    if !args.iter().skip(1).take(2).eq(["lab", "sim"]) {
        return;
    }
    for at in 3..args.len() {
        let Some(rest) = args[at].to_str().and_then(|arg| arg.strip_prefix("--regions")) else {
            continue;
        };
        let value = rest.strip_prefix('=').or_else(|| args.get(at + 1)?.to_str());
        if value.is_some_and(|value| value.parse::<usize>().is_ok()) {
            args[at] = format!("--region-count{rest}").into();
        }
    }
}

/// Replaces `--scenario FILE` of `lab sim` and `lab compare`, a former spelling, with the positional argument.
fn remove_scenario_flag(args: &mut Vec<OsString>) {
    let is_command = |name: &str| args.iter().skip(1).take(2).eq(["lab", name]);
    if !is_command("sim") && !is_command("compare") {
        return;
    }

    for at in 3..args.len() {
        let is_value = |arg: &OsString| arg == "-" || !arg.as_encoded_bytes().starts_with(b"-");
        if args[at] == "--scenario" && args.get(at + 1).is_some_and(is_value) {
            args.remove(at);
        } else if let Some(value) = args[at].as_encoded_bytes().strip_prefix(b"--scenario=") {
            let directory: &[u8] = if value.starts_with(b"-") { b"./" } else { b"" };
            args[at] = OsString::from_vec([directory, value].concat());
        } else {
            continue;
        }

        // Move the file to the front, where no flag can take it as its value.
        args[3..=at].rotate_right(1);
        return;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    /// The commands without `--endpoint`, and why.
    const WITHOUT_ENDPOINT: [(&str, &str); 10] = [
        ("dev", "starts a cluster"),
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
            all.extend((!command.is_subcommand_required_set()).then(|| (path, command.clone())));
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

    /// Catches a released spelling that is rejected, or that means something other than its replacement. Each word
    /// `former>current` has both spellings.
    #[test]
    fn released_spellings_keep_their_meaning() {
        for line in [
            "cluster copy>backup --to>--output f",
            "cluster rescue>force-quorum us-east-1/3 --lost us-east-1/1",
            "cluster reunite>reconcile us-east-1",
            "cluster recover>unmark-diverged",
            "cluster bundle us-east-1/2 --to>-o f",
            "cluster add-region us-west-2 --at>--addresses a.example --ports 1,2,3",
            "dev --seed>--seed-file f",
            "domain-key lock --shares 2/3 --out>--shares-dir d",
            "domain-key backup --to>--output f --shares 2/3 --out>--shares-dir d",
            "lab explore --seed>--seed-file f --report>--output r --json>--json-file j -- x --json y",
            "lab explore --json=j>--json-file=j -- x",
            "lab sim --seed 1 --regions>--region-count 2 --report>--output r",
            "lab sim --seed 1 --scenario=f>f --set nodes=5",
            "lab sim --scenario=-f>./-f",
            "lab compare --without pre-vote --scenario>-- f",
            "lab run f --report>--output r",
            "lab sweep f --vary nodes=3 --report>--output r",
            "lab report f --out>--output r",
        ] {
            let [former, current] = [0, 1].map(|side| {
                let words = line.split(' ').map(|word| word.split('>').nth(side).unwrap_or(word));
                format!("{:?}", parse(["keyrum"].into_iter().chain(words)).expect(line))
            });
            assert_eq!(former, current);
        }
        let cli = parse("keyrum lab explore --json -- x --json y".split(' ')).unwrap();
        assert!(cli.json && !format!("{cli:?}").contains("--json-file"));
    }
}
