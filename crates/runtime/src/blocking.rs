//! Runs work that blocks a thread or keeps it busy, without stalling the async tasks that serve requests.
//!
//! - [`Blocking::run`] is for blocking I/O, and uses tokio's blocking threads.
//! - [`Blocking::in_place`] and [`Blocking::poll_in_place`] are for infrequent I/O in code that borrows or awaits.
//! - [`Blocking::compute_on_calling_thread`] is for computations of a few milliseconds at most.
//! - [`Blocking::compute_on_new_thread`] is for longer computations.
//! - [`Blocking::spawn_precomputation`] is for optional work that no caller waits for.

use std::io;
use std::sync::LazyLock;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;

use crate::disk_latency::SimulatedDiskLatency;
use crate::priority::lower_thread_priority;
use crate::slow_work::SlowWorkLimiter;
use crate::tasks::spawn;

/// Selects how blocking work, such as disk I/O or bulk key derivation, is run.
#[derive(Debug, Clone, Copy)]
pub enum Blocking {
    /// The work runs on tokio's blocking threads.
    Threads,
    /// The work runs inline, on a simulation's only thread.
    Inline,
    /// The work runs inline, and its result waits for the simulated disk.
    Slowed(&'static SimulatedDiskLatency),
}

/// Runs `work` on a blocking thread. It is not generic, so that tokio's task code is compiled once and not once per
/// closure.
fn spawn_blocking(work: Box<dyn FnOnce() + Send>) -> JoinHandle<()> {
    #[expect(clippy::disallowed_methods, reason = "all other code runs blocking work through this wrapper")]
    tokio::task::spawn_blocking(work)
}

impl Blocking {
    /// Runs `work` to completion and returns its result. Outside a simulation, other tasks continue meanwhile.
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match self {
            Self::Threads => {
                let (done, result) = oneshot::channel();
                // The send fails if the caller was canceled, which is harmless.
                let task = spawn_blocking(Box::new(move || drop(done.send(work()))));
                if let Err(failed) = task.await {
                    std::panic::resume_unwind(failed.into_panic());
                }
                result.await.expect("the blocking task sends its result before it ends")
            }
            Self::Inline => work(),
            Self::Slowed(latency) => latency.run(work).await,
        }
    }

    /// Runs `work` on the calling thread, after handing that thread's other tasks to another thread. Only the calling
    /// task waits, including its timeouts. Prefer [`run`](Self::run), which is cheaper.
    pub fn in_place<T>(self, work: impl FnOnce() -> T) -> T {
        let has_workers =
            || Handle::try_current().is_ok_and(|pool| pool.runtime_flavor() == RuntimeFlavor::MultiThread);
        if !(matches!(self, Self::Threads) && has_workers()) {
            return work();
        }

        // The trait object lets tokio's code be compiled once and not once per closure.
        let (mut work, mut result) = (Some(work), None);
        let call: &mut dyn FnMut() = &mut || result = work.take().map(|work| work());
        tokio::task::block_in_place(call);
        result.expect("the work has run")
    }

    /// Runs each step of `future` [in place](Self::in_place), so that any of its code may use files. The tasks that it
    /// spawns are not covered.
    pub fn poll_in_place<F: Future>(self, future: F) -> impl Future<Output = F::Output> + use<F> {
        let mut future = Box::pin(future);
        std::future::poll_fn(move |cx| self.in_place(|| future.as_mut().poll(cx)))
    }

    /// Runs a computation of 0.1 to a few milliseconds, such as an RSA signature, on the calling thread. Another thread
    /// would cost more than it gains. Only one computation per core runs at a time, so that other requests are not
    /// starved.
    pub async fn compute_on_calling_thread<T>(self, work: impl FnOnce() -> T) -> T {
        if matches!(self, Self::Inline | Self::Slowed(_)) {
            return work();
        }
        CALLING_THREAD_LIMITER.run(work).await
    }

    /// Runs a long computation, such as RSA key generation, on a new low-priority thread, or inline in a simulation.
    /// One computation per core runs at a time. If the caller is canceled while it waits for a core, the work never
    /// starts.
    ///
    /// Fails if the thread cannot be started or the work panics.
    pub async fn compute_on_new_thread<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        if matches!(self, Self::Inline | Self::Slowed(_)) {
            return Ok(work());
        }
        let permit = NEW_THREAD_PERMITS.acquire().await.map_err(io::Error::other)?;
        let (done, result) = oneshot::channel();
        let thread = std::thread::Builder::new().name("keyrum-long".to_owned());
        thread.spawn(move || {
            let _permit = permit;
            lower_thread_priority(LONG_WORK_NICE);
            // The send fails if the caller was canceled, which is harmless.
            let _ = done.send(work());
        })?;
        result.await.map_err(io::Error::other)
    }

    /// Starts optional precomputation on a new thread with the lowest priority, and does not wait for it. A simulation
    /// skips the work.
    pub fn spawn_precomputation(self, work: impl FnOnce() + Send + 'static) {
        if !matches!(self, Self::Threads) {
            return;
        }
        let thread = std::thread::Builder::new().name("keyrum-spare".to_owned());
        let started = thread.spawn(move || {
            lower_thread_priority(PRECOMPUTATION_NICE);
            work();
        });
        if let Err(error) = started {
            tracing::debug!(%error, "cannot start the thread for background precomputation");
        }
    }
}

/// Spawns a task of the control plane, whose code uses files directly. See [`Blocking::poll_in_place`].
pub fn spawn_in_place<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn(Blocking::Threads.poll_in_place(future))
}

/// Returns the number of CPU cores.
fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// The permits for [`Blocking::compute_on_new_thread`]. All nodes of a process share them, because they share its
/// cores.
static NEW_THREAD_PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(cores()));

/// The limiter for [`Blocking::compute_on_calling_thread`], which all nodes of a process also share.
static CALLING_THREAD_LIMITER: LazyLock<SlowWorkLimiter> = LazyLock::new(|| SlowWorkLimiter::new(cores()));

/// The nice value, from 0 to 19, of threads that run long computations. Under contention, a thread at 6 gets half the
/// CPU time of a background thread and a quarter of a request thread's. A higher value would let other programs starve
/// the work.
const LONG_WORK_NICE: i32 = 6;

/// The nice value of threads that run optional precomputation, which is the lowest priority.
const PRECOMPUTATION_NICE: i32 = 19;

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a future whose blocking step keeps the other tasks of its thread from running.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_future_blocks_in_place() {
        let blocked = spawn_in_place(async {
            tokio::task::yield_now().await;
            let (release, released) = std::sync::mpsc::channel();
            spawn(async move { release.send(()) });
            released.recv_timeout(std::time::Duration::from_secs(30))
        });
        assert_eq!(blocked.await.unwrap(), Ok(()));
    }

    /// Catches long work that runs on a request thread or at its priority, holds no permit, or hides a panic. Also
    /// catches precomputation that does not have the lowest priority.
    #[tokio::test]
    async fn long_work_runs_at_a_lower_priority() {
        let nice_value = || {
            #[cfg(target_os = "linux")]
            return rustix::process::getpriority_process(None).unwrap();
            #[cfg(not(target_os = "linux"))]
            0
        };
        // Long work runs on another thread with a lower priority, except in a simulation.
        let (test_thread, original_nice) = (std::thread::current().id(), nice_value());
        let work = move || (std::thread::current().id(), nice_value());
        let (worker_thread, worker_nice) = Blocking::Threads.compute_on_new_thread(work).await.unwrap();
        assert_ne!(test_thread, worker_thread);
        #[cfg(target_os = "linux")]
        assert_eq!(worker_nice, LONG_WORK_NICE.max(original_nice));
        assert_eq!(nice_value(), original_nice, "{worker_nice}");
        assert_eq!(Blocking::Inline.compute_on_new_thread(work).await.unwrap().0, test_thread);

        // It holds a permit while it runs.
        let (release, wait) = std::sync::mpsc::channel::<()>();
        let (report, free_permits) = oneshot::channel();
        let running = spawn(Blocking::Threads.compute_on_new_thread(move || {
            let _ = report.send(NEW_THREAD_PERMITS.available_permits());
            wait.recv()
        }));
        assert!(free_permits.await.unwrap() < cores(), "the running computation holds no permit");
        release.send(()).unwrap();
        running.await.unwrap().unwrap().unwrap();
        let panics = Blocking::Threads.compute_on_new_thread(|| panic!("deliberate panic for the test"));
        assert!(panics.await.is_err());

        // Precomputation has the lowest priority, and a simulation skips it.
        let (sender, report) = oneshot::channel();
        Blocking::Threads.spawn_precomputation(move || sender.send(nice_value()).unwrap());
        let precomputation_nice = report.await.unwrap();
        #[cfg(target_os = "linux")]
        assert_eq!(precomputation_nice, PRECOMPUTATION_NICE);
        assert_eq!(nice_value(), original_nice, "{precomputation_nice}");
        Blocking::Inline.spawn_precomputation(|| panic!("a simulation must skip precomputation"));
    }
}
