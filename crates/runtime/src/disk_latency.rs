//! Makes the blocking work of a simulated host wait for its disk.
//!
//! The work itself runs at once, and reports its syncs and reads. Its result is then held back for as long as a thread
//! would have been blocked. Work that does not use the disk takes no time.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::task_group::TaskGroup;
use crate::tasks::spawn;

/// How soon a waiting operation notices that the disk's latency has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(20);

thread_local! {
    /// What the blocking work that is running has to wait for, or `None` outside such work.
    static WAITS: RefCell<Option<Waits>> = const { RefCell::new(None) };
}

#[derive(Default)]
struct Waits {
    /// All reads of one piece of work count as one, as with read-ahead.
    has_slow_read: bool,
    /// The function that ends each sync, in order.
    syncs: Vec<Box<dyn FnOnce() + Send>>,
}

/// The current latency of a simulated host's disk.
#[derive(Debug, Default)]
pub struct SimulatedDiskLatency {
    /// The duration of a sync without any fault, in milliseconds.
    pub healthy_sync_ms: AtomicU64,
    /// The delay that a fault adds to each sync and read, in milliseconds.
    pub ms: AtomicU64,
    /// How many operations the fault has delayed.
    pub waits: AtomicU64,
}

impl SimulatedDiskLatency {
    /// The value of `ms` for a disk that hangs. It is a year, which outlasts every simulation.
    pub const HUNG_MS: u64 = 365 * 24 * 3_600_000;

    /// Returns whether every operation waits until a fault is cleared.
    pub fn is_hung(&self) -> bool {
        self.ms.load(Relaxed) == Self::HUNG_MS
    }

    /// Returns whether a sync takes time.
    pub fn delays_syncs(&self) -> bool {
        self.healthy_sync_ms.load(Relaxed) > 0 || self.ms.load(Relaxed) > 0
    }

    /// Calls `end` when a sync that the running blocking work has begun ends. Outside such work, where only dropping a
    /// store syncs, calls it at once.
    pub fn delay_sync(&self, end: Box<dyn FnOnce() + Send>) {
        let Some(mut waits) = WAITS.take() else {
            return end();
        };
        waits.syncs.push(end);
        WAITS.set(Some(waits));
    }

    /// Delays a read of a file, or any operation of a hung disk. Outside blocking work, the operation blocks the async
    /// thread, and so stalls every task of the simulated process.
    pub fn delay_read(&'static self) {
        let ms = self.ms.load(Relaxed);
        WAITS.with_borrow_mut(|waits| match waits {
            _ if ms == 0 => {}
            Some(waits) => waits.has_slow_read = true,
            None => {
                self.waits.fetch_add(1, Relaxed);
                if self.is_hung() {
                    TaskGroup::stall_current_while(move || self.is_hung());
                } else {
                    TaskGroup::stall_current(Duration::from_millis(ms));
                }
            }
        });
    }

    /// Runs `work`, and returns its result once its reads and syncs have ended.
    pub(crate) async fn run<T>(&'static self, work: impl FnOnce() -> T) -> T {
        WAITS.set(Some(Waits::default()));
        let result = work();
        if let Some(waiting) = self.start_waiting() {
            waiting.await.expect("the task is never aborted");
        }
        result
    }

    /// Runs `work` as if on another thread: its syncs take their time, but the caller does not wait for them.
    pub fn run_detached(&'static self, work: &mut dyn FnMut()) {
        // Outside blocking work, a sync ends at once, and there may be no runtime for a task.
        if WAITS.with_borrow(Option::is_none) {
            return work();
        }

        let callers_waits = WAITS.replace(Some(Waits::default()));
        work();
        drop(self.start_waiting());
        WAITS.set(callers_waits);
    }

    /// Waits for the work that has just run, if necessary. This is a task, because a thread finishes its work even if
    /// the caller is canceled.
    fn start_waiting(&'static self) -> Option<tokio::task::JoinHandle<()>> {
        let waits = WAITS.take().filter(|waits| waits.has_slow_read || !waits.syncs.is_empty())?;
        Some(spawn(async move {
            if waits.has_slow_read {
                self.wait(0).await;
            }
            for end in waits.syncs {
                self.wait(self.healthy_sync_ms.load(Relaxed)).await;
                end();
            }
        }))
    }

    /// Waits for one operation. As on a real node, clearing the fault releases it.
    async fn wait(&self, healthy_ms: u64) {
        let (began, fault_ms) = (Instant::now(), self.ms.load(Relaxed));
        self.waits.fetch_add(u64::from(fault_ms > 0), Relaxed);
        loop {
            let latency_ms = healthy_ms.saturating_add(fault_ms.min(self.ms.load(Relaxed)));
            let left = Duration::from_millis(latency_ms).saturating_sub(began.elapsed());
            if left.is_zero() {
                return;
            }
            sleep(left.min(RECHECK_INTERVAL)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    /// Catches a panic in a store that is dropped after its simulation's runtime, and syncs a file in the background.
    #[test]
    fn a_detached_sync_needs_no_runtime_outside_blocking_work() {
        let latency: &'static SimulatedDiskLatency = Box::leak(Box::default());
        let (sender, ended) = channel();
        latency.run_detached(&mut || {
            let sender = sender.clone();
            latency.delay_sync(Box::new(move || sender.send(()).unwrap()));
        });
        assert_eq!(ended.try_recv(), Ok(()));
    }
}
