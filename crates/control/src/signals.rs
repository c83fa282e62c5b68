//! Ctrl-C, termination requests, and a terminal that closes.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Has writes beyond the limit of file sizes (`ulimit -f`) fail, as those to a full disk do, instead of
/// ending the process without a word. Not by ignoring the signal, which programs that are started would
/// inherit. To be called where tokio's runtime is entered.
pub fn outlive_large_files() {
    let signal_number = rustix::process::Signal::XFSZ.as_raw();
    if let Err(error) = signal(SignalKind::from_raw(signal_number)) {
        tracing::debug!(%error, "cannot install a handler for SIGXFSZ; exceeding the file size limit will \
             kill the process");
    }
}

/// What the shell shows for a process that Ctrl-C ended.
pub const INTERRUPTED: u8 = 130;

/// Requests to stop, from the terminal or another process.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` under `nohup`.
    hang_up: Option<Signal>,
}

impl Signals {
    /// From now on such requests come here instead of ending the process.
    pub fn catch() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: match ignores_hang_up() {
                true => None,
                false => Some(signal(SignalKind::hangup())?),
            },
        })
    }

    /// Waits for the next one.
    pub async fn next(&mut self) {
        self.next_signal().await;
    }

    /// Waits for a request to stop, and tells which signal it was.
    pub async fn next_signal(&mut self) -> rustix::process::Signal {
        tokio::select! {
            _ = self.interrupt.recv() => rustix::process::Signal::INT,
            _ = self.terminate.recv() => rustix::process::Signal::TERM,
            Some(()) = hang_up(&mut self.hang_up) => rustix::process::Signal::HUP,
        }
    }
}

async fn hang_up(signal: &mut Option<Signal>) -> Option<()> {
    signal.as_mut()?.recv().await
}

/// Whether this process was started to outlive its terminal, as `nohup` does. Known on Linux only:
/// elsewhere it ends with its terminal.
fn ignores_hang_up() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    // SIGHUP is signal 1, the lowest bit.
    ignored.is_some_and(|signals| signals & 1 == 1)
}
