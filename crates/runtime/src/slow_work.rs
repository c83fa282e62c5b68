//! Limits slow computations on the request threads, so that they do not starve other requests.
//!
//! Private-key operations with RSA, SM2, ML-DSA, P-384 and P-521 are slow. Each must first acquire a permit, called a
//! *turn*, from a semaphore with one permit per core. Public-key operations are fast and need no permit. Without this
//! limit, tokio would compute every pending signature before it polled the sockets for new requests. The table shows
//! the latency of Encrypt while 64 clients call Sign with RSA_4096:
//!
//! | Scheduling of signatures | Typical latency | p99 latency | Cost |
//! |---|---|---|---|
//! | Request threads, without turns | 50 ms | 90 ms | None |
//! | Request threads, with turns (implemented) | 1.8 ms | 6 ms | None |
//! | Dedicated threads | 0.15 ms | 3.7 ms | 40 µs of CPU time per wake-up, and a third less signing throughput |
//!
//! A thread computes signatures back to back for up to 1.5 ms, and then sends all of their responses together and polls
//! its sockets. The request-handling code thus stays in the CPU caches, from which any equally long computation would
//! displace it. For RSA_2048, batching lowers the CPU time per request by 4 to 6% and raises throughput by 6 to 8%. A
//! Sign request then costs 17 to 21 µs more CPU time than the signature alone, instead of 20 to 37 µs. Batches of 4, 6
//! or 8 ms give no further gain.
//!
//! Trade-off: an Encrypt request may have to wait for a batch to finish, and a Sign response waits for the other
//! signatures in its batch. We would reconsider this design for an algorithm that takes around 10 ms per operation.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

/// How long a thread computes before it releases the results and polls for other work. That is the time of one RSA_4096
/// signature, or of six RSA_2048 signatures.
const BATCH_DURATION: Duration = Duration::from_micros(1_500);

thread_local! {
    /// How long this thread has computed since it last yielded.
    static BUSY_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Limits how many computations run at once, each on its caller's thread. A thread yields after [`BATCH_DURATION`], so
/// other tasks wait for one batch and not for all pending computations.
///
/// If other callers are waiting for a turn, a caller holds its result until the batch ends. A sole caller returns
/// immediately.
#[derive(Debug)]
pub(crate) struct SlowWorkLimiter {
    permits: Semaphore,
    /// The number of callers that wait for a turn.
    waiting: AtomicUsize,
    /// Notifies the callers that hold their results that they may return.
    batch_done: Notify,
}

impl SlowWorkLimiter {
    /// Returns a limiter that lets `permits` computations run at once.
    pub(crate) fn new(permits: usize) -> Self {
        Self { permits: Semaphore::new(permits), waiting: AtomicUsize::new(0), batch_done: Notify::new() }
    }

    /// Waits for a turn, runs `work` on the calling thread and returns its result.
    pub(crate) async fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let waiter = WaiterGuard::begin(self);
        let turn = self.permits.acquire().await.expect("the semaphore is never closed");
        drop(waiter);

        if BUSY_TIME.get() >= BATCH_DURATION {
            // This resumes after the thread has polled its sockets and run all ready tasks.
            tokio::task::yield_now().await;
            BUSY_TIME.set(Duration::ZERO);
        }

        let start = Instant::now();
        let output = work();
        let busy_time = BUSY_TIME.get() + start.elapsed();
        BUSY_TIME.set(busy_time);

        // Register before releasing the turn, so that no notification is missed.
        let batch_done = self.batch_done.notified();
        drop(turn);
        // Hold the result while the batch continues. Otherwise the batch ends here, so release all held results.
        if busy_time < BATCH_DURATION && self.waiting.load(Ordering::SeqCst) > 0 {
            batch_done.await;
        } else {
            self.batch_done.notify_waiters();
        }
        output
    }
}

/// Counts a caller as waiting until it gets a turn or is canceled. The last waiter releases all held results.
struct WaiterGuard<'a>(&'a SlowWorkLimiter);

impl<'a> WaiterGuard<'a> {
    fn begin(limiter: &'a SlowWorkLimiter) -> Self {
        limiter.waiting.fetch_add(1, Ordering::SeqCst);
        Self(limiter)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        if self.0.waiting.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.batch_done.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{Future, poll_fn};
    use std::pin::{Pin, pin};
    use std::sync::Arc;
    use std::task::Poll;

    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::{advance, timeout};

    use super::*;
    use crate::blocking::Blocking;
    use crate::tasks::spawn;

    fn idle_limiter(permits: usize) -> Arc<SlowWorkLimiter> {
        BUSY_TIME.set(Duration::ZERO);
        Arc::new(SlowWorkLimiter::new(permits))
    }

    /// Advances the paused clock without letting another task run.
    fn work_for(duration: Duration) {
        advance(duration).now_or_never();
    }

    /// Catches slow work that bypasses the limiter, or that leaves the calling thread.
    #[tokio::test]
    async fn slow_work_yields_after_a_full_batch() {
        BUSY_TIME.set(BATCH_DURATION);
        let mut call = pin!(Blocking::Threads.compute_on_calling_thread(|| std::thread::current().id()));
        assert!(is_pending(call.as_mut()).await);
        assert_eq!(call.await, std::thread::current().id());
    }

    /// Catches slow work that starves other tasks until all of it is done.
    #[tokio::test(start_paused = true)]
    async fn slow_work_lets_others_go_first() {
        const CALLS: usize = 50;
        let done = Arc::new(AtomicUsize::new(0));
        let limiter = idle_limiter(2);
        let calls: Vec<_> = (0..CALLS)
            .map(|_| {
                let done = done.clone();
                let work = move || {
                    work_for(BATCH_DURATION);
                    done.fetch_add(1, Ordering::Relaxed);
                };
                let limiter = limiter.clone();
                spawn(async move { limiter.run(work).await })
            })
            .collect();
        // These exchanges need the thread to poll its sockets four times.
        let (mut one, mut other) = tokio::net::UnixStream::pair().unwrap();
        for _ in 0..4 {
            one.write_all(b"?").await.unwrap();
            let mut byte = [0];
            other.read_exact(&mut byte).await.unwrap();
            tokio::task::yield_now().await;
        }
        let before = done.load(Ordering::Relaxed);
        assert!(before < CALLS / 2, "{before} computations finished before the socket exchanges");
        for call in calls {
            call.await.unwrap();
        }
        assert_eq!(done.load(Ordering::Relaxed), CALLS);
    }

    /// Catches results that are returned one by one between computations, or are held until all computations are done.
    #[tokio::test(start_paused = true)]
    async fn results_are_returned_in_batches() {
        const CALLS: usize = 40;
        let limiter = idle_limiter(1);
        let [computed, returned] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
        let calls: Vec<_> = (0..CALLS)
            .map(|_| {
                let (limiter, computed, returned) = (limiter.clone(), computed.clone(), returned.clone());
                spawn(async move {
                    let work = || {
                        work_for(BATCH_DURATION / 5);
                        computed.fetch_add(1, Ordering::Relaxed);
                    };
                    limiter.run(work).await;
                    // Count the results that are computed but not yet returned. About five fill a batch.
                    let held_results = computed.load(Ordering::Relaxed) - returned.fetch_add(1, Ordering::Relaxed);
                    assert!(held_results <= 6, "{held_results} results were held back, which is more than one batch");
                    held_results
                })
            })
            .collect();
        let mut largest_batch = 0;
        for call in calls {
            largest_batch = largest_batch.max(call.await.unwrap());
        }
        assert!(largest_batch > 1, "no results were returned in a batch");
    }

    async fn is_pending<F: Future>(mut future: Pin<&mut F>) -> bool {
        poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx).is_pending())).await
    }

    /// Catches a result that is held for the sake of a canceled caller.
    #[tokio::test(start_paused = true)]
    async fn a_canceled_caller_does_not_delay_a_result() {
        let limiter = idle_limiter(1);
        let held = limiter.permits.acquire().await.unwrap();
        let mut first = pin!(limiter.run(|| 1));
        let mut second = Box::pin(limiter.run(|| 2));
        assert!(is_pending(first.as_mut()).await);
        assert!(is_pending(second.as_mut()).await);
        drop(held);
        assert!(is_pending(first.as_mut()).await, "the first result was not held although another caller waits");
        drop(second);
        let result = timeout(Duration::from_secs(5), first).await;
        assert_eq!(result.expect("the result is released once the other caller is canceled"), 1);
    }

    /// Catches a result that is held although no other caller is waiting.
    #[tokio::test(start_paused = true)]
    async fn one_caller_never_waits() {
        let limiter = idle_limiter(1);
        for _ in 0..3 {
            let mut call = pin!(limiter.run(|| ()));
            assert!(!is_pending(call.as_mut()).await);
        }
    }
}
