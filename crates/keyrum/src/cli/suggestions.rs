//! Adds the next step to usage errors for which clap has none, or a misleading one.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// The words of other tools for a command of Keyrum.
const SYNONYMS: [(&str, &str); 5] =
    [("start", "dev"), ("start", "cluster up"), ("run", "dev"), ("serve", "dev"), ("down", "cluster stop")];

/// Returns the error with a tip, if there is one for it. `root` is the whole command tree.
pub(super) fn add_tip(mut error: clap::Error, root: &Command) -> clap::Error {
    if is_unknown_before_application(&error) {
        // clap suggests moving the flag after `--`, where it would be run. A similar flag is a separate context, and stays.
        error.remove(ContextKind::Suggested);
    }
    if let Some(tip) = command_tip(&error, root).or_else(|| setting_tip(&error)) {
        // A similar spelling, such as `status` for `start`, is a worse guess.
        error.remove(ContextKind::SuggestedSubcommand);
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
            ("keyrum cluster reset", "did you mean `keyrum test reset`?"),
            ("keyrum stauts", "some similar subcommands exist: 'fault', 'status'"),
        ] {
            assert_eq!(tips(line), [expected], "{line}");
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
