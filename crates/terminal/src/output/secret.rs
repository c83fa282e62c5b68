//! Prints a secret that exists nowhere else, and confirms that it has arrived.
//!
//! A write to a pipe succeeds while the reader is starting, even if the reader then exits over a mistyped argument. A
//! secret therefore counts as delivered only once the pipe is empty. ksh93 and Node.js use a socket as a pipe.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use keyrum_types::escape_for_terminal;
use serde_json::Value;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;
use tokio::time::{sleep, timeout};

use super::is_json;

/// How long the reader of a pipe may take, for example to prompt for a passphrase of its own.
const READER_WAIT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

const READER_EXITED: &str = "its reader has exited without reading it";

/// Like [`super::report`], but for a result that contains a secret.
pub async fn report(text: &str, json: &Value) -> io::Result<()> {
    let text = if is_json() { format!("{json:#}\n") } else { text.to_owned() };
    print(&escape_for_terminal(&text)).await
}

/// Prints a secret. Syncs standard output if it is a file, and waits for its reader if it is a pipe or socket. Fails
/// if it discards its input, or if the reader does not read everything.
pub async fn print(text: &str) -> io::Result<()> {
    let written = write(text).await;
    written.map_err(|error| io::Error::new(error.kind(), format!("cannot write to standard output: {error}")))
}

async fn write(text: &str) -> io::Result<()> {
    let mut out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = out.metadata()?;
    // Rust's runtime opens /dev/null in place of a closed standard output.
    let is_null = std::fs::metadata("/dev/null").is_ok_and(|null| null.rdev() == metadata.rdev());
    if metadata.file_type().is_char_device() && is_null {
        return Err(io::Error::other("it is closed or /dev/null"));
    }

    out.write_all(text.as_bytes())?;
    let unread = |_| io::Error::other("nothing has read it within a minute; read it while the command runs");
    if metadata.is_file() {
        out.sync_all()?;
    } else if metadata.file_type().is_fifo() {
        timeout(READER_WAIT, wait_until_pipe_is_read(out)).await.map_err(unread)??;
    } else if metadata.file_type().is_socket() {
        timeout(READER_WAIT, wait_until_socket_is_read(OwnedFd::from(out).into())).await.map_err(unread)??;
    }
    Ok(())
}

/// Waits until a pipe is empty. Fails if its reader exits first.
async fn wait_until_pipe_is_read(pipe: File) -> io::Result<()> {
    // The checked constructor would make the pipe non-blocking, for other processes too.
    let pipe = Sender::from_file_unchecked(pipe)?;
    let mut is_closed = false;
    while rustix::io::ioctl_fionread(&pipe)? > 0 {
        if is_closed {
            return Err(io::Error::other(READER_EXITED));
        }
        is_closed = timeout(POLL_INTERVAL, pipe.ready(Interest::ERROR)).await.is_ok();
    }
    Ok(())
}

/// Waits until a socket's peer has taken everything that was written. Fails if the peer closes it first.
async fn wait_until_socket_is_read(socket: UnixStream) -> io::Result<()> {
    loop {
        let is_empty = is_send_queue_empty(&socket)?;
        // A peer that closes its end also empties the queue, but the kernel sets the error before that.
        if socket.take_error()?.is_some() {
            return Err(io::Error::other(READER_EXITED));
        }
        if is_empty {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[expect(unsafe_code, reason = "neither rustix nor nix has a safe form of this request")]
fn is_send_queue_empty(socket: &UnixStream) -> io::Result<bool> {
    let mut queued: libc::c_int = 0;
    // SAFETY: the descriptor is open, and this request only writes one `int` through the pointer.
    let status = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut queued) };
    if status < 0 { Err(io::Error::last_os_error()) } else { Ok(queued == 0) }
}
