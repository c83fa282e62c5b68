//! Runs a pytest test again without starting Python, which usually takes much longer than the test itself.
//!
//! The *fork server* is `_launcher.py` in Keyrum's Python package. It imports only pytest and the AWS SDK, and forks one
//! child for each run. The child then loads the user's plugins and modules, as a new process would. Trade-off: forking
//! after those imports would be faster, but the runs would share their results, such as a table's name, and one run's
//! data could hide another's harm.
//!
//! The two sides exchange lines of JSON over a socket, which is the server's standard input:
//!
//! ```text
//! server:   "ready"                                  or {"declined": REASON}
//! explorer: {"fork": {"group": 71, "output": PATH}}
//! child:    {"started": 72}
//! explorer: "go"
//! server:   {"exited": 0}
//! ```
//!
//! The server and each child join the process group of their own [`Guard`], so they end with the explorer like any other
//! program. A child waits for `go`, because it could otherwise join a group that its guard has just killed.

use std::io::{self, Cursor};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use keyrum_lab::experiment::OutputLine;
use keyrum_lab::workload::recorder::Recorder;
use keyrum_runner::program_output::OutputCapture;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::process_group::Guard;

/// How long to wait for a message that is due at once.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A message from the explorer.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
enum Request<'a> {
    /// Fork a child that joins this process group, and appends its standard output and standard error to this file.
    Fork { group: i32, output: &'a Path },
    /// The child may run the test.
    Go,
}

/// A message from the server or its child.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Response {
    /// The server is running.
    Ready,
    /// There is no server, for this reason.
    Declined(String),
    /// The child with this process ID has joined its process group.
    Started(i32),
    /// The child has ended, with this status from `waitpid`.
    Exited(i32),
}

/// The explorer's connection to a fork server. Dropping it kills the server.
///
/// In the errors' messages, "it" is the server, which the caller names.
pub(crate) struct ForkServer {
    socket: Lines<BufReader<UnixStream>>,
    _process: Child,
    _guard: Guard,
    /// The time that a forked run saves. It is taken off the run's timeout, so that the test has no more time than in a
    /// new process. It is zero until the `runner` has measured a forked run.
    pub(crate) saved_time: Duration,
}

impl ForkServer {
    /// Starts the prepared `launcher`, and waits at most `limit` for its imports.
    pub(crate) async fn start(mut launcher: Command, limit: Duration) -> io::Result<Self> {
        let (own_end, server_end) = std::os::unix::net::UnixStream::pair()?;
        own_end.set_nonblocking(true)?;
        let socket = BufReader::new(UnixStream::from_std(own_end)?).lines();

        let guard = Guard::start()?;
        launcher.stdin(OwnedFd::from(server_end)).stdout(Stdio::null()).stderr(Stdio::null());
        let process = launcher.process_group(guard.group).spawn()?;
        // Close this copy of the server's end, so that the socket closes if the server exits.
        drop(launcher);

        let mut server = Self { socket, _process: process, _guard: guard, saved_time: Duration::ZERO };
        match timeout(limit, server.receive()).await? {
            Ok(Response::Ready) => Ok(server),
            Ok(Response::Declined(reason)) => Err(io::Error::other(reason)),
            _ => Err(io::Error::other("it needs a `keyrum` Python package that is as new as this binary")),
        }
    }

    /// Starts a run, whose output goes to a new file at `output`.
    pub(crate) async fn fork(&mut self, output: PathBuf) -> io::Result<ForkedRun<'_>> {
        let guard = Guard::start()?;
        std::fs::write(&output, "")?;
        self.send(&Request::Fork { group: guard.group, output: &output }).await?;
        let pid = match self.receive_promptly().await? {
            // Neither 0 nor 1 (init) can be a child. `from_raw` would turn 0 into `None`, as if the child had ended.
            // For 1, `kill_child` would call `kill(-1)`, which kills every process that the user may signal.
            Response::Started(pid @ 2..) => Pid::from_raw(pid),
            _ => return Err(unexpected_response()),
        };

        self.send(&Request::Go).await?;
        Ok(ForkedRun { server: self, guard, running_child: pid, output })
    }

    async fn send(&mut self, request: &Request<'_>) -> io::Result<()> {
        let line = serde_json::to_string(request)? + "\n";
        self.socket.get_mut().get_mut().write_all(line.as_bytes()).await
    }

    /// Waits for the next message. No message is lost if the wait is canceled.
    async fn receive(&mut self) -> io::Result<Response> {
        let line = self.socket.next_line().await?.ok_or_else(|| io::Error::other("it has exited"))?;
        Ok(serde_json::from_str(&line)?)
    }

    /// Waits for a message that is due at once.
    async fn receive_promptly(&mut self) -> io::Result<Response> {
        timeout(RESPONSE_TIMEOUT, self.receive()).await.map_err(|_| io::Error::other("it does not respond"))?
    }
}

fn unexpected_response() -> io::Error {
    io::Error::other("it sent an unexpected message")
}

/// A run in a child of the fork server. Dropping it kills all of the run's processes.
///
/// Call [`Self::finish`] before the next fork, also if [`Self::wait`] was canceled at a timeout. Otherwise, the next
/// fork would take the server's `exited` message for its own response.
pub(crate) struct ForkedRun<'s> {
    server: &'s mut ForkServer,
    guard: Guard,
    /// The child's process ID, until the server has reported its end.
    running_child: Option<Pid>,
    /// The file that receives the child's output.
    output: PathBuf,
}

impl ForkedRun<'_> {
    /// Waits until the child has ended, and returns its exit status.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let Response::Exited(status) = self.server.receive().await? else {
            return Err(unexpected_response());
        };
        self.running_child = None;
        Ok(ExitStatus::from_raw(status))
    }

    /// Kills the run's remaining processes, and returns its output. Afterwards, the server is ready for the next run.
    pub(crate) async fn finish(mut self, recorder: &Recorder) -> io::Result<Vec<OutputLine>> {
        self.guard.kill_group().await?;
        if self.running_child.is_some() {
            self.kill_child();
            timeout(RESPONSE_TIMEOUT, self.wait()).await??;
        }

        // Remove the file, so that a process that has escaped the guard cannot write into the next run's output.
        let output = std::fs::read(&self.output)?;
        std::fs::remove_file(&self.output)?;
        Ok(OutputCapture::of_stream(Cursor::new(output), recorder).finish().await)
    }

    /// Kills the child even if it has left its guard's process group, as `setsid` does.
    fn kill_child(&self) {
        if let Some(pid) = self.running_child {
            // The first call fails unless the child leads a group, and the second if the child has already ended.
            let _ = kill_process_group(pid, Signal::KILL);
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

impl Drop for ForkedRun<'_> {
    fn drop(&mut self) {
        self.kill_child();
    }
}
