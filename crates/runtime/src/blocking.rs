//! Work that blocks a thread, or keeps it busy.

use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};

use crate::priority::step_back;
use crate::turns::Turns;

/// How slow the disk of a simulated machine is at the moment.
#[derive(Debug, Default)]
pub struct Slowness {
    /// How long everything takes that waits for the disk, in milliseconds.
    pub ms: AtomicU64,
    /// How often something waited so.
    pub waits: AtomicU64,
}

impl Slowness {
    fn now(&self) -> Option<Duration> {
        match self.ms.load(Ordering::Relaxed) {
            0 => None,
            ms => {
                self.waits.fetch_add(1, Ordering::Relaxed);
                Some(Duration::from_millis(ms))
            }
        }
    }
}

/// How work that blocks (disk, key derivation in bulk) is run.
#[derive(Debug, Clone, Copy)]
pub enum Blocking {
    /// On tokio's blocking threads.
    Threads,
    /// In place, on the one thread of a simulation.
    Inline,
    /// In place, after as long as the simulated disk takes.
    Slowed(&'static Slowness),
}

/// Not generic, so that tokio's task code is compiled once and not once per closure.
fn spawn_blocking(work: Box<dyn FnOnce() + Send>) -> tokio::task::JoinHandle<()> {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the seam for blocking work"
    )]
    tokio::task::spawn_blocking(work)
}

impl Blocking {
    /// How long the disk takes now, if it is simulated and slow.
    pub fn slowness(self) -> Option<Duration> {
        match self {
            Self::Threads | Self::Inline => None,
            Self::Slowed(slowness) => slowness.now(),
        }
    }

    /// Runs `work` to its end, without holding up other tasks unless in place.
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match self {
            Self::Threads => {
                let (done, result) = oneshot::channel();
                // Nobody may be waiting any more.
                let task = spawn_blocking(Box::new(move || drop(done.send(work()))));
                if let Err(failed) = task.await {
                    std::panic::resume_unwind(failed.into_panic());
                }
                result.await.expect("the work has finished")
            }
            Self::Inline => work(),
            Self::Slowed(slowness) => {
                if let Some(wait) = slowness.now() {
                    tokio::time::sleep(wait).await;
                }
                work()
            }
        }
    }

    /// Runs work that computes for a tenth of a millisecond or a few, such as an RSA signature, in
    /// place: a thread of its own would cost more than it gains. Callers take turns, see
    /// [`Turns`](crate::turns::Turns).
    pub async fn run_slow<T>(self, work: impl FnOnce() -> T) -> T {
        if matches!(self, Self::Inline | Self::Slowed(_)) {
            return work();
        }
        SLOW.run(work).await
    }

    /// Runs work that computes for long, such as the search for an RSA key's primes, to its end,
    /// so that requests are not held up: on a thread of its own with a low priority, or in place.
    /// As many run at once as the machine has cores; others wait for their turn, and a caller
    /// that stops waiting before that leaves nothing behind.
    ///
    /// An error says that the machine gave no thread, or that the work panicked.
    pub async fn run_long<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        if matches!(self, Self::Inline | Self::Slowed(_)) {
            return Ok(work());
        }
        let turn = LONG.acquire().await.map_err(io::Error::other)?;
        let (done, result) = oneshot::channel();
        let thread = std::thread::Builder::new().name("keyrum-long".to_owned());
        thread.spawn(move || {
            let _turn = turn;
            step_back(LONG_WORK_NICE);
            // Nobody may wait for it any more.
            let _ = done.send(work());
        })?;
        result.await.map_err(io::Error::other)
    }

    /// Starts work that nobody waits for, on a thread of its own that gets what everything else
    /// leaves of the machine. A simulation has no such thread, and leaves it undone.
    pub fn start_spare(self, work: impl FnOnce() + Send + 'static) {
        if !matches!(self, Self::Threads) {
            return;
        }
        let thread = std::thread::Builder::new().name("keyrum-spare".to_owned());
        let started = thread.spawn(move || {
            step_back(SPARE_WORK_NICE);
            work();
        });
        if let Err(error) = started {
            tracing::debug!(%error, "cannot start the thread for background precomputation");
        }
    }
}

/// As many as the machine has cores.
fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// The turns of [`Blocking::run_long`], shared by all nodes of a process: they share its cores.
static LONG: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(cores()));

/// The turns of [`Blocking::run_slow`], shared likewise.
static SLOW: LazyLock<Turns> = LazyLock::new(|| Turns::new(cores()));

/// How much a thread with long work steps back. Unit: the system's nice value, 0 to 19; with 6, it gets half
/// of what a background task's gets when both want all, and a quarter of what one gets that answers callers.
/// More would stop long work behind other programs' load.
const LONG_WORK_NICE: i32 = 6;

/// How much a thread steps back whose work nobody waits for: as far as the system lets it.
const SPARE_WORK_NICE: i32 = 19;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::spawn;

    /// Catches long work that runs on a thread which answers requests, or with the priority of one,
    /// that takes no turn, or whose panic is taken for an answer; and spare work that does not come last.
    #[tokio::test]
    async fn long_work_steps_back() {
        let priority = || {
            #[cfg(target_os = "linux")]
            return rustix::process::getpriority_process(None).unwrap();
            #[cfg(not(target_os = "linux"))]
            0
        };
        let (here, before) = (std::thread::current().id(), priority());
        let work = move || (std::thread::current().id(), priority());
        let (there, lowered) = Blocking::Threads.run_long(work).await.unwrap();
        assert_ne!(here, there);
        #[cfg(target_os = "linux")]
        assert_eq!(lowered, LONG_WORK_NICE.max(before));
        assert_eq!(priority(), before, "{lowered}");
        assert_eq!(Blocking::Inline.run_long(work).await.unwrap().0, here);

        let (go, wait) = std::sync::mpsc::channel::<()>();
        let (said, free) = oneshot::channel();
        let held = spawn(Blocking::Threads.run_long(move || {
            let _ = said.send(LONG.available_permits());
            wait.recv()
        }));
        assert!(
            free.await.unwrap() < cores(),
            "it has a turn while it works"
        );
        go.send(()).unwrap();
        held.await.unwrap().unwrap().unwrap();
        let panics = Blocking::Threads.run_long(|| panic!("as it should"));
        assert!(panics.await.is_err());

        let (say, said) = oneshot::channel();
        Blocking::Threads.start_spare(move || say.send(priority()).unwrap());
        let spare = said.await.unwrap();
        #[cfg(target_os = "linux")]
        assert_eq!(spare, SPARE_WORK_NICE);
        assert_eq!(priority(), before, "{spare}");
        Blocking::Inline.start_spare(|| panic!("a simulation does nothing ahead"));
    }
}
