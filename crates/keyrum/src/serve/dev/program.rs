//! `keyrum dev -- COMMAND`: runs the user's program with environment variables that point AWS clients at the cluster.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use keyrum_control::discovery::client_environment::ClientEnvironment;
use keyrum_control::signals::Signals;
use keyrum_terminal::output;
use rustix::process::{Pid, Signal, getpgrp, kill_process};
use rustix::termios::tcgetpgrp;
use tokio::process::Command;

/// The exit code that shells use for a program that does not exist.
const EXIT_NOT_FOUND: u8 = 127;
/// The exit code that shells use for a program that cannot be executed.
const EXIT_NOT_EXECUTABLE: u8 = 126;

/// Shells report a program that a signal has killed with this number plus the signal number.
const EXIT_SIGNAL_BASE: i32 = 128;

/// Runs a program until it exits, forwards signals to it, and returns its exit code as a shell would.
pub(super) async fn run(
    program: &[OsString],
    client_env: &ClientEnvironment,
    signals: &mut Signals,
) -> io::Result<ExitCode> {
    let mut process = Command::new(&program[0]);
    process.args(&program[1..]);
    client_env.apply_to(&mut process);

    let mut child = match process.spawn() {
        Ok(child) => child,
        Err(error) => {
            let name = program[0].to_string_lossy();
            let (code, reason) = match error.kind() {
                io::ErrorKind::NotFound => (EXIT_NOT_FOUND, "command not found".to_owned()),
                _ => (EXIT_NOT_EXECUTABLE, format!("cannot run the command: {error}")),
            };
            output::print_stderr(&format!("keyrum: {name}: {reason}"));
            return Ok(ExitCode::from(code));
        }
    };

    loop {
        tokio::select! {
            status = child.wait() => return Ok(exit_code(status?)),
            signal = signals.next_signal() => {
                // The terminal already sends Ctrl-C to the whole foreground process group, which includes the program.
                if signal != Signal::INT || !is_in_foreground() {
                    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
                    if let Some(pid) = pid.and_then(Pid::from_raw) {
                        // The program may have just exited.
                        let _ = kill_process(pid, signal);
                    }
                }
            }
        }
    }
}

fn exit_code(status: ExitStatus) -> ExitCode {
    let by_signal = status.signal().map(|signal| EXIT_SIGNAL_BASE + signal);
    let code = status.code().or(by_signal).unwrap_or(1);
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}

/// Returns whether this process, and therefore the program, is in the terminal's foreground process group.
fn is_in_foreground() -> bool {
    let terminal = std::fs::File::open("/dev/tty");
    terminal.is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}
