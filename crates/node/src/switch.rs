//! Declares a *switch*: a flag that is on, off, or left to the next source of settings.

use clap::Arg;
use clap::builder::BoolishValueParser;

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
