//! Spawns tasks on a node's two thread pools: request threads and background threads.
//!
//! Request threads handle client requests. Background threads run consensus, the state machine, message delivery
//! between Regions, scheduled work and the audit logging of writes, at a lower CPU priority. The thread that writes the
//! Raft log inherits that priority, because a background thread starts it.
//!
//! A read or a cryptographic operation needs only data in memory and one round trip to the followers, but in a single
//! pool it would queue behind log replication. While keys rotate in three Regions, two pools lower Encrypt's p90
//! latency from 1.1 to 0.8 ms and its p99 from 2.6 to 1.9 ms.
//!
//! Trade-off: a single write is slower, because it passes to a background thread and back. With one client, CreateKey
//! takes 0.76 ms instead of 0.70 ms. With many clients, writes wait for the log and not for a CPU, and throughput is 2
//! to 6% higher than with one pool. We would reconsider this design on an operating system where a waking thread always
//! preempts a lower-priority thread. On Linux, it can wait for the rest of that thread's time slice.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{JoinHandle, JoinSet};

use crate::priority::lower_thread_priority;
use crate::task_group::TaskGroup;

/// The nice value of background threads. Under contention, a thread at 3 gets half the CPU time of a request thread.
///
/// The value is a compromise. Nice 5 would make reads another 7% faster, and nice 10 or the idle scheduling class would
/// add little more. However, with 24 busy processes on two cores, a write takes 25 ms at nice 5, 12 ms at nice 3 and 10
/// ms at normal priority.
const BACKGROUND_NICE: i32 = 3;

/// A boxed future that can be sent between threads, and may borrow for `'a`.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Spawns a task on the current thread pool. All tasks are spawned here or through [`Tasks`], so that the simulator
/// controls every task.
pub fn spawn<F>(future: F) -> tokio::task::JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_on(None, future)
}

/// Selects the thread pool on which a task runs: the request threads, called `serving` in names, or the background
/// threads.
#[derive(Clone)]
pub struct Tasks(Option<Pools>);

#[derive(Clone)]
struct Pools {
    serving: Handle,
    background: Handle,
}

impl Tasks {
    /// Runs every task on the runtime that spawns it. A simulation uses this, because it has only one thread.
    pub fn single_pool() -> Self {
        Self(None)
    }

    /// Runs request tasks and background tasks on separate runtimes.
    pub fn separate_pools(serving: &Runtime, background: &Runtime) -> Self {
        Self(Some(Pools { serving: serving.handle().clone(), background: background.handle().clone() }))
    }

    fn serving(&self) -> Option<&Handle> {
        self.0.as_ref().map(|pools| &pools.serving)
    }

    fn background(&self) -> Option<&Handle> {
        self.0.as_ref().map(|pools| &pools.background)
    }

    /// Spawns a task on the request threads.
    pub fn spawn_serving<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        spawn_on(self.serving(), future)
    }

    /// Spawns a task on the background threads.
    pub fn spawn_background<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        spawn_on(self.background(), future)
    }

    /// Runs shared work in the task that awaits the returned future. If that future is dropped early, the work
    /// continues as a task on the request threads, because other callers may wait for it.
    ///
    /// Spawning a task from the start would add a wake-up, and possibly a wait for a CPU, to each step.
    pub fn run_inline_or_spawn(&self, future: impl Future<Output = ()> + Send + 'static) -> InlineOrSpawned {
        InlineOrSpawned { future: Some(Box::pin(future)), tasks: self.clone() }
    }

    /// Returns whether the caller runs on the request threads. With a single pool, that is always true.
    pub fn is_serving(&self) -> bool {
        let current = Handle::try_current().map(|current| current.id());
        self.serving().is_none_or(|serving| current.is_ok_and(|current| current == serving.id()))
    }

    /// Runs a future, and the tasks that it spawns, on the request threads. Canceling the call cancels the future.
    pub async fn in_serving<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        run_on(self.serving(), future).await
    }

    /// Runs a future, and the tasks that it spawns, on the background threads. Canceling the call cancels the future.
    pub async fn in_background<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        run_on(self.background(), future).await
    }
}

/// The future that [`Tasks::run_inline_or_spawn`] returns.
pub struct InlineOrSpawned {
    future: Option<BoxFuture<'static, ()>>,
    tasks: Tasks,
}

impl Future for InlineOrSpawned {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(future) = &mut self.future else {
            return Poll::Ready(());
        };
        let done = future.as_mut().poll(cx);
        if done.is_ready() {
            self.future = None;
        }
        done
    }
}

impl Drop for InlineOrSpawned {
    fn drop(&mut self) {
        // Without a runtime, no other task can be waiting for the work.
        if let Some(future) = self.future.take()
            && Handle::try_current().is_ok()
        {
            self.tasks.spawn_serving(future);
        }
    }
}

/// Boxes the future, so that tokio's task code is compiled once per output type and not once per future.
fn spawn_on<T: Send + 'static>(
    runtime: Option<&Handle>,
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let future = TaskGroup::adopt(Box::pin(future));
    #[expect(clippy::disallowed_methods, reason = "all other code spawns tasks through this function")]
    match runtime {
        Some(runtime) => runtime.spawn(future),
        None => tokio::spawn(future),
    }
}

/// Runs a future on `runtime`, or inline for `None`, and returns its output. Canceling the call cancels the future.
async fn run_on<T: Send + 'static>(runtime: Option<&Handle>, future: impl Future<Output = T> + Send + 'static) -> T {
    let Some(runtime) = runtime else {
        return future.await;
    };
    let mut task = JoinSet::new();
    let future: BoxFuture<'static, T> = Box::pin(future);
    task.spawn_on(future, runtime);
    match task.join_next().await {
        Some(Ok(value)) => value,
        Some(Err(failed)) if failed.is_panic() => std::panic::resume_unwind(failed.into_panic()),
        // The runtime has shut down, so the process is exiting.
        Some(Err(_)) | None => std::future::pending().await,
    }
}

/// How long an idle thread for blocking work is kept. A node needs many such threads at startup, and few afterwards.
const BLOCKING_KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Creates the request threads: one per core, or the number in `TOKIO_WORKER_THREADS`.
pub fn serving_threads() -> io::Result<Runtime> {
    Builder::new_multi_thread().enable_all().thread_keep_alive(BLOCKING_KEEP_ALIVE).build()
}

/// Creates the background threads, which are half as many as the request threads.
///
/// More threads would cost CPU time, because tokio wakes an idle worker whenever there might be work for it. On two
/// cores, a second background thread raises Encrypt's p99 latency during key rotations by 9%, and the CPU time of
/// CreateKey by 7 to 10%.
pub fn background_threads(serving: &Runtime) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(serving.metrics().num_workers().div_ceil(2))
        .enable_all()
        .thread_keep_alive(BLOCKING_KEEP_ALIVE)
        .thread_name("keyrum-back")
        .on_thread_start(|| lower_thread_priority(BACKGROUND_NICE))
        .build()
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    fn thread_name() -> String {
        std::thread::current().name().unwrap_or_default().to_owned()
    }

    fn serving_threads() -> Runtime {
        Builder::new_multi_thread().enable_all().thread_name("serving").build().unwrap()
    }

    /// Catches a task that runs on the wrong pool, wherever it was spawned from, and a task that outlives its canceled
    /// caller.
    #[test]
    fn tasks_run_on_their_own_pool() {
        let serving = serving_threads();
        let background = background_threads(&serving).unwrap();
        let ended = serving.block_on(async {
            let tasks = Tasks::separate_pools(&serving, &background);
            assert_eq!(tasks.in_background(async { thread_name() }).await, "keyrum-back");
            assert_eq!(tasks.spawn_background(async { thread_name() }).await.unwrap(), "keyrum-back");
            let cloned = tasks.clone();
            let back_and_forth = async move { cloned.in_serving(async { thread_name() }).await };
            assert_eq!(tasks.in_background(back_and_forth).await, "serving");
            let cloned = tasks.clone();
            let spawn_from_background = async move { cloned.spawn_serving(async { thread_name() }).await.unwrap() };
            assert_eq!(tasks.in_background(spawn_from_background).await, "serving");

            // Cancel a call with a timeout. The channel closes once its task has been dropped.
            let (held, ended) = oneshot::channel::<()>();
            let never_ending = tasks.in_background(async move {
                let _held = held;
                std::future::pending::<()>().await;
            });
            let waited = tokio::time::timeout(Duration::from_millis(20), never_ending).await;
            assert!(waited.is_err());
            tokio::time::timeout(Duration::from_secs(20), ended).await
        });
        assert!(ended.expect("the task is canceled together with its caller").is_err());
        background.shutdown_background();
    }

    /// Catches shared work that ends when its first caller is canceled, or that moves to another thread although that
    /// caller still awaits it.
    #[test]
    fn inline_work_continues_as_a_task_when_dropped() {
        let serving = serving_threads();
        let background = background_threads(&serving).unwrap();
        let tasks = Tasks::separate_pools(&serving, &background);
        let cloned = tasks.clone();
        background
            .block_on(spawn_on(Some(background.handle()), async move {
                let tasks = cloned;
                assert!(!tasks.is_serving());
                assert!(tasks.in_serving(is_serving(tasks.clone())).await);
                assert!(Tasks::single_pool().is_serving());

                // Work that is awaited to the end stays on the caller's thread.
                let (sender, reported) = oneshot::channel();
                let work = async move { sender.send(thread_name()).unwrap() };
                tasks.run_inline_or_spawn(work).await;
                assert_eq!(reported.await.unwrap(), "keyrum-back");

                // Work whose caller is canceled continues on the request threads.
                let (release, released) = oneshot::channel::<()>();
                let (sender, reported) = oneshot::channel();
                let inline = tasks.run_inline_or_spawn(async move {
                    released.await.unwrap();
                    sender.send(thread_name()).unwrap();
                });
                let waited = tokio::time::timeout(Duration::from_millis(20), inline).await;
                assert!(waited.is_err());
                release.send(()).unwrap();
                let reported = tokio::time::timeout(Duration::from_secs(20), reported).await;
                assert_eq!(reported.expect("the work continues after its caller is canceled").unwrap(), "serving");
            }))
            .unwrap();
        background.shutdown_background();
    }

    async fn is_serving(tasks: Tasks) -> bool {
        tasks.is_serving()
    }

    /// Catches background threads that run at normal priority.
    #[cfg(target_os = "linux")]
    #[test]
    fn background_threads_have_a_lower_priority() {
        let background = background_threads(&serving_threads()).unwrap();
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let before = nice();
        let background_nice = background.block_on(spawn_on(Some(background.handle()), async move { nice() }));
        assert_eq!(background_nice.unwrap(), before.max(BACKGROUND_NICE));
        assert_eq!(nice(), before, "the priority of the test's own thread changed");
        background.shutdown_background();
    }
}
