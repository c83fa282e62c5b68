//! Prints secret shares, and confirms as far as possible that they have arrived.
//!
//! A write to a pipe succeeds while the reader is starting, even if the reader then exits over a mistyped argument. The
//! shares therefore count as printed only once the pipe is empty.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use keyrum_control::signals::Signals;
use keyrum_crypto::Share;
use keyrum_terminal::output;
use rustix::fs::{FileType, fstat};
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::error::KeyFilesError;

/// How long the reader of a pipe may take, for example to prompt for a passphrase of its own.
const READER_WAIT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Prints one share per line. Call this before anything is locked with them.
pub(super) async fn print(shares: &[&Share], signals: &mut Signals) -> Result<(), KeyFilesError> {
    let lines = Vec::from_iter(shares.iter().map(|share| share.line()));
    // Allocate once, so that no reallocation leaves a copy of the shares in memory.
    let text = Zeroizing::new(Vec::from_iter(lines.iter().flat_map(|line| [line.as_str(), "\n"])).concat());
    output::print_secret(&text).map_err(|cause| KeyFilesError::SharesNotPrinted { cause })?;

    let read = tokio::select! {
        read = wait_until_read() => read,
        () = sleep(READER_WAIT) => Err(io::Error::other("nothing reads standard output")),
        () = signals.next() => Err(io::ErrorKind::Interrupted.into()),
    };
    read.map_err(|cause| KeyFilesError::SharesNotPrinted { cause })
}

/// Waits until standard output is empty, if it is a pipe. Fails if its reader exits first.
async fn wait_until_read() -> io::Result<()> {
    if FileType::from_raw_mode(fstat(io::stdout())?.st_mode) != FileType::Fifo {
        return Ok(());
    }

    // The checked constructor would make standard output non-blocking, for other processes too.
    let pipe = Sender::from_owned_fd_unchecked(io::stdout().as_fd().try_clone_to_owned()?)?;
    let mut is_closed = false;
    while rustix::io::ioctl_fionread(io::stdout())? > 0 {
        if is_closed {
            return Err(io::Error::other("the reader of standard output has exited without reading them"));
        }
        is_closed = tokio::time::timeout(POLL_INTERVAL, pipe.ready(Interest::ERROR)).await.is_ok();
    }
    Ok(())
}
