//! Detects that an HTTP/1 client has closed its connection while its request is in progress.
//!
//! TCP does not show whether a client has left, or has closed only its sending direction as `nc` does. hyper either
//! ignores the end of the input during a request, or closes the connection immediately, which would break such clients.
//! So the connection reads ahead of hyper, and decides itself how long to wait after the end of the input.
//!
//! Up to 128 half-closed connections stay open, and any others are closed immediately. After 2 seconds, an open one is
//! closed as soon as its request is at a wait that is safe to cancel, such as an injected delay. Trade-off: a client
//! that closes its sending direction gets no response if such a wait lasts longer.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use keyrum_runtime::BoxStream;
use tokio::io::{AsyncRead as _, ReadBuf};

/// The maximum number of bytes to read ahead. If there is more input, its end is detected only after hyper has read it.
const AHEAD_BYTES_MAX: usize = 16 << 10;

/// A stream, and the input that hyper has not read yet.
pub(super) struct ReadAhead {
    pub(super) stream: BoxStream,
    ahead: Vec<u8>,
    has_ended: bool,
}

impl ReadAhead {
    pub(super) fn new(stream: BoxStream) -> Self {
        Self { stream, ahead: Vec::new(), has_ended: false }
    }

    /// Reads on behalf of hyper, starting with any input that was read ahead.
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() && !self.has_ended {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        let length = self.ahead.len().min(buf.remaining());
        buf.put_slice(self.ahead.drain(..length).as_slice());
        Poll::Ready(Ok(()))
    }

    /// Waits until the input has ended or failed. It must be polled by the task that polls hyper's connection.
    pub(super) fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.has_ended {
            if self.ahead.len() >= AHEAD_BYTES_MAX {
                return Poll::Pending;
            }
            let mut bytes = [0; 512];
            let mut buf = ReadBuf::new(&mut bytes);
            let read = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buf));
            self.ahead.extend_from_slice(buf.filled());
            self.has_ended = read.is_err() || buf.filled().is_empty();
            // hyper may be waiting for exactly this input.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(())
    }
}
