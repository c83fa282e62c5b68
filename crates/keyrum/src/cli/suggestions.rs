//! Adds the next step to usage errors for which clap has none, or a misleading one.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command};
use keyrum_types::Region;

/// The words of other tools for a command of Keyrum.
const SYNONYMS: [(&str, &str); 5] =
    [("start", "dev"), ("start", "cluster up"), ("run", "dev"), ("serve", "dev"), ("down", "cluster stop")];

/// The faults whose amount comes before their target, each with an example of the amount.
const FAULT_AMOUNTS: [(&str, &str); 4] =
    [("delay", "50ms"), ("lose", "5%"), ("bandwidth", "1Mbit"), ("slow-disk", "50ms")];

/// Returns the error with a tip, if there is one for it. `root` is the whole command tree, and `args` the command line.
pub(super) fn add_tip(mut error: clap::Error, root: &Command, args: &[OsString]) -> clap::Error {
    let words = Vec::from_iter(args.iter().skip(1).map(|arg| arg.to_str().unwrap_or_default()));
    if is_unknown_before_application(&error) {
        // clap suggests moving the flag after `--`, where it would be run. A similar flag is a separate context, and stays.
        error.remove(ContextKind::Suggested);
    }

    let tip = command_tip(&error, root)
        .or_else(|| setting_tip(&error))
        .or_else(|| dev_flag_tip(&error, root, &words))
        .or_else(|| split_value_tip(&error, root, &words))
        .or_else(|| fault_order_tip(&error, &words));
    if let Some(tip) = tip {
        // A similar spelling, such as `status` for `start`, is a worse guess. The usage line repeats a similar flag.
        error.remove(ContextKind::SuggestedSubcommand);
        if error.remove(ContextKind::SuggestedArg).is_some() {
            error.remove(ContextKind::Usage);
        }
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Returns whether the error is an unknown argument of a command that runs the words after `--` as an application.
fn is_unknown_before_application(error: &clap::Error) -> bool {
    let usage = error.get(ContextKind::Usage);
    error.kind() == ErrorKind::UnknownArgument && usage.is_some_and(|usage| usage.to_string().contains("-- <COMMAND>"))
}

/// Returns the tip for a command that was typed without its group, or under another name.
fn command_tip(error: &clap::Error, root: &Command) -> Option<String> {
    let (ErrorKind::InvalidSubcommand, ContextValue::String(word)) =
        (error.kind(), error.get(ContextKind::InvalidSubcommand)?)
    else {
        return None;
    };

    let synonyms = SYNONYMS.iter().filter(|(synonym, _)| synonym == word).map(|(_, command)| (*command).to_owned());
    let groups = root.get_subcommands().filter(|group| group.get_name() != "help");
    let namesakes = groups.filter_map(|group| {
        let command = group.find_subcommand(word).filter(|command| !command.is_hide_set())?;
        Some(format!("{} {}", group.get_name(), command.get_name()))
    });
    let commands = Vec::from_iter(synonyms.chain(namesakes).map(|command| format!("`keyrum {command}`")));
    (!commands.is_empty()).then(|| format!("did you mean {}?", commands.join(" or ")))
}

/// Returns the tip for a scenario with `--nodes` or `--region-count`.
fn setting_tip(error: &clap::Error) -> Option<String> {
    let message = error.to_string();
    let conflicts_with_scenario = error.kind() == ErrorKind::ArgumentConflict && message.contains("'[SCENARIO]'");
    (conflicts_with_scenario && ["--nodes", "--region-count"].iter().any(|flag| message.contains(flag)))
        .then(|| "to change a scenario's cluster, use --set nodes=N or --set regions=N".to_owned())
}

/// Returns the argument that the command does not accept, if that is the error.
fn unknown_argument(error: &clap::Error) -> Option<&str> {
    match (error.kind(), error.get(ContextKind::InvalidArg)?) {
        (ErrorKind::UnknownArgument, ContextValue::String(argument)) => Some(argument),
        _ => None,
    }
}

/// Returns the definition of a word such as `--regions`.
fn find_flag<'c>(command: &'c Command, word: &str) -> Option<&'c Arg> {
    let name = word.strip_prefix("--")?;
    command.get_arguments().find(|arg| arg.get_long() == Some(name))
}

/// Returns the tip for a flag of `keyrum dev` that was given to `keyrum cluster up`.
fn dev_flag_tip(error: &clap::Error, root: &Command, words: &[&str]) -> Option<String> {
    if !words.starts_with(&["cluster", "up"]) {
        return None;
    }
    let flag = find_flag(root.find_subcommand("dev")?, unknown_argument(error)?)?;
    Some(format!("this is a flag of another command: `keyrum dev --{}`", flag.get_long()?))
}

/// Returns the tip for a duration or a list that was written as several words.
fn split_value_tip(error: &clap::Error, root: &Command, words: &[&str]) -> Option<String> {
    let extra = unknown_argument(error).filter(|word| !word.starts_with('-'))?;
    let (before, rest) = words.split_at(words.iter().rposition(|word| *word == extra)?);
    let [.., flag, value] = before else {
        return None;
    };
    let rest = rest.iter().take_while(|word| !word.starts_with('-'));
    let pieces = Vec::from_iter([value].into_iter().chain(rest).copied());

    let command = before.iter().fold(root, |command, word| command.find_subcommand(word).unwrap_or(command));
    if let Some(delimiter) = find_flag(command, flag).and_then(Arg::get_value_delimiter) {
        return Some(format!("write the list without spaces: {flag} {}", pieces.join(&delimiter.to_string())));
    }
    let duration = pieces.concat();
    humantime::parse_duration(&duration).ok()?;
    Some(format!("write the duration without spaces: {duration}"))
}

/// Returns the tip for a fault that has its node or Region in the place of its amount.
fn fault_order_tip(error: &clap::Error, words: &[&str]) -> Option<String> {
    let (["fault", name, target, ..], ContextValue::String(invalid)) = (words, error.get(ContextKind::InvalidValue)?)
    else {
        return None;
    };
    let (_, amount) = FAULT_AMOUNTS.iter().find(|(fault, _)| fault == name)?;
    let is_target = target.split('/').next()?.parse::<Region>().is_ok();
    if invalid != target || !is_target {
        return None;
    }
    Some(format!("the target comes last, as in `keyrum fault {name} {amount} {target}`"))
}

#[cfg(test)]
mod tests {
    use crate::cli::parser;

    fn tips(line: &str) -> Vec<String> {
        let message = parser::parse(line.split(' ')).unwrap_err().to_string();
        message.lines().filter_map(|line| line.strip_prefix("  tip: ")).map(str::to_owned).collect()
    }

    /// Catches a guessed command that gets no tip or a wrong one, and a typo that loses clap's own tip.
    #[test]
    fn a_guessed_command_leads_to_the_right_one() {
        for (line, expected) in [
            ("keyrum start", "did you mean `keyrum dev` or `keyrum cluster up`?"),
            ("keyrum stop", "did you mean `keyrum cluster stop`?"),
            ("keyrum outage us-east-1", "did you mean `keyrum fault outage`?"),
            ("keyrum kill", "did you mean `keyrum fault kill`?"),
            ("keyrum cluster pause us-east-1/1", "did you mean `keyrum fault pause`?"),
            ("keyrum cluster reset", "did you mean `keyrum test reset`?"),
            ("keyrum stauts", "some similar subcommands exist: 'fault', 'status'"),
        ] {
            assert_eq!(tips(line), [expected], "{line}");
        }
    }

    /// Catches a common mistake whose error does not lead to the fix, and a tip for a mistake that was not made.
    #[test]
    fn a_misplaced_argument_leads_to_the_fix() {
        for (line, expected) in [
            ("cluster up --disposable", "this is a flag of another command: `keyrum dev --disposable`"),
            ("clock advance 30 days", "write the duration without spaces: 30days"),
            ("clock advance 1h 30m --json", "write the duration without spaces: 1h30m"),
            (
                "dev --regions us-east-1 eu-west-1 --port 0",
                "write the list without spaces: --regions us-east-1,eu-west-1",
            ),
            ("fault delay us-east-1/1 50ms", "the target comes last, as in `keyrum fault delay 50ms us-east-1/1`"),
            ("fault lose us-east-1 5%", "the target comes last, as in `keyrum fault lose 5% us-east-1`"),
        ] {
            assert_eq!(tips(&format!("keyrum {line}")), [expected], "{line}");
        }
        for line in ["clock advance 30d now", "fault delay soon us-east-1/1", "fault delay 50ms us-east-1/x"] {
            assert!(tips(&format!("keyrum {line}")).is_empty(), "{line}");
        }
    }

    /// Catches the advice to run an unknown flag as the application, and a misspelled flag that loses its tip.
    #[test]
    fn an_unknown_flag_is_not_suggested_as_the_application() {
        for line in ["keyrum dev --config f", "keyrum dev -d", "keyrum lab explore -z", "keyrum lab run f -z"] {
            assert!(tips(line).is_empty(), "{line}");
        }
        assert_eq!(tips("keyrum dev --prot 0"), ["a similar argument exists: '--port'"]);
    }
}
