//! [`CommandLock`], which makes the commands of one host take turns.
//!
//! A command holds it from its first check to its last step if it changes the cluster's members, Regions, domain keys or
//! clocks, or copies or rewinds the cluster. Only the outermost operation takes it, in the process that does the work,
//! and never across a prompt. Faults, healing, status, stopping, identities and a Region's first use do not take it.
//!
//! The lock is on a file of its own, because users' scripts lock the data directory with `flock`. It ends with its
//! process, and stops no command of another host. Only the log can, by checking a change's premise.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyrum_runtime::Blocking;
use keyrum_terminal::output;
use tokio::time::{Instant, sleep};

use crate::ControlError;

/// How long a command waits for its turn.
const WAIT_MAX: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The file that names the command that holds the lock. Every version omits a `.tmp` file from its backups.
const HOLDER_FILE: &str = "command.tmp";

/// The file that grows by a byte for each reset that has to wait for the lock.
const RESETS_FILE: &str = "resets.tmp";

/// One command's turn, which ends when this value is dropped.
#[must_use = "the lock is released when this value is dropped"]
pub struct CommandLock {
    file: File,
    holder_file: PathBuf,
}

impl CommandLock {
    /// Waits for the turn of `command`, such as `cluster add`, and reports what it waits for.
    pub async fn acquire(root: &Path, command: &str) -> Result<Self, ControlError> {
        if let Some(lock) = Self::try_acquire(root, command)? {
            return Ok(lock);
        }
        report_wait(root);

        let deadline = Instant::now() + WAIT_MAX;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            if let Some(lock) = Self::try_acquire(root, command)? {
                return Ok(lock);
            }
        }
        Err(ControlError::Conflict(format!(
            "{} is still changing the cluster after {} s; run `keyrum {command}` again when it has finished",
            holder(root),
            WAIT_MAX.as_secs()
        )))
    }

    /// Takes the lock, unless another command holds it.
    pub(crate) fn try_acquire(root: &Path, command: &str) -> Result<Option<Self>, ControlError> {
        let failed = |cause| {
            ControlError::Conflict(format!("cannot lock the data directory {}: {cause}; check --data", root.display()))
        };
        Blocking::Threads.in_place(|| {
            let file = open_lock_file(root).map_err(failed)?;
            match file.try_lock() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => return Ok(None),
                Err(TryLockError::Error(cause)) => return Err(failed(cause)),
            }

            let holder_file = root.join(HOLDER_FILE);
            let _ = fs::remove_file(&holder_file);
            append(&holder_file, &format!("`keyrum {command}` (process {})", std::process::id()));
            Ok(Some(Self { file, holder_file }))
        })
    }
}

impl Drop for CommandLock {
    fn drop(&mut self) {
        let _ = Blocking::Threads.in_place(|| fs::remove_file(&self.holder_file));
        // Closing is not enough while a child process that is starting shares the descriptor.
        let _ = self.file.unlock();
    }
}

/// Opens the lock's file. If it cannot be created, as on a full disk, the directory takes its place.
fn open_lock_file(root: &Path) -> std::io::Result<File> {
    keyrum_node::data::open_command_lock(root).or_else(|_| File::open(root))
}

/// Tells the user which command holds the lock, if any does.
pub fn report_wait(root: &Path) {
    let find = || keyrum_node::data::find_command_lock(root).or_else(|_| File::open(root));
    let probed = Blocking::Threads.in_place(|| find().map(|file| file.try_lock_shared()));
    if matches!(probed, Ok(Err(TryLockError::WouldBlock))) {
        output::print_stderr(&format!("keyrum: waiting for {} to finish", holder(root)));
    }
}

fn holder(root: &Path) -> String {
    match Blocking::Threads.in_place(|| fs::read_to_string(root.join(HOLDER_FILE))) {
        Ok(text) if !text.is_empty() => keyrum_types::escape_for_terminal(&text).to_string(),
        _ => "another command".to_owned(),
    }
}

/// Appends to a file. A failure only makes a waiting command less informative, or a reset wait longer.
fn append(path: &Path, text: &str) {
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path);
    let _ = file.and_then(|mut file| file.write_all(text.as_bytes()));
}

/// Cancels the clock advances that hold or await the lock, in any process.
pub(crate) fn announce_reset(root: &Path) {
    Blocking::Threads.in_place(|| append(&root.join(RESETS_FILE), "."));
}

/// Returns a future that completes once a reset is announced after this call.
pub(crate) fn next_reset(root: &Path) -> impl Future<Output = ()> + use<> {
    let path = root.join(RESETS_FILE);
    let count = move || Blocking::Threads.in_place(|| path.metadata().map_or(0, |file| file.len()));
    let before = count();
    async move {
        while count() == before {
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a command that waits for a script's `flock` on the data directory, and two commands that run at once.
    #[test]
    fn commands_wait_for_each_other_but_not_for_a_locked_directory() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("cluster.json"), "{}").unwrap();
        let script = File::open(root.path()).unwrap();
        script.lock().unwrap();
        let acquire = || CommandLock::try_acquire(root.path(), "cluster backup").unwrap();

        let first = acquire();
        assert!(first.is_some() && acquire().is_none());
        drop(first);
        assert!(acquire().is_some());
    }

    /// Catches a file that a command with a wrong `--data` leaves in an unrelated directory.
    #[test]
    fn another_directory_stays_empty() {
        let root = tempfile::tempdir().unwrap();
        drop(CommandLock::try_acquire(root.path(), "cluster backup").unwrap());
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }

    /// Catches a look at the lock that creates its file, for example in a directory that is being deleted.
    #[test]
    fn reporting_a_wait_writes_nothing() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("cluster.json"), "{}").unwrap();
        report_wait(root.path());
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }
}
