//! The wrappers around a connection's socket.

use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use keyrum_runtime::{BoxStream, lock};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Activity;
use crate::http::ServerStage;
use crate::http::closing_notice::Notice;
use crate::http::connection_faults::Breaker;
use crate::http::hangup::ReadAhead;

/// A stream that records when bytes arrive. Before it shuts down, it sends the closing notice, which tells a proxy that
/// a request it may just have sent was not executed.
pub(super) struct ObservedStream {
    input: Arc<Mutex<ReadAhead>>,
    activity: Arc<Activity>,
    notice: Notice,
}

impl ObservedStream {
    pub(super) fn new(input: Arc<Mutex<ReadAhead>>, activity: Arc<Activity>) -> Self {
        Self { input, activity, notice: Notice::default() }
    }

    /// Sends the closing notice, if a stopping server is ending a proxy's connection between two requests.
    fn poll_notice(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let activity = &self.activity;
        let is_due = activity.is_from_proxy.load(Relaxed)
            && !activity.is_http2.load(Relaxed)
            && activity.running.load(Relaxed) == 0
            && *activity.stages.borrow() == ServerStage::Draining;
        if is_due { self.notice.poll_write(&mut lock(&self.input).stream, cx) } else { Poll::Ready(Ok(())) }
    }
}

impl AsyncRead for ObservedStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = lock(&self.input).poll_read(cx, buf);
        if buf.filled().len() > before {
            self.activity.has_partial_head.store(true, Relaxed);
        }
        polled
    }
}

/// Implements `AsyncWrite` for a stream wrapper by delegation. `$stream` is the inner stream of `$this`.
/// `$before_shutdown` names a method to poll before the stream shuts down.
macro_rules! delegate_async_write {
    ($outer:ty, $this:ident => $stream:expr $(, $before_shutdown:ident)?) => {
        impl AsyncWrite for $outer {
            fn poll_write(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buf: &[u8],
            ) -> Poll<io::Result<usize>> {
                let $this = self.get_mut();
                Pin::new(&mut $stream).poll_write(cx, buf)
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                let $this = self.get_mut();
                Pin::new(&mut $stream).poll_flush(cx)
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                let $this = self.get_mut();
                $(std::task::ready!($this.$before_shutdown(cx))?;)?
                Pin::new(&mut $stream).poll_shutdown(cx)
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                bufs: &[io::IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                let $this = self.get_mut();
                Pin::new(&mut $stream).poll_write_vectored(cx, bufs)
            }

            fn is_write_vectored(&self) -> bool {
                let $this = self;
                $stream.is_write_vectored()
            }
        }
    };
}

delegate_async_write!(ObservedStream, this => lock(&this.input).stream, poll_notice);

/// A socket that an injected fault can reset.
pub(super) struct BreakableStream {
    stream: BoxStream,
    breaker: Arc<Breaker>,
}

impl BreakableStream {
    pub(super) fn boxed(stream: BoxStream, breaker: Arc<Breaker>) -> BoxStream {
        Box::new(Self { stream, breaker })
    }
}

impl AsyncRead for BreakableStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

delegate_async_write!(BreakableStream, this => this.stream);

impl Drop for BreakableStream {
    fn drop(&mut self) {
        self.breaker.close(&self.stream);
    }
}

/// A stream whose first byte has been read to detect TLS, and is returned again by the next read.
pub(super) struct PeekedStream {
    first: Option<u8>,
    stream: BoxStream,
}

impl PeekedStream {
    pub(super) fn new(first: u8, stream: BoxStream) -> Self {
        Self { first: Some(first), stream }
    }
}

impl AsyncRead for PeekedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if buf.remaining() > 0
            && let Some(first) = self.first.take()
        {
            buf.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

delegate_async_write!(PeekedStream, this => this.stream);
