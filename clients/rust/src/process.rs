//! The `keyrum dev` child process.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::{Error, Facts, POLL_INTERVAL, START_TIMEOUT};

/// The timeout for a graceful shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// How many lines of the cluster's output to show after a failure.
const LINES_SHOWN: usize = 40;

/// The cluster's process, which is stopped when this value is dropped.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    output: File,
}

impl Process {
    /// Runs a `keyrum dev` command with the user's `flags` at the end, and waits until the cluster is ready.
    pub(crate) fn start(mut command: Command, flags: &[OsString]) -> Result<(Self, Facts), Error> {
        let output_path = unique_temp_path();
        let failed = |error: io::Error| Error(format!("{}: {error}", output_path.display()));
        let output = File::options().read(true).write(true).create_new(true).open(&output_path);
        let output = output.map_err(failed)?;
        // Unlink the output file, so that nothing is left behind if this process is killed.
        fs::remove_file(&output_path).map_err(failed)?;
        // Keyrum removes the ready file when it stops.
        let ready = output_path.with_extension("json");
        command.arg("--ready-file").arg(&ready);
        // Keyrum stops when its standard input closes, which happens when this process exits.
        command.arg("--until-stdin-closes").stdin(Stdio::piped());
        command.args(flags);
        command.stdout(output.try_clone().map_err(failed)?);
        command.stderr(output.try_clone().map_err(failed)?);
        let child = command.spawn().map_err(|error| {
            let program = command.get_program().display();
            Error(format!(
                "cannot start {program}: {error}. Run `cargo build --release --package keyrum` in the Keyrum \
                 repository, then add target/release to PATH or set KEYRUM_BIN to the binary"
            ))
        })?;
        let mut process = Self { child, output };
        let facts = process.wait_for_ready_file(&ready)?;
        Ok((process, facts))
    }

    /// Waits for the ready file and returns its contents.
    fn wait_for_ready_file(&mut self, ready: &Path) -> Result<Facts, Error> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if ready.exists() {
                return Facts::read(ready);
            }
            let has_exited = !matches!(self.child.try_wait(), Ok(None));
            if has_exited || Instant::now() > deadline {
                let why = "the Keyrum cluster failed to start. Its output ends with:";
                return Err(Error(format!("{why}\n{}", self.output())));
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Returns the last lines of the process's output.
    pub(crate) fn output(&self) -> String {
        let length = self.output.metadata().map_or(0, |file| file.len());
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
        // A positional read leaves the file offset, at which Keyrum writes, unchanged.
        let read = self.output.read_at(&mut bytes, 0).unwrap_or(0);
        let text = String::from_utf8_lossy(&bytes[..read]);
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        while matches!(self.child.try_wait(), Ok(None)) {
            if Instant::now() > deadline {
                // An error here means that the process has already exited.
                let _ = self.child.kill();
                let _ = self.child.wait();
            }
            sleep(POLL_INTERVAL);
        }
    }
}

fn unique_temp_path() -> PathBuf {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now = since.map_or(0, |since| since.as_nanos());
    std::env::temp_dir().join(format!("keyrum-{}-{count}-{now}", std::process::id()))
}
