//! Creates the temporary data directories of `keyrum dev --ephemeral`, and finds them for commands that run without
//! `--data`.
//!
//! The search covers only the current user's directories in the system's temporary directory.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::discovery::confirm::{Listener, listener};
use crate::discovery::run_file::RunFile;

/// The name prefix of the directories that [`find`] considers.
const PREFIX: &str = "keyrum-dev-";

/// The error for several ephemeral clusters that were started in the working directory.
#[derive(Debug, thiserror::Error)]
#[error(
    "several ephemeral clusters (--ephemeral) were started from the current directory; select one with --data: {0}"
)]
pub struct AmbiguousCluster(String);

/// Creates a temporary data directory. The private cluster of a test fixture must not be `discoverable`.
pub fn create(discoverable: bool) -> io::Result<TempDir> {
    if discoverable { TempDir::with_prefix(PREFIX) } else { TempDir::new() }
}

/// Returns the data directory of this user's ephemeral cluster that was started in the working directory. If there is
/// none, returns that of the cluster that listens on `default_port`. A cluster counts if it responds at its address,
/// or if none does and it is suspended.
pub async fn find(default_port: u16) -> Result<Option<PathBuf>, AmbiguousCluster> {
    let working_dir = std::env::current_dir().unwrap_or_default();
    let mut confirmed = Vec::new();
    let mut suspended = Vec::new();
    for (directory, run) in running() {
        if !is_started_in(&run, &working_dir) && !has_port(&run, default_port) {
            continue;
        }
        if run.is_suspended() {
            suspended.push((directory, run));
        } else if listener(&run).await == Listener::Same {
            confirmed.push((directory, run));
        }
    }
    choose(if confirmed.is_empty() { &suspended } else { &confirmed }, &working_dir, default_port)
}

/// Returns whether one of this user's ephemeral clusters was started in the working directory, and still runs.
pub async fn runs_here() -> bool {
    // No cluster listens on port 0.
    !matches!(find(0).await, Ok(None))
}

pub(super) fn is_started_in(run: &RunFile, directory: &Path) -> bool {
    run.started_in.as_deref() == Some(&*directory.to_string_lossy())
}

fn has_port(run: &RunFile, port: u16) -> bool {
    run.endpoint.ends_with(&format!(":{port}"))
}

/// Returns the data directory and the run file of each discoverable ephemeral cluster of this user.
pub fn running() -> Vec<(PathBuf, RunFile)> {
    running_in(&std::env::temp_dir())
}

fn running_in(parent: &Path) -> Vec<(PathBuf, RunFile)> {
    let user = rustix::process::geteuid().as_raw();
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        // Any user can create a directory or a link with such a name.
        .filter(|entry| entry.metadata().is_ok_and(|meta| meta.uid() == user))
        .filter_map(|entry| Some((entry.path(), RunFile::find(&entry.path()).ok()?)))
        .collect()
}

fn choose(running: &[(PathBuf, RunFile)], working_dir: &Path, port: u16) -> Result<Option<PathBuf>, AmbiguousCluster> {
    let local: Vec<_> = running.iter().filter(|(_, run)| is_started_in(run, working_dir)).collect();
    match &local[..] {
        [(directory, _)] => Ok(Some(directory.clone())),
        [] => {
            let found = running.iter().find(|(_, run)| has_port(run, port));
            Ok(found.map(|(directory, _)| directory.clone()))
        }
        several => {
            let describe =
                |(directory, run): &&(PathBuf, RunFile)| format!("{} ({})", directory.display(), run.endpoint);
            let choices: Vec<_> = several.iter().map(describe).collect();
            Err(AmbiguousCluster(choices.join(", ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Catches a command that acts on an unrelated or private cluster, or guesses between two.
    #[test]
    fn the_cluster_of_this_directory_or_of_the_default_port_is_found() {
        let parent = tempfile::tempdir().unwrap();
        let add_cluster = |name: &str, started_in: &str, port: u16| {
            let directory = parent.path().join(name);
            std::fs::create_dir(&directory).unwrap();
            let run = json!({
                "pid": std::process::id(), "regions": {}, "started_in": started_in,
                "endpoint": format!("http://127.0.0.1:{port}"),
            });
            std::fs::write(directory.join("run.json"), run.to_string()).unwrap();
            Some(directory)
        };
        let default_port = 4599;
        let find = || choose(&running_in(parent.path()), Path::new("/project"), default_port);

        // A private cluster is ignored, and so is a port that merely ends in the default port's digits.
        add_cluster(".tmp-private", "/project", 1);
        add_cluster("keyrum-dev-elsewhere", "/other", 14599);
        assert_eq!(find().unwrap(), None);
        // The cluster on the default port is found, until one is started in the working directory.
        let default = add_cluster("keyrum-dev-default", "/other", default_port);
        assert_eq!(find().unwrap(), default);
        let local = add_cluster("keyrum-dev-local", "/project", 2);
        assert_eq!(find().unwrap(), local);
        // Two clusters that were started in the working directory are ambiguous.
        add_cluster("keyrum-dev-second", "/project", 3);
        assert!(find().unwrap_err().to_string().contains("127.0.0.1:3"));
    }
}
