//! The failures that have their own exit status.

use std::fmt;
use std::process::ExitCode;

use keyrum_control::signals::INTERRUPTED;
use keyrum_lab::scenario::ScenarioError;

use crate::Failure;

/// A failure that a script must be able to tell from the others, which exit with status 1.
#[derive(Debug)]
pub(crate) enum DistinctFailure {
    /// The input is wrong. This has the status of a command line that cannot be parsed.
    Usage(String),
    /// A signal has ended the command.
    Interrupted,
}

impl fmt::Display for DistinctFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Usage(message) => message,
            Self::Interrupted => "interrupted",
        })
    }
}

impl std::error::Error for DistinctFailure {}

/// Returns the exit status of a command that has failed.
pub(crate) fn of(failure: &Failure) -> ExitCode {
    match failure.downcast_ref::<DistinctFailure>() {
        Some(DistinctFailure::Usage(_)) => ExitCode::from(2),
        Some(DistinctFailure::Interrupted) => ExitCode::from(INTERRUPTED),
        // Status 1 would read as a run that has failed, which a scenario may be meant to provoke.
        None if failure.is::<ScenarioError>() => ExitCode::from(2),
        None => ExitCode::FAILURE,
    }
}
