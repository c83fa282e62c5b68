//! Recognizes a *rerun*: the command with which `pytest --keyrum-explore` has the explorer repeat one test.
//!
//! The test has already passed in a normal pytest run, in which its fixture pointed the KMS clients at a cluster. A
//! rerun must behave in the same way, so it does not get the AWS variables that the explorer sets for other programs.
//! For example, `AWS_ENDPOINT_URL` would send S3 requests to Keyrum, although the test mocks S3 with moto.

use std::env::var_os;
use std::ffi::OsString;

use keyrum_control::discovery::client_environment::{ClientEnvironment, DATA_VARIABLE, ENDPOINT_VARIABLE};
use tokio::process::Command;

/// The option of Keyrum's pytest plugin that marks a rerun. It is also part of the command that replays a case.
const RERUN_OPTION: &str = "--keyrum-rerun";

/// Returns whether a program is a rerun.
pub(crate) fn is_rerun(program: &[OsString]) -> bool {
    program.iter().any(|word| word == RERUN_OPTION)
}

/// Returns the command line of the fork server for a rerun that starts with `PYTHON -m pytest`.
pub(crate) fn launcher(program: &[OsString]) -> Option<Vec<OsString>> {
    match program {
        [python, flag, module, arguments @ ..] if flag == "-m" && module == "pytest" && is_rerun(arguments) => {
            Some([&[python.clone(), flag.clone(), "keyrum._launcher".into()][..], arguments].concat())
        }
        _ => None,
    }
}

/// Undoes the changes that `environment` has made to a rerun's variables, apart from those that the rerun needs.
pub(crate) fn restore_variables(command: &mut Command, environment: &ClientEnvironment) {
    for (name, _) in environment.variables() {
        let original = var_os(&name);
        let is_needed = match name.as_str() {
            // These lead `keyrum` commands to the explorer's cluster.
            DATA_VARIABLE | ENDPOINT_VARIABLE => true,
            "NO_PROXY" | "no_proxy" => true,
            "AWS_REGION" | "AWS_DEFAULT_REGION" | "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS" => false,
            "AWS_USE_FIPS_ENDPOINT" | "AWS_USE_DUALSTACK_ENDPOINT" => false,
            // An endpoint that the normal run had too, as under `keyrum dev -- pytest`, now leads to the explorer.
            _ if name.starts_with("AWS_ENDPOINT_URL") => original.is_some(),
            // The rest are credentials, which only the explorer's `--role` replaces.
            _ => environment.session.is_some(),
        };

        if !is_needed {
            match original {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
    }
}
