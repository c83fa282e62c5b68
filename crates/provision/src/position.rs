//! Names a place in a seed file, for errors, warnings and the findings of the failover check.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use keyrum_control::failover::Source;

/// A line of a seed file, or the whole file.
#[derive(Debug, Clone)]
pub struct Position {
    /// The file.
    pub file: Arc<Path>,
    /// The line's number, starting at 1, or 0 for the whole file.
    pub line: u64,
}

impl Position {
    pub(crate) fn new(file: &Path, line: u64) -> Self {
        Self { file: file.into(), line }
    }

    /// Returns the position of a file whose lines mean nothing to its reader, such as a Terraform state.
    pub(crate) fn of_file(file: &Path) -> Self {
        Self::new(file, 0)
    }

    /// Returns the position in the form that the failover check reports.
    pub fn to_source(&self) -> Source {
        Source { file: self.file.display().to_string(), line: self.line }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}", self.file.display()),
            line => write!(f, "{}, line {line}", self.file.display()),
        }
    }
}
