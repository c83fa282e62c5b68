//! Handles the signals that ask this process to stop: SIGINT (Ctrl-C), SIGTERM and SIGHUP.

use std::io;

use keyrum_runtime::Blocking;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Installs a handler for SIGXFSZ, so that a write beyond the file size limit (`ulimit -f`) fails like a write to a
/// full disk, instead of killing the process.
///
/// The signal is handled rather than ignored, because child processes would inherit an ignored signal. Must be called
/// inside a tokio runtime.
pub fn handle_file_size_signal() {
    let signal_number = rustix::process::Signal::XFSZ.as_raw();
    if let Err(error) = signal(SignalKind::from_raw(signal_number)) {
        tracing::debug!(%error, "cannot install a handler for SIGXFSZ; exceeding the file size limit will \
             kill the process");
    }
}

/// The exit status that shells report for a process that was interrupted with Ctrl-C.
pub const INTERRUPTED: u8 = 130;

/// Receives the signals that ask this process to stop.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if SIGHUP is ignored, as under `nohup`.
    hang_up: Option<Signal>,
}

impl Signals {
    /// Installs the signal handlers. From then on, the signals are delivered here instead of terminating the process.
    pub fn catch() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: if ignores_hang_up() { None } else { Some(signal(SignalKind::hangup())?) },
        })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) {
        self.next_signal().await;
    }

    /// Runs slow work that changes nothing, such as reading large files, on another thread. Returns `None` as soon as a
    /// signal arrives.
    pub async fn unless_interrupted<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        tokio::select! {
            result = Blocking::Threads.run(work) => Some(result),
            () = self.next() => None,
        }
    }

    /// Waits for the next signal, and returns which one it was.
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

/// Returns whether this process was started with SIGHUP ignored, as `nohup` does. This can be detected only on Linux.
/// On other systems, the process stops when its terminal closes.
fn ignores_hang_up() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    // SIGHUP is signal 1, the lowest bit.
    ignored.is_some_and(|signals| signals & 1 == 1)
}
