//! Handles a request whose client has disconnected.
//!
//! The request runs to completion without its connection, so that its audit record is written and no operation is left
//! half done. It is dropped only at a wait that is marked with [`cancellable`]: an injected fault that withholds or
//! delays the response, the proxy's wait for a node, or a forwarded request.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use keyrum_runtime::{BoxFuture, spawn};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::ServerStage;

thread_local! {
    /// Whether the current poll of a request has stopped at a cancellable wait. [`Detachable`] clears the flag before
    /// it polls the request, and reads it afterwards.
    static IS_CANCELLABLE: Cell<bool> = const { Cell::new(false) };
}

/// Marks a wait at which the whole request is dropped if its client has left. No other part of the request may run
/// concurrently, unless that part is safe to drop too.
pub async fn cancellable<T>(wait: impl Future<Output = T>) -> T {
    let mut wait = pin!(wait);
    poll_fn(|cx| {
        let polled = wait.as_mut().poll(cx);
        if polled.is_pending() {
            IS_CANCELLABLE.set(true);
        }
        polled
    })
    .await
}

/// A request in progress. When its connection drops it, it continues as a task.
pub(super) struct Detachable<T: 'static> {
    work: Option<BoxFuture<'static, T>>,
    /// Whether the last poll stopped at a cancellable wait.
    is_cancellable: bool,
    /// Shared with the connection: whether the request is in progress and not at a cancellable wait.
    is_working: Arc<AtomicBool>,
    /// Closes when the server is dropped. `None` if the request must end with its connection.
    server: Option<watch::Receiver<ServerStage>>,
}

impl<T> Detachable<T> {
    pub(super) fn new(
        work: BoxFuture<'static, T>,
        is_working: Arc<AtomicBool>,
        server: Option<watch::Receiver<ServerStage>>,
    ) -> Self {
        Self {
            work: Some(work),
            // A request that has never been polled has had no effect, so it can be dropped.
            is_cancellable: true,
            is_working,
            server,
        }
    }
}

impl<T> Future for Detachable<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        // Take the future out, so that `drop` does not resume it after a panic.
        let mut work = self.work.take().expect("a finished request is not polled");
        IS_CANCELLABLE.set(false);
        let polled = work.as_mut().poll(cx);
        if polled.is_pending() {
            (self.work, self.is_cancellable) = (Some(work), IS_CANCELLABLE.get());
        }
        self.is_working.store(polled.is_pending() && !self.is_cancellable, Ordering::Relaxed);
        polled
    }
}

impl<T> Drop for Detachable<T> {
    fn drop(&mut self) {
        let (Some(work), Some(mut server)) = (self.work.take(), self.server.take()) else {
            return;
        };
        // Drop the request if that is safe, or if the server or the runtime is gone.
        if self.is_cancellable || server.has_changed().is_err() || Handle::try_current().is_err() {
            return;
        }
        // Otherwise continue it in a task until it finishes, reaches a cancellable wait, or the server is dropped.
        let mut rest = Self::new(work, self.is_working.clone(), None);
        let finished = poll_fn(move |cx| match Pin::new(&mut rest).poll(cx) {
            Poll::Pending if !rest.is_cancellable => Poll::Pending,
            _ => Poll::Ready(()),
        });
        spawn(async move {
            // With a predicate that is never true, `wait_for` returns only when the server is dropped.
            tokio::select! {
                biased;
                _ = server.wait_for(|_| false) => {}
                () = finished => {}
            }
        });
    }
}
