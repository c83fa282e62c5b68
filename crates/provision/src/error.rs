//! The errors of reading and installing seed files.

use std::path::PathBuf;

use crate::position::Position;

/// The reason why a seed file could not be read or applied.
#[derive(Debug, thiserror::Error)]
pub enum SeedFileError {
    /// The file cannot be read.
    #[error("cannot read the seed file {} ({cause}); nothing was started. Correct or remove its path in --seed-file, or in \
             the setting `seed_files`", file.display())]
    Unreadable {
        /// The seed file.
        file: PathBuf,
        /// The I/O error.
        cause: std::io::Error,
    },
    /// The file's contents are invalid.
    #[error("the seed file {at}: {problem}; nothing was started. Correct the file and start again")]
    Invalid {
        /// The place of the error.
        at: Position,
        /// A description of the error, which never contains a secret.
        problem: String,
    },
    /// The file is valid, but a parameter needs another value.
    #[error("the seed file {at}: {problem}. Nothing was started")]
    NeedsParameter {
        /// The place that needs the value.
        at: Position,
        /// The cause, and the flag that supplies the value.
        problem: String,
    },
    /// The file conflicts with an existing key, or the Region would reject one of its keys.
    #[error(
        "the seed file {at}: {problem}; nothing was changed. Correct the file, or use another data directory (--data or \
         --ephemeral)"
    )]
    Conflict {
        /// The place of the key.
        at: Position,
        /// A description of the conflict.
        problem: String,
    },
    /// The stacks conflict with those of earlier starts, or could not be recorded.
    #[error("cannot load the stacks: {problem}")]
    Stacks {
        /// The cause and the next step.
        problem: String,
    },
    /// A resource could not be created or changed. Those that were created before it are kept.
    #[error(
        "the seed file {at}: {cause}. What was created before this is kept; correct the file if necessary, and start again"
    )]
    CreationFailed {
        /// The place of the resource.
        at: Position,
        /// The error message.
        cause: String,
    },
}

impl SeedFileError {
    pub(crate) fn invalid(at: &Position, problem: impl Into<String>) -> Self {
        Self::Invalid { at: at.clone(), problem: problem.into() }
    }

    pub(crate) fn failed(at: &Position, cause: impl ToString) -> Self {
        Self::CreationFailed { at: at.clone(), cause: cause.to_string() }
    }

    /// Returns the message for a cluster that starts despite this error.
    pub fn as_warning(&self) -> String {
        match self {
            Self::Unreadable { file, cause } => {
                format!("ignoring the seed file {}, which cannot be read ({cause})", file.display())
            }
            Self::Invalid { at, problem } | Self::NeedsParameter { at, problem } | Self::Conflict { at, problem } => {
                format!("ignoring the seed file {at}: {problem}")
            }
            Self::Stacks { .. } => self.to_string(),
            Self::CreationFailed { at, cause } => format!("ignoring the rest of the seed file {at}: {cause}"),
        }
    }
}
