//! Declares a *switch*: a flag that is on, off, or left to the next source of settings.

use std::ffi::OsString;

use clap::builder::{BoolishValueParser, TypedValueParser};
use clap::{Arg, Command};

/// Lets an `Option<bool>` field be declared as `#[arg(long, switch())]`.
pub trait Switch {
    /// Makes `--name` mean true, and `--name=false` false. If the flag is repeated, the last one counts. The value may
    /// also be `1`, `0`, `yes`, `no`, `on` or `off`, as is usual for an environment variable.
    #[must_use]
    fn switch(self) -> Self;
}

impl Switch for Arg {
    fn switch(self) -> Self {
        let id = self.get_id().clone();
        self.value_name("BOOL")
            .value_parser(BoolishValueParser::new())
            .hide_possible_values(true)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .overrides_with(id)
    }
}

/// Returns the value that the arguments of another command give to a switch, such as `--enforce-iam`.
pub fn last_value(arguments: &[OsString], flag: &str) -> Option<bool> {
    arguments.iter().rev().find_map(|argument| match argument.to_str()?.strip_prefix(flag)? {
        "" => Some(true),
        rest => BoolishValueParser::new().parse_ref(&Command::default(), None, rest.strip_prefix('=')?.as_ref()).ok(),
    })
}
