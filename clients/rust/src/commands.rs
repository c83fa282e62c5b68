//! Runs `keyrum` commands against one cluster.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::AtomicU64;

use crate::{Error, Facts, forward_warnings};

/// The part of a cluster's handle that its roles share.
#[derive(Debug)]
pub(crate) struct Commands {
    program: PathBuf,
    data: Option<PathBuf>,
    /// Counts the resets and restores, each of which invalidates the sessions that STS has issued.
    pub(crate) generation: AtomicU64,
}

impl Commands {
    pub(crate) fn new(program: PathBuf, facts: &Facts) -> Self {
        let mut nodes = facts.regions.values().flat_map(|region| &region.nodes);
        // A node's directory is DATA/REGION/node-ID.
        let data = nodes.next().and_then(|node| node.data.ancestors().nth(2));
        Self { program, data: data.map(PathBuf::from), generation: AtomicU64::new(0) }
    }

    /// Runs a command, and returns its standard output.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<String, Error> {
        self.run_with(arguments, [])
    }

    /// Runs a command with changes to its environment, in which `None` unsets a variable.
    pub(crate) fn run_with<'a>(
        &self,
        arguments: &[&str],
        variables: impl IntoIterator<Item = (&'a OsStr, Option<&'a OsStr>)>,
    ) -> Result<String, Error> {
        let mut command = Command::new(&self.program);
        for (name, value) in variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.args(arguments).stdin(Stdio::null());
        if let Some(data) = &self.data {
            command.env("KEYRUM_DATA", data);
        }
        let output = command.output();
        let output = output.map_err(|error| Error(format!("{}: {error}", self.program.display())))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            forward_warnings(&text(&output.stderr));
            Ok(text(&output.stdout))
        } else {
            Err(Error(text(&output.stderr).trim_end().to_owned()))
        }
    }
}
