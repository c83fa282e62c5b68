//! Parses a fault that does not come from a shell, such as a line of a script.

use clap::{Command, FromArgMatches as _, Subcommand as _};

use super::{Inject, Kind};
use crate::faults::FaultRequest;

/// Returns whether `keyrum fault` injects a fault with this name.
pub fn is_fault(name: &str) -> bool {
    Kind::has_subcommand(name)
}

/// Parses the words after `keyrum fault`. The error is one line, which ends with the fault's usage.
pub fn parse(words: &[String]) -> Result<FaultRequest, String> {
    let mut command = Inject::add_subcommands(Command::new("fault"))
        .bin_name("fault")
        .no_binary_name(true)
        .disable_help_flag(true)
        .disable_help_subcommand(true);
    let parsed = command.try_get_matches_from_mut(words).and_then(|matches| Inject::from_arg_matches(&matches));
    let fault = parsed.map_err(|error| {
        let text = error.to_string();
        let cause = text.trim_start_matches("error: ").split("\n\n").next();
        let cause = Vec::from_iter(cause.unwrap_or_default().split_whitespace()).join(" ");
        match words.first().and_then(|name| command.find_subcommand_mut(name)) {
            Some(fault) => {
                let usage = fault.render_usage().to_string();
                format!("{cause}; write `{}`", usage.trim_start_matches("Usage: "))
            }
            None => cause,
        }
    })?;
    let request = fault.into_request();
    request.validate().map_err(|error| error.cause())?;
    Ok(request)
}

/// Splits a text into words, as a shell does.
pub fn split(text: &str) -> Result<Vec<String>, String> {
    shlex::split(text).ok_or_else(|| "a closing quote is missing, or the text ends with a backslash".to_owned())
}
