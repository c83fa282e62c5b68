//! Pauses an in-process node by freezing its network I/O.
//!
//! A frozen node looks like a process that received SIGSTOP: its connections stay open, nothing is read or written, and
//! data sent to it waits in the socket buffers. Its timers and disk writes continue.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use keyrum_runtime::{BoxFuture, BoxStream, Listener, Network, World, lock};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A switch that blocks a node's network I/O, and the tasks that are waiting for it to be released.
#[derive(Default)]
pub(super) struct Freezer {
    is_frozen: AtomicBool,
    waiting: Mutex<Vec<Waker>>,
}

impl Freezer {
    /// Freezes or unfreezes the node's connections.
    pub(super) fn set_frozen(&self, is_frozen: bool) {
        self.is_frozen.store(is_frozen, Ordering::SeqCst);
        if !is_frozen {
            let waiting = std::mem::take(&mut *lock(&self.waiting));
            waiting.into_iter().for_each(Waker::wake);
        }
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.is_frozen.load(Ordering::SeqCst)
    }

    /// Returns a copy of `world` whose network is controlled by this freezer.
    pub(super) fn wrap_world(self: &Arc<Self>, world: &World) -> World {
        let mut world = world.clone();
        world.network = Arc::new(Freezable { inner: world.network, freezer: self.clone() });
        world
    }

    fn poll_unfrozen(&self, cx: &Context<'_>) -> Poll<()> {
        if !self.is_frozen.load(Ordering::SeqCst) {
            return Poll::Ready(());
        }
        let mut waiting = lock(&self.waiting);
        if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            waiting.push(cx.waker().clone());
        }
        drop(waiting);
        // Check again, because the node may have been unfrozen before the waker was registered.
        if self.is_frozen.load(Ordering::SeqCst) { Poll::Pending } else { Poll::Ready(()) }
    }

    async fn wait_until_unfrozen(&self) {
        std::future::poll_fn(|cx| self.poll_unfrozen(cx)).await;
    }
}

/// Wraps a network, listener or stream, and blocks its I/O while the node is frozen.
struct Freezable<T> {
    inner: T,
    freezer: Arc<Freezer>,
}

impl<T> Freezable<T> {
    fn wrap_stream(&self, inner: BoxStream) -> BoxStream {
        let freezer = self.freezer.clone();
        Box::new(Freezable { inner, freezer })
    }
}

impl Network for Freezable<Arc<dyn Network>> {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let inner = self.inner.listen(addr).await?;
            let freezer = self.freezer.clone();
            Ok(Box::new(Freezable { inner, freezer }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            self.freezer.wait_until_unfrozen().await;
            Ok(self.wrap_stream(self.inner.connect(addr).await?))
        })
    }
}

impl Listener for Freezable<Box<dyn Listener>> {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, String)>> {
        Box::pin(async move {
            // While the node is frozen, new connections wait in the kernel's accept queue.
            self.freezer.wait_until_unfrozen().await;
            let (stream, from) = self.inner.accept().await?;
            Ok((self.wrap_stream(stream), from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

impl AsyncRead for Freezable<BoxStream> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.freezer.poll_unfrozen(cx));
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl AsyncWrite for Freezable<BoxStream> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.freezer.poll_unfrozen(cx));
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.freezer.poll_unfrozen(cx));
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.freezer.poll_unfrozen(cx));
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.freezer.poll_unfrozen(cx));
        Pin::new(&mut self.inner).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}
