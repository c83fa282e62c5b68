//! Runs the program that the user gave to `keyrum lab explore`, and cleans up its processes. The `session` module
//! starts one [`GuardedProgram`] for each run in a new process.
//!
//! The processes must end with the run, even if the explorer is killed. A small shell, the *guard*, therefore leads the
//! program's process group and reads a pipe from the explorer. The pipe closes when the run or the explorer ends, and
//! the guard then kills the group.

use std::io;
use std::process::{ExitStatus, Stdio};

use keyrum_lab::experiment::OutputLine;
use keyrum_lab::workload::recorder::Recorder;
use keyrum_runner::program;
use keyrum_runner::program_output::OutputCapture;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

/// The guard's script. It waits until its standard input closes, and then kills its whole process group (`kill`
/// with the ID 0). The `trap` keeps the guard alive if that group receives one of these signals earlier.
const GUARD_SCRIPT: &str = "trap '' HUP INT TERM; read _; kill -s KILL 0";

/// The leader of a new process group. Dropping it kills the group.
pub(crate) struct Guard {
    shell: Child,
    /// The ID of the process group.
    pub(crate) group: i32,
}

impl Guard {
    /// Starts a guard, which is the only member of its group so far.
    pub(crate) fn start() -> io::Result<Self> {
        let shell = Command::new("/bin/sh")
            .args(["-c", GUARD_SCRIPT])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;

        // A group has the ID of its leader.
        let group = shell.id().and_then(|pid| i32::try_from(pid).ok());
        Ok(Self { shell, group: group.ok_or_else(|| io::Error::other("/bin/sh has no process ID"))? })
    }

    /// Kills all processes of the group.
    pub(crate) async fn kill_group(&mut self) -> io::Result<()> {
        // Waiting closes the guard's standard input, which ends its `read`.
        self.shell.wait().await?;
        Ok(())
    }
}

/// A running program. Dropping it kills all of its processes.
pub(crate) struct GuardedProgram {
    child: Child,
    guard: Guard,
    output: OutputCapture,
}

impl GuardedProgram {
    /// Starts a prepared program, and captures its output. If `echo_output` is set, the output is also printed.
    pub(crate) fn start(mut command: Command, recorder: &Recorder, echo_output: bool) -> io::Result<Self> {
        let guard = Guard::start()?;
        command.process_group(guard.group).stdin(Stdio::null());
        let mut child = program::spawn(&mut command)?;
        let output = OutputCapture::start(&mut child, recorder, echo_output);
        Ok(Self { child, guard, output })
    }

    /// Waits until the program has ended, and returns its exit status.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Kills the program's remaining processes, and returns its output.
    pub(crate) async fn finish(mut self) -> io::Result<Vec<OutputLine>> {
        self.guard.kill_group().await?;

        // The program may have left the process group, as `setsid` and `timeout` do.
        if self.child.try_wait()?.is_none() {
            let pid = self.child.id().and_then(|pid| i32::try_from(pid).ok());
            if let Some(pid) = pid.and_then(Pid::from_raw) {
                // This fails unless the program leads a group of its own.
                let _ = kill_process_group(pid, Signal::KILL);
            }
            self.child.kill().await?;
        }
        Ok(self.output.finish().await)
    }
}
