//! Writes to standard output and standard error without letting a stalled reader stop a server.
//!
//! A command that prints a result and exits writes directly. A server calls [`start_queues`]. Its messages then go
//! through a bounded queue to a thread that writes them, so that a full pipe or a hung log file blocks only that
//! thread. Trade-off: the messages that do not fit are dropped, and SIGKILL loses those that are still queued.
//!
//! The log, which any task may write, uses [`LogWriter`] and never waits. A command's own few messages use
//! [`StdStream`], whose caller waits for a [flush](flush) while other tasks continue. Those messages therefore precede
//! the output of a child process, and a fatal error is written before the process exits.

mod queue;

use std::io::{self, Write};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::blocking::Blocking;
use queue::{Priority, Queue};

/// The size of the queued messages at which further ones are dropped. Most messages have about 200 bytes.
const QUEUE_BYTES_MAX: usize = 4 << 20;

/// The longest time for which a flush waits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static QUEUES: OnceLock<Queues> = OnceLock::new();

struct Queues {
    stderr: Arc<Queue>,
    /// `None` if both streams are the same file. They then share a queue, which keeps their messages in order.
    stdout: Option<Arc<Queue>>,
}

impl Queues {
    fn all(&self) -> impl Iterator<Item = &Arc<Queue>> {
        std::iter::once(&self.stderr).chain(&self.stdout)
    }
}

/// An output stream of this process. Each `write` is one message, which is written or dropped as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StdStream {
    /// Standard output.
    Out,
    /// Standard error.
    Err,
}

impl Write for StdStream {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let Some(queues) = QUEUES.get() else {
            match self {
                Self::Out => write_and_flush(&mut io::stdout().lock(), message)?,
                Self::Err => write_and_flush(&mut io::stderr().lock(), message)?,
            }
            return Ok(message.len());
        };

        let queue = match &queues.stdout {
            Some(stdout) if *self == Self::Out => stdout,
            _ => &queues.stderr,
        };
        queue.push(message, Priority::High);
        Blocking::Threads.in_place(flush);
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Standard error, for log messages. Each `write` is one message, for which a server does not wait.
#[derive(Debug, Clone, Copy)]
pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let Some(queues) = QUEUES.get() else {
            return StdStream::Err.write(message);
        };
        queues.stderr.push(message, Priority::Normal);
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_and_flush(out: &mut dyn Write, message: &[u8]) -> io::Result<()> {
    out.write_all(message).and_then(|()| out.flush())
}

/// Queues all later output of this process. Fails if a thread cannot be started.
pub fn start_queues() -> io::Result<()> {
    let identity = |stream: BorrowedFd<'_>| rustix::fs::fstat(stream).ok().map(|file| (file.st_dev, file.st_ino));
    let is_same_file = identity(io::stdout().as_fd()) == identity(io::stderr().as_fd());

    let stderr = Queue::start(Box::new(io::stderr()), QUEUE_BYTES_MAX)?;
    let stdout = if is_same_file { None } else { Some(Queue::start(Box::new(io::stdout()), QUEUE_BYTES_MAX)?) };
    QUEUES.get_or_init(|| Queues { stderr, stdout });
    Ok(())
}

/// Waits for at most a second until the queued messages are written. Does not wait for a stream that has already been
/// stalled for that long. Blocks.
pub fn flush() {
    let began = queue::now();
    for queue in QUEUES.get().into_iter().flat_map(Queues::all) {
        queue.flush(began, FLUSH_TIMEOUT);
    }
}

/// Returns whether this process queues its output.
pub fn has_queues() -> bool {
    QUEUES.get().is_some()
}

/// Queues the last message of a process that is about to abort for standard error, from any thread, and flushes. Does
/// nothing unless the process [has queues](has_queues).
pub fn write_last_message(message: &str) {
    if let Some(queues) = QUEUES.get() {
        queues.stderr.push(message.as_bytes(), Priority::High);
        flush();
    }
}

/// Returns the number of messages that were dropped, because they did not fit in a queue or their write failed.
pub fn dropped_messages() -> u64 {
    QUEUES.get().into_iter().flat_map(Queues::all).map(|queue| queue.dropped()).sum()
}
