//! Keeps periodic checks cheap when one process runs many nodes.
//!
//! Nodes poll their certificates, key files and free disk space, and probe their peers. An idle process spends most of
//! its CPU time on waking up. Periodic tasks therefore wake at the same moments, share one thread for their system
//! calls, and read a file only after its metadata has changed.
//!
//! Trade-off: while one node's file system hangs, the checks of the others are a second late.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, mpsc};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::blocking::Blocking;
use crate::lock::lock;
use crate::world::World;

/// How long a check waits for the shared thread before it moves to a thread of its own.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(1);

impl World {
    /// Sleeps until the machine's clock reaches the next multiple of `period`, which takes at most `period`.
    pub async fn sleep_aligned(&self, period: Duration) {
        let period_ms = u64::try_from(period.as_millis()).map_or(u64::MAX, |ms| ms.max(1));
        let started = self.clock.now();
        let elapsed_ms = started.0 % period_ms;
        sleep(Duration::from_millis(period_ms - elapsed_ms)).await;
        // If the clock is frozen, every call would sleep for the same short remainder. Sleep for the full period
        // instead.
        if elapsed_ms > 0 && self.clock.now() == started {
            sleep(Duration::from_millis(elapsed_ms)).await;
        }
    }
}

type Check = Box<dyn FnOnce() + Send>;

/// The queue of the thread that runs all checks. It is closed if that thread could not start.
static CHECKS: LazyLock<mpsc::Sender<Check>> = LazyLock::new(|| {
    let (queue, checks) = mpsc::channel::<Check>();
    let thread = std::thread::Builder::new().name("keyrum-poll".to_owned());
    if let Err(error) = thread.spawn(move || checks.into_iter().for_each(|check| check())) {
        tracing::debug!(%error, "cannot start the thread for periodic checks");
    }
    queue
});

impl Blocking {
    /// Runs a periodic check of file metadata, on a thread that all nodes of the process share. The check must not
    /// open or write files, because it would delay all other checks.
    pub async fn poll<T: Send + 'static>(self, check: impl FnOnce() -> T + Send + 'static) -> T {
        if !matches!(self, Self::Threads) {
            return self.run(check).await;
        }

        let unstarted = Arc::new(Mutex::new(Some(check)));
        let queued = unstarted.clone();
        let (done, mut result) = oneshot::channel();
        let run_queued = move || {
            let check = lock(&queued).take();
            if let Some(check) = check {
                drop(done.send(check()));
            }
        };
        if CHECKS.send(Box::new(run_queued)).is_ok()
            && let Ok(result) = timeout(QUEUE_WAIT_MAX, &mut result).await
        {
            return result.expect("the check sends its result unless it panicked");
        }

        // The shared thread could not start, or is stuck in this check or in another node's.
        let check = lock(&unstarted).take();
        match check {
            Some(check) => self.run(check).await,
            None => result.await.expect("the check sends its result unless it panicked"),
        }
    }
}

/// The metadata of some files, which changes when one of them is written, replaced, deleted or given other permissions.
/// Two writes within one tick of the file system's clock can leave equal stamps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileStamps(Vec<Option<Stamp>>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    bytes: u64,
    mode: u32,
    /// The `mtime`, in seconds and nanoseconds.
    modified: (i64, i64),
    /// The `ctime`, in seconds and nanoseconds.
    changed: (i64, i64),
}

impl FileStamps {
    /// Reads the metadata, following symbolic links.
    pub fn of(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        let stamps = paths.into_iter().map(|path| {
            let file = std::fs::metadata(path).ok()?;
            Some(Stamp {
                inode: file.ino(),
                bytes: file.len(),
                mode: file.mode(),
                modified: (file.mtime(), file.mtime_nsec()),
                changed: (file.ctime(), file.ctime_nsec()),
            })
        });
        Self(stamps.collect())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;
    use std::sync::Arc;

    use futures_util::future::{join, join_all};
    use keyrum_types::{Clock, UnixMillis};
    use tokio::time::{Instant, advance};

    use super::*;

    struct TestClock {
        origin_ms: u64,
        running_since: Option<Instant>,
    }

    impl Clock for TestClock {
        fn now(&self) -> UnixMillis {
            let elapsed = self.running_since.map_or_default(|since| since.elapsed());
            UnixMillis(self.origin_ms + elapsed.as_millis() as u64)
        }
    }

    /// Catches a sleep that misses the shared moment, and one that would spin on a frozen clock.
    #[tokio::test(start_paused = true)]
    async fn aligned_sleeps_end_at_multiples_of_the_period() {
        // Columns: the clock's initial time, whether the clock runs, and the expected sleep for a period of 200 ms.
        for (origin_ms, is_clock_running, expected_ms) in
            [(1000, true, 200), (1001, true, 199), (1199, true, 1), (1199, false, 200)]
        {
            let clock = TestClock { origin_ms, running_since: is_clock_running.then(Instant::now) };
            let mut world = World::real();
            world.clock = Arc::new(clock);
            let started = Instant::now();
            world.sleep_aligned(Duration::from_millis(200)).await;
            assert_eq!(started.elapsed(), Duration::from_millis(expected_ms));
        }
    }

    /// Catches simultaneous checks that start a thread each, and a hung check that stops the checks of other nodes.
    #[tokio::test(start_paused = true)]
    async fn checks_share_one_thread_unless_it_hangs() {
        // Tokio does not advance a paused clock by itself while a blocking task runs.
        let (_running, ended) = mpsc::channel::<()>();
        crate::spawn(Blocking::Threads.run(move || ended.recv()));

        let name = || std::thread::current().name().map(str::to_owned);
        for thread in join_all((0..100).map(|_| Blocking::Threads.poll(name))).await {
            assert_eq!(thread.as_deref(), Some("keyrum-poll"));
        }

        // The first check hangs until the second has run.
        let (release, released) = mpsc::channel();
        let (begin, begun) = oneshot::channel();
        let hung = Blocking::Threads.poll(move || {
            begin.send(()).unwrap();
            released.recv_timeout(Duration::from_secs(20))
        });
        let other = Blocking::Threads.poll(move || release.send(()));
        crate::spawn(async {
            begun.await.unwrap();
            advance(QUEUE_WAIT_MAX).await;
        });
        assert_eq!(join(hung, other).await, (Ok(()), Ok(())));
    }

    /// Catches a change to a file that leaves its stamp as it was.
    #[test]
    fn stamps_change_with_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let [file, other] = ["file", "other"].map(|name| directory.path().join(name));
        let changes: [&dyn Fn() -> std::io::Result<()>; 5] = [
            &|| fs::write(&file, "one"),
            &|| fs::write(&file, "longer"),
            &|| fs::set_permissions(&file, Permissions::from_mode(0o400)),
            &|| fs::write(&other, "second").and_then(|()| fs::rename(&other, &file)),
            &|| fs::remove_file(&file),
        ];
        for change in changes {
            let before = FileStamps::of([&file]);
            assert_eq!(FileStamps::of([&file]), before);
            change().unwrap();
            assert_ne!(FileStamps::of([&file]), before);
        }
    }
}
