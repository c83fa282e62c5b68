//! Sets the flags of `keyrum dev` from environment variables, which is how containers are usually configured.
//!
//! Each variable's name is derived from its flag: `KEYRUM_ALLOW_ORIGIN` sets `--allow-origin`. A new flag therefore
//! gets a variable automatically. A flag on the command line overrides its own variable and the variables of
//! conflicting flags. The variables of a project's settings also apply to the other commands that read a project file.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

use clap::{Arg, ArgAction, Args, Command};
use keyrum_terminal::output;

use super::{Cli, CliCommand, Dev, ShowProject, parser, variable_names};

const PREFIX: &str = "KEYRUM_";

/// A command line, extended with the flags that environment variables set.
#[derive(Debug, Default, PartialEq, Eq)]
struct CommandLine {
    args: Vec<OsString>,
    /// The variables that were applied, as pairs of variable name and flag name.
    applied: Vec<(String, String)>,
}

/// Parses the command line and the environment. If parsing fails, or only help was requested, prints the message and
/// returns the exit code as the error.
pub(crate) fn parse() -> Result<Cli, ExitCode> {
    let line = CommandLine::with_variables(std::env::args_os().collect(), std::env::vars_os());
    let cli = line.parse().map_err(|(error, message)| {
        let _ = error.print();
        message.iter().for_each(|message| output::print_stderr(message));
        ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2))
    })?;

    let mistakes = if reads_settings(&cli.command) { mistakes(std::env::vars_os()) } else { Vec::new() };
    for mistake in &mistakes {
        output::print_stderr(&format!("keyrum: {mistake}"));
    }
    if mistakes.is_empty() { Ok(cli) } else { Err(ExitCode::from(2)) }
}

/// Returns whether variables can describe the cluster of a command. Other commands, such as a node's, must not fail
/// because of a variable that they would not read anyway.
fn reads_settings(command: &CliCommand) -> bool {
    use CliCommand::{Dev, Failover, Lab, Policy, Project};
    matches!(
        command,
        Dev(_) | Project(_) | Failover(super::Failover::Check(_)) | Policy(_) | Lab(super::Lab::Explore(_))
    )
}

/// Returns a message for each variable that is misspelled or was removed.
fn mistakes(variables: impl Iterator<Item = (OsString, OsString)>) -> Vec<String> {
    let variables = own_variables(variables);
    if variables.is_empty() {
        return Vec::new();
    }
    let dev = Dev::augment_args(Command::new("dev"));
    let flags = dev.get_arguments().filter_map(Arg::get_long);
    let flag_variables = Vec::from_iter(flags.map(|flag| flag.to_uppercase().replace('-', "_")));
    variables.iter().filter_map(|(name, _)| variable_names::mistake(name, &flag_variables)).collect()
}

/// Returns the variables that have the prefix and a value, without the prefix, in order.
fn own_variables(variables: impl Iterator<Item = (OsString, OsString)>) -> Vec<(String, OsString)> {
    let given = variables.filter(|(_, value)| !value.is_empty());
    let mut own = Vec::from_iter(
        given.filter_map(|(name, value)| Some((name.to_str()?.strip_prefix(PREFIX)?.to_owned(), value))),
    );
    own.sort();
    own
}

/// Returns what the variables say about the project: the file to use, and the settings that override it.
pub(crate) fn project() -> Result<ShowProject, String> {
    let line = CommandLine::for_subcommand(["keyrum", "project"].map(OsString::from).to_vec(), std::env::vars_os());
    match line.parse() {
        Ok(Cli { command: CliCommand::Project(args), .. }) => Ok(*args),
        Ok(_) => unreachable!("the parsed command line is `keyrum project`"),
        Err((error, hint)) => {
            let error = error.to_string();
            let cause = error.lines().next().unwrap_or_default().trim_start_matches("error: ");
            Err(format!("{cause}{}", hint.unwrap_or_default()))
        }
    }
}

/// Returns the arguments that `keyrum dev` without flags would have in the current environment.
pub(crate) fn dev() -> Result<Dev, clap::Error> {
    let line = ["keyrum", "dev"].map(OsString::from).to_vec();
    let line = CommandLine::with_variables(line, std::env::vars_os());
    match line.parse().map_err(|(error, _)| error)?.command {
        CliCommand::Dev(dev) => Ok(*dev),
        _ => unreachable!("the parsed command line is `keyrum dev`"),
    }
}

impl CommandLine {
    /// Adds the flags that `variables` set to `args`. Commands other than `keyrum dev` are left unchanged.
    fn with_variables(args: Vec<OsString>, variables: impl Iterator<Item = (OsString, OsString)>) -> Self {
        if args.get(1).is_some_and(|subcommand| subcommand == "dev") {
            return Self::for_subcommand(args, variables);
        }
        Self { args, ..Self::default() }
    }

    /// Adds the flags that `variables` set to `args`, whose second element is a subcommand.
    fn for_subcommand(args: Vec<OsString>, variables: impl Iterator<Item = (OsString, OsString)>) -> Self {
        let mut cli = parser::command();
        cli.build();
        let dev = cli.find_subcommand(&args[1]).expect("the caller has chosen the subcommand");

        let mut line = Self { args, ..Self::default() };
        let mut variables = own_variables(variables);
        // `keyrum dev -- COMMAND` sets KEYRUM_DATA to its own data directory. A nested cluster that COMMAND starts in
        // the same way must not inherit that directory.
        if line.args.iter().any(|argument| argument == "--") {
            variables.retain(|(name, _)| name != "DATA");
        }

        for (name, value) in variables {
            line.apply_variable(dev, &name, &value);
        }
        line
    }

    /// Adds the flag for one variable, unless the command line overrides it. `name` does not include the prefix.
    fn apply_variable(&mut self, dev: &Command, name: &str, value: &OsStr) {
        let flag = name.to_lowercase().replace('_', "-");
        let is_setting = |arg: &&Arg| !matches!(arg.get_id().as_str(), "help" | "version" | "json");
        let mut args = dev.get_arguments().filter(is_setting);
        let Some(arg) = args.find(|arg| arg.get_long() == Some(&flag)) else {
            return;
        };

        // The command line overrides the variable if it has this flag, or a flag that conflicts with it.
        let conflicts = |one: &Arg, other: &Arg| dev.get_arg_conflicts_with(one).contains(&other);
        let conflicting = dev.get_arguments().filter(|other| conflicts(arg, other) || conflicts(other, arg));
        let mut overriding = conflicting.chain([arg]).filter_map(Arg::get_long);
        // Kubernetes sets KEYRUM_PORT to `tcp://ADDRESS:PORT` for a Service named `keyrum`. That is not the user's
        // setting.
        let is_service_link = name == "PORT" && value.as_encoded_bytes().starts_with(b"tcp://");
        if is_service_link || overriding.any(|flag| self.has_explicit_flag(flag)) {
            return;
        }

        let with_value = |value: &OsStr| {
            let mut argument = OsString::from(format!("--{flag}="));
            argument.push(value);
            argument
        };
        let arguments = match (arg.get_action(), value.to_str()) {
            (ArgAction::SetTrue, Some("0" | "false" | "no" | "off")) => return,
            (ArgAction::SetTrue, Some("1" | "true" | "yes" | "on")) => {
                vec![format!("--{flag}").into()]
            }
            // A flag that takes paths is repeated instead of split at commas, because a path can contain a comma.
            (ArgAction::Append, Some(list)) if arg.get_value_delimiter().is_none() && !Path::new(list).exists() => {
                let values = list.split(',').filter(|value| !value.is_empty());
                values.map(|value| with_value(value.as_ref())).collect()
            }
            _ => vec![with_value(value)],
        };

        // Insert the flag right after `dev`, so that it precedes the user's flags and any `-- COMMAND`.
        self.args.splice(2..2, arguments);
        self.applied.push((format!("{PREFIX}{name}"), flag));
    }

    /// Returns whether the user passed `flag` on the command line. Flags that were added for variables do not count.
    fn has_explicit_flag(&self, flag: &str) -> bool {
        let flags = self.args.iter().skip(2).take_while(|argument| *argument != "--");
        let mut flags = flags.filter_map(|argument| argument.to_str()?.strip_prefix("--"));
        flags.any(|argument| argument.split('=').next() == Some(flag))
            && !self.applied.iter().any(|(_, applied)| applied == flag)
    }

    /// Parses the arguments. An error comes with a hint that names the variables behind the offending flags, if any.
    fn parse(&self) -> Result<Cli, (clap::Error, Option<String>)> {
        parser::parse(&self.args).map_err(|error| {
            let text = error.to_string();
            let mentioned = |(_, flag): &&(String, String)| text.contains(&format!("--{flag}"));
            let mentioned: Vec<_> = self.applied.iter().filter(mentioned).collect();
            let mentioned = mentioned.iter().map(|(name, flag)| format!("--{flag} was set by {name}"));
            let message = mentioned.collect::<Vec<_>>().join(", ");
            let message = (!message.is_empty()).then(|| format!("\nCheck your environment variables: {message}"));
            (error, message)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(args: &str, variables: &[(&str, &str)]) -> CommandLine {
        let args = args.split(' ').map(OsString::from).collect();
        let variables = variables.iter();
        CommandLine::with_variables(args, variables.map(|(name, value)| (name.into(), value.into())))
    }

    fn dev(args: &str, variables: &[(&str, &str)]) -> Dev {
        match line(args, variables).parse() {
            Ok(Cli { command: CliCommand::Dev(dev), .. }) => *dev,
            other => panic!("{other:?}"),
        }
    }

    /// Catches a variable that is ignored, that overrides a flag, or that conflicts with a flag.
    #[test]
    fn variables_set_flags_unless_overridden() {
        let ports = ("KEYRUM_PORT", "4566,4599");
        let parsed = dev(
            "keyrum dev",
            &[
                ports,
                ("KEYRUM_BIND", "0.0.0.0"),
                ("KEYRUM_EPHEMERAL", "1"),
                ("KEYRUM_ALLOW_ORIGIN", "http://a,http://b"),
                ("KEYRUM_REQUEST_QUOTAS", "0.5"),
                ("KEYRUM_REGIONS", ""),
                ("KEYRUM_INIT", "b,a"),
            ],
        );
        assert_eq!(parsed.ports(), [4566, 4599]);
        assert!(parsed.bind.is_unspecified() && parsed.is_ephemeral());
        assert_eq!(parsed.allow_origin.len(), 2);
        assert_eq!(parsed.init, [Path::new("b"), Path::new("a")]);
        assert_eq!(parsed.deployment.emulation.quota_factor(), Some(0.5));
        // A flag overrides its own variable.
        assert_eq!(dev("keyrum dev --port 1", &[ports]).ports(), [1]);
        assert_eq!(dev("keyrum dev --port=1", &[ports]).ports(), [1]);
        // A flag overrides the variable of a conflicting flag.
        let ephemeral = ("KEYRUM_EPHEMERAL", "true");
        let with_data_flag = dev("keyrum dev --data x", &[ephemeral]);
        assert_eq!((with_data_flag.is_ephemeral(), with_data_flag.data().to_str()), (false, Some("x")));
        let data = ("KEYRUM_DATA", "x");
        assert!(dev("keyrum dev --ephemeral", &[data]).is_ephemeral());
        let off = ("KEYRUM_EPHEMERAL", "no");
        assert_eq!(dev("keyrum dev", &[data, off]).data().to_str(), Some("x"));
        // Other subcommands ignore the variables.
        let other = line("keyrum cluster status", &[ports]);
        assert_eq!(other.args.len(), 3);
    }

    /// Catches a switch that cannot be turned off, or that fails if a package and its user both pass it.
    #[test]
    fn a_switch_is_on_off_or_unset() {
        let waits = |args, value| dev(args, &[("KEYRUM_REQUIRE_WAITS", value)]).require_waits;
        assert_eq!(waits("keyrum dev", ""), None);
        assert_eq!(waits("keyrum dev", "1"), Some(true));
        assert_eq!(waits("keyrum dev", "0"), Some(false));
        assert_eq!(waits("keyrum dev --require-waits --require-waits", "off"), Some(true));
        assert_eq!(waits("keyrum dev --require-waits --require-waits=false", "on"), Some(false));
    }

    /// Catches a cluster inside `keyrum dev -- COMMAND` that tries to use the outer cluster's data directory.
    #[test]
    fn a_cluster_inside_another_has_its_own_data() {
        let outer = ("KEYRUM_DATA", "x");
        let ephemeral = ("KEYRUM_EPHEMERAL", "1");
        assert!(dev("keyrum dev -- pytest", &[outer]).is_ephemeral());
        assert!(dev("keyrum dev -- pytest", &[outer, ephemeral]).is_ephemeral());
        assert!(dev("keyrum dev --ephemeral --port 0", &[outer]).is_ephemeral());
        let explicit = dev("keyrum dev --data y -- pytest", &[outer]);
        assert_eq!(explicit.data().to_str(), Some("y"));
    }

    /// Catches an invalid variable that is silently ignored, or an error that blames a flag without naming the variable
    /// that set it.
    #[test]
    fn errors_name_the_invalid_variable() {
        for (variables, expected_texts) in [
            (&[("KEYRUM_PORT", "x")][..], &["'x'", "--port was set by KEYRUM_PORT"][..]),
            (&[("KEYRUM_EPHEMERAL", "x")], &["'x'", "KEYRUM_EPHEMERAL"]),
            (&[("KEYRUM_TLS_CERT", "x")], &["--tls-key", "KEYRUM_TLS_CERT"]),
            (&[("KEYRUM_DATA", "x"), ("KEYRUM_EPHEMERAL", "1")], &["KEYRUM_DATA", "KEYRUM_EPHEMERAL"]),
        ] {
            let (error, message) = line("keyrum dev", variables).parse().unwrap_err();
            let text = format!("{error}{}", message.unwrap_or_default());
            assert!(expected_texts.iter().all(|expected| text.contains(expected)), "{text}");
        }
    }

    /// Catches a misspelled or removed variable that is ignored, and a user's own variable that stops a command.
    #[test]
    fn only_a_near_miss_is_a_mistake() {
        let mistake = |name: &str| mistakes([(format!("{PREFIX}{name}").into(), "1".into())].into_iter()).concat();
        for (name, intended) in [
            ("PROT", "PORT"),
            ("SEED_FILES", "SEED_FILE"),
            ("ENFORCEIAM", "ENFORCE_IAM"),
            ("strict", "STRICT"),
            ("SEED", "SEED_FILE"),
        ] {
            assert!(mistake(name).contains(&format!(" {PREFIX}{intended}")), "{name}: {}", mistake(name));
        }
        assert!(mistake("OUTAGE_KMS_ONLY").contains("was removed"));
        for name in
            "PORT NO_PROJECT LOG BIN PIN URL VERSION OPTIONS EXPLORE_JOB LAB_SEED 0_PORT SERVICE_PORT".split(' ')
        {
            assert_eq!(mistake(name), "");
        }
    }

    /// Catches a pod that fails to start because Kubernetes injects variables for a Service named `keyrum`.
    #[test]
    fn kubernetes_service_variables_are_ignored() {
        let service_links = [
            ("KEYRUM_PORT", "tcp://10.0.0.1:4566"),
            ("KEYRUM_PORT_4566_TCP_ADDR", "10.0.0.1"),
            ("KEYRUM_SERVICE_HOST", "10.0.0.1"),
        ];
        let line = line("keyrum dev", &service_links);
        assert_eq!(line.args.len(), 2, "{line:?}");
    }
}
