//! Prints a secret that exists nowhere else, and confirms as far as possible that it has arrived.
//!
//! A write to a pipe succeeds while the reader is starting, even if the reader then exits over a mistyped argument. A
//! secret therefore counts as delivered only once the pipe is empty.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::time::Duration;

use keyrum_types::escape_for_terminal;
use serde_json::Value;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;
use tokio::time::timeout;

use super::{is_json, print_stderr};

/// How long [`report`] waits for the reader of a pipe. It delays a parent that reads only after the exit by this much.
const REPORT_WAIT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What became of a printed secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// It was read from the pipe, or written to something else.
    Delivered,
    /// It is still in a pipe, whose reader may yet read it.
    Unread,
}

/// Like [`super::report`], but for a result with a secret that the user can replace if it is lost. A pipe that stays
/// open and unread is no error, because a parent process may read it only after this one has exited.
pub async fn report(text: &str, json: &Value) -> io::Result<()> {
    let text = if is_json() { format!("{json:#}\n") } else { text.to_owned() };
    if print(&escape_for_terminal(&text), REPORT_WAIT).await? == Delivery::Unread {
        print_stderr("keyrum: nothing has read the secret from standard output yet; check that it arrives");
    }
    Ok(())
}

/// Prints a secret. Syncs standard output if it is a file, and waits up to `wait` for its reader if it is a pipe. Fails
/// if it discards its input, or if the reader exits without reading everything.
pub async fn print(text: &str, wait: Duration) -> io::Result<Delivery> {
    let written = write(text, wait).await;
    written.map_err(|error| io::Error::new(error.kind(), format!("cannot write to standard output: {error}")))
}

async fn write(text: &str, wait: Duration) -> io::Result<Delivery> {
    let mut out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = out.metadata()?;
    // Rust's runtime opens /dev/null in place of a closed standard output.
    let is_null = std::fs::metadata("/dev/null").is_ok_and(|null| null.rdev() == metadata.rdev());
    if metadata.file_type().is_char_device() && is_null {
        return Err(io::Error::other("it is closed or /dev/null"));
    }

    out.write_all(text.as_bytes())?;
    if metadata.is_file() {
        out.sync_all()?;
    } else if metadata.file_type().is_fifo() {
        match timeout(wait, wait_until_read(out)).await {
            Ok(read) => read?,
            Err(_) => return Ok(Delivery::Unread),
        }
    }
    Ok(Delivery::Delivered)
}

/// Waits until a pipe is empty. Fails if its reader exits first.
async fn wait_until_read(pipe: File) -> io::Result<()> {
    // The checked constructor would make the pipe non-blocking, for other processes too.
    let pipe = Sender::from_file_unchecked(pipe)?;
    let mut is_closed = false;
    while rustix::io::ioctl_fionread(&pipe)? > 0 {
        if is_closed {
            return Err(io::Error::other("its reader has exited without reading it"));
        }
        is_closed = timeout(POLL_INTERVAL, pipe.ready(Interest::ERROR)).await.is_ok();
    }
    Ok(())
}
