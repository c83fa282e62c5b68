//! `keyrum dev -- COMMAND`: a command whose AWS clients find the cluster.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use keyrum_control::client_environment::ClientEnvironment;
use keyrum_control::signals::Signals;
use keyrum_node::output;
use rustix::process::{Pid, Signal, getpgrp, kill_process};
use rustix::termios::tcgetpgrp;
use tokio::process::Command;

/// What shells answer for a command that is not there, and for one that cannot be run.
const NOT_FOUND: u8 = 127;
const NOT_RUN: u8 = 126;

/// What a shell adds to the signal that ended a command.
const BY_SIGNAL: i32 = 128;

/// Runs a command to its end and gives its status, as a shell does.
pub(super) async fn run(
    command: &[OsString],
    surroundings: &ClientEnvironment,
    signals: &mut Signals,
) -> io::Result<ExitCode> {
    let mut started = Command::new(&command[0]);
    started.args(&command[1..]);
    surroundings.give_to(&mut started);
    let mut child = match started.spawn() {
        Ok(child) => child,
        Err(error) => {
            let name = command[0].to_string_lossy();
            let (code, why) = match error.kind() {
                io::ErrorKind::NotFound => (NOT_FOUND, "command not found".to_owned()),
                _ => (NOT_RUN, format!("cannot run the command: {error}")),
            };
            output::remark(&format!("keyrum: {name}: {why}"));
            return Ok(ExitCode::from(code));
        }
    };
    loop {
        tokio::select! {
            status = child.wait() => return Ok(code(status?)),
            signal = signals.next_signal() => {
                // The terminal tells all of its foreground by itself.
                if signal != Signal::INT || !is_in_foreground() {
                    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
                    if let Some(pid) = pid.and_then(Pid::from_raw) {
                        // It may just have ended.
                        let _ = kill_process(pid, signal);
                    }
                }
            }
        }
    }
}

fn code(status: ExitStatus) -> ExitCode {
    let by_signal = status.signal().map(|signal| BY_SIGNAL + signal);
    let code = status.code().or(by_signal).unwrap_or(1);
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}

/// Whether a Ctrl-C at the terminal is for this process, and so for the command.
fn is_in_foreground() -> bool {
    let terminal = std::fs::File::open("/dev/tty");
    terminal.is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}
